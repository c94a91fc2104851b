//! The rules that make one Redis key of many records. `docs/internals/key-life.md` states them.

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
pub(super) mod plain;
#[cfg(test)]
mod tests;
pub(super) mod update;
pub(super) mod view;

use bytes::Bytes;

use crate::model::store::{Store, StoreError};
use crate::{Dot, PartitionId};

use super::Rules;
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

    /// Makes an internal change to a key: it gets a change number of this region, but no client has asked for it.
    fn change_internally<S: Store>(
        &mut self,
        key: &Bytes,
        store: &mut S,
        act: impl FnOnce(&mut Self, &mut Change<'_>, &mut S) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let Some(origin) = self.data.state().origin else {
            return Ok(());
        };
        let number = self.data.state().coverage.applied.get(origin) + 1;
        let dot = Dot { origin, number };
        let timestamp = self.data.state().closed_timestamp.next();

        // The rules concern only the values of HTTP keyspaces.
        let rules = Rules::default();
        let mut change = Change::new(key, timestamp, dot, &rules);
        act(self, &mut change, store)?;

        if !change.changed_keys.is_empty() {
            self.data
                .append_own_change(dot, timestamp, change.changed_keys, store);
        }
        Ok(())
    }
}
