//! A worker sends one request at a time over its own connection.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use hyper::{Method, Uri};
use tokio::time::Instant;

use super::ack_log::{AckLog, AckedWrite};
use super::arrivals::Arrivals;
use super::backlog::{Journal, JournalEntry};
use super::connection::{Connection, Outcome};
use super::lag::{Sample, Sampler};
use super::leaders::Leaders;
use super::stats::OpStats;
use super::workload::{Kind, OpId, Operation, Stream, make_value};

/// The number of keys that a worker writes in turn if writes are logged.
const EXCLUSIVE_KEYS: u64 = 64;

/// What the workers of a region share.
pub(super) struct RegionRun {
    pub(super) region: String,
    /// `/v1/kv/{keyspace}/{key_prefix}`, escaped.
    pub(super) path: String,
    pub(super) key_prefix: String,
    pub(super) leaders: Option<Arc<Leaders>>,
    /// `None` in a closed loop.
    pub(super) arrivals: Option<Arc<Arrivals>>,
    pub(super) measure_from: Instant,
    pub(super) end: Option<Instant>,
    /// The number of operations that are left, if the run stops after a number of them.
    pub(super) left: Option<AtomicU64>,
    pub(super) stop: Arc<AtomicBool>,
    pub(super) value_bytes: usize,
    pub(super) stats: Mutex<BTreeMap<Kind, OpStats>>,
    /// The statistics of each second, if the plan has `has_series`.
    pub(super) seconds: Option<Mutex<BTreeMap<(u64, Kind), OpStats>>>,
    pub(super) sampler: Option<Sampler>,
    /// The log, and the id of the run.
    pub(super) ack_log: Option<(Arc<AckLog>, u64)>,
    /// Acknowledged writes that could not be logged.
    pub(super) unlogged: AtomicU64,
    pub(super) journal: Option<Arc<Journal>>,
}

pub(super) struct Worker {
    region: Arc<RegionRun>,
    /// Unique in the run. It is part of all values.
    id: u64,
    connection: Connection,
    stream: Stream,
    exclusive_keys: ExclusiveKeys,
    writes: u64,
}

/// Keys that only one worker writes. After a write with an unknown outcome, a key is not used again: that write could
/// take effect later, and would look like the loss of a newer one.
#[derive(Default)]
struct ExclusiveKeys {
    turn: u64,
    /// Generation, and number of writes, of each key.
    keys: BTreeMap<u64, (u64, u64)>,
}

struct Request {
    kind: Kind,
    /// The key without the prefix.
    name: String,
    uri: Uri,
    /// The number of the write in its value.
    n: u64,
    body: Bytes,
    purpose: Purpose,
}

/// What to do when the request is acknowledged.
enum Purpose {
    Load,
    /// Measure how long the write takes to other regions.
    LagSample,
    /// Log the write of one of the [`ExclusiveKeys`].
    Logged {
        slot: u64,
    },
}

impl Worker {
    pub(super) fn new(
        region: Arc<RegionRun>,
        id: u64,
        connection: Connection,
        stream: Stream,
    ) -> Self {
        Self {
            region,
            id,
            connection,
            stream,
            exclusive_keys: ExclusiveKeys::default(),
            writes: 0,
        }
    }

    /// Works until the end of the run.
    pub(super) async fn run(mut self) {
        self.connection.open_early().await;
        while let Some(due) = self.region.next().await {
            let is_measured = due >= self.region.measure_from;
            if is_measured && !self.region.take_operation() {
                if let Some(arrivals) = &self.region.arrivals {
                    arrivals.close();
                }
                return;
            }
            let Some(request) = self.request(due, is_measured) else {
                return;
            };
            let sent = Instant::now();
            let mut outcome = Outcome::Failed(String::new());
            let methods: &[Method] = match request.kind {
                Kind::Read => &[Method::GET],
                Kind::Write => &[Method::PUT],
                Kind::Update => &[Method::GET, Method::PUT],
            };
            for method in methods {
                let leader = self.region.leader(&request.name);
                let (uri, body) = (request.uri.clone(), request.body.clone());
                let body = if *method == Method::GET {
                    Bytes::new()
                } else {
                    body
                };
                let call = self
                    .connection
                    .call_leader(leader, method.clone(), uri, body);
                outcome = call.await;
                if !matches!(outcome, Outcome::Done { .. }) {
                    break;
                }
            }
            let acked = Instant::now();
            self.region.count(request.kind, &outcome, due, acked);
            self.finish(request, &outcome, sent, acked);
            if let Some(pause) = self.connection.pause() {
                tokio::time::sleep(pause).await;
            }
        }
    }

