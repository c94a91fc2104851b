//! A simulator of whole clusters. `--help` says more.

mod cache;
mod claims;
mod clients;
mod connections;
mod faults;
mod growth;
mod layout;
mod links;
mod machine;
mod mutants;
mod regions;
mod simulation;
mod strong;
mod tables;
mod tasks;
mod wan;

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use sterna_core::CLUSTER_VERSION;
use sterna_test_support::mutation;

use simulation::Seed;
use wan::Scenario;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs clusters of one to five regions. Nodes crash, freeze or lose their disks, disks hang, clocks are wrong, links
/// are cut, messages are lost. Clients send requests all the time. In each region, what they see must be linearizable.
/// When all faults have ended, every request must succeed, and all replicas of all regions must become equal.
///
/// In every sixth seed the keyspaces are strong. Then what clients see must be linearizable over all regions, also if a
/// region never returns. In every fourth seed they have their own numbers of partitions, and Redis keys go by slots.
///
/// Half of the seeds have Redis connections, whose replies must be true: nothing is done twice, late or by half. In half, the
/// evaluator treats nearly all keys as large. A fifth of the seeds have tables, whose clients retry as an SDK does. In a fifth, a
/// keyspace gets more partitions.
#[derive(Parser)]
#[command(version, max_term_width = 100)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
struct Arguments {
    /// How many seeds to run.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Make the keyspaces of all seeds strong.
    #[arg(long)]
    strong: bool,
    /// Give the keyspaces of all seeds their own numbers of partitions.
    #[arg(long)]
    partitions: bool,
    /// Give all seeds Redis connections.
    #[arg(long)]
    connections: bool,
    /// Give all seeds tables.
    #[arg(long)]
    tables: bool,
    /// Let a keyspace grow in all seeds.
    #[arg(long)]
    growth: bool,
    /// Check progress and cost instead: nodes with the limits of a server replicate over links that have a rate and a queue. Runs the named
    /// scenarios with the first seed and prints their figures. Without a name, each seed draws links, bursts and faults.
    #[arg(long, value_name = "NAME", num_args = 0.., group = "on_wan")]
    wan: Option<Vec<Scenario>>,
    /// Run all scenarios of --wan.
    #[arg(long, group = "on_wan")]
    wan_scenarios: bool,
    /// The cluster version for --wan. Up to 8, regions repeat their messages by timers, and most scenarios fail.
    #[arg(long, requires = "on_wan", default_value_t = CLUSTER_VERSION, value_parser = clap::value_parser!(u16).range(1..=i64::from(CLUSTER_VERSION)))]
    cluster_version: u16,
    /// Print every event. Use it with one seed.
    #[arg(long)]
    trace: bool,
    /// Print some encoded messages of each kind, for `tests/fixtures`.
    #[arg(long)]
    record: bool,
    /// Remove one rule at a time from a copy of the source, and count the seeds that fail without it. With NAME, only
    /// rules whose name contains it.
    #[arg(long, value_name = "NAME", num_args = 0..=1, default_missing_value = "")]
    without_rules: Option<String>,
}

#[expect(clippy::print_stdout, reason = "a command line tool")]
fn main() -> ExitCode {
    let Arguments {
        seeds,
        from,
        strong,
        partitions,
        connections,
        tables,
        growth,
        wan,
        wan_scenarios,
        cluster_version,
        trace,
        record,
        without_rules,
    } = Arguments::parse();
    if let Some(name) = without_rules {
        return mutation::run(&mutants::MUTANTS, &name, seeds);
    }
    let run = wan::Run {
        seed: from,
        cluster_version,
        is_traced: trace,
    };
    match wan.as_deref() {
        Some([]) => return run_wan_seeds(run, seeds),
        Some(scenarios) => return run_scenarios(run, scenarios),
        None if wan_scenarios => return run_scenarios(run, Scenario::value_variants()),
        None => {}
    }

    let (mut failed, mut all) = (0, BTreeMap::new());
    let mut recorded = record.then(BTreeMap::new);
    for seed in from..from + seeds {
        let mut drawn = Seed::new(seed, strong);
        if partitions {
            drawn = drawn.with_own_partitions();
        }
        if connections {
            drawn = drawn.with_connections();
        }
        if tables {
            drawn = drawn.with_tables();
        }
        if growth {
            drawn = drawn.with_growth();
        }
        match simulation::run_seed(drawn, trace, &mut recorded) {
            Ok(outcomes) => {
                for (what, count) in outcomes {
                    *all.entry(what).or_insert(0) += count;
                }
            }
            Err(why) => {
                failed += 1;
                println!("seed {seed}: {why}");
            }
        }
    }
    for message in recorded.into_iter().flat_map(BTreeMap::into_values) {
        println!("{message}");
    }
    println!("{all:?}");
    println!("{seeds} seeds from {from}, {failed} failed");
    exit_code(failed)
}

