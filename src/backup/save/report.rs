//! Tells the cluster of a backup, so that the console can show its age, and tables whether they can be restored to any second.

use std::time::Duration;

use serde_json::{Value, json};
use sterna_client::Client;
use sterna_command::clock;
use sterna_core::Wall;
use tokio::time::timeout;

/// A follower writes no segment meanwhile, so a node that hangs must not hold it up for long.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Reports that all writes before `complete` are saved.
///
/// The backup is good even if this fails: the region may have no majority.
pub(super) async fn report(client: &Client, complete: Wall) {
    // A follower has not yet read some keyspace to its end.
    if complete == Wall(0) {
        return;
    }

    let age_ms = clock::wall().0.saturating_sub(complete.0) / 1000;
    send(client, &json!({ "age_ms": age_ms })).await;
}

/// Reports that a follower has just saved a segment of these keyspaces. The segment is good even if this fails.
pub(super) async fn report_following(client: &Client, keyspaces: &[String]) {
    if !keyspaces.is_empty() {
        send(client, &json!({ "age_ms": 0, "follows": keyspaces })).await;
    }
}

async fn send(client: &Client, body: &Value) {
    // The route refuses the options for keys.
    let client = client.clone().with_consistency(None);
    let sent = client.post_json::<Value>("/v1/cluster/backup", body);

    match timeout(TIMEOUT, sent).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::debug!(%error, "the cluster has not noted the backup"),
        Err(_elapsed) => tracing::debug!("the cluster has not noted the backup in time"),
    }
}
