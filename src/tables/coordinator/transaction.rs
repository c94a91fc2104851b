//! Transactions over several partitions: two-phase commit for writes, and validation for reads. `docs/internals/tables.md` has the rules.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use sterna_core::tables::{
    Action, ActionResult, Idempotency, ItemKey, TableData, TableOutcome, TableRead, TableRef,
    TableTask, Transaction, TransactionId, item_size,
};

use crate::{Error, ErrorKind};

use super::{Coordinator, Freshness, shares, until_known, wrong_answer};

/// The most bytes of items that a transaction reads or returns.
const BYTES_MAX: usize = 4 << 20;
/// Encoded items of this size exceed [`BYTES_MAX`], whatever their values.
const ENCODED_BYTES_MAX: usize = 4 * BYTES_MAX + 1;
/// How often a transaction reads its items before it reports a conflict.
const READS_MAX: usize = 4;

/// What a transaction has read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Snapshot {
    /// The items at one instant.
    Items(Vec<Option<Bytes>>),
    /// For each item, whether it has changed or has an intent.
    Conflict(Vec<bool>),
}

/// The keys in each partition, with their indexes in the request.
type KeyShares = BTreeMap<u16, (Vec<usize>, Vec<(TableRef, ItemKey)>)>;

/// Whether two versions of an item prove that a writer was there. An item with an intent has none. That of a missing item also changes
/// with each garbage collection.
fn has_met_write(before: Option<u64>, after: Option<u64>, exists: bool) -> bool {
    before.is_none() || after.is_none() || exists && before != after
}

