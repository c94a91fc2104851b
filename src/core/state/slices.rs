//! What [scans](super::scan) have brought beyond the version vector.
//!
//! The source of a scan goes on writing, so later batches have more changes than the first, and than the region can adopt. The region
//! remembers these for equal *slices* of the partition, so that neither a log nor another scan sends their records again.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::model::store::{ColumnFamily, Store, StoreError, load, save};
use crate::{Dot, Origin, PartitionId, Read, Record, Timestamp, Token, VersionVector};

use super::names;

/// Only what is written to a slice while the scan is in it may travel twice. More slices would make each status longer.
pub(super) const SLICES: u16 = 32;

/// The changes that the records of each slice have. It is empty once the version vector includes them all.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScannedSlices {
    /// The partition is one of so many equal ranges of tokens.
    partitions: u16,
    last_changes: BTreeMap<Origin, [u64; SLICES as usize]>,
}

impl ScannedSlices {
    pub(super) fn load(
        partition: PartitionId,
        store: &(impl Read + ?Sized),
    ) -> Result<Self, StoreError> {
        let name = names::scanned_slices(partition);
        Ok(load(store, ColumnFamily::Meta, &name)?.unwrap_or_default())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.last_changes.is_empty()
    }

    /// Whether a region with these slices and this version vector has a record, whose key has this token.
    pub(crate) fn has(&self, applied: &VersionVector, token: Token, record: &Record) -> bool {
        // Merged clears keep only one of their dots, so nobody can tell whether the region has all of them. So do the floors of flushes.
        let may_be_flush = matches!(record, Record::Latest(it) if it.value.is_none() && it.birth > Timestamp::ZERO);
        if matches!(record, Record::Clear(_)) || may_be_flush {
            return false;
        }

        let slice = token.leaf_index(self.partitions, SLICES);
        record.is_within(applied) || record.is_within(&self.changes_in(slice, applied))
    }

    /// Whether such a region has all that the other slices have.
    pub(super) fn includes(&self, applied: &VersionVector, other: &Self) -> bool {
        (0..SLICES).all(|slice| {
            let own = self.changes_in(slice, applied);
            other.last_in(slice).all(|dot| own.covers(dot))
        })
    }

    /// Notes that all records of some slices have these changes.
    pub(super) fn add(
        &mut self,
        partitions: u16,
        slices: &Range<u16>,
        changes: impl Iterator<Item = Dot>,
    ) {
        self.partitions = partitions;
        for dot in changes {
            let numbers = self.last_changes.entry(dot.origin).or_default();
            let from_first = numbers.iter_mut().skip(slices.start.into());
            for number in from_first.take(slices.len()) {
                *number = dot.number.max(*number);
            }
        }
    }

    /// Forgets the origins in which a version vector has caught up with all slices. Returns whether there were any.
    pub(super) fn prune(&mut self, applied: &VersionVector) -> bool {
        let origins = &mut self.last_changes;
        let before = origins.len();
        origins.retain(|origin, numbers| numbers.iter().any(|it| *it > applied.get(*origin)));
        origins.len() < before
    }

    pub(super) fn save(&mut self, partition: PartitionId, store: &mut impl Store) {
        let name = names::scanned_slices(partition);
        if self.is_empty() {
            // That is what a replica has after a restart.
            *self = Self::default();
            store.set(ColumnFamily::Meta, name, None);
        } else {
            save(store, ColumnFamily::Meta, name, self);
        }
    }

    fn changes_in(&self, slice: u16, applied: &VersionVector) -> VersionVector {
        applied.iter().chain(self.last_in(slice)).collect()
    }

    fn last_in(&self, slice: u16) -> impl Iterator<Item = Dot> {
        let origins = self.last_changes.iter();
        origins.filter_map(move |(&origin, numbers)| {
            let number = *numbers.get(usize::from(slice))?;
            Some(Dot { origin, number })
        })
    }
}
