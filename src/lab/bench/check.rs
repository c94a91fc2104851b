//! Reads the writes of an ack log back from every region, and finds lost ones.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use sterna_client::internal::ItemResult;
use sterna_client::{Client, Error};
use sterna_command::{CommandError, Exit, Result};
use sterna_core::Consistency;
use sterna_wire::Blob;
use tokio::time::Instant;

use super::load::workload::op_of;
use super::load::{AckedWrite, RegionNodes, read_ack_log};

/// Keys that are read at once.
const BATCH: usize = 500;
/// Time between two attempts to find missing writes.
const RETRY_EVERY: Duration = Duration::from_millis(500);
/// Lost writes that are printed without --json.
const PRINTED_MAX: usize = 20;

/// Where to read, and how long to wait for missing writes.
pub(super) struct Scope<'a> {
    pub(super) keyspace: &'a str,
    pub(super) regions: &'a [RegionNodes],
    pub(super) wait: Duration,
}

/// A key without its last acknowledged write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
struct Loss {
    region: String,
    key: String,
    /// The number of the last acknowledged write.
    acknowledged: u64,
    /// What the key has instead.
    found: String,
}

pub(super) async fn run(
    client: &Client,
    path: &Path,
    scope: &Scope<'_>,
    as_json: bool,
    out: &mut dyn Write,
) -> Result<Exit> {
    let acked = read_ack_log(path)?;
    if acked.is_empty() {
        return Err(CommandError::Negative(format!(
            "nothing was checked: {} has no acknowledged write. Make it with `sterna bench --ack-log`",
            path.display()
        )));
    }

    let until = Instant::now() + scope.wait;
    let client = client.clone().with_consistency(Some(Consistency::Regional));
    let mut lost = Vec::new();
    for region in scope.regions {
        let mut left = acked.clone();
        loop {
            let losses = find_losses(&client, region, scope.keyspace, &left).await;
            let keys: Vec<&String> = losses.iter().map(|loss| &loss.key).collect();
            left.retain(|key, _| keys.binary_search(&key).is_ok());
            if losses.is_empty() || Instant::now() >= until {
                lost.extend(losses);
                break;
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }
    let exit = Exit::success_if(lost.is_empty());
    let (keys, regions) = (acked.len(), scope.regions.len());
    let writes: u64 = acked.values().map(|acked| acked.n).sum();
    if as_json {
        writeln!(
            out,
            "{}",
            json!({"keys": keys, "writes": writes, "regions": regions, "lost": lost})
        )?;
        return Ok(exit);
    }
    for loss in lost.iter().take(PRINTED_MAX) {
        let Loss {
            region,
            key,
            acknowledged,
            found,
        } = loss;
        writeln!(
            out,
            "LOST in {region}: {key}: write {acknowledged} was acknowledged, found {found}"
        )?;
    }
    writeln!(
        out,
        "{keys} keys with up to {writes} acknowledged writes, in {regions} regions: {} lost",
        lost.len()
    )?;
    Ok(exit)
}

/// The losses in one region, in the order of their keys.
async fn find_losses(
    client: &Client,
    region: &RegionNodes,
    keyspace: &str,
    acked: &BTreeMap<String, AckedWrite>,
) -> Vec<Loss> {
    let all: Vec<(&String, AckedWrite)> = acked.iter().map(|(key, acked)| (key, *acked)).collect();
    let mut losses = Vec::new();
    let mut left = all.as_slice();
    while !left.is_empty() {
        let (batch, _) = left.split_at(left.len().min(BATCH));
        let keys: Vec<Blob> = (batch.iter())
            .map(|(key, _)| Blob(Bytes::copy_from_slice(key.as_bytes())))
            .collect();
        let read = read(client, region, keyspace, &keys).await;
        // The size of a response is limited. Keys that did not fit are read in the next batch.
        let fits = |result: &&ItemResult| {
            let error = result.error.as_ref();
            error.is_none_or(|error| error.code != "overloaded")
        };
        let read_count = read.as_ref().map_or(batch.len(), |results| {
            results
                .iter()
                .take_while(fits)
                .count()
                .clamp(1, batch.len())
        });
        left = left.split_at(read_count).1;
        for (n, (key, acked)) in batch.iter().take(read_count).enumerate() {
            let loss = match &read {
                Ok(results) => match results.get(n) {
                    Some(result) => loss(result, *acked),
                    None => Some("no result in the node's answer".to_owned()),
                },
                Err(error) => Some(format!("an error: {error}")),
            };
            losses.extend(loss.map(|found| Loss {
                region: region.region.clone(),
                key: (*key).clone(),
                acknowledged: acked.n,
                found,
            }));
        }
    }
    losses
}

/// Reads from the first node that answers.
async fn read(
    client: &Client,
    region: &RegionNodes,
    keyspace: &str,
    keys: &[Blob],
) -> Result<Vec<ItemResult>, Error> {
    let mut last = Error::Endpoint(region.region.clone());
    for node in &region.nodes {
        match client.at(node).get_batch(keyspace, keys).await {
            Ok(results) => return Ok(results),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// What a key has instead of the acknowledged write or a newer one; `None` if it has one of them.
fn loss(result: &ItemResult, acked: AckedWrite) -> Option<String> {
    if let Some(error) = &result.error {
        return Some(format!("an error: {} [{}]", error.message, error.code));
    }
    let Some(Blob(value)) = &result.value else {
        return Some("nothing".to_owned());
    };
    let Some(op) = op_of(value) else {
        return Some("a value of another application".to_owned());
    };
    if op.n < acked.n {
        return Some(format!("write {}", op.n));
    }
    let is_corrupt = op.n == acked.n && AckedWrite::hash_of(value) != acked.hash;
    is_corrupt.then(|| "that write with another value".to_owned())
}
