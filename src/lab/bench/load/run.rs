//! Runs a plan: starts workers and watchers, waits for them, and collects the results.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use sterna_command::{CommandError, Result};
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use super::ack_log::AckLog;
use super::arrivals::{self, Arrivals};
use super::connection::Connection;
use super::leaders::Leaders;
use super::report::{LagSummary, OpSummary, Point, Report};
use super::worker::{RegionRun, Worker};
use super::workload::{Mix, OP_ID_BYTES, Stream};
use super::{Plan, Protocol, Until, lag, redis};

/// The time that workers have to connect before the first request is due.
const LEAD: Duration = Duration::from_millis(50);
/// All regions begin within this time.
const STAGGER_MAX: Duration = Duration::from_millis(100);
/// The end of an open loop that stops after a number of operations.
const FAR: Duration = Duration::from_secs(30 * 24 * 3600);

/// The thread of an open loop must end even if its run is dropped.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs a plan. Stops early when `interrupt` resolves, and returns the results until then.
pub(crate) async fn run(plan: &Plan, interrupt: impl Future<Output = ()>) -> Result<Report> {
    check(plan)?;
    let start = Instant::now() + LEAD;
    let measure_from = start + plan.warmup;
    let end = match plan.until {
        Until::Elapsed(duration) => Some(measure_from + duration),
        Until::Count(_) => None,
    };
    let stop = Arc::new(AtomicBool::new(false));
    let _stops_timer = StopOnDrop(&stop);
    let mut watchers = JoinSet::new();
    let (mut samplers, pairs) = match &plan.lag {
        Some(lag) => lag::start(plan, lag, start, &mut watchers),
        None => (BTreeMap::new(), Vec::new()),
    };
    let log = match &plan.ack_log {
        Some(log) => Some((Arc::new(AckLog::open(&log.path)?), log.run)),
        None => None,
    };
    // Dropping the set aborts its tasks.
    let mut followers = JoinSet::new();
    let mut leaders = BTreeMap::new();
    for region in plan.regions.iter().filter(|_| plan.uses_leaders) {
        let found = Arc::new(Leaders::new(region, &escape(&plan.keyspace)));
        leaders.insert(region.region.clone(), Arc::clone(&found));
        let (stop, access) = (Arc::clone(&stop), plan.access.clone());
        followers.spawn(async move { found.follow(&stop, &access).await });
    }
    let regions: Vec<Arc<RegionRun>> = (plan.regions.iter().enumerate())
        .map(|(place, nodes)| {
            let prefix = escape(&plan.key_prefix);
            Arc::new(RegionRun {
                path: format!("/v1/kv/{}/{prefix}", escape(&plan.keyspace)),
                key_prefix: plan.key_prefix.clone(),
                leaders: leaders.remove(&nodes.region),
                arrivals: plan.rate.map(|rate| {
                    let delay = stagger(place, plan.regions.len(), rate);
                    let arrivals = Arrivals::new(start + delay, rate, plan.growth);
                    Arc::new(arrivals.with_changes(&plan.rate_changes))
                }),
                measure_from,
                end,
                left: match plan.until {
                    Until::Elapsed(_) => None,
                    Until::Count(count) => Some(AtomicU64::new(count)),
                },
                stop: Arc::clone(&stop),
                value_bytes: plan.workload.value_bytes,
                stats: Mutex::new(BTreeMap::new()),
                seconds: plan.has_series.then(Mutex::default),
                sampler: samplers.remove(&nodes.region),
                ack_log: log.clone(),
                journal: plan.journal.clone(),
                unlogged: AtomicU64::new(0),
                region: nodes.region.clone(),
            })
        })
        .collect();

    let mut workers = JoinSet::new();
    let mut timer = JoinSet::new();
    start_workers(plan, &regions, &mut workers);
    let arrivals = regions.iter().filter_map(|region| region.arrivals.clone());
    let open_loops: Vec<Arc<Arrivals>> = arrivals.collect();
    if !open_loops.is_empty() {
        let (end, stop) = (end.unwrap_or(start + FAR), Arc::clone(&stop));
        timer.spawn_blocking(move || arrivals::run(&open_loops, end, &stop));
    }
    wait(&mut workers, interrupt, &stop).await?;
    let elapsed = Instant::now().saturating_duration_since(measure_from);
    stop.store(true, Ordering::Relaxed);
    while let Some(ended) = timer.join_next().await {
        ended.map_err(worker_failed)?;
    }
    let mut lines: Vec<OpSummary> = (regions.iter())
        .flat_map(|region| lines(region, elapsed))
        .collect();
    if !plan.has_series {
        for line in &mut lines {
            line.distribution.clear();
            line.tail.clear();
        }
    }
    let series = regions.iter().flat_map(|region| points(region)).collect();
    let unlogged = (regions.iter())
        .map(|region| region.unlogged.load(Ordering::Relaxed))
        .sum();
    // This also drops the samplers, so the watchers end.
    drop(regions);
    while let Some(ended) = watchers.join_next().await {
        ended.map_err(worker_failed)?;
    }
    Ok(Report {
        seconds: elapsed.as_secs_f64(),
        lines,
        lags: (pairs.iter())
            .map(|pair| {
                let mut stats = pair.stats();
                stats.samples.retain(|_| plan.has_series);
                LagSummary::new(&pair.from, &pair.to, pair.one_way, stats)
            })
            .collect(),
        series,
        unlogged,
    })
}

