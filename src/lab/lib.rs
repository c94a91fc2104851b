//! `sterna lab`: starts a local cluster, measures it, and draws the results.

mod bench;
mod catch_up;
mod event;
mod experiment;
mod load;
mod page;
mod plan;
mod processes;
mod result;
mod round_trip_file;
mod round_trips;
mod run;
mod sampler;
mod spares;
mod stages;
mod topology_file;
mod trends;

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use sterna_command::signals::stop_signal;
use sterna_command::table::{millis, or_dash, write};
use sterna_command::{CommandError, Exit, Result, RunningCommand};
use sterna_placement::{Topology, units};

use experiment::{BUILT_IN, Experiment, Rate};
use plan::PlanArgs;
use processes::Processes;
use result::{CatchUp, FORMAT, Results};
use round_trips::RoundTripArgs;

use crate::bench::load::OpSummary;
pub use bench::BenchArgs;

/// Measure your regions, or run experiments, on a cluster of their own.
///
/// The lab starts a cluster on this machine, with emulated links between its regions, puts load on it, and may cut
/// links or kill nodes meanwhile. The results are a JSON file and a page.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  sterna lab plan us-east-1 eu-west-1 ap-southeast-1
  sterna lab run region-cut
  sterna lab run burst                            (how a region catches up)
  sterna lab run night                            (how dead nodes are replaced)
  sterna lab run steady --rtt us-east,eu-west=120 --repeat 3
  sterna lab compare lab/steady-1 lab/steady-2
  sterna lab report lab/steady-1 lab/steady-2     (both in one page)")]
pub struct LabArgs {
    #[command(subcommand)]
    command: LabCommand,
}

/// What to do in the lab.
#[derive(Subcommand, Debug)]
enum LabCommand {
    Plan(PlanArgs),
    /// List the experiments
    List,
    /// Run an experiment; exit code 1 if a node has not confirmed an event, or a load has no result in a region
    Run(RunArgs),
    /// Compare the numbers of two runs of experiments
    Compare {
        /// The directory of the first run
        a: PathBuf,
        /// The directory of the second run
        b: PathBuf,
    },
    /// Draw one run in a page, or two side by side
    Report {
        /// The directories of the runs. The page is written to the first
        #[arg(required = true, num_args = 1..=2)]
        runs: Vec<PathBuf>,
    },
}

#[derive(Args, Debug)]
struct RunArgs {
    /// The name of an experiment, or a file; see docs/reference/lab-files.md
    experiment: String,
    /// Measure for this number of seconds instead of those in the file
    #[arg(long, value_parser = units::seconds, value_name = "SECONDS")]
    seconds: Option<u64>,
    /// Operations a second in each region instead of those in the file; `max` finds the highest rate
    #[arg(long)]
    rate: Option<Rate>,
    /// Run it this many times, each on a new cluster. The page of the last run shows the median and the spread of all
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..), value_name = "N")]
    repeat: u16,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Args, Debug)]
struct ClusterArgs {
    #[command(flatten)]
    round_trips: RoundTripArgs,
    /// The directory for the results; each run gets a directory in it
    #[arg(long, default_value = "lab", value_name = "DIR")]
    out: PathBuf,
    /// Add this number to all ports of the topology [default: the first free thousand from 10000 on]
    #[arg(long, value_name = "N")]
    port_offset: Option<u16>,
}

impl LabArgs {
    /// Runs the command. `out` gets its results.
    pub fn start<'a>(&'a self, out: &'a mut dyn Write) -> RunningCommand<'a> {
        Box::pin(self.run(out))
    }

    async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        match &self.command {
            LabCommand::Plan(args) => return until_stopped(Box::pin(args.run(out))).await,
            LabCommand::List => list(out)?,
            LabCommand::Run(args) => return until_stopped(Box::pin(args.run(out))).await,
            LabCommand::Compare { a, b } => compare(&read(a)?, &read(b)?, out)?,
            LabCommand::Report { runs } => {
                let results: Vec<Results> =
                    runs.iter().map(|run| read(run)).collect::<Result<_, _>>()?;
                if let Some(first) = runs.first() {
                    draw(first, &results, false, out)?;
                }
            }
        }
        Ok(Exit::Success)
    }
}

impl RunArgs {
    async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let (name, mut experiment) = Experiment::load(&self.experiment)?;

        // With --seconds, the user has chosen to see only the beginning.
        let late = experiment
            .event
            .iter()
            .find(|it| it.at_s > experiment.duration_s);
        if let Some(event) = late.filter(|_| self.seconds.is_none()) {
            return Err(CommandError::usage(format!(
                "the run would end before the event `{}`: raise `duration_s`",
                event.action
            )));
        }

