//! Finds closed frontiers, and merges their batches.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::store::StoreError;
use crate::state::heads::RecordWriter;
use crate::state::merge::adopt;
use crate::state::record_merge::Arrival;
use crate::state::{Collision, ReplicationBatch, Reply};
use crate::{Coverage, Feature, Read, Record, RecordKey, RegionId};

use super::buckets::Bucket;
use super::incarnations::discard_staged;
use super::queues::{Frontier, Phase, Queue};
use super::rows::Body;
use super::{Receiver, merge_incarnations};

/// What to do with the staged batches.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Merge some that may be shown.
    Merge,
    /// Up to cluster version 11: let clients go on before a reveal has ended.
    EndWait,
    /// Show all, although they are not whole.
    Overflow,
    /// Forget all.
    Discard,
    /// Like [`Step::Merge`]. In a reveal by key, these buckets go first, in this order.
    MergeFirst(Vec<Bucket>),
}

/// The size of a frontier.
#[derive(Default)]
struct Size {
    bytes: u64,
    batches: u64,
}

/// What one command has merged.
#[derive(Default)]
pub(super) struct Revealed {
    /// The size of the batches that were staged.
    pub(super) bytes: u64,
    lost: BTreeMap<RegionId, u64>,
    collisions: Vec<Collision>,
    changed: Vec<RecordKey>,
    pub(super) has_changed_all: bool,
}

impl Revealed {
    pub(super) fn add(&mut self, reply: Reply) {
        self.has_changed_all |= matches!(reply, Reply::AllKeysChanged(_));

        if let Reply::Merged {
            lost,
            collisions,
            changed,
        } = reply
        {
            self.collisions.extend(collisions);
            self.changed.extend(changed);
            for (winner, count) in lost {
                *self.lost.entry(winner).or_default() += count;
            }
        }
    }

    pub(super) fn into_reply(self) -> Reply {
        if self.has_changed_all {
            return Reply::AllKeysChanged(self.changed);
        }

        let Self {
            lost,
            collisions,
            changed,
            ..
        } = self;
        Reply::Merged {
            lost,
            collisions,
            changed,
        }
    }
}

