//! A simulator of the replication between regions. Each region is a single state machine, as if consensus were perfect.
//! `--help` says more.

mod history;
mod reader;
mod simulation;

use std::process::ExitCode;

use clap::Parser;
use simulation::Output;

/// Runs the replication of one partition between two to four regions. Messages are lost, repeated and reordered, links
/// are cut, clocks differ, leaders change, logs are trimmed, and in some runs a region loses its majority and is
/// recovered from an old state. When all faults have ended, all regions must be equal and match the history of
/// acknowledged writes.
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
    #[arg(long)]
    record: bool,
}

#[expect(clippy::print_stdout, reason = "a command line tool")]
fn main() -> ExitCode {
    let Arguments {
        seeds,
        from,
        trace,
        record,
    } = Arguments::parse();
    let output = match (trace, record) {
        (_, true) => Output::Log,
        (true, false) => Output::Events,
        (false, false) => Output::Nothing,
    };
    let mut failed = 0;
    for seed in from..from + seeds {
        if let Err(why) = simulation::run_seed(seed, output) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_seeds_hold() {
        // In the last one, a region needs 90 seconds to catch up.
        for seed in (0..400).chain([304_118]) {
            if let Err(why) = simulation::run_seed(seed, Output::Nothing) {
                panic!("seed {seed}: {why}");
            }
        }
    }
}
