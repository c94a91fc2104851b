//! A cluster in this process, with real sockets, certificates and disks. Any two nodes, also of one region, have an
//! emulated link that can be cut.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::join_all;
use sterna_core::{
    Consistency, Data, KeyspaceId, NodeId, Operation, Outcome, ReadWhat, RegionId, Request,
    Session, WhenBehind, Write, WriteOp,
};
use sterna_net::wan::Wan;
use sterna_net::{Identity, PeerName, Pem, bind, make_ca, make_node};
use sterna_placement::membership::Roster;
use sterna_placement::{LinkShape, Revision, Topology};
use sterna_server::node::{
    Handle, RunningNode, StartMode, StartOptions, store_revision, stored_revision,
};
use sterna_storage::DataDir;
use tempfile::TempDir;
use tokio::time::Instant;

use super::raise_file_limit;
use super::topology::KEYSPACE;
use super::wait::{patience, until};

/// For each request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Round-trip time inside a region.
const NEAR: Duration = Duration::from_micros(200);
/// Round-trip time between regions.
const FAR: Duration = Duration::from_millis(4);

pub(crate) struct Cluster {
    pub(crate) topology: Arc<Topology>,
    revision: Revision,
    wan: Wan,
    ca: Pem,
    data: TempDir,
    nodes: BTreeMap<String, RunningNode>,
}

/// Certificates are checked against the real date.
fn today() -> SystemTime {
    SystemTime::UNIX_EPOCH + SystemTime::UNIX_EPOCH.elapsed().unwrap()
}

/// The emulated links treat every node as a region.
fn link_end(node: NodeId) -> RegionId {
    RegionId(node.0)
}

/// A request to the keyspace of all tests.
pub(crate) fn request(operation: Operation, consistency: Option<Consistency>) -> Request {
    Request {
        region: None,
        keyspace: KeyspaceId::of(KEYSPACE),
        operation,
        consistency,
        session: Session::default(),
        fresh_as_of: None,
        wait: TIMEOUT,
        when_behind: WhenBehind::Refuse,
    }
}

impl Cluster {
    /// Starts all nodes of a topology, and waits until they are ready.
    pub(crate) async fn start(text: &str) -> Self {
        Self::start_at(text, None).await
    }

    /// Like [`Self::start`], as if the previous release had founded the cluster with this cluster version.
    pub(crate) async fn start_at(text: &str, cluster_version: Option<u16>) -> Self {
        let topology = Arc::new(Topology::parse("test.toml", text).unwrap());
        raise_file_limit();
        let wan = Wan::new(7);
        let ids: Vec<NodeId> = topology.nodes().map(|node| node.id).collect();
        for (index, a) in ids.iter().enumerate() {
            for b in &ids[index + 1..] {
                let is_near = topology.region_of(*a) == topology.region_of(*b);
                let shape = LinkShape {
                    rtt: if is_near { NEAR } else { FAR },
                    ..LinkShape::default()
                };
                wan.set(link_end(*a), link_end(*b), shape);
            }
        }
        let ca = make_ca(today(), &topology.cluster).unwrap();
        let mut cluster = Self {
            topology,
            revision: Revision::first("test.toml", text).unwrap(),
            wan,
            ca,
            data: tempfile::tempdir().unwrap(),
            nodes: BTreeMap::new(),
        };
        for name in cluster.names() {
            if let Some(cluster_version) = cluster_version {
                let data = cluster.data_of(&name);
                std::fs::create_dir(&data).unwrap();
                store_revision(&data, &cluster.revision.with_version(cluster_version)).unwrap();
            }
            cluster.start_node(&name).await;
        }
        cluster.ready().await;
        cluster
    }

    fn names(&self) -> Vec<String> {
        self.topology
            .nodes()
            .map(|node| node.name.clone())
            .collect()
    }

    /// Starts a node, but does not wait until it is ready.
    pub(crate) async fn start_node(&mut self, name: &str) {
        let spec = self.topology.node_named(name).unwrap();
        let region = self.topology.region_of(spec.id).unwrap();
        let peer = PeerName {
            cluster: self.topology.cluster.clone(),
            region: region.name.clone(),
            node: name.to_owned(),
        };
        let pem = make_node(today(), &self.ca, &peer, 1).unwrap();
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let nodes = self.topology.nodes();
        let link_ends = nodes.map(|node| (address(&node.peer), link_end(node.id)));
        self.wan.set_addresses(link_ends.collect());
        // A stopped node closes its socket a little later. Also, a process that another test starts holds copies of all
        // open files, and so their locks, until it has called `exec`.
        let mut free = None;
        until(&format!("{name} has its port and its lock"), async || {
            let data = DataDir::lock(&self.data_of(name)).ok();
            free = bind(address(&spec.peer)).ok().zip(data);
            free.is_some()
        })
        .await;
        let (udp, data) = free.unwrap();
        let stored = stored_revision(&self.data_of(name)).unwrap();
        let revision = stored.unwrap_or_else(|| self.revision.for_empty_node(&self.topology));
        let topology = Topology::clone(&self.topology).at_version(revision.cluster_version);
        let options = StartOptions {
            cache: sterna_storage::CacheSize::MIN,
            mode: StartMode::Normal,
            roster: Roster::default(),
            topology: Arc::new(topology.with_uneven(revision.uneven_keyspaces())),
            revision,
            file: Arc::clone(&self.topology),
            port_offset: 0,
            node: spec.id,
            data,
            identity: Identity::from_pem(&self.ca.certificate, &pem.certificate, &pem.key).unwrap(),
            socket: self.wan.socket(udp, link_end(spec.id)).unwrap(),
            patience: patience(),
        };
        let node = RunningNode::start(options).await.unwrap();
        self.nodes.insert(name.to_owned(), node);
    }

