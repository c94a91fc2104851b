//! A simulator of the replication between regions. Each region is a single state machine, as if consensus were perfect.
//! `--help` says more.

mod history;
mod keys;
mod mutants;
mod network;
mod reader;
mod retries;
mod simulation;
mod tables;
mod whole_states;

use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use network::{Output, SimResult};
use sterna_test_support::mutation;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs the replication of one partition between two to four regions. Messages are lost, repeated and reordered, links
/// are cut, clocks differ, leaders change, logs are trimmed, and in some runs a region loses its majority and is
/// recovered from an old state. When all faults have ended, all regions must be equal and match the history of
/// acknowledged writes. Some runs begin with log entries of an earlier release, which no other region has received yet.
///
/// Each seed runs seven times: with writes of HTTP clients, with their retries in other regions, with commands of Redis clients, with tables in up to four partitions, with
/// transfers between accounts in 16, with transactions of which other regions must show a prefix, and with these in causal order.
#[derive(Parser)]
#[command(version, max_term_width = 100)]
struct Arguments {
    /// How many seeds to run.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Print every event. Use it with one seed.
    #[arg(long)]
    trace: bool,
    /// Print the log of the first region and its digest, for `tests/fixtures`. Use it with one seed.
    #[arg(long, conflicts_with = "without_rules")]
    record: bool,
    /// Run only the clients of this protocol.
    #[arg(long, value_enum)]
    only: Option<Protocol>,
    #[command(flatten)]
    mutation: mutation::Options,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Protocol {
    Http,
    Retries,
    Redis,
    Tables,
    Transfers,
    WholeStates,
    Causal,
}

fn main() -> ExitCode {
    let Arguments {
        seeds,
        from,
        trace,
        record,
        only,
        mutation,
    } = Arguments::parse();
    if mutation.removes_rules() {
        let run = |seed| run_seed(seed, only, Output::Nothing);
        return mutation::run(&mutants::MUTANTS, &[], &mutation, from..from + seeds, &run);
    }
    let output = match (trace, record) {
        (_, true) => Output::Log,
        (true, false) => Output::Events,
        (false, false) => Output::Nothing,
    };
    let mut failed = 0;
    for seed in from..from + seeds {
        if let Err(why) = run_seed(seed, only, output) {
            failed += 1;
            if failed <= 10 {
                println!("seed {seed}: {why}");
            }
        }
    }
    println!("{seeds} seeds from {from}, {failed} failed");
    if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn run_seed(seed: u64, only: Option<Protocol>, output: Output) -> SimResult {
    match only {
        Some(Protocol::Http) => simulation::run_seed(seed, output),
        Some(Protocol::Retries) => retries::run_seed(seed, output),
        Some(Protocol::Redis) => keys::run_seed(seed, output),
        Some(Protocol::Tables) => tables::run_seed(seed, output),
        Some(Protocol::Transfers) => tables::transfers::run_seed(seed, output),
        Some(Protocol::WholeStates) => whole_states::run_seed(seed, output),
        Some(Protocol::Causal) => whole_states::run_causal_seed(seed, output),
        None => [
            keys::run_seed,
            simulation::run_seed,
            retries::run_seed,
            tables::run_seed,
            tables::transfers::run_seed,
            whole_states::run_seed,
            whole_states::run_causal_seed,
        ]
        .iter()
        .try_for_each(|run| run(seed, output)),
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
    fn the_last_staged_batch_of_an_overflowing_scan_is_merged() {
        assert_eq!(keys::run_seed(96_004_851, Output::Nothing).err(), None);
    }

    #[test]
    fn a_region_reports_the_part_of_a_lost_transaction_that_anti_entropy_brings() {
        for seed in [27_011_058, 27_011_887] {
            assert_eq!(whole_states::run_seed(seed, Output::Nothing), Ok(()));
        }
    }

    #[test]
    fn an_older_copy_of_a_clear_is_no_repair() {
        assert_eq!(whole_states::run_seed(27_041_678, Output::Nothing), Ok(()));
    }

    #[test]
    fn a_clear_is_no_repair_while_one_of_its_writers_may_arrive() {
        for seed in [27_060_064, 27_061_617] {
            assert_eq!(whole_states::run_seed(seed, Output::Nothing), Ok(()));
        }
    }

    #[test]
    fn regions_agree_on_a_swept_expiry_whose_change_is_lost() {
        assert_eq!(simulation::run_seed(99_526_309, Output::Nothing), Ok(()));
    }

    #[test]
    fn fixed_seeds_hold() {
        // In the last, a torn partition is offered a member that a later clear has removed.
        for seed in (0..400).chain([94_018_211]) {
            if let Err(why) = simulation::run_seed(seed, Output::Nothing) {
                panic!("seed {seed}: {why}");
            }
        }
    }
}
