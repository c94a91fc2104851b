//! Health, readiness, status, replication lag, digests, scrub and metrics of a node.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use sterna_core::node::METADATA;
use sterna_core::node::View;
use sterna_core::{CLUSTER_VERSION, Eviction, NodeId, RegionId};
use sterna_net::NetStats;
use sterna_placement::{Topology, keyspace_options, with_kept_defaults};
use sterna_wire::json::{
    Digests, Evicts, KeyspaceEntry, Leaders, Limits, NodeEntry, PartitionDigest, PeerEntry,
    RegionPartition, RegionState, Regions, Replication, ScrubState, Status,
};
use sterna_wire::status::FullStatus;
use sterna_wire::{StageTotals, Utc};

use crate::api::{Api, NodeDigests, NodeHandle, identified, millis, region_name};
use crate::console::Visible;
use crate::http::problem::{Code, Problem};
use crate::http::request::path::decode_name;
use crate::http::response::{json, with_type};
use crate::node::NotReady;

const TEXT: &str = "text/plain; charset=utf-8";

/// Starts a scrub unless one is running, and answers with the previous state.
pub(crate) fn scrub<N: NodeHandle>(api: &Api<N>) -> Response {
    let stats = api.node.scrub();
    json(&ScrubState {
        running: stats.is_running,
        passes: stats.passes,
        partitions_done: stats.partitions_done,
    })
}

/// The liveness probe.
pub(crate) fn health() -> Response {
    plain("ok\n")
}

/// Answers 200 if the node takes all writes, otherwise 503 with the reasons.
pub(crate) fn ready<N: NodeHandle>(api: &Api<N>) -> Response {
    let reasons = api.not_ready();
    if reasons.is_empty() {
        return plain("ready\n");
    }
    let lines = reasons
        .iter()
        .map(|reason| format!("not ready: {reason}\n"));
    unavailable(lines.collect())
}

/// Answers 200 unless clients are better off at another node.
pub(crate) fn serving<N: NodeHandle>(api: &Api<N>) -> Response {
    match api.not_serving() {
        Some(reason) => unavailable(format!("not serving: {reason}\n")),
        None => plain("serving\n"),
    }
}

pub(super) fn plain(text: impl Into<Body>) -> Response {
    with_type(text.into(), TEXT)
}

pub(super) fn unavailable(text: String) -> Response {
    let mut response = plain(text);
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    let retry = HeaderValue::from_static("1");
    response.headers_mut().insert(header::RETRY_AFTER, retry);
    response
}

pub(crate) fn status<N: NodeHandle>(api: &Api<N>, visible: &Visible<'_>) -> Response {
    let api = &visible.api(api);
    let topology = &*api.topology;
    let view = api.node.view();
    let stats = api.node.stats();
    let (region, node) = node_names(topology, api.node.node());
    let bytes = |of: fn(&NetStats) -> u64| -> BTreeMap<_, _> {
        let peers = stats.peers.iter();
        peers
            .map(|peer| (node_names(topology, peer.peer).1, of(peer)))
            .collect()
    };
    let peers = stats.peers.iter().map(|peer| {
        let (region, node) = node_names(topology, peer.peer);
        PeerEntry {
            node,
            region,
            up: peer.is_connected,
            rtt_ms: peer.rtt.as_secs_f64() * 1e3,
            level: peer.cluster_version,
        }
    });
    let counters = stats.values.iter();
    let not_ready = api.not_ready();
    let revision = api.node.revision();

    let answer = Status {
        cluster: topology.cluster.clone(),
        region,
        node,
        ready: not_ready.is_empty(),
        not_ready,
        warnings: api
            .node
            .warnings()
            .into_iter()
            .map(|(topic, text)| visible.warning(topic, &text))
            .chain(
                stats
                    .peers
                    .iter()
                    .filter_map(|peer| release_warning(topology, peer)),
            )
            .chain(quorum_warnings(topology, &view))
            .chain(strong_warning(topology, &view))
            .chain(torn_warnings(topology, &view))
            .collect(),
        partitions: view.partitions as u64,
        available: view.with_leader as u64,
        leading: view.leading as u64,
        requests: view.requests,
        level: Some(revision.cluster_version),
        level_known: Some(CLUSTER_VERSION),
        peers: peers.collect(),
        nodes: nodes(topology),
        keyspaces: keyspaces(topology, &api.node.revision().created_at_ms, &view),
        limits: Limits {
            key_bytes_max: topology.limits.key_bytes_max,
            value_bytes_max: topology.limits.value_bytes_max,
        },
        counters: counters
            .map(|(name, _, value)| ((*name).to_owned(), *value))
            .collect(),
        sent_bytes: bytes(|peer| peer.sent_bytes),
        received_bytes: bytes(|peer| peer.received_bytes),
        stages: StageTotals::of(&view.stages),
    };
    let reasons = api.node.not_ready();
    let founders = api.node.founders();

    let mut options = keyspace_options(&revision.text);
    if visible.hides_keyspaces {
        options.retain(|name, _| topology.keyspace_named(name).is_some());
    }

    json(&FullStatus {
        hides_keyspaces: visible.hides_keyspaces,
        identified: identified(&api.node, answer),
        unavailable_strong: view.strong_unavailable as u64,
        epoch: revision.epoch,
        keyspace_options: with_kept_defaults(options, topology),
        first_ids: sterna_placement::first_ids(topology),
        founders: founders.iter().map(|it| format!("{it:016x}")).collect(),
        is_disk_low: reasons.iter().any(|it| matches!(it, NotReady::Disk(_))),
        is_export_only: api.node.warnings().contains_key("export_only"),
        silent_ms: silences(topology, &stats.peers),
    })
}

