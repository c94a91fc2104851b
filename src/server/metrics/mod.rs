//! The Prometheus metrics of a node.
//!
//! The API and its endpoints count into [`Metrics`]. What the node, its disk and its network count comes with [`ScrapeData`] and is
//! copied into a new registry at each scrape.

mod access;
mod busiest;
mod cache;
mod catch_up;
mod commands;
mod errors;
mod flows;
mod purges;
mod spares;
mod stages;
mod throughput;
mod traffic;

use std::collections::BTreeMap;
use std::time::Duration;

use prometheus::core::Collector;
use prometheus::{
    Encoder, Gauge, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, Opts, Registry,
    TextEncoder,
};
use sterna_core::node::{METADATA, View};
use sterna_core::{KeyspaceId, NodeId, RegionId};
use sterna_placement::{Keyspace, Topology};
use tokio::time::Instant;

use crate::node::{KeyspaceSizes, NodeStats};

pub(crate) use access::{AuditHealth, ExpiringToken};
pub(crate) use busiest::BusiestKeys;
pub(crate) use cache::CacheStats;
pub(crate) use catch_up::{Backlog, BacklogRecorder, CatchUp, STEP_SECONDS};
pub(crate) use commands::{Lookups, RedisStats};
pub(crate) use errors::{FAILURES, ROUTINE};
pub(crate) use traffic::Traffic;

/// Upper bounds of the latency buckets in seconds. The last is the longest timeout.
const BUCKETS: [f64; 18] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0, 30.0, 60.0,
];

/// Upper bounds of the buckets for the number of siblings.
const SIBLING_BUCKETS: [f64; 8] = [0.0, 1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0];

/// The operations that clients request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Op {
    Get,
    Put,
    Delete,
    List,
    CounterRead,
    CounterWrite,
    SetRead,
    SetWrite,
    MapRead,
    MapWrite,
    Evaluate,
    Block,
    Wait,
    /// A read of one partition for the change feed.
    Feed,
}

/// The outcome of an operation, as a label.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum OutcomeLabel {
    Ok,
    /// The request is wrong, or the stored data does not allow it.
    Refused,
    /// The operation had no effect.
    Unavailable,
    /// The operation had no effect, because too much was in flight.
    Overloaded,
    /// The write may be seen later.
    Unknown,
}

impl Op {
    const LABELS: [(Self, &str); 14] = [
        (Self::Get, "get"),
        (Self::Put, "put"),
        (Self::Delete, "delete"),
        (Self::List, "list"),
        (Self::CounterRead, "counter_read"),
        (Self::CounterWrite, "counter_write"),
        (Self::SetRead, "set_read"),
        (Self::SetWrite, "set_write"),
        (Self::MapRead, "map_read"),
        (Self::MapWrite, "map_write"),
        (Self::Evaluate, "evaluate"),
        (Self::Block, "block"),
        (Self::Wait, "wait"),
        (Self::Feed, "feed"),
    ];
}

impl OutcomeLabel {
    const LABELS: [(Self, &str); 5] = [
        (Self::Ok, "ok"),
        (Self::Refused, "refused"),
        (Self::Unavailable, "unavailable"),
        (Self::Overloaded, "overloaded"),
        (Self::Unknown, "unknown"),
    ];
}

/// What the API and its endpoints count. Nearly all series exist from the start, so that counting takes no lock and no memory.
#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    latencies: BTreeMap<(Op, OutcomeLabel), Histogram>,
    siblings: Histogram,
    /// Its series appear with their first use, because most pairs of an operation and an error never occur.
    dynamodb_calls: IntCounterVec,
    /// Connections refused because too many were open.
    pub(crate) connections_refused: IntCounter,
    pub(crate) connections: IntGauge,
    pub(crate) redis: RedisStats,
    /// The latency of Redis pipelines that only read.
    pub(crate) redis_reads: Histogram,
    /// The latency of Redis pipelines with a write or a script.
    pub(crate) redis_writes: Histogram,
    pub(crate) busiest: BusiestKeys,
    pub(crate) backlogs: BacklogRecorder,
}

