//! Replaces a table at once: a restore begins a [fill](FillId), writes its items, seals it, and switches to it.
//!
//! [`Attempt::request`](super::Attempt::request) identifies the restore. All its steps must run in one region, and each may be repeated.

use std::sync::Arc;

use futures_util::FutureExt as _;
use sterna_core::Span;
use sterna_core::tables::{
    Definition, FillId, FillRecord, FillTask, TableOutcome, TableTask, TableVersion,
};

use crate::{Description, Error, ErrorKind, Table};

use super::catalog::OWN_CATALOG;
use super::{Coordinator, TABLES_MAX, gather, lock};

impl Coordinator<'_> {
    /// Opens a fill, and ends that of any other restore of this table.
    pub async fn begin_fill(&self, name: &str, description: &Description) -> Result<(), Error> {
        let restore = self.attempt.request;
        let wanted = description.to_definition(Definition::missing(name).table, restore);
        let state = self.decide_fill(FillTask::Begin(wanted)).await?;

        let copy = |partition| self.send((None, partition), TableTask::Adopt(state.clone()));
        let copies = (0..self.partitions.count()).map(|partition| copy(partition).boxed());
        for outcome in gather(copies.collect()).await? {
            // If the deciding partition has lost data, it may have given this generation to another restore before.
            if !matches!(outcome, TableOutcome::Definition(theirs) if theirs.request == restore) {
                return Err(fill_ended());
            }
        }

        let fill = FillId {
            table: name,
            generation: state.table.version.generation,
        };
        let start = fill.record(FillRecord::Start, TableVersion::DROPPED);
        self.copy(&start, &[None]).await
    }

    /// The table to which [`Coordinator::write_batch`] writes the items of the fill.
    pub async fn hidden_table(&self, name: &str) -> Result<Arc<Table>, Error> {
        self.find_fill(name).await?.ok_or_else(fill_ended)
    }

    /// Renews the lease of the fill.
    pub async fn renew_fill(&self, name: &str) -> Result<(), Error> {
        let task = FillTask::Renew(name.to_owned(), self.attempt.request);
        self.decide_fill(task).await.map(drop)
    }

    /// Declares that the fill has all its items. It takes no more afterwards. Fails if a partition may have lost some.
    pub async fn seal_fill(&self, name: &str) -> Result<(), Error> {
        self.seal(name).await?.map(drop).ok_or_else(fill_ended)
    }

    /// Seals the fill, and makes it the table. On success, no partition of this region serves the old table.
    pub async fn switch_to_fill(&self, name: &str) -> Result<(), Error> {
        let sealed = self.seal(name).await?;
        let task = FillTask::Switch(name.to_owned(), self.attempt.request, sealed);
        let definition = self.decide_fill(task).await?;

        lock(&self.cache.tables).remove(&states_prefix(name));
        self.copy(&definition, &[None]).await
    }

    /// Gives the fill up, unless it has become the table. Its items are purged.
    pub async fn abandon_fill(&self, name: &str) -> Result<(), Error> {
        let task = FillTask::Abandon(name.to_owned(), self.attempt.request);
        let state = self.decide_fill(task).await?;

        lock(&self.cache.tables).remove(&states_prefix(name));
        self.copy(&state, &[None]).await
    }

    /// In the deciding region, abandons the fills of restores that were killed. Repairs tell the other partitions.
    pub(super) async fn expire_fills(&self) -> Result<(), Error> {
        let states = Span::prefix(FillRecord::State.prefix().as_bytes());
        let (open, _) = self.tables(0, states, 1).await?;

        if !open.is_empty() {
            self.send(OWN_CATALOG, TableTask::Fill(FillTask::Expire))
                .await?;
        }
        Ok(())
    }

    /// Returns the sealed generation, or `None` if the restore has no open fill.
    async fn seal(&self, name: &str) -> Result<Option<u64>, Error> {
        let Some(hidden) = self.find_fill(name).await? else {
            return Ok(None);
        };
        let fill = FillId {
            table: name,
            generation: hidden.reference().version.generation,
        };

        let seal = fill.record(FillRecord::Seal, TableVersion::DROPPED);
        self.copy(&seal, &[None]).await?;
        Ok(Some(fill.generation))
    }

    /// The restore's hidden table. One from the cache may have ended: partitions notice that.
    async fn find_fill(&self, name: &str) -> Result<Option<Arc<Table>>, Error> {
        let prefix = states_prefix(name);
        let cached = lock(&self.cache.tables).get(&prefix).cloned();
        if let Some(own) = cached.filter(|it| it.definition.request == self.attempt.request) {
            return Ok(Some(own));
        }

        let states = Span::prefix(prefix.as_bytes());
        let (open, _) = self.tables(0, states, usize::MAX).await?;
        for reference in open {
            let state = self.definition(OWN_CATALOG, &reference.name).await?;
            if state.request == self.attempt.request
                && state.table.version.is_live()
                && let Some(fill) = FillRecord::State.parse(&reference.name)
            {
                let table = fill.hidden_table();
                let hidden = Arc::new(Table::of(Definition { table, ..state })?);

                let mut cache = lock(&self.cache.tables);
                if cache.len() < TABLES_MAX as usize {
                    cache.insert(prefix, Arc::clone(&hidden));
                }
                return Ok(Some(hidden));
            }
        }
        Ok(None)
    }

    async fn decide_fill(&self, task: FillTask) -> Result<Definition, Error> {
        self.ensure_mandate().await?;
        self.decide(TableTask::Fill(task)).await
    }
}

/// What the names of the states of a table's fills begin with.
fn states_prefix(table: &str) -> String {
    format!("{}{table}/", FillRecord::State.prefix())
}

pub(super) fn fill_ended() -> Error {
    let message = "this restore is not filling the table: another restore of it has begun, or this one has ended, has paused for six \
                   hours, or has moved to another region, or its region has lost data. A name that has had a million restores takes no more";
    Error::new(ErrorKind::ConditionalCheckFailed, message)
}

pub(super) fn protected() -> Error {
    let message = "the table is protected against deletion: turn that off with UpdateTable, or restore under another name";
    Error::new(ErrorKind::ConditionalCheckFailed, message)
}

pub(super) fn incomplete() -> Error {
    let message = "Nothing happened: the table was restored in another region, and its items are still on their way. Try again. If that \
                   region is lost, restore the table again, or delete it";
    Error::new(ErrorKind::ServiceUnavailable, message)
}
