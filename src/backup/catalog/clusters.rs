//! Keeps apart the backups of clusters that have the same name and use the same path.
//!
//! A rebuilt cluster has a new id, and may go on with the path. So the *history* of a cluster has its own backups, those of clusters that
//! had ended before it began, and those of earlier releases, which record no id.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use sterna_command::{CommandError, Result};

use super::Catalog;
use crate::format::description::NO_ID;
use crate::format::manifest::Manifest;

/// The newest backup of each cluster that has an id.
pub(crate) fn newest_by_id(backups: &[Manifest]) -> BTreeMap<&str, &Manifest> {
    let all = backups.iter();
    all.filter_map(|one| Some((one.description.cluster_id.as_deref()?, one)))
        .collect()
}

/// The other clusters that have made a backup since the first one of this cluster.
fn contemporaries<'a>(backups: &'a [Manifest], id: &str) -> BTreeSet<&'a str> {
    let owners = backups.iter().filter_map(|one| one.description.owner());
    let later = owners.skip_while(|owner| *owner != id);
    later.filter(|owner| *owner != id).collect()
}

/// Drops the backups that are not in the history of a cluster. If that has made none, all stay.
pub(crate) fn keep_history(catalog: &mut Catalog, id: &str) {
    let others = contemporaries(&catalog.backups, id);
    let mut continued = BTreeSet::new();
    let mut foreign = BTreeSet::new();

    for backup in catalog.backups.iter().rev() {
        let owner = backup.description.owner();
        // A chain may have begun before the cluster had its id.
        if owner.is_some_and(|it| others.contains(it)) && !continued.contains(&backup.name) {
            foreign.insert(backup.name.clone());
        } else {
            continued.extend(backup.previous.clone());
        }
    }

    catalog.backups.retain(|one| !foreign.contains(&one.name));
    catalog.names.retain(|name| !foreign.contains(name));
}

/// Keeps the history of the cluster that the user has named.
pub(crate) fn select(catalog: &mut Catalog, id: &str) -> Result<()> {
    check_known(&catalog.backups, id)?;
    keep_history(catalog, id);

    // Later backups without an id may be of any cluster.
    let is_foreign = |one: &mut Manifest| one.description.owner() != Some(id);
    while let Some(later) = catalog.backups.pop_if(is_foreign) {
        catalog.names.remove(&later.name);
    }
    Ok(())
}

fn check_known(backups: &[Manifest], id: &str) -> Result<()> {
    if newest_by_id(backups).contains_key(id) {
        return Ok(());
    }
    Err(CommandError::usage(format!(
        "no backup is of a cluster with the id `{id}`{}",
        listing(backups)
    )))
}

/// Whether the newest backup may be of another cluster than some earlier one.
pub(crate) fn are_several(backups: &[Manifest]) -> bool {
    let mut ids = BTreeSet::from_iter(newest_by_id(backups).into_keys());
    ids.extend(backups.last().and_then(|one| one.description.owner()));
    ids.len() > 1
}

/// Whether the cluster of the newest backup has used the path at the same time as another.
pub(crate) fn are_concurrent(backups: &[Manifest]) -> bool {
    let newest = backups.iter().rev().find_map(|one| one.description.owner());
    newest.is_some_and(|id| contemporaries(backups, id).iter().any(|it| *it != NO_ID))
}

pub(crate) fn note_several(
    backups: &[Manifest],
    advice: &str,
    notes: &mut dyn Write,
) -> Result<()> {
    if are_several(backups) {
        let listing = listing(backups);
        writeln!(
            notes,
            "note: these backups are of several clusters. {advice}{listing}"
        )?;
    }
    Ok(())
}

/// A line for each cluster, to end a message with.
pub(crate) fn listing(backups: &[Manifest]) -> String {
    let mut text = String::new();
    for (id, newest) in newest_by_id(backups) {
        let own = backups
            .iter()
            .filter(|one| one.description.owner() == Some(id));
        let lines: u64 = own.map(Manifest::lines).sum();
        let keyspaces = newest.keyspaces.len();
        text += &format!(
            "\n  {id}: {keyspaces} keyspaces, {lines} lines, until {}",
            newest.ended
        );
    }
    text
}