impl Receiver<'_> {
    /// Applies [`Inbound::Step`](super::Inbound::Step).
    pub(super) fn step(
        &mut self,
        step: &Step,
        store: &mut RecordWriter<'_>,
    ) -> Result<Reply, StoreError> {
        let staging = self.data.staging_mut();
        staging.steps += 1;
        staging.delete_discarded(self.partition, self.limits.step_bytes, store)?;

        let mut revealed = Revealed::default();
        match (step, self.staging().phase.clone()) {
            (Step::Merge, phase) => self.advance(phase, &[], &mut revealed, store)?,
            (Step::MergeFirst(wanted), phase) => {
                self.advance(phase, wanted, &mut revealed, store)?;
            }
            (Step::EndWait, Phase::Revealing(frontier)) => {
                self.data.staging_mut().phase = Phase::Overdue(frontier);
            }
            (Step::Overflow, Phase::Gathering) => {
                self.data.staging_mut().phase = Phase::Overflowing;
            }
            (Step::Discard, Phase::Gathering) => discard_staged(self.data, store),
            (Step::EndWait | Step::Overflow | Step::Discard, _) => {}
        }
        Ok(revealed.into_reply())
    }

    /// Does the next work of a phase.
    fn advance(
        &mut self,
        phase: Phase,
        wanted: &[Bucket],
        revealed: &mut Revealed,
        store: &mut RecordWriter<'_>,
    ) -> Result<(), StoreError> {
        match phase {
            Phase::Gathering => {
                if let Some(large) = self.reveal_small_frontiers(revealed, store)? {
                    self.begin_large_frontier(large);
                }
                Ok(())
            }
            Phase::Sorting(sorting) => self.continue_sorting(sorting, revealed, store),
            Phase::RevealingByKey(frontier, unmerged) if unmerged.first().is_some() => {
                self.merge_by_key((frontier, unmerged), wanted, revealed, store)
            }
            Phase::RevealingByKey(..)
            | Phase::Revealing(_)
            | Phase::Overdue(_)
            | Phase::Overflowing => self.continue_phase(revealed, store),
        }
    }

    /// This merges nothing of the frontier: the leader proposes writes until it sees the phase.
    fn begin_large_frontier(&mut self, frontier: Frontier) {
        if Feature::RevealsByKey.is_in(self.data.state().cluster_version) {
            return self.begin_sorting(&frontier);
        }

        self.data.show_early(frontier.changes().iter());
        self.data.staging_mut().phase = Phase::Revealing(frontier);
    }

    /// Merges closed frontiers while the command has room. Returns one that is too large for a command.
    pub(super) fn reveal_small_frontiers(
        &mut self,
        revealed: &mut Revealed,
        store: &mut RecordWriter<'_>,
    ) -> Result<Option<Frontier>, StoreError> {
        self.data.staging_mut().may_reveal = true;

        while revealed.bytes < self.limits.step_bytes {
            let Some((frontier, size)) = self.closed_frontier(store)? else {
                self.data.staging_mut().may_reveal = false;
                break;
            };
            if size.bytes > self.limits.step_bytes && size.batches > 1 {
                return Ok(Some(frontier));
            }

            while let Some(queue) = self.next_in(&frontier) {
                self.merge_staged(queue, revealed, store)?;
            }
        }
        Ok(None)
    }

    /// Merges the next batches of a reveal or an overflow, and ends it after the last.
    fn continue_phase(
        &mut self,
        revealed: &mut Revealed,
        store: &mut RecordWriter<'_>,
    ) -> Result<(), StoreError> {
        while let Some(queue) = self.next_in_phase() {
            if revealed.bytes >= self.limits.step_bytes {
                return Ok(());
            }
            self.merge_staged(queue, revealed, store)?;
        }

        self.data.staging_mut().phase = Phase::Gathering;
        let incarnations = std::mem::take(&mut self.data.staging_mut().incarnations);
        merge_incarnations(self.data, &incarnations, store);
        self.data.staging_mut().request_step();
        Ok(())
    }

    fn next_in_phase(&self) -> Option<Queue> {
        match &self.staging().phase {
            Phase::Gathering | Phase::Sorting(_) => None,
            Phase::Revealing(frontier)
            | Phase::Overdue(frontier)
            | Phase::RevealingByKey(frontier, _) => self.next_in(frontier),
            Phase::Overflowing => self.staging().queues.keys().next().copied(),
        }
    }

    /// The first queue with a batch in a frontier.
    fn next_in(&self, frontier: &Frontier) -> Option<Queue> {
        let mut queues = self.staging().queues.iter();
        let first = queues.find(|(queue, extent)| frontier.get(**queue) > extent.merged.number);
        first.map(|(queue, _)| *queue)
    }

    /// The least closed frontier with the first batch of some queue, and its size.
    fn closed_frontier(
        &mut self,
        store: &impl Read,
    ) -> Result<Option<(Frontier, Size)>, StoreError> {
        for (queue, mut extent) in self.staging().queues.clone() {
            extent.wanted.add(queue, extent.merged.number + 1);
            if let Some(size) = self.close(&mut extent.wanted, store)? {
                return Ok(Some((extent.wanted, size)));
            }

            // The next search goes on from here.
            self.data.staging_mut().queues.insert(queue, extent);
        }
        Ok(None)
    }

    /// Adds to a frontier what its batches need, until something is missing. If nothing is, returns their size.
    fn close(
        &self,
        frontier: &mut Frontier,
        store: &impl Read,
    ) -> Result<Option<Size>, StoreError> {
        while self.data.state().missing(frontier).next().is_none() {
            let before = frontier.clone();
            let mut size = Size::default();
            for (&queue, extent) in &self.staging().queues {
                let number = before.get(queue).min(extent.last.number);
                if number > extent.merged.number {
                    let header = self.rows().header(queue, number, store)?;
                    frontier.join(&header.needs);
                    size.bytes += header.bytes - extent.merged.bytes;
                    size.batches += header.batches - extent.merged.batches;
                }
            }

            if *frontier == before {
                return Ok(Some(size));
            }
        }
        Ok(None)
    }

    /// Merges the first batch of a queue.
    fn merge_staged(
        &mut self,
        queue: Queue,
        revealed: &mut Revealed,
        store: &mut RecordWriter<'_>,
    ) -> Result<(), StoreError> {
        let (header, body) = self.data.staging_mut().pop(self.partition, queue, store)?;
        self.data.show_early(header.needs.changes().iter());

        if let Body::Changes(page, _) = &body
            && self.staging().unmerged().is_some()
        {
            let keys = self.take_merged_keys((queue, header.number), revealed, store)?;
            revealed.bytes += body.size();
            revealed.add(self.log_merged(page, &keys, store)?);
            return Ok(());
        }
        self.merge_body(queue, body, revealed, store)
    }

    pub(super) fn merge_body(
        &mut self,
        queue: Queue,
        body: Body,
        revealed: &mut Revealed,
        store: &mut RecordWriter<'_>,
    ) -> Result<(), StoreError> {
        if !matches!(body, Body::Divided(_)) {
            revealed.bytes += body.size();
        }

        let applied = &self.data.state().coverage.applied;
        match body {
            Body::Changes(page, outlined) if page.upto > applied.get(page.origin) => {
                revealed.add(self.merger().merge_page(&page, &outlined, store)?);
            }
            // A scan has overtaken these changes, but later outlines may rely on their records.
            Body::Changes(
                ReplicationBatch {
                    records, sender, ..
                },
                _,
            )
            | Body::Scanned(records, sender) => {
                self.merge_scanned(queue, (&records, &sender), revealed, store)?;
            }
            Body::Adoption(target) => revealed.add(adopt(self.data, &target, store)?),
            Body::Divided(entry) => self.merge_divided(&entry, revealed, store)?,
            Body::Marker => {}
        }
        Ok(())
    }

    /// Merges records that leave the version vector alone.
    pub(super) fn merge_scanned(
        &mut self,
        queue: Queue,
        (records, sender): (&[(RecordKey, Option<Record>)], &Coverage),
        revealed: &mut Revealed,
        store: &mut RecordWriter<'_>,
    ) -> Result<(), StoreError> {
        let arrival = match queue {
            Queue::Scan => Arrival::StagedScan,
            Queue::Log(_) => Arrival::Scan,
        };

        let (_, changed) = self
            .merger()
            .merge_records(records, sender, arrival, store)?;
        revealed.changed.extend(changed);
        Ok(())
    }
}
