//! The topology of a running cluster.

use sterna_client::{Client, Error};
use sterna_placement::migrate::lift_text;
use sterna_placement::{ChangeEntry, Topology, TopologyError};
use sterna_wire::json::TopologyState;

use crate::cluster_version;

/// The answer of `GET /v1/topology`.
pub type CurrentTopology = TopologyState<Vec<ChangeEntry>>;

/// Asks a node for its topology.
pub async fn current(client: &Client) -> Result<CurrentTopology, Error> {
    cluster_version::read(client, "/v1/topology").await
}

/// Parses the text of a topology that a node has sent. A node of 0.6.0 may send old names.
pub fn parse_stored(text: &str) -> Result<Topology, TopologyError> {
    Topology::parse("the cluster's topology", &lift_text(text))
}

/// Who makes a change, if access is not controlled.
pub fn user() -> String {
    std::env::var("USER").unwrap_or_else(|_| "somebody".to_owned())
}
