//! Creates, changes, drops and finds tables.
//!
//! Partition 0 of the deciding region gives each definition its version. From there it is copied to the other partitions, and each
//! replicates it to the other regions like an item. A copy is harmless at any time, because the greatest version wins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{FutureExt as _, TryFutureExt as _};
use sterna_core::tables::{
    Count, Definition, FillRecord, TableData, TableOutcome, TableRead, TableRef, TableTask,
    TableVersion, Ticket,
};
use sterna_core::{RegionId, Span};

use crate::{Description, Error, ErrorKind, Table};

use super::{
    Coordinator, Freshness, RESTARTS_MAX, Target, changing, gather, lock, not_found, wrong_answer,
};

/// Where a node looks for tables first.
pub(super) const OWN_CATALOG: Target = (None, 0);

/// Makes the next description of a table from the present one, if it exists.
type Change<'a> = dyn Fn(Option<Description>) -> Result<Description, Error> + Sync + 'a;

/// A table in the own region.
#[derive(Clone, PartialEq, Debug)]
pub struct Status {
    /// The table. It is being deleted unless its version is live.
    pub table: Arc<Table>,
    /// The sizes of the indexes that are complete in all partitions, by [their ids](sterna_core::tables::IndexKey::id).
    pub counts: BTreeMap<u64, Count>,
}