/// The state of a node at the time of a scrape.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScrapeData<'a> {
    pub(crate) topology: &'a Topology,
    pub(crate) node: NodeId,
    /// Whether the node accepts all writes.
    pub(crate) is_ready: bool,
    /// Partitions and replication.
    pub(crate) view: &'a View,
    /// Disk and network.
    pub(crate) stats: &'a NodeStats,
    /// The sizes of the partitions that the node leads.
    pub(crate) sizes: &'a KeyspaceSizes,
    pub(crate) now: sterna_core::Wall,
    /// When the last complete purge began, or the first one if none is complete.
    pub(crate) purged_until: Option<sterna_core::Wall>,
    pub(crate) uptime: Duration,
    /// Bytes of requests and responses in flight.
    pub(crate) bytes_in_flight: usize,
    pub(crate) expiring_tokens: &'a [ExpiringToken],
    /// `None` if the node has no audit log.
    pub(crate) audit: Option<AuditHealth>,
}

impl ScrapeData<'_> {
    /// Whether a keyspace has series. The topology lacks those that are dropped, or that the caller may not see.
    fn has_keyspace(&self, id: KeyspaceId) -> bool {
        let copy = self.topology.growth.iter().map(|(_, copy)| copy);
        id == METADATA
            || self
                .topology
                .keyspaces
                .iter()
                .chain(copy)
                .any(|it| it.id == id)
    }
}

impl Metrics {
    /// Creates all series with zero. Fails only if two series have the same name.
    pub(crate) fn new() -> Result<Self, prometheus::Error> {
        let registry = Registry::new();
        let mut latencies = BTreeMap::new();
        for (op, op_label) in Op::LABELS {
            for (outcome, outcome_label) in OutcomeLabel::LABELS {
                let options = HistogramOpts::new(
                    "sterna_request_seconds",
                    "Latency of operations, without the time to receive the request.",
                )
                .const_label("op", op_label)
                .const_label("outcome", outcome_label)
                .buckets(BUCKETS.to_vec());
                let histogram = Histogram::with_opts(options)?;
                registry.register(Box::new(histogram.clone()))?;
                latencies.insert((op, outcome), histogram);
            }
        }
        let options = HistogramOpts::new(
            "sterna_siblings",
            "Concurrent values found by reads in siblings keyspaces.",
        );
        let siblings = Histogram::with_opts(options.buckets(SIBLING_BUCKETS.to_vec()))?;
        registry.register(Box::new(siblings.clone()))?;
        let options = Opts::new(
            "sterna_dynamodb_calls_total",
            "Calls of DynamoDB clients. The outcome is `ok` or the type of the error.",
        );
        let dynamodb_calls = IntCounterVec::new(options, &["operation", "outcome"])?;
        registry.register(Box::new(dynamodb_calls.clone()))?;
        let connections_refused = IntCounter::new(
            "sterna_connections_refused_total",
            "Client connections refused because too many were open.",
        )?;
        registry.register(Box::new(connections_refused.clone()))?;
        let connections = IntGauge::new("sterna_connections", "Open client connections.")?;
        registry.register(Box::new(connections.clone()))?;
        let [redis_reads, redis_writes] = ["read", "write"].map(|op| {
            let help = "Time until Redis clients get the replies to a command or pipeline, with all retries.";
            let options = HistogramOpts::new("sterna_redis_request_seconds", help);
            let histogram = Histogram::with_opts(options.const_label("op", op).buckets(BUCKETS.to_vec()))?;
            registry.register(Box::new(histogram.clone())).map(|()| histogram)
        });
        Ok(Self {
            registry,
            latencies,
            siblings,
            dynamodb_calls,
            connections_refused,
            connections,
            redis: RedisStats::default(),
            redis_reads: redis_reads?,
            redis_writes: redis_writes?,
            busiest: BusiestKeys::new(Instant::now()),
            backlogs: BacklogRecorder::default(),
        })
    }

    /// Records the latency of an operation.
    pub(crate) fn observe(&self, op: Op, outcome: OutcomeLabel, latency: Duration) {
        if let Some(histogram) = self.latencies.get(&(op, outcome)) {
            histogram.observe(latency.as_secs_f64());
        }
    }

    /// Counts a call for tables. The labels are static, so that clients cannot create series.
    pub(crate) fn on_dynamodb_call(&self, operation: &'static str, outcome: &'static str) {
        self.dynamodb_calls
            .with_label_values(&[operation, outcome])
            .inc();
    }

