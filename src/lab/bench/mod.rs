//! `sterna bench`: puts load on a running cluster and prints the results.

mod check;
pub(super) mod load;
mod show;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use sterna_client::Client;
use sterna_command::cluster_version;
use sterna_command::merge_policy::policy_of;
use sterna_command::options::{KeyspaceArgs, duration};
use sterna_command::signals::stop_signal;
use sterna_command::{CommandError, Exit, Result, RunningCommand, clock};
use sterna_placement::{MergePolicy, units};
use sterna_wire::json::Status;

use load::workload::{Distribution, Mix, Spec};
use load::{AckLogPlan, LagPlan, Plan, Protocol, RegionNodes, Until};

/// The time that a node has for a request without --timeout.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Put load on a running cluster, and measure latency, throughput and replication lag.
///
/// Each region gets its own clients. By default they work in a closed loop: each client sends the next request when the
/// last one is answered. With --rate they work in an open loop: requests are due at a fixed rate, and latency counts from
/// when a request was due.
///
/// With --lag, some writes are watched in the other regions, to measure how long it takes until an `eventual` read finds
/// them.
///
/// With --ack-log, every acknowledged write is logged. --check-ack-log reads them back from every region, and reports
/// lost writes. You may kill nodes during a run: errors do not stop it.
///
/// The exit code is 1 if the run is interrupted, or if no operation has succeeded in one of its regions.
#[derive(Args, Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
#[command(after_help = "\
Examples:
  sterna bench --duration 10s
  sterna bench --workload mixed:0.2 --distribution zipf --rate 2000 --duration 1m
  sterna bench --regions us-east --concurrency 64 --value-bytes 100 --json
  sterna bench --rate 500 --lag --rtt us-east:eu-west=70.5,us-east:ap-northeast=150
  sterna bench --ack-log acks.tsv --duration 1m   (kill -9 a node meanwhile)
  sterna bench --check-ack-log acks.tsv")]
