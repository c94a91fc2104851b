//! The keyspaces with their sizes, partitions, busiest keys and slow commands, as far as the caller's token allows.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use serde::Serialize;
use sterna_core::{KeyspaceId, NodeId, RegionId};
use sterna_evaluator::client_key;
use sterna_placement::{Keyspace, MergePolicy};
use sterna_wire::Blob;
use sterna_wire::json::GrowthPlan;
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use crate::api::{Caller, ItemName, NodeHandle, Privilege, SlowCommand, millis, region_name};
use crate::metrics::{CacheStats, Lookups};

use super::cluster::Cluster;
use super::questions::{Question, ask};
use super::recorder::rounded;
use super::report::{BusyKey, KeyspaceReport};
use super::strong::StrongRegion;
use super::survey::{self, ANSWER_TIMEOUT, CACHE_TTL};
use super::{Console, Visible};

/// How many of a keyspace's busiest keys are shown.
const BUSIEST_SHOWN: usize = 10;

/// The last answers to [`Question::Keyspaces`].
#[derive(Debug, Default)]
pub(super) struct KeyspaceSurvey {
    ended: Option<Instant>,
    reports: BTreeMap<NodeId, Vec<KeyspaceReport>>,
}

/// `GET /v1/cluster/keyspaces`.
#[derive(Serialize)]
struct Keyspaces<'a> {
    keyspaces: Vec<KeyspaceEntry<'a>>,
}

#[derive(Serialize)]
struct KeyspaceEntry<'a> {
    name: &'a str,
    merge: String,
    strong: bool,
    /// If so, `busiest` and `slow_commands` are empty outside its regions.
    confined: bool,
    consistency: String,
    replication: usize,
    partitions: u16,
    keys: Option<u64>,
    bytes: Option<u64>,
    /// Each key of a request counts. `None` unless the caller may read all keys.
    requests_per_second: Option<f64>,
    max_bytes: Option<u64>,
    eviction: Option<String>,
    ttl_ms: Option<u64>,
    regions: Vec<RegionEntry<'a>>,
    /// Empty unless the keyspace is strong.
    strong_regions: Vec<StrongRegion>,
    busiest: Vec<BusyKey>,
    /// By node. Empty unless the caller is an administrator.
    slow_commands: BTreeMap<&'a str, Vec<SlowCommand>>,
    /// The commands of the last hour that named keys of several slots. Empty unless the caller is an administrator.
    cross_slot_commands: BTreeSet<String>,
}

/// The figures of a Redis keyspace with `partitions` in a region. The counters are sums over the nodes that answer.
#[derive(Default, Serialize)]
struct CacheEntry {
    live_bytes: Option<u64>,
    #[serde(flatten)]
    lookups: Lookups,
    evicted_keys: u64,
}

#[derive(Serialize)]
struct RegionEntry<'a> {
    name: &'a str,
    keys: Option<u64>,
    bytes: Option<u64>,
    cache: Option<CacheEntry>,
    partitions: Vec<PartitionEntry<'a>>,
}

#[derive(Serialize)]
struct PartitionEntry<'a> {
    index: u16,
    leader: Option<&'a str>,
    replicas: Vec<&'a str>,
}

pub(crate) async fn keyspaces<'a, N: NodeHandle>(
    console: &'a Console<N>,
    visible: &'a Visible<'_>,
) -> impl Serialize {
    let (survey, mut strong) = tokio::join!(current(console), strong_regions(console, visible));
    let entries = visible
        .topology
        .keyspaces
        .iter()
        .map(|keyspace| KeyspaceEntry {
            strong_regions: strong.remove(&keyspace.id).unwrap_or_default(),
            ..survey.entry(console, keyspace, visible.caller)
        });
    Keyspaces {
        keyspaces: entries.collect(),
    }
}

/// What the nodes know about the consequences of giving a keyspace more partitions.
pub(crate) async fn growth_plan<N: NodeHandle>(
    console: &Console<N>,
    keyspace: &Keyspace,
) -> GrowthPlan {
    let survey = current(console).await;
    let entry = survey.entry(console, keyspace, &Caller::Anybody);

    let nodes = console.api.topology.nodes();
    let silent = nodes.filter(|node| survey.report(node.id, keyspace).is_none());
    GrowthPlan {
        bytes: entry.bytes,
        cross_slot_commands: entry.cross_slot_commands,
        silent_nodes: silent.map(|node| node.name.clone()).collect(),
    }
}

