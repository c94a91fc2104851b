//! Mutation testing: removes one rule at a time from a copy of the source, and looks for a seed that fails without it.
//! So the algorithm itself needs no switches. The rules are in `mutants.rs` of each simulator.
//!
//! The copy is built once for all rules, and [`VARIABLE`] tells each of its processes which rule to leave out.

mod build;
mod changes;
mod seeds;
mod switches;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{env, fs, io, thread};

use build::SourceCopy;
use seeds::{RunSeed, Search};

/// The environment variable that names the rule which a process of the copy leaves out.
const VARIABLE: &str = "STERNA_MUTANT";

/// The command line of mutation testing.
#[derive(clap::Args)]
pub struct Options {
    /// Remove one rule at a time from a copy of the source, and find the first seed that fails without it. With NAMEs, only rules whose
    /// name contains one of them.
    #[arg(long, value_name = "NAME", num_args = 0.., conflicts_with = "trace")]
    without_rules: Option<Vec<String>>,
    /// Remove only the rules of files whose code differs from this commit. Moves, imports and comments do not count.
    #[arg(long, value_name = "COMMIT", requires = "without_rules")]
    changed_since: Option<String>,
    /// Run all seeds without each rule, and count those that fail.
    #[arg(long, requires = "without_rules")]
    count: bool,
}

impl Options {
    /// Whether the command line has `--without-rules`.
    pub fn removes_rules(&self) -> bool {
        self.without_rules.is_some()
    }

    fn choose(&self, mutants: &Mutants) -> io::Result<Vec<Mutant>> {
        let names = self.without_rules.as_deref().unwrap_or_default();
        let is_named = |rule: &Rule| names.iter().any(|name| rule.name.contains(name));
        let mut chosen = Vec::new();
        for mutant in mutants.iter() {
            if !names.is_empty() && !is_named(mutant.rule) {
                continue;
            }
            if !mutant.fits_source() {
                let Rule { name, file, .. } = mutant.rule;
                let why = format!("the code of \"{name}\" does not stand exactly once in {file}");
                return Err(io::Error::other(why));
            }
            chosen.push(mutant);
        }

        if chosen.is_empty() {
            return Err(io::Error::other("no rule has such a name"));
        }
        if let Some(commit) = &self.changed_since {
            let rewritten = changes::rewritten_since(commit, &workspace())?;
            chosen.retain(|mutant| rewritten.contains(&mutant.path));
        }
        Ok(chosen)
    }
}

/// The rules whose removal a simulator must notice.
pub struct Mutants {
    /// The package of the simulator.
    pub package: &'static str,
    /// The directory to which the files of the rules are relative.
    pub source: &'static str,
    /// The rules.
    pub rules: &'static [Rule],
}

impl Mutants {
    fn iter(&self) -> impl Iterator<Item = Mutant> {
        self.rules.iter().map(|rule| {
            let mut path = PathBuf::from(self.source);
            for part in rule.file.split('/') {
                if part == ".." {
                    path.pop();
                } else {
                    path.push(part);
                }
            }
            Mutant { rule, path }
        })
    }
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

/// A rule, and the path of its file in the workspace.
struct Mutant {
    rule: &'static Rule,
    path: PathBuf,
}

impl Mutant {
    fn source(&self) -> io::Result<String> {
        fs::read_to_string(workspace().join(&self.path))
    }

    fn fits_source(&self) -> bool {
        self.source()
            .is_ok_and(|source| source.matches(self.rule.with).count() == 1)
    }

    fn has_switch(&self) -> bool {
        self.source()
            .is_ok_and(|source| switches::can_switch(&source, self.rule))
    }
}

/// Prints a table of the chosen rules of `mutants`, and fails unless a seed fails without each.
///
/// `all_lists` are the lists of a simulator that has several. They all get switches, so that a run for another list needs no new build.
pub fn run(
    mutants: &Mutants,
    all_lists: &[Mutants],
    options: &Options,
    seeds: Range<u64>,
    run_seed: RunSeed<'_>,
) -> ExitCode {
    let search = Search {
        seeds,
        run_seed,
        counts_all: options.count,
    };
    // The processes of the copy get the same command line, so they arrive here, too.
    if env::var_os(VARIABLE).is_some() {
        search.print_results();
        return ExitCode::SUCCESS;
    }

    match run_chosen(mutants, all_lists, options, &search) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            report(&format!("error: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// The names of the rules whose code does not stand exactly once in their file.
pub fn outdated(mutants: &Mutants) -> Vec<&'static str> {
    let outdated = mutants.iter().filter(|mutant| !mutant.fits_source());
    outdated.map(|mutant| mutant.rule.name).collect()
}

/// Returns the number of rules without which no seed fails.
fn run_chosen(
    mutants: &Mutants,
    all_lists: &[Mutants],
    options: &Options,
    search: &Search<'_>,
) -> io::Result<usize> {
    let chosen = options.choose(mutants)?;
    let total = chosen.len();
    let (shared, apart): (Vec<_>, Vec<_>) = chosen.into_iter().partition(Mutant::has_switch);
    let copy = SourceCopy::lock(mutants)?;
    report(&search.table_head());

    let mut caught = 0;
    if !shared.is_empty() {
        let all = all_lists.iter().chain([mutants]).flat_map(Mutants::iter);
        let program = copy.build_with_switches(all.filter(Mutant::has_switch))?;
        caught += search_on_all_cores(search, &program, &shared)?;
    }
    for mutant in apart {
        let program = copy.build_without(&mutant)?;
        caught += usize::from(search.catches(&program, mutant.rule.name)?);
    }

    report(&format!("\n{caught} of {total} mutants are caught"));
    Ok(total - caught)
}

/// Returns the number of mutants that are caught.
fn search_on_all_cores(
    search: &Search<'_>,
    program: &Path,
    mutants: &[Mutant],
) -> io::Result<usize> {
    let taken = AtomicUsize::new(0);
    let work = || -> io::Result<usize> {
        let mut caught = 0;
        while let Some(mutant) = mutants.get(taken.fetch_add(1, Ordering::Relaxed)) {
            // After an error, the other threads take no more.
            let is_caught = search
                .catches(program, mutant.rule.name)
                .inspect_err(|_| taken.store(mutants.len(), Ordering::Relaxed))?;
            caught += usize::from(is_caught);
        }
        Ok(caught)
    };

    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let results = workers.into_iter().map(thread::ScopedJoinHandle::join);
        results
            .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .sum()
    })
}

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn report(line: &str) {
    println!("{line}");
}
