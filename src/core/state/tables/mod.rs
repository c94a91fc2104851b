//! Tables in the state machine.
//!
//! Each live item has *derived rows*: one in each index that it belongs to, and one for its deadline. They change together with its
//! record, so an index is never behind its partition. They are not in the digest, because regions build them at different times.
//!
//! The items of a dropped table need no tombstones: its definition is in the same partition, and keeps them from being merged again.

mod bounded_log;
mod dependencies;
mod fill;
mod last_items;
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

use super::change::Change;
use super::elements::Elements;
use super::partition::PartitionData;
use super::{SWEEP_BUDGET, names};

use rows::{Derivation, Location, Row};

pub use responses::KeptItems;
pub use stream::{Image, ImageCursor, ImagePage, ShortStream};

pub(super) use dependencies::ItemDependencies;
pub use fill::may_have_lost_items;
pub(super) use fill::{fill_revision, keys_after};
pub(super) use last_items::drops_table;
pub use read::{definition, item, local, open_transactions, read, response, table_count};
pub(super) use responses::kept_items;
pub(super) use rows::RowAudit;
pub(super) use stream::{all_shards, find_images};

/// How long the response to a write is kept for its retries, in microseconds. DynamoDB keeps it as long.
pub const RESPONSE_MICROS: u64 = 600_000_000;

/// The format version of the responses and the local rows of the evaluator.
pub const ROW_VERSION: u8 = 1;

/// The derivations that the current command has used, by the prefixes of their tables.
#[derive(Clone, Debug, Default)]
struct Derivations(BTreeMap<Bytes, Derivation>);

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
    fn flush(&mut self, partition: PartitionId, store: &mut impl Store) {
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

/// What the rules of tables keep in memory.
#[derive(Clone, Debug)]
pub(super) struct TablesState {
    derivations: Derivations,
    has_transactions: bool,
    short_stream: Option<ShortStream>,
    /// Whether the current command copies rows of a parent.
    is_importing: bool,
    /// What one step of a table's rebuild or purge spends.
    rebuild_budget: usize,
}

impl TablesState {
    pub(super) fn load(partition: PartitionId, store: &impl Read) -> Result<Self, StoreError> {
        Ok(Self {
            derivations: Derivations::default(),
            has_transactions: !open_transactions(partition, store)?.is_empty(),
            short_stream: None,
            is_importing: false,
            rebuild_budget: SWEEP_BUDGET,
        })
    }

    pub(super) fn limit_rebuilds(&mut self, items: usize) {
        self.rebuild_budget = items;
    }

    pub(super) fn has_transactions(&self) -> bool {
        self.has_transactions
    }

    pub(super) fn short_stream(&self) -> Option<&ShortStream> {
        self.short_stream.as_ref()
    }

    /// Until [`Self::end_import`], streams ignore all changes.
    pub(super) fn begin_import(&mut self) {
        self.is_importing = true;
    }

    pub(super) fn end_import(&mut self) {
        self.is_importing = false;
    }

    /// Whether this is an item of a dropped table or an abandoned fill. One of an unknown generation is not: it may arrive before its
    /// definition.
    pub(super) fn is_dropped(
        &self,
        partition: PartitionId,
        key: &RecordKey,
        store: &impl Read,
    ) -> Result<bool, StoreError> {
        let Some((name, generation, _)) = ItemKey::of_record(key) else {
            return Ok(false);
        };
        if let Some(known) = Location::of(key).and_then(|it| self.derivations.0.get(&it.prefix)) {
            return Ok(known.is_dropped());
        }
        let version = definition(partition, name, store)?.table.version;
        if version.generation < generation
            && let Some(fill) = FillId::of(name, generation)
        {
            let revision = fill_revision(partition, fill, FillRecord::State, store)?;
            return Ok(revision == FillId::ABANDONED);
        }
        Ok(version.has_dropped(generation))
    }

    /// Call it when a command ends.
    pub(super) fn flush(&mut self, partition: PartitionId, store: &mut impl Store) {
        self.derivations.flush(partition, store);
    }
}

/// Writes items and definitions, and keeps indexes and streams in line with them.
pub(super) struct Tables<'a> {
    partition: PartitionId,
    data: &'a mut PartitionData,
}