pub struct BenchArgs {
    #[command(flatten)]
    target: KeyspaceArgs,
    /// Regions that get load: `all`, or names separated by commas
    #[arg(long, default_value = "all", value_name = "NAMES")]
    regions: String,
    /// `write`, `read`, or both: `mixed:0.2` has 20 % writes, and `updates:0.2` 20 % reads with a write of the same key
    #[arg(long, default_value = "write")]
    workload: Mix,
    /// Clients in each region. Each has one connection
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=4096), value_name = "N")]
    concurrency: u16,
    /// Send each request to the node that leads its key, as a client that knows the leaders can. Otherwise each client
    /// sends all its requests to one node
    #[arg(long)]
    leaders: bool,
    /// Requests per second in each region (open loop)
    #[arg(long, value_name = "R")]
    rate: Option<f64>,
    /// How long to measure
    #[arg(long, default_value = "30s", value_parser = duration, value_name = "TIME", conflicts_with = "count")]
    duration: Duration,
    /// Stop after this number of operations in each region, instead of --duration
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// How long to run before measuring
    #[arg(long, default_value = "2s", value_parser = duration, value_name = "TIME")]
    warmup: Duration,
    /// Size of the values, at least 16. They cannot be compressed
    #[arg(long, default_value_t = 1024, value_parser = units::size::<usize>, value_name = "SIZE")]
    value_bytes: usize,
    /// Number of keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..), value_name = "N")]
    keys: u64,
    /// Beginning of all keys
    #[arg(long, default_value = "bench-", value_name = "TEXT")]
    key_prefix: String,
    /// How keys are chosen: `uniform`, or `zipf` for some keys much more often than others
    #[arg(long, default_value = "uniform")]
    distribution: Distribution,
    /// The same seed chooses the same operations and keys
    #[arg(long, default_value_t = 1, value_name = "N")]
    seed: u64,
    /// Measure replication lag
    #[arg(long)]
    lag: bool,
    /// With --lag: watch at most this many writes per second in each region
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000), value_name = "N")]
    lag_samples: u32,
    /// With --lag: round-trip times in milliseconds, such as a:b=70.5,a:c=150 [default: those of emulated links]
    #[arg(long, value_name = "PAIRS")]
    rtt: Option<String>,
    /// Append every acknowledged write to this file
    #[arg(long, value_name = "FILE")]
    ack_log: Option<PathBuf>,
    /// Instead of load: check that every region has all writes in this file
    #[arg(long, value_name = "FILE", conflicts_with = "ack_log")]
    check_ack_log: Option<PathBuf>,
    /// With --check-ack-log: how long to wait for writes that are missing
    #[arg(long, default_value = "30s", value_parser = duration, value_name = "TIME")]
    wait: Duration,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl BenchArgs {
    /// Runs the command. `out` gets its results.
    pub fn start<'a>(&'a self, out: &'a mut dyn Write) -> RunningCommand<'a> {
        Box::pin(self.run(out))
    }

    async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let client = self.target.client()?;
        let status = cluster_version::status(&client).await?;
        let name = self.target.keyspace.name();
        if status
            .keyspaces
            .iter()
            .any(|it| it.name == name && policy_of(it) == Some(MergePolicy::Tables))
        {
            return Err(CommandError::usage(format!(
                "keyspace `{name}` has tables instead of keys: choose another, or use a benchmark for DynamoDB"
            )));
        }
        if let Some(path) = &self.check_ack_log {
            let scope = check::Scope {
                keyspace: self.target.keyspace.name(),
                regions: &region_nodes(&status, "all")?,
                wait: self.wait,
            };
            return check::run(&client, path, &scope, self.json, out).await;
        }
        let plan = self.plan(&client, &status).await?;
        if !self.json {
            show::plan(&plan, out)?;
        }
        let (signal, mut is_interrupted) = (stop_signal()?, false);
        let interrupt = async {
            signal.await;
            is_interrupted = true;
        };
        let report = load::run(&plan, interrupt).await?;
        if self.json {
            show::json(&plan, &report, out)?;
        } else {
            show::tables(&report, out)?;
        }

        if is_interrupted {
            tracing::warn!("the run was interrupted, so the results are of only a part of it");
        }
        let unmeasured = plan.unmeasured_regions(&report);
        for region in &unmeasured {
            tracing::warn!("no operation has succeeded in {region}");
        }

        let is_complete = !is_interrupted && unmeasured.is_empty() && report.unlogged == 0;
        Ok(Exit::success_if(is_complete))
    }

    async fn plan(&self, client: &Client, status: &Status) -> Result<Plan> {
        let lag = if self.lag {
            Some(self.lag_plan(client, status).await?)
        } else {
            None
        };
        Ok(Plan {
            protocol: Protocol::Http,
            access: client.access(),
            regions: region_nodes(status, &self.regions)?,
            keyspace: self.target.keyspace.name().to_owned(),
            key_prefix: self.key_prefix.clone(),
            consistency: self.target.consistency,
            timeout: self.target.node.timeout.unwrap_or(TIMEOUT),
            workload: Spec {
                mix: self.workload,
                keys: self.keys,
                distribution: self.distribution,
                value_bytes: self.value_bytes,
            },
            concurrency: self.concurrency,
            uses_leaders: self.leaders,
            rate: self.rate,
            growth: 0.0,
            rate_changes: Vec::new(),
            has_series: false,
            until: self
                .count
                .map_or(Until::Elapsed(self.duration), Until::Count),
            warmup: self.warmup,
            seed: self.seed,
            lag,
            ack_log: self.ack_log.clone().map(|path| AckLogPlan {
                path,
                run: clock::wall().0,
            }),
            journal: None,
        })
    }

    async fn lag_plan(&self, client: &Client, status: &Status) -> Result<LagPlan> {
        let name = self.target.keyspace.name();
        let mut keyspaces = status.keyspaces.iter();
        if keyspaces
            .any(|it| it.name == name && it.strong && policy_of(it) == Some(MergePolicy::Redis))
        {
            return Err(CommandError::usage(format!(
                "the strong keyspace `{name}` has no lag, because its leader answers the reads of all regions: leave --lag out"
            )));
        }
        let round_trips = match &self.rtt {
            Some(text) => parse_rtt(text)?,
            None => (client.links().await?.unwrap_or_default().into_iter())
                .map(|link| ((link.a, link.b), link.rtt_ms))
                .collect(),
        };
        let mut one_way = BTreeMap::new();
        for ((a, b), rtt_ms) in round_trips {
            // The round trip of a mistyped region would have no effect.
            region_nodes(status, &format!("{a},{b}"))?;

            let half = Duration::try_from_secs_f64(rtt_ms / 2e3).map_err(|error| {
                CommandError::usage(format!("round-trip time {rtt_ms}: {error}"))
            })?;
            one_way.insert((a.clone(), b.clone()), half);
            one_way.insert((b, a), half);
        }
        Ok(LagPlan {
            samples_per_second: self.lag_samples,
            watchers: region_nodes(status, "all")?,
            one_way,
        })
    }
}

