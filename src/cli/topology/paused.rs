//! Asks the cluster which copies wait for disk space, for the commands that wait for them.

use serde::Deserialize;
use sterna_client::Client;

/// The part of `GET /v1/cluster` that names them.
#[derive(Deserialize)]
struct Overview {
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
struct Finding {
    kind: String,
    summary: String,
    advice: String,
}

/// One line for each node whose copies are paused.
pub(super) async fn paused_copies(client: &Client) -> Vec<String> {
    let overview = match client.get_json::<Overview>("/v1/cluster").await {
        Ok(reply) => reply.body,
        Err(error) => {
            // The change goes on all the same, and the command still shows its progress.
            tracing::debug!(%error, "cannot ask whether copies are paused");
            return Vec::new();
        }
    };

    let findings = overview.findings.into_iter();
    let paused = findings.filter(|it| it.kind == "copy_paused");
    Vec::from_iter(paused.map(|it| format!("{} {}", it.summary, it.advice)))
}
