//! Keeps a file that should undo a drop from passing for one that changes nothing.

use std::collections::BTreeMap;

use serde::Deserialize;
use sterna_client::Client;
use sterna_command::{CommandError, Result};
use sterna_placement::{DroppedKeyspace, Topology};

/// A part of the answer to `GET /v1/topology`.
#[derive(Deserialize)]
struct Drops {
    #[serde(default)]
    undoable_drops: BTreeMap<String, Vec<DroppedKeyspace>>,
}

/// Refuses a file with a dropped keyspace whose name a later one has. The cluster cannot, because a plan gives the file the present
/// generations before it is sent.
pub(super) async fn check_reused_names(
    client: &Client,
    present: &Topology,
    file: &Topology,
) -> Result<()> {
    let Drops { undoable_drops } = client.get_json("/v1/topology").await?.body;
    present
        .check_reused_names(file, &undoable_drops)
        .map_err(CommandError::usage)
}
