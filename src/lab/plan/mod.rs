//! `sterna lab plan`: what users in given regions wait for.

mod advice;
mod case;
mod connection;
mod figures;
mod network;
mod pace;
mod probe;
mod protocol;
#[cfg(test)]
mod tests;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use sterna_command::{CommandError, Exit, Result, clock};
use sterna_placement::{Topology, units};
use sterna_wire::json::Status;
use sterna_wire::{StageTotals, Utc};
use tokio::time::sleep;

use super::round_trips::{RoundTrip, Source};
use super::sampler::Sampler;
use super::{ClusterArgs, new_directory, page, save};
use case::{Case, Figure, rounds};
use network::Network;
use pace::{DEFAULT_SECONDS, P99_SAMPLES_MIN, Pace, SAMPLES_MIN};
use probe::{Probes, VALUE_BYTES};
use protocol::Protocol;
use traffic::TrafficArgs;

const REGIONS_MAX: usize = 10;
/// Each of the four phases in which the traffic is measured takes `--seconds` divided by this.
const TRAFFIC_DIVISOR: u64 = 18;
/// Leaves room for the names of its nodes and its keyspace.
const NAME_BYTES_MAX: usize = 50;

/// Measure what users in your regions will wait for and what the traffic costs, and find the best leader for locks
///
/// Starts three nodes for each region on this machine, and measures each consistency level, sessions that move, the replication lag,
/// and each choice of a leader. Round trips are those measured between regions of AWS, or else estimated from the distance.
///
/// Each figure has its median, and also its p99 if it has at least 300 samples. Ask for them with --samples 300: the plan then
/// takes six minutes for three regions, instead of two.
///
/// The exit code is 1 if a request fails while latency is measured, or if the traffic cannot be measured.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  sterna lab plan us-east-1 eu-west-1 ap-southeast-1 --samples 300
  sterna lab plan us-east-1 eu-west-1 --protocol redis
  sterna lab plan frankfurt london tokyo --rtt frankfurt,london=14
  sterna lab plan us-east-1 eu-west-1 --writes 2000 --value-size 300 --region-price 0.05
  sterna lab plan plant office backup --rtt pings.csv")]
pub(super) struct PlanArgs {
    /// Two to ten regions of AWS, Google Cloud or Azure, or their cities. Other names need --rtt
    #[arg(required = true, value_delimiter = ',', value_parser = region_name, value_name = "REGION")]
    regions: Vec<String>,
    /// The protocol whose waits are measured. The traffic is always measured with HTTP
    #[arg(long, value_enum, default_value_t = Protocol::Http)]
    protocol: Protocol,
    /// Take this many samples for each figure, at 50 requests a second. A p99 needs 300
    #[arg(long, conflicts_with = "seconds", value_parser = clap::value_parser!(u32).range(i64::from(SAMPLES_MIN)..), value_name = "N")]
    samples: Option<u32>,
    /// Measure the waits for about this long, at 30 requests a second. Measuring the traffic adds a quarter of this time
    #[arg(long, default_value_t = DEFAULT_SECONDS, value_parser = units::seconds, value_name = "SECONDS")]
    seconds: u64,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    traffic: Option<TrafficArgs>,
}

fn region_name(text: &str) -> Result<String, String> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&text.len())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    is_valid.then(|| text.to_lowercase()).ok_or_else(|| {
        format!("write 1 to {NAME_BYTES_MAX} characters of a-z 0-9 - _, such as sao-paulo")
    })
}

impl PlanArgs {
    pub(super) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let network = self.network()?;
        let topology = network.topology(self.protocol);
        Topology::parse("the planned topology", &topology)?;
        for RoundTrip { a, b, ms, source } in &network.round_trips {
            let source = match source {
                Source::Given => "as given",
                Source::Aws => "measured at AWS in 2020",
                Source::Distance => "estimated from the distance",
            };
            writeln!(out, "{a} - {b}: {ms} ms there and back, {source}")?;
        }
        let dir = new_directory(&self.cluster.out, "plan")?;
        let began = Utc(clock::wall()).to_string();
        let absent = BTreeSet::new();
        let processes = self.cluster.start(&dir, &topology, absent, out).await?;
        let client = processes.client()?;
        let probes = Probes::prepare(&client, &network, &processes.topology, self.protocol).await?;
        let sampler = Sampler::new(&processes.topology, client.clone(), processes.data());

        let rounds = rounds(&network.regions, self.protocol);
        let count = rounds.iter().flatten().count();
        let pace = self.pace(count);
        writeln!(
            out,
            "measuring {count} figures with {} samples each, for about {} s",
            pace.samples,
            pace.time(count).as_secs().max(1)
        )?;
        out.flush()?;
        let (figures, errors) = measure(rounds, pace, &network, &probes, &sampler).await;