/// Returns the cached survey, or asks all nodes again if it is stale.
async fn current<N: NodeHandle>(console: &Console<N>) -> MutexGuard<'_, KeyspaceSurvey> {
    let topology = &*console.api.topology;
    let mut survey = console.state.keyspace_survey.lock().await;
    if survey
        .ended
        .is_none_or(|ended| ended.elapsed() >= CACHE_TTL)
    {
        let answers = topology.nodes().map(|node| async move {
            let answer = ask(console, node.id, &Question::Keyspaces, ANSWER_TIMEOUT).await;
            Some((node.id, answer.ok()?.value))
        });
        survey.reports = join_all(answers).await.into_iter().flatten().collect();
        survey.ended = Some(Instant::now());
    }
    survey
}

async fn strong_regions<N: NodeHandle>(
    console: &Console<N>,
    visible: &Visible<'_>,
) -> BTreeMap<KeyspaceId, Vec<StrongRegion>> {
    let topology = &*visible.topology;
    let strong = topology.keyspaces.iter().filter(|it| it.is_strong);
    if strong.clone().next().is_none() {
        return BTreeMap::new();
    }
    let survey = survey::current(console).await;
    let cluster = Cluster::new(console, &survey, visible);
    strong
        .map(|it| (it.id, cluster.strong_regions(it)))
        .collect()
}

impl CacheEntry {
    /// The leader of a strong partition may be in another region, whose counters do not belong here.
    fn add(&mut self, stats: CacheStats, is_in_region: bool) {
        self.live_bytes = Some(self.live_bytes.unwrap_or(0).saturating_add(stats.led_bytes));
        if is_in_region {
            self.lookups.add(stats.lookups);
            self.evicted_keys = self.evicted_keys.saturating_add(stats.evicted);
        }
    }
}

