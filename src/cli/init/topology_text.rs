//! Gives new nodes their names, zones and ports, and adds them to the text of a topology file. What is there stays as it is.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::Deserialize;
use sterna_command::{CommandError, Result};
use sterna_placement::{NodeDescriptor, Topology};
use toml::{Spanned, Value};

use super::hosts::RegionHosts;
use crate::cli::cert::{host_of, is_loopback};

/// The ports of the first node on a host. Each further one takes the next that are free.
const PORTS: [(&str, u16); 4] = [
    ("http", 7101),
    ("peer", 7151),
    ("redis", 7111),
    ("redis_cluster", 7161),
];

const KEYSPACES: &str = r#"
# Of concurrent writes, the last one wins.
[[keyspace]]
name = "default"
merge = "lww"

# Concurrent writes are all kept.
[[keyspace]]
name = "siblings"
merge = "siblings"

# For Redis clients.
[[keyspace]]
name = "redis"
merge = "redis"

# For clients of DynamoDB.
[[keyspace]]
name = "tables"
merge = "tables"
"#;

/// The default of `replication` in a strong keyspace.
const STRONG_REPLICATION: usize = 3;
/// With that default, more regions would exceed the replicas that a strong partition may have. The others can use it all the same.
const STRONG_REGIONS_MAX: usize = 5;

/// The operator's choices for the addresses of new nodes.
pub(super) struct Addressing {
    pub(super) listen: Option<IpAddr>,
    pub(super) port_offset: Option<u16>,
}

/// A node that is not yet in the file.
pub(super) struct NewNode {
    region: String,
    name: String,
    zone: String,
    host: String,
    private_host: Option<String>,
    /// In the order of [`PORTS`]. The port for Redis Cluster may be missing.
    ports: Vec<u16>,
    listen: Option<IpAddr>,
}

/// The positions of the values of all nodes in a file.
#[derive(Deserialize)]
struct FileSpans {
    #[serde(default)]
    region: Vec<RegionSpans>,
}

#[derive(Deserialize)]
struct RegionSpans {
    name: String,
    node: Vec<BTreeMap<String, Spanned<Value>>>,
}

/// The beginning of a new topology file, before the regions.
pub(super) fn head(cluster: &str, partitions: u16, regions: &[RegionHosts]) -> String {
    let strong = strong_keyspace(regions);

    format!(
        "# After an edit, `sterna topology apply` changes the running cluster, and `sterna init --add` updates the folders in nodes/.\n\
         cluster = {}\npartitions = {partitions}\n\
         # After this time, a spare node gets the replicas of a dead one. 0 turns that off: see docs/healing.md.\n\
         # out_after_s = \"10m\"\n{KEYSPACES}{strong}",
        Value::from(cluster)
    )
}

/// A strong keyspace in the first regions. Each gets equally many replicas, because none may decide alone.
fn strong_keyspace(regions: &[RegionHosts]) -> String {
    let regions = regions.iter().take(STRONG_REGIONS_MAX);
    let names = Vec::from_iter(regions.clone().map(|it| it.name.as_str()));
    let has_several = names.len() > 1;

    let mut text = format!(
        "\n# For locks, queues and unique ids: its regions agree on each write, and the first one leads. Redis clients log in as the user `strong`.\n\
         [[keyspace]]\nname = \"strong\"\nmerge = \"redis\"\nstrong = true\nregions = {}\nconfined = false\n",
        Value::from(names)
    );

    // Stating the number keeps the regions equal when one of them gains a node.
    let fewest = regions.map(|it| it.hosts.len()).min().unwrap_or_default();
    if has_several && fewest < STRONG_REPLICATION {
        text = format!("{text}replication = {fewest}\n");
    }
    text
}

/// Adds nodes to a file, and checks the result.
pub(super) fn with_nodes(mut text: String, nodes: &[NewNode]) -> Result<(String, Topology)> {
    for node in nodes {
        if !text.ends_with('\n') {
            text.push('\n');
        }
        insert(&mut text, node).ok_or_else(|| {
            CommandError::usage(
                "topology.toml has its regions or nodes in inline tables: add the new nodes to it by hand, then run \
                 `sterna init --add` without --region",
            )
        })?;
    }
    // Omit the line number: it refers to a file that is never written.
    let topology = Topology::parse("", &text).map_err(|error| {
        CommandError::usage(format!("the topology would be wrong: {}", error.message))
    })?;
    Ok((text, topology))
}

/// The port of a `host:port`.
pub(super) fn port_of(address: &str) -> u16 {
    let port = address.rsplit(':').next().unwrap_or_default();
    port.parse().unwrap_or_default()
}

/// Puts an IPv6 address in brackets, so that a port can follow.
pub(super) fn bracketed(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    }
}

