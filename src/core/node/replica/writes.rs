//! The writes of clients on the leader of a partition, until they are answered.

use std::collections::{BTreeMap, VecDeque};

use sterna_consensus::{LogIndex, Position, Raft, Term};

use crate::node::cluster::GroupTuning;
use crate::node::requests::{Effect, Pending, RequestStage, Ticket};
use crate::node::services::StepContext;
use crate::node::status::EntryTimes;
use crate::node::store::encode;
use crate::state::{Command, Denied, Reply, Rules, Written};
use crate::{PartitionId, Time};

/// The most writes in one log entry.
const BATCH_MAX: usize = 512;

#[derive(Debug, Default)]
pub(super) struct Writes {
    /// The writes that wait to be proposed.
    queue: VecDeque<Ticket>,
    /// Proposed writes, by the index and term of their log entry. One index may occur in several terms.
    proposed: BTreeMap<(LogIndex, Term), Proposed>,
}

/// The writes of one log entry.
#[derive(Debug)]
struct Proposed {
    /// A write that has timed out leaves `None`.
    writes: Vec<Option<Ticket>>,
    times: EntryTimes,
}

/// Writes whose log index is applied.
#[derive(Debug, Default)]
pub(super) struct AppliedWrites {
    pub(super) done: Vec<(Ticket, Result<Written, Denied>)>,
    /// The times of the entry of `done`.
    pub(super) times: Option<EntryTimes>,
    /// Writes whose entries were replaced in the log, so that they had no effect.
    pub(super) replaced: Vec<Ticket>,
}

impl Writes {
    pub(super) fn push(&mut self, ticket: Ticket) {
        self.queue.push_back(ticket);
    }

    pub(super) fn are_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Whether any write may still be applied.
    pub(super) fn are_open(&self) -> bool {
        self.are_queued() || !self.proposed.is_empty()
    }

    pub(super) fn are_unanswered(&self) -> bool {
        let mut proposed = self.proposed.values().flat_map(|entry| &entry.writes);
        self.are_queued() || proposed.any(Option::is_some)
    }

    /// Whether writes of this term are in the log after an entry.
    pub(super) fn are_proposed_after(&self, index: LogIndex, term: Term) -> bool {
        let mut later = self.proposed.range((index + 1, 0)..);
        later.any(|((_, own), _)| *own == term)
    }

    /// Proposes the queued writes for which there is room. Returns whether there were any.
    pub(super) fn propose(
        &mut self,
        partition: PartitionId,
        raft: &mut Raft,
        rules: Rules,
        tuning: &GroupTuning,
        step: &mut StepContext<'_>,
    ) -> bool {
        if self.queue.is_empty() {
            return false;
        }

        let queued = step.services.requests.get_all(&self.queue);
        let mut admitted = step.services.admission.admit(partition, queued);
        let mut has_proposed = false;
        let max_offset = step.layout().limits.max_offset;
        while admitted > 0 {
            let mut bytes = 0;
            let fits = |pending: &&Pending| {
                let fits = bytes < tuning.entry_bytes_full;
                bytes += pending.size();
                fits
            };
            let candidates = step.services.requests.get_all(&self.queue);
            let count = candidates
                .take(admitted.min(BATCH_MAX))
                .take_while(fits)
                .count();
            let batch = self.queue.iter().take(count);
            let clock = step.clock_for(batch.clone());
            let batch = step.services.requests.get_all(batch);
            let command = Command::Write {
                clock,
                rules,
                writes: batch.filter_map(|it| it.write(clock, max_offset)).collect(),
            };
            // If this fails, nothing was appended, and the writes can be proposed again.
            let Ok(Position { term, index }) = raft.propose(encode(&command)) else {
                break;
            };
            has_proposed = true;
            admitted -= count;
            for ticket in self.queue.iter().take(count) {
                let stage = RequestStage::Proposed(partition, Some(index));
                step.services.requests.set_stage(*ticket, stage);
            }
            let writes = self.queue.drain(..count).map(Some).collect();
            let times = EntryTimes::begin(step.clocks.time);
            let before = self
                .proposed
                .insert((index, term), Proposed { writes, times });
            assert!(before.is_none(), "a leader appends one entry at each index");
        }
        has_proposed
    }

    /// Notes which entries are synced or committed by now.
    pub(super) fn record_stage_times(&mut self, raft: &Raft, now: Time) {
        for ((index, _), entry) in &mut self.proposed {
            entry.times.record_stage_times(*index, raft, now);
        }
    }

    /// Takes the writes that an applied log entry has completed or replaced.
    pub(super) fn on_applied(&mut self, position: Position, reply: &Reply) -> AppliedWrites {
        let mut applied = AppliedWrites::default();

        // No entry of an earlier term can follow this one.
        let is_decided = |index, term| index <= position.index || term < position.term;
        let decided = self
            .proposed
            .extract_if(.., |key, _| is_decided(key.0, key.1));

        for ((index, term), entry) in decided {
            let Proposed { writes, times } = entry;
            match reply {
                Reply::Written(results) if position == (Position { term, index }) => {
                    assert_eq!(writes.len(), results.len(), "each write has a result");
                    let results = writes.into_iter().zip(results);
                    let done = results.filter_map(|(ticket, result)| Some((ticket?, *result)));
                    applied.done.extend(done);
                    applied.times = Some(times);
                }
                // Another entry was committed at this index.
                Reply::Written(_)
                | Reply::Merged { .. }
                | Reply::Ignored
                | Reply::Repaired { .. }
                | Reply::Scanned { .. }
                | Reply::AllKeysChanged(_)
                | Reply::Done => applied.replaced.extend(writes.into_iter().flatten()),
            }
        }
        applied
    }

    /// Takes back the writes that were not proposed.
    pub(super) fn take_queued(&mut self) -> VecDeque<Ticket> {
        std::mem::take(&mut self.queue)
    }

    pub(super) fn queue_mut(&mut self) -> &mut VecDeque<Ticket> {
        &mut self.queue
    }

    pub(super) fn retain_requests(&mut self, keep: &mut impl FnMut(Ticket, Effect) -> bool) {
        self.queue.retain(|ticket| keep(*ticket, Effect::None));
        for write in self.proposed.values_mut().flat_map(|it| &mut it.writes) {
            write.take_if(|ticket| !keep(*ticket, Effect::Possible));
        }
    }

    /// Gives up all proposed writes, because this replica will not learn whether they commit.
    pub(super) fn forget_proposed(&mut self, step: &mut StepContext<'_>) {
        let proposed = std::mem::take(&mut self.proposed);
        for ticket in proposed.into_values().flat_map(|it| it.writes).flatten() {
            step.give_up(ticket);
        }
    }
}
