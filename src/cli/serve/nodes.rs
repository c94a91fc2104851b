//! Starts and stops nodes in this process. `dev` starts all nodes of a topology, `serve` one.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;

use sterna_command::{CommandError, Result};
use sterna_core::{Duration, RegionId};
use sterna_net::wan::{LinkView, Wan};
use sterna_net::{Identity, bind, direct};
use sterna_placement::membership::Roster;
use sterna_placement::{NodeDescriptor, Region, Revision, Topology};
use sterna_server::Endpoints;
use sterna_server::http::{LinkControl, Options};
use sterna_server::node::{Handle, RunningNode, StartMode, StartOptions, Tasks, stored_revision};
use sterna_storage::{CacheSize, DataDir};
use tokio::net::{TcpListener, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::emulated_links::EmulatedLinks;

/// Time between two checks whether the nodes are ready.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Pause between two attempts to find the region of an unknown address.
const RESOLVE_PAUSE: Duration = Duration::from_secs(5);

/// The port of a stopped node is free after this time.
const RELEASED_WITHIN: Duration = Duration::from_secs(10);

/// What a node needs beside its entry in the topology.
#[derive(Debug)]
pub(crate) struct NodeOptions<'a> {
    pub(crate) topology: &'a Arc<Topology>,
    pub(crate) revision: &'a Revision,
    /// See [`StartOptions::file`].
    pub(crate) file: &'a Arc<Topology>,
    /// See `dev --port-offset`.
    pub(crate) port_offset: u16,
    pub(crate) data: DataDir,
    pub(crate) cache: CacheSize,
    pub(crate) mode: StartMode,
    /// See [`StartOptions::roster`].
    pub(crate) roster: Roster,
    pub(crate) identity: Identity,
    /// The options of the servers. [`start`] fills in `links`.
    pub(crate) server: Options,
    /// Emulated links between regions; `None` uses the real network.
    pub(crate) wan: Option<&'a Wan>,
}

/// Locks a data directory. Call this before reading anything in it.
pub(crate) fn lock(data: &Path) -> Result<DataDir> {
    DataDir::lock(data)
        .map_err(|error| CommandError::usage(format!("open {}: {error}", data.display())))
}

/// Reads the newest topology that a node knew when it stopped.
pub(crate) fn read_revision(data: &Path) -> Result<Option<Revision>> {
    stored_revision(data).map_err(CommandError::file("read the topology in", data))
}

/// Starts a node and its servers.
pub(crate) async fn start(
    region: &Region,
    node: &NodeDescriptor,
    options: NodeOptions<'_>,
) -> Result<RunningNode> {
    let topology = options.topology;
    let listen_error = |address: &str| {
        let (node, address) = (node.name.clone(), address.to_owned());
        move |source| CommandError::Listen {
            node,
            address,
            source,
        }
    };
    let listen = async |address: &str| {
        let listener = TcpListener::bind(address).await;
        listener.map_err(listen_error(address))
    };
    let listen_if_set = async |address: Option<&str>| match address {
        Some(address) => listen(address).await.map(Some),
        None => Ok(None),
    };
    let endpoints = Endpoints {
        http: listen(node.http_listen()).await?,
        redis: listen_if_set(node.redis_listen()).await?,
        redis_cluster: listen_if_set(node.redis_cluster_listen()).await?,
    };

    let socket = resolve(node.peer_listen()).and_then(|address| {
        let udp = bind(address)?;
        match options.wan {
            Some(wan) => wan.socket(udp, region.id),
            None => direct(udp),
        }
    });
    let start = StartOptions {
        topology: Arc::clone(topology),
        revision: options.revision.clone(),
        file: Arc::clone(options.file),
        port_offset: options.port_offset,
        node: node.id,
        data: options.data,
        cache: options.cache,
        mode: options.mode,
        roster: options.roster,
        identity: options.identity,
        socket: socket.map_err(listen_error(node.peer_listen()))?,
        patience: StartOptions::detect_patience(),
    };
    let started = RunningNode::start(start).await;
    let running =
        started.map_err(|error| CommandError::other(format!("start node {}", node.name), error))?;
    let links = options.wan.map(|wan| {
        let (node, wan) = (running.handle(), wan.clone());
        let following = follow(node.clone(), wan.clone(), running.tasks().stopping());
        running.tasks().spawn(following);
        Arc::new(EmulatedLinks { node, wan }) as Arc<dyn LinkControl>
    });
    let options = Options {
        links,
        ..options.server
    };
    endpoints
        .serve(&running, options)
        .map_err(|error| CommandError::other("register metrics", error))?;
    Ok(running)
}