    /// Records the number of concurrent values that a read found.
    pub(crate) fn on_siblings(&self, count: usize) {
        self.siblings.observe(float(count as u64));
    }

    /// All metrics as Prometheus text. What cannot be shown is left out, so that monitoring never loses the rest.
    pub(crate) fn text(&self, data: &ScrapeData<'_>) -> Vec<u8> {
        let scrape = Scrape {
            registry: Registry::new(),
        };
        scrape.node(data);
        scrape.topology(data);
        scrape.regions(data);
        scrape.flows(data, &self.backlogs);
        scrape.peers(data);
        scrape.keyspaces(data);
        scrape.spares(data);
        scrape.access(data);
        scrape.purges(data);
        scrape.caches(data, &self.redis);
        scrape.redis(&self.redis);
        for (name, help, value) in &data.stats.values {
            scrape.count(&format!("sterna_{name}"), help, &[], *value);
        }
        let mut text = Vec::new();
        for registry in [&self.registry, &scrape.registry] {
            // The encoder stops at a family that it cannot write.
            _ = TextEncoder::new().encode(&registry.gather(), &mut text);
        }
        _ = TextEncoder::new().encode(&[stages::family(&data.view.stages)], &mut text);
        text
    }
}

/// The series that are copied from [`ScrapeData`] for one scrape.
struct Scrape {
    registry: Registry,
}

impl Scrape {
    fn add(&self, series: impl Collector + 'static) {
        // This refuses a second series with the same name and labels. The first one stays.
        _ = self.registry.register(Box::new(series));
    }

    fn gauge(&self, name: &str, help: &str, labels: &[(&str, &str)], value: f64) {
        if let Ok(gauge) = Gauge::with_opts(with_labels(name, help, labels)) {
            gauge.set(value);
            self.add(gauge);
        }
    }

    /// Adds a counter if the name ends with `_total`, otherwise a gauge.
    fn count(&self, name: &str, help: &str, labels: &[(&str, &str)], value: u64) {
        if !name.ends_with("_total") {
            return self.gauge(name, help, labels, float(value));
        }
        if let Ok(counter) = IntCounter::with_opts(with_labels(name, help, labels)) {
            counter.inc_by(value);
            self.add(counter);
        }
    }

    fn node(&self, data: &ScrapeData<'_>) {
        let view = data.view;
        let uptime = data.uptime.as_secs_f64();
        self.gauge("sterna_uptime_seconds", "Time since start.", &[], uptime);
        if let Some(bytes) = resident_bytes() {
            let help = "Resident memory of the process.";
            self.count("sterna_resident_bytes", help, &[], bytes);
        }
        let gauge = |name, help, value: usize| self.gauge(name, help, &[], float(value as u64));
        let help = "1 if the node takes all writes.";
        gauge("sterna_ready", help, usize::from(data.is_ready));
        let help = "Partitions on this node.";
        gauge("sterna_partitions", help, view.partitions);
        let help = "Partitions on this node that have a leader.";
        gauge("sterna_available_partitions", help, view.with_leader);
        let help = "Partitions of strong keyspaces on this node that have no leader.";
        gauge(
            "sterna_unavailable_strong_partitions",
            help,
            view.strong_unavailable,
        );
        let help = "Partitions that this node leads.";
        gauge("sterna_raft_leaders", help, view.leading);
        let help = "Requests that wait for another node or for a leader.";
        gauge("sterna_pending_requests", help, view.requests);
        let help = "Bytes of requests and responses in flight.";
        gauge("sterna_bytes_in_flight", help, data.bytes_in_flight);

        let help = "Replicas on this node that are seconds behind their leaders, or copying.";
        gauge("sterna_replicas_behind", help, view.catching_up.len());
        let help = "Partitions on this node that are unavailable only because they catch up.";
        gauge(
            "sterna_catching_up_partitions",
            help,
            view.catching_up_unavailable,
        );
        let stuck = view.catching_up.values().filter(|it| it.is_stuck);
        let help = "Replicas on this node that will not catch up unless something changes.";
        gauge("sterna_replicas_stuck", help, stuck.count());
        let help = "Bytes of Raft logs that this node keeps on disk for replicas that lack them.";
        self.count("sterna_raft_archive_bytes", help, &[], view.archive_bytes);
    }

