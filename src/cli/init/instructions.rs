//! Tells the operator which ports to open, what to copy where, and what to type next.

use std::collections::BTreeSet;
use std::io::{self, Write};

use sterna_placement::{NodeDescriptor, Topology};

use super::folder::{Changes, Folder, quoted};
use super::topology_text::{bracketed, port_of};
use crate::cli::cert::{host_of, is_loopback};

pub(super) fn for_new_cluster(
    folder: &Folder<'_>,
    topology: &Topology,
    out: &mut dyn Write,
) -> io::Result<()> {
    writeln!(
        out,
        "Wrote cluster {} to {}. Keep this directory safe and off the nodes: it has the key of the CA.",
        topology.cluster,
        folder.dir.display()
    )?;
    for small in (topology.regions.iter()).filter(|region| region.nodes.len() < 3) {
        writeln!(
            out,
            "Warning: {} has fewer than three nodes, so it keeps only one copy of each key, and self-healing cannot work there.",
            small.name
        )?;
    }

    let nodes = Vec::from_iter(topology.nodes());
    let check = "On all hosts within a minute, check the machines and the network.";
    start(folder, topology, &nodes, check, out)?;
    if topology.regions.len() > 1 {
        writeln!(
            out,
            "\nThe nodes serve clients when all of them run. To begin with one region alone, start its nodes once with --start-empty."
        )?;
    }

    writeln!(
        out,
        "\nUse the cluster from here. Before the first write, wait until the node that has started last is ready:"
    )?;
    writeln!(out, "  . {}", quoted(&folder.admin_env()))?;
    if let Some(last) = topology.nodes().last() {
        writeln!(out, "  sterna status --endpoint 'https://{}'", last.http)?;
    }
    writeln!(out, "  sterna put greeting hello --consistency all_regions")?;
    if let Some(node) = (topology.regions.last()).and_then(|region| region.nodes.first()) {
        writeln!(
            out,
            "  sterna get greeting --endpoint 'https://{}'",
            node.http
        )?;
    }
    writeln!(
        out,
        "\nApplications, Redis clients and the console need a token:\n  sterna token create --name app --read --write-data"
    )
}

pub(super) fn for_more_nodes(
    folder: &Folder<'_>,
    topology: &Topology,
    Changes { new, certified }: &Changes,
    out: &mut dyn Write,
) -> io::Result<()> {
    let dir = folder.dir.display();
    if !certified.is_empty() {
        writeln!(
            out,
            "Made new certificates for {}: copy the `certs` of their folders to their hosts.",
            certified.join(", ")
        )?;
    }
    if new.is_empty() {
        return writeln!(out, "Updated the folders of all nodes in {dir}.");
    }
    writeln!(out, "Added {} to {dir}.", new.join(", "))?;
    let nodes = topology.nodes().filter(|node| new.contains(&node.name));
    let nodes: Vec<_> = nodes.collect();
    for node in nodes
        .iter()
        .filter(|node| !is_first_on_host(topology, node))
    {
        let (name, host) = (&node.name, host_of(&node.peer));
        writeln!(
            out,
            "Warning: {name} shares {host} with another node. If that is a mistake, delete it from topology.toml."
        )?;
    }

    let check = "On all new hosts within a minute, check the machines and the network. Expect warnings that the running nodes do not \
                 know them yet.";
    start(folder, topology, &nodes, check, out)?;

    writeln!(
        out,
        "\nThen tell the cluster. The other nodes need no new topology file and no restart:\n  . {}\n  sterna topology apply {}",
        quoted(&folder.admin_env()),
        quoted(&folder.topology())
    )
}

/// Prints how to start these nodes. `check` is the sentence that introduces `sterna doctor`.
fn start(
    folder: &Folder<'_>,
    topology: &Topology,
    nodes: &[&NodeDescriptor],
    check: &str,
    out: &mut dyn Write,
) -> io::Result<()> {
    if nodes.iter().any(|node| !is_loopback(host_of(&node.peer))) {
        let peer = ports(nodes.iter().map(|node| &node.peer));
        let http = ports(nodes.iter().map(|node| &node.http));
        let redis = ports(nodes.iter().flat_map(|node| &node.redis));
        writeln!(out, "\nOpen these ports on the hosts:")?;
        writeln!(out, "  UDP {peer} for all other nodes")?;
        writeln!(out, "  TCP {peer} for the nodes of the same region")?;
        writeln!(out, "  TCP {http} for HTTPS clients and the console")?;
        if !redis.is_empty() {
            writeln!(out, "  TCP {redis} for Redis clients")?;
        }
        let cluster = ports(nodes.iter().flat_map(|node| &node.redis_cluster));
        if !cluster.is_empty() {
            writeln!(
                out,
                "  TCP {cluster} for clients of Redis Cluster, if you use them"
            )?;
        }
    }
    // The systemd unit runs one node per host.
    let (with_unit, by_hand): (Vec<&NodeDescriptor>, Vec<_>) = nodes
        .iter()
        .copied()
        .partition(|node| !is_loopback(host_of(&node.peer)) && is_first_on_host(topology, node));
    if !with_unit.is_empty() {
        writeln!(
            out,
            "\nInstall Sterna's package on each host, and copy its folder:"
        )?;
        for node in with_unit {
            let from = quoted(&folder.node(&node.name));
            let to = format!("root@{}:/etc/sterna/", bracketed(host_of(&node.peer)));
            writeln!(out, "  scp -r {from}/* '{to}'")?;
        }
        writeln!(
            out,
            "\n{check} Then start the nodes:\n  sudo sterna doctor\n  sudo systemctl enable --now sterna"
        )?;
    }
    let mut last_host = "";
    for node in by_hand {
        let host = host_of(&node.peer);
        let place = if is_loopback(host) {
            "this machine"
        } else {
            host
        };
        if place != last_host {
            writeln!(out, "\nStart these nodes on {place}, each with its folder:")?;
            last_host = place;
        }
        let files = folder.node(&node.name);
        writeln!(
            out,
            "  sterna serve --secure --node {} --topology {} --certs {} --data {} --roster {} &",
            node.name,
            quoted(&files.join("topology.toml")),
            quoted(&files.join("certs")),
            quoted(&folder.dir.join("data").join(&node.name)),
            quoted(&files.join("roster")),
        )?;
    }
    Ok(())
}

fn is_first_on_host(topology: &Topology, node: &NodeDescriptor) -> bool {
    let host = host_of(&node.peer);
    let first = topology.nodes().find(|other| host_of(&other.peer) == host);
    first.is_some_and(|first| first.id == node.id)
}

fn ports<'a>(addresses: impl Iterator<Item = &'a String>) -> String {
    let ports: BTreeSet<u16> = addresses.map(|address| port_of(address)).collect();
    let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
    ports.join(", ")
}
