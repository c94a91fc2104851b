//! A simulator of whole clusters. `--help` says more.

mod cache;
mod claims;
mod clients;
mod confined;
mod connections;
mod control;
mod counters;
mod expiry;
mod faults;
mod founding;
mod growth;
mod layout;
mod links;
mod machine;
mod mutants;
mod new_keyspaces;
mod old_copies;
mod old_logs;
mod recorded;
mod regions;
mod seed;
mod simulation;
mod strong;
mod tables;
mod tasks;
#[cfg(test)]
mod tests;
mod wan;

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN};
use sterna_test_support::history::SimResult;
use sterna_test_support::mutation::{self, Mutants};

use recorded::Recorded;
use seed::Seed;
use wan::Scenario;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ALL_MUTANTS: [Mutants; 8] = [
    mutants::MUTANTS,
    mutants::OF_NEW_KEYSPACES,
    old_copies::MUTANTS,
    confined::MUTANTS,
    founding::MUTANTS,
    control::MUTANTS,
    wan::MUTANTS,
    wan::failover::MUTANTS,
];

/// Runs clusters of one to five regions. Nodes crash, freeze or lose their disks, disks hang, clocks are wrong, links
/// are cut, messages are lost. Clients send requests all the time. In each region, what they see must be linearizable.
/// When all faults have ended, every request must succeed, and all replicas of all regions must become equal.
///
/// Each seed draws its features independently. In a sixth of the seeds, the keyspaces are strong. Then what clients see must be linearizable over all regions, also if a
/// region never returns. In a quarter they have their own numbers of partitions, and Redis keys go by slots.
///
/// Half of the seeds have Redis connections, whose replies must be true: nothing is done twice, late or by half. In half, the
/// evaluator treats nearly all keys as large. A fifth of the seeds have tables, whose clients retry as an SDK does. In a fifth, a
/// keyspace gets more partitions. In half, keys and items expire. In a third, links have a rate. A fifth begin at the previous cluster version.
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
    /// Run only tables and their streams, with expiry, on at most five nodes. Half of the seeds grow. This is several times as fast.
    #[arg(long, conflicts_with_all = ["strong", "connections"])]
    streams: bool,
    /// Let a keyspace grow in all seeds.
    #[arg(long)]
    growth: bool,
    /// Let keys and items expire in all seeds that have connections or tables.
    #[arg(long)]
    expiry: bool,
    /// Give the links between regions a rate and a queue in all seeds.
    #[arg(long)]
    rates: bool,
    /// Give all seeds change logs so short that faults outlast them.
    #[arg(long)]
    short_logs: bool,
    /// Let the leaders of a region gather on one node, and spread again.
    #[arg(long)]
    colocation: bool,
    /// Check how keyspaces begin instead: they are created and moved while nodes are down, cut off or wiped.
    #[arg(long, conflicts_with_all = ["on_wan", "founding", "cluster_version", "record"])]
    new_keyspaces: bool,
    /// Check old copies of disks instead: single nodes and whole regions start on them, while others are down or cut off.
    #[arg(long, conflicts_with_all = ["on_wan", "founding", "control", "new_keyspaces", "confined", "cluster_version", "record"])]
    old_copies: bool,
    /// Check the migration of old data instead: replicas begin with logs of an old cluster version, and rise while nodes crash.
    #[arg(long, conflicts_with_all = ["on_wan", "founding", "control", "new_keyspaces", "old_copies", "confined", "cluster_version", "record", "without_rules"])]
    old_logs: bool,
    /// Check a confined keyspace instead: no message carries its names or values to a node outside, while links are cut, nodes crash and
    /// its regions change.
    #[arg(long, conflicts_with_all = ["on_wan", "founding", "control", "new_keyspaces", "cluster_version", "record"])]
    confined: bool,
    /// Check progress and cost instead: nodes with the limits of a server replicate over links that have a rate and a queue. Runs the named
    /// scenarios with the first seed and prints their figures. Without a name, each seed draws links, bursts and faults.
    #[arg(long, value_name = "NAME", num_args = 0.., group = "on_wan")]
    wan: Option<Vec<Scenario>>,
    /// Run all scenarios of --wan.
    #[arg(long, group = "on_wan")]
    wan_scenarios: bool,
    /// Check what applications see when a region or a link is lost instead: sessions that move, published messages, and local requests.
    #[arg(long, group = "on_wan")]
    failover: bool,
    /// Check the identity of clusters instead: first starts, upgrades, wiped disks, foreign disks and old files. Nodes run the real rules
    /// of membership, but no Raft, and their stores are sets of writes.
    #[arg(long, conflicts_with_all = ["on_wan", "cluster_version", "record"])]
    founding: bool,
    /// Check the controller instead: it heals, changes, grows and purges a cluster at once, while nodes die, links are cut and disks fill.
    #[arg(long, conflicts_with_all = ["on_wan", "cluster_version", "record", "founding"])]
    control: bool,
    /// Begin at this cluster version. With --wan, the default is the newest.
    #[arg(long, value_parser = clap::value_parser!(u16).range(i64::from(CLUSTER_VERSION_MIN)..=i64::from(CLUSTER_VERSION)))]
    cluster_version: Option<u16>,
    /// Print every event. Use it with one seed.
    #[arg(long)]
    trace: bool,
    /// Print some encoded messages of each kind, for `tests/fixtures`.
    #[arg(long, conflicts_with = "without_rules")]
    record: bool,
    #[command(flatten)]
    mutation: mutation::Options,
}