    /// What the topology expects, so that queries can count the nodes and leaders that are missing.
    fn topology(&self, data: &ScrapeData<'_>) {
        let topology = data.topology;
        let Some((region, node)) = topology.region_of(data.node).zip(topology.node(data.node))
        else {
            return;
        };
        // Targets often have the labels `cluster`, `region` and `node` already.
        let names = [
            ("cluster_name", topology.cluster.as_str()),
            ("region_name", &region.name),
            ("node_name", &node.name),
        ];
        self.count("sterna_node_info", "The names of this node.", &names, 1);
        let help = "Nodes that the topology has in this node's region.";
        self.count("sterna_region_nodes", help, &[], region.nodes.len() as u64);
        for (scope, is_strong) in [("region", false), ("cluster", true)] {
            let is_in_scope = |it: &&Keyspace| {
                it.is_strong == is_strong && (is_strong || it.regions.contains(&region.id))
            };
            let keyspaces = topology.keyspaces.iter().filter(is_in_scope);
            let groups = keyspaces.map(|it| u64::from(it.partition_count(topology.partitions)));
            let led = data
                .view
                .leaders
                .iter()
                .filter(|(_, leader)| **leader == data.node);
            let led = led.filter_map(|(partition, _)| topology.keyspace(partition.keyspace));
            let count = |name, help, value| self.count(name, help, &[("scope", scope)], value);
            let help = "Partitions that need a leader in this region, or one in the whole cluster.";
            count("sterna_raft_groups", help, groups.sum());
            let help = "How many of sterna_raft_groups this node leads.";
            count(
                "sterna_raft_groups_led",
                help,
                led.filter(is_in_scope).count() as u64,
            );
        }
    }

    fn regions(&self, data: &ScrapeData<'_>) {
        let own_region = data
            .topology
            .region_of(data.node)
            .map_or("unknown", |region| region.name.as_str());
        // The node remembers regions and peers that were removed.
        let name = |id: RegionId| Some(data.topology.region(id)?.name.as_str());
        for (region, state) in &data.view.regions {
            let Some(other) = name(*region) else { continue };
            if let Some(lag) = state.lag {
                self.gauge(
                    "sterna_replication_lag_seconds",
                    "Greatest lag of this node's partitions behind region `from`.",
                    &[("from", other), ("to", own_region)],
                    lag.as_secs_f64(),
                );
            }
            self.count(
                "sterna_replication_backlog",
                "Changes of this region that region `to` has not acknowledged.",
                &[("to", other)],
                state.backlog,
            );
            self.count(
                "sterna_antientropy_repaired_records_total",
                "Records that differed from those of region `from` and were repaired.",
                &[("from", other)],
                state.repaired,
            );
        }
        for (winner, count) in &data.view.lost {
            let Some(winner) = name(*winner) else {
                continue;
            };
            self.count(
                "sterna_conflicts_total",
                "Versions of this region that lost to a concurrent write of region `winner`.",
                &[("winner", winner), ("loser", own_region)],
                *count,
            );
        }
    }

    fn keyspaces(&self, data: &ScrapeData<'_>) {
        for keyspace in &data.topology.keyspaces {
            let size = data.sizes.get(&keyspace.id).copied();
            let mut leaders = data.view.leaders.iter();
            let leads =
                leaders.any(|(it, leader)| it.keyspace == keyspace.id && *leader == data.node);
            if size.is_none() && (leads || keyspace.is_strong) {
                // The size is not known yet, or is counted in another region, and 0 would look like a loss of keys.
                continue;
            }
            let size = size.unwrap_or_default();
            let labels = [("keyspace", keyspace.name.as_str())];
            let help = "Estimate of the keys in the partitions that this node leads.";
            self.count("sterna_keys", help, &labels, size.keys);
            let help =
                "Estimate of the bytes in the partitions that this node leads, before compression.";
            self.count("sterna_keyspace_bytes", help, &labels, size.bytes);
        }
    }