        experiment.duration_s = self.seconds.unwrap_or(experiment.duration_s);
        if let Some(rate) = self.rate {
            experiment.set_rate(rate);
        }
        let topology = self
            .cluster
            .round_trips
            .apply(experiment.topology_text()?)?;
        experiment.check(&Topology::parse("topology", &topology)?)?;
        let mut runs = Vec::new();
        for _ in 0..self.repeat {
            let dir = new_directory(&self.cluster.out, &name)?;
            // Such as `steady-1`, so that two runs can be told apart.
            let name = dir.file_name().unwrap_or_default().to_string_lossy();
            writeln!(out, "{name}: {}", experiment.title)?;
            let absent = experiment.joining_regions();
            let processes = self.cluster.start(&dir, &topology, absent, out).await?;
            let results = run::run(&name, &experiment, processes).await?;
            save(&dir.join("result.json"), &results)?;
            summary(&results, out)?;
            writeln!(out)?;
            runs.push(results);
            draw(&dir, &runs, runs.len() > 1, out)?;
        }
        Ok(Exit::success_if(runs.iter().all(|it| it.is_complete)))
    }
}

impl ClusterArgs {
    async fn start(
        &self,
        dir: &Path,
        topology: &str,
        absent_regions: BTreeSet<String>,
        out: &mut dyn Write,
    ) -> Result<Processes> {
        writeln!(
            out,
            "starting the cluster; its logs are in {}",
            dir.display()
        )?;
        out.flush()?;
        Processes::start(dir, topology, self.port_offset, absent_regions).await
    }
}

/// A signal drops the work, and so kills its nodes.
async fn until_stopped<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        biased;
        () = stop_signal()? => Err(CommandError::Stopped("interrupted".to_owned())),
        result = work => result,
    }
}

fn save(file: &Path, data: &impl Serialize) -> Result<()> {
    let text = sterna_wire::json_tree::encode(data);
    fs::write(file, text).map_err(CommandError::file("write", file))
}

fn draw(dir: &Path, runs: &[Results], are_repeats: bool, out: &mut dyn Write) -> Result<()> {
    let page = page::write(
        dir,
        page::RUNS,
        &json!({"runs": runs, "areRepeats": are_repeats}),
    )?;
    Ok(writeln!(out, "open {}", page.display())?)
}

fn list(out: &mut dyn Write) -> Result<()> {
    let mut rows = Vec::new();
    for (name, _) in BUILT_IN {
        let (_, experiment) = Experiment::load(name)?;
        let time = format!("{} s", experiment.warmup_s + experiment.duration_s);
        rows.push(vec![name.to_owned(), time, experiment.title]);
    }
    write(out, &["name", ">time", "what it shows"], rows)
}

/// Makes `NAME-1`, `NAME-2` and so on.
fn new_directory(parent: &Path, name: &str) -> Result<PathBuf> {
    fs::create_dir_all(parent).map_err(CommandError::file("create", parent))?;
    let mut number = 1;
    loop {
        let dir = parent.join(format!("{name}-{number}"));
        match fs::create_dir(&dir) {
            Ok(()) => return Ok(dir),
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => number += 1,
            Err(error) => return Err(CommandError::file("create", &dir)(error)),
        }
    }
}

fn read(dir: &Path) -> Result<Results> {
    let file = dir.join("result.json");
    let text = fs::read_to_string(&file).map_err(CommandError::file("read", &file))?;
    let results: Results = serde_json::from_str(&text)
        .map_err(|error| CommandError::usage(format!("{}: {error}", file.display())))?;
    if results.format != FORMAT {
        return Err(CommandError::usage(format!(
            "{} has format {}, and this release reads {FORMAT}: run the experiment again",
            file.display(),
            results.format
        )));
    }
    Ok(results)
}