impl<'a> Tables<'a> {
    pub(super) fn new(data: &'a mut PartitionData) -> Self {
        let partition = data.id();
        Self { partition, data }
    }

    /// Applies the effects of one write.
    pub(super) fn apply(
        &mut self,
        effects: &[Effect],
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        for effect in effects {
            self.apply_effect(effect, change, store)?;
        }

        let dot = (!change.changed_keys.is_empty()).then_some(change.dot);
        self.append_redo(effects, dot, change.timestamp, store)
    }

    /// Applies an effect of the evaluator.
    fn apply_effect(
        &mut self,
        effect: &Effect,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let kept_until = Wall(change.timestamp.micros.saturating_add(RESPONSE_MICROS));
        let (key, record) = match effect {
            Effect::Item(key, item) => {
                let replaced = match self.data.load(key, store)? {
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
                let Some(Record::Latest(version)) = self.data.load(key, store)? else {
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
                    self.data.forget_response(*id, *earlier, store);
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
        Elements::new(self.data).put(key, &record, change, store)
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
            let has_transactions = !open.is_empty();
            self.data.tables_mut().has_transactions = has_transactions;

            let name = names::open_transactions(self.partition);
            save_or_delete(store, name, has_transactions.then_some(&open));
        }
        Ok(())
    }

    /// Updates what is derived from a record, which was stored as `before`.
    pub(super) fn derive(
        &mut self,
        key: &RecordKey,
        before: Option<&Bytes>,
        after: Option<&Record>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let decode = |stored: &Bytes| {
            decode_value(
                ColumnFamily::Records,
                &key.stored(self.partition.records()),
                stored,
            )
        };
        let before: Option<Record> = before.map(decode).transpose()?;

        if key.element == Element::Value {
            let next = definition(self.partition, &String::from_utf8_lossy(&key.key), store)?;
            if let Some((stored, _)) = before.as_ref().and_then(live) {
                self.keep_last_items(stored, &next, store)?;
            }
            return self.follow_definition(next, store);
        }

        let versions = [before.as_ref(), after].map(|record| record.and_then(live));
        let Some(location) = Location::of(key).filter(|_| versions != [None, None]) else {
            return Ok(());
        };

        let partition = self.partition;
        let is_importing = self.data.tables().is_importing;
        let derivation = self.derivation(&location.prefix, store)?;
        let schema = derivation.schema_at(&location);
        let [old, new] =
            versions.map(|it| it.map_or_else(Vec::new, |it| location.rows(partition, schema, it)));
        derivation.recount(&old, &new);

        // Neither a purge nor the copy of a growth changes what clients see.
        let is_visible = !derivation.is_dropped() && !is_importing;
        let stream = derivation.schema.stream.as_ref();
        if let Some(spec) = stream.filter(|it| it.is_enabled && is_visible).cloned() {
            self.append_to_stream(&spec, key, [before.as_ref(), after], store)?;
        }

        self.replace_rows(&old, &new, store);
        Ok(())
    }

    /// The derivation of the table with this prefix. It is saved when the command ends.
    fn derivation(
        &mut self,
        prefix: &Bytes,
        store: &impl Read,
    ) -> Result<&mut Derivation, StoreError> {
        let derivations = &mut self.data.tables_mut().derivations;
        derivations.open(self.partition, prefix, store)
    }

    /// Replaces the rows of an item, except those that stay.
    fn replace_rows(&mut self, old: &[Row], new: &[Row], store: &mut impl Store) {
        let lacks = |rows: &[Row], row: &Row| rows.iter().all(|it| it.name != row.name);
        for Row { name, index, .. } in old.iter().filter(|row| lacks(new, row)) {
            match index {
                Some(_) => store.set(ColumnFamily::Meta, name.clone(), None),
                None => self.data.garbage_mut().remove_deadline(name.clone(), store),
            }
        }
        for Row { name, index, .. } in new.iter().filter(|row| lacks(old, row)) {
            match index {
                Some(_) => store.set(ColumnFamily::Meta, name.clone(), Some(Bytes::new())),
                None => self.data.garbage_mut().add_deadline(name.clone(), store),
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
