//! Tables in the state machine. Since cluster version 8.
//!
//! Each live item has *derived rows*: one in each index that it belongs to, and one for its deadline. They change together with its
//! record, so an index is never behind its partition. They are not in the digest, because regions build them at different times.
//!
//! The items of a dropped table need no tombstones: its definition is in the same partition, and keeps them from being merged again.

mod bounded_log;
mod fill;
mod read;
mod rebuild;
mod redo;
mod responses;
mod rows;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use serde::Serialize;

use crate::model::store::{ColumnFamily, Store, StoreError, decode_value, load, save};
use crate::model::tables::{Definition, Effect, FillId, FillRecord, ItemKey, LocalKey};
use crate::{Element, Expired, PartitionId, Read, Record, RecordKey, Timestamp, Version, Wall};

use super::write::Change;
use super::{StateMachine, names};

use rows::{Derivation, Location, Row};

pub use stream::ShortStream;

pub use fill::may_have_lost_items;
pub(super) use fill::{fill_revision, keys_after};
pub use read::{definition, item, local, open_transactions, read, response, table_count};
pub(super) use rows::RowAudit;
pub(super) use stream::all_shards;

/// How long the response to a write is kept for its retries, in microseconds. DynamoDB keeps it as long.
pub const RESPONSE_MICROS: u64 = 600_000_000;

/// The derivations that the current command has used, by the prefixes of their tables.
#[derive(Clone, Debug, Default)]
pub(super) struct Derivations(BTreeMap<Bytes, Derivation>);

impl Derivations {
    fn open(
        &mut self,
        partition: PartitionId,
        prefix: &Bytes,
        store: &impl Read,
    ) -> Result<&mut Derivation, StoreError> {
        Ok(match self.0.entry(prefix.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let stored = load(store, ColumnFamily::Meta, &names::table(partition, prefix))?;
                new.insert(stored.unwrap_or_default())
            }
        })
    }

    /// Saves and forgets them.
    pub(super) fn flush(&mut self, partition: PartitionId, store: &mut impl Store) {
        for (prefix, derivation) in std::mem::take(&mut self.0) {
            save(
                store,
                ColumnFamily::Meta,
                names::table(partition, &prefix),
                &derivation,
            );
        }
    }
}

impl StateMachine {
    /// Applies an effect of the evaluator.
    pub(super) fn apply_effect(
        &mut self,
        effect: &Effect,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let kept_until = Wall(change.timestamp.micros.saturating_add(RESPONSE_MICROS));
        let (key, record) = match effect {
            Effect::Item(key, item) => {
                let replaced = match self.load(key, store)? {
                    Some(Record::Latest(before)) => change.replaced(&before),
                    Some(Record::Expired(expired)) => expired.of.0,
                    Some(_) | None => Timestamp::ZERO,
                };
                (
                    key.clone(),
                    Record::Latest(change.version(replaced, item.clone())),
                )
            }
            Effect::Expire(key) => {
                let Some(Record::Latest(version)) = self.load(key, store)? else {
                    return Ok(());
                };
                let (of, dot) = (version.rank(), change.dot);
                (key.clone(), Record::Expired(Expired { of, dot }))
            }
            Effect::Define(definition) => {
                let version = Version {
                    timestamp: definition.table.version.timestamp(),
                    ..change.version(Timestamp::ZERO, Some(definition.encode()))
                };
                (
                    Definition::key(&definition.table.name),
                    Record::Latest(version),
                )
            }
            Effect::Remember(id, place, response) => {
                self.remember(*id, response, kept_until, *place, store);
                return Ok(());
            }
            Effect::RememberLarge(id, place, response) => {
                return self.remember_large(*id, response, kept_until, *place, store);
            }
            Effect::Renew {
                id,
                place,
                value,
                until,
                replaces,
            } => {
                if let Some(earlier) = replaces {
                    self.forget(*id, *earlier, store);
                }
                self.remember(*id, value, *until, *place, store);
                return Ok(());
            }
            // `append_redo` follows when all effects are applied.
            Effect::Redo(_) => return Ok(()),
            Effect::Local(key, value) => {
                return self.set_local(key, value.as_ref(), change.expired_until, store);
            }
        };
        self.put(key, &record, change, store)
    }

