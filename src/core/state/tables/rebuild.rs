//! Brings a partition in line with a new definition: sweeps rebuild the rows of a changed table, and purge the items of a dropped one.

use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::model::store::{ColumnFamily, Span, Store, StoreError, continue_if, load, save};
use crate::model::tables::{
    Definition, FillRecord, IndexKey, Schema, TableVersion, split_key, table_prefix,
};
use crate::state::garbage::sweep_cost;
use crate::state::index::names_in;
use crate::state::names;
use crate::{Element, Order, PartitionId, Read, Wall};

use super::Tables;
use super::read::{Indexed, scan_index};
use super::rows::{Derivation, Rebuild};

/// Summarizes the tables that exist, so that partitions can compare their definitions.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Catalog {
    pub(super) count: u32,
    pub(super) digest: u64,
}

impl Catalog {
    pub(super) fn load(
        partition: PartitionId,
        store: &(impl Read + ?Sized),
    ) -> Result<Self, StoreError> {
        Ok(load(store, ColumnFamily::Meta, &names::catalog(partition))?.unwrap_or_default())
    }

    /// Adds or subtracts a table, if it exists. An open fill is only in the digest, so that repairs spread its state.
    fn add(&mut self, sign: i32, prefix: &[u8], derivation: &Derivation) {
        if derivation.revision > 0 && !derivation.is_dropped() {
            if !FillRecord::is_reserved(prefix) {
                self.count = self.count.saturating_add_signed(sign);
            }
            self.digest ^= xxh3_64_with_seed(prefix, derivation.revision.into());
        }
    }
}

impl Rebuild {
    fn between(old: Schema, new: &Schema) -> Option<Self> {
        let has_other_rows = old.indexes != new.indexes || old.expiry != new.expiry;
        has_other_rows.then(|| Self {
            old,
            new: new.clone(),
            cursor: Vec::new(),
        })
    }
}

impl Derivation {
    /// Begins a rebuild if one is needed, unless one is running.
    pub(super) fn change_schema(&mut self, schema: Schema) {
        let old = std::mem::take(&mut self.schema);
        let running = self.rebuild.take();
        self.rebuild = running.or_else(|| Rebuild::between(old, &schema));
        self.schema = schema;
    }
}

impl Tables<'_> {
    /// The record of a definition has changed. Small tables are rebuilt or purged at once.
    pub(super) fn follow_definition(
        &mut self,
        definition: Definition,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        self.follow_fill(&definition, store)?;
        self.follow_stream(&definition, store)?;

        let Definition { table, schema, .. } = definition;
        let (partition, own) = (self.partition, Bytes::from(table_prefix(&table)));
        self.derivation(&own, store)?;
        self.data.tables_mut().flush(partition, store);
        let mut catalog = Catalog::load(partition, store)?;
        let generations = names::table(partition, &[table.name.as_bytes(), &[0]].concat());
        for name in names_in(
            ColumnFamily::Meta,
            &Span::prefix(&generations),
            usize::MAX,
            store,
        )? {
            let prefix = Bytes::copy_from_slice(names::table_of(&name));
            let derivation = self.derivation(&prefix, store)?;
            catalog.add(-1, &prefix, derivation);
            if split_key(&prefix)
                .is_some_and(|(_, generation, _)| table.version.has_dropped(generation))
            {
                derivation.revision = TableVersion::DROPPED;
            } else if prefix == own {
                derivation.revision = table.version.revision;
                // After a loss of data, an abandoned fill may turn out to be the table.
                derivation.purged.clear();
                derivation.change_schema(schema.clone());
            }
            catalog.add(1, &prefix, derivation);
            self.advance_table(&prefix, store)?;
        }
        save(
            store,
            ColumnFamily::Meta,
            names::catalog(partition),
            &catalog,
        );
        Ok(())
    }

    /// Goes on with the first table that is not done.
    pub(in crate::state) fn sweep_tables(
        &mut self,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let first = self.data.garbage().unfinished_table();
        first
            .map(Bytes::copy_from_slice)
            .map_or(Ok(()), |prefix| self.advance_table(&prefix, store))
    }

    /// Does one step of a table's purge or rebuild, and notes whether another must follow.
    pub(super) fn advance_table(
        &mut self,
        prefix: &Bytes,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let is_left = if self.derivation(prefix, store)?.is_dropped() {
            self.purge_some(prefix, store)?
        } else {
            self.rebuild_some(prefix, store)?
        };
        self.data.garbage_mut().note_table(prefix, is_left, store);
        Ok(())
    }

    fn purge_some(&mut self, prefix: &Bytes, store: &mut impl Store) -> Result<bool, StoreError> {
        let partition = self.partition;
        let budget = self.data.tables().rebuild_budget;
        let cursor = &mut self.derivation(prefix, store)?.purged;
        let (items, is_left) = next_items(partition, prefix, (cursor, budget), store)?;
        for found in items {
            self.data
                .replace(&found.location.record(), None, Wall(0), store)?;
        }
        if !is_left {
            self.data.tables_mut().derivations.0.remove(prefix);
            store.set(
                ColumnFamily::Meta,
                names::table(self.partition, prefix),
                None,
            );
        }
        Ok(is_left)
    }

    fn rebuild_some(&mut self, prefix: &Bytes, store: &mut impl Store) -> Result<bool, StoreError> {
        let partition = self.partition;
        let mut derivation = self.derivation(prefix, store)?.clone();
        let Some(mut rebuild) = derivation.rebuild.take() else {
            return Ok(false);
        };
        let step = (&mut rebuild.cursor, self.data.tables().rebuild_budget);
        let (items, is_left) = next_items(partition, prefix, step, store)?;
        for found in items {
            let rows = |schema| {
                found
                    .location
                    .rows(partition, schema, (&found.item, found.written))
            };
            let (old, new) = (rows(&rebuild.old), rows(&rebuild.new));
            derivation.recount(&old, &new);
            self.replace_rows(&old, &new, store);
        }
        derivation.rebuild = if is_left {
            Some(rebuild)
        } else {
            Rebuild::between(rebuild.new, &derivation.schema)
        };
        let is_left = derivation.rebuild.is_some();
        self.data
            .tables_mut()
            .derivations
            .0
            .insert(prefix.clone(), derivation);
        Ok(is_left)
    }
}

/// Moves a cursor over as many items as one step may change. Returns them, and whether more may follow.
fn next_items(
    partition: PartitionId,
    prefix: &Bytes,
    (cursor, budget): (&mut Vec<u8>, usize),
    store: &impl Read,
) -> Result<(Vec<Indexed>, bool), StoreError> {
    let (mut items, mut spent) = (Vec::new(), 0);
    let range = (
        &IndexKey::PRIMARY,
        &Span::prefix(&[]).after(cursor),
        Order::Ascending,
    );
    let mut visit = |position: &[u8], found: Indexed| -> ControlFlow<()> {
        position.clone_into(cursor);
        spent += sweep_cost(&Element::Value, found.item.len());
        items.push(found);
        continue_if(spent < budget)
    };
    scan_index(partition, prefix, range, store, &mut visit)?;
    Ok((items, spent >= budget))
}
