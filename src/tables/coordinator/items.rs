//! Reads and writes items by their keys. Their tables must come from [`Coordinator::table`].

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;
use sterna_core::KeyspaceKind;
use sterna_core::tables::{
    Action, ActionResult, Idempotency, ItemKey, Returns, TableData, TableOutcome, TableRead,
    TableRef, TableTask, TokenClaim,
};

use crate::{Error, ErrorKind};

use super::transaction::timed_out;
use super::{Attempt, Coordinator, Freshness, shares, until_known, wrong_answer};

/// A batch reads about this many bytes of items at most.
const BATCH_READ_BYTES: usize = 12 << 20;
/// The most bytes in one task of a batch, which must fit into a log entry of a strong keyspace.
const BATCH_TASK_BYTES_MAX: usize = 1 << 20;

impl Coordinator<'_> {
    /// Reads one item. It sees no intent.
    pub async fn get(
        &self,
        key: (TableRef, ItemKey),
        freshness: Freshness,
    ) -> Result<Option<Bytes>, Error> {
        let partition = self.partition_of(&key.0, &key.1);
        Ok(self
            .get_from(partition, vec![key], usize::MAX, freshness)
            .await?
            .pop()
            .flatten())
    }

    /// Reads items independently. Returns them by the index of their key; the others are unprocessed. Fails if all are.
    pub async fn get_batch(
        &self,
        keys: Vec<(TableRef, ItemKey)>,
        freshness: Freshness,
    ) -> Result<BTreeMap<usize, Option<Bytes>>, Error> {
        let shares = shares(keys, |(table, key)| self.partition_of(table, key));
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
        match token {
            Some(token) if self.partitions.count() > 1 => {
                Box::pin(self.write_with_claim(actions, token)).await
            }
            _ => self.write_once(actions, token).await,
        }
    }

    /// The partition of the first item remembers a token. Another request with that token may go elsewhere, so both claim it first.
    async fn write_with_claim(
        &self,
        actions: Vec<Action>,
        (token, request): (u128, u64),
    ) -> Result<Vec<ActionResult>, Error> {
        let attempt = self.partitions.unique_number();
        let claim = TokenClaim {
            token,
            request,
            attempt,
        };
        let keeper = (None, claim.partition(self.partitions.count()));

        let result = match until_known(|_| self.send(keeper, TableTask::ClaimToken(claim))).await {
            Ok(_) => self.write_once(actions, Some((token, request))).await,
            Err(unknown) if unknown.kind == ErrorKind::InternalServerError => Err(timed_out()),
            Err(refusal) => return Err(refusal),
        };

        // After a failure, the application may use the token for a corrected request.
        let has_failed = match &result {
            Ok(results) => !results.iter().all(ActionResult::is_done),
            Err(error) => error.kind != ErrorKind::InternalServerError,
        };
        if has_failed {
            drop(self.send(keeper, TableTask::ReleaseToken(claim)).await);
        }
        result
    }

    async fn write_once(
        &self,
        actions: Vec<Action>,
        token: Option<(u128, u64)>,
    ) -> Result<Vec<ActionResult>, Error> {
        let Attempt { request, is_retry } = self.attempt;
        let idempotency = Idempotency {
            request,
            is_retry,
            token,
            place: actions.first().map_or(0, |it| {
                KeyspaceKind::Tables.place(&it.key.record(&it.table).key)
            }),
        };
        let of = |action: &Action| self.partition_of(&action.table, &action.key);
        let partition = actions.first().map_or(0, of);
        if actions.iter().skip(1).any(|action| of(action) != partition) {
            return Box::pin(self.write_in_two_phases(partition, actions, idempotency)).await;
        }
        if token.is_none()
            && matches!(&actions[..], [only] if only.expressions.is_empty() && only.returns == Returns::Nothing)
        {
            let results = self.write_to(partition, &actions, None).await?;
            // A conflict would say that nothing was written, but an earlier attempt may have succeeded.
            return if is_retry {
                without_conflict(results)
            } else {
                Ok(results)
            };
        }
        until_known(|is_repeated| {
            let is_retry = is_retry || is_repeated;
            self.write_to(
                partition,
                &actions,
                Some(Idempotency {
                    is_retry,
                    ..idempotency
                }),
            )
        })
        .await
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
                let results = without_conflict(self.write_to(partition, &actions, None).await?)?;
                Ok(indexes.into_iter().zip(results).collect())
            });
        processed(join_all(writes).await)
    }

    pub(super) async fn get_from(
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
        let task = || TableTask::Write(actions.to_vec(), idempotency);
        let TableOutcome::Written(results) = self.send_actions(partition, task).await? else {
            return Err(wrong_answer());
        };
        Ok(results)
    }
}

/// Turns a conflict into an error after which clients retry.
fn without_conflict(results: Vec<ActionResult>) -> Result<Vec<ActionResult>, Error> {
    if results.contains(&ActionResult::Conflict) {
        let message = "nothing happened: a transaction is changing an item; try again";
        return Err(Error::new(ErrorKind::ServiceUnavailable, message));
    }
    Ok(results)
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