/// How much later the open loop of a region begins. Otherwise the requests of all regions would be due in the same microsecond, and
/// nodes that share a machine would wait for each other.
fn stagger(place: usize, regions: usize, rate: f64) -> Duration {
    let interval = Duration::from_secs_f64(1.0 / rate).min(STAGGER_MAX);
    interval.mul_f64(place as f64 / regions as f64)
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn worker_failed(error: JoinError) -> CommandError {
    CommandError::Stopped(format!("a worker of the bench broke: {error}"))
}

fn check(plan: &Plan) -> Result<()> {
    let refuse = |message: &str| Err(CommandError::usage(message));
    if plan.regions.is_empty() || plan.regions.iter().any(|region| region.nodes.is_empty()) {
        return refuse("there is no node to talk to: see `sterna status`");
    }
    if plan.workload.value_bytes < OP_ID_BYTES {
        return refuse(
            "values must have at least 16 bytes: they begin with the number of the write",
        );
    }
    if plan.rate.is_some_and(|rate| !(0.001..=1e6).contains(&rate)) {
        return refuse("the rate must be between 0.001 and 1000000 a second");
    }
    if plan.ack_log.is_some() && plan.workload.mix != Mix::Write {
        return refuse("an ack log has only writes: use --workload write");
    }
    if plan.ack_log.is_some() && plan.lag.is_some() {
        return refuse("one run cannot have both --lag and --ack-log");
    }
    Ok(())
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

fn start_workers(plan: &Plan, regions: &[Arc<RegionRun>], workers: &mut JoinSet<()>) {
    let mut id = 0;
    for (region, nodes) in regions.iter().zip(&plan.regions) {
        for n in 0..usize::from(plan.concurrency.max(1)) {
            let (region, nodes) = (Arc::clone(region), nodes.nodes.clone());
            let seed = plan.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let stream = Stream::new(&plan.workload, seed.wrapping_add(id));
            match plan.protocol {
                Protocol::Http => {
                    let connection =
                        Connection::new(nodes, n, plan.consistency, plan.timeout, &plan.access);
                    workers.spawn(Worker::new(region, id, connection, stream).run())
                }
                Protocol::Redis => workers.spawn(redis::get_and_set(
                    region,
                    id,
                    redis::Connection::new(nodes, n, &plan.keyspace),
                    stream,
                )),
                Protocol::RedisChurn => workers.spawn(redis::churn(
                    region,
                    n,
                    redis::Connection::new(nodes, n, &plan.keyspace),
                )),
            };
            id += 1;
        }
    }
}

/// Waits for all workers. When `interrupt` resolves, it tells them to stop.
async fn wait(
    workers: &mut JoinSet<()>,
    interrupt: impl Future<Output = ()>,
    stop: &AtomicBool,
) -> Result<()> {
    let mut interrupt = std::pin::pin!(interrupt);
    let mut is_interrupted = false;
    loop {
        tokio::select! {
            ended = workers.join_next() => match ended {
                Some(ended) => ended.map_err(worker_failed)?,
                None => return Ok(()),
            },
            () = &mut interrupt, if !is_interrupted => {
                is_interrupted = true;
                stop.store(true, Ordering::Relaxed);
            }
        }
    }
}

fn points(region: &RegionRun) -> Vec<Point> {
    let Some(seconds) = &region.seconds else {
        return Vec::new();
    };
    let seconds = seconds.lock().unwrap_or_else(PoisonError::into_inner);
    let points = seconds.iter();
    points
        .map(|((second, kind), stats)| Point::new(&region.region, *second, *kind, stats))
        .collect()
}

fn lines(region: &RegionRun, elapsed: Duration) -> Vec<OpSummary> {
    let stats = region.stats.lock().unwrap_or_else(PoisonError::into_inner);
    let unsent = region.arrivals.as_ref().map_or(0, |a| a.unsent());
    let lines = stats.iter();
    lines
        .map(|(kind, stats)| OpSummary::new(&region.region, *kind, stats, elapsed, unsent))
        .collect()
}