impl Coordinator<'_> {
    /// Reads items at one instant. It holds up no writer: their versions must be equal before and after, and none may have an intent.
    pub async fn snapshot(&self, keys: Vec<(TableRef, ItemKey)>) -> Result<Snapshot, Error> {
        let shares = shares(keys, |(table, key)| self.partition_of(table, key));
        if self.partitions.count() == 1 {
            return self.items(&shares).await.map(Snapshot::Items);
        }

        let mut before = self.versions(&shares).await?;
        let mut conflicts = Vec::from_iter(before.iter().map(Option::is_none));
        for _ in 0..READS_MAX {
            // Each restart would wait for the writers anew, and so meet the next change of the definition.
            let items = self.items(&shares).await;
            if items.is_err() && conflicts.contains(&true) && self.cancel_repeated_restart() {
                break;
            }

            let items = items?;
            let after = self.versions(&shares).await?;
            if before == after && !after.contains(&None) {
                return Ok(Snapshot::Items(items));
            }

            // A writer in any round is a conflict, even if the last round has failed only because of a collection.
            let readings = before.iter().zip(&after).zip(&items);
            for (conflict, ((old, new), item)) in conflicts.iter_mut().zip(readings) {
                *conflict |= has_met_write(*old, *new, item.is_some());
            }
            before = after;
        }

        if !conflicts.contains(&true) {
            let message = "An item that does not exist may have been written during the transaction. Try again";
            return Err(Error::new(ErrorKind::ServiceUnavailable, message));
        }
        Ok(Snapshot::Conflict(conflicts))
    }

    async fn items(&self, shares: &KeyShares) -> Result<Vec<Option<Bytes>>, Error> {
        let reads = shares.iter().map(|(partition, (_, keys))| {
            self.get_from(
                *partition,
                keys.clone(),
                ENCODED_BYTES_MAX,
                Freshness::Consistent,
            )
        });
        let items = in_order(shares, try_join_all(reads).await?);

        // Either size may be the smaller one, and earlier releases went by the encoded one.
        let sizes = items.iter().flatten().map(|it| item_size(it).min(it.len()));
        check_size(sizes).map(|()| items)
    }

    async fn versions(&self, shares: &KeyShares) -> Result<Vec<Option<u64>>, Error> {
        let reads = shares.iter().map(|(partition, (_, keys))| async move {
            let read =
                TableRead::Versions(keys.iter().map(|(table, key)| key.record(table)).collect());
            let TableData::Versions(versions) = self
                .ask((None, *partition), read, Freshness::Consistent)
                .await?
            else {
                return Err(wrong_answer());
            };
            Ok(versions)
        });
        Ok(in_order(shares, try_join_all(reads).await?))
    }

    pub(super) async fn write_in_two_phases(
        &self,
        primary: u16,
        actions: Vec<Action>,
        idempotency: Idempotency,
    ) -> Result<Vec<ActionResult>, Error> {
        let shares = shares(actions, |it| self.partition_of(&it.table, &it.key));
        let transaction = &Transaction {
            id: TransactionId(self.partitions.unique_number()),
            idempotency,
            primary,
            secondaries: shares.keys().copied().filter(|it| *it != primary).collect(),
        };
        let mut outcome = match self.prepare(transaction, &shares).await {
            Ok(outcome) => outcome,
            Err(cause) => {
                let all = Vec::from_iter(shares.into_keys());
                drop(self.tell(&all, TableTask::Abort(transaction.id)).await);
                return Err(if cause.kind == ErrorKind::InternalServerError {
                    timed_out()
                } else {
                    cause
                });
            }
        };
        if let TableOutcome::Prepared(results) = outcome {
            // From here on, only the primary may abort.
            let decide = TableTask::Decide(transaction.clone(), results);
            let decided = until_known(|_| self.send((None, primary), decide.clone())).await;
            if matches!(&decided, Err(refusal) if refusal.kind != ErrorKind::InternalServerError) {
                drop(self.recover(transaction).await);
            }
            outcome = decided?;
            if !matches!(outcome, TableOutcome::Committed(id, _) if id == transaction.id) {
                drop(
                    self.tell(&transaction.secondaries, TableTask::Abort(transaction.id))
                        .await,
                );
            }
        }
        if let TableOutcome::Written(failure) = outcome {
            return Ok(failure);
        }
        let TableOutcome::Committed(id, results) = outcome else {
            return Err(timed_out());
        };
        // `id` may belong to an earlier attempt of this call, which had the same partitions.
        until_known(|_| self.complete(id, transaction))
            .await
            .map(|()| results)
    }

    /// Returns [`TableOutcome::Prepared`] with the results of all actions, or the outcome of an earlier attempt.
    async fn prepare(
        &self,
        transaction: &Transaction,
        shares: &BTreeMap<u16, (Vec<usize>, Vec<Action>)>,
    ) -> Result<TableOutcome, Error> {
        let prepare = |partition: u16, may_commit: bool| async move {
            let (indexes, actions) = shares.get(&partition).ok_or_else(wrong_answer)?;
            let task = || {
                if may_commit {
                    TableTask::Prepare(transaction.clone(), actions.clone())
                } else {
                    TableTask::DryRun(actions.clone())
                }
            };
            Ok((indexes, self.send_actions(partition, task).await?))
        };
        let mut results = BTreeMap::new();
        // Presumed abort: the primary reports an unknown transaction as aborted, so it must prepare first.
        for partitions in [&[transaction.primary][..], &transaction.secondaries] {
            // After a failure, the client still gets the reasons of all items. Intents would only cancel others.
            let may_commit = results.values().all(ActionResult::is_done);
            let answers: Vec<Result<_, Error>> =
                join_all(partitions.iter().copied().map(|it| prepare(it, may_commit))).await;
            for answer in answers {
                let (indexes, outcome) = answer?;
                let TableOutcome::Prepared(share) = outcome else {
                    return Ok(outcome);
                };
                results.extend(indexes.iter().copied().zip(share));
            }
        }
        check_size(results.values().map(ActionResult::size))?;
        Ok(TableOutcome::Prepared(results.into_values().collect()))
    }

    /// Has the secondaries apply a committed attempt, and then deletes its decision.
    async fn complete(&self, id: TransactionId, transaction: &Transaction) -> Result<(), Error> {
        if self
            .tell(&transaction.secondaries, TableTask::Commit(id))
            .await
            .is_err()
        {
            let message = "The transaction is committed, but a partition has yet to apply it. Try again with the same ClientRequestToken";
            return Err(Error::new(ErrorKind::InternalServerError, message));
        }
        drop(
            self.send((None, transaction.primary), TableTask::Forget(id))
                .await,
        );
        Ok(())
    }

    /// Ends the transactions that failed coordinators have left in a partition. Its leader calls this regularly.
    pub async fn recover_transactions(&self, partition: u16) -> Result<(), Error> {
        if self.partitions.count() == 1 {
            return Ok(());
        }
        let TableOutcome::Overdue(overdue) =
            self.send((None, partition), TableTask::FindOverdue).await?
        else {
            return Err(wrong_answer());
        };
        let recoveries = overdue.iter().map(|it| self.recover(it));
        join_all(recoveries).await.into_iter().collect()
    }

    /// Aborts a transaction, or completes it if its primary has committed. That is safe at any time.
    async fn recover(&self, transaction: &Transaction) -> Result<(), Error> {
        let abort = TableTask::Abort(transaction.id);
        if let TableOutcome::Committed(id, _) = self
            .send((None, transaction.primary), abort.clone())
            .await?
        {
            return self.complete(id, transaction).await;
        }
        self.tell(&transaction.secondaries, abort).await
    }

    /// Sends a task to several partitions, even if some fail.
    async fn tell(&self, partitions: &[u16], task: TableTask) -> Result<(), Error> {
        let sends = partitions
            .iter()
            .map(|it| self.send((None, *it), task.clone()));
        join_all(sends)
            .await
            .into_iter()
            .try_for_each(|sent| sent.map(drop))
    }
}

/// Joins the answers of all partitions in the order of the request.
fn in_order<T>(shares: &KeyShares, answers: Vec<Vec<T>>) -> Vec<T> {
    let pairs = shares
        .values()
        .zip(answers)
        .flat_map(|((indexes, _), answer)| indexes.iter().zip(answer));
    BTreeMap::from_iter(pairs).into_values().collect()
}

fn check_size(sizes: impl Iterator<Item = usize>) -> Result<(), Error> {
    if sizes.sum::<usize>() > BYTES_MAX {
        return Err(Error::validation(
            "The size of the items in a transaction cannot exceed 4 MB",
        ));
    }
    Ok(())
}

pub(super) fn timed_out() -> Error {
    Error::new(
        ErrorKind::ServiceUnavailable,
        "nothing happened: a partition of the transaction did not answer in time; try again",
    )
}

#[cfg(test)]
mod tests {
    use super::has_met_write;

    #[test]
    fn an_intent_on_a_missing_item_is_a_conflict_but_a_collection_is_none() {
        assert!(has_met_write(None, Some(1), false));
        assert!(has_met_write(Some(1), None, false));
        assert!(has_met_write(Some(1), Some(2), true));

        assert!(!has_met_write(Some(1), Some(2), false));
        assert!(!has_met_write(Some(1), Some(1), true));
    }
}