#[expect(clippy::print_stdout, reason = "a command line tool")]
fn run_wan_seeds(first: wan::Run, seeds: u64) -> ExitCode {
    let mut failed = 0;
    for seed in first.seed..first.seed + seeds {
        let figures = wan::run_seed(wan::Run { seed, ..first });
        failed += u64::from(!figures.hold());
        if !figures.hold() || seeds == 1 {
            print!("seed {seed}:\n{figures}");
        }
    }
    println!("{seeds} seeds from {}, {failed} failed", first.seed);
    exit_code(failed)
}

#[expect(clippy::print_stdout, reason = "a command line tool")]
fn run_scenarios(run: wan::Run, scenarios: &[Scenario]) -> ExitCode {
    let mut failed = 0;
    for scenario in scenarios {
        let figures = scenario.run(run);
        failed += u64::from(!figures.hold());
        print!("{scenario:?}:\n{figures}");
    }
    println!("{} scenarios, {failed} failed", scenarios.len());
    exit_code(failed)
}

fn exit_code(failed: u64) -> ExitCode {
    if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_stands_once_in_the_source() {
        assert_eq!(mutation::outdated(&mutants::MUTANTS), [""; 0]);
    }

    #[test]
    fn fixed_seeds_hold() {
        let mut all = BTreeMap::new();
        // A leader that was elected again repeated writes in the last two.
        let usual = (0..40)
            .chain([133, 139, 1163])
            .map(|seed| Seed::new(seed, false));
        // A planned change of the leader interrupted a trim.
        let trims = [
            Seed::new(710_303, false),
            Seed::new(720_079, false).with_connections(),
        ];
        let strong = (100..170).map(|seed| Seed::new(seed, true));
        let tables = (80..83).map(|seed| Seed::new(seed, false));
        // In the last, the aborts of refused transactions kept a closed partition busy.
        let busy = Seed::new(1188, true)
            .with_own_partitions()
            .with_tables()
            .with_growth();
        // A cache closed while it was above its limit.
        let overfull = Seed::new(75, false).with_growth();
        let growths = [72, 73, 76, 96]
            .map(|seed| Seed::new(seed, false))
            .into_iter()
            .chain([busy, overfull]);
        for seed in usual
            .chain(trims)
            .chain(strong)
            .chain(tables)
            .chain(growths)
        {
            match simulation::run_seed(seed, false, &mut None) {
                Ok(counts) => {
                    for (what, count) in counts {
                        *all.entry(what).or_insert(0) += count;
                    }
                }
                Err(why) => panic!("{seed:?}: {why}"),
            }
        }
        // Every kind of event must have happened.
        for what in [
            "broken connections",
            "bursts of loss",
            "busy leaders",
            "crashes",
            "delivered items",
            "inspected transactions",
            "stalled links",
            "unknown commands",
            "wake-ups",
            "crashes of a region",
            "cut links",
            "denied",
            "evaluated in further partitions",
            "evicted",
            "failed table conditions",
            "followed claims",
            "frozen processes",
            "full disks",
            "hanging disks",
            "interrupted conversions",
            "locks",
            "lost regions",
            "moved partitions",
            "regions added",
            "regions cut off",
            "raised levels",
            "regions removed",
            "regions without stores",
            "replaced",
            "retried table writes",
            "snapshots",
            "stopped nodes",
            "switches",
            "table reads",
            "unknown",
            "wiped disks",
            "wrong clocks",
            "wrong clocks of a region",
        ] {
            assert!(
                all.get(what).is_some_and(|count| *count > 1),
                "{what}: {all:?}"
            );
        }
    }
}
