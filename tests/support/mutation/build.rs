//! Builds a simulator from a changed copy of the source.
//!
//! The build shares the target folder, the profile and the features of `cargo test-all`, so it finds its dependencies built. Its own
//! packages and its program have other names there, so the developer's build stays as it is.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

use super::{Mutant, Mutants, Rule, switches, workspace};

/// What Cargo needs of the workspace.
const COPIED: [&str; 5] = ["Cargo.toml", "Cargo.lock", "src", "tests", "benches"];
/// Folders in those that tools have made.
const SKIPPED: [&str; 2] = ["node_modules", "target"];

/// New contents of files, by their paths in the workspace.
type Edits = BTreeMap<PathBuf, String>;

/// The copy in `target/mutants`. It stays between runs, so that Cargo builds only what has changed.
pub(super) struct SourceCopy<'a> {
    mutants: &'a Mutants,
    target: PathBuf,
    root: PathBuf,
    _lock: File,
}

impl<'a> SourceCopy<'a> {
    /// Waits until no other run uses the copy.
    pub(super) fn lock(mutants: &'a Mutants) -> io::Result<Self> {
        let target = env::var_os("CARGO_TARGET_DIR").map(std::path::absolute);
        let target = target.unwrap_or_else(|| workspace().join("target").canonicalize())?;
        let root = target.join("mutants");
        fs::create_dir_all(&root)?;

        let lock = File::create(root.join("lock"))?;
        lock.lock()?;
        Ok(Self {
            mutants,
            target,
            root,
            _lock: lock,
        })
    }

    /// Returns a program that can leave out any one of these rules.
    pub(super) fn build_with_switches(
        &self,
        mutants: impl Iterator<Item = Mutant>,
    ) -> io::Result<PathBuf> {
        // Ordered by name, so that each list of a simulator leads to the same text.
        let mut files: BTreeMap<PathBuf, BTreeMap<&str, &Rule>> = BTreeMap::new();
        for Mutant { rule, path } in mutants {
            files.entry(path).or_default().insert(rule.name, rule);
        }

        let mut edits = Edits::new();
        for (path, rules) in files {
            let source = fs::read_to_string(workspace().join(&path))?;
            let rules = Vec::from_iter(rules.into_values());
            edits.insert(path, switches::insert(&source, &rules));
        }
        self.build(edits)
    }

    /// Returns a program that lacks one rule.
    pub(super) fn build_without(&self, mutant: &Mutant) -> io::Result<PathBuf> {
        let Rule { with, without, .. } = mutant.rule;
        let source = mutant.source()?.replace(with, without);
        self.build([(mutant.path.clone(), source)].into())
    }

    fn build(&self, mut edits: Edits) -> io::Result<PathBuf> {
        let package = self.mutants.package;
        let program = format!("{package}-mutants");
        let (path, manifest) = manifest_of(package)?;
        let renamed = format!("{manifest}\n[[bin]]\nname = {program:?}\npath = \"src/main.rs\"\n");
        edits.insert(path, renamed);
        for entry in COPIED {
            self.update(Path::new(entry), &edits)?;
        }

        // With the features of the whole workspace, a mutant of Raft would rebuild the core.
        let packages: &[&str] = if self.mutants.source == "src/consensus" {
            &["--package", package]
        } else {
            &["--workspace", "--features", "sterna/process-tests"]
        };
        let wrapper = workspace().join("tests/support/mutation/without-lints");
        let status = cargo()
            .args(["build", "--profile", "full", "--bin", &program])
            .args(packages)
            .arg("--manifest-path")
            .arg(self.root.join("Cargo.toml"))
            .env("CARGO_TARGET_DIR", &self.target)
            .env("RUSTC_WORKSPACE_WRAPPER", wrapper)
            .status()?;
        if !status.success() {
            let root = self.root.display();
            return Err(io::Error::other(format!(
                "the copy in {root} does not compile; correct the rule that is named above the error's line there"
            )));
        }
        Ok(self.target.join("full").join(program))
    }

    /// Makes a file or a folder of the copy equal to that of the workspace, apart from the edits. It writes only files that differ.
    fn update(&self, path: &Path, edits: &Edits) -> io::Result<()> {
        let (from, to) = (workspace().join(path), self.root.join(path));
        if !from.is_dir() {
            let edited = edits.get(path).map(|text| Ok(text.clone().into_bytes()));
            let content = edited.unwrap_or_else(|| fs::read(from))?;
            if !fs::read(&to).is_ok_and(|old| old == content) {
                fs::write(to, content)?;
            }
            return Ok(());
        }

        fs::create_dir_all(&to)?;
        for entry in fs::read_dir(to)? {
            let entry = entry?;
            if from.join(entry.file_name()).exists() {
                continue;
            }
            if entry.path().is_dir() {
                fs::remove_dir_all(entry.path())?;
            } else {
                fs::remove_file(entry.path())?;
            }
        }
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            if !SKIPPED.iter().any(|skipped| name == *skipped) {
                self.update(&path.join(name), edits)?;
            }
        }
        Ok(())
    }
}

/// Cargo, without the variables that `cargo run` has set. The build script of `ring` would run again because of them, and then the
/// developer's build would be stale.
fn cargo() -> Command {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| env!("CARGO").into()));
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    cargo
}

/// The path and the text of a simulator's manifest.
fn manifest_of(package: &str) -> io::Result<(PathBuf, String)> {
    let simulators = Path::new("tests/sim");
    for entry in fs::read_dir(workspace().join(simulators))? {
        let path = simulators.join(entry?.file_name()).join("Cargo.toml");
        let manifest = fs::read_to_string(workspace().join(&path))?;
        if manifest.contains(&format!("name = {package:?}")) {
            return Ok((path, manifest));
        }
    }
    Err(io::Error::other(format!("{package} is not in tests/sim")))
}