impl KeyspaceSurvey {
    fn entry<'a, N: NodeHandle>(
        &self,
        console: &'a Console<N>,
        keyspace: &'a Keyspace,
        caller: &Caller,
    ) -> KeyspaceEntry<'a> {
        let may_read = |key: &[u8]| {
            caller.check(Privilege::Read, None).is_ok() && caller.check_key(key).is_ok()
        };
        let regions = keyspace
            .regions
            .iter()
            .map(|region| self.in_region(console, keyspace, *region));
        let mut regions: Vec<RegionEntry<'a>> = regions.collect();
        if !may_read(b"") {
            for region in &mut regions {
                (region.keys, region.bytes, region.cache) = (None, None, None);
            }
        }
        let mut rates: BTreeMap<_, f64> = BTreeMap::new();
        let reports = self
            .reports
            .keys()
            .filter_map(|node| self.report(*node, keyspace));
        let request_rate = reports.clone().map(|it| it.requests_per_second).sum();
        for busy in reports.clone().flat_map(|report| &report.busiest) {
            let (database, key) = if keyspace.merge == MergePolicy::Redis {
                client_key(&busy.key.0)
            } else {
                (0, busy.key.0.clone())
            };
            if may_read(&key) {
                *rates.entry((database, key)).or_default() += busy.requests_per_second;
            }
        }
        let mut rates: Vec<_> = rates.into_iter().collect();
        rates.sort_by(|(_, a), (_, b)| b.total_cmp(a));
        let busiest = rates
            .into_iter()
            .take(BUSIEST_SHOWN)
            .map(|((database, key), rate)| {
                if keyspace.merge == MergePolicy::Tables {
                    return busy_item(ItemName::decode(&key), rounded(rate));
                }
                BusyKey {
                    database: (database > 0).then_some(database),
                    ..BusyKey::new(Blob(key), rounded(rate))
                }
            });
        let is_admin = caller.check(Privilege::Admin, None).is_ok();
        let slow_commands = console.api.topology.nodes().filter_map(|node| {
            let slow = &self.report(node.id, keyspace)?.slow_commands;
            (is_admin && !slow.is_empty()).then(|| (node.name.as_str(), slow.clone()))
        });
        let cross_slot_commands = reports
            .filter(|_| is_admin)
            .flat_map(|report| report.cross_slot_commands.iter().cloned());
        KeyspaceEntry {
            name: &keyspace.name,
            merge: keyspace.merge.to_string(),
            strong: keyspace.is_strong,
            confined: keyspace.is_confined(),
            consistency: keyspace.consistency.to_string(),
            replication: keyspace.replication.into(),
            partitions: keyspace.partition_count(console.api.topology.partitions),
            keys: regions.iter().filter_map(|region| region.keys).max(),
            bytes: regions.iter().filter_map(|region| region.bytes).max(),
            requests_per_second: may_read(b"").then(|| rounded(request_rate)),
            max_bytes: keyspace.capacity.map(|it| it.bytes_max),
            eviction: keyspace.capacity.map(|it| it.eviction.to_string()),
            ttl_ms: keyspace.ttl.map(millis),
            regions,
            strong_regions: Vec::new(),
            busiest: busiest.collect(),
            slow_commands: slow_commands.collect(),
            cross_slot_commands: cross_slot_commands.collect(),
        }
    }

    fn in_region<'a, N: NodeHandle>(
        &self,
        console: &'a Console<N>,
        keyspace: &Keyspace,
        region: RegionId,
    ) -> RegionEntry<'a> {
        let topology = &*console.api.topology;
        let name = |node: &NodeId| Some(topology.node(*node)?.name.as_str());
        // A strong partition has one leader for all regions.
        let regions = topology.regions.iter();
        let nodes = regions
            .filter(|it| keyspace.is_strong || it.id == region)
            .flat_map(|region| &region.nodes);
        let reports = nodes.filter_map(|node| Some((node.id, self.report(node.id, keyspace)?)));
        let (mut leaders, mut size) = (BTreeMap::new(), Some((0_u64, 0_u64)));
        let mut cache: Option<CacheEntry> = None;
        for (node, report) in reports.clone() {
            if let Some(stats) = report.cache {
                let is_here = topology.region_of(node).is_some_and(|it| it.id == region);
                cache.get_or_insert_default().add(stats, is_here);
            }
        }
        let claims = reports.clone().flat_map(|(_, report)| &report.leading);
        let is_exact = is_each_led_once(claims, console.api.partition_count(keyspace));
        for (node, report) in reports.filter(|(_, report)| !report.leading.is_empty()) {
            leaders.extend(report.leading.iter().map(|index| (*index, node)));
            size = size
                .zip(report.size)
                .map(|(sum, more)| (sum.0.saturating_add(more.0), sum.1.saturating_add(more.1)));
        }
        let partitions = (0..console.api.partition_count(keyspace)).map(|number| {
            let partition = keyspace.partition(number);
            let replicas = console.placement().replicas(partition, region);
            PartitionEntry {
                index: number,
                leader: leaders.get(&partition.index).and_then(name),
                replicas: replicas.iter().filter_map(name).collect(),
            }
        });
        let partitions: Vec<PartitionEntry<'a>> = partitions.collect();
        let size = size.filter(|_| is_exact);
        if let Some(cache) = cache.as_mut().filter(|_| !is_exact) {
            cache.live_bytes = None;
        }
        RegionEntry {
            name: region_name(topology, region),
            keys: size.map(|(keys, _)| keys),
            bytes: size.map(|(_, bytes)| bytes),
            cache,
            partitions,
        }
    }

    fn report(&self, node: NodeId, keyspace: &Keyspace) -> Option<&KeyspaceReport> {
        self.reports
            .get(&node)?
            .iter()
            .find(|report| report.id == keyspace.id)
    }
}

fn busy_item(name: ItemName, requests_per_second: f64) -> BusyKey {
    BusyKey {
        table: Some(name.table),
        sort_key: name.sort_key,
        ..BusyKey::new(Blob(name.partition_key.into()), requests_per_second)
    }
}

/// Whether the leaders' sizes add up to that of the keyspace. While a leadership moves, no node may claim a partition, or two.
fn is_each_led_once<'a>(claims: impl IntoIterator<Item = &'a u16>, partitions: u16) -> bool {
    let mut led = BTreeSet::new();
    claims.into_iter().all(|index| led.insert(index)) && led.len() == usize::from(partitions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_not_added_up_while_a_partition_has_two_leaders_or_none() {
        assert!(is_each_led_once(&[1, 0], 2));
        for claims in [&[0, 1, 1][..], &[1, 1], &[1]] {
            assert!(!is_each_led_once(claims, 2), "{claims:?}");
        }
    }
}
