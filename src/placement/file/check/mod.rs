//! Checks a topology file. The first error is returned with its line and what to do about it.

mod fields;
mod limits;
mod partitions;
mod strong;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::{CLUSTER_VERSION, Consistency, Duration, KeyspaceId, NodeId, RegionId};
use toml::Spanned;

use crate::file::defaults::{KeyspaceDefaults, out_after_at};
use crate::file::document::without_units;
use crate::file::location::Location;
use crate::file::raw::{RawKeyspace, RawLink, RawNode, RawRegion, RawTopology};
use crate::file::topology::{
    Keyspace, Link, LinkShape, Listen, MergePolicy, NodeDescriptor, Region, Topology, TopologyError,
};
use fields::{Source, UniqueNames, host, is_loopback, listen_option};

/// Ten years.
const SECONDS_MAX: i64 = 315_360_000;

/// With a shorter wait, an ordinary restart would begin copies.
const OUT_AFTER_S_MIN: i64 = 10;
const OUT_AFTER_S_MAX: i64 = 7 * 24 * 3_600;
/// Even a small purge takes a part of a minute.
const PURGE_EVERY_S_MIN: i64 = 60;
const PURGE_EVERY_S_MAX: i64 = 365 * 24 * 3_600;

impl Topology {
    /// Parses and checks the text of a topology file. `file` is its name, for errors.
    ///
    /// # Errors
    /// The first error in the file.
    pub fn parse(file: &str, text: &str) -> Result<Self, TopologyError> {
        let text = &without_units(file, text)?;
        let source = Source { file, text };
        let raw: RawTopology = toml::from_str(text).map_err(|error| source.parse_error(&error))?;
        let cluster = source.name("cluster", &raw.cluster)?;
        let partitions = source.integer("partitions", &raw.partitions, 1, 4096)?;
        let limits = limits::limits(&source, &raw.limits)?;
        let regions = regions(&source, &raw.region)?;
        let keyspaces = keyspaces(&source, &raw.keyspace, &regions)?;
        let links = links(&source, &raw.link, &regions)?;
        let caps = traffic::caps(&source, &raw.cap, &regions)?;
        let stated_out_after = raw.out_after_s.as_ref();
        let stated_out_after = stated_out_after
            .map(|at| out_after(&source, at))
            .transpose()?;
        let purge_every_s = raw.purge_every_s.as_ref();
        let purge_every_s = purge_every_s
            .map(|at| source.integer("purge_every_s", at, PURGE_EVERY_S_MIN, PURGE_EVERY_S_MAX))
            .transpose()?;
        Ok(Self {
            cluster,
            partitions,
            regions,
            keyspaces,
            links,
            caps,
            limits,
            even_placement: raw.even_placement,
            encrypted_volumes: raw.encrypted_volumes,
            out_after: out_after_at(CLUSTER_VERSION, stated_out_after),
            stated_out_after,
            purge_every: purge_every_s.map(Duration::from_secs),
            out: BTreeSet::new(),
            leaving: BTreeSet::new(),
            joining: BTreeSet::new(),
            creating: BTreeSet::new(),
            growth: None,
        })
    }
}

fn out_after(source: &Source<'_>, at: &Spanned<i64>) -> Result<Duration, TopologyError> {
    if *at.get_ref() == 0 {
        return Ok(Duration::ZERO);
    }

    let seconds = source.integer("out_after_s", at, OUT_AFTER_S_MIN, OUT_AFTER_S_MAX);
    seconds.map(Duration::from_secs).map_err(|mut error| {
        error.message += ", or 0 to turn self-healing off";
        error
    })
}

fn regions(source: &Source<'_>, raw: &[Spanned<RawRegion>]) -> Result<Vec<Region>, TopologyError> {
    if raw.is_empty() {
        return Err(source.error(0, "there is no region: add a `[[region]]` with its nodes"));
    }
    let mut names = UniqueNames::new("region");
    let mut nodes = UniqueNames::new("node");
    let mut addresses = BTreeMap::new();
    let mut regions = Vec::with_capacity(raw.len());
    for at in raw {
        let raw = at.get_ref();
        let name = source.name("region", &raw.name)?;
        let id = RegionId::of(&name);
        source.unique(&mut names, id.0, &raw.name)?;
        if raw.node.is_empty() {
            let message = format!("region `{name}` has no nodes: add a `[[region.node]]` below it");
            return Err(source.error_at(at, message));
        }
        let mut members = Vec::with_capacity(raw.node.len());
        // The private networks of two regions may use the same addresses.
        let mut region_peers = BTreeMap::new();
        for raw in &raw.node {
            let mut member = node(source, raw, &mut nodes, &mut addresses)?;
            member.region_peer = region_peer(source, raw, &mut region_peers)?;
            members.push(member);
        }
        let location = raw.location.as_ref().map(|raw| location(source, raw));
        regions.push(Region {
            id,
            name,
            location: location.transpose()?,
            nodes: members,
        });
    }
    let nodes = raw.iter().flat_map(|region| &region.get_ref().node);
    check_loopback(source, &nodes.collect::<Vec<_>>())?;
    Ok(regions)
}

