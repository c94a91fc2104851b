//! `sterna backup` and `sterna restore`: full and incremental backups from the change feed. `catalog.rs` describes their files.

mod catalog;
mod clusters;
mod confined;
mod create;
mod data_file;
mod deletions;
mod description;
mod encryption;
mod erasures;
mod follow;
mod hold;
mod last_writes;
mod loss;
mod marks;
mod migrate;
mod not_begun;
mod reader;
mod recorder;
mod rekeying;
mod report;
mod restore;
mod segment;
mod selection;
mod store;
mod summary;
#[cfg(test)]
mod tests;
mod timeline;
mod verify;
mod writer;

use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use sterna_command::options::duration;
use sterna_command::table::{scaled, write};
use sterna_command::{CommandError, Exit, Result, RunningCommand, clock};
use sterna_core::Wall;
use sterna_wire::Utc;

use catalog::{Catalog, Manifest, ancestors, ends, load, unreadable_newest};
use create::CreateArgs;
use encryption::IdentityArgs;
use reader::Reader;
use store::{Store, open};
use verify::{damage, verify};

pub use restore::RestoreArgs;

/// A longer gap between backups than a monthly schedule has may be a clock jump.
const PAUSE_MAX: Duration = Duration::from_hours(24 * 32);
/// A backup in a bucket that has no manifest after this time will never be finished.
const UNFINISHED_MAX: Duration = Duration::from_hours(24 * 7);

/// Back up all keyspaces to a directory, or to object storage.
///
/// Clients can go on meanwhile. The backup has everything that any region had acknowledged when it began, of all types.
///
/// It also has the options of the keyspaces. If an administrator makes it, it has the topology, the hashes of the tokens and the
/// revocations of certificates, too.
///
/// The cluster's erasures are saved beside the backups, so that no restore undoes them.
///
/// The first backup in a directory has all data, and the next ones only what has changed since. Each is a folder that never
/// changes afterwards, so you can copy it anywhere. Its files are text, compressed with zstd.
///
/// With --recipient, they are also encrypted, in the format of `age`. Only a restore needs the secret key.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(after_help = "\
Examples:
  sterna backup /backups
  sterna backup /backups --full --rate 50
  sterna backup s3://bucket/shop                reads AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL and so on
  sterna backup /backups --follow               keeps running, for restores to any second
  sterna backup /backups --recipient age1…      encrypted; `age-keygen -o secret.txt` makes the keys
  sterna backup list /backups --max-age 1d      exit code 1 if the newest one is older, or damaged
  sterna backup verify /backups
  sterna backup prune /backups --keep 14d
  sterna restore /backups")]
pub struct BackupArgs {
    #[command(subcommand)]
    action: Option<BackupAction>,
    /// The directory for the backups of this cluster, which is created if it does not exist. Or a URL with `s3://`, `gs://` or `az://`
    #[arg(required = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    create: CreateArgs,
}

/// What to do with backups.
#[derive(Subcommand, Clone, Debug)]
enum BackupAction {
    /// Show all backups, the times that followers have saved, and the flushes and deleted tables that can be undone
    ///
    /// Without --max-age, the exit code is 1 if a backup is not listed because it is damaged.
    List {
        /// The directory or URL of the backups
        dir: PathBuf,
        /// Exit with 1 if the newest backup ended longer ago than this, such as 36h or 7d, or if it lacks a keyspace or cannot be
        /// restored. This reads its files, and those of the backups that it needs
        #[arg(long, value_parser = duration, value_name = "TIME")]
        max_age: Option<Duration>,
        /// If several clusters use this path, look only at the one with this id, which `sterna status` shows
        #[arg(long, value_name = "ID")]
        cluster_id: Option<String>,
        #[command(flatten)]
        identities: IdentityArgs,
    },
    /// Read all backups, and check that nothing is missing or damaged. If something is, or is archived, the exit code is 1
    ///
    /// Encrypted backups are compared with their checksums. With --identity, their content is checked, too.
    Verify {
        /// The directory or URL of the backups
        dir: PathBuf,
        #[command(flatten)]
        identities: IdentityArgs,
        /// Accept that old backups are archived, as in Glacier, and check only the others. The newest must not be archived
        #[arg(long)]
        skip_archived: bool,
    },
    /// Delete old backups
    ///
    /// A full backup and the changes after it are deleted together, when the last of them is old enough. The newest ones of each
    /// cluster always stay. If they are damaged, nothing is deleted, and the exit code is 1.
    ///
    /// More than 32 days without a backup may mean a wrong clock. Then --keep counts from the last backup before that pause, until
    /// the first one after it is old enough. Meanwhile the exit code is 1.
    ///
    /// It is also 1 if the path has no backups, if an old one stays because it is damaged, or if all stay because of a loss of data.
    Prune {
        /// The directory or URL of the backups
        dir: PathBuf,
        /// Delete backups that ended longer ago than this, such as 14d
        #[arg(long, value_parser = duration, value_name = "TIME")]
        keep: Duration,
        /// The clusters with these ids no longer exist, so their newest backups may be deleted, too
        #[arg(long, value_name = "IDS", value_delimiter = ',')]
        retired: Vec<String>,
    },
}

