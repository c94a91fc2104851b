//! The traffic of a month between the nodes, and what a cloud charges for it.

use std::io::Write;
use std::time::Duration;

use clap::Parser;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use sterna_client::Client;
use sterna_command::Result;
use sterna_command::options::DEFAULT_KEYSPACE;
use sterna_command::table::write;
use sterna_core::Consistency::AllRegions;
use sterna_placement::{Topology, units};
use tokio::time::{Instant, sleep, sleep_until};

use super::probe::random_value;
use crate::sampler::region_of;

const MONTH_SECONDS: f64 = 30.0 * 86_400.0;
/// A higher load is scaled down to so many requests and bytes a second, divided by the number of regions.
const REQUESTS_MAX: f64 = 900.0;
const BYTES_MAX: f64 = 10e6;
const VALUE_BYTES_MAX: usize = 1 << 20;
/// The values together have about this size. Fewer would repeat in replies, which compresses.
const DATA_BYTES: usize = 256 << 10;
const KEYS_MIN: usize = 8;
const KEYS_MAX: usize = 256;
const CONCURRENCY: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(10);
const ATTEMPTS_MAX: usize = 5;
const METRIC: &str = "sterna_ip_sent_bytes_total{peer=\"";

/// A load, and the prices of its traffic.
#[derive(Parser, Clone, Copy, Debug, Serialize)]
#[command(next_help_heading = "Traffic of a month")]
pub(super) struct TrafficArgs {
    /// Writes a second, in all regions together
    #[arg(long, default_value_t = 100, value_name = "RATE")]
    writes: u32,
    /// Reads a second, in all regions together
    #[arg(long, default_value_t = 100, value_name = "RATE")]
    reads: u32,
    /// The size of their values, up to 1MiB. If yours compress, give the compressed size
    #[arg(long, default_value = "1KiB", value_parser = value_size, value_name = "SIZE")]
    value_size: usize,
    /// The price of a GB between two regions, in any currency
    #[arg(long, default_value_t = 0.02, value_parser = price, value_name = "PRICE")]
    region_price: f64,
    /// The price of a GB between two zones. If both ends are charged, give the sum
    #[arg(long, default_value_t = 0.02, value_parser = price, value_name = "PRICE")]
    zone_price: f64,
}

impl Default for TrafficArgs {
    fn default() -> Self {
        Self::parse_from(["plan"])
    }
}

fn value_size(text: &str) -> Result<usize, String> {
    match units::size(text)? {
        bytes @ 1..=VALUE_BYTES_MAX => Ok(bytes),
        _ => Err("give a size from 1 byte to 1MiB".to_owned()),
    }
}

fn price(text: &str) -> Result<f64, String> {
    let number = text
        .parse()
        .ok()
        .filter(|it: &f64| it.is_sign_positive() && *it < 1e9);
    number.ok_or_else(|| {
        "write a number such as 0.02: with a point, and without a sign or a currency".to_owned()
    })
}

#[derive(Debug, Serialize)]
pub(super) struct Traffic {
    load: TrafficArgs,
    lines: [Line; 2],
    /// What the figures stand for.
    summary: String,
}

/// A month between zones, or between regions.
#[derive(Debug, PartialEq, Serialize)]
struct Line {
    between: &'static str,
    idle_gb: f64,
    total_gb: f64,
    price: f64,
    cost: f64,
}

impl Line {
    /// `idle` and `busy` are bytes a second, without the load and with it.
    fn new(between: &'static str, idle: f64, busy: f64, price: f64) -> Self {
        let total_gb = busy * MONTH_SECONDS / 1e9;
        Self {
            between,
            idle_gb: idle * MONTH_SECONDS / 1e9,
            total_gb,
            price,
            cost: total_gb * price,
        }
    }
}

/// Bytes, or bytes a second.
#[derive(Clone, Copy, Default)]
struct Sent {
    zones: f64,
    regions: f64,
}

impl Sent {
    /// Adds what a load costs, if `share` of it has raised the traffic from `idle` to `busy`.
    fn add_load(&mut self, request: Request, idle: Self, busy: Self, share: f64) {
        self.zones += (busy.zones - idle.zones).max(0.0) / share;

        // Reads stay in their region, so they would only scale up noise.
        if matches!(request, Request::Write) {
            self.regions += (busy.regions - idle.regions).max(0.0) / share;
        }
    }
}

#[derive(Clone, Copy)]
enum Request {
    Read,
    Write,
}

