//! `sterna dev`: a development cluster in one process.

mod live;
mod load;
mod nodes;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;

use clap::Args;
use sterna_command::signals::stop_signal;
use sterna_command::text_file::read_text;
use sterna_command::{CommandError, Exit, Result};
use sterna_core::{CLUSTER_VERSION, Eviction};
use sterna_net::make_ca;
use sterna_placement::{MergePolicy, NodeDescriptor, Revision, Topology};
use sterna_server::api::Connections;
use sterna_server::console::Playground;
use sterna_server::http::DYNAMODB_PATH;
use sterna_server::node::{RunningNode, StartMode};

use crate::cli::cert::{cannot_certify, now};
use crate::cli::serve::file_limit::FileLimit;
use crate::cli::serve::nodes::{emulate_links, lock, read_revision, run};
use crate::cli::serve::web_pages::WebPages;
use live::watch;
use nodes::DevCluster;

/// Name and text of the topology file that is used if none is given.
const DEFAULT_TOPOLOGY: (&str, &str) = (
    "regions/local.toml",
    include_str!("../../../regions/local.toml"),
);

/// Start a whole cluster in this process, for development.
///
/// Disks, QUIC and TLS are real, and the distance between the regions is emulated. It first prints the address of the
/// console, where you can cut links and stop nodes. Stop it with Ctrl-C. At the next start it finds its data again.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  sterna dev
  sterna dev --topology regions/single.toml --data /tmp/sterna
  sterna dev --port-offset 10000 --data /tmp/second     (a second cluster: 17101 instead of 7101)
  curl -X PUT --data-binary hello http://127.0.0.1:7101/v1/kv/default/greeting
  sterna link cut us-east eu-west     (in another terminal)")]
pub(super) struct DevArgs {
    /// The topology file [default: regions/local.toml, or three built-in regions if there is no such file]
    #[arg(long, value_name = "FILE")]
    topology: Option<PathBuf>,
    /// The directory for the data of all nodes [default: data/CLUSTER]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Add this number to all ports of the topology file
    #[arg(long, default_value_t = 0, value_name = "N")]
    port_offset: u16,
    /// Go on without data that is damaged or lost
    #[arg(long)]
    start_empty: bool,
    /// Seed for the random packet loss of emulated links
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    web_pages: WebPages,
    /// Print a new table every 10 seconds instead of updating one in place
    #[arg(long)]
    plain: bool,
}

impl DevArgs {
    pub(super) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let (name, text) =
            read_or_default(self.topology.as_deref(), Path::new(DEFAULT_TOPOLOGY.0))?;
        let first = Revision::first(&name, &text)?;
        let cluster = first.topology()?.cluster;
        let default = || Path::new("data").join(&cluster);
        let data = self.data.clone().unwrap_or_else(default);
        let directory = lock(&data)?;
        let revision = match newest(&data)? {
            // All nodes are in this process, so they need not ask each other whether the cluster is new.
            None if !has_nodes(&data).map_err(CommandError::file("read", &data))? => {
                first.with_version(CLUSTER_VERSION)
            }
            stored => first.or_stored(stored)?,
        };
        let file = Arc::new(Topology::parse(&name, &text)?);
        let topology = self.topology_of(&revision, &file)?;
        if let Some(node) = topology.nodes().next() {
            writeln!(out, "console: http://{}/ui", node.http)?;
        }
        if revision.epoch > 0 && !revision.has_same_topology(&file) {
            writeln!(
                out,
                "using the topology that the cluster has stored, which differs from {name}: see `sterna topology plan --help`"
            )?;
        }
        let mut stop = pin!(stop_signal()?);
        let files = FileLimit::reserve(topology.nodes().count())?;
        if files.is_scarce() {
            writeln!(out, "{files}")?;
        }
        let (playground, commands) = Playground::new();
        let playground = Arc::new(playground);
        let mut cluster = DevCluster {
            ca: make_ca(now(), &topology.cluster).map_err(cannot_certify)?,
            wan: emulate_links(&topology, self.seed),
            connections: Connections::new(files.connections()),
            allowed_hosts: self.web_pages.hosts(),
            file,
            port_offset: self.port_offset,
            mode: if self.start_empty {
                StartMode::MayStartEmpty
            } else {
                StartMode::Normal
            },
            data: directory,
            playground: Arc::clone(&playground),
            stopped: BTreeMap::new(),
        };
        let mut nodes = Vec::new();
        tokio::select! {
            started = cluster.follow(&topology, &revision, &mut nodes) => started?,
            () = &mut stop => {
                writeln!(out, "stopped; the data is in {}", data.display())?;
                return Ok(Exit::Success);
            }
        }
        let greeting = greeting(&topology, &data);
        let view = async |out: &mut dyn Write, nodes: &mut Vec<RunningNode>| {
            tokio::select! {
                ended = watch(out, &mut cluster, nodes, commands, self.plain) => ended,
                () = load::run(&playground) => Ok(()),
            }
        };
        run(out, nodes, &greeting, stop, view).await?;
        writeln!(out, "stopped; the data is in {}", data.display())?;
        Ok(Exit::Success)
    }

    fn topology_of(&self, revision: &Revision, file: &Topology) -> Result<Arc<Topology>> {
        let mut topology = revision.topology()?;
        for node in file.nodes() {
            topology.take_addresses(node.id, file);
        }
        topology.move_ports(self.port_offset);
        Ok(Arc::new(topology))
    }
}

