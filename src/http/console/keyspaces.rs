//! The keyspaces with their sizes, partitions and busiest keys, as far as the caller's token allows.

use std::collections::BTreeMap;

use axum::response::Response;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use sterna_core::{KeyspaceId, NodeId, PartitionId, RegionId};
use sterna_evaluator::client_key;
use sterna_wire::Blob;
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use crate::api::{Api, Caller, Need, NodeHandle, region_name};
use crate::http::http_api::HttpApi;
use crate::http::json::json;
use crate::metrics::{CacheStats, Lookups};
use crate::placement::{Keyspace, MergePolicy};

use super::cluster::Cluster;
use super::questions::{Question, ask};
use super::recorder::{millis, rounded};
use super::strong::StrongRegion;
use super::survey::{self, ANSWER_TIMEOUT, CURRENT_FOR};

/// How many of a keyspace's busiest keys are shown.
const BUSIEST_SHOWN: usize = 10;
/// Each node reports more keys than are shown: summing over nodes may change their order, and a token may hide some.
const BUSIEST_REPORTED: usize = 30;

/// What a node knows about a keyspace.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct KeyspaceReport {
    id: KeyspaceId,
    /// The indexes of the partitions that the node leads.
    leading: Vec<u16>,
    /// The number of keys and bytes in the partitions that the node leads.
    size: Option<(u64, u64)>,
    /// The keys that the node's own clients request most.
    busiest: Vec<BusyKey>,
    #[serde(default)]
    cache: Option<CacheStats>,
}

/// The last answers to [`Question::Keyspaces`].
#[derive(Debug, Default)]
pub(in crate::http) struct KeyspaceSurvey {
    ended: Option<Instant>,
    reports: BTreeMap<NodeId, Vec<KeyspaceReport>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct BusyKey {
    /// The stored key in a node's report; the key as clients name it in a response.
    key: Blob,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    database: Option<u8>,
    requests_per_second: f64,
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
    consistency: String,
    replication: usize,
    partitions: u16,
    keys: Option<u64>,
    bytes: Option<u64>,
    max_bytes: Option<u64>,
    eviction: Option<String>,
    ttl_ms: Option<u64>,
    regions: Vec<RegionEntry<'a>>,
    /// Empty unless the keyspace is strong.
    strong_regions: Vec<StrongRegion>,
    busiest: Vec<BusyKey>,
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

/// The answer of this node to [`Question::Keyspaces`].
pub(super) async fn report<N: NodeHandle>(api: &Api<N>) -> Vec<KeyspaceReport> {
    let sizes = api.node.keyspace_sizes().await;
    let (view, me) = (api.node.view(), api.node.node());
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
        let busiest = busiest.map(|(key, requests_per_second)| BusyKey {
            key: Blob(key.into()),
            database: None,
            requests_per_second,
        });
        KeyspaceReport {
            id,
            leading: led.map(|(partition, _)| partition.index).collect(),
            size: sizes.get(&id).map(|size| (size.keys, size.bytes)),
            busiest: busiest.collect(),
            cache: CacheStats::of(keyspace, (me, &view), &api.metrics.redis),
        }
    };
    api.topology.keyspaces.iter().map(of_keyspace).collect()
}

pub(in crate::http) async fn show<N: NodeHandle>(http: &HttpApi<N>, caller: &Caller) -> Response {
    let (survey, mut strong) = tokio::join!(current(http), strong_regions(http));
    let keyspaces = http.api.topology.keyspaces.iter();
    let allowed =
        keyspaces.filter(|keyspace| caller.check(Need::Known, Some(&keyspace.name)).is_ok());
    let entries = allowed.map(|keyspace| KeyspaceEntry {
        strong_regions: strong.remove(&keyspace.id).unwrap_or_default(),
        ..survey.entry(http, keyspace, caller)
    });
    json(&Keyspaces {
        keyspaces: entries.collect(),
    })
}

/// Returns the cached survey, or asks all nodes again if it is stale.
async fn current<N: NodeHandle>(http: &HttpApi<N>) -> MutexGuard<'_, KeyspaceSurvey> {
    let topology = &*http.api.topology;
    let mut survey = http.settings.keyspace_survey.lock().await;
    if survey
        .ended
        .is_none_or(|ended| ended.elapsed() >= CURRENT_FOR)
    {
        let answers = topology.nodes().map(|node| async move {
            let answer = ask(http, node.id, &Question::Keyspaces, ANSWER_TIMEOUT).await;
            Some((node.id, answer.ok()?.value))
        });
        survey.reports = join_all(answers).await.into_iter().flatten().collect();
        survey.ended = Some(Instant::now());
    }
    survey
}