impl TrafficArgs {
    /// Watches the cluster for `time` without a load, and for as long with the writes and with the reads.
    pub(super) async fn measure(
        self,
        client: &Client,
        topology: &Topology,
        time: Duration,
    ) -> Result<Traffic> {
        let client = &client.clone().with_timeout(Some(TIMEOUT));
        let nodes = Vec::from_iter(topology.nodes().map(|node| client.at(&node.http)));
        self.fill(client, time).await?;

        // The nodes go on talking about the last writes for some seconds.
        sleep(time).await;
        let (idle, _) = retry(time, || watch(client, topology, time, async { Ok(()) })).await?;

        let rate_max =
            REQUESTS_MAX.min(BYTES_MAX / self.value_size as f64) / topology.regions.len() as f64;
        let loads = [(Request::Read, self.reads), (Request::Write, self.writes)];
        let mut total = idle;

        for (request, wanted_rate) in loads.into_iter().filter(|(_, rate)| *rate > 0) {
            let rate = rate_max.min(wanted_rate.into());
            let due = (0..).map(|number| f64::from(number) / rate);
            let due = Vec::from_iter(due.take_while(|second| *second < time.as_secs_f64()));

            // The whole phase is repeated, because the traffic of a failed request is unknown.
            let phase = || watch(client, topology, time, self.send(request, &nodes, &due));
            let (busy, took) = retry(time, phase).await?;

            // A busy machine may have taken longer than planned.
            let real_rate = due.len() as f64 / took.as_secs_f64();
            total.add_load(request, idle, busy, real_rate / f64::from(wanted_rate));
        }

        let zones = Line::new("zones", idle.zones, total.zones, self.zone_price);
        let regions = Line::new("regions", idle.regions, total.regions, self.region_price);
        Ok(Traffic {
            load: self,
            lines: [zones, regions],
            summary: self.summary(rate_max),
        })
    }

    fn summary(self, rate_max: f64) -> String {
        let mut text = format!(
            "The traffic between the nodes in 30 days, at {} writes and {} reads a second in all regions together, with \
             random values of {} B and the level regional. The traffic of clients is left out.",
            self.writes, self.reads, self.value_size
        );
        if f64::from(self.writes.max(self.reads)) > rate_max {
            text += &format!(
                " It is scaled up from {rate_max:.0} requests a second. More requests share more packets, so expect less."
            );
        }
        text + " Clouds' prices differ: give yours with --zone-price and --region-price."
    }

    fn keys(self) -> usize {
        (DATA_BYTES / self.value_size).clamp(KEYS_MIN, KEYS_MAX)
    }

    async fn fill(self, client: &Client, pause: Duration) -> Result<()> {
        let everywhere = &client.clone().with_consistency(Some(AllRegions));
        let write = |key| retry(pause, move || self.put(everywhere, key));

        let writes = stream::iter(0..self.keys()).map(write);
        writes.buffer_unordered(CONCURRENCY).try_collect().await
    }

    async fn put(self, client: &Client, key: usize) -> Result<()> {
        let value = random_value(self.value_size);
        client
            .put(DEFAULT_KEYSPACE, &key.to_le_bytes(), value)
            .await?;
        Ok(())
    }

    /// Sends a request at each of these seconds, to the nodes in turn.
    async fn send(self, request: Request, nodes: &[Client], due: &[f64]) -> Result<()> {
        let start = Instant::now();
        let plan = due.iter().zip(nodes.iter().cycle());

        let requests = stream::iter(plan).map(async |(second, node)| {
            sleep_until(start + Duration::from_secs_f64(*second)).await;

            let key = fastrand::usize(..self.keys());
            match request {
                Request::Read => drop(node.get(DEFAULT_KEYSPACE, &key.to_le_bytes()).await?),
                Request::Write => self.put(node, key).await?,
            }
            Ok(())
        });
        requests.buffer_unordered(CONCURRENCY).try_collect().await
    }
}

/// Repeats a step that fails, as some do on a busy machine. The pause lets the traffic of the failed attempt end.
async fn retry<T, Step: Future<Output = Result<T>>>(
    pause: Duration,
    step: impl Fn() -> Step,
) -> Result<T> {
    for _ in 1..ATTEMPTS_MAX {
        if let Ok(value) = step().await {
            return Ok(value);
        }
        sleep(pause).await;
    }

    step().await
}

/// The bytes a second during a load, and how long that took: at least `time`.
async fn watch(
    client: &Client,
    topology: &Topology,
    time: Duration,
    load: impl Future<Output = Result<()>>,
) -> Result<(Sent, Duration)> {
    let start = Instant::now();
    let before = sent_bytes(client, topology).await?;

    load.await?;
    sleep_until(start + time).await;

    let took = start.elapsed();
    let after = sent_bytes(client, topology).await?;
    let rates = Sent {
        zones: (after.zones - before.zones) / took.as_secs_f64(),
        regions: (after.regions - before.regions) / took.as_secs_f64(),
    };
    Ok((rates, took))
}

