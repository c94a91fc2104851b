//! Runs the seeds of one mutant in a process of its own. That process prints a line for each seed: why it failed, or an empty one.

use std::io::{self, BufRead as _, BufReader};
use std::ops::Range;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{env, thread};

use super::{VARIABLE, report};

/// A seed that runs for longer than this hangs. The slowest healthy seeds need some seconds.
const SEED_TIME_MAX: Duration = Duration::from_secs(90);
/// The table shows this much of a cause.
const CAUSE_CHARS_MAX: usize = 120;

/// Runs a seed. `Err` says why it failed.
pub(super) type RunSeed<'a> = &'a (dyn Fn(u64) -> Result<(), String> + Sync);

/// The search for seeds that fail.
pub(super) struct Search<'a> {
    pub(super) seeds: Range<u64>,
    pub(super) run_seed: RunSeed<'a>,
    /// Whether the search goes on after the first failure.
    pub(super) counts_all: bool,
}

impl Search<'_> {
    pub(super) fn table_head(&self) -> String {
        let count = if self.counts_all {
            format!("seeds of {} that fail", self.seeds.clone().count())
        } else {
            "first seed that fails".to_owned()
        };
        format!("| without this rule | {count} | cause |\n|---|---|---|")
    }

    /// Runs `program` without a rule, prints a row of the table, and returns whether a seed has failed.
    pub(super) fn catches(&self, program: &Path, name: &str) -> io::Result<bool> {
        let failures = self.run_mutant(program, name)?;
        let Some((seed, cause)) = failures.first() else {
            report(&format!("| {name} | none | NOT CAUGHT |"));
            return Ok(false);
        };

        // A seed that fails anyway would catch every mutant.
        if let Some(cause) = self.failure(*seed) {
            let why = format!("seed {seed} also fails with all rules: {cause}");
            return Err(io::Error::other(why));
        }

        report(&if self.counts_all {
            format!("| {name} | {} | seed {seed}: {cause} |", failures.len())
        } else {
            format!("| {name} | {seed} | {cause} |")
        });
        Ok(true)
    }

    /// The part of the mutant's process.
    pub(super) fn print_results(&self) {
        for seed in self.seeds.clone() {
            report(&self.failure(seed).unwrap_or_default());
        }
    }

    fn run_mutant(&self, program: &Path, name: &str) -> io::Result<Vec<(u64, String)>> {
        let mut process = Command::new(program)
            .args(env::args_os().skip(1))
            .env(VARIABLE, name)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;

        let (sender, receiver) = mpsc::channel();
        let stdout = process.stdout.take().into_iter();
        let mut lines = stdout.flat_map(|it| BufReader::new(it).lines().map_while(Result::ok));
        thread::spawn(move || lines.try_for_each(|line| sender.send(line)));
        let failures = self.read_failures(&receiver, SEED_TIME_MAX);

        process.kill()?;
        process.wait()?;
        Ok(failures)
    }

    /// The seeds that fail, with their causes. A hang or a crash ends the search.
    fn read_failures(&self, lines: &Receiver<String>, timeout: Duration) -> Vec<(u64, String)> {
        let mut failures = Vec::new();
        for seed in self.seeds.clone() {
            let (cause, goes_on) = match lines.recv_timeout(timeout) {
                Ok(line) if line.is_empty() => continue,
                Ok(cause) => (cause, self.counts_all),
                Err(RecvTimeoutError::Timeout) => (format!("hangs for {timeout:?}"), false),
                Err(RecvTimeoutError::Disconnected) => ("the process crashes".to_owned(), false),
            };
            failures.push((seed, cause));
            if !goes_on {
                break;
            }
        }
        failures
    }

    /// Runs a seed in this process, and says in one line why it has failed.
    fn failure(&self, seed: u64) -> Option<String> {
        let cause = match panic::catch_unwind(AssertUnwindSafe(|| (self.run_seed)(seed))) {
            Ok(result) => result.err()?,
            Err(panic) => {
                let formatted = panic.downcast_ref::<String>().map(String::as_str);
                let message = formatted.or_else(|| panic.downcast_ref().copied());
                format!("panics: {}", message.unwrap_or_default())
            }
        };
        let words = Vec::from_iter(cause.split_whitespace());
        Some(words.join(" ").chars().take(CAUSE_CHARS_MAX).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Search<'_> = Search {
        seeds: 10..14,
        run_seed: &|seed| match seed {
            10 => Ok(()),
            11 => Err("two\n  lines".to_owned()),
            12 => panic!("a constant"),
            _ => panic!("in {seed}"),
        },
        counts_all: false,
    };

    fn failures(search: &Search<'_>, lines: &[&str]) -> Vec<String> {
        let (sender, receiver) = mpsc::channel();
        for line in lines {
            sender.send((*line).to_owned()).unwrap();
        }
        let failures = search.read_failures(&receiver, Duration::ZERO).into_iter();
        failures
            .map(|(seed, why)| format!("{seed} {why}"))
            .collect()
    }

    #[test]
    fn a_cause_is_one_line_also_after_a_panic() {
        let causes = Vec::from_iter(FIRST.seeds.filter_map(|seed| FIRST.failure(seed)));
        assert_eq!(causes, ["two lines", "panics: a constant", "panics: in 13"]);
    }

    #[test]
    fn a_search_ends_at_the_first_failure_unless_it_counts() {
        let lines = ["", "a", "", "b"];
        assert_eq!(failures(&FIRST, &lines), ["11 a"]);

        let all = Search {
            counts_all: true,
            ..FIRST
        };
        assert_eq!(failures(&all, &lines), ["11 a", "13 b"]);
        assert_eq!(failures(&all, &[""; 4]), [""; 0]);
    }

    #[test]
    fn a_hang_or_a_crash_is_a_failure() {
        assert_eq!(failures(&FIRST, &["", ""]), ["12 hangs for 0ns"]);

        let (_, ended) = mpsc::channel();
        let crash = (10, "the process crashes".to_owned());
        assert_eq!(FIRST.read_failures(&ended, SEED_TIME_MAX), [crash]);
    }
}