fn location(source: &Source<'_>, raw: &Spanned<Vec<f64>>) -> Result<Location, TopologyError> {
    match *raw.get_ref().as_slice() {
        [latitude, longitude] if latitude.abs() <= 90.0 && longitude.abs() <= 180.0 => Ok(Location { latitude, longitude }),
        _ => Err(source.error_at(
            raw,
            "`location` must be a latitude from -90 to 90 and a longitude from -180 to 180: write it as [50.1, 8.7]",
        )),
    }
}

/// Rejects loopback addresses if the nodes are on several machines.
fn check_loopback(source: &Source<'_>, nodes: &[&RawNode]) -> Result<(), TopologyError> {
    let other_host = |node: &&RawNode| {
        let addresses = [&node.peer, &node.http].map(|at| host(at.get_ref()).to_ascii_lowercase());
        addresses.into_iter().find(|host| !is_loopback(host))
    };
    let machines: BTreeSet<Option<String>> = nodes.iter().map(other_host).collect();
    let Some(other) = machines
        .iter()
        .flatten()
        .next()
        .filter(|_| machines.len() > 1)
    else {
        return Ok(());
    };
    for node in nodes {
        let region_peer = node.region_peer.as_ref().map(|at| ("region_peer", at));
        for (what, at) in [("http", &node.http), ("peer", &node.peer)]
            .into_iter()
            .chain(region_peer)
        {
            if is_loopback(host(at.get_ref())) {
                let message = format!(
                    "`{what}` is `{address}`, which only its own machine can reach, but there are nodes on other machines ({other}): \
                     write the address that they connect to. If the node listens on another one, add `{listen}`",
                    listen = listen_option(what),
                    address = at.get_ref()
                );
                return Err(source.error_at(at, message));
            }
        }
    }
    Ok(())
}

fn node<'a>(
    source: &Source<'_>,
    raw: &'a RawNode,
    nodes: &mut UniqueNames<'a>,
    addresses: &mut BTreeMap<String, usize>,
) -> Result<NodeDescriptor, TopologyError> {
    let name = source.name("node", &raw.id)?;
    let id = NodeId::of(&name);
    source.unique(nodes, id.0, &raw.id)?;
    let zone = source.name("zone", &raw.zone)?;
    let http = source.address("http", &raw.http, addresses)?;
    let peer = source.address("peer", &raw.peer, addresses)?;
    let redis = match &raw.redis {
        Some(at) => Some(source.address("redis", at, addresses)?),
        None => None,
    };
    let redis_cluster = match (&raw.redis_cluster, &raw.redis_cluster_listen) {
        (Some(at), _) => Some(source.address("redis_cluster", at, addresses)?),
        (None, Some(at)) => {
            let message =
                "clients are told where to find this node: add its address as `redis_cluster`";
            return Err(source.error_at(at, message));
        }
        (None, None) => None,
    };
    let listen = Listen {
        http: source.listen("http_listen", raw.http_listen.as_ref())?,
        peer: source.listen("peer_listen", raw.peer_listen.as_ref())?,
        redis: source.listen("redis_listen", raw.redis_listen.as_ref())?,
        redis_cluster: source.listen("redis_cluster_listen", raw.redis_cluster_listen.as_ref())?,
    };
    let weight = match &raw.weight {
        Some(at) => source.integer("weight", at, 1, 1000)?,
        None => 1,
    };
    Ok(NodeDescriptor {
        id,
        name,
        zone,
        http,
        peer,
        region_peer: None,
        redis,
        redis_cluster,
        listen,
        weight,
    })
}

fn region_peer(
    source: &Source<'_>,
    raw: &RawNode,
    addresses: &mut BTreeMap<String, usize>,
) -> Result<Option<String>, TopologyError> {
    let Some(at) = &raw.region_peer else {
        return Ok(None);
    };
    let address = source.address("region_peer", at, addresses)?;
    if raw.peer_listen.is_none() {
        let message = "`peer` and `region_peer` must lead to the same socket: add its address as `peer_listen`, such as \"0.0.0.0:7151\"";
        return Err(source.error_at(at, message));
    }
    Ok(Some(address))
}

