//! Clients of strong keyspaces that take locks, claim names, count stock down and move jobs.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use sterna_client::{Client, Metadata, Outcome, RedisConnection};
use sterna_core::RegionId;
use sterna_wire::{header, parse_timestamp};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::history::{FENCE, Hold, STOCK, StrongHistory};
use super::{LOCKS, STRONG};
use crate::harness::{NIL, ProcessCluster, text_of, until};
use sterna_test_support::history::{Span, Version};

/// The least time between two steps of a client.
const PACE: Duration = Duration::from_millis(50);
/// A Redis client gives up its connection after this time.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Frees the lock of a client whose node has died.
const LOCK_TTL_S: u64 = 2;
/// For how long a client counts on its lock: its time to live, less `max_offset_ms`.
const LOCK_SAFE_MICROS: u64 = LOCK_TTL_S * 1_000_000 - 500_000;

const LOCK: &str = "if redis.call('SET', KEYS[1], ARGV[1], 'NX', 'EX', ARGV[2]) then return redis.call('INCR', KEYS[2]) end";
const UNLOCK: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end";
/// Returns how many are left, or nothing if the item is sold out.
const SELL: &str = "redis.call('SET', KEYS[1], ARGV[1], 'NX') \
                    if redis.call('GET', KEYS[1]) ~= '0' then return redis.call('DECR', KEYS[1]) end";

#[derive(Clone, Copy)]
enum Work {
    RedisLock,
    HttpLock,
    HttpValue,
    Names,
    Stock,
    Jobs,
}

const WORK: [Work; 6] = [
    Work::RedisLock,
    Work::HttpLock,
    Work::HttpValue,
    Work::Names,
    Work::Stock,
    Work::Jobs,
];

/// A client for each kind of work at each node.
pub(crate) struct StrongLoad {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
}

struct Shared {
    started: Instant,
    is_stopping: AtomicBool,
    last_id: AtomicU64,
    /// The name and the item for which all clients compete.
    name: AtomicU64,
    item: AtomicU64,
    history: Mutex<StrongHistory>,
    /// The time, the keyspace and the node of acknowledged writes. Those of a keyspace are all in one partition.
    writes: Mutex<Vec<(u64, &'static str, String)>>,
}

impl Shared {
    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap()
    }
}

impl StrongLoad {
    pub(crate) fn start(cluster: &ProcessCluster, nodes: &[String]) -> Self {
        let shared = Arc::new(Shared {
            started: Instant::now(),
            is_stopping: AtomicBool::new(false),
            last_id: AtomicU64::new(0),
            name: AtomicU64::new(0),
            item: AtomicU64::new(0),
            history: Mutex::default(),
            writes: Mutex::default(),
        });
        let mut load = Self {
            shared,
            clients: JoinSet::new(),
        };
        load.add(cluster, nodes);
        load
    }

    pub(crate) fn add(&mut self, cluster: &ProcessCluster, nodes: &[String]) {
        for node in nodes {
            for work in WORK {
                let client = StrongClient {
                    node: node.clone(),
                    http: cluster.strict_client(node),
                    address: cluster.redis_address(node),
                    redis: None,
                    shared: Arc::clone(&self.shared),
                };
                self.clients.spawn(client.run(work));
            }
        }
    }

    /// Waits until each of these nodes has acknowledged so many more writes in each keyspace.
    pub(crate) async fn wait_for_writes(&mut self, nodes: &[String], count: usize) {
        let before = self.shared.writes.lock().unwrap().len();
        until(&format!("writes succeed at {nodes:?}"), async || {
            if let Some(ended) = self.clients.try_join_next() {
                ended.unwrap();
            }
            let writes = self.shared.writes.lock().unwrap();
            let has_enough = |node: &String, keyspace: &str| {
                let new = writes[before..].iter();
                new.filter(|(_, of, at)| *of == keyspace && at == node)
                    .count()
                    >= count
            };
            nodes
                .iter()
                .all(|node| has_enough(node, LOCKS) && has_enough(node, STRONG))
        })
        .await;
    }

    /// The longest time between two acknowledged writes of one keyspace, since the last call.
    pub(crate) fn take_longest_pause(&self) -> Duration {
        let mut writes = self.shared.writes.lock().unwrap();
        let (all, mut longest) = (std::mem::take(&mut *writes), 0);
        for keyspace in [LOCKS, STRONG] {
            let own: Vec<_> = all.iter().filter(|(_, of, _)| *of == keyspace).collect();
            longest = own
                .windows(2)
                .map(|pair| pair[1].0 - pair[0].0)
                .fold(longest, u64::max);
            writes.extend(own.last().copied().cloned());
        }
        Duration::from_micros(longest)
    }