fn summary(results: &Results, out: &mut dyn Write) -> Result<()> {
    let rows = results.operations.iter().map(|line| {
        vec![
            line.region.clone(),
            line.kind.clone(),
            format!("{:.0}", line.ops_per_second),
            millis(line.latency_micros.p50),
            millis(line.latency_micros.p99),
            (line.failed + line.unknown).to_string(),
        ]
    });
    let headers = ["region", "kind", ">ops/s", ">p50 ms", ">p99 ms", ">errors"];
    writeln!(out)?;
    write(out, &headers, rows)?;
    // A mean across events would describe none of the phases.
    let event = results.events.iter().find(|event| event.second >= 1.0);
    let mut phases = results
        .stages
        .split(|point| event.is_some_and(|it| (point.second + 1) as f64 > it.second));
    if let Some(line) = phases.next().and_then(stages::largest) {
        let phase = event
            .map(|it| format!(", until {}", it.what))
            .unwrap_or_default();
        writeln!(out, "\non average, {line}{phase}")?;
    }
    if !results.trends.is_empty() {
        let number = |value: Option<f64>| or_dash(value.map(|it| format!("{it:.1}")));
        let rows = results.trends.iter().map(|trend| {
            let level = if trend.is_level { "yes" } else { "NO" };
            let (early, late) = (number(trend.early), number(trend.late));
            vec![trend.what.clone(), early, late, level.to_owned()]
        });
        writeln!(out)?;
        write(
            out,
            &["median", ">second sixth", ">last sixth", "level"],
            rows,
        )?;
    }
    if let Some(catch_up) = &results.catch_up {
        catch_up_summary(catch_up, out)?;
    }
    if let Some(spares) = &results.spares {
        spares::write_summary(spares, out)?;
    }
    for warning in &results.warnings {
        writeln!(out, "warning: {warning}")?;
    }
    Ok(())
}

fn catch_up_summary(catch_up: &CatchUp, out: &mut dyn Write) -> Result<()> {
    let level = match catch_up.level_after_s {
        Some(seconds) => format!("{seconds} s from second {}", catch_up.since_s),
        None if catch_up
            .points
            .iter()
            .all(|it| it.second < catch_up.since_s) =>
        {
            format!("the run ended before second {}", catch_up.since_s)
        }
        None => "NOT level".to_owned(),
    };
    let row = vec![
        catch_up.region.clone(),
        level,
        format!("{:.1} s", catch_up.lag_max_s),
        or_dash(catch_up.bytes_for_one.map(|it| format!("{it:.2}"))),
    ];

    let headers = [
        "catching up",
        "time to level",
        ">longest lag",
        ">bytes sent for one",
    ];
    writeln!(out)?;
    write(out, &headers, [row])
}

/// Prints the numbers of two runs and their ratios.
fn compare(a: &Results, b: &Results, out: &mut dyn Write) -> Result<()> {
    writeln!(
        out,
        "{} ({}) and {} ({})\n",
        a.name, a.began, b.name, b.began
    )?;
    let mut rows = Vec::new();
    let mut add = |what: String, a: f64, b: f64| {
        let ratio = or_dash((a > 0.0).then(|| format!("{:.2}", b / a)));
        rows.push(vec![what, format!("{a:.2}"), format!("{b:.2}"), ratio]);
    };
    for one in &a.operations {
        let mut others = b.operations.iter();
        let is_same = |other: &&OpSummary| (&other.region, &other.kind) == (&one.region, &one.kind);
        let Some(other) = others.find(is_same) else {
            continue;
        };
        let name = format!("{} {}", one.region, one.kind);
        add(
            format!("{name}, operations a second"),
            one.ops_per_second,
            other.ops_per_second,
        );
        for (quantile, a, b) in [
            ("p50", one.latency_micros.p50, other.latency_micros.p50),
            ("p99", one.latency_micros.p99, other.latency_micros.p99),
        ] {
            add(
                format!("{name}, {quantile} ms"),
                a as f64 / 1e3,
                b as f64 / 1e3,
            );
        }
    }
    for one in &a.lags {
        let mut others = b.lags.iter();
        if let Some(other) = others.find(|other| (&other.from, &other.to) == (&one.from, &one.to)) {
            let (a, b) = (one.since_acked_micros.p50, other.since_acked_micros.p50);
            add(
                format!("{} to {}, lag p50 ms", one.from, one.to),
                a as f64 / 1e3,
                b as f64 / 1e3,
            );
        }
    }
    if let Some(one) = &a.catch_up
        && let Some(other) = &b.catch_up
    {
        if let Some((a, b)) = one.level_after_s.zip(other.level_after_s) {
            add("time to level, s".to_owned(), a as f64, b as f64);
        }
        add("longest lag, s".to_owned(), one.lag_max_s, other.lag_max_s);
        if let Some((a, b)) = one.bytes_for_one.zip(other.bytes_for_one) {
            add("bytes sent for one".to_owned(), a, b);
        }
    }
    if let Some(one) = &a.spares
        && let Some(other) = &b.spares
    {
        for (what, a, b) in spares::comparable_figures(one, other) {
            add(what, a as f64, b as f64);
        }
    }
    write(out, &["", ">first", ">second", ">ratio"], rows)
}