fn keyspaces(
    source: &Source<'_>,
    raw: &[Spanned<RawKeyspace>],
    regions: &[Region],
) -> Result<Vec<Keyspace>, TopologyError> {
    if raw.is_empty() {
        return Err(source.error(0, "there is no keyspace: add a `[[keyspace]]`"));
    }
    let mut names = UniqueNames::new("keyspace");
    let mut ids = UniqueNames::new("keyspace");
    let mut keyspaces: Vec<Keyspace> = Vec::with_capacity(raw.len());
    for raw in raw {
        let raw = raw.get_ref();
        let name = source.name("keyspace", &raw.name)?;
        source.unique(&mut names, KeyspaceId::of(&name).0, &raw.name)?;
        let confined = confined(source, raw)?;
        let is_strong = strong::is_strong(source, raw)?;
        let id = if is_strong {
            KeyspaceId::of_strong(&name)
        } else {
            KeyspaceId::of(&name)
        };
        let merge = merge(source, &raw.merge)?;
        let own_partitions = partitions::count(source, raw, merge)?;
        let id = own_partitions.map_or(id, |count| id.with_partitions(count));
        let id = raw
            .generation
            .map_or(id, |generation| id.with_generation(generation));
        match merge {
            MergePolicy::Redis => check_redis(source, raw)?,
            MergePolicy::Tables => check_tables(source, raw)?,
            MergePolicy::Lww | MergePolicy::Siblings => {}
        }
        if merge != MergePolicy::Redis {
            check_without_redis(source, raw)?;
        }
        let mut listed = keyspace_regions(source, raw, regions)?;
        let replication = if is_strong {
            strong::order(raw, &mut listed);
            strong::replication(source, raw, &listed)?
        } else {
            replication(source, raw.replication.as_ref(), &listed)?
        };
        let defaults = defaults(raw, is_strong, &listed);
        let keyspace = Keyspace {
            id,
            name,
            first_id: raw.first_id.map_or(id, KeyspaceId),
            generation: raw.generation,
            merge,
            is_strong,
            regions: listed.iter().map(|region| region.id).collect(),
            closing: Vec::new(),
            joining: Vec::new(),
            confined,
            vacating: Vec::new(),
            replication,
            has_replication: raw.replication.is_some(),
            newest_defaults: defaults.clone(),
            defaults,
            consistency: consistency(source, raw.consistency.as_ref(), is_strong)?,
            own_partitions,
            splits_transactions: raw
                .split_transactions
                .as_ref()
                .is_some_and(|at| *at.get_ref()),
            capacity: partitions::capacity(source, raw, own_partitions)?,
            ttl: seconds(source, "ttl_s", raw.ttl_s.as_ref())?,
            conflicts_kept: seconds(source, "conflicts_kept_s", raw.conflicts_kept_s.as_ref())?,
            whole_sets: raw.whole_sets.as_ref().map(|at| *at.get_ref()),
            priority: traffic::priority(source, raw)?,
            causal: raw.causal.as_ref().map(|at| *at.get_ref()),
            ordered_lists: raw.ordered_lists.as_ref().map(|at| *at.get_ref()),
            refuse_after: refuse_after(source, raw)?,
        };
        partitions::check_ids(source, &mut ids, &keyspace, &raw.name)?;
        if let Some(other) = keyspaces.iter().find(|it| it.first_id == keyspace.first_id) {
            let message = format!(
                "keyspace `{}` has the `first_id` of `{}`: remove that option from the one that you have copied",
                keyspace.name, other.name
            );
            return Err(source.error_at(&raw.name, message));
        }
        keyspaces.push(keyspace);
    }
    Ok(keyspaces)
}

/// Rejects options that Redis clients set for each key, or that would have no effect.
fn check_redis(source: &Source<'_>, raw: &RawKeyspace) -> Result<(), TopologyError> {
    let conflicts = raw.conflicts_kept_s.as_ref().map(Spanned::span);
    let ttl = raw.ttl_s.as_ref().filter(|_| raw.partitions.is_none());
    let options = [
        ("ttl_s", ttl.map(Spanned::span)),
        ("consistency", raw.consistency.as_ref().map(Spanned::span)),
        ("conflicts_kept_s", conflicts),
    ];
    for (name, span) in options {
        if let Some(span) = span {
            let hint = match name {
                "consistency" => ". For locks that hold in all regions, write `strong = true`",
                "ttl_s" => ", or make a new keyspace with `partitions`",
                _ => "",
            };
            let message = format!(
                "`{name}` has no effect in a keyspace for Redis clients: leave it out{hint}"
            );
            return Err(source.error(span.start, message));
        }
    }
    Ok(())
}