async fn strong_regions<N: NodeHandle>(
    http: &HttpApi<N>,
) -> BTreeMap<KeyspaceId, Vec<StrongRegion>> {
    let topology = &*http.api.topology;
    let strong = topology.keyspaces.iter().filter(|it| it.is_strong);
    if strong.clone().next().is_none() {
        return BTreeMap::new();
    }
    let survey = survey::current(http).await;
    let cluster = Cluster {
        topology,
        placement: http.placement(),
        revision: &http.api.node.revision(),
        me: http.api.node.node(),
        survey: &survey,
    };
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
        http: &'a HttpApi<N>,
        keyspace: &'a Keyspace,
        caller: &Caller,
    ) -> KeyspaceEntry<'a> {
        let may_read =
            |key: &[u8]| caller.check(Need::Read, None).is_ok() && caller.check_key(key).is_ok();
        let regions = keyspace
            .regions
            .iter()
            .map(|region| self.in_region(http, keyspace, *region));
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
        for busy in reports.flat_map(|report| &report.busiest) {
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
            .map(|((database, key), rate)| BusyKey {
                key: Blob(key),
                database: (database > 0).then_some(database),
                requests_per_second: rounded(rate),
            });
        KeyspaceEntry {
            name: &keyspace.name,
            merge: keyspace.merge.to_string(),
            strong: keyspace.is_strong,
            consistency: keyspace.consistency.to_string(),
            replication: keyspace.replication.into(),
            partitions: keyspace.partition_count(http.api.topology.partitions),
            keys: regions.iter().filter_map(|region| region.keys).max(),
            bytes: regions.iter().filter_map(|region| region.bytes).max(),
            max_bytes: keyspace.capacity.map(|it| it.bytes_max),
            eviction: keyspace.capacity.map(|it| it.eviction.to_string()),
            ttl_ms: keyspace.ttl.map(millis),
            regions,
            strong_regions: Vec::new(),
            busiest: busiest.collect(),
        }
    }

    fn in_region<'a, N: NodeHandle>(
        &self,
        http: &'a HttpApi<N>,
        keyspace: &Keyspace,
        region: RegionId,
    ) -> RegionEntry<'a> {
        let topology = &*http.api.topology;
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
        for (node, report) in reports.filter(|(_, report)| !report.leading.is_empty()) {
            leaders.extend(report.leading.iter().map(|index| (*index, node)));
            size = size
                .zip(report.size)
                .map(|(sum, more)| (sum.0.saturating_add(more.0), sum.1.saturating_add(more.1)));
        }
        let partitions = keyspace.partitions(topology.partitions).map(|index| {
            let partition = PartitionId {
                keyspace: keyspace.id,
                index,
            };
            PartitionEntry {
                index: partition.number(),
                leader: leaders.get(&index).and_then(name),
                replicas: http
                    .placement()
                    .replicas(partition, region)
                    .iter()
                    .filter_map(name)
                    .collect(),
            }
        });
        let partitions: Vec<PartitionEntry<'a>> = partitions.collect();
        // A sum over only some partitions would look like a loss of keys.
        let size = size.filter(|_| leaders.len() == partitions.len());
        if let Some(cache) = cache.as_mut().filter(|_| leaders.len() < partitions.len()) {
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
