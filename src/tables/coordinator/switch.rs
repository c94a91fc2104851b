//! Makes the switch to a restored table one instant for a region, although its partitions take it one by one.
//!
//! A node uses the new table only when it knows that no partition of its region serves the old one. It needs no help from the restore to
//! get there, so a restore that is killed blocks nobody.

use futures_util::future::try_join_all;
use sterna_core::tables::{Definition, FillId, FillRecord, TableData, TableRead, TableRef};

use crate::{Error, ErrorKind};

use super::{CONCURRENT_PARTITIONS, Coordinator, Freshness, TABLES_MAX, fill, lock};

/// The most [`Spread`]s in a cache. A table needs two, and those of replaced tables are left behind.
const SPREADS_MAX: usize = 4 * TABLES_MAX as usize;

/// How far a record is known to have spread in the own region. A check that fails or runs out of time continues here.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Spread {
    generation: u64,
    /// The partitions below this number have that generation, or a later one.
    partitions: u16,
}

impl Coordinator<'_> {
    /// Ensures that all partitions of the region have switched to a fill, and have its items, unless that table is gone again.
    pub async fn ensure_whole(&self, fill: FillId<'_>) -> Result<(), Error> {
        if self.is_whole(fill).await? {
            return Ok(());
        }

        // A status brings all partitions to the newest definition that any of them has.
        let present = loop {
            match self.status(fill.table).await {
                Ok(status) => break status.table.reference().version,
                Err(error) if self.must_restart(&error).await => {}
                Err(error) if error.kind == ErrorKind::ResourceNotFound => return Ok(()),
                Err(error) => return Err(error),
            }
        };

        if present.has_dropped(fill.generation) || self.is_whole(fill).await? {
            return Ok(());
        }
        Err(fill::incomplete())
    }

    /// Ensures that no partition of the region serves the table that this one has replaced.
    pub(super) async fn complete_switch(&self, restored: &Definition) -> Result<(), Error> {
        let TableRef { name, version } = &restored.table;
        if self.all_have(name, version.generation).await? {
            return Ok(());
        }
        self.copy(restored, &[None]).await
    }

    async fn is_whole(&self, fill: FillId<'_>) -> Result<bool, Error> {
        let seal = fill.name(FillRecord::Seal);
        Ok(self.all_have(fill.table, fill.generation).await?
            && self.all_have(&seal, fill.generation).await?)
    }

    /// Whether all partitions of the region have a record in this generation, or in a later one.
    async fn all_have(&self, name: &str, generation: u64) -> Result<bool, Error> {
        let mut next = 0;
        loop {
            let known = lock(&self.cache.spreads).get(name).copied();
            if let Some(known) = known.filter(|it| it.generation >= generation) {
                next = known.partitions.max(next);
            }

            let chunk = (next..self.partitions.count()).take(CONCURRENT_PARTITIONS);
            let Some(last) = chunk.clone().next_back() else {
                return Ok(true);
            };
            let reads = chunk.map(|partition| self.has(partition, name, generation));
            if try_join_all(reads).await?.contains(&false) {
                return Ok(false);
            }

            next = last + 1;
            self.remember_spread(
                name,
                Spread {
                    generation,
                    partitions: next,
                },
            );
        }
    }

    async fn has(&self, partition: u16, name: &str, generation: u64) -> Result<bool, Error> {
        // Generations only rise, so any replica can confirm one. A partition without a leader then holds up no other.
        let read = TableRead::Definition(name.to_owned());
        let nearby = self.ask((None, partition), read, Freshness::Eventual).await;
        if matches!(nearby, Ok(TableData::Definition(it)) if it.table.version.generation >= generation)
        {
            return Ok(true);
        }

        let present = self.definition((None, partition), name).await?;
        Ok(present.table.version.generation >= generation)
    }

    fn remember_spread(&self, name: &str, spread: Spread) {
        let mut spreads = lock(&self.cache.spreads);
        if spreads.len() >= SPREADS_MAX {
            spreads.clear();
        }

        let known = spreads.entry(name.to_owned()).or_insert(spread);
        *known = spread.max(*known);
    }
}