impl Coordinator<'_> {
    /// Creates or changes a table. `change` gets its present description, if it exists.
    ///
    /// If the deciding region is unavailable, the own region answers a call that changes nothing.
    pub async fn define(&self, name: &str, change: &Change<'_>) -> Result<Arc<Table>, Error> {
        if self.partitions.is_decider_away()
            && let Some(table) = self.unchanged(name, change).await?
        {
            return Ok(table);
        }

        let decided = self.ensure_mandate().and_then(|()| self.decided(name));
        match decided.await {
            Ok(present) => self.redefine(name, present, change).await,
            Err(cause)
                if cause.kind == ErrorKind::ServiceUnavailable
                    && !self.partitions.other_regions().is_empty() =>
            {
                self.unchanged(name, change).await?.ok_or(cause)
            }
            Err(cause) => Err(cause),
        }
    }

    /// The table in the own region, if a change would leave it as it is. Fails if `change` refuses that table.
    async fn unchanged(
        &self,
        name: &str,
        change: &Change<'_>,
    ) -> Result<Option<Arc<Table>>, Error> {
        let own = self.definition(OWN_CATALOG, name).await?;
        if !own.table.version.is_live() {
            return Ok(None);
        }

        // If an earlier attempt has made this definition, the call has succeeded.
        if own.request != self.attempt.request {
            let changed = change(Some(Table::of(own.clone())?.description))?;
            let next = changed.to_definition(own.table.clone(), self.attempt.request);
            if next.description != own.description {
                return Ok(None);
            }
        }
        self.publish(own).await.map(Some)
    }

    /// Has the deciding region change the definition that it has reported.
    async fn redefine(
        &self,
        name: &str,
        mut present: Definition,
        change: &Change<'_>,
    ) -> Result<Arc<Table>, Error> {
        for _ in 0..RESTARTS_MAX {
            if present.request == self.attempt.request {
                break;
            }
            present = self.finish_drop(present).await;
            let version = present.table.version;
            if version.revision == TableVersion::DROPPING {
                let message = format!(
                    "Table {name} is being deleted. Its name is free when all regions have heard of that"
                );
                return Err(Error::new(ErrorKind::ResourceInUse, message));
            }
            let table = version
                .is_live()
                .then(|| Table::of(present.clone()))
                .transpose()?;

            let wanted = change(table.map(|it| it.description))?;
            let next = wanted.to_definition(present.table.clone(), self.attempt.request);

            if !version.is_live() && self.partitions.may_be_stranded() {
                let message = "Nothing happened: this node has only its topology file, and must reach all regions once, to learn \
                               whether the keyspace has grown. See `sterna status`";
                return Err(Error::new(ErrorKind::ServiceUnavailable, message));
            }
            if version.is_live() && next.description == present.description {
                return self.publish(present).await;
            }
            present = self.decide(TableTask::Define(next)).await?;
        }
        if present.request != self.attempt.request {
            return Err(changing(name));
        }
        self.publish(present).await
    }

    /// Drops a table if `is_wanted` agrees. Returns it, dropped or not, unless an earlier attempt has already dropped it.
    pub async fn drop_table(
        &self,
        name: &str,
        is_wanted: impl Fn(&Table) -> Result<bool, Error>,
    ) -> Result<Option<Table>, Error> {
        self.ensure_mandate().await?;
        let mut definition = self.decided(name).await?;
        let generation = definition.table.version.generation;
        for _ in 0..RESTARTS_MAX {
            if definition.table.version.has_dropped(generation)
                || !definition.table.version.is_live()
            {
                break;
            }

            let table = Table::of(definition.clone())?;
            if !is_wanted(&table)? {
                return Ok(Some(table));
            }

            definition.request = self.attempt.request;
            definition = self.decide(TableTask::Drop(definition)).await?;
        }
        if definition.table.version.is_live() {
            return Err(changing(name));
        }
        if definition.table.version.revision != TableVersion::DROPPING {
            return (definition.request == self.attempt.request)
                .then_some(None)
                .ok_or_else(|| not_found(name));
        }
        let table = Table::of(definition.clone())?;
        drop(self.publish(definition.clone()).await);
        self.finish_drop(definition).await;
        Ok(Some(table))
    }

    /// The present state of a table. After any error, the caller asks [`Coordinator::must_restart`].
    pub async fn status(&self, name: &str) -> Result<Status, Error> {
        let definition = self.finish_drop(self.look_up(name).await?).await;
        if definition.table.version.revision == TableVersion::DROPPING {
            return Ok(Status {
                table: Arc::new(Table::of(definition)?),
                counts: BTreeMap::new(),
            });
        }
        let cached = lock(&self.cache.tables).get(name).cloned();
        let table = match cached.filter(|it| it.reference().version > definition.table.version) {
            // Another partition is ahead.
            Some(later) => later,
            None => self.remember(definition)?,
        };
        lock(&self.progress).tables = vec![Arc::clone(&table)];
        let read = TableRead::Counts(table.reference().clone());
        let reads = (0..self.partitions.count())
            .map(|partition| self.read(partition, &read, Freshness::Consistent).boxed());
        let mut sums: Option<BTreeMap<u64, Count>> = None;
        for data in gather(reads.collect()).await? {
            let TableData::Counts(mut counts) = data else {
                return Err(wrong_answer());
            };
            if let Some(sums) = &sums {
                counts.retain(|index, count| {
                    let Some(sum) = sums.get(index) else {
                        return false;
                    };
                    (count.items, count.bytes) = (count.items + sum.items, count.bytes + sum.bytes);
                    true
                });
            }
            sums = Some(counts);
        }
        Ok(Status {
            table,
            counts: sums.unwrap_or_default(),
        })
    }

    /// The table with this name, if the own region knows one. It asks no other region.
    pub async fn own_table(&self, name: &str) -> Result<Option<Table>, Error> {
        let own = self.definition(OWN_CATALOG, name).await?;
        own.table
            .version
            .is_live()
            .then(|| Table::of(own))
            .transpose()
    }

    /// The descriptions of these tables in the own region, also of those that are being deleted. It asks no other region.
    pub async fn own_descriptions(
        &self,
        names: Vec<&str>,
        freshness: Freshness,
    ) -> Result<Vec<Option<Description>>, Error> {
        let describe = async |name: &str| {
            let read = TableRead::Definition(name.to_owned());
            let TableData::Definition(own) = self.ask(OWN_CATALOG, read, freshness).await? else {
                return Err(wrong_answer());
            };

            let table = (!own.description.is_empty()).then(|| Table::of(own));
            Ok(table.transpose()?.map(|it| it.description))
        };
        gather(names.into_iter().map(|it| describe(it).boxed()).collect()).await
    }

    /// Whether an earlier attempt of this call has made this version of a table.
    pub fn has_defined(&self, table: &Table) -> bool {
        table.definition.request == self.attempt.request
    }

    /// If there is a later version of a table, the call [must restart](Coordinator::must_restart) after its next error.
    pub async fn restart_if_outdated(&self, table: &Table) -> Result<(), Error> {
        let TableRef { name, version } = table.reference();
        let mut latest = self.definition(OWN_CATALOG, name).await?;

        // Without an answer of the deciding region, the own one goes by what it knows, as for any other table that it has.
        if self.decider() != OWN_CATALOG
            && !self.partitions.is_decider_away()
            && let Ok(decided) = self.decided(name).await
            && decided.table.version > latest.table.version
        {
            self.adopt(OWN_CATALOG, &decided).await?;
            latest = decided;
        }

        if latest.table.version > *version {
            lock(&self.progress).is_outdated = true;
            drop(self.remember(latest));
        }
        Ok(())
    }

    /// The first names in a span of the tables that the own region knows.
    pub async fn table_names(&self, span: Span, limit: usize) -> Result<Vec<String>, Error> {
        let (tables, _) = self.tables(0, span, limit).await?;
        let names = tables.into_iter().map(|table| table.name);
        // The states of fills sort last, so they take no table's place within the limit.
        Ok(names
            .filter(|name| !FillRecord::is_reserved(name.as_bytes()))
            .collect())
    }

    /// Makes a partition and partition 0 agree on all tables, in case a coordinator has failed. The partition's leader calls it regularly.
    pub async fn repair_definitions(&self, partition: u16) -> Result<(), Error> {
        if (None, partition) == self.decider() {
            // Tables can then change while another region is away.
            self.ensure_mandate().await?;
            return self.expire_fills().await;
        }
        let all = |partition, limit| self.tables(partition, Span::prefix(&[]), limit);
        if partition == 0 || all(0, 0).await?.1 == all(partition, 0).await?.1 {
            return Ok(());
        }
        let (first, own) = (
            all(0, usize::MAX).await?.0,
            all(partition, usize::MAX).await?.0,
        );
        for TableRef { name, .. } in first.symmetric_difference(&own) {
            for (from, to) in [(0, partition), (partition, 0)] {
                self.adopt((None, to), &self.definition((None, from), name).await?)
                    .await?;
            }
        }
        Ok(())
    }

    /// The definition in the own region. If that has no such table, it may be new, so the deciding region must say.
    pub(super) async fn look_up(&self, name: &str) -> Result<Definition, Error> {
        let own = self.definition(OWN_CATALOG, name).await?;
        if own.table.version.is_live() || self.decider() == OWN_CATALOG {
            return Ok(own);
        }

        // While it waited in vain, the call would hold memory that the other tables of the keyspace need.
        if self.partitions.is_decider_away() {
            let message = format!(
                "The region that decides about tables does not answer about {name}, which this region does not know. See `sterna status`"
            );
            return Err(Error::new(ErrorKind::ServiceUnavailable, message));
        }

        let decided = self.decided(name).await?;
        if decided.table.version <= own.table.version {
            return Ok(own);
        }
        self.adopt(OWN_CATALOG, &decided).await.map(|()| decided)
    }

    pub(super) async fn definition(&self, target: Target, name: &str) -> Result<Definition, Error> {
        let read = TableRead::Definition(name.to_owned());
        let TableData::Definition(definition) =
            self.ask(target, read, Freshness::Consistent).await?
        else {
            return Err(wrong_answer());
        };
        Ok(definition)
    }

    /// Ensures that a partition has this definition, or a later one.
    pub(super) async fn adopt(&self, target: Target, definition: &Definition) -> Result<(), Error> {
        self.send(target, TableTask::Adopt(definition.clone()))
            .await
            .map(drop)
    }

    fn decider(&self) -> Target {
        (self.partitions.deciding_region(), 0)
    }

    async fn decided(&self, name: &str) -> Result<Definition, Error> {
        let found = self.definition(self.decider(), name).await;
        found.map_err(|cause| {
            let message = format!(
                "The region that decides about tables does not answer about {name}: {}",
                cause.message
            );
            Error::new(cause.kind, message)
        })
    }

    /// Sends a task to the deciding partition, and returns its definition afterwards.
    pub(super) async fn decide(&self, task: TableTask) -> Result<Definition, Error> {
        let outcome = self.send(self.decider(), task).await?;
        if let TableOutcome::Definition(definition) = outcome {
            return Ok(definition);
        }
        Err(Error::new(
            ErrorKind::ServiceUnavailable,
            "Nothing happened: the region that decides about tables is changing. Try again",
        ))
    }

    /// Gives the deciding partition its mandate, unless it has that.
    pub(super) async fn ensure_mandate(&self) -> Result<(), Error> {
        if self.partitions.other_regions().is_empty() {
            return Ok(());
        }
        let unavailable = |why: &str| {
            let message = format!(
                "Nothing happened: the region that decides about tables {why}. See `sterna status`"
            );
            Error::new(ErrorKind::ServiceUnavailable, message)
        };
        match self
            .send(self.decider(), TableTask::TakeMandate(None))
            .await
        {
            Ok(TableOutcome::NoMandate(ticket)) if self.take_mandate(ticket).await.is_err() => {
                Err(unavailable(
                    "is new to that or has lost data, and must first reach all regions, of which none may be leaving",
                ))
            }
            Ok(_) => Ok(()),
            // Whatever became of this task, it has changed nothing.
            Err(cause) if cause.kind.status() >= 500 => Err(unavailable("does not answer")),
            Err(refusal) => Err(refusal),
        }
    }

    async fn take_mandate(&self, ticket: Ticket) -> Result<(), Error> {
        let decider = self.decider();
        let others = self.regions().into_iter().filter(|it| *it != decider.0);
        gather(
            others
                .map(|region| self.send((region, 0), TableTask::Resign).boxed())
                .collect(),
        )
        .await?;
        self.ask(
            decider,
            TableRead::Definition(String::new()),
            Freshness::AllRegions,
        )
        .await?;
        self.send(decider, TableTask::TakeMandate(Some(ticket)))
            .await
            .map(drop)
    }

    fn regions(&self) -> Vec<Option<RegionId>> {
        let others = self.partitions.other_regions().into_iter().map(Some);
        others.chain([None]).collect()
    }

    /// Copies a decided definition to the own region and the cache. Partitions that miss it get it with their next request, or by a repair.
    async fn publish(&self, definition: Definition) -> Result<Arc<Table>, Error> {
        drop(self.copy(&definition, &[None]).await);
        self.remember(definition)
    }

    /// Frees the name of a dropped table, if all partitions of all regions take the drop. Otherwise one could acknowledge writes to the
    /// old table while a new one exists. Returns the definition afterwards.
    async fn finish_drop(&self, definition: Definition) -> Definition {
        let regions = self.regions();
        if definition.table.version.revision != TableVersion::DROPPING
            || self.copy(&definition, &regions).await.is_err()
        {
            return definition;
        }
        let mut freed = Definition {
            table: definition.table,
            request: definition.request,
            ..Definition::default()
        };
        freed.table.version.revision = TableVersion::DROPPED;
        // If this fails, the next call for the name comes here again.
        drop(self.copy(&freed, &regions).await);
        freed
    }

    /// Gives a definition to all partitions of some regions.
    pub(super) async fn copy(
        &self,
        definition: &Definition,
        regions: &[Option<RegionId>],
    ) -> Result<(), Error> {
        let mut copies = Vec::new();
        for partition in 0..self.partitions.count() {
            copies.extend(
                regions
                    .iter()
                    .map(|region| self.adopt((*region, partition), definition).boxed()),
            );
        }
        gather(copies).await.map(drop)
    }

    pub(super) async fn tables(
        &self,
        partition: u16,
        span: Span,
        limit: usize,
    ) -> Result<(BTreeSet<TableRef>, u64), Error> {
        let read = TableRead::Tables { span, limit };
        let TableData::Tables(tables, digest) = self
            .ask((None, partition), read, Freshness::Consistent)
            .await?
        else {
            return Err(wrong_answer());
        };
        Ok((tables.into_iter().collect(), digest))
    }
}