/// What all nodes have sent so far. In a plan, each node has a zone of its own.
async fn sent_bytes(client: &Client, topology: &Topology) -> Result<Sent> {
    let region = |node: &str| region_of(topology, node).map(|it| it.id);

    let mut sent = Sent::default();
    for node in topology.nodes() {
        let metrics = client.at(&node.http).get_text("/metrics").await?;
        let lines = metrics.lines().filter_map(|it| it.strip_prefix(METRIC));

        for (peer, bytes) in lines.filter_map(|it| it.split_once("\"} ")) {
            let bytes = bytes.parse().unwrap_or(0.0);
            if region(peer) == region(&node.name) {
                sent.zones += bytes;
            } else {
                sent.regions += bytes;
            }
        }
    }
    Ok(sent)
}

impl Traffic {
    pub(super) fn print(&self, out: &mut dyn Write) -> Result<()> {
        let rows = self.lines.iter().map(|line| {
            vec![
                line.between.to_owned(),
                format!("{:.0}", line.idle_gb),
                format!("{:.0}", line.total_gb),
                line.price.to_string(),
                format!("{:.2}", line.cost),
            ]
        });

        writeln!(out, "\n{}\n", self.summary)?;
        let headers = [
            "between",
            ">GB when idle",
            ">GB in all",
            ">price of a GB",
            ">cost",
        ];
        write(out, &headers, rows)?;

        let cost: f64 = self.lines.iter().map(|line| line.cost).sum();
        Ok(writeln!(out, "\nTogether, that costs {cost:.2} a month.")?)
    }
}

#[cfg(test)]
mod tests {
    use sterna_test_fake::Fake;

    use super::*;

    /// Measures a node that fails the first write of the keys, and then this many writes of the load.
    async fn measure(failures: usize) -> Result<Traffic> {
        let fake = Fake::start(&[("eu", 1)]).await;
        let address = fake.address();
        let text = format!(
            r#"cluster = "fake"
            partitions = 1
            keyspace = [{{ name = "default", merge = "lww" }}]
            [[region]]
            name = "eu"
            node = [{{ id = "eu-1", zone = "a", http = "{address}", peer = "127.0.0.1:1" }}]"#
        );
        let topology = Topology::parse("the test", &text).unwrap();
        let client = Client::new(&address).unwrap();

        fake.state().faults.push_back("overloaded");
        let disturb = async {
            while fake.values(DEFAULT_KEYSPACE).len() < KEYS_MIN {
                tokio::task::yield_now().await;
            }
            fake.state().faults = vec!["unknown_outcome"; failures].into();
            Ok(())
        };

        // Each attempt sends one write.
        let load = TrafficArgs {
            writes: 1,
            reads: 0,
            value_size: DATA_BYTES / KEYS_MIN,
            region_price: 0.0,
            zone_price: 0.0,
        };
        let measured = load.measure(&client, &topology, Duration::from_millis(1));
        let (traffic, ()) = tokio::try_join!(measured, disturb)?;
        Ok(traffic)
    }

    #[tokio::test]
    async fn a_load_that_fails_is_measured_again_a_few_times() {
        measure(ATTEMPTS_MAX - 1).await.unwrap();

        let error = measure(ATTEMPTS_MAX).await.unwrap_err();
        assert!(error.to_string().contains("unknown_outcome"), "{error}");
    }

    #[test]
    fn only_the_traffic_of_the_load_is_scaled() {
        let wanted = Line {
            between: "zones",
            idle_gb: 2_592.0,
            total_gb: 9.0 * 2_592.0,
            price: 0.5,
            cost: 4.5 * 2_592.0,
        };

        let [idle, busy] = [1e6, 3e6].map(|zones| Sent {
            zones,
            regions: zones,
        });
        let mut total = idle;
        total.add_load(Request::Read, idle, busy, 0.25);
        assert!(total.regions <= idle.regions);
        assert_eq!(Line::new("zones", idle.zones, total.zones, 0.5), wanted);
    }

    #[test]
    fn prices_and_sizes_are_checked() {
        for text in ["$0.02", "0,02", "-1", "-0", "NaN", "inf", ""] {
            assert!(price(text).is_err(), "{text}");
        }
        assert_eq!(price("0"), Ok(0.0));
        assert_eq!(value_size("2kB"), Ok(2_000));
        assert!(value_size("0").is_err() && value_size("2MB").is_err());
    }
}
