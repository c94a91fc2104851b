//! Changes records and responses, and keeps the digest, the indexes and the journal in line with them.

use bytes::Bytes;

use crate::model::digest::DIGEST_LEAVES;
use crate::model::record::{Record, Sum};
use crate::model::store::{ColumnFamily, Store, StoreError, decode_value, encode_value, save};
use crate::state::garbage::sweep_cost;
use crate::state::growth::RowKey;
use crate::state::key_names::stored_deadlines;
use crate::state::live::{live_bytes, stored_live_bytes};
use crate::state::redis::arrivals::forget_if_replaced;
use crate::state::redis::fields::index::index_field_deadlines;
use crate::state::tables::Tables;
use crate::state::{LiveSize, hash, key_index, load_record, names};
use crate::{Element, KeyspaceKind, Read, RecordKey, Token, Wall};

use super::PartitionData;

/// The name of a record, and its stored value before and after a change.
pub(in crate::state) struct RowChange {
    pub(in crate::state) name: Vec<u8>,
    pub(in crate::state) before: Option<Bytes>,
    pub(in crate::state) after: Option<Bytes>,
}

impl PartitionData {
    pub(in crate::state) fn load(
        &self,
        key: &RecordKey,
        store: &impl Read,
    ) -> Result<Option<Record>, StoreError> {
        load_record(self.partition.records(), key, store)
    }

    /// Replaces a record, and updates the digest, the size, the list of garbage and the derived rows. Returns whether it changed.
    pub(in crate::state) fn replace(
        &mut self,
        key: &RecordKey,
        record: Option<&Record>,
        written: Wall,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        let name = key.stored(self.partition.records());
        let before = store.get(ColumnFamily::Records, &name)?;
        let after = record.map(|record| encode_value(ColumnFamily::Records, &name, record));
        let derived_from = (self.partition.kind() == KeyspaceKind::Tables).then(|| before.clone());

        if let Some(before) = &before {
            forget_if_replaced(self.partition, key, before, record, store)?;
        }

        let row = RowChange {
            name,
            before,
            after,
        };
        let has_changed = self.replace_stored(key, row, record, written, store)?;
        if let Some(before) = derived_from.filter(|_| has_changed) {
            Tables::new(self).derive(key, before.as_ref(), record, store)?;
        }
        Ok(has_changed)
    }

    /// Like [`Self::replace`], with the stored forms already at hand. It derives no rows of tables.
    pub(in crate::state) fn replace_stored(
        &mut self,
        key: &RecordKey,
        row: RowChange,
        record: Option<&Record>,
        written: Wall,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        let (name, before, after) = (row.name, row.before, row.after);
        if before == after {
            return Ok(false);
        }

        if self.indexed.contains(&name) {
            let (place, before) = ((&key.element, &name[..]), before.as_deref());
            key_index::on_record_replaced(self.partition, place, before, record, store)?;
        }

        let leaf = Token::of(&key.key).leaf_index(self.partitions, DIGEST_LEAVES);
        let hash = |stored: &Option<Bytes>| stored.as_ref().map_or(0, |stored| hash(&name, stored));
        self.digest
            .add(leaf, hash(&after).wrapping_sub(hash(&before)));
        self.changed_leaves.push(leaf);
        if LiveSize::is_kept(self.partition) {
            let stored = before.as_ref();
            self.state.live.replace(
                stored.map_or(0, |stored| stored_live_bytes(key, &name, stored)),
                record.map_or(0, |record| live_bytes(key, record)),
            );
        }

        let cost = sweep_cost(&key.element, after.as_ref().map_or(0, Bytes::len));
        self.garbage.count_written(cost);
        self.delete_summary(key, &name, before.as_ref(), store);

        if key.element == Element::Expiry {
            let old = stored_deadlines(&name, before.as_ref());
            let new = stored_deadlines(&name, after.as_ref());
            for &at in old.iter().filter(|at| !new.contains(at)) {
                let entry = names::deadline(self.partition, at, &key.key);
                self.garbage.remove_deadline(entry, store);
            }
            for &at in new.iter().filter(|at| !old.contains(at)) {
                let entry = names::deadline(self.partition, at, &key.key);
                self.garbage.add_deadline(entry, store);
            }
        }
        if let Element::FieldDeadline(field) = &key.element {
            // Damage is left for the next reader to find.
            let before = before.and_then(|it| decode_value(ColumnFamily::Records, &name, &it).ok());
            index_field_deadlines(self, &key.key, field, [before.as_ref(), record], store);
        }

        if let Some(at) = record.and_then(|record| record.garbage_at(written)) {
            self.garbage.add_record(at, &name, store);
            if self.has_cache_state() {
                self.state.cache.count_garbage(&name);
            }
        }

        self.journal
            .add(self.partition, || RowKey::Record(key.clone()), store);
        store.set(ColumnFamily::Records, name, after);
        Ok(true)
    }

    pub(in crate::state) fn sums(
        &self,
        key: &RecordKey,
        store: &impl Read,
    ) -> Result<Vec<Sum>, StoreError> {
        Ok(match self.load(key, store)? {
            Some(Record::Counter(sums)) => sums,
            Some(_) | None => Vec::new(),
        })
    }

    /// Notes until when a response is kept, and the [place](crate::KeyspaceKind::place) to which its retries go.
    pub(in crate::state) fn index_response(
        &mut self,
        until: Wall,
        id: u128,
        place: Option<u16>,
        store: &mut impl Store,
    ) {
        let entry = names::idempotency_expires(self.partition, until, id);
        self.garbage.add_response(entry.clone(), store);
        if let Some(place) = place {
            save(store, ColumnFamily::Meta, entry, &place);
        }
        self.journal
            .add(self.partition, || RowKey::Response(until, id), store);
    }

    /// Deletes a response before its time.
    pub(in crate::state) fn forget_response(
        &mut self,
        id: u128,
        until: Wall,
        store: &mut impl Store,
    ) {
        let expiry = names::idempotency_expires(self.partition, until, id);
        self.garbage.remove_response(expiry, store);
        store.set(
            ColumnFamily::Meta,
            names::idempotency(self.partition, id),
            None,
        );
        self.journal
            .add(self.partition, || RowKey::Response(until, id), store);
    }
}
