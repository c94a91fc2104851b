//! The write buffer: what has changed since the last checkpoint. One thread writes batches, and others read it as of their snapshots.
//!
//! A checkpoint takes only the newest value of each name. So the state of a partition, its digest and hot keys reach the engine once
//! for each checkpoint, however often they change.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use fjall::Slice;
use sterna_core::{ColumnFamily, Order, Span};

use super::engine_snapshot::of_family;
use super::name_map::NameMap;
use super::staged::{Batch, OrderedName};

/// The memory overhead of a name in the indexes, in bytes.
const NAME_BYTES: usize = 160;
/// Names that a scan reads while it holds the lock.
const SCAN_STEP: usize = 32;

/// A name and its new value; `None` deletes.
pub(crate) type Change = (Slice, Option<Slice>);

/// The writer is adding a batch.
pub(super) struct Busy;

/// A multi-version map of the changes since the last checkpoint, for each column family.
#[derive(Default)]
pub(crate) struct WriteBuffer([RwLock<Family>; 3]);

/// The changes of one column family.
#[derive(Default)]
struct Family {
    newest: NameMap<Version>,
    order: BTreeSet<OrderedName<Slice>>,
    /// Replaced versions that a reader may need, each with the batch that has replaced it.
    replaced: VecDeque<(u64, Version)>,
    /// How many versions have been removed from the front of `replaced`.
    freed: usize,
    /// The memory in use, and the total size of all values that were written, including replaced ones.
    held_bytes: usize,
    written_bytes: usize,
}

struct Version {
    batch: u64,
    value: Option<Slice>,
    /// The position of the previous version in [`Family::replaced`], counting the freed versions.
    previous: Option<usize>,
}

impl Version {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.value.as_ref().map_or(0, |value| value.len())
    }
}

impl WriteBuffer {
    /// An empty buffer with capacity for as many names as this one has, which saves rehashing them several times.
    pub(super) fn successor(&self) -> Self {
        Self(ColumnFamily::ALL.map(|space| {
            let last = self.read(space);
            RwLock::new(Family {
                newest: NameMap::with_capacity(last.order.len()),
                ..Family::default()
            })
        }))
    }

    /// Adds the batch with this number. No snapshot may be older than the batch `oldest_read`.
    pub(super) fn write(&self, number: u64, batch: Batch, oldest_read: u64) {
        for (space, changes) in batch {
            let family = of_family(&self.0, space).write();
            let mut family = family.unwrap_or_else(PoisonError::into_inner);
            family.free_replaced(oldest_read);
            for (name, value) in changes {
                family.set(number, &name.1, value.as_deref());
            }
        }
    }

    /// The change of a name as of a batch, if it has one.
    pub(super) fn get(
        &self,
        batch: u64,
        space: ColumnFamily,
        name: &[u8],
    ) -> Option<Option<Slice>> {
        Some(self.read(space).version(batch, name)?.value.clone())
    }

    /// Like [`Self::get`], but fails instead of waiting for the writer.
    pub(super) fn try_get(
        &self,
        batch: u64,
        space: ColumnFamily,
        name: &[u8],
    ) -> Result<Option<Option<Slice>>, Busy> {
        let family = of_family(&self.0, space)
            .try_read()
            .map_err(|_locked| Busy)?;
        Ok(family.version(batch, name).map(|it| it.value.clone()))
    }

    /// The changes in a span as of a batch. The writer can go on meanwhile.
    pub(crate) fn range(
        &self,
        batch: u64,
        space: ColumnFamily,
        span: &Span,
        order: Order,
    ) -> impl Iterator<Item = Change> {
        let ordered = |name: &[u8]| OrderedName::new(Slice::from(name));
        let (from, to) = span.bounds();
        let mut rest = (!span.is_empty()).then(|| (from.map(ordered), to.map(ordered)));
        let step = move || {
            let (from, to) = rest.take()?;
            let family = self.read(space);
            let names = family.order.range((from.as_ref(), to.as_ref()));
            let mut names = order.arrange(names).map(|name| &name.1);
            let change =
                |name: &Slice| Some((name.clone(), family.version(batch, name)?.value.clone()));
            let changes: Vec<Change> = names.by_ref().take(SCAN_STEP).filter_map(change).collect();
            let next = names
                .next()
                .map(|name| Bound::Included(OrderedName::new(name.clone())));
            rest = next.map(|next| match order {
                Order::Ascending => (next, to),
                Order::Descending => (from, next),
            });
            Some(changes)
        };
        std::iter::from_fn(step).flatten()
    }

    /// The approximate memory in bytes, or the size of all written values if that is larger, because the Raft logs still hold those.
    pub(crate) fn bytes(&self) -> usize {
        let sum = |bytes: fn(&Family) -> usize| {
            ColumnFamily::ALL
                .into_iter()
                .map(|space| bytes(&self.read(space)))
                .sum::<usize>()
        };
        sum(|family| family.held_bytes).max(sum(|family| family.written_bytes))
    }

    fn read(&self, space: ColumnFamily) -> RwLockReadGuard<'_, Family> {
        let family = of_family(&self.0, space).read();
        family.unwrap_or_else(PoisonError::into_inner)
    }
}

impl Family {
    fn set(&mut self, batch: u64, name: &[u8], value: Option<&[u8]>) {
        let mut version = Version {
            batch,
            value: value.map(Slice::from),
            previous: None,
        };
        self.held_bytes += version.bytes();
        self.written_bytes += value.map_or(0, <[u8]>::len);
        if let Some(newest) = self.newest.get_mut(name) {
            version.previous = Some(self.freed + self.replaced.len());
            self.replaced
                .push_back((batch, std::mem::replace(newest, version)));
        } else {
            self.held_bytes += name.len() + NAME_BYTES;
            let name = Slice::from(name);
            self.order.insert(OrderedName::new(name.clone()));
            self.newest.insert(name, version);
        }
    }

    fn free_replaced(&mut self, oldest_read: u64) {
        let count = self
            .replaced
            .partition_point(|(batch, _)| *batch <= oldest_read);
        for (_, version) in self.replaced.drain(..count) {
            self.held_bytes -= version.bytes();
        }
        self.freed += count;
    }

    fn version(&self, batch: u64, name: &[u8]) -> Option<&Version> {
        let mut version = self.newest.get(name)?;
        while version.batch > batch {
            version = &self.replaced.get(version.previous? - self.freed)?.1;
        }
        Some(version)
    }
}