/// Rejects the options that concern only Redis commands.
fn check_without_redis(source: &Source<'_>, raw: &RawKeyspace) -> Result<(), TopologyError> {
    if let Some(at) = &raw.ordered_lists {
        let message = "`ordered_lists` has no effect, because only a keyspace for Redis clients has lists: leave it out";
        return Err(source.error_at(at, message));
    }
    if let Some(at) = &raw.refuse_after_s {
        let message = "`refuse_after_s` has no effect, because it limits only how long Redis commands wait: leave it out";
        return Err(source.error_at(at, message));
    }
    Ok(())
}

fn refuse_after(source: &Source<'_>, raw: &RawKeyspace) -> Result<Option<Duration>, TopologyError> {
    let Some(at) = &raw.refuse_after_s else {
        return Ok(None);
    };

    // One search for a leader takes two seconds, and without the option a command waits for 30.
    let seconds = source.integer("refuse_after_s", at, 2, 30)?;
    Ok(Some(Duration::from_secs(seconds)))
}

/// Rejects options that tables would ignore.
fn check_tables(source: &Source<'_>, raw: &RawKeyspace) -> Result<(), TopologyError> {
    let all_regions = raw
        .consistency
        .as_ref()
        .filter(|at| at.get_ref().parse() == Ok(Consistency::AllRegions));
    let (span, message) = if let Some(at) = &raw.ttl_s {
        (
            at.span(),
            "`ttl_s` has no effect on tables: leave it out, and call UpdateTimeToLive for each table",
        )
    } else if let Some(at) = all_regions {
        (
            at.span(),
            "calls for tables cannot wait for all regions: use `regional` or `eventual`, or a new keyspace with `strong = true`",
        )
    } else {
        return Ok(());
    };
    Err(source.error(span.start, message))
}

/// Without `regions`, a keyspace would follow the cluster into each new region.
fn confined(source: &Source<'_>, raw: &RawKeyspace) -> Result<Option<bool>, TopologyError> {
    let Some(at) = &raw.confined else {
        return Ok(None);
    };
    if *at.get_ref() && raw.regions.is_none() {
        let message =
            "a confined keyspace must name the regions in which its data may be: add `regions`";
        return Err(source.error_at(at, message));
    }
    Ok(Some(*at.get_ref()))
}

/// The regions that have the keyspace, in the order of the file.
fn keyspace_regions<'a>(
    source: &Source<'_>,
    raw: &RawKeyspace,
    regions: &'a [Region],
) -> Result<Vec<&'a Region>, TopologyError> {
    let Some(list) = &raw.regions else {
        return Ok(regions.iter().collect());
    };
    if list.get_ref().is_empty() {
        let message = "the keyspace has no region: name some, or leave `regions` out for all";
        return Err(source.error_at(list, message));
    }
    let mut names = UniqueNames::new("region");
    for name in list.get_ref() {
        let id = source.region(name, regions)?;
        source.unique(&mut names, id.0, name)?;
    }
    let is_listed = |region: &&Region| list.get_ref().iter().any(|at| *at.get_ref() == region.name);
    Ok(regions.iter().filter(is_listed).collect())
}

fn merge(source: &Source<'_>, at: &Spanned<String>) -> Result<MergePolicy, TopologyError> {
    if let Some(policy) = MergePolicy::parse(at.get_ref()) {
        return Ok(policy);
    }

    match at.get_ref().as_str() {
        "strong" => Err(source.error_at(
            at,
            "`strong` is no merge policy, but an option: write `merge = \"redis\"` or \"lww\", and `strong = true`",
        )),
        other => Err(source.error_at(
            at,
            format!(
                "no merge policy `{other}`: use \"lww\" (the last writer wins), \"siblings\" (concurrent writes are \
                 kept), \"redis\" (for Redis clients) or \"tables\" (for the clients of DynamoDB)"
            ),
        )),
    }
}

/// An optional duration in seconds, up to [`SECONDS_MAX`].
fn seconds(
    source: &Source<'_>,
    what: &str,
    at: Option<&Spanned<i64>>,
) -> Result<Option<Duration>, TopologyError> {
    let seconds = at.map(|at| source.integer(what, at, 1, SECONDS_MAX));
    Ok(seconds.transpose()?.map(Duration::from_secs))
}

