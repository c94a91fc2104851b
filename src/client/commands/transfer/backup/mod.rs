//! `sterna backup` and `sterna restore`.

mod catalog;
mod create;
mod restore;
mod survey;
#[cfg(test)]
mod tests;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::ProgressBar;
use sterna_core::Wall;
use sterna_wire::Utc;

use crate::wall_clock;

use super::super::options::duration;
use super::super::table::{scaled, write};
use super::super::{CommandError, Exit};
use catalog::{Manifest, delete, folders, load, lock, problems};
use create::CreateArgs;

pub use restore::RestoreArgs;

/// Back up all keyspaces to a directory.
///
/// Clients can go on meanwhile. The backup has everything that any region had acknowledged when it began, of all types.
///
/// The first backup in a directory has all data, and the next ones only what has changed since. Each is a folder that never
/// changes afterwards, so you can copy it anywhere. Its files are plain text, compressed with zstd.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(after_help = "\
Examples:
  sterna backup /backups
  sterna backup /backups --full --rate 50
  sterna backup list /backups --max-age 1d      exit code 1 if the newest one is older
  sterna backup verify /backups
  sterna backup prune /backups --keep 14d
  sterna restore /backups")]
pub struct BackupArgs {
    #[command(subcommand)]
    action: Option<BackupAction>,
    /// The directory for the backups of this cluster. It is created if it does not exist
    #[arg(required = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    create: CreateArgs,
}

/// What to do with backups.
#[derive(Subcommand, Clone, Debug)]
pub enum BackupAction {
    /// Show all backups
    List {
        /// The directory of the backups
        dir: PathBuf,
        /// Exit with 1 if the newest backup ended longer ago than this, such as 36h or 7d
        #[arg(long, value_parser = duration, value_name = "TIME")]
        max_age: Option<Duration>,
    },
    /// Read all backups, and check that nothing is missing or damaged. If something is, the exit code is 1
    Verify {
        /// The directory of the backups
        dir: PathBuf,
    },
    /// Delete old backups
    ///
    /// A full backup and the changes after it are deleted together, when the last of them is old enough. The newest ones always
    /// stay. If they are damaged, nothing is deleted, and the exit code is 1.
    Prune {
        /// The directory of the backups
        dir: PathBuf,
        /// Delete backups that ended longer ago than this, such as 14d
        #[arg(long, value_parser = duration, value_name = "TIME")]
        keep: Duration,
    },
}

/// The time that was so long ago, as manifests have it.
fn ago(age: Duration) -> String {
    let micros = u64::try_from(age.as_micros()).unwrap_or(u64::MAX);
    Utc(Wall(wall_clock().0.saturating_sub(micros))).to_string()
}

impl BackupArgs {
    /// `notes` gets what is no result.
    pub(crate) async fn run(
        &self,
        out: &mut dyn Write,
        notes: &mut dyn Write,
    ) -> Result<Exit, CommandError> {
        match (&self.action, &self.dir) {
            (Some(action), _) => action.run(out, notes),
            (None, Some(dir)) => self.create.run(dir, out, notes).await,
            (None, None) => Err(CommandError::usage("write `sterna backup DIR`")),
        }
    }
}

impl BackupAction {
    fn run(&self, out: &mut dyn Write, notes: &mut dyn Write) -> Result<Exit, CommandError> {
        match self {
            Self::List { dir, max_age } => {
                let backups = load(dir)?;
                let newest = backups.values().next_back().map(|one| one.ended.clone());
                let rows = backups.into_iter().map(|(name, one)| {
                    let lines = one.lines();
                    let size = format!("{}B", scaled(one.bytes() as f64));
                    let kind = one.kind().to_owned();
                    vec![name, kind, one.ended, lines.to_string(), size]
                });
                write(out, &["backup", "kind", "ended", ">lines", ">size"], rows)?;
                let is_recent = max_age.is_none_or(|age| newest >= Some(ago(age)));
                if !is_recent {
                    writeln!(notes, "note: no backup is as recent as --max-age demands")?;
                }
                Ok(Exit::success_if(is_recent))
            }
            Self::Verify { dir } => {
                let (backups, names) = (load(dir)?, folders(dir, "")?);
                let bar = ProgressBar::new_spinner();
                let mut wrong = 0;
                for name in &names {
                    bar.set_message(name.clone());
                    for problem in problems(dir, name, &backups, &bar) {
                        wrong += 1;
                        bar.suspend(|| writeln!(out, "{name}: {problem}"))?;
                    }
                }
                bar.finish_and_clear();
                match (names.len(), wrong) {
                    (0, _) => writeln!(out, "there are no backups")?,
                    (count, 0) => writeln!(out, "{count} backups can be restored")?,
                    (_, count) => {
                        writeln!(out, "{count} problems")?;
                        writeln!(
                            notes,
                            "note: the backups after a damaged one need it, up to the next full one: make one with --full"
                        )?;
                    }
                }
                Ok(Exit::success_if(wrong == 0 && !names.is_empty()))
            }
            Self::Prune { dir, keep } => prune(dir, *keep, out),
        }
    }
}

fn prune(dir: &Path, keep: Duration, out: &mut dyn Write) -> Result<Exit, CommandError> {
    let _lock = lock(dir)?;
    let backups = load(dir)?;
    let mut chains: Vec<Vec<(&String, &Manifest)>> = Vec::new();
    for (name, one) in &backups {
        match chains.last_mut().filter(|_| one.previous.is_some()) {
            Some(chain) => chain.push((name, one)),
            None => chains.push(vec![(name, one)]),
        }
    }
    let newest = chains.pop().unwrap_or_default();
    let oldest = ago(keep);
    chains.retain(|chain| chain.iter().all(|(_, one)| one.ended < oldest));
    for (name, _) in newest.iter().filter(|_| !chains.is_empty()) {
        if let Some(problem) = problems(dir, name, &backups, &ProgressBar::hidden()).first() {
            return Err(CommandError::Negative(format!(
                "nothing was deleted, because backup {name} cannot be restored: {problem}\nmake a new one with --full"
            )));
        }
    }
    for (name, _) in chains.iter().flat_map(|chain| chain.iter().rev()) {
        delete(dir, name)?;
        writeln!(out, "deleted {name}")?;
    }
    Ok(Exit::Success)
}
