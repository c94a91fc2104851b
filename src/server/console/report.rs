//! What a node tells another about itself. A later release may only add fields that have a default.
//!
//! Below cluster version 12, the controller reads some of these fields, too: see `src/control/question.rs`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sterna_core::node::{CatchUpView, Harm, METADATA, RegionView, View};
use sterna_core::replicate::Stall;
use sterna_core::{CLUSTER_VERSION, KeyspaceId, NodeId, PartitionId, RegionId};
use sterna_placement::Keyspace;
use sterna_placement::healing::Testimony;
use sterna_wire::{Blob, StageTotals};
use tokio::time::Instant;

use crate::api::{Api, NodeHandle, SlowCommand, micros, millis};
use crate::metrics::{Backlog, CacheStats, ExpiringToken, resident_bytes};

use super::contention::RecentContention;
use super::recorder::{Recorder, Sample};

/// Each node reports more keys than are shown: summing over nodes may change their order, and a token may hide some.
const BUSIEST_REPORTED: usize = 30;
/// How many slow commands a node reports for all keyspaces together. Each has up to 4 KiB of arguments.
const SLOW_REPORTED: usize = 20;
/// How many keyspaces, and how many stalls, a node reports one by one for each region, so that the report fits into a message.
const FLOWS_REPORTED: usize = 100;
/// How many replicas that catch up a node reports.
pub(super) const CATCH_UPS_REPORTED: usize = 100;
/// A partition is too large if its copy takes longer. Meanwhile it has one replica less.
const COPY_SECONDS_MAX: u64 = 3_600;

/// The answer to [`Question::Report`](super::questions::Question::Report).
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) state: NodeState,
    /// The node's warnings, by topic.
    pub(super) warnings: BTreeMap<String, String>,
    /// The connected peers, with their round-trip times in microseconds.
    pub(super) peers: Vec<(NodeId, u64)>,
    /// The other regions that replicate a partition which the node leads.
    pub(super) regions: Vec<RegionReport>,
    /// Bytes sent to each region in the last step.
    pub(super) sent: Vec<(RegionId, u64)>,
    pub(super) samples: Vec<Sample>,
    /// The strong partitions that the node leads.
    pub(super) strong_leading: Vec<(KeyspaceId, u16)>,
    /// The stages of writes in the last 10 to 15 seconds.
    pub(super) stages: StageTotals,
    /// See [`View::fill_percent`](sterna_core::node::View::fill_percent).
    pub(super) fill_percent: Vec<(KeyspaceId, u64)>,
    /// The nodes of another cluster that the node has met.
    pub(super) apart_from: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) contention: Vec<RecentContention>,
    /// A stored key for each harm that `contention` counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) contended_keys: Vec<(KeyspaceId, Harm, Blob)>,
    /// See [`View::short_streams`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) short_streams: Vec<(KeyspaceId, String)>,
    /// The partitions that the node leads, and in which the changes from a region make no progress.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) stalls: Vec<(RegionId, PartitionId, Stall)>,
    /// See [`View::revealing`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) revealing: Vec<KeyspaceId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) slowdown: Option<Slowdown>,
    /// The node's replicas that are behind their leaders, or copying. The worst come first, and the rest may be left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) catching_up: Vec<(PartitionId, CatchUpView)>,
    /// The keyspaces with a partition whose copy would take over [`COPY_SECONDS_MAX`], and the size of that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) large_partitions: Vec<(KeyspaceId, u64)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) testimony: Option<Testimony>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) expiring_tokens: Vec<ExpiringToken>,
}

/// Says that a store slows its writes, because it is behind with its compactions.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Slowdown {
    pub(super) debt_bytes: u64,
    pub(super) bytes_per_second: u64,
}

/// The part of a report that `GET /v1/cluster` shows as it is.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct NodeState {
    pub(super) version: String,
    #[serde(rename = "level_known")]
    pub(super) known_version: u16,
    pub(super) epoch: u64,
    uptime_ms: u64,
    pub(super) not_ready: Vec<String>,
    partitions: usize,
    available: usize,
    leading: usize,
    connections: i64,
    store_bytes: Option<u64>,
    pub(super) disk_free_bytes: Option<u64>,
    memory_bytes: Option<u64>,
    cpu_cores: Option<f64>,
    /// When the first of the node's certificates expires.
    certificate_expires_at_ms: Option<u64>,
}

/// The replication with another region.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RegionReport {
    pub(super) region: RegionId,
    /// Whether the region's messages arrive.
    pub(super) is_heard: bool,
    /// How far the node is behind the region.
    pub(super) lag_ms: Option<u64>,
    /// Changes that the region has not acknowledged.
    pub(super) backlog: u64,
    pub(super) keyspaces: Vec<(KeyspaceId, FlowReport)>,
}

