//! What is staged, without the batches themselves.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::store::{ColumnFamily, Store, StoreError, load};
use crate::state::{State, names};
use crate::{Dot, Origin, PartitionId, Read, RegionId, VersionVector};

use super::buckets::{Bucket, Reach, Unmerged};
use super::parts::IncompleteEntry;
use super::sort::Sorting;

/// Staged batches that are merged in order. A scan goes before the logs that continue it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Queue {
    /// The batches of scans, numbered as they arrive.
    Scan,
    /// The batches of a change log, each with the number of its last change.
    Log(Origin),
}

/// A number in each queue. Like a version vector, it includes all lower ones.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Frontier(BTreeMap<Queue, u64>);

impl Frontier {
    pub(super) fn of(changes: &VersionVector) -> Self {
        let numbers = changes.iter().map(|it| (Queue::Log(it.origin), it.number));
        Self(numbers.collect())
    }

    pub(super) fn get(&self, queue: Queue) -> u64 {
        self.0.get(&queue).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, queue: Queue, number: u64) {
        self.0.insert(queue, number.max(self.get(queue)));
    }

    /// Returns the number that the queue had.
    pub(super) fn replace(&mut self, queue: Queue, number: u64) -> u64 {
        self.0.insert(queue, number).unwrap_or(0)
    }

    pub(super) fn join(&mut self, other: &Self) {
        for (queue, number) in other.iter() {
            self.add(queue, number);
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Queue, u64)> {
        self.0.iter().map(|(queue, number)| (*queue, *number))
    }

    pub(super) fn changes(&self) -> VersionVector {
        let logs = self.iter().filter_map(|(queue, number)| match queue {
            Queue::Scan => None,
            Queue::Log(origin) => Some(Dot { origin, number }),
        });
        logs.collect()
    }
}

/// Describes a staged batch together with all before it in its queue.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) number: u64,
    pub(super) needs: Frontier,
    pub(super) bytes: u64,
    pub(super) batches: u64,
}

/// A queue that is not empty.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Extent {
    /// The batch before its first.
    pub(super) merged: Header,
    pub(super) last: Header,
    /// What the first batch is known to need, directly or through others.
    pub(super) wanted: Frontier,
}

/// | phase | clients see | who waits | other regions get records |
/// |---|---|---|---|
/// | `Gathering`, `Sorting` | none of the staged batches | nobody | yes |
/// | `RevealingByKey` | all of the frontier | those who use unmerged keys | no |
/// | `Revealing` | nothing | all | no |
/// | `Overdue` | each step | nobody | no |
/// | `Overflowing` | each step | nobody | yes |
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) enum Phase {
    /// A frontier is merged when it is closed.
    #[default]
    Gathering,
    /// Up to cluster version 11: a closed frontier is merged in steps. All clients wait for the last.
    Revealing(Frontier),
    /// That has taken too long. Clients see the remaining steps.
    Overdue(Frontier),
    /// Too much was staged. All is merged in steps, and clients see each.
    Overflowing,
    /// A closed frontier is sorted by keys, in steps.
    Sorting(Sorting),
    /// A sorted frontier is merged in steps, and then its batches are logged. A request waits only for its own keys.
    RevealingByKey(Frontier, Unmerged),
}

/// The staged batches of a partition. Only the files of this folder can change them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Staging {
    pub(super) queues: BTreeMap<Queue, Extent>,
    pub(super) phase: Phase,
    /// The last number in [`Queue::Scan`].
    pub(super) scan_batches: u64,
    /// Whether a frontier may be closed.
    pub(super) may_reveal: bool,
    /// Incarnations that became known during a reveal. They would make its remaining batches outdated.
    pub(super) incarnations: BTreeMap<RegionId, u32>,
    /// While discarded rows are left: the last that was deleted.
    pub(super) garbage_after: Option<Vec<u8>>,
    /// How often the queues were discarded.
    pub(super) generation: u64,
    /// How many [steps](super::Step) were applied.
    pub(super) steps: u64,
    /// For each origin, the entry of which only the first parts have arrived. It is stored apart.
    #[serde(skip)]
    pub(super) incomplete: BTreeMap<Origin, IncompleteEntry>,
}