    /// Stops the clients, and checks what they have seen.
    pub(crate) async fn finish(self, cluster: &ProcessCluster, node: &str) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        self.clients.join_all().await;
        let mut history = std::mem::take(&mut *self.shared.history.lock().unwrap());
        history.check(cluster, node);
    }
}

struct StrongClient {
    node: String,
    http: Client,
    address: String,
    redis: Option<RedisConnection>,
    shared: Arc<Shared>,
}

impl StrongClient {
    async fn run(mut self, work: Work) {
        let mut pace = interval(PACE);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.shared.is_stopping.load(Ordering::Relaxed) {
            pace.tick().await;
            let number = self.shared.last_id.fetch_add(1, Ordering::Relaxed);
            let id = format!("{}:{number}", self.node);
            match work {
                Work::RedisLock => self.lock_with_redis(&id).await,
                Work::HttpLock => self.lock_with_http(id).await,
                Work::HttpValue => self.write_and_read(id).await,
                Work::Names => self.claim_name(id).await,
                Work::Stock => self.sell().await,
                Work::Jobs => self.push_and_move(id).await,
            }
        }
    }

    async fn lock_with_redis(&mut self, id: &str) {
        let (began, fence) = (self.shared.now(), Bytes::from(FENCE));
        let token = match self
            .call(&format!("EVAL \"{LOCK}\" 2 lock {FENCE} {id} {LOCK_TTL_S}"))
            .await
        {
            Ok(reply) if reply == NIL => return,
            Ok(reply) => Some(reply.parse::<u64>().unwrap()),
            Err(Outcome::Unknown) => None,
            Err(Outcome::Failed | Outcome::Refused) => return,
        };
        self.record(began, |history, span| {
            history
                .versions
                .on_add(span, &fence, 1, token.map(i128::from))
                .unwrap();
        });
        if let Some(token) = token {
            let granted = self.acknowledge(STRONG);
            if let Ok(reply) = self.call(&format!("GET {FENCE}")).await {
                self.record(granted, |history, span| {
                    history
                        .versions
                        .on_add(span, &fence, 0, Some(reply.parse().unwrap()))
                        .unwrap();
                });
            }
            self.release(STRONG, (token, 0), began, granted);
        }
        // If this fails, the lock expires.
        drop(self.call(&format!("EVAL \"{UNLOCK}\" 1 lock {id}")).await);
    }

    async fn lock_with_http(&self, id: String) {
        let client = self.http.clone().with_header("if-none-match", Some("*"));
        let client = client
            .unwrap()
            .with_header(header::TTL, Some(format!("{LOCK_TTL_S}s")));
        let began = self.shared.now();
        let taken = match client.unwrap().put(LOCKS, b"lock", Bytes::from(id)).await {
            Ok(taken) => taken,
            Err(error) => {
                let is_expected =
                    error.is_code("condition_failed") || error.outcome() != Outcome::Refused;
                return assert!(is_expected, "{error}");
            }
        };
        let (granted, (timestamp, _)) = (self.shared.now(), version_of(&taken));
        self.read().await;
        self.release(
            LOCKS,
            (timestamp.micros, timestamp.logical.into()),
            began,
            granted,
        );
        let etag = format!("\"{}\"", taken.etag);
        let client = self.http.clone().with_header("if-match", Some(etag));
        // If this fails, the lock expires.
        drop(client.unwrap().delete(LOCKS, b"lock").await);
    }

    /// Records that the client is about to release a lock.
    fn release(&self, keyspace: &'static str, token: (u64, u64), began: u64, granted: u64) {
        self.record(began, |history, span| {
            let until = span.ended.min(began + LOCK_SAFE_MICROS);
            history.holds.entry(keyspace).or_default().push(Hold {
                token,
                granted,
                until,
            });
        });
    }

    async fn write_and_read(&self, id: String) {
        let (began, key, value) = (self.shared.now(), Bytes::from("value"), Bytes::from(id));
        match self.http.put(LOCKS, &key, value.clone()).await {
            Ok(written) => {
                self.acknowledge(LOCKS);
                self.record(began, |history, span| {
                    let (history, version) = (&mut history.versions, version_of(&written));
                    history
                        .on_write(span, &key, version, Some(&value), None)
                        .unwrap();
                });
                self.read().await;
            }
            Err(error) => {
                assert_ne!(error.outcome(), Outcome::Refused, "{error}");
                let is_unknown = error.outcome() == Outcome::Unknown;
                self.record(began, |history, span| {
                    history
                        .versions
                        .on_uncertain_write(span, &key, Some(&value), is_unknown);
                });
            }
        }
    }

    async fn read(&self) {
        let (began, key) = (self.shared.now(), Bytes::from("value"));
        let (version, value) = match self.http.get(LOCKS, &key).await {
            Ok(Some(found)) => (version_of(&found.metadata), Some(found.value)),
            Ok(None) => ((parse_timestamp("0.0").unwrap(), RegionId::ALL), None),
            Err(_) => return,
        };
        self.record(began, |history, span| {
            history
                .versions
                .on_read(span, &key, version, value.as_ref())
                .unwrap();
        });
    }

