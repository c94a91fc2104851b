//! `INFO`: the state of the node, in the format of Redis.

use std::fmt::Write as _;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use sterna_core::node::TopicKind;
use sterna_evaluator::REDIS_VERSION;
use tokio::time::Instant;

use crate::api::{Api, NodeHandle};
use crate::metrics::{CacheStats, float, resident_bytes};
use crate::node::processor_time;
use crate::redis::connection::client_state::ClientState;
use crate::redis::routing::cluster::redis_id;
use crate::redis::{Port, RedisServer, address};

const SECTIONS: [&str; 13] = [
    "server",
    "clients",
    "memory",
    "persistence",
    "stats",
    "replication",
    "cpu",
    "modules",
    "commandstats",
    "errorstats",
    "cluster",
    "regions",
    "keyspace",
];

/// Fields that tools read, by section. They count what Sterna does not do, such as forks.
const ZEROS: [(&str, &str); 8] = [
    ("persistence", "async_loading"),
    ("persistence", "aof_rewrite_scheduled"),
    ("stats", "sync_full"),
    ("stats", "sync_partial_ok"),
    ("stats", "sync_partial_err"),
    ("stats", "latest_fork_usec"),
    ("stats", "total_forks"),
    ("replication", "repl_backlog_active"),
];

/// Whether the arguments of `INFO` ask for a section.
pub(super) fn is_wanted(section: &str, arguments: &[Bytes]) -> bool {
    let has = |name: &&str| {
        arguments
            .iter()
            .any(|it| it.eq_ignore_ascii_case(name.as_bytes()))
    };
    let is_usual = !matches!(section, "commandstats" | "regions");
    let is_default = is_usual && (arguments.is_empty() || has(&"default"));
    is_default || [section, "all", "everything"].iter().any(has)
}

impl<N: NodeHandle> RedisServer<N> {
    /// The text of the `wanted` sections, or of the default ones. `regions` is the body of the section that needs other nodes.
    pub(crate) fn info(
        &self,
        wanted: &[Bytes],
        regions: &str,
        state: &ClientState,
        api: &Api<N>,
    ) -> String {
        let sections = SECTIONS.iter().filter(|section| is_wanted(section, wanted));
        let texts = sections.map(|section| {
            self.section(section, state, api) + if *section == "regions" { regions } else { "" }
        });
        texts.collect::<Vec<_>>().join("\r\n")
    }