/// The time `age` ago, in the format of manifests.
fn ago(age: Duration) -> String {
    before(clock::wall(), age)
}

fn before(time: Wall, age: Duration) -> String {
    let micros = u64::try_from(age.as_micros()).unwrap_or(u64::MAX);
    Utc(Wall(time.0.saturating_sub(micros))).to_string()
}

impl BackupArgs {
    /// Runs the command. `out` gets its results, and `notes` its warnings.
    pub fn start<'a>(
        &'a self,
        out: &'a mut dyn Write,
        notes: &'a mut dyn Write,
    ) -> RunningCommand<'a> {
        Box::pin(self.run(out, notes))
    }

    async fn run(&self, out: &mut dyn Write, notes: &mut dyn Write) -> Result<Exit> {
        match (&self.action, &self.dir) {
            (
                Some(BackupAction::List {
                    dir,
                    max_age,
                    cluster_id,
                    identities,
                }),
                _,
            ) => {
                let (store, identities) = (&*open(dir)?, &identities.load()?);
                let reader = Reader { store, identities };
                list(reader, *max_age, cluster_id.as_deref(), out, notes)
            }
            (
                Some(BackupAction::Verify {
                    dir,
                    identities,
                    skip_archived,
                }),
                _,
            ) => {
                let (store, identities) = (&*open(dir)?, &identities.load()?);
                verify(Reader { store, identities }, *skip_archived, out, notes)
            }
            (Some(BackupAction::Prune { dir, keep, retired }), _) => {
                prune(&*open(dir)?, *keep, retired, out, notes)
            }
            (None, Some(dir)) if self.create.follow => {
                follow::follow(&self.create, open(dir)?, out).await
            }
            (None, Some(dir)) => self.create.run(&*open(dir)?, out, notes).await,
            (None, None) => Err(CommandError::usage("write `sterna backup DIR`")),
        }
    }
}