/// The replication of one keyspace with another region.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FlowReport {
    /// How far the node is behind the region.
    pub(super) lag_ms: Option<u64>,
    /// The node's partitions that the region fills by a scan.
    pub(super) scans: usize,
    /// What the region has yet to get from the node.
    #[serde(skip_serializing_if = "Backlog::is_idle")]
    pub(super) backlog: Backlog,
}

/// What a node knows about a keyspace.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct KeyspaceReport {
    pub(super) id: KeyspaceId,
    /// The indexes of the partitions that the node leads.
    pub(super) leading: Vec<u16>,
    /// The number of keys and bytes in the partitions that the node leads.
    pub(super) size: Option<(u64, u64)>,
    /// The keys that the node's own clients request most.
    pub(super) busiest: Vec<BusyKey>,
    /// The requests of the node's own clients for all keys.
    pub(super) requests_per_second: f64,
    pub(super) cache: Option<CacheStats>,
    pub(super) slow_commands: Vec<SlowCommand>,
    pub(super) cross_slot_commands: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct BusyKey {
    /// The stored key in a node's report; the key as clients name it in a response.
    pub(super) key: Blob,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) database: Option<u8>,
    /// Only in a response, for an item of a table. `key` is then its partition key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) table: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sort_key: Option<String>,
    pub(super) requests_per_second: f64,
}

impl BusyKey {
    pub(super) fn new(key: Blob, requests_per_second: f64) -> Self {
        Self {
            key,
            database: None,
            table: None,
            sort_key: None,
            requests_per_second,
        }
    }
}

impl Report {
    /// The report of this node, with its samples after `after_ms`.
    pub(super) fn new<N: NodeHandle>(api: &Api<N>, recorder: &Recorder, after_ms: u64) -> Self {
        let (view, stats) = (api.node.view(), api.node.stats());
        let state = NodeState {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            known_version: CLUSTER_VERSION,
            epoch: api.node.revision().epoch,
            uptime_ms: millis(api.uptime()),
            not_ready: api.not_ready(),
            partitions: view.partitions,
            available: view.with_leader,
            leading: view.leading,
            connections: api.metrics.connections.get(),
            store_bytes: stats.value("store_bytes"),
            disk_free_bytes: stats
                .value("disk_free_bytes")
                .filter(|free| *free < u64::MAX),
            memory_bytes: resident_bytes(),
            cpu_cores: recorder.lock().cpu_cores,
            certificate_expires_at_ms: ["", "ca_", "http_"]
                .iter()
                .filter_map(|which| stats.value(&format!("{which}certificate_expires_seconds")))
                .min()
                .map(|at| at.saturating_mul(1000)),
        };
        let warnings = api.node.warnings().into_iter();
        let peers = stats.peers.iter().filter(|peer| peer.is_connected);
        let regions = view.regions.iter().map(|(region, other)| RegionReport {
            region: *region,
            is_heard: other.is_reachable,
            lag_ms: other.lag.map(millis),
            backlog: other.backlog,
            keyspaces: flow_reports(api, *region, other),
        });
        let strong_leading = view.leaders.iter().filter(|(partition, leader)| {
            let keyspace = api.topology.keyspace(partition.keyspace);
            **leader == api.node.node() && keyspace.is_some_and(|it| it.is_strong)
        });
        let stalls = view.regions.iter().flat_map(|(region, other)| {
            let reported = other.stalls.iter().take(FLOWS_REPORTED);
            reported.map(|(partition, stall)| (*region, *partition, *stall))
        });
        let write_limit = stats.value("store_write_limit_bytes").filter(|it| *it > 0);
        let slowdown = write_limit.map(|bytes_per_second| Slowdown {
            debt_bytes: stats.value("store_merge_debt_bytes").unwrap_or(0),
            bytes_per_second,
        });

        let mut catching_up = Vec::from_iter(view.catching_up.clone());
        catching_up.sort_by_key(|(_, it)| Reverse((it.is_stuck, it.restarts, it.seconds_left)));
        catching_up.truncate(CATCH_UPS_REPORTED);

        let copy_rate = api.topology.limits.copy_bytes_per_second;
        let mut large_partitions = Vec::from_iter(view.largest_partitions.clone());
        large_partitions.retain(|(_, bytes)| bytes / copy_rate > COPY_SECONDS_MAX);

        let others = api.node.split().into_iter().flat_map(|it| it.other.members);
        let recording = recorder.lock();
        let [earlier_stages, ..] = &recording.stages;
        let contention = recording.contention.recent();
        Self {
            state,
            warnings: warnings
                .map(|(topic, text)| (topic.to_owned(), text))
                .collect(),
            peers: peers.map(|peer| (peer.peer, micros(peer.rtt))).collect(),
            regions: regions.collect(),
            sent: recording.sent.clone().into_iter().collect(),
            samples: recording.samples.after(after_ms).cloned().collect(),
            stages: StageTotals::of(&view.stages).since(earlier_stages),
            fill_percent: view.fill_percent.clone().into_iter().collect(),
            contended_keys: contended_keys(&view, &contention),
            contention,
            short_streams: view.short_streams.clone().into_iter().collect(),
            stalls: stalls.collect(),
            revealing: view.revealing.iter().copied().collect(),
            slowdown,
            catching_up,
            large_partitions,
            testimony: api.node.testimony(),
            expiring_tokens: api.expiring_tokens(),
            apart_from: others.map(|member| member.node).collect(),
            strong_leading: strong_leading
                .map(|(it, _)| (it.keyspace, it.index))
                .collect(),
        }
    }

