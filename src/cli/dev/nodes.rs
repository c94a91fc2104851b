//! Starts and stops the nodes of `sterna dev`, as the topology and the playground demand.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;
use sterna_command::{CommandError, Result};
use sterna_core::NodeId;
use sterna_net::wan::Wan;
use sterna_net::{Identity, PeerName, Pem, make_node};
use sterna_placement::membership::Roster;
use sterna_placement::{Revision, Topology};
use sterna_server::api::Connections;
use sterna_server::console::{NodeCommand, Playground};
use sterna_server::http::{AllowedHosts, Options};
use sterna_server::node::{RunningNode, StartMode, store_revision};
use sterna_storage::{CacheSize, DataDir};

use crate::cli::cert::{bad_certificate, cannot_certify, now};
use crate::cli::serve::nodes::{NodeOptions, await_free_port, lock, start};

/// How long certificates are valid. Every start makes new ones.
const CERTIFICATE_DAYS: u32 = 30;

/// What the nodes of this process share.
pub(super) struct DevCluster {
    pub(super) ca: Pem,
    pub(super) wan: Wan,
    pub(super) connections: Connections,
    pub(super) allowed_hosts: AllowedHosts,
    pub(super) file: Arc<Topology>,
    pub(super) port_offset: u16,
    pub(super) mode: StartMode,
    /// The parent of the nodes' data directories, which have their own locks.
    pub(super) data: DataDir,
    pub(super) playground: Arc<Playground>,
    /// The nodes that the playground has stopped, with their names.
    pub(super) stopped: BTreeMap<NodeId, String>,
}

impl DevCluster {
    /// Renames the data directory of a removed node. If it is added again, it must start with an empty one.
    fn archive_data(&self, node: &str) -> io::Result<()> {
        let data = self.data.path();
        let removed = data.join(format!("{node}.removed"));
        if removed.exists() {
            std::fs::remove_dir_all(&removed)?;
        }
        std::fs::rename(data.join(node), removed)
    }

    /// Starts or stops nodes for the playground. A node that cannot start stays stopped.
    pub(super) async fn start_or_stop(
        &mut self,
        command: NodeCommand,
        topology: &Arc<Topology>,
        revision: &Revision,
        nodes: &mut Vec<RunningNode>,
    ) {
        let named = command.nodes.iter().filter_map(|node| topology.node(*node));
        let mut result = Ok(());
        if command.should_run {
            for node in named.clone() {
                if self.stopped.remove(&node.id).is_some() {
                    await_free_port(node.peer_listen()).await;
                }
            }
            result = self.follow(topology, revision, nodes).await;
        } else {
            let is_named = |node: &mut RunningNode| command.nodes.contains(&node.handle().node());
            let stopping: Vec<RunningNode> = nodes.extract_if(.., is_named).collect();
            self.publish(nodes);
            join_all(stopping.into_iter().map(RunningNode::stop)).await;
        }
        let stopped = named.filter(|node| self.playground.node(node.id).is_none());
        let stopped: Vec<_> = stopped.map(|node| (node.id, node.name.clone())).collect();
        self.stopped.extend(stopped);
        // The client may have left.
        _ = command.done.send(result.map_err(|error| error.to_string()));
    }

    fn publish(&self, nodes: &[RunningNode]) {
        self.playground
            .set_nodes(nodes.iter().map(RunningNode::handle));
    }

    /// Makes `nodes` match the topology: stops removed nodes, and starts missing ones unless the playground has stopped them.
    pub(super) async fn follow(
        &mut self,
        topology: &Arc<Topology>,
        revision: &Revision,
        nodes: &mut Vec<RunningNode>,
    ) -> Result<()> {
        // A node may have been removed and added again since the last call. It still has the revision before its removal.
        let is_removed = |node: &mut RunningNode| {
            let handle = node.handle();
            let has_returned = handle.is_removed() && handle.revision().epoch < revision.epoch;
            has_returned || topology.node(handle.node()).is_none()
        };
        let removed: Vec<RunningNode> = nodes.extract_if(.., is_removed).collect();
        self.publish(nodes);
        let gone = self
            .stopped
            .extract_if(.., |node, _| topology.node(*node).is_none());
        let mut names: Vec<String> = gone.map(|(_, name)| name).collect();
        for node in removed {
            let name = node.handle().name();
            let before = node.handle().topology();
            node.stop().await;
            if let Some(node) = before.node_named(&name) {
                await_free_port(node.peer_listen()).await;
            }
            names.push(name);
        }
        for name in names {
            self.archive_data(&name)
                .map_err(CommandError::file("rename the data of", Path::new(&name)))?;
        }
        let mut starting = Vec::new();
        for region in &topology.regions {
            for node in &region.nodes {
                let mut running = nodes.iter().map(RunningNode::handle);
                if running.any(|running| running.node() == node.id)
                    || self.stopped.contains_key(&node.id)
                {
                    continue;
                }
                let name = PeerName {
                    cluster: topology.cluster.clone(),
                    region: region.name.clone(),
                    node: node.name.clone(),
                };
                let data = lock(&self.data.path().join(&node.name))?;
                if revision.epoch == 0 {
                    // Nobody else stores the cluster version before the first change.
                    store_revision(data.path(), revision)
                        .map_err(CommandError::file("write to", data.path()))?;
                }
                let options = NodeOptions {
                    topology,
                    revision,
                    file: &self.file,
                    port_offset: self.port_offset,
                    data,
                    cache: CacheSize::DEFAULT.shared_by(topology.nodes().count()),
                    mode: self.mode,
                    // All nodes are in this process, and start together.
                    roster: Roster::default(),
                    identity: identity(&self.ca, &name)?,
                    server: Options {
                        connections: self.connections.clone(),
                        allowed_hosts: self.allowed_hosts.clone(),
                        playground: Some(Arc::clone(&self.playground)),
                        ..Options::default()
                    },
                    wan: Some(&self.wan),
                };
                starting.push(start(region, node, options));
            }
        }
        let mut result = Ok(());
        for started in join_all(starting).await {
            result = result.and(started.map(|node| nodes.push(node)));
        }
        self.publish(nodes);
        result
    }
}

fn identity(ca: &Pem, name: &PeerName) -> Result<Identity> {
    let pem = make_node(now(), ca, name, CERTIFICATE_DAYS).map_err(cannot_certify)?;
    Identity::from_pem(&ca.certificate, &pem.certificate, &pem.key).map_err(bad_certificate)
}
