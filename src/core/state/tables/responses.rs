//! Keeps what retries need. The large items that writes have returned are kept only while there is room.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Wall;
use crate::model::store::{ColumnFamily, Store, StoreError, save};
use crate::state::names;

use super::Tables;
use super::bounded_log::{BoundedLog, Entry};

/// The most bytes of large responses in a partition.
const LARGE_BYTES_MAX: u64 = 32 << 20;

/// Stands for a large response in the log that limits them.
#[derive(Serialize, Deserialize)]
struct LargeResponse {
    id: u128,
    until: Wall,
    bytes: usize,
}

impl Entry for LargeResponse {
    fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Tables<'_> {
    /// Stores a value under an idempotency key.
    pub(super) fn remember(
        &mut self,
        id: u128,
        value: &impl Serialize,
        until: Wall,
        place: u16,
        store: &mut impl Store,
    ) {
        self.data.index_response(until, id, Some(place), store);
        save(
            store,
            ColumnFamily::Meta,
            names::idempotency(self.partition, id),
            value,
        );
    }

    /// Like [`Self::remember`], but the oldest large responses make room.
    pub(super) fn remember_large(
        &mut self,
        id: u128,
        value: &Bytes,
        until: Wall,
        place: u16,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        self.remember(id, value, until, place, store);

        let name = names::large_responses(self.partition);
        let mut log = BoundedLog::open(self.partition, &name, store)?;
        let bytes = value.len();
        log.append(
            LargeResponse { id, until, bytes },
            until,
            place,
            self,
            store,
        );
        for oldest in log.trim(LARGE_BYTES_MAX, self, store)? {
            self.data.forget_response(oldest.id, oldest.until, store);
        }

        save(store, ColumnFamily::Meta, name, &log.extent);
        Ok(())
    }
}