    fn caches(&self, data: &ScrapeData<'_>, stats: &RedisStats) {
        for keyspace in &data.topology.keyspaces {
            let Some(cache) = CacheStats::of(keyspace, data.node, data.view, stats) else {
                continue;
            };
            let labels = [("keyspace", keyspace.name.as_str())];
            if let Some(capacity) = keyspace.capacity {
                let help = "The limit of the keyspace in each region.";
                self.count("sterna_cache_max_bytes", help, &labels, capacity.bytes_max);
                let percent = data
                    .view
                    .fill_percent
                    .get(&keyspace.id)
                    .copied()
                    .unwrap_or(0);
                let help = "How full the fullest partition is that this node leads and that cannot evict. From 1 on, it refuses writes.";
                self.gauge(
                    "sterna_cache_fill_ratio",
                    help,
                    &labels,
                    float(percent) / 100.0,
                );
            }
            let count = |name, help, value| self.count(name, help, &labels, value);
            let help = "Bytes of live data in the partitions that this node leads.";
            count("sterna_cache_bytes", help, cache.led_bytes);
            let help = "Keys that this node has evicted.";
            count("sterna_cache_evicted_keys_total", help, cache.evicted);
            let help = "Reads of this node's Redis clients that found something.";
            count("sterna_cache_hits_total", help, cache.lookups.hits);
            let help = "Reads of this node's Redis clients that found nothing.";
            count("sterna_cache_misses_total", help, cache.lookups.misses);
        }
    }

    fn redis(&self, stats: &RedisStats) {
        let count = |name, help, value| self.count(name, help, &[], value);
        let help = "Reads of Redis clients that found something.";
        count("sterna_redis_keyspace_hits_total", help, stats.hits.get());
        let help = "Reads of Redis clients that found nothing.";
        count(
            "sterna_redis_keyspace_misses_total",
            help,
            stats.misses.get(),
        );
        let help = "Bytes received from Redis clients.";
        count(
            "sterna_redis_net_input_bytes_total",
            help,
            stats.input_bytes.get(),
        );
        let help = "Bytes of replies to Redis clients.";
        count(
            "sterna_redis_net_output_bytes_total",
            help,
            stats.output_bytes.get(),
        );
        for (kind, errors) in stats.errors.by_kind() {
            let help = "Error replies to Redis clients.";
            self.count("sterna_redis_errors_total", help, &[("kind", kind)], errors);
        }
        for (command, counters) in stats.used_commands() {
            let count = |name, help, value| self.count(name, help, &[("cmd", command)], value);
            let help = "Commands of Redis clients.";
            count("sterna_redis_commands_total", help, counters.calls.get());
            let help = "Commands whose reply was an error.";
            count(
                "sterna_redis_commands_failed_total",
                help,
                counters.failed.get(),
            );
            let help = "Time that commands waited for their replies, in microseconds.";
            count(
                "sterna_redis_commands_micros_total",
                help,
                counters.micros.get(),
            );
        }
    }

    fn peers(&self, data: &ScrapeData<'_>) {
        const HEADER_BYTES: u64 = 20 + 8;

        for peer in &data.stats.peers {
            let Some(node) = data.topology.node(peer.peer) else {
                continue;
            };
            let labels = [("peer", node.name.as_str())];
            let count = |name, help, value| self.count(name, help, &labels, value);
            let help = "1 if the peer is connected.";
            count("sterna_peer_up", help, u64::from(peer.is_connected));
            let help = "Bytes of frames sent to the peer.";
            count("sterna_sent_bytes_total", help, peer.sent_bytes);
            let help = "Bytes of frames received from the peer.";
            count("sterna_received_bytes_total", help, peer.received_bytes);

            let help = "Bytes of packets sent to the peer, with the headers of IPv4 and UDP.";
            let ip_bytes = peer.udp_sent_bytes + HEADER_BYTES * peer.sent_datagrams;
            count("sterna_ip_sent_bytes_total", help, ip_bytes);
        }
    }
}

fn with_labels(name: &str, help: &str, labels: &[(&str, &str)]) -> Opts {
    labels
        .iter()
        .fold(Opts::new(name, help), |options, (label, value)| {
            options.const_label(*label, *value)
        })
}

#[expect(
    clippy::cast_precision_loss,
    reason = "Prometheus values are doubles, which are exact up to 2^53"
)]
pub(crate) fn float(value: u64) -> f64 {
    value as f64
}

/// The resident memory of this process. `None` unless the system is Linux.
pub(crate) fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kibibytes: u64 = line?.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kibibytes * 1024)
}