impl Addressing {
    /// One node for each host. A new node does not get a name that `was_used`, so that it is not taken for a removed one.
    pub(super) fn new_nodes(
        &self,
        before: Option<&Topology>,
        regions: &[RegionHosts],
        was_used: impl Fn(&str) -> bool,
    ) -> Result<Vec<NewNode>> {
        let old: Vec<&NodeDescriptor> = before.into_iter().flat_map(Topology::nodes).collect();
        let old_offset = (old.first()).map(|node| port_of(&node.http).saturating_sub(PORTS[0].1));
        let offset = self.port_offset.or(old_offset).unwrap_or(0);
        // A cluster without ports for Redis Cluster may have a cluster version that does not allow them.
        let lacks_cluster_port =
            before.is_some() && old.iter().all(|node| node.redis_cluster.is_none());
        let port_count = PORTS.len() - usize::from(lacks_cluster_port);
        let addresses = old.iter().flat_map(|node| {
            let redis = node.redis.iter().chain(&node.redis_cluster);
            [&node.http, &node.peer].into_iter().chain(redis)
        });
        let mut taken: BTreeSet<(String, u16)> = addresses
            .map(|address| (host_of(address).to_ascii_lowercase(), port_of(address)))
            .collect();
        let mut names: BTreeSet<String> = old.iter().map(|node| node.name.clone()).collect();
        let mut zones: BTreeMap<&str, String> = (old.iter())
            .map(|node| (host_of(&node.peer), node.zone.clone()))
            .collect();
        let hosts = regions.iter().flat_map(|region| &region.hosts);
        let hosts = hosts.flat_map(|host| host.private.iter().chain([&host.name]));
        let all_hosts = zones.keys().copied().chain(hosts.map(String::as_str));
        let families: BTreeSet<bool> = all_hosts.map(|host| host.contains(':')).collect();

        let mut nodes = Vec::new();
        for region in regions {
            for host in &region.hosts {
                let name = (1..=u32::MAX)
                    .map(|number| format!("{}-{number}", region.name))
                    .find(|name| !names.contains(name) && !was_used(name))
                    .unwrap_or_default();
                names.insert(name.clone());
                let ports = free_ports(&host.name, offset, port_count, &taken)?;
                taken.extend(ports.iter().map(|port| (host.name.clone(), *port)));
                let host_zone = (zones.entry(&host.name))
                    .or_insert_with(|| host.zone.as_ref().unwrap_or(&name).clone());
                let default_listen = if is_loopback(&host.name) && host.private.is_none() {
                    None
                } else if families.len() > 1 {
                    // Only a socket on `[::]` reaches both IPv4 and IPv6.
                    Some(Ipv6Addr::UNSPECIFIED.into())
                } else if let Some(private) = &host.private {
                    Some(if private.contains(':') {
                        Ipv6Addr::UNSPECIFIED.into()
                    } else {
                        Ipv4Addr::UNSPECIFIED.into()
                    })
                } else {
                    // On the host itself, its name often stands for a loopback address.
                    let is_name = host.name.parse::<IpAddr>().is_err();
                    is_name.then_some(Ipv4Addr::UNSPECIFIED.into())
                };
                nodes.push(NewNode {
                    region: region.name.clone(),
                    name,
                    zone: host.zone.as_ref().unwrap_or(host_zone).clone(),
                    host: host.name.clone(),
                    private_host: host.private.clone(),
                    ports,
                    listen: self.listen.or(default_listen),
                });
            }
        }
        Ok(nodes)
    }
}

/// The first `count` of [`PORTS`], with the lowest offset from `offset` on at which all are free.
fn free_ports(
    host: &str,
    offset: u16,
    count: usize,
    taken: &BTreeSet<(String, u16)>,
) -> Result<Vec<u16>> {
    let highest = PORTS.iter().map(|(_, port)| *port).max().unwrap_or(0);
    let is_free = |port: &u16| !taken.contains(&(host.to_owned(), *port));
    (offset..=u16::MAX - highest)
        .map(|offset| Vec::from_iter(PORTS.iter().take(count).map(|(_, port)| port + offset)))
        .find(|ports| ports.iter().all(is_free))
        .ok_or_else(|| {
            CommandError::usage(format!(
                "a port on {host} would be above 65535: use a smaller --port-offset"
            ))
        })
}

/// Puts a node below the last one of its region, or with a new region at the end. `None` if that is no valid TOML.
fn insert(text: &mut String, node: &NewNode) -> Option<()> {
    let spans: FileSpans = toml::from_str(text).ok()?;
    match (spans.region.iter()).find(|region| region.name == node.region) {
        Some(region) => {
            let values = region.node.iter().flat_map(BTreeMap::values);
            let last = values.map(|value| value.span().end).max()?;
            // The rest of that line, and the comments right below it, belong to the old node.
            let mut lines = text.get(last..)?.split_inclusive('\n');
            let rest = lines.next()?.len();
            let comments = lines.take_while(|line| line.trim_start().starts_with('#'));
            let end = last + rest + comments.map(str::len).sum::<usize>();
            text.insert_str(end, &node.table());
        }
        None => {
            let name = Value::from(node.region.as_str());
            write!(text, "\n[[region]]\nname = {name}\n{}", node.table()).ok()?;
        }
    }
    toml::from_str::<FileSpans>(text).ok().map(drop)
}

impl NewNode {
    fn table(&self) -> String {
        let line = |key: &str, value: &str| format!("{key} = {}\n", Value::from(value));
        let mut table = "\n[[region.node]]\n".to_owned();
        table += &line("id", &self.name);
        table += &line("zone", &self.zone);
        let listen = self.listen.map(|ip| (ip.to_string(), "_listen"));
        for (host, suffix) in [(self.host.clone(), "")].into_iter().chain(listen) {
            for ((key, _), port) in PORTS.iter().zip(&self.ports) {
                let address = format!("{}:{port}", bracketed(&host));
                table += &line(&format!("{key}{suffix}"), &address);
            }
        }
        if let (Some(host), [_http, peer, ..]) = (&self.private_host, &*self.ports) {
            table += &line("region_peer", &format!("{}:{peer}", bracketed(host)));
        }
        table
    }
}
