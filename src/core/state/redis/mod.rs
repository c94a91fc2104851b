//! The rules that make one Redis key of many records. `docs/internals/key-life.md` states them.

pub(super) mod arrivals;
pub(super) mod cache;
pub(super) mod candidates;
pub(super) mod change;
pub(super) mod cleared_sums;
pub(super) mod deadlines;
pub(super) mod dependencies;
mod expiry;
pub(super) mod fields;
pub(super) mod floors;
pub(super) mod life;
pub(super) mod merging;
pub(super) mod old_expiry;
pub(super) mod patch;
pub(super) mod plain;
#[cfg(test)]
mod tests;
pub(super) mod update;
pub(super) mod view;

use bytes::Bytes;

use crate::PartitionId;
use crate::model::store::{Store, StoreError};

use super::change::Change;
use super::elements::Elements;
use super::partition::PartitionData;

/// Writes, merges and sweeps Redis keys.
pub(super) struct RedisKeys<'a> {
    pub(super) partition: PartitionId,
    pub(super) data: &'a mut PartitionData,
}

impl<'a> RedisKeys<'a> {
    pub(super) fn new(data: &'a mut PartitionData) -> Self {
        let partition = data.id();
        Self { partition, data }
    }

    pub(super) fn elements(&mut self) -> Elements<'_> {
        Elements::new(self.data)
    }

    /// Like [`PartitionData::change_internally`].
    fn change_internally<S: Store>(
        &mut self,
        key: &Bytes,
        store: &mut S,
        act: impl FnOnce(&mut RedisKeys<'_>, &mut Change<'_>, &mut S) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.data
            .change_internally(key, store, |data, change, store| {
                act(&mut RedisKeys::new(data), change, store)
            })
    }
}
