//! Refuses clusters that are too old for this program.
//!
//! A command that takes several steps first reads the status or the topology through this module. So it fails before it has changed
//! anything, and no later step needs to ask what the nodes can do.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use sterna_client::{Client, Error};
use sterna_core::{CLUSTER_VERSION_MIN, NO_CLUSTER_VERSION};
use sterna_wire::json::Status;
use sterna_wire::status::FullStatus;

/// The one field of a status or a topology that is read before the others, whose form depends on it.
#[derive(Deserialize)]
struct Version {
    level: Option<u16>,
}

/// The status of a node whose cluster is recent enough.
pub async fn status(client: &Client) -> Result<Status, Error> {
    read(client, "/v1/status").await
}

/// Like [`status`], with all fields.
pub async fn full_status(client: &Client) -> Result<FullStatus, Error> {
    read(client, "/v1/status").await
}

/// Fails unless this program can work with a cluster version. `None` is from a node that tells none.
pub fn check(version: Option<u16>) -> Result<(), Error> {
    let found = match version {
        Some(NO_CLUSTER_VERSION | CLUSTER_VERSION_MIN..) => return Ok(()),
        Some(version) => format!("the node runs at cluster version {version}"),
        None => "the node tells no cluster version".to_owned(),
    };

    Err(Error::Server {
        status: 426,
        code: "old_cluster_version".to_owned(),
        message: format!(
            "{found}, and this program needs at least {CLUSTER_VERSION_MIN}. Use the `sterna` program of the node's release, or upgrade \
             the cluster: see docs/upgrading.md. If all nodes run 0.6.0, type `sterna upgrade finish` with that program. If the node \
             is new and still waits for its cluster, ask another with --endpoint"
        ),
    })
}

/// Reads an answer that has the cluster version.
pub(crate) async fn read<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, Error> {
    let reply = client.fetch_json(path, None, parse).await;
    reply.map_err(|failure| failure.error)?.body
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<Result<T, Error>> {
    let Version { level } = serde_json::from_slice(body)?;

    match check(level) {
        Ok(()) => serde_json::from_slice(body).map(Ok),
        Err(error) => Ok(Err(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_judged_before_the_other_fields() {
        for (body, cause) in [
            ("{}", "tells no cluster version"),
            (r#"{"level":10}"#, "runs at cluster version 10"),
        ] {
            let answer = parse::<FullStatus>(body.as_bytes()).unwrap();
            let error = answer.err().unwrap();

            assert!(error.to_string().contains(cause), "{error}");
            assert_eq!(error.outcome(), sterna_client::Outcome::Refused);
        }
    }

    #[test]
    fn a_node_that_has_yet_to_learn_its_version_passes() {
        for version in [NO_CLUSTER_VERSION, CLUSTER_VERSION_MIN, u16::MAX] {
            assert_eq!(check(Some(version)), Ok(()));
        }
    }
}
