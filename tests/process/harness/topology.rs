//! Topology files for tests, with free ports of this machine.

use std::fmt::Write as _;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::net::TcpSocket;

/// The keyspace of all topologies.
pub(crate) const KEYSPACE: &str = "default";
/// The entry of an ordinary keyspace for Redis clients.
pub(crate) const REDIS_KEYSPACE: &str = "[[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\n";

/// Regions compare their data often, so that tests are fast.
const LIMITS: &str = "reconcile_every_ms = 500\n";

static NEXT: AtomicU32 = AtomicU32::new(0);

/// A port that is free for TCP and UDP. The system does not use ports of this range for outgoing connections, so it stays
/// free while a node restarts. The tests that type the manual, and that of the console, have fixed ports outside of it.
pub(crate) fn free_port() -> u16 {
    let start = std::process::id().wrapping_mul(211);
    loop {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = u16::try_from(10_000 + start.wrapping_add(step) % 20_000).unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        // This socket does not listen, so the port stays free even if a child process has inherited a copy.
        let tcp = TcpSocket::new_v4().unwrap();
        tcp.set_reuseaddr(true).unwrap();
        if tcp.bind(address).is_ok() && UdpSocket::bind(address).is_ok() {
            return port;
        }
    }
}

/// A topology file. `regions` has the name of each region and its number of nodes, which are named `<region>-1` and so on.
pub(crate) fn topology(cluster: &str, regions: &[(&str, usize)]) -> String {
    topology_with(cluster, regions, "", "")
}

/// A [`topology`] with `limits` added to the section `[limits]`, and `more` to the end of the file.
pub(crate) fn topology_with(
    cluster: &str,
    regions: &[(&str, usize)],
    limits: &str,
    more: &str,
) -> String {
    let mut text =
        format!("cluster = \"{cluster}\"\npartitions = 4\n\n[limits]\n{LIMITS}{limits}\n");
    for (region, nodes) in regions {
        write!(text, "[[region]]\nname = \"{region}\"\n\n").unwrap();
        text.extend((1..=*nodes).map(|number| node_entry(region, number)));
    }
    let replication = regions
        .iter()
        .map(|(_, nodes)| *nodes)
        .min()
        .map_or(1, |nodes| if nodes < 3 { 1 } else { 3 });
    write!(
        text,
        "[[keyspace]]\nname = \"{KEYSPACE}\"\nmerge = \"lww\"\nreplication = {replication}\n\n"
    )
    .unwrap();
    for (index, (a, _)) in regions.iter().enumerate() {
        for (b, _) in &regions[index + 1..] {
            text += &link_entry(a, b);
        }
    }
    text + more
}

/// The entry of the node `<region>-<number>`.
pub(crate) fn node_entry(region: &str, number: usize) -> String {
    let entry = format!("[[region.node]]\nid = \"{region}-{number}\"\nzone = \"{number}\"\n\n");
    with_ports(&entry, &["http", "peer"])
}

/// The entry of the link between two regions.
pub(crate) fn link_entry(a: &str, b: &str) -> String {
    format!("[[link]]\nbetween = [\"{a}\", \"{b}\"]\nrtt_ms = 4\n\n")
}

/// Gives each node of a topology file a free address for each of these fields, such as `redis`.
pub(crate) fn with_ports(text: &str, fields: &[&str]) -> String {
    let mut result = String::new();
    for line in text.split_inclusive('\n') {
        result += line;
        for field in fields.iter().filter(|_| line.starts_with("zone = ")) {
            writeln!(result, "{field} = \"127.0.0.1:{}\"", free_port()).unwrap();
        }
    }
    result
}

/// A topology file without a node, or without a region, its nodes, and the links and keyspaces that name it.
pub(crate) fn without(text: &str, name: &str) -> String {
    let names = [format!("\"{name}\""), format!("\"{name}-")];
    let mut tables: Vec<&str> = text.split("[[").collect();
    tables.retain(|table| !names.iter().any(|name| table.contains(name)));
    tables.join("[[")
}

/// `regions/local.toml` with fewer partitions. A debug build on a busy machine cannot keep up with all those of nine nodes.
pub(crate) fn local_topology() -> String {
    let text = include_str!("../../../regions/local.toml");
    text.replace("partitions = 16", "partitions = 2")
}