    pub(super) fn region(&self, region: RegionId) -> Option<&RegionReport> {
        self.regions.iter().find(|known| known.region == region)
    }
}

fn contended_keys(view: &View, contention: &[RecentContention]) -> Vec<(KeyspaceId, Harm, Blob)> {
    let mut keys = Vec::new();
    for recent in contention {
        let seen = view.contention.get(&recent.keyspace);
        for (harm, key) in seen.iter().flat_map(|it| &it.examples) {
            if recent.counts.of(*harm) > 0 {
                keys.push((recent.keyspace, *harm, Blob(key.clone())));
            }
        }
    }
    keys
}

fn flow_reports<N: NodeHandle>(
    api: &Api<N>,
    region: RegionId,
    view: &RegionView,
) -> Vec<(KeyspaceId, FlowReport)> {
    let reports = view.keyspaces.iter().map(|(keyspace, flow)| {
        let report = FlowReport {
            lag_ms: flow.lag.map(millis),
            scans: flow.scans,
            backlog: api.metrics.backlogs.backlog(region, *keyspace, flow),
        };
        (*keyspace, report)
    });
    limited(reports.collect())
}

/// Keeps the busiest flows, and adds the others up under [`METADATA`], which counts only in the total of a link.
fn limited(mut flows: Vec<(KeyspaceId, FlowReport)>) -> Vec<(KeyspaceId, FlowReport)> {
    if flows.len() <= FLOWS_REPORTED {
        return flows;
    }
    flows.sort_by_key(|(_, it)| Reverse((it.scans, it.backlog.bytes, it.backlog.sent, it.lag_ms)));

    let rest = flows.split_off(FLOWS_REPORTED);
    let sum = FlowReport {
        lag_ms: rest.iter().filter_map(|(_, it)| it.lag_ms).max(),
        scans: rest.iter().map(|(_, it)| it.scans).sum(),
        backlog: rest.iter().map(|(_, it)| it.backlog).sum(),
    };
    flows.push((METADATA, sum));
    flows
}

/// The report of this node on each keyspace.
pub(super) async fn keyspace_reports<N: NodeHandle>(api: &Api<N>) -> Vec<KeyspaceReport> {
    let sizes = api.node.keyspace_sizes().await;
    let (view, me) = (api.node.view(), api.node.node());
    let slow = api.slow_log.get().map(|log| log.newest(SLOW_REPORTED));
    let of_keyspace = |keyspace: &Keyspace| {
        let id = keyspace.id;
        let led = view
            .leaders
            .iter()
            .filter(|(partition, leader)| partition.keyspace == id && **leader == me);
        let busiest = api
            .metrics
            .busiest
            .top(id, BUSIEST_REPORTED, Instant::now())
            .into_iter();
        let busiest = busiest.map(|(key, rate)| BusyKey::new(Blob(key.into()), rate));
        let slow = slow.iter().flatten().filter(|(of, _)| *of == id);
        KeyspaceReport {
            id,
            leading: led.map(|(partition, _)| partition.index).collect(),
            size: sizes.get(&id).map(|size| (size.keys, size.bytes)),
            busiest: busiest.collect(),
            requests_per_second: api.metrics.busiest.rate(id, Instant::now()),
            cache: CacheStats::of(keyspace, me, &view, &api.metrics.redis),
            cross_slot_commands: api.metrics.redis.cross_slot_commands(id),
            slow_commands: slow.map(|(_, command)| command.clone()).collect(),
        }
    };
    api.topology.keyspaces.iter().map(of_keyspace).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyspaces_beyond_the_limit_count_in_the_total() {
        let flows = (1..=200).map(|number| {
            let mut flow = FlowReport::default();
            flow.backlog.bytes = u64::from(number);
            (KeyspaceId(number), flow)
        });
        let reported = limited(flows.collect());
        assert_eq!(reported.len(), FLOWS_REPORTED + 1);
        assert_eq!(reported[0].0, KeyspaceId(200));

        let total: Backlog = reported.iter().map(|(_, it)| it.backlog).sum();
        assert_eq!(total.bytes, 20_100);
    }
}