fn main() -> ExitCode {
    let Arguments {
        seeds,
        from,
        strong,
        partitions,
        connections,
        tables,
        streams,
        growth,
        expiry,
        rates,
        short_logs,
        colocation,
        new_keyspaces,
        old_copies,
        old_logs,
        confined,
        wan,
        wan_scenarios,
        failover,
        founding,
        control,
        cluster_version,
        trace,
        record,
        mutation,
    } = Arguments::parse();
    let draw = |seed| {
        let mut drawn = if streams {
            Seed::for_streams(seed)
        } else {
            Seed::draw(seed)
        };
        if colocation {
            drawn = drawn.with_colocation();
        }
        drawn.is_strong |= strong;
        drawn.has_own_partitions |= partitions;
        drawn.has_connections |= connections;
        drawn.has_tables |= tables;
        drawn.grows |= growth;
        drawn.has_expiry |= expiry;
        drawn.has_rates |= rates;
        drawn.has_short_logs |= short_logs;
        drawn.first_version = cluster_version.unwrap_or(drawn.first_version);
        drawn
    };
    let run = wan::Run {
        seed: from,
        cluster_version: cluster_version.unwrap_or(CLUSTER_VERSION),
        is_traced: trace,
    };

    if mutation.removes_rules() {
        let remove = |mutants, run_seed: &(dyn Fn(u64) -> SimResult + Sync)| {
            mutation::run(
                mutants,
                &ALL_MUTANTS,
                &mutation,
                from..from + seeds,
                run_seed,
            )
        };
        return if founding {
            remove(&founding::MUTANTS, &|seed| {
                founding::run_seed(seed, trace, &mut founding::Counts::new())
            })
        } else if control {
            remove(&control::MUTANTS, &|seed| {
                control::run_seed(seed, trace, &mut founding::Counts::new())
            })
        } else if new_keyspaces {
            remove(&mutants::OF_NEW_KEYSPACES, &|seed| {
                new_keyspaces::run_seed(seed, trace).map(drop)
            })
        } else if old_copies {
            remove(&old_copies::MUTANTS, &|seed| {
                old_copies::run_seed(seed, trace).map(drop)
            })
        } else if confined {
            remove(&confined::MUTANTS, &|seed| {
                confined::run_seed(seed, trace, &mut founding::Counts::new())
            })
        } else if failover {
            remove(&wan::failover::MUTANTS, &|seed| {
                wan::failover::run_seed(wan::Run { seed, ..run }).result()
            })
        } else if wan.is_some() {
            remove(&wan::MUTANTS, &|seed| {
                wan::run_seed(wan::Run { seed, ..run }).result()
            })
        } else {
            remove(&mutants::MUTANTS, &|seed| {
                simulation::run_seed(draw(seed), trace, &mut None).map(drop)
            })
        };
    }
    if founding {
        return run_counted_seeds(from, seeds, trace, founding::run_seed);
    }
    if control {
        return run_counted_seeds(from, seeds, trace, control::run_seed);
    }
    if confined {
        return run_counted_seeds(from, seeds, trace, confined::run_seed);
    }

    match wan.as_deref() {
        Some([]) => return run_wan_seeds(run, seeds, wan::run_seed),
        None if failover => return run_wan_seeds(run, seeds, wan::failover::run_seed),
        Some(scenarios) => return run_scenarios(run, scenarios),
        None if wan_scenarios => return run_scenarios(run, Scenario::value_variants()),
        None => {}
    }

    let (mut failed, mut all) = (0, BTreeMap::new());
    let mut recorded = record.then(Recorded::default);
    for seed in from..from + seeds {
        let drawn = draw(seed);
        let result = if new_keyspaces {
            new_keyspaces::run_seed(seed, trace)
        } else if old_copies {
            old_copies::run_seed(seed, trace)
        } else if old_logs {
            old_logs::run_seed(seed, trace)
        } else {
            simulation::run_seed(drawn, trace, &mut recorded)
        };
        match result {
            Ok(outcomes) => {
                for (what, count) in outcomes {
                    *all.entry(what).or_insert(0) += count;
                }
            }
            Err(why) => {
                failed += 1;
                println!("seed {seed}: {why}\n  {drawn:?}");
            }
        }
    }
    for message in recorded.iter().flat_map(Recorded::lines) {
        println!("{message}");
    }
    println!("{all:?}");
    println!("{seeds} seeds from {from}, {failed} failed");
    exit_code(failed)
}

fn run_counted_seeds(
    from: u64,
    seeds: u64,
    is_traced: bool,
    run_seed: fn(u64, bool, &mut founding::Counts) -> SimResult,
) -> ExitCode {
    let mut failed = 0;
    let mut counts = founding::Counts::new();
    for seed in from..from + seeds {
        if let Err(why) = run_seed(seed, is_traced, &mut counts) {
            failed += 1;
            println!("seed {seed}: {why}");
        }
    }

    println!("{counts:?}");
    println!("{seeds} seeds from {from}, {failed} failed");
    exit_code(failed)
}

fn run_wan_seeds(first: wan::Run, seeds: u64, run_seed: fn(wan::Run) -> wan::Figures) -> ExitCode {
    let mut failed = 0;
    for seed in first.seed..first.seed + seeds {
        let figures = run_seed(wan::Run { seed, ..first });
        failed += u64::from(!figures.hold());
        if !figures.hold() || seeds == 1 {
            print!("seed {seed}:\n{figures}");
        }
    }
    println!("{seeds} seeds from {}, {failed} failed", first.seed);
    exit_code(failed)
}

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
