//! `sterna backup prune`: deletes old backups, but none that a restore may need.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use sterna_command::{CommandError, Exit, Result, clock};
use sterna_wire::Utc;

use crate::catalog::verify::damage;
use crate::catalog::{clusters, ends, hold, load, unreadable, unreadable_newest};
use crate::format::manifest::{Manifest, ancestors};
use crate::format::reader::Reader;
use crate::format::time::{ago, before};
use crate::store::Store;

/// A longer gap between backups than a monthly schedule has may be a clock jump.
const PAUSE_MAX: Duration = Duration::from_hours(24 * 32);
/// A backup in a bucket that has no manifest after this time will never be finished.
const UNFINISHED_MAX: Duration = Duration::from_hours(24 * 7);

pub(super) fn prune(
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
