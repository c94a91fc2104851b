//! The writes of clients that are in the log, until they are applied.

use std::collections::BTreeMap;

use sterna_consensus::{LogIndex, Position, Raft, Term};

use crate::Time;
use crate::node::requests::{Effect, Requests, Ticket};

use crate::node::status::EntryTimes;
use crate::state::{Denied, Reply, Written};

#[derive(Debug, Default)]
pub(crate) struct ProposedWrites {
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

/// Writes with their results, and the times of their log entry.
type AppliedWrites = (Vec<(Ticket, Result<Written, Denied>)>, Option<EntryTimes>);

impl ProposedWrites {
    pub(crate) fn push(&mut self, position: Position, writes: Vec<Option<Ticket>>, now: Time) {
        let times = EntryTimes::begin(now);
        let key = (position.index, position.term);
        let before = self.proposed.insert(key, Proposed { writes, times });
        assert!(before.is_none(), "a leader appends one entry at each index");
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.proposed.is_empty()
    }

    /// The writes that are not answered yet.
    pub(crate) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        let writes = self.proposed.values().flat_map(|entry| &entry.writes);
        writes.flatten().copied()
    }

    pub(crate) fn are_unanswered(&self) -> bool {
        self.tickets().next().is_some()
    }

    /// Whether writes of this term are in the log after an entry.
    pub(crate) fn are_proposed_after(&self, index: LogIndex, term: Term) -> bool {
        let mut later = self.proposed.range((index + 1, 0)..);
        later.any(|((_, own), _)| *own == term)
    }

    /// Notes which entries are synced or committed by now.
    pub(crate) fn record_stage_times(&mut self, raft: &Raft, now: Time) {
        for ((index, _), entry) in &mut self.proposed {
            entry.times.record_stage_times(*index, raft, now);
        }
    }

    /// Takes the writes that an applied log entry has completed.
    ///
    /// It also decides about other entries: one at this index or before it has been replaced, and none of an earlier term can follow it.
    /// Their writes have had no effect and never will, so they are routed again.
    pub(crate) fn on_applied(
        &mut self,
        position: Position,
        reply: &Reply,
        requests: &mut Requests,
    ) -> AppliedWrites {
        let mut applied = AppliedWrites::default();

        let is_decided = |&(index, term): &_| index <= position.index || term < position.term;
        let decided = self.proposed.extract_if(.., |key, _| is_decided(key));

        for ((index, term), entry) in decided {
            let Proposed { writes, times } = entry;
            if let Reply::Written(results) = reply
                && position == (Position { term, index })
            {
                assert_eq!(writes.len(), results.len(), "each write has a result");
                let results = writes.into_iter().zip(results);
                let done = results.filter_map(|(ticket, result)| Some((ticket?, *result)));
                applied = (done.collect(), Some(times));
            } else {
                requests.route_again(writes.into_iter().flatten());
            }
        }
        applied
    }

    pub(crate) fn retain_requests(&mut self, keep: &mut impl FnMut(Ticket, Effect) -> bool) {
        for write in self.proposed.values_mut().flat_map(|it| &mut it.writes) {
            write.take_if(|ticket| !keep(*ticket, Effect::Possible));
        }
    }
}