    fn section(&self, section: &str, state: &ClientState, api: &Api<N>) -> String {
        let (capitals, rest) = section.split_at(if section == "cpu" { 3 } else { 1 });
        let mut text = format!("# {}{rest}\r\n", capitals.to_ascii_uppercase());
        let mut add = |name: &str, value: &dyn std::fmt::Display| {
            // Writing to a string does not fail.
            _ = write!(text, "{name}:{value}\r\n");
        };
        let port = state.slots.port;
        let redis = &api.metrics.redis;
        let stored = |name| api.node.stats().value(name).unwrap_or(0);
        let keyspace = api.redis_keyspace(&state.caller).ok();
        let cache = || CacheStats::of(keyspace?, api.node.node(), &api.node.view(), redis);
        match section {
            "server" => {
                let uptime = self.started.elapsed().as_secs();
                let node = api.topology.node(api.node.node());
                let cluster = node.and_then(|node| node.redis_cluster.as_deref());
                let address = cluster
                    .filter(|_| port == Port::Cluster)
                    .unwrap_or(address(api));
                let tcp_port = address.rsplit(':').next().unwrap_or_default();
                add("redis_version", &REDIS_VERSION);
                add("redis_git_sha1", &"00000000");
                add("redis_git_dirty", &0);
                add("redis_mode", &port.mode());
                add("server_name", &"sterna");
                add("sterna_version", &env!("CARGO_PKG_VERSION"));
                add(
                    "sterna_keyspace_id",
                    &keyspace.map_or(0, |it| it.first_id.0),
                );
                add(
                    "sterna_partitions",
                    &keyspace.map_or(0, |it| api.partition_count(it)),
                );
                add("os", &std::env::consts::OS);
                add("arch_bits", &usize::BITS);
                add("process_id", &std::process::id());
                add("run_id", &redis_id(api.node.node()));
                add("tcp_port", &tcp_port);
                add("server_time_usec", &api.node.now().0);
                add("uptime_in_seconds", &uptime);
                add("uptime_in_days", &(uptime / 86_400));
                add("hz", &10);
            }
            "clients" => {
                add("connected_clients", &self.clients.count());
                add("cluster_connections", &0);
                add("maxclients", &10_000);
                add("blocked_clients", &self.blocked.load(Ordering::Relaxed));
                add("tracking_clients", &api.node.trackers().counts().clients);
            }
            "memory" => {
                let resident = resident_bytes().unwrap_or(0);
                let capacity = keyspace.and_then(|keyspace| keyspace.capacity);
                let live = cache().and_then(|cache| cache.all_bytes);
                // Tools compare `used_memory` with `maxmemory`.
                let used = capacity.map_or(resident, |_| live.unwrap_or(0));
                let limit = capacity.map_or(0, |capacity| capacity.bytes_max);
                let policy = capacity.map(|it| it.eviction).unwrap_or_default();
                add("used_memory", &used);
                add("used_memory_human", &human_size(used));
                add("used_memory_rss", &resident);
                add("used_memory_rss_human", &human_size(resident));
                add("used_memory_peak", &used);
                add("used_memory_peak_human", &human_size(used));
                if let Some(live) = live {
                    add("used_memory_dataset", &live);
                }
                add("maxmemory", &limit);
                add("maxmemory_human", &human_size(limit));
                add("maxmemory_policy", &policy);
                add("mem_fragmentation_ratio", &"1.00");
                add("mem_allocator", &"mimalloc");
                add("lazyfree_pending_objects", &0);
            }
            "persistence" => {
                let is_loading = !api.node.not_ready().is_empty();
                add("loading", &0);
                add("sterna_ready", &u8::from(!is_loading));
                add("sterna_store_bytes", &stored("store_bytes"));
                add("rdb_changes_since_last_save", &0);
                add("rdb_bgsave_in_progress", &0);
                add("rdb_last_save_time", &(api.node.now().0 / 1_000_000));
                add("rdb_last_bgsave_status", &"ok");
                add("aof_enabled", &1);
                add("aof_rewrite_in_progress", &0);
                add("aof_last_bgrewrite_status", &"ok");
                add("aof_last_write_status", &"ok");
            }
            "stats" => {
                add("total_connections_received", &self.clients.total());
                add(
                    "total_commands_processed",
                    &redis.total(|command| &command.calls),
                );
                let [commands, input, output] = redis.sample_rates(Instant::now());
                let kibibytes = |bytes| format!("{:.2}", float(bytes) / 1024.0);
                add("instantaneous_ops_per_sec", &commands);
                add("instantaneous_input_kbps", &kibibytes(input));
                add("instantaneous_output_kbps", &kibibytes(output));
                add("total_net_input_bytes", &redis.input_bytes.get());
                add("total_net_output_bytes", &redis.output_bytes.get());
                add(
                    "rejected_connections",
                    &api.metrics.connections_refused.get(),
                );
                add("expired_keys", &stored("expired_keys_total"));
                let (evicted, hits, misses) = match cache() {
                    Some(cache) => (cache.evicted, cache.lookups.hits, cache.lookups.misses),
                    None => (0, redis.hits.get(), redis.misses.get()),
                };
                add("evicted_keys", &evicted);
                add("keyspace_hits", &hits);
                add("keyspace_misses", &misses);
                let [channels, patterns, shard_channels] = keyspace.map_or([0; 3], |it| {
                    let kinds = [
                        TopicKind::Channel,
                        TopicKind::Pattern,
                        TopicKind::ShardChannel,
                    ];
                    redis.topics(it.first_id, || {
                        kinds.map(|kind| api.node.topics(it.first_id, kind, None).len())
                    })
                });
                add("pubsub_channels", &channels);
                add("pubsub_patterns", &patterns);
                add("pubsubshard_channels", &shard_channels);
                let tracked = api.node.trackers().counts();
                add("tracking_total_keys", &tracked.keys);
                add("tracking_total_items", &tracked.items);
                add("tracking_total_prefixes", &tracked.prefixes);
                add(
                    "total_error_replies",
                    &redis.errors.by_code().values().sum::<u64>(),
                );
            }
            "replication" => {
                add("role", &"master");
                add("connected_slaves", &0);
                add("master_failover_state", &"no-failover");
                add("master_replid", &redis_id(api.node.node()));
                add("master_repl_offset", &0);
            }
            "cpu" => {
                let [user, system] = processor_time().unwrap_or_default();
                add("used_cpu_sys", &format_args!("{:.6}", system.as_secs_f64()));
                add("used_cpu_user", &format_args!("{:.6}", user.as_secs_f64()));
                add("used_cpu_sys_children", &"0.000000");
                add("used_cpu_user_children", &"0.000000");
            }
            "errorstats" => {
                for (code, count) in redis
                    .errors
                    .by_code()
                    .iter()
                    .filter(|(_, count)| **count > 0)
                {
                    add(&format!("errorstat_{code}"), &format_args!("count={count}"));
                }
            }
            "commandstats" => {
                for (name, counters) in redis.used_commands() {
                    let (calls, usec) = (counters.calls.get(), counters.micros.get());
                    let (each, failed) = (float(usec) / float(calls), counters.failed.get());
                    add(
                        &format!("cmdstat_{name}"),
                        &format_args!(
                            "calls={calls},usec={usec},usec_per_call={each:.2},rejected_calls=0,failed_calls={failed}"
                        ),
                    );
                }
            }
            "cluster" => add("cluster_enabled", &u8::from(port == Port::Cluster)),
            _ => {}
        }
        for (_, name) in ZEROS.iter().filter(|(of, _)| *of == section) {
            add(name, &0);
        }
        text
    }
}

/// Formats a size like `1.50M`.
fn human_size(bytes: u64) -> String {
    let (mut whole, mut rest, mut unit) = (bytes, 0, "B");
    for next in ["K", "M", "G", "T"] {
        if whole < 1024 {
            break;
        }
        (whole, rest, unit) = (whole / 1024, whole % 1024, next);
    }
    if unit == "B" {
        format!("{whole}B")
    } else {
        format!("{whole}.{:02}{unit}", rest * 100 / 1024)
    }
}