    fn request(&mut self, now: Instant, is_measured: bool) -> Option<Request> {
        let Operation { kind, key } = self.stream.next_operation();
        let (mut n, mut purpose) = (self.writes, Purpose::Load);
        let sampler = self.region.sampler.as_ref();
        let sampler = sampler.filter(|_| kind == Kind::Write && is_measured);
        let name = if let Some((_, run)) = &self.region.ack_log {
            let (slot, generation, number) = self.exclusive_keys.next();
            (n, purpose) = (number, Purpose::Logged { slot });
            format!("{run:x}-{}-{slot}-{generation}", self.id)
        } else if let Some(slot) = sampler.and_then(|sampler| sampler.choose(now)) {
            purpose = Purpose::LagSample;
            format!("lag-{}-{slot}", self.region.region)
        } else {
            key.to_string()
        };
        let body = match kind {
            Kind::Read => Bytes::new(),
            Kind::Write | Kind::Update => {
                self.writes += 1;
                let op = OpId { stream: self.id, n };
                make_value(op, self.region.value_bytes)
            }
        };
        let uri = Uri::try_from(format!("{}{name}", self.region.path)).ok()?;
        Some(Request {
            kind,
            name,
            uri,
            n,
            body,
            purpose,
        })
    }

    fn finish(&mut self, request: Request, outcome: &Outcome, sent: Instant, acked: Instant) {
        let timestamp = match (outcome, &request.purpose) {
            (Outcome::Done { timestamp, .. }, _) => *timestamp,
            (Outcome::Unknown(_), Purpose::Logged { slot }) => {
                return self.exclusive_keys.retire(*slot);
            }
            (Outcome::Unknown(_) | Outcome::Failed(_), _) => return,
        };
        let region = &self.region;
        if let Some(journal) = &region.journal
            && let Some(timestamp) = timestamp
            && request.kind != Kind::Read
            && acked >= region.measure_from
        {
            let write = JournalEntry {
                uri: request.uri.clone(),
                timestamp,
                acked,
                bytes: request.body.len() as u64,
            };
            journal.add(&region.region, write);
        }

        match (request.purpose, &region.ack_log, &region.sampler) {
            (Purpose::Logged { .. }, Some((log, _)), _) => {
                let key = format!("{}{}", region.key_prefix, request.name);
                let acked = AckedWrite {
                    n: request.n,
                    hash: AckedWrite::hash_of(&request.body),
                };
                if log.add(&key, acked, timestamp).is_err() {
                    region.unlogged.fetch_add(1, Ordering::Relaxed);
                }
            }
            (Purpose::LagSample, _, Some(sampler)) => {
                if let Some(timestamp) = timestamp {
                    sampler.watch(&Sample {
                        uri: request.uri,
                        timestamp,
                        sent,
                        acked,
                    });
                }
            }
            (_, _, _) => {}
        }
    }
}

impl ExclusiveKeys {
    /// The next key in turn: slot, generation, and the number of this write.
    fn next(&mut self) -> (u64, u64, u64) {
        let slot = self.turn % EXCLUSIVE_KEYS;
        self.turn += 1;
        let (generation, n) = self.keys.entry(slot).or_default();
        *n += 1;
        (slot, *generation, *n)
    }

    fn retire(&mut self, slot: u64) {
        let (generation, _) = self.keys.entry(slot).or_default();
        *generation += 1;
    }
}

impl RegionRun {
    /// Waits for the next request, and returns when it is due; `None` at the end of the run.
    pub(super) async fn next(&self) -> Option<Instant> {
        let due = match &self.arrivals {
            Some(arrivals) => arrivals.next().await?,
            None => Instant::now(),
        };
        let is_over = self.stop.load(Ordering::Relaxed) || self.end.is_some_and(|end| due >= end);
        (!is_over).then_some(due)
    }

    fn leader(&self, name: &str) -> Option<usize> {
        let leaders = self.leaders.as_ref()?;
        leaders.of(format!("{}{name}", self.key_prefix).as_bytes())
    }

    /// Takes one of the operations that are left; false if there are none.
    fn take_operation(&self) -> bool {
        let Some(left) = &self.left else { return true };
        let take = |left: u64| left.checked_sub(1);
        left.try_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .is_ok()
    }

    /// Records an operation, unless it belongs to the warm-up. A time series goes by its end: what was due says nothing about throughput.
    pub(super) fn count(&self, kind: Kind, outcome: &Outcome, due: Instant, ended: Instant) {
        let time = if self.seconds.is_some() { ended } else { due };
        let Some(elapsed) = time.checked_duration_since(self.measure_from) else {
            return;
        };
        let latency = ended.saturating_duration_since(due);
        if let Some(seconds) = &self.seconds {
            let mut seconds = seconds.lock().unwrap_or_else(PoisonError::into_inner);
            seconds
                .entry((elapsed.as_secs(), kind))
                .or_insert_with(OpStats::coarse)
                .add(outcome, latency);
        }
        let mut stats = self.stats.lock().unwrap_or_else(PoisonError::into_inner);
        stats
            .entry(kind)
            .or_insert_with(OpStats::new)
            .add(outcome, latency);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_with_an_unknown_write_is_never_written_again() {
        let mut keys = ExclusiveKeys::default();
        let first: Vec<_> = (0..EXCLUSIVE_KEYS).map(|_| keys.next()).collect();
        assert_eq!(first[3], (3, 0, 1));
        keys.retire(3);
        let second: Vec<_> = (0..EXCLUSIVE_KEYS).map(|_| keys.next()).collect();
        assert_eq!((second[2], second[3]), ((2, 0, 2), (3, 1, 2)));
    }
}
