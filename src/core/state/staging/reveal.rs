//! Finds closed cuts, and merges their batches.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::store::{Store, StoreError};
use crate::state::Collision;
use crate::state::merge::Arrival;
use crate::state::{ReplicationBatch, Reply, Rules, StateMachine};
use crate::{Read, RecordKey, RegionId, VersionVector};

use super::StagingLimits;
use super::queues::{Cut, Phase, Queue};
use super::rows::Body;

/// What to do with the staged batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Merge some that may be shown.
    Merge,
    /// Let clients go on before a reveal has ended.
    EndWait,
    /// Show all, although they are not whole.
    Overflow,
    /// Forget all.
    Discard,
}

/// The size of a cut.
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
    has_changed_all: bool,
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

impl StateMachine {
    /// Applies [`Inbound::Step`](super::Inbound::Step).
    pub(super) fn step(
        &mut self,
        step: Step,
        rules: &Rules,
        limits: StagingLimits,
        store: &mut impl Store,
    ) -> Result<Reply, StoreError> {
        self.state.staging.steps += 1;
        self.delete_discarded(limits.step_bytes, store)?;

        let mut revealed = Revealed::default();
        match (step, self.state.staging.phase.clone()) {
            (Step::Merge, Phase::Gathering) => {
                // This step merges nothing of a large cut: the leader proposes writes until it sees the phase.
                if let Some(large) = self.reveal_small_cuts(rules, limits, &mut revealed, store)? {
                    self.show_early(&large.changes());
                    self.state.staging.phase = Phase::Revealing(large);
                }
            }
            (Step::Merge, _) => self.continue_phase(rules, limits, &mut revealed, store)?,
            (Step::EndWait, Phase::Revealing(cut)) => {
                self.state.staging.phase = Phase::Overdue(cut);
            }
            (Step::Overflow, Phase::Gathering) => self.state.staging.phase = Phase::Overflowing,
            (Step::Discard, Phase::Gathering) => self.discard_staged(store),
            (Step::EndWait | Step::Overflow | Step::Discard, _) => {}
        }
        Ok(revealed.into_reply())
    }

    /// Merges closed cuts while the command has room. Returns one that is too large for a command.
    pub(super) fn reveal_small_cuts(
        &mut self,
        rules: &Rules,
        limits: StagingLimits,
        revealed: &mut Revealed,
        store: &mut impl Store,
    ) -> Result<Option<Cut>, StoreError> {
        self.state.staging.may_reveal = true;

        while revealed.bytes < limits.step_bytes {
            let Some((cut, size)) = self.closed_cut(store)? else {
                self.state.staging.may_reveal = false;
                break;
            };
            if size.bytes > limits.step_bytes && size.batches > 1 {
                return Ok(Some(cut));
            }

            while let Some(queue) = self.next_in(&cut) {
                self.merge_staged(queue, rules, revealed, store)?;
            }
        }
        Ok(None)
    }

    /// Notes that the records may show a part of these changes.
    pub(in crate::state) fn show_early(&mut self, changes: &VersionVector) {
        for dot in changes.iter() {
            if !self.state.coverage.applied.covers(dot) {
                self.state.ahead.add(dot);
            }
        }
    }

    /// Has a step look for closed cuts, because something has arrived.
    pub(in crate::state) fn request_step(&mut self) {
        self.state.staging.may_reveal = !self.state.staging.queues.is_empty();
    }

    /// Merges the next batches of a reveal or an overflow, and ends it after the last.
    fn continue_phase(
        &mut self,
        rules: &Rules,
        limits: StagingLimits,
        revealed: &mut Revealed,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        while let Some(queue) = self.next_in_phase() {
            if revealed.bytes >= limits.step_bytes {
                return Ok(());
            }
            self.merge_staged(queue, rules, revealed, store)?;
        }

        self.state.staging.phase = Phase::Gathering;
        let incarnations = std::mem::take(&mut self.state.staging.incarnations);
        self.merge_incarnations(&incarnations, store);
        self.request_step();
        Ok(())
    }

    fn next_in_phase(&self) -> Option<Queue> {
        match &self.state.staging.phase {
            Phase::Gathering => None,
            Phase::Revealing(cut) | Phase::Overdue(cut) => self.next_in(cut),
            Phase::Overflowing => self.state.staging.queues.keys().next().copied(),
        }
    }

    /// The first queue with a batch in a cut.
    fn next_in(&self, cut: &Cut) -> Option<Queue> {
        let mut queues = self.state.staging.queues.iter();
        let first = queues.find(|(queue, extent)| cut.get(**queue) > extent.merged.number);
        first.map(|(queue, _)| *queue)
    }

    /// The least closed cut with the first batch of some queue, and its size.
    fn closed_cut(&mut self, store: &impl Read) -> Result<Option<(Cut, Size)>, StoreError> {
        for (queue, mut extent) in self.state.staging.queues.clone() {
            extent.wanted.add(queue, extent.merged.number + 1);
            if let Some(size) = self.close(&mut extent.wanted, store)? {
                return Ok(Some((extent.wanted, size)));
            }

            // The next search goes on from here.
            self.state.staging.queues.insert(queue, extent);
        }
        Ok(None)
    }

    /// Adds to a cut what its batches need, until something is missing. If nothing is, returns their size.
    fn close(&self, cut: &mut Cut, store: &impl Read) -> Result<Option<Size>, StoreError> {
        while self.state.missing(cut).next().is_none() {
            let before = cut.clone();
            let mut size = Size::default();
            for (&queue, extent) in &self.state.staging.queues {
                let number = before.get(queue).min(extent.last.number);
                if number > extent.merged.number {
                    let header = self.staged_header(queue, number, store)?;
                    cut.join(&header.needs);
                    size.bytes += header.bytes - extent.merged.bytes;
                    size.batches += header.batches - extent.merged.batches;
                }
            }

            if *cut == before {
                return Ok(Some(size));
            }
        }
        Ok(None)
    }

    /// Merges the first batch of a queue.
    fn merge_staged(
        &mut self,
        queue: Queue,
        rules: &Rules,
        revealed: &mut Revealed,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let (header, body) = self.pop_staged(queue, store)?;
        self.show_early(&header.needs.changes());
        self.merge_body(queue, body, rules, revealed, store)
    }

    pub(super) fn merge_body(
        &mut self,
        queue: Queue,
        body: Body,
        rules: &Rules,
        revealed: &mut Revealed,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        if !matches!(body, Body::Divided(_)) {
            revealed.bytes += body.size();
        }

        let applied = &self.state.coverage.applied;
        match body {
            Body::Changes(page, outlined) if page.upto > applied.get(page.origin) => {
                revealed.add(self.merge_page(&page, &outlined, rules, store)?);
            }
            // A scan has overtaken these changes, but later outlines may rely on their records.
            Body::Changes(
                ReplicationBatch {
                    records, sender, ..
                },
                _,
            )
            | Body::Scanned(records, sender) => {
                // The cursor has passed a staged batch already, so its new records would count as deleted: see `coverage_of`.
                let scan = self.state.scan.clone();
                if queue == Queue::Scan {
                    self.state.scan = None;
                }
                let merged = self.merge_records(&records, &sender, rules, Arrival::Scan, store);
                self.state.scan = scan;

                let (_, changed) = merged?;
                revealed.changed.extend(changed);
            }
            Body::Adoption(target) => revealed.add(self.adopt(&target, store)?),
            Body::Divided(entry) => self.merge_divided(&entry, rules, revealed, store)?,
            Body::Marker => {}
        }
        Ok(())
    }
}
