//! Summaries: what an overwrite needs to know of a large value, stored apart from its bytes.
//!
//! Like heads, summaries are local to a replica, and change no result. Only an overwrite stores one. Every other change of the value
//! or of its key's head deletes it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::PartitionId;
use crate::model::store::{ColumnFamily, Order, Read, Span, StoreError, Visit, load};
use crate::state::names;

use super::HEAD_BYTES_MAX;
use super::head::head_name;

/// A value of at least this many bytes is large. To raise this would leave outdated summaries behind.
pub const LARGE_VALUE_BYTES: usize = HEAD_BYTES_MAX;

/// All about a large value but its bytes.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::state) struct Summary {
    /// The head row of a Redis key, which shares its block with the value.
    pub(in crate::state) head: Option<Bytes>,
    /// The stored record, with an empty value.
    pub(in crate::state) emptied: Bytes,
    /// What the whole record adds to the digest.
    pub(in crate::state) hash: u128,
    pub(in crate::state) value_bytes: u64,
}

impl Summary {
    pub(in crate::state) fn load(
        partition: PartitionId,
        name: &[u8],
        rows: &dyn Read,
    ) -> Result<Option<Self>, StoreError> {
        load(rows, ColumnFamily::Meta, &names::summary(partition, name))
    }
}

/// Rows in which lookups find one large value empty.
pub(super) struct EmptiedValue<'a> {
    pub(super) name: Vec<u8>,
    pub(super) summary: Summary,
    pub(super) rows: &'a dyn Read,
}

impl Read for EmptiedValue<'_> {
    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if space == ColumnFamily::Records && name == self.name {
            return Ok(Some(self.summary.emptied.clone()));
        }
        if space == ColumnFamily::Records && name == head_name(&self.name) {
            return Ok(self.summary.head.clone());
        }
        self.rows.get(space, name)
    }

    fn scan(
        &self,
        space: ColumnFamily,
        span: &Span,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.rows.scan(space, span, order, visit)
    }
}