fn silences(topology: &Topology, peers: &[NetStats]) -> BTreeMap<String, u64> {
    let silences = peers.iter().filter_map(|peer| {
        let name = topology.node(peer.peer)?.name.clone();
        Some((name, millis(peer.silence?)))
    });
    silences.collect()
}

/// The peer itself cannot warn: it takes all other nodes for down.
fn release_warning(topology: &Topology, peer: &NetStats) -> Option<String> {
    let name = &topology.node(peer.peer)?.name;
    peer.is_too_old.then(|| {
        format!(
            "{name} runs a release or a cluster version that is too old for this node. Stop it, and start this release there. If it has \
             the cluster's data, see `Upgrade from an earlier release` in docs/upgrading.md. If it is new, it may serve clients without \
             that data: see `A new machine has an earlier release` in docs/recovery.md"
        )
    })
}

fn quorum_warnings(topology: &Topology, view: &View) -> impl Iterator<Item = String> {
    let keyspaces = view
        .strong_without_quorum
        .iter()
        .filter_map(|id| topology.keyspace(*id));
    keyspaces.map(|keyspace| {
        format!(
            "the strong keyspace `{}` has no majority, because nodes with new disks cannot vote. Bring back the nodes that have its \
             data. If they are lost for good, see `A strong keyspace has lost its majority` in docs/recovery.md",
            keyspace.name
        )
    })
}

/// Warns about incomplete strong replicas. Every node does, because an operator may ask any node before replacing a disk.
fn strong_warning(topology: &Topology, view: &View) -> Option<String> {
    let nodes = view
        .strong_incomplete
        .iter()
        .filter_map(|id| topology.node(*id));
    let names: Vec<&str> = nodes.map(|node| node.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "replicas of strong keyspaces are down or still copy their data, on {}: do not stop another node or replace its disk yet. \
             If that lasts, ask `sterna status` there: a replica that has lost the only copy waits for you",
            names.join(", ")
        )
    })
}

/// Warns about partitions that show a state of another region which never existed there.
fn torn_warnings(topology: &Topology, view: &View) -> impl Iterator<Item = String> {
    view.regions.iter().filter_map(|(region, seen)| {
        let region = &topology.region(*region)?.name;
        let keyspaces = seen.torn.iter().filter_map(|it| topology.keyspace(it.keyspace));
        let mut names: Vec<&str> = keyspaces.map(|it| it.name.as_str()).collect();
        names.dedup();

        (!names.is_empty()).then(|| {
            format!(
                "until they have caught up, partitions of `{}` show some later writes of {region} without earlier ones, and parts of \
                 transactions: their backlog has found no room within `staged_bytes_max` or on the disk, or has exceeded \
                 `reveal_wait_ms` at cluster version 11, or this region is being filled",
                names.join("`, `")
            )
        })
    })
}

fn nodes(topology: &Topology) -> Vec<NodeEntry> {
    let regions = topology.regions.iter();
    regions
        .flat_map(|region| {
            region.nodes.iter().map(|node| NodeEntry {
                node: node.name.clone(),
                region: region.name.clone(),
                zone: node.zone.clone(),
                http: node.http.clone(),
                peer: node.peer.clone(),
            })
        })
        .collect()
}

fn keyspaces(
    topology: &Topology,
    created_at_ms: &BTreeMap<u32, u64>,
    view: &View,
) -> Vec<KeyspaceEntry> {
    let keyspaces = topology.keyspaces.iter();
    keyspaces
        .map(|keyspace| KeyspaceEntry {
            name: keyspace.name.clone(),
            merge: keyspace.merge.to_string(),
            strong: keyspace.is_strong,
            confined: keyspace.is_confined(),
            regions: keyspace
                .regions
                .iter()
                .map(|id| region_name(topology, *id).to_owned())
                .collect(),
            replication: keyspace.replication.into(),
            consistency: keyspace.consistency.to_string(),
            partitions: keyspace.own_partitions,
            partition_count: keyspace.partition_count(topology.partitions),
            evicts: keyspace.capacity.and_then(|it| match it.eviction {
                Eviction::Never => None,
                Eviction::Volatile if keyspace.ttl.is_none() => Some(Evicts::Expiring),
                Eviction::Volatile | Eviction::AllKeys => Some(Evicts::All),
            }),
            not_begun_here: created_at_ms.contains_key(&keyspace.id.0)
                && topology.creating.contains(&keyspace.id)
                && !view.begun.contains(&keyspace.id),
        })
        .collect()
}