#[cfg(test)]
mod tests {
    use sterna_core::node::RegionView;
    use sterna_core::state::Size;
    use sterna_net::NetStats;

    use super::*;

    fn text(view: &View, stats: &NodeStats) -> String {
        let metrics = Metrics::new().unwrap();
        metrics.observe(Op::Put, OutcomeLabel::Ok, Duration::from_millis(3));
        metrics.redis.set_commands(["get", "set"]);
        metrics.redis.command(b"GET").unwrap().calls.inc_by(2);
        let text = include_str!("../../../regions/local.toml");
        let topology = Topology::parse("local.toml", text).unwrap();
        let data = ScrapeData {
            topology: &topology,
            node: topology.node_named("us-east-1").unwrap().id,
            is_ready: true,
            view,
            stats,
            sizes: &KeyspaceSizes::from([(KeyspaceId::of("default"), Size { keys: 7, bytes: 90 })]),
            now: sterna_core::Wall(0),
            purged_until: None,
            uptime: Duration::from_secs(9),
            bytes_in_flight: 0,
            expiring_tokens: &[],
            audit: None,
        };
        String::from_utf8(metrics.text(&data)).unwrap()
    }

    fn check(text: &str, lines: &[&str]) {
        for line in lines {
            assert!(text.lines().any(|have| have == *line), "{line} in\n{text}");
        }
    }

    #[test]
    fn text_has_metrics_of_server_node_and_disk() {
        let behind = RegionView {
            lag: Some(Duration::from_millis(1500)),
            backlog: 2,
            ..RegionView::default()
        };
        let view = View {
            regions: BTreeMap::from([(RegionId::of("eu-west"), behind)]),
            ..View::default()
        };
        let stats = NodeStats {
            values: vec![("store_commits_total", "Batches.", 5)],
            ..NodeStats::default()
        };
        check(
            &text(&view, &stats),
            &[
                "sterna_request_seconds_count{op=\"put\",outcome=\"ok\"} 1",
                "sterna_uptime_seconds 9",
                "sterna_node_info{cluster_name=\"local\",node_name=\"us-east-1\",region_name=\"us-east\"} 1",
                "sterna_region_nodes 3",
                "sterna_raft_groups{scope=\"region\"} 38",
                "sterna_raft_groups{scope=\"cluster\"} 1",
                "sterna_redis_errors_total{kind=\"full\"} 0",
                "sterna_keys{keyspace=\"default\"} 7",
                "sterna_keyspace_bytes{keyspace=\"default\"} 90",
                "sterna_redis_commands_total{cmd=\"get\"} 2",
                "sterna_store_commits_total 5",
                "sterna_replication_lag_seconds{from=\"eu-west\",to=\"us-east\"} 1.5",
                "# TYPE sterna_store_commits_total counter",
                "# TYPE sterna_replication_lag_seconds gauge",
            ],
        );
    }

    #[test]
    fn strong_partitions_are_counted_apart_and_have_a_size_only_at_their_leader() {
        let view = View {
            strong_unavailable: 1,
            ..View::default()
        };
        let text = text(&view, &NodeStats::default());
        check(
            &text,
            &[
                "sterna_unavailable_strong_partitions 1",
                "sterna_keys{keyspace=\"redis\"} 0",
            ],
        );
        assert!(!text.contains("keyspace=\"strong\""), "{text}");
    }

    /// Series with equal labels made the whole page fail.
    #[test]
    fn removed_regions_and_nodes_have_no_metrics() {
        let removed = [RegionId(1), RegionId(2)];
        let view = View {
            regions: removed.map(|id| (id, RegionView::default())).into(),
            lost: removed.map(|id| (id, 3)).into(),
            ..View::default()
        };
        let peer = |id| NetStats {
            peer: NodeId(id),
            ..NetStats::default()
        };
        let stats = NodeStats {
            values: vec![("disk_free_bytes", "Free.", 5); 2],
            peers: vec![peer(1), peer(2)],
        };
        let text = text(&view, &stats);
        check(&text, &["sterna_disk_free_bytes 5", "sterna_ready 1"]);
        for label in ["from=", "to=", "winner=", "peer="] {
            assert!(!text.contains(label), "{label} in\n{text}");
        }
    }
}