    async fn claim_name(&mut self, id: String) {
        let (began, number) = (self.shared.now(), self.shared.name.load(Ordering::Relaxed));
        let name = format!("name:{number}");
        match self.call(&format!("SET {name} {id} NX GET")).await {
            Ok(owner) => {
                assert_ne!(owner, id, "the claim of {name} was executed twice");
                let owner = if owner == NIL { id } else { owner };
                self.record(began, |history, _| history.on_owner(&name, &owner));
                self.shared.name.fetch_max(number + 1, Ordering::Relaxed);
            }
            Err(outcome) => self.on_error(outcome, id),
        }
    }

    async fn sell(&mut self) {
        let (began, number) = (self.shared.now(), self.shared.item.load(Ordering::Relaxed));
        let item = format!("item:{number}");
        let (delta, sold) = match self
            .call(&format!("EVAL \"{SELL}\" 1 {item} {STOCK}"))
            .await
        {
            Ok(left) if left == NIL => {
                self.shared.item.fetch_max(number + 1, Ordering::Relaxed);
                (0, Some(STOCK))
            }
            Ok(left) => {
                self.acknowledge(STRONG);
                (1, Some(STOCK - left.parse::<i128>().unwrap()))
            }
            Err(Outcome::Unknown) => (1, None),
            Err(Outcome::Failed | Outcome::Refused) => return,
        };
        self.record(began, |history, span| {
            history
                .versions
                .on_add(span, &Bytes::from(item.clone()), delta, sold)
                .unwrap();
            history.items.insert(item);
        });
    }

    async fn push_and_move(&mut self, job: String) {
        let (began, list) = (self.shared.now(), format!("taken:{}", self.node));
        self.record(began, |history, _| {
            history.lists.extend(["jobs".to_owned(), list.clone()]);
        });
        if let Err(outcome) = self.call(&format!("RPUSH jobs {job}")).await {
            return self.on_error(outcome, job);
        }
        self.record(began, |history, span| history.pushed.extend([(job, span)]));
        let began = self.acknowledge(STRONG);
        let moved = self.call(&format!("BLMOVE jobs {list} LEFT RIGHT 1")).await;
        if let Some(job) = moved.ok().filter(|job| job != NIL) {
            self.acknowledge(STRONG);
            self.record(began, |history, span| history.on_move(&job, &list, span));
        }
    }

    /// Sends a Redis command, with a new connection if the last one broke.
    async fn call(&mut self, command: &str) -> Result<String, Outcome> {
        let mut redis = match self.redis.take() {
            Some(redis) => redis,
            None => self.connect().await.ok_or(Outcome::Failed)?,
        };
        let Ok(Ok(reply)) = timeout(TIMEOUT, redis.call(command)).await else {
            return Err(Outcome::Unknown);
        };
        self.redis = Some(redis);
        let reply = text_of(&reply);
        match reply
            .strip_prefix('-')
            .and_then(|error| error.split(' ').next())
        {
            None => Ok(reply),
            Some("UNKNOWN") => Err(Outcome::Unknown),
            Some("LOADING" | "TRYAGAIN") => Err(Outcome::Failed),
            Some(_) => panic!("{command} at {}: {reply}", self.node),
        }
    }

    async fn connect(&self) -> Option<RedisConnection> {
        let mut redis = RedisConnection::open(&self.address).await.ok()?;
        let reply = redis.call(&format!("AUTH {STRONG} any")).await.ok()?;
        assert_eq!(text_of(&reply), "OK");
        Some(redis)
    }

    fn on_error(&self, outcome: Outcome, id: String) {
        if outcome != Outcome::Unknown {
            self.shared.history.lock().unwrap().failed.insert(id);
        }
    }

    /// Counts an acknowledged write, and returns the time.
    fn acknowledge(&self, keyspace: &'static str) -> u64 {
        let mut writes = self.shared.writes.lock().unwrap();
        let now = self.shared.now();
        writes.push((now, keyspace, self.node.clone()));
        now
    }

    /// Adds a finished request to the history, in which all regions count as one.
    fn record(&self, began: u64, add: impl FnOnce(&mut StrongHistory, Span)) {
        let mut history = self.shared.history.lock().unwrap();
        let (region, ended) = (RegionId::ALL, self.shared.now());
        add(
            &mut history,
            Span {
                region,
                began,
                ended,
            },
        );
    }
}

fn version_of(metadata: &Metadata) -> Version {
    assert_eq!(metadata.region, "*");
    (parse_timestamp(&metadata.timestamp).unwrap(), RegionId::ALL)
}
