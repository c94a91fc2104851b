//! The topology of a running cluster.

use sterna_client::{Client, Error};
use sterna_wire::json::TopologyState;

use crate::placement::ChangeEntry;

pub(crate) type CurrentTopology = TopologyState<Vec<ChangeEntry>>;

pub(crate) async fn current(client: &Client) -> Result<CurrentTopology, Error> {
    Ok(client.get_json("/v1/topology").await?.body)
}

/// Who makes a change, if access is not controlled.
pub(crate) fn user() -> String {
    std::env::var("USER").unwrap_or_else(|_| "somebody".to_owned())
}