impl Staging {
    pub(in crate::state) fn load(
        partition: PartitionId,
        store: &(impl Read + ?Sized),
    ) -> Result<Self, StoreError> {
        Ok(load(store, ColumnFamily::Meta, &names::staging(partition))?.unwrap_or_default())
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    pub(crate) fn steps(&self) -> u64 {
        self.steps
    }

    /// Has a step look for closed frontiers, because something has arrived.
    pub(super) fn request_step(&mut self) {
        self.may_reveal = !self.queues.is_empty();
    }

    /// Has a step look at the staged batches, because changes for which they may wait were merged without staging.
    pub(in crate::state) fn on_unstaged_merge(
        &mut self,
        partition: PartitionId,
        store: &mut impl Store,
    ) {
        if self.bytes() > 0 {
            self.request_step();
            self.save(partition, store);
        }
    }

    /// Whether a part of a closed frontier is merged. Other regions get no records meanwhile.
    pub(crate) fn is_within_frontier(&self) -> bool {
        self.is_revealing() || matches!(self.phase, Phase::Overdue(_))
    }

    /// Whether some clients must wait, because the records are between two whole states.
    pub fn is_revealing(&self) -> bool {
        matches!(self.phase, Phase::Revealing(_) | Phase::RevealingByKey(..))
    }

    /// Whether all clients must wait, as in the reveals of cluster version 11.
    pub(crate) fn holds_up_all(&self) -> bool {
        matches!(self.phase, Phase::Revealing(_))
    }

    /// Whether a request must wait for a reveal.
    pub(crate) fn holds_up(&self, reach: impl FnOnce() -> Reach) -> bool {
        let is_held_up = |unmerged| reach().is_held_up_by(unmerged);
        self.holds_up_all() || self.unmerged().is_some_and(is_held_up)
    }

    /// What is left to merge, while a frontier is revealed by key.
    pub fn unmerged(&self) -> Option<&Unmerged> {
        let Phase::RevealingByKey(_, unmerged) = &self.phase else {
            return None;
        };
        Some(unmerged)
    }

    /// Whether a key may lack some of the [shown](State::shown) changes.
    pub(in crate::state) fn is_unmerged(&self, key: &[u8]) -> bool {
        let unmerged = self.unmerged();
        unmerged.is_some_and(|it| it.holds_up(Bucket::of(key)))
    }

    /// Whether steps are sorting a frontier, or merging it by key. Clients are served between them.
    pub(crate) fn goes_by_key(&self) -> bool {
        matches!(self.phase, Phase::Sorting(_) | Phase::RevealingByKey(..))
    }

    /// The approximate size of the staged batches.
    pub fn bytes(&self) -> u64 {
        let extents = self.queues.values();
        extents.map(|it| it.last.bytes - it.merged.bytes).sum()
    }

    /// Whether a new incarnation may discard the staged batches, because no step has merged a part of them.
    pub(crate) fn may_discard(&self) -> bool {
        matches!(self.phase, Phase::Gathering | Phase::Sorting(_))
    }

    /// Whether steps are at work on a frontier or an overflow.
    pub(crate) fn is_merging(&self) -> bool {
        self.phase != Phase::Gathering
    }

    /// Whether a step may have something to do.
    pub(crate) fn has_work(&self) -> bool {
        self.may_reveal || self.is_merging() || self.garbage_after.is_some()
    }

    /// Whether steps have yet to delete the rows of discarded batches.
    pub(crate) fn has_discarded_rows(&self) -> bool {
        self.garbage_after.is_some()
    }

    /// Whether batches of a scan are staged.
    pub(crate) fn has_scan(&self) -> bool {
        self.queues.contains_key(&Queue::Scan)
    }

    /// The last staged change of each origin.
    pub(crate) fn changes(&self) -> VersionVector {
        let mut ends = Frontier::default();
        for (queue, extent) in &self.queues {
            ends.add(*queue, extent.last.number);
        }
        ends.changes()
    }
}

impl State {
    /// The last change of an origin that is merged or staged.
    pub(crate) fn received(&self, origin: Origin) -> u64 {
        self.received_in(Queue::Log(origin))
    }

    /// Whether all these changes are merged or staged.
    pub(crate) fn has_received(&self, changes: &VersionVector) -> bool {
        let mut dots = changes.iter();
        dots.all(|dot| dot.number <= self.received(dot.origin))
    }

    /// The changes that clients see. During a reveal, the version vector lacks some of them.
    pub fn shown(&self) -> Cow<'_, VersionVector> {
        let Phase::RevealingByKey(frontier, _) = &self.staging.phase else {
            return Cow::Borrowed(&self.coverage.applied);
        };

        let mut shown = frontier.changes();
        shown.join(&self.coverage.applied);
        Cow::Owned(shown)
    }

    /// The changes that a key has completely. A sweep or an eviction may change a key before its reveal has merged it.
    pub(in crate::state) fn shown_in(&self, key: &[u8]) -> Cow<'_, VersionVector> {
        if self.staging.is_unmerged(key) {
            Cow::Borrowed(&self.coverage.applied)
        } else {
            self.shown()
        }
    }

    /// The origins of which clients may see later changes without earlier ones.
    pub fn torn(&self) -> impl Iterator<Item = Origin> {
        let shown = self.shown();
        let is_torn = move |dot: &Dot| !shown.covers(*dot) && !self.staging.holds_up_all();
        self.ahead.iter().filter(is_torn).map(|dot| dot.origin)
    }

    /// Each queue, with each position that must arrive before its next batch can be shown.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = (Queue, (Queue, u64))> {
        let queues = self.staging.queues.iter();
        queues.flat_map(|(queue, extent)| self.missing(&extent.wanted).map(|it| (*queue, it)))
    }

    /// The parts of a frontier that have not arrived.
    pub(super) fn missing(&self, frontier: &Frontier) -> impl Iterator<Item = (Queue, u64)> {
        frontier
            .iter()
            .filter(|(queue, number)| *number > self.received_in(*queue))
    }

    pub(super) fn received_in(&self, queue: Queue) -> u64 {
        let Queue::Log(origin) = queue else {
            return self.staging.scan_batches;
        };

        let staged = self.staging.queues.get(&queue).map(|it| it.last.number);
        self.coverage.applied.get(origin).max(staged.unwrap_or(0))
    }
}