/// Whether a data directory has the stores of any nodes.
fn has_nodes(data: &Path) -> io::Result<bool> {
    for entry in std::fs::read_dir(data)? {
        if entry?.path().join("tail").exists() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The newest topology that any node has stored.
fn newest(data: &Path) -> Result<Option<Revision>> {
    let mut found: Option<Revision> = None;
    for entry in std::fs::read_dir(data).map_err(CommandError::file("read", data))? {
        let path = entry.map_err(CommandError::file("read", data))?.path();
        // Other files may lie beside the nodes' directories.
        if !path.is_dir() {
            continue;
        }
        let stored = read_revision(&path)?;
        if let Some(stored) = stored
            && found
                .as_ref()
                .is_none_or(|found| found.epoch < stored.epoch)
        {
            found = Some(stored);
        }
    }
    Ok(found)
}

/// Reads the given file, or `default` if it exists, or the built-in topology. Returns its name and text.
fn read_or_default(file: Option<&Path>, default: &Path) -> Result<(String, String)> {
    match file {
        Some(file) => Ok((file.display().to_string(), read_text(file)?)),
        None if default.exists() => Ok((default.display().to_string(), read_text(default)?)),
        None => Ok((DEFAULT_TOPOLOGY.0.to_owned(), DEFAULT_TOPOLOGY.1.to_owned())),
    }
}

/// Names the data directory, and a command to try for each region.
fn greeting(topology: &Topology, data: &Path) -> String {
    let (tables, others): (Vec<_>, Vec<_>) = topology
        .keyspaces
        .iter()
        .partition(|it| it.merge == MergePolicy::Tables);
    let keyspace = others
        .first()
        .map_or("default", |keyspace| keyspace.name.as_str());
    let mut text = format!("cluster {}: data in {}", topology.cluster, data.display());
    let mut option = "-X PUT --data-binary hello ";
    for region in &topology.regions {
        if let Some(node) = region.nodes.first() {
            let (name, http) = (&region.name, &node.http);
            let line =
                format!("\n  {name:<14} curl {option}http://{http}/v1/kv/{keyspace}/greeting");
            text += &line;
            if let Some((_, port)) = node.redis.as_ref().and_then(|at| at.rsplit_once(':')) {
                text += &format!("\n  {:<14} redis-cli -p {port}", "");
            }
            option = "";
        }
    }
    for (label, command) in redis_examples(topology) {
        text += &format!("\n  {label:<14} {command}");
    }
    if let Some((keyspace, node)) = tables.first().zip(topology.nodes().next()) {
        let url = format!("http://{}{DYNAMODB_PATH}{}", node.http, keyspace.name);
        text += &format!(
            "\n  {:<14} aws dynamodb list-tables --endpoint-url {url} --region x --no-sign-request",
            "tables"
        );
    }
    text
}

/// Commands for the Redis keyspaces that a client gets only by their names, each with a label.
fn redis_examples(topology: &Topology) -> Vec<(&'static str, String)> {
    let port = |address: fn(&NodeDescriptor) -> &Option<String>| {
        let mut nodes = topology.nodes();
        nodes.find_map(|node| Some(address(node).as_ref()?.rsplit_once(':')?.1))
    };
    let (ordinary, cluster) = (port(|node| &node.redis), port(|node| &node.redis_cluster));
    let keyspaces = || (topology.keyspaces.iter()).filter(|it| it.merge == MergePolicy::Redis);
    let strong = keyspaces().find(|it| it.is_strong);
    let cache = keyspaces().find(|it| it.capacity.is_some_and(|it| it.eviction != Eviction::Never));
    let examples = [
        (
            "a global lock",
            strong,
            "-p",
            ordinary,
            "SET lock me NX EX 30",
        ),
        ("a cache", cache, "-p", ordinary, "MSET a 1 b 2"),
        ("Redis Cluster", cache, "-c -p", cluster, "GET a"),
    ];
    let examples = examples
        .into_iter()
        .filter_map(|(label, keyspace, options, port, command)| {
            let login = format!("--user {} --pass x --no-auth-warning", keyspace?.name);
            Some((
                label,
                format!("redis-cli {options} {} {login} {command}", port?),
            ))
        });
    examples.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_no_file_is_the_usual_cluster_starts() {
        let nowhere = Path::new("no/such.toml");
        let (name, text) = read_or_default(None, nowhere).unwrap();
        let topology = Topology::parse(&name, &text).unwrap();
        assert_eq!(topology.regions.len(), 3);
        let error = read_or_default(Some(nowhere), nowhere).unwrap_err();
        assert!(error.to_string().contains("read no/such.toml"), "{error}");
    }

    #[test]
    fn the_greeting_shows_how_to_reach_each_redis_keyspace() {
        let topology = Topology::parse(DEFAULT_TOPOLOGY.0, DEFAULT_TOPOLOGY.1).unwrap();
        let text = greeting(&topology, Path::new("data"));
        for wanted in [
            "-p 7111 --user strong --pass x",
            "-p 7111 --user cache --pass x",
            "-c -p 7161 --user cache --pass x",
        ] {
            assert!(text.contains(wanted), "{text}");
        }
    }

    /// Scripts have chosen their offsets before there were these ports.
    #[test]
    fn the_ports_for_redis_cluster_rule_out_no_small_offset() {
        let topology = Topology::parse(DEFAULT_TOPOLOGY.0, DEFAULT_TOPOLOGY.1).unwrap();
        let port = |address: &String| address.rsplit_once(':').unwrap().1.parse::<u16>().unwrap();
        let others = (topology.nodes())
            .flat_map(|node| [&node.http, &node.peer].into_iter().chain(&node.redis));
        let others = Vec::from_iter(others.map(port));
        let cluster = topology.nodes().flat_map(|node| &node.redis_cluster);
        let all = Vec::from_iter(cluster.map(port).chain(others.iter().copied()));
        for offset in (1..255).chain(265..2_000) {
            let collides =
                |ports: &[u16]| ports.iter().any(|port| ports.contains(&(port + offset)));
            assert_eq!(collides(&all), collides(&others), "{offset}");
        }
    }

    #[test]
    fn files_beside_the_nodes_are_ignored() {
        let data = tempfile::tempdir().unwrap();
        std::fs::write(data.path().join("log"), "").unwrap();
        assert!(newest(data.path()).unwrap().is_none());
    }
}