/// The nodes of the regions in a list separated by commas, or of `all`.
fn region_nodes(status: &Status, names: &str) -> Result<Vec<RegionNodes>> {
    let known = status.region_names();
    let wanted: Vec<String> = match names {
        "all" => known.clone(),
        names => names
            .split(',')
            .map(|name| name.trim().to_owned())
            .collect(),
    };
    if let Some(unknown) = wanted.iter().find(|name| !known.contains(name)) {
        let known = known.join(", ");
        return Err(CommandError::usage(format!(
            "no region `{unknown}`: there are {known}"
        )));
    }
    let nodes = |region: &str| {
        let here = status.nodes.iter().filter(|node| node.region == region);
        here.map(|node| node.http.clone()).collect()
    };
    Ok((wanted.into_iter())
        .map(|region| RegionNodes {
            nodes: nodes(&region),
            region,
        })
        .collect())
}

/// Two regions, and the round-trip time between them in milliseconds.
type RoundTrip = ((String, String), f64);

/// Parses `a:b=70.5,a:c=150`.
fn parse_rtt(text: &str) -> Result<Vec<RoundTrip>> {
    let parse = |pair: &str| {
        let (names, rtt_ms) = pair.trim().split_once('=')?;
        let (a, b) = names.split_once(':')?;
        let rtt_ms: f64 = rtt_ms.parse().ok()?;
        (rtt_ms >= 0.0).then(|| ((a.to_owned(), b.to_owned()), rtt_ms))
    };
    let help = || {
        CommandError::usage(format!(
            "`{text}` is not a list of round-trip times: write a:b=70.5,a:c=150"
        ))
    };
    text.split(',')
        .map(|pair| parse(pair).ok_or_else(help))
        .collect()
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use serde_json::Value;
    use sterna_test_fake::{Fake, run_to_exit};

    use super::*;

    #[derive(clap::Parser)]
    enum Command {
        Bench(BenchArgs),
    }

    impl sterna_test_fake::CommandLine for Command {
        fn start<'a>(&'a self, out: &'a mut dyn Write, _: &'a mut dyn Write) -> RunningCommand<'a> {
            let Self::Bench(args) = self;
            args.start(out)
        }
    }

    async fn check(fake: &Fake, words: &str) -> Result<(Exit, Value)> {
        let words = format!("bench --json --warmup=10ms {words}");
        let (exit, text) = run_to_exit::<Command>(fake, &words).await?;
        Ok((exit, serde_json::from_str(&text).unwrap()))
    }

    #[tokio::test]
    async fn a_counted_closed_loop_does_exactly_so_many_operations_in_each_region() {
        let fake = Fake::start(&[("eu", 2), ("us", 1)]).await;
        let (exit, report) = check(&fake, "--count 200 --concurrency 4 --workload mixed:0.5")
            .await
            .unwrap();
        assert_eq!(exit, Exit::Success);
        let mut ops = BTreeMap::new();
        for line in report["lines"].as_array().unwrap() {
            *ops.entry(line["region"].to_string()).or_insert(0) += line["ok"].as_u64().unwrap();
        }
        assert_eq!(ops.into_values().collect::<Vec<_>>(), [200, 200]);
    }

    #[tokio::test]
    async fn an_open_loop_keeps_its_rate() {
        let fake = Fake::start(&[("eu", 1)]).await;
        let words = format!(
            "sterna bench --warmup=10ms --rate 400 --count 500 {}",
            fake.endpoint_option()
        );
        let Command::Bench(args) = Command::parse_from(words.split(' '));
        let client = args.target.client().unwrap();
        let status = client.status().await.unwrap();
        let mut plan = args.plan(&client, &status).await.unwrap();
        plan.has_series = true;
        let report = load::run(&plan, std::future::pending()).await.unwrap();
        let per_second: Vec<_> = report.series.iter().map(|point| point.ok).collect();
        // Requests count when they end, which may include the four of the warm-up. `arrivals.rs` tests when they are due.
        assert!(
            (500..=504).contains(&per_second.iter().sum::<u64>()),
            "{per_second:?}"
        );
        assert!(
            report
                .series
                .iter()
                .all(|point| point.second > 0 || point.ok <= 404),
            "{per_second:?}"
        );
        assert!(report.seconds >= 499.0 / 400.0, "{report:?}");
    }

    #[tokio::test]
    async fn lag_is_measured_for_each_pair_and_beyond_the_links_delay() {
        let fake = Fake::start(&[("eu", 1), ("us", 1)]).await;
        fake.state().delay = Duration::from_millis(60);
        let words = "--rate 100 --count 40 --lag --lag-samples 50 --rtt eu:us=80";
        let (_, report) = check(&fake, words).await.unwrap();
        let lags = report["lags"].as_array().unwrap();
        assert_eq!(lags.len(), 2);
        for (lag, writes) in lags.iter().zip(report["lines"].as_array().unwrap()) {
            assert!(lag["samples"].as_u64().unwrap() > 0, "{lag}");
            assert_eq!(lag["one_way_micros"], 40_000);
            let p50 = lag["since_acked_micros"]["p50"].as_u64().unwrap();
            // The delay begins with the write, so a late acknowledgement shortens what is left of it.
            let latency = writes["latency_micros"]["p90"].as_u64().unwrap();
            assert!(p50 + latency >= 60_000, "{report}");
            let beyond = lag["sent_beyond_micros"]["p50"].as_u64().unwrap();
            assert!(beyond >= 19_000, "{lag}");
        }
    }

    #[tokio::test]
    async fn a_lost_write_is_found_by_the_ack_log() {
        let fake = Fake::start(&[("eu", 1), ("us", 1)]).await;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("acks").display().to_string();
        let load = format!("--ack-log {path} --count 400 --concurrency 2");
        fake.state()
            .faults
            .extend(["unavailable", "unknown_outcome"]);
        let (_, report) = check(&fake, &load).await.unwrap();
        let failed: u64 = (report["lines"].as_array().unwrap().iter())
            .map(|line| line["failed"].as_u64().unwrap() + line["unknown"].as_u64().unwrap())
            .sum();
        assert!(failed <= 2, "{report}");
        let read_back = format!("--check-ack-log {path} --wait 1ms");
        let (exit, found) = check(&fake, &read_back).await.unwrap();
        assert_eq!(exit, Exit::Success, "{found}");
        fake.lose_writes();
        let (exit, found) = check(&fake, &read_back).await.unwrap();
        assert_eq!(exit, Exit::Negative, "{found}");
        let lost = found["lost"].as_array().unwrap();
        assert_eq!(lost.len(), 4, "{found}");
        for what in ["nothing", "write "] {
            let is_so = |loss: &&Value| loss["found"].as_str().unwrap().starts_with(what);
            assert_eq!(lost.iter().filter(is_so).count(), 2, "{found}");
        }
    }

    /// Requests that are due during a stall count from when they were due.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_server_that_stalls_for_a_tenth_of_the_time_shows_in_p99() {
        const STALL: Duration = Duration::from_millis(300);
        let fake = Fake::start(&[("eu", 1)]).await;
        let stall = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            tokio::task::block_in_place(|| {
                let _held = fake.state();
                let (_sender, never) = std::sync::mpsc::channel::<()>();
                _ = never.recv_timeout(STALL);
            });
        };
        let (report, ()) = tokio::join!(check(&fake, "--rate 200 --duration 3s"), stall);
        let (_, report) = report.unwrap();
        let latency = &report["lines"][0]["latency_micros"];
        assert!(latency["p99"].as_u64().unwrap() > 200_000, "{latency}");
        assert!(latency["p50"].as_u64().unwrap() < 100_000, "{latency}");
    }

    #[tokio::test]
    async fn workers_go_on_with_another_node_when_theirs_is_gone() {
        let fake = Fake::start(&[("eu", 2)]).await;
        fake.stop("eu-2");
        let (_, report) = check(&fake, "--count 50 --concurrency 2").await.unwrap();
        let line = &report["lines"][0];
        assert!(line["ok"].as_u64().unwrap() >= 48, "{report}");
    }

    #[test]
    fn round_trip_times_are_read() {
        let read = parse_rtt("a:b=70.5, a:c=150").unwrap();
        assert_eq!(read[1], (("a".to_owned(), "c".to_owned()), 150.0));
        assert!(parse_rtt("a-b=3").is_err());
    }
}