        let machine = sampler.machine();
        let advice = advice::advice(&network, self.protocol, &figures);

        // Only now, so that its load does not make the machine look busy.
        let time = Duration::from_secs((self.seconds / TRAFFIC_DIVISOR).max(1));
        writeln!(out, "measuring the traffic")?;
        let load = self.traffic.unwrap_or_default();
        let traffic = load.measure(&client, &processes.topology, time).await;

        let mut warnings = machine.warnings();
        if let Err(error) = &traffic {
            warnings.push(format!("the traffic could not be measured: {error}"));
        }
        let traffic = traffic.ok();
        if let (count, Some(error)) = (errors.len(), errors.first()) {
            warnings.push(format!("{count} failed requests are left out: {error}"));
        }
        let plan = json!({
            "version": env!("CARGO_PKG_VERSION"), "began": began, "machine": machine, "warnings": warnings,
            "value_bytes": VALUE_BYTES, "rate": pace.rate, "regions": network.regions, "round_trips": network.round_trips,
            "figures": figures, "advice": advice, "traffic": traffic, "topology": topology,
            "protocol": self.protocol, "p99_samples_min": P99_SAMPLES_MIN,
        });
        save(&dir.join("plan.json"), &plan)?;
        // With the usual ports, for `dev` and experiments.
        let file = dir.join("topology.toml");
        std::fs::write(&file, topology).map_err(CommandError::file("write", &file))?;
        let page = page::write(&dir, page::PLAN, &plan)?;
        figures::print(&network.regions, &figures, out)?;
        if let Some(traffic) = &traffic {
            traffic.print(out)?;
        }
        if let Some(advice) = advice {
            let sentences = advice.sentences.join("\n");
            writeln!(out, "\n{sentences}\n\n  {}", advice.command)?;
        }
        for warning in warnings {
            writeln!(out, "warning: {warning}")?;
        }
        writeln!(out, "\nopen {}", page.display())?;

        Ok(Exit::success_if(errors.is_empty() && traffic.is_some()))
    }

    fn network(&self) -> Result<Network<'_>> {
        let regions = Vec::from_iter(self.regions.iter().map(String::as_str));
        if !(2..=REGIONS_MAX).contains(&regions.len())
            || BTreeSet::from_iter(&regions).len() < regions.len()
        {
            return Err(CommandError::usage(format!(
                "name 2 to {REGIONS_MAX} regions, each once, such as us-east-1 eu-west-1 ap-southeast-1"
            )));
        }
        Ok(Network {
            round_trips: self.cluster.round_trips.between(&regions)?,
            regions,
        })
    }

    fn pace(&self, figures: usize) -> Pace {
        match self.samples {
            Some(samples) => Pace::counted(samples as usize),
            None => Pace::timed(self.seconds, figures),
        }
    }
}

/// Measures one round after the other. Returns the figures, and the errors of the requests that have failed.
async fn measure<'a>(
    rounds: Vec<Vec<Case<'a>>>,
    pace: Pace,
    network: &Network<'a>,
    probes: &Probes<'_>,
    sampler: &Sampler,
) -> (Vec<Figure<'a>>, Vec<CommandError>) {
    let longest_ms = network
        .round_trips
        .iter()
        .map(|it| it.ms)
        .fold(0.0, f64::max);

    let samples = pace.samples.saturating_mul(rounds.iter().flatten().count());
    let bar = ProgressBar::new(samples as u64);
    if let Ok(style) = ProgressStyle::with_template("{bar:40} {pos}/{len} samples, {eta} left") {
        bar.set_style(style);
    }

    let (mut figures, mut errors) = (Vec::new(), Vec::new());
    for round in rounds {
        let before = sampler.statuses().await;
        let results = join_all(round.iter().map(|case| probes.measure(*case, pace, &bar))).await;

        // The last writes must not count for the next round.
        sleep(Duration::from_secs_f64(longest_ms / 1e3)).await;
        let stages = stages_between(&before, sampler.statuses().await);

        for (case, results) in round.into_iter().zip(results) {
            let times = results.iter().flatten().copied().collect();
            figures.push(case.figure(times, network, &stages));
            errors.extend(results.into_iter().filter_map(Result::err));
        }
    }

    bar.finish_and_clear();
    (figures, errors)
}

/// The stages that the nodes of each region have counted between two statuses.
fn stages_between(before: &[Status], after: Vec<Status>) -> BTreeMap<String, StageTotals> {
    let mut regions = BTreeMap::<_, StageTotals>::new();
    for status in after {
        if let Some(before) = before.iter().find(|it| it.node == status.node) {
            regions
                .entry(status.region)
                .or_default()
                .add(&status.stages.since(&before.stages));
        }
    }
    regions
}
