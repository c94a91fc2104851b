//! Writes records in concurrent batches, with retries.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use sterna_client::internal::keyspace_path;
use sterna_client::{Client, Error, Outcome};
use sterna_command::backoff::Backoff;
use sterna_command::merge_policy::policy_of;
use sterna_placement::MergePolicy;
use sterna_wire::Blob;
use sterna_wire::json::{ErrorDetails, KeyspaceEntry};

/// Bytes of one request. The HTTP API takes 32 MiB.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// The requests for one key follow each other, so they may exceed [`Sender::batch`], up to the limit of the HTTP API.
const KEY_RECORDS_MAX: usize = 1_000;
/// Bytes of a request that exceeds [`Sender::batch`].
const KEY_BYTES_MAX: usize = 512 << 10;
/// Batches in a round for each concurrent request. With more of them, less time is lost at the end of a round.
const ROUND_BATCHES: usize = 8;
/// Bytes of a round, which is held in memory.
const ROUND_BYTES_MAX: usize = 64 << 20;

/// A record of a file.
#[derive(Debug)]
pub struct Row {
    /// The number of its first line.
    pub line: u64,
    /// The key that it writes.
    pub key: Blob,
    /// What to send, as a JSON object.
    pub item: String,
}

/// A line number, and why the record is not written.
pub type RecordError = (u64, String);

/// Writes records to a keyspace, a round at a time.
pub struct Sender {
    /// Sends the requests.
    pub client: Client,
    /// The path of the API that takes the records.
    pub path: String,
    /// Records in one request, unless its last key has more.
    pub batch: u16,
    /// Requests that are sent at the same time.
    pub concurrency: u16,
    /// How long failed writes are tried again.
    pub patience: Duration,
}

impl Sender {
    /// Whether a round has enough records.
    pub fn is_full(&self, records: usize, bytes: usize) -> bool {
        let records_max = usize::from(self.batch) * usize::from(self.concurrency) * ROUND_BATCHES;
        records >= records_max || bytes >= ROUND_BYTES_MAX
    }

    /// Sends records until each is written or refused. Those of one key are written in their order. Returns the refused ones.
    pub async fn send(&self, rows: Vec<Row>) -> Result<Vec<RecordError>, Error> {
        stream::iter(self.batches(rows))
            .map(|batch| self.send_batch(batch))
            .buffer_unordered(usize::from(self.concurrency))
            .try_concat()
            .await
    }

    /// Splits records into batches that may be sent at the same time: a key is in one of them only.
    fn batches(&self, mut rows: Vec<Row>) -> Vec<Vec<Row>> {
        rows.sort_by(|a, b| a.key.cmp(&b.key));
        let mut batches: Vec<Vec<Row>> = Vec::new();
        let mut bytes = 0;
        for row in rows {
            bytes += row.item.len();
            match batches.last_mut() {
                Some(batch)
                    if batch.len() < self.batch.into() && bytes <= BATCH_BYTES_MAX
                        || batch.last().is_some_and(|last| last.key == row.key) =>
                {
                    batch.push(row);
                }
                Some(_) | None => {
                    bytes = row.item.len();
                    batches.push(vec![row]);
                }
            }
        }
        batches
    }

    /// Sends a batch, in several requests if one key has too many records for one.
    async fn send_batch(&self, mut rows: Vec<Row>) -> Result<Vec<RecordError>, Error> {
        let mut refused = Vec::new();
        let mut backoff = Backoff::new(self.patience);
        while !rows.is_empty() {
            let items = self.next_request(&rows);
            let (before, mut failure) = (rows.len(), None);
            match self.client.post_items(&self.path, &items).await {
                Err(error) => failure = Some(error),
                Ok(results) => {
                    let mut results = results.into_iter();
                    // After a failure, the later records of the same key are sent again, too, so that the last one wins.
                    let mut failed_keys = BTreeSet::new();
                    rows.retain(|Row { line, key, .. }| {
                        let Some(result) = results.next() else {
                            return true;
                        };
                        if let Some(ErrorDetails { code, message }) = result.error {
                            if Outcome::of_code(&code) == Outcome::Refused {
                                refused.push((*line, format!("key {}: {message}", json!(key))));
                                return false;
                            }
                            failed_keys.insert(key.clone());
                            failure = Some(Error::Server {
                                status: result.status,
                                code,
                                message,
                            });
                        }
                        failed_keys.contains(key)
                    });
                }
            }
            if rows.len() < before {
                backoff = Backoff::new(self.patience);
            }
            if let Some(failure) = failure {
                backoff.pause(failure).await?;
            }
        }
        Ok(refused)
    }

    /// The first records of a batch that fit into a request.
    fn next_request<'a>(&self, rows: &'a [Row]) -> Vec<&'a str> {
        let (mut items, mut bytes) = (Vec::new(), 0);
        for row in rows.iter().take(KEY_RECORDS_MAX) {
            bytes += row.item.len();
            let bytes_max = if items.len() < self.batch.into() {
                BATCH_BYTES_MAX
            } else {
                KEY_BYTES_MAX
            };
            if bytes > bytes_max && !items.is_empty() {
                break;
            }
            items.push(row.item.as_str());
        }
        items
    }
}

/// The path at which change records keep their expiry: a key without one does not get the keyspace's default time to live.
pub fn restore_path(keyspace: &KeyspaceEntry) -> String {
    let path = keyspace_path("changes", &keyspace.name);
    // No other keyspace applies a default to change records.
    if policy_of(keyspace) != Some(MergePolicy::Redis) || keyspace.partitions.is_none() {
        return path;
    }
    path + "?ttl=none"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_of_a_key_stay_together_and_in_order() {
        let sender = Sender {
            client: Client::new("127.0.0.1:1").unwrap(),
            path: String::new(),
            batch: 2,
            concurrency: 4,
            patience: Duration::ZERO,
        };
        let row = |(line, key): (u64, &str)| Row {
            line,
            key: Blob(key.to_owned().into()),
            item: "{}".to_owned(),
        };
        let rows = (1..).zip(["b", "a", "b", "c", "b", "d"]).map(row);
        let batches = sender.batches(rows.collect()).into_iter();
        let lines: Vec<Vec<u64>> = batches
            .map(|batch| batch.iter().map(|row| row.line).collect())
            .collect();
        assert_eq!(lines, [vec![2, 1, 3, 5], vec![4, 6]]);
    }
}