/// The newest defaults of a keyspace that is in these regions.
fn defaults(raw: &RawKeyspace, is_strong: bool, regions: &[&Region]) -> KeyspaceDefaults {
    let mut replicas = BTreeMap::new();
    if raw.replication.is_none() && !is_strong {
        replicas.extend(regions.iter().map(|it| (it.id, default_replication(it))));
    }

    KeyspaceDefaults {
        is_confined: raw.regions.is_some(),
        is_causal: !is_strong,
        is_even: true,
        replicas,
    }
}

/// Two replicas are worse than one, because both must be up.
fn default_replication(region: &Region) -> u16 {
    if region.nodes.len() < 3 { 1 } else { 3 }
}

fn replication(
    source: &Source<'_>,
    at: Option<&Spanned<i64>>,
    regions: &[&Region],
) -> Result<u16, TopologyError> {
    let smallest = regions.iter().min_by_key(|region| region.nodes.len());
    let nodes = smallest.map_or(0, |region| region.nodes.len());
    let Some(at) = at else {
        let counts = regions.iter().map(|it| default_replication(it));
        return Ok(counts.max().unwrap_or(1));
    };
    let wanted: u16 = source.integer("replication", at, 1, i64::from(u16::MAX))?;
    if wanted == 2 {
        let message = "`replication` is 2, which is worse than 1: no write is taken while one of the two replicas is away. Use 3, or 1";
        return Err(source.error_at(at, message));
    }
    match smallest {
        Some(region) if usize::from(wanted) > nodes => Err(source.error_at(
            at,
            format!(
                "`replication` is {wanted}, but region `{}` has {nodes} node(s): use at most {nodes}, or add nodes. Without the option, each region gets its own default",
                region.name
            ),
        )),
        Some(_) | None => Ok(wanted),
    }
}

fn consistency(
    source: &Source<'_>,
    at: Option<&Spanned<String>>,
    is_strong: bool,
) -> Result<Consistency, TopologyError> {
    let Some(at) = at else {
        return Ok(if is_strong {
            Consistency::Strong
        } else {
            Consistency::Regional
        });
    };
    let error = |message: &str| source.error_at(at, message);
    let level = (at.get_ref().parse()).map_err(|message: String| error(&message))?;
    match (level, is_strong) {
        (Consistency::Strong, false) => Err(error(
            "the consistency `strong` needs a strong keyspace: add `strong = true`, if the keyspace is new",
        )),
        (Consistency::AllRegions, true) => Err(error(
            "a strong keyspace waits for a majority of its regions, not for all: use `strong` or `eventual`",
        )),
        (Consistency::Regional, true) => Ok(Consistency::Strong),
        _ => Ok(level),
    }
}

fn links(
    source: &Source<'_>,
    raw: &[Spanned<RawLink>],
    regions: &[Region],
) -> Result<Vec<Link>, TopologyError> {
    let mut lines = BTreeMap::new();
    let mut links = Vec::with_capacity(raw.len());
    for raw in raw {
        let raw = raw.get_ref();
        let start = raw.between.span().start;
        let [a_name, b_name] = raw.between.get_ref().as_slice() else {
            return Err(source.error(start, "`between` names two regions: write [\"a\", \"b\"]"));
        };
        let a = source.region(a_name, regions)?;
        let b = source.region(b_name, regions)?;
        let pair = format!("`{}` and `{}`", a_name.get_ref(), b_name.get_ref());
        if a == b {
            let message = format!("the link {pair} leads back to itself: name two regions");
            return Err(source.error(start, message));
        }
        if let Some(line) = lines.insert((a.min(b), a.max(b)), source.line(start)) {
            let message = format!(
                "the link between {pair} is already on line {line} (it counts both ways): remove one"
            );
            return Err(source.error(start, message));
        }
        links.push(Link {
            between: (a, b),
            shape: shape(source, raw)?,
        });
    }
    Ok(links)
}

fn shape(source: &Source<'_>, raw: &RawLink) -> Result<LinkShape, TopologyError> {
    Ok(LinkShape {
        rtt: source.millis("rtt_ms", Some(&raw.rtt_ms))?,
        jitter: source.millis("jitter_ms", raw.jitter_ms.as_ref())?,
        loss: source.probability("loss", raw.loss.as_ref())?,
        reorder: source.probability("reorder", raw.reorder.as_ref())?,
        bandwidth_bits: source.bandwidth("bandwidth_mbit", raw.bandwidth_mbit.as_ref())?,
    })
}