fn list(
    reader: Reader<'_>,
    max_age: Option<Duration>,
    cluster_id: Option<&str>,
    out: &mut dyn Write,
    notes: &mut dyn Write,
) -> Result<Exit> {
    let store = reader.store;
    let mut catalog = load(reader, notes)?;
    reader.check_any_secret(&catalog.backups)?;
    let is_all_readable = unreadable(&catalog).next().is_none();
    match cluster_id {
        Some(id) => clusters::select(&mut catalog, id)?,
        None => clusters::note_several(&catalog.backups, "Choose one with --cluster-id:", notes)?,
    }

    let backups = &catalog.backups;
    let listed = backups
        .iter()
        .filter(|one| catalog.names.contains(&one.name));
    let rows = listed.map(|one| {
        let size = format!("{}B", scaled(one.bytes() as f64));
        let (kind, lines) = (one.kind().to_owned(), one.lines().to_string());
        vec![one.name.clone(), kind, one.ended.clone(), lines, size]
    });
    write(out, &["backup", "kind", "ended", ">lines", ">size"], rows)?;
    timeline::print_spans(store, backups, out)?;
    out.flush()?;
    deletions::note_all(backups, notes)?;
    rekeying::note_encryption(backups, notes)?;
    confined::note_left_out(backups, notes)?;
    for one in backups.iter().filter(|one| !one.missing.is_empty()) {
        writeln!(
            notes,
            "note: backup {} lacks {}",
            one.name,
            one.missing.join(", ")
        )?;
    }
    let Some(max_age) = max_age else {
        return Ok(Exit::success_if(is_all_readable));
    };
    let newest = backups
        .last()
        .filter(|one| one.ended >= ago(max_age) && !one.is_in_future());
    let problem = match (unreadable_newest(&catalog), newest) {
        (Some(problem), _) => Some(problem),
        (None, None) => Some("no backup is as recent as --max-age demands".to_owned()),
        (None, Some(one)) if !one.missing.is_empty() => {
            Some("the newest backup lacks keyspaces".to_owned())
        }
        (None, Some(one)) => match timeline::moment(store, one, timeline::Query::default())? {
            Some(last) if Utc(last.complete).to_string() < ago(max_age) => {
                Some("the follower is further behind than --max-age allows".to_owned())
            }
            Some(_) | None => damage(store, backups, one)?,
        },
    };
    if let Some(problem) = &problem {
        writeln!(notes, "note: {problem}")?;
    }
    Ok(Exit::success_if(problem.is_none()))
}

fn prune(
    store: &dyn Store,
    keep: Duration,
    retired: &[String],
    out: &mut dyn Write,
    notes: &mut dyn Write,
) -> Result<Exit> {
    let _lock = store.lock()?;
    let catalog = load(Reader::without_secret(store), notes)?;
    let backups = &catalog.backups;
    let Some(newest) = backups.last() else {
        return Err(CommandError::Negative(format!(
            "nothing was deleted, because {} has no backup that can be read: give the directory that `sterna backup` got",
            store.root().display()
        )));
    };
    clusters::note_several(
        backups,
        "The newest of each stay, unless --retired names it:",
        notes,
    )?;
    let mut by_id = clusters::newest_by_id(backups);
    by_id.retain(|id, _| retired.iter().all(|it| it != id));

    // The backups that a restore of each cluster needs, and those that may yet be continued.
    let mut needed: Vec<&Manifest> = Vec::new();
    let mut bases = Vec::new();
    for last in by_id.into_values().chain([newest]) {
        let own = || {
            backups
                .iter()
                .filter(|one| !last.description.is_other_cluster(&one.description))
        };
        for name in &last.missing {
            let earlier = own().take_while(|one| one.name != last.name);
            needed.extend(
                earlier
                    .filter(|one| one.keyspaces.contains_key(name))
                    .last(),
            );
        }
        needed.push(last);
        // A follower is about to continue the newest full backup.
        bases.extend(own().rfind(|one| one.previous.is_none()));

        let recording = own().rfind(|one| one.records_losses());
        bases.extend(recording.filter(|one| !one.description.lost.is_empty()));
    }
    // Only these chains have the data that keyspaces have lost.
    let lost = bases.iter().flat_map(|full| &full.description.lost);
    let lost = BTreeSet::from_iter(lost.map(|it| &it.chain));
    bases.extend(backups.iter().filter(|one| lost.contains(&one.name)));

    // An archived manifest does not tell what it continues.
    for name in &catalog.archived {
        bases.extend(backups.iter().rfind(|one| one.name < *name));
    }

    // A backup with a date in the future counts as being as old as the next one.
    let wanted_oldest = ago(keep);
    let oldest = oldest_kept(backups, &wanted_oldest, keep, notes)?;
    let mut is_recent = true;
    let all = backups.iter().zip(ends(backups)).rev();
    let recent = all.filter_map(|(one, end)| {
        if !one.is_in_future() {
            is_recent = *end >= *oldest;
        }
        is_recent.then_some(one)
    });
    let first = |one| ancestors(backups, one).pop().map(|first| &first.name);
    let kept: BTreeSet<_> = recent
        .chain(bases)
        .chain(needed.iter().copied())
        .map(first)
        .collect();
    let old: Vec<_> = backups
        .iter()
        .rev()
        .filter(|one| !kept.contains(&first(one)))
        .collect();

    let mut is_all_deleted = oldest == wanted_oldest;
    let oldest_name = oldest.replace(':', "-");
    for name in unreadable(&catalog).filter(|name| **name < oldest_name) {
        writeln!(
            notes,
            "note: backup {name} is old, but stays because it cannot be read. If no later backup continues it, delete its folder"
        )?;
        is_all_deleted = false;
    }

    let abandoned = oldest.min(ago(UNFINISHED_MAX)).replace(':', "-");
    let unfinished = catalog.unfinished.iter().filter(|name| **name < abandoned);
    if old.is_empty() {
        delete_folders(store, unfinished, out)?;
        return Ok(Exit::success_if(is_all_deleted));
    }
    let in_future = newest
        .is_in_future()
        .then(|| "the newest backup has a date in the future".to_owned());
    let mut problem = unreadable_newest(&catalog).or(in_future);
    // Damage in the backups of one cluster does not keep those of another.
    needed.retain(|one| {
        let is_affected = |it: &&Manifest| !one.description.is_other_cluster(&it.description);
        one.name == newest.name || old.iter().any(is_affected)
    });
    needed.sort_by_key(|one| &one.name);
    needed.dedup_by(|a, b| a.name == b.name);
    while problem.is_none()
        && let Some(one) = needed.pop()
    {
        problem = damage(store, backups, one)?;
    }
    if let Some(problem) = problem {
        return Err(CommandError::Negative(format!(
            "nothing was deleted, because {problem}\nmake a new one with --full"
        )));
    }

    if let Some(hold) = hold::find(store, backups).map_err(store.error("read", ""))? {
        writeln!(
            notes,
            "note: nothing was deleted, because a backup was refused for a loss of data. To go on, make a backup, or delete {hold}"
        )?;
        return Ok(Exit::Negative);
    }

    let mut folders = Vec::from_iter(old.into_iter().map(Manifest::folder));
    let mut seen = BTreeSet::new();
    folders.retain(|folder| seen.insert(folder.clone()));
    delete_folders(store, folders.iter().chain(unfinished), out)?;
    hold::delete(store, &folders).map_err(store.error("delete", ""))?;
    Ok(Exit::success_if(is_all_deleted))
}