    fn set_local(
        &mut self,
        key: &LocalKey,
        value: Option<&Bytes>,
        now: Wall,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        save_or_delete(store, names::local(self.partition, key), value);
        if let LocalKey::Transaction(id) = key {
            let mut open = open_transactions(self.partition, store)?;
            match value {
                Some(_) => open.insert(*id, now),
                None => open.remove(id),
            };
            self.has_transactions = !open.is_empty();
            let name = names::open_transactions(self.partition);
            save_or_delete(store, name, self.has_transactions.then_some(&open));
        }
        Ok(())
    }

    /// Whether the partition has intents, or decisions that others have not applied.
    pub fn has_transactions(&self) -> bool {
        self.has_transactions
    }

    /// Whether this is an item of a dropped table or an abandoned fill. One of an unknown generation is not: it may arrive before its
    /// definition.
    pub(super) fn is_dropped(
        &self,
        key: &RecordKey,
        store: &impl Read,
    ) -> Result<bool, StoreError> {
        let Some((name, generation, _)) = ItemKey::of_record(key) else {
            return Ok(false);
        };
        if let Some(known) = Location::of(key).and_then(|it| self.derivations.0.get(&it.prefix)) {
            return Ok(known.is_dropped());
        }
        let version = definition(self.partition, name, store)?.table.version;
        if version.generation < generation
            && let Some(fill) = FillId::of(name, generation)
        {
            let revision = fill_revision(self.partition, fill, FillRecord::State, store)?;
            return Ok(revision == FillId::ABANDONED);
        }
        Ok(version.has_dropped(generation))
    }

    /// Updates what is derived from a record, which was stored as `before`.
    pub(super) fn derive(
        &mut self,
        key: &RecordKey,
        before: Option<&Bytes>,
        after: Option<&Record>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        if key.element == Element::Value {
            let name = String::from_utf8_lossy(&key.key);
            return self.follow_definition(definition(self.partition, &name, store)?, store);
        }
        let decode = |stored: &Bytes| {
            decode_value(
                ColumnFamily::Records,
                &key.stored(self.partition.records()),
                stored,
            )
        };
        let before: Option<Record> = before.map(decode).transpose()?;
        let versions = [before.as_ref(), after].map(|record| record.and_then(live));
        let Some(location) = Location::of(key).filter(|_| versions != [None, None]) else {
            return Ok(());
        };
        let derivation = self
            .derivations
            .open(self.partition, &location.prefix, store)?;
        let schema = derivation.schema_at(&location);
        let [old, new] = versions
            .map(|it| it.map_or_else(Vec::new, |it| location.rows(self.partition, schema, it)));
        derivation.recount(&old, &new);

        // Neither a purge nor the copy of a growth changes what clients see.
        let is_visible = !derivation.is_dropped() && !self.is_importing;
        let stream = derivation.schema.stream.as_ref();
        if let Some(spec) = stream.filter(|it| it.is_enabled && is_visible).cloned() {
            self.append_to_stream(&spec, key, [before.as_ref(), after], store)?;
        }

        self.replace_rows(&old, &new, store);
        Ok(())
    }

    /// Replaces the rows of an item, except those that stay.
    fn replace_rows(&mut self, old: &[Row], new: &[Row], store: &mut impl Store) {
        let lacks = |rows: &[Row], row: &Row| rows.iter().all(|it| it.name != row.name);
        for Row { name, index, .. } in old.iter().filter(|row| lacks(new, row)) {
            match index {
                Some(_) => store.set(ColumnFamily::Meta, name.clone(), None),
                None => self.garbage.deadlines.remove(name.clone(), store),
            }
        }
        for Row { name, index, .. } in new.iter().filter(|row| lacks(old, row)) {
            match index {
                Some(_) => store.set(ColumnFamily::Meta, name.clone(), Some(Bytes::new())),
                None => self.garbage.deadlines.add(name.clone(), store),
            }
        }
    }
}

fn save_or_delete(store: &mut impl Store, name: Vec<u8>, value: Option<&impl Serialize>) {
    match value {
        Some(value) => save(store, ColumnFamily::Meta, name, value),
        None => store.set(ColumnFamily::Meta, name, None),
    }
}

/// The value of a record and when it was written, unless it is a tombstone.
fn live(record: &Record) -> Option<(&Bytes, Timestamp)> {
    let Record::Latest(version) = record else {
        return None;
    };
    Some((version.value.as_ref()?, version.timestamp))
}
