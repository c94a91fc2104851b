//! Compares the disk limits of a new topology with the free space of the nodes, for the plan of a change.

use serde::Deserialize;
use sterna_client::Client;
use sterna_command::{CommandError, Result};
use sterna_placement::Topology;

/// The part of `GET /v1/cluster` that has the free space of each node.
#[derive(Deserialize, Default)]
struct Overview {
    regions: Vec<Region>,
}

#[derive(Deserialize)]
struct Region {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    name: String,
    state: String,
    /// The last report, which may be old if the node is unreachable.
    report: Option<Report>,
}

#[derive(Deserialize)]
struct Report {
    disk_free_bytes: Option<u64>,
}

impl Overview {
    fn free_bytes(&self, name: &str) -> Option<u64> {
        let mut nodes = self.regions.iter().flat_map(|region| &region.nodes);
        let node = nodes.find(|it| it.name == name && it.state != "unreachable")?;
        node.report.as_ref()?.disk_free_bytes
    }
}

/// Fails if `next` would stop a node, and returns warnings otherwise.
///
/// The node that gets the change checks this, too.
pub(super) async fn check_disk_limits(
    client: &Client,
    before: &Topology,
    next: &Topology,
) -> Result<Vec<String>> {
    if !before.raises_disk_limits(next) {
        return Ok(Vec::new());
    }

    let overview = match client.get_json::<Overview>("/v1/cluster").await {
        Ok(reply) => reply.body,
        Err(error) => {
            tracing::warn!("cannot ask for the free disk space of the nodes: {error}");
            Overview::default()
        }
    };
    before
        .check_disk_limits(next, |node| overview.free_bytes(&node.name))
        .map_err(CommandError::usage)
}