fn delete_folders<'a>(
    store: &dyn Store,
    folders: impl Iterator<Item = &'a String>,
    out: &mut dyn Write,
) -> Result<()> {
    for name in folders {
        store
            .delete_folder(name)
            .map_err(store.error("delete", name))?;
        writeln!(out, "deleted {name}")?;
    }
    Ok(())
}

/// The names of the finished backups whose manifests or last segments are damaged, or of a later release.
fn unreadable(catalog: &Catalog) -> impl Iterator<Item = &String> {
    let read = BTreeSet::from_iter(catalog.backups.iter().map(|one| &one.name));
    let names = catalog.names.difference(&catalog.archived);
    names.filter(move |name| !read.contains(name))
}

/// The time before which backups are old. A clock that jumps ahead must not make all of them old at once.
fn oldest_kept(
    backups: &[Manifest],
    oldest: &str,
    keep: Duration,
    notes: &mut dyn Write,
) -> Result<String> {
    let dated = backups.iter().zip(ends(backups));
    let dated = dated.filter_map(|(one, end)| (!one.is_in_future()).then_some(end));
    let (old, recent): (Vec<&str>, Vec<&str>) = dated.partition(|end| **end < *oldest);
    let time = |end: Option<&&str>| end?.parse::<Utc>().ok();
    let next = time(recent.first()).map_or_else(clock::wall, |next| next.0);
    let Some(last) = time(old.last()).filter(|last| last.to_string() < before(next, PAUSE_MAX))
    else {
        return Ok(oldest.to_owned());
    };
    writeln!(
        notes,
        "note: --keep counts from {last}, because no backup was made from then until {}. If that is not so, check the clock",
        Utc(next)
    )?;
    Ok(before(last.0, keep))
}
