//! `sterna upgrade`: shows and finishes a rolling upgrade.

use std::io::Write;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::{Value, json};
use sterna_client::Client;
use sterna_client::internal::JsonReply;
use sterna_command::current_topology::{current, user};
use sterna_command::options::NodeArgs;
use sterna_command::table::{or_dash, write};
use sterna_command::{CommandError, Exit, Result, cluster_version};
use sterna_core::CLUSTER_VERSION;
use sterna_wire::json::Status;

/// Finish an upgrade of all nodes to a new release.
///
/// Upgrade one node after the other: stop it, and start the new release on the same data. Until all nodes have the new release,
/// and you finish the upgrade, the cluster uses only what the previous release knows. So each node can go back to it.
///
/// The cluster version is a number that says which formats and features the nodes may use. Each release supports its own cluster
/// version and that of the previous release. JSON calls it `level`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  sterna upgrade status
  sterna upgrade finish")]
pub(crate) struct UpgradeArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(subcommand)]
    action: UpgradeAction,
}

/// What to do about an upgrade.
#[derive(Subcommand, Clone, Debug)]
enum UpgradeAction {
    /// Show the cluster version, and the highest that each node supports; exit code 1 if the upgrade is not finished
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Let the cluster use everything that the new release knows. Afterwards, no node can go back to an earlier release
    ///
    /// All nodes must run the new release and be connected. To finish while a node is gone for good, first remove it from the
    /// topology.
    Finish,
}

/// The cluster version, and the highest version that each node supports, as one node sees them.
struct Versions {
    /// The node that has answered.
    node: String,
    cluster: u16,
    known: u16,
    nodes: Vec<NodeVersion>,
}

#[derive(Serialize)]
struct NodeVersion {
    node: String,
    region: String,
    /// `None` if the node is not connected.
    #[serde(rename = "level")]
    cluster_version: Option<u16>,
}

impl Versions {
    async fn read(client: &Client) -> Result<Self> {
        let status = cluster_version::status(client).await?;
        let (cluster, known) = status.level.zip(status.level_known).unwrap_or_default();

        let cluster_version = |node: &str| {
            let mut peers = status.peers.iter();
            match peers.find(|peer| peer.node == node) {
                Some(peer) => peer.level,
                None => (node == status.node).then_some(known),
            }
        };
        let nodes = status.nodes.iter().map(|node| NodeVersion {
            node: node.node.clone(),
            region: node.region.clone(),
            cluster_version: cluster_version(&node.node),
        });
        Ok(Self {
            node: status.node.clone(),
            cluster,
            known,
            nodes: nodes.collect(),
        })
    }

    /// Adds what the nodes say about themselves. A node of an earlier release takes all its peers for as old as it is.
    async fn add_reports(&mut self, client: &Client) -> Result<()> {
        let overview = client.get_json::<Value>("/v1/cluster").await?;
        let regions = overview
            .body
            .get("regions")
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        let entries = regions
            .filter_map(|region| region.get("nodes")?.as_array())
            .flatten();
        let reported = entries.filter_map(|entry| {
            let known = entry.pointer("/report/level_known")?.as_u64()?;
            Some((entry.get("name")?.as_str()?, u16::try_from(known).ok()?))
        });

        for (name, known) in reported {
            let node = self.nodes.iter_mut().find(|it| it.node == name);
            if let Some(version) = node.and_then(|it| it.cluster_version.as_mut()) {
                *version = known;
                self.known = self.known.max(known);
            }
        }
        Ok(())
    }
}

/// A reminder, if an upgrade has not been finished.
pub(super) fn reminder(status: &Status) -> Option<String> {
    let (cluster_version, known) = (status.level?, status.level_known?);

    // An empty node that waits for its cluster has yet to learn the version.
    (status.ready && cluster_version < known).then(|| {
        format!(
            "the cluster version is {cluster_version} of {known}, so that nodes can go back to 0.6.0: see `sterna upgrade \
             status`"
        )
    })
}

impl UpgradeArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let client = self.node.client()?;
        let mut versions = Versions::read(&client).await?;
        match self.action {
            UpgradeAction::Status { json } => {
                if versions.known < CLUSTER_VERSION {
                    versions.add_reports(&client).await?;
                }
                versions.print(json, out)
            }
            UpgradeAction::Finish => versions.finish(&client, out).await,
        }
    }
}