    /// Stops a node cleanly.
    pub(crate) async fn stop(&mut self, name: &str) {
        self.nodes.remove(name).unwrap().stop().await;
    }

    /// Deletes the data directory of a stopped node.
    pub(crate) fn wipe(&self, name: &str) {
        std::fs::remove_dir_all(self.data_of(name)).unwrap();
    }

    pub(crate) fn data_of(&self, name: &str) -> PathBuf {
        self.data.path().join(name)
    }

    /// Waits until all running nodes are ready and connected to each other.
    pub(crate) async fn ready(&self) {
        let running = self.nodes.len();
        until("all nodes are ready and connected", async || {
            self.nodes.values().all(|node| {
                let handle = node.handle();
                let peers = handle.stats().peers;
                let connected = peers.iter().filter(|peer| peer.is_connected).count();
                handle.is_ready() && connected + 1 == running
            })
        })
        .await;
    }

    /// Cuts or heals all links between the nodes whose names start with `a` and those that start with `b`.
    pub(crate) fn set_cut(&self, a: &str, b: &str, is_cut: bool) {
        for (one, other) in self.pairs(a, b) {
            let found = if is_cut {
                self.wan.cut(one, other)
            } else {
                self.wan.heal(one, other)
            };
            assert!(found, "no link {a}, {b}");
        }
    }

    fn pairs(&self, a: &str, b: &str) -> Vec<(RegionId, RegionId)> {
        let of = |prefix: &str| {
            let nodes = self.topology.nodes();
            nodes
                .filter(|node| node.name.starts_with(prefix))
                .map(|node| link_end(node.id))
                .collect::<Vec<_>>()
        };
        let (ones, others) = (of(a), of(b));
        let pairs = ones
            .iter()
            .flat_map(|one| others.iter().map(|other| (*one, *other)));
        pairs.filter(|(one, other)| one != other).collect()
    }

    pub(crate) fn handle(&self, node: &str) -> Handle {
        self.nodes[node].handle()
    }

    pub(crate) async fn call(
        &self,
        node: &str,
        operation: Operation,
        consistency: Option<Consistency>,
    ) -> Outcome {
        let request = request(operation, consistency);
        self.handle(node).call(request, TIMEOUT).await
    }

    /// Writes a value. `None` is the default consistency level of the keyspace.
    pub(crate) async fn write(
        &self,
        node: &str,
        name: &str,
        value: impl Into<Bytes>,
        consistency: Option<Consistency>,
    ) -> Outcome {
        let op = WriteOp::Put {
            value: value.into(),
            context: None,
        };
        self.change(node, name, op, consistency).await
    }

    async fn change(
        &self,
        node: &str,
        name: &str,
        op: WriteOp,
        consistency: Option<Consistency>,
    ) -> Outcome {
        let write = Write::new(Bytes::copy_from_slice(name.as_bytes()), op);
        self.call(node, Operation::Write(Box::new(write)), consistency)
            .await
    }

    /// Writes a value, which must succeed.
    pub(crate) async fn put(&self, node: &str, name: &str, value: impl Into<Bytes>) {
        let connects = || {
            let peers = self.handle(node).stats().peers;
            peers.iter().map(|peer| peer.connects).sum::<u64>()
        };
        let before = connects();
        let start = Instant::now();

        let outcome = self.write(node, name, value, None).await;
        assert!(
            matches!(outcome, Outcome::Written(_)),
            "{node} {name}: {outcome:?} after {:?} and {} new connections",
            start.elapsed(),
            connects() - before
        );
    }

    /// Deletes a value, which must succeed.
    pub(crate) async fn delete(&self, node: &str, name: &str) {
        let op = WriteOp::Delete { context: None };
        let outcome = self.change(node, name, op, None).await;
        assert!(
            matches!(outcome, Outcome::Written(_)),
            "{node} {name}: {outcome:?}"
        );
    }

    /// Reads a value, which must succeed.
    pub(crate) async fn get(
        &self,
        node: &str,
        name: &str,
        consistency: Consistency,
    ) -> Option<Bytes> {
        let read = Operation::Read {
            key: Bytes::copy_from_slice(name.as_bytes()),
            what: ReadWhat::Value,
        };
        let outcome = self.call(node, read, Some(consistency)).await;
        let Outcome::Read(Data::Value(value), _) = outcome else {
            panic!("{node} {name}: {outcome:?}");
        };
        value.live.into_iter().next().map(|entry| entry.value)
    }

    /// Waits until a node reads this value.
    pub(crate) async fn seen(&self, node: &str, name: &str, value: Option<&'static str>) {
        let value = value.map(Bytes::from);
        until(&format!("{node} sees {name}"), async || {
            self.get(node, name, Consistency::Regional).await == value
        })
        .await;
    }

    /// Waits until all replicas of each partition have equal digests, and some partition has data.
    pub(crate) async fn equal(&self) {
        until("equal digests", async || {
            let mut roots: BTreeMap<_, BTreeSet<u128>> = BTreeMap::new();
            let handles: Vec<Handle> = self.nodes.values().map(RunningNode::handle).collect();
            for digest in join_all(handles.iter().map(Handle::digests)).await {
                for digest in digest.iter() {
                    roots
                        .entry(digest.partition)
                        .or_default()
                        .insert(digest.root);
                }
            }
            let is_empty = roots.values().all(|roots| roots.contains(&0));
            !is_empty && roots.values().all(|roots| roots.len() == 1)
        })
        .await;
    }

    pub(crate) fn is_connected(&self, node: &str, other: &str) -> bool {
        let other = NodeId::of(other);
        let peers = self.handle(node).stats().peers;
        peers
            .iter()
            .any(|peer| peer.peer == other && peer.is_connected)
    }
}
