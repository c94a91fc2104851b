//! Mutation testing: removes one rule at a time from a copy of the source, and counts the seeds that fail without it.
//! So the algorithm itself needs no switches. The rules are in `mutants.rs` of each simulator.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{fs, io};

/// The rules whose removal a simulator must notice.
pub struct Mutants {
    /// The package of the simulator.
    pub package: &'static str,
    /// The directory to which the files of the rules are relative.
    pub source: &'static str,
    /// The rules.
    pub rules: &'static [Rule],
}

/// A rule: a piece of a source file, and its replacement without the rule.
pub struct Rule {
    name: &'static str,
    file: &'static str,
    with: &'static str,
    without: &'static str,
}

/// A rule whose code `with` stands once in `file`.
pub const fn rule(
    name: &'static str,
    file: &'static str,
    with: &'static str,
    without: &'static str,
) -> Rule {
    Rule {
        name,
        file,
        with,
        without,
    }
}

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Prints a table of the rules whose name contains `filter`.
pub fn run(mutants: &Mutants, filter: &str, seeds: u64) -> ExitCode {
    match run_all(mutants, filter, seeds) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            report(&format!("error: {error}"));
            ExitCode::FAILURE
        }
    }
}

#[expect(clippy::print_stdout, reason = "a command line tool")]
fn report(line: &str) {
    println!("{line}");
}

/// Returns whether some seed fails without each rule.
fn run_all(mutants: &Mutants, filter: &str, seeds: u64) -> io::Result<bool> {
    let copy = std::env::temp_dir().join(format!("sterna-without-rules-{}", std::process::id()));
    fs::create_dir_all(&copy)?;
    for entry in ["Cargo.toml", "Cargo.lock", "src", "tests", "benches"] {
        copy_all(&workspace().join(entry), &copy.join(entry))?;
    }
    report(&format!(
        "| without this rule | of {seeds} seeds fail | for example |\n|---|---|---|"
    ));
    let mut all_fail = true;
    for rule in mutants
        .rules
        .iter()
        .filter(|rule| rule.name.contains(filter))
    {
        let path = copy.join(mutants.source).join(rule.file);
        let source = fs::read_to_string(&path)?;
        fs::write(&path, source.replace(rule.with, rule.without))?;
        let (failed, example) = count_failures(&copy, mutants.package)?;
        fs::write(&path, source)?;
        report(&format!("| {} | {failed} | {example} |", rule.name));
        all_fail &= failed != "0";
    }
    fs::remove_dir_all(&copy)?;
    Ok(all_fail)
}

fn copy_all(from: &Path, to: &PathBuf) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        copy_all(&entry.path(), &to.join(entry.file_name()))?;
    }
    Ok(())
}

/// The arguments of a simulator, except `--without-rules` and its value.
fn other_options(arguments: impl Iterator<Item = String>) -> impl Iterator<Item = String> {
    let mut is_dropped = false;
    arguments.filter(move |it| {
        if it.starts_with("--") {
            is_dropped = it.starts_with("--without-rules");
        }
        !is_dropped
    })
}

/// Returns the number of failed seeds, and the first failure.
fn count_failures(workspace: &Path, package: &str) -> io::Result<(String, String)> {
    let output = Command::new(env!("CARGO"))
        .args(["run", "--release", "--quiet", "--package", package])
        .arg("--")
        .args(other_options(std::env::args().skip(1)))
        .env("CARGO_TARGET_DIR", workspace.join("target"))
        .env("RUSTFLAGS", "--cap-lints=allow")
        .current_dir(workspace)
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let failed = text
        .lines()
        .last()
        .and_then(|line| line.split(", ").nth(1)?.strip_suffix(" failed"));
    let Some(failed) = failed else {
        let errors = String::from_utf8_lossy(&output.stderr);
        return match errors.lines().find(|line| line.contains("panicked")) {
            Some(panic) => Ok(("all".to_owned(), panic.chars().take(90).collect())),
            None => Err(io::Error::other(errors.into_owned())),
        };
    };
    let example = text
        .lines()
        .find_map(|line| line.strip_prefix("seed ")?.split_once(": "));
    let example = example
        .map_or("", |(_, why)| why)
        .chars()
        .take(90)
        .collect();
    Ok((failed.to_owned(), example))
}

/// The names of the rules whose code does not stand exactly once in their file.
pub fn outdated(mutants: &Mutants) -> Vec<&'static str> {
    let outdated = mutants.rules.iter().filter(|rule| {
        let source = fs::read_to_string(workspace().join(mutants.source).join(rule.file));
        !source.is_ok_and(|source| source.matches(rule.with).count() == 1)
    });
    outdated.map(|rule| rule.name).collect()
}