impl Versions {
    fn print(self, is_json: bool, out: &mut dyn Write) -> Result<Exit> {
        let is_finished = self.cluster >= self.known;
        if is_json {
            let versions =
                json!({"level": self.cluster, "finished": is_finished, "nodes": self.nodes});
            writeln!(out, "{versions}")?;
            return Ok(Exit::success_if(is_finished));
        }
        let can_finish = (self.nodes.iter()).all(|node| node.cluster_version >= Some(self.known));
        let rows = self.nodes.into_iter().map(|node| {
            let state = match node.cluster_version {
                None => "not connected",
                Some(cluster_version) if cluster_version < self.known => "to be upgraded",
                Some(_) => "",
            };
            vec![
                node.node,
                node.region,
                or_dash(node.cluster_version),
                state.to_owned(),
            ]
        });
        write(out, &["node", "region", ">supports version", ""], rows)?;
        writeln!(out, "\nThe cluster version is {}.", self.cluster)?;
        if self.known < CLUSTER_VERSION {
            writeln!(
                out,
                "This program supports version {CLUSTER_VERSION}. To use that, install its release on all nodes."
            )?;
        }
        if !is_finished && can_finish {
            writeln!(
                out,
                "When no node has to go back to 0.6.0, run `sterna upgrade finish`."
            )?;
        }
        Ok(Exit::success_if(is_finished))
    }

    async fn finish(self, client: &Client, out: &mut dyn Write) -> Result<Exit> {
        let cluster_version = self.known;
        if cluster_version < CLUSTER_VERSION {
            return Err(CommandError::Stopped(format!(
                "node `{}` still runs an earlier release, which supports only cluster version {cluster_version} of {CLUSTER_VERSION}: \
                 upgrade it, and try again. `sterna upgrade status` shows all nodes",
                self.node
            )));
        }
        if self.cluster >= cluster_version {
            writeln!(out, "the cluster version is already {cluster_version}")?;
            return Ok(Exit::Success);
        }
        let epoch = current(client).await?.epoch;
        let body = json!({"epoch": epoch, "level": cluster_version, "by": user()});
        let _: JsonReply<Value> = client.post_json("/v1/topology", &body).await?;

        // The first line of the entry is the upgrade itself. The others say which defaults have changed.
        let history = current(client).await?.history;
        let entry = history
            .iter()
            .rfind(|it| it.epoch > epoch && it.is_upgrade());
        for line in entry.iter().flat_map(|it| it.changes.iter().skip(1)) {
            writeln!(out, "{line}")?;
        }

        writeln!(
            out,
            "the cluster version is {cluster_version}: from now on, no node can go back to an earlier release"
        )?;
        Ok(Exit::Success)
    }
}

#[cfg(test)]
mod tests {
    use sterna_test_fake::{Fake, run, run_to_exit};

    use super::*;
    use crate::cli::Command;

    #[tokio::test]
    async fn unfinished_upgrades_are_shown() {
        let fake = Fake::start(&[("eu", 2)]).await;
        fake.state().cluster_versions = Some((11, 12));
        let (exit, text) = run_to_exit::<Command>(&fake, "upgrade status")
            .await
            .unwrap();
        assert_eq!(exit, Exit::Negative);
        assert!(
            text.contains("The cluster version is 11") && text.contains("upgrade finish"),
            "{text}"
        );
        let status = run::<Command>(&fake, "status").await.unwrap();
        assert!(status.contains("cluster version is 11 of 12"), "{status}");
        fake.state().cluster_versions = Some((11, 11));
        let (exit, text) = run_to_exit::<Command>(&fake, "upgrade status")
            .await
            .unwrap();
        assert_eq!(exit, Exit::Success);
        assert!(!text.contains("upgrade finish"), "{text}");
        assert!(text.contains("This program supports version"), "{text}");
        fake.state().cluster_versions = Some((CLUSTER_VERSION, CLUSTER_VERSION));
        let again = run::<Command>(&fake, "upgrade finish").await.unwrap();
        assert!(again.contains("already"), "{again}");
    }

    #[tokio::test]
    async fn a_node_of_an_earlier_release_cannot_finish_an_upgrade() {
        let fake = Fake::start(&[("eu", 2)]).await;
        for (versions, cause) in [
            ((11, 11), "`eu-1` still runs an earlier"),
            ((10, 11), "with that program"),
        ] {
            fake.state().cluster_versions = Some(versions);
            let error = run::<Command>(&fake, "upgrade finish")
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
