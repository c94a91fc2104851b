//! A simulator of `sterna-consensus`. It runs Raft groups from a seed with faults, and checks what Raft promises.
//! `--help` says more.

mod check;
mod disk;
mod faults;
mod mutants;
mod simulation;
mod trials;

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use clap::Parser;
use sterna_test_support::mutation;

use crate::simulation::{Counts, run_seed};

/// Runs simulated Raft groups: replicas crash and lose what was not synced, disks are slow or hang, messages are lost,
/// repeated and reordered, links are cut in one or both directions, logs are compacted, members change. When all faults
/// have ended, the group must agree and stay available.
#[derive(Parser)]
#[command(version, max_term_width = 100)]
struct Arguments {
    /// How many seeds to run.
    #[arg(long, default_value_t = 20_000)]
    seeds: u64,
    /// The first seed. One seed always gives the same run.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Threads to use [default: one for each core].
    #[arg(long)]
    threads: Option<usize>,
    /// Print every event. Use it with one seed.
    #[arg(long)]
    trace: bool,
    #[command(flatten)]
    mutation: mutation::Options,
}

#[expect(clippy::disallowed_methods, reason = "tells how long the run took")]
fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.mutation.removes_rules() {
        let seeds = arguments.from..arguments.from.saturating_add(arguments.seeds);
        let is_traced = false;
        let run = |seed| run_seed(seed, is_traced, &mut Counts::default());
        return mutation::run(&mutants::MUTANTS, &[], &arguments.mutation, seeds, &run);
    }
    let begin = Instant::now();
    let (counts, failures) = run_seeds(&arguments);
    for (seed, failure) in failures.iter().take(10) {
        println!("seed {seed}: {failure}");
    }
    println!("{counts}");
    println!(
        "{} seeds from {}, {} failed, {:.0} s",
        arguments.seeds,
        arguments.from,
        failures.len(),
        begin.elapsed().as_secs_f64()
    );
    if failures.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Returns the event counts and the failed seeds, in order.
fn run_seeds(arguments: &Arguments) -> (Counts, Vec<(u64, String)>) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let end = arguments.from.saturating_add(arguments.seeds);
    let next = AtomicU64::new(arguments.from);
    let work = || {
        let (mut counts, mut failures) = (Counts::default(), Vec::new());
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end {
                return (counts, failures);
            }
            if let Err(failure) = run_seed(seed, arguments.trace, &mut counts) {
                failures.push((seed, failure));
            }
        }
    };
    let mut counts = Counts::default();
    let mut failures = Vec::new();
    std::thread::scope(|scope| {
        let threads = arguments.threads.unwrap_or(cores).max(1);
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        for worker in workers {
            match worker.join() {
                Ok((some, failed)) => {
                    counts.add(&some);
                    failures.extend(failed);
                }
                Err(panic) => std::panic::resume_unwind(panic),
            }
        }
    });
    failures.sort();
    (counts, failures)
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
        let arguments = Arguments::parse_from(["simulator", "--seeds", "5000"]);
        let (counts, failures) = run_seeds(&arguments);
        assert_eq!(failures, []);
        // Every kind of event must have happened.
        for what in [
            "commands",
            "replaced commands",
            "reads",
            "reads that a follower confirms",
            "elections",
            "crashes",
            "cuts",
            "hung disks",
            "snapshots",
            "archived segments",
            "membership changes",
            "transfers",
            "trials",
        ] {
            assert!(counts.get(what) > 100, "{what}: {counts}");
        }
    }
}