/// Waits until the port of a stopped node is free. QUIC keeps it for a moment, to tell the peers.
pub(crate) async fn await_free_port(address: &str) {
    let began = Instant::now();
    while UdpSocket::bind(address).await.is_err() && began.elapsed() < RELEASED_WITHIN {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub(crate) fn resolve(address: &str) -> io::Result<SocketAddr> {
    let first = address.to_socket_addrs()?.next();
    first.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the name has no address"))
}

/// Maps each peer address to its region. Blocks on name resolution.
fn regions_by_address(topology: &Topology) -> BTreeMap<SocketAddr, RegionId> {
    let regions = topology.regions.iter();
    let nodes = regions.flat_map(|region| region.nodes.iter().map(|node| (region.id, node)));
    let addresses = nodes.flat_map(|(region, node)| {
        let addresses = node.peer.to_socket_addrs().into_iter().flatten();
        addresses.map(move |address| (address, region))
    });
    addresses.collect()
}

/// Emulates the links of a topology.
pub(crate) fn emulate_links(topology: &Topology, seed: u64) -> Wan {
    let wan = Wan::new(seed);
    add_links(&wan, topology);
    wan
}

/// Adds the links that `wan` lacks; existing ones keep the changes of `sterna link`. Blocks on name resolution.
fn add_links(wan: &Wan, topology: &Topology) {
    wan.set_addresses(regions_by_address(topology));
    let known = wan.links();
    for link in &topology.links {
        let (a, b) = link.between;
        let is_link = |known: &LinkView| known.between == (a, b) || known.between == (b, a);
        if !known.iter().any(is_link) {
            wan.set(a, b, link.shape);
        }
    }
}

/// Adds the links of new regions when the topology changes, and follows nodes whose names get other addresses.
async fn follow(node: Handle, wan: Wan, stop: CancellationToken) {
    let mut revisions = node.revisions();
    loop {
        let moved = async {
            tokio::time::sleep(RESOLVE_PAUSE).await;
            wan.unknown_address().await;
        };
        tokio::select! {
            () = stop.cancelled() => return,
            Ok(()) = revisions.changed() => {}
            () = moved => {}
        }
        let (wan, topology) = (wan.clone(), node.topology());
        Tasks::blocking(move || add_links(&wan, &topology)).await;
    }
}

/// Prints the greeting, and `ready` when all nodes are ready. Then runs `view` until `stop`, and stops the nodes.
pub(crate) async fn run(
    out: &mut dyn Write,
    mut nodes: Vec<RunningNode>,
    greeting: &str,
    stop: impl Future<Output = ()>,
    view: impl AsyncFnOnce(&mut dyn Write, &mut Vec<RunningNode>) -> Result<()>,
) -> Result<()> {
    let printed = async {
        writeln!(out, "{greeting}")?;
        out.flush()?;
        // A process with several nodes is the whole cluster, so it can also wait for its strong keyspaces.
        let is_ready = |node: &RunningNode| {
            let handle = node.handle();
            handle.is_ready() && (nodes.len() == 1 || handle.view().strong_unavailable == 0)
        };
        while !nodes.iter().all(is_ready) {
            tokio::time::sleep(CHECK_EVERY).await;
        }
        writeln!(out, "ready")?;
        out.flush()?;
        view(out, &mut nodes).await
    };
    // Nodes also stop properly if the output fails.
    let printed = tokio::select! {
        result = printed => result,
        () = stop => Ok(()),
    };
    let printed = printed.and_then(|()| {
        writeln!(out, "stopping: finishing what is in flight")?;
        Ok(())
    });
    let mut stops = JoinSet::new();
    for node in nodes {
        stops.spawn(node.stop());
    }
    stops.join_all().await;
    printed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topology_of_a_later_release_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        assert!(read_revision(data).unwrap().is_none());
        let revision = Revision::first("local.toml", include_str!("../../../regions/local.toml"));
        let known = serde_json::to_string(&revision.unwrap()).unwrap();
        let read = |text: String| {
            std::fs::write(data.join("topology.json"), text).unwrap();
            read_revision(data).map_err(|error| error.to_string())
        };
        assert!(read(known.clone()).unwrap().is_some());
        let field = known.replacen('{', "{\"sharding\":2,", 1);
        let option = known.replacen("partitions =", "sharding = 2\\npartitions =", 1);
        for newer in [field, option] {
            let error = read(newer).unwrap_err();
            assert!(
                error.contains("later release") && error.contains("sharding"),
                "{error}"
            );
        }
        let error = read(known.split_at(40).0.to_owned()).unwrap_err();
        assert!(!error.contains("later release"), "{error}");
    }
}