/// Replication lag and backlog: two pairs for each other region, one in each direction.
pub(crate) fn regions<N: NodeHandle>(api: &Api<N>) -> Response {
    let topology = &*api.topology;
    let view = api.node.view();
    let (here, _) = node_names(topology, api.node.node());
    let regions = view.regions.iter().filter_map(|(region, state)| {
        // The node may remember regions that were removed.
        let region = topology.region(*region)?;
        Some((&region.name, state))
    });
    let pairs = regions.flat_map(|(there, state)| {
        let to_here = Replication {
            from: there.clone(),
            to: here.clone(),
            lag_ms: state.lag.map(millis),
            backlog: 0,
            divergence: state.repaired,
        };
        let from_here = Replication {
            from: here.clone(),
            to: there.clone(),
            lag_ms: None,
            backlog: state.backlog,
            divergence: 0,
        };
        [to_here, from_here]
    });
    json(&Regions {
        pairs: pairs.collect(),
        region: here,
    })
}

/// How much of an unreachable region's changes has arrived here, for each partition that this node leads.
pub(crate) fn region<N: NodeHandle>(
    api: &Api<N>,
    visible: &Visible<'_>,
    segment: &str,
) -> Result<Response, Problem> {
    let name = decode_name(segment)?;
    let id = RegionId::of(&name);
    if api.topology.region(id).is_none() {
        let why = format!("no region `{name}`: see `sterna status`");
        return Err(Problem::new(Code::NoRoute, why));
    }
    let view = api.node.view();
    let state = view.regions.get(&id);
    let all = state.into_iter().flat_map(|state| &state.complete_until);
    let name_of = |id| api.topology.keyspace(id).map_or("unknown", |it| &it.name);
    let partitions = all
        .filter(|(partition, _)| {
            partition.keyspace != METADATA && visible.has_keyspace(partition.keyspace)
        })
        .map(|(partition, until)| RegionPartition {
            keyspace: name_of(partition.keyspace).to_owned(),
            partition: partition.number(),
            complete_until: Utc(*until).to_string(),
            torn: state.is_some_and(|state| state.torn.contains(partition)),
        });
    Ok(json(&RegionState {
        reachable: state.map(|state| state.is_reachable),
        partitions: partitions.collect(),
    }))
}

/// The root digests of this node's partitions.
pub(crate) async fn digests<N: NodeHandle>(api: &Api<N>) -> Response {
    let topology = &*api.topology;
    let digests = api.node.digests().await;
    // Skip the partitions of keyspaces that were just dropped.
    let partitions = digests.iter().filter_map(|digest| {
        Some(PartitionDigest {
            keyspace: topology.keyspace(digest.partition.keyspace)?.name.clone(),
            partition: digest.partition.number(),
            root: format!("{:032x}", digest.root),
        })
    });

    let view = api.node.view();
    let unavailable = view
        .out_of_service
        .iter()
        .filter_map(|it| topology.keyspace(it.keyspace));

    let answer = NodeDigests {
        digests: Digests {
            node: node_names(topology, api.node.node()).1,
            partitions: partitions.collect(),
        },
        unavailable: unavailable.map(|it| it.name.clone()).collect(),
    };
    json(&identified(&api.node, answer))
}

/// The HTTP addresses of the leaders of a keyspace's partitions in this region.
pub(crate) fn leaders<N: NodeHandle>(api: &Api<N>, segment: &str) -> Result<Response, Problem> {
    let keyspace = api.keyspace(&decode_name(segment)?)?;
    let (topology, view) = (&*api.topology, api.node.view());
    let leaders = (0..api.partition_count(keyspace)).map(|number| {
        let leader = view.leaders.get(&keyspace.partition(number))?;
        topology.node(*leader).map(|node| node.http.clone())
    });
    Ok(json(&Leaders {
        leaders: leaders.collect(),
        by_slots: keyspace.partition(0).slots().is_some(),
    }))
}

/// The metrics as Prometheus text.
pub(crate) async fn metrics<N: NodeHandle>(api: &Api<N>) -> Response {
    let text = api.metrics_text().await;
    with_type(Body::from(text), "text/plain; version=0.0.4; charset=utf-8")
}

/// The names of a node's region and of the node.
fn node_names(topology: &Topology, id: NodeId) -> (String, String) {
    let region = topology.region_of(id).map(|region| region.name.as_str());
    let node = topology.node(id).map(|node| node.name.as_str());
    let name = |known: Option<&str>| known.unwrap_or("unknown").to_owned();
    (name(region), name(node))
}
