//! Reads and writes items by their keys. Their tables must come from [`Coordinator::table`].

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;
use sterna_core::tables::{
    Action, ActionResult, Idempotency, ItemKey, Returns, TableData, TableOutcome, TableRead,
    TableRef, TableTask,
};

use crate::{Error, ErrorKind};

use super::{Coordinator, Freshness, wrong_answer};

/// The most bytes of items that a transaction reads.
const TRANSACTION_BYTES_MAX: usize = 4 << 20;
/// A batch reads about this many bytes of items at most.
const BATCH_READ_BYTES: usize = 12 << 20;
/// The most bytes in one task of a batch, which must fit into a log entry of a strong keyspace.
const BATCH_TASK_BYTES_MAX: usize = 1 << 20;
/// How often a write with an unknown outcome is sent again before the client is told.
const RETRIES_MAX: usize = 2;

impl Coordinator<'_> {
    /// Reads one item, or those of a transaction from one snapshot.
    pub async fn get(
        &self,
        keys: Vec<(TableRef, ItemKey)>,
        freshness: Freshness,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        let (partition, count) = (
            self.common_partition(keys.iter().map(|(table, key)| (table, key)))?,
            keys.len(),
        );
        let items = self
            .get_from(partition, keys, TRANSACTION_BYTES_MAX, freshness)
            .await?;
        if items.len() < count {
            return Err(Error::validation(
                "The size of the items in a transaction cannot exceed 4 MB",
            ));
        }
        Ok(items)
    }

    /// Reads items independently. Returns them by the index of their key; the others are unprocessed. Fails if all are.
    pub async fn get_batch(
        &self,
        keys: Vec<(TableRef, ItemKey)>,
        freshness: Freshness,
    ) -> Result<BTreeMap<usize, Option<Bytes>>, Error> {
        let mut shares: BTreeMap<u16, (Vec<_>, Vec<_>)> = BTreeMap::new();
        for (index, (table, key)) in keys.into_iter().enumerate() {
            shares
                .entry(self.partition_of(&table, &key))
                .or_default()
                .extend([(index, (table, key))]);
        }
        let bytes_max = BATCH_READ_BYTES / shares.len().max(1);
        let reads = shares
            .into_iter()
            .map(|(partition, (indexes, keys))| async move {
                let items = self.get_from(partition, keys, bytes_max, freshness).await?;
                Ok(indexes.into_iter().zip(items).collect())
            });
        processed(join_all(reads).await)
    }

    /// Does one action, or all of a transaction or none. Retries have no further effect, except that they repeat a plain put or delete.
    /// `token` is [`Idempotency::token`].
    pub async fn write(
        &self,
        actions: Vec<Action>,
        token: Option<(u128, u64)>,
    ) -> Result<Vec<ActionResult>, Error> {
        let partition =
            self.common_partition(actions.iter().map(|action| (&action.table, &action.key)))?;
        if token.is_none()
            && matches!(&actions[..], [only] if only.expressions.is_empty() && only.returns == Returns::Nothing)
        {
            return self.write_to(partition, &actions, None).await;
        }
        let mut idempotency = Idempotency {
            request: self.attempt.request,
            is_retry: self.attempt.is_retry,
            token,
        };
        let unknown = match self.write_to(partition, &actions, Some(idempotency)).await {
            Err(error) if error.kind == ErrorKind::InternalServerError => error,
            known => return known,
        };
        // Some clients do not identify their retries, so the node tries to settle the outcome itself.
        idempotency.is_retry = true;
        for _ in 0..RETRIES_MAX {
            match self.write_to(partition, &actions, Some(idempotency)).await {
                Ok(results) => return Ok(results),
                Err(error) if error.kind == ErrorKind::InternalServerError => {}
                Err(_) => break,
            }
        }
        Err(unknown)
    }

    /// Does plain puts and deletes of different items independently. Returns the results by the index of their action; the others are
    /// unprocessed. Fails if all are, or if an outcome is unknown.
    pub async fn write_batch(
        &self,
        actions: Vec<Action>,
    ) -> Result<BTreeMap<usize, ActionResult>, Error> {
        // For each partition: the number of its last task, and the size of that.
        let mut last_tasks: BTreeMap<u16, (usize, usize)> = BTreeMap::new();
        let mut tasks: BTreeMap<(u16, usize), (Vec<_>, Vec<_>)> = BTreeMap::new();
        for (index, action) in actions.into_iter().enumerate() {
            let partition = self.partition_of(&action.table, &action.key);
            let (number, bytes) = last_tasks.entry(partition).or_default();
            *bytes += action.size();
            if *bytes > BATCH_TASK_BYTES_MAX {
                (*number, *bytes) = (*number + 1, action.size());
            }
            tasks
                .entry((partition, *number))
                .or_default()
                .extend([(index, action)]);
        }
        let writes = tasks
            .into_iter()
            .map(|((partition, _), (indexes, actions))| async move {
                let results = self.write_to(partition, &actions, None).await?;
                Ok(indexes.into_iter().zip(results).collect())
            });
        processed(join_all(writes).await)
    }

    /// The partition of a transaction. Items that share it by chance are refused, too.
    fn common_partition<'k>(
        &self,
        mut keys: impl Iterator<Item = (&'k TableRef, &'k ItemKey)>,
    ) -> Result<u16, Error> {
        let Some((table, key)) = keys.next().filter(|_| self.partitions.count() > 1) else {
            return Ok(0);
        };
        if keys.any(|(other_table, other)| other_table != table || other.partition != key.partition)
        {
            return Err(Error::validation(
                "This keyspace has several partitions, so all items of a transaction need the same table and partition key",
            ));
        }
        Ok(self.partition_of(table, key))
    }

    async fn get_from(
        &self,
        partition: u16,
        keys: Vec<(TableRef, ItemKey)>,
        bytes_max: usize,
        freshness: Freshness,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        let TableData::Items(items) = self
            .read(partition, &TableRead::Items { keys, bytes_max }, freshness)
            .await?
        else {
            return Err(wrong_answer());
        };
        Ok(items)
    }

    async fn write_to(
        &self,
        partition: u16,
        actions: &[Action],
        idempotency: Option<Idempotency>,
    ) -> Result<Vec<ActionResult>, Error> {
        loop {
            let outcome = self
                .send(
                    (None, partition),
                    TableTask::Write(actions.to_vec(), idempotency),
                )
                .await?;
            if let TableOutcome::Written(results) = outcome {
                return Ok(results);
            }
            let TableOutcome::Definition(theirs) = outcome else {
                return Err(wrong_answer());
            };
            Box::pin(self.reconcile(partition, theirs)).await?;
        }
    }
}

/// Joins what the partitions have done of a batch.
fn processed<T>(shares: Vec<Result<Vec<(usize, T)>, Error>>) -> Result<BTreeMap<usize, T>, Error> {
    let (mut done, mut failure) = (BTreeMap::new(), None);
    for share in shares {
        match share {
            Ok(results) => done.extend(results),
            Err(unknown) if unknown.kind == ErrorKind::InternalServerError => return Err(unknown),
            Err(error) => failure = Some(error),
        }
    }
    failure.filter(|_| done.is_empty()).map_or(Ok(done), Err)
}
