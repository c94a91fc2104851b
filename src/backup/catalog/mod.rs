//! The backups in a store. Each is a folder that is named by the time when it began, and never changes.
//!
//! Clocks can be wrong, so a backup comes after those that its manifest names, whatever its own name is.

pub(crate) mod clusters;
pub(crate) mod deletions;
pub(crate) mod hold;
pub(crate) mod left_out;
mod marks;
pub(crate) mod rekeying;
pub(crate) mod summary;
pub(crate) mod timeline;
pub(crate) mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Write};
use std::sync::Arc;

use sterna_command::Result;

use crate::format::description::{Description, LostKeyspace};
use crate::format::manifest::Manifest;
use crate::format::reader::Reader;
use crate::format::series::{FOLDER_SUFFIX, Series};
use crate::store::names::{MANIFEST, is_name};
use crate::store::unless_archived;

/// What a store had when it was listed.
#[derive(Default)]
pub(crate) struct Catalog {
    /// The backups whose manifests can be read, the oldest first.
    pub(crate) backups: Vec<Manifest>,
    /// The names of all finished backups, even damaged ones.
    pub(crate) names: BTreeSet<String>,
    /// The folders of a bucket that have no manifest yet.
    pub(crate) unfinished: Vec<String>,
    /// The backups whose manifests are in an archive, and cannot be read now.
    pub(crate) archived: BTreeSet<String>,
}

/// Loads the manifests, the oldest first, and skips damaged ones. `notes` gets warnings.
pub(crate) fn load(reader: Reader<'_>, notes: &mut dyn Write) -> Result<Catalog> {
    let store = reader.store;
    let (mut catalog, mut by_name) = (Catalog::default(), BTreeMap::new());
    let folders = BTreeSet::from_iter(store.list("").map_err(store.error("read", ""))?);
    // Other folders may be there, too, such as `lost+found`.
    for name in folders.iter().filter(|name| is_name(name)) {
        let Some(read) = unless_archived(store.available(Manifest::read(reader, name)))? else {
            catalog.archived.insert(name.clone());
            catalog.names.insert(name.clone());
            continue;
        };
        match read {
            Ok(manifest) => _ = by_name.insert(name.clone(), manifest),
            Err(error)
                if error.kind() == ErrorKind::NotFound
                    && store
                        .is_unfinished(name)
                        .map_err(store.error("read", name))? =>
            {
                catalog.unfinished.push(name.clone());
                continue;
            }
            Err(error) => writeln!(
                notes,
                "note: backup {name} cannot be used: {MANIFEST}: {error}"
            )?,
        }
        catalog.names.insert(name.clone());
    }
    let continued = BTreeSet::from_iter(by_name.values().filter_map(|one| one.previous.clone()));
    let bases = folders
        .iter()
        .filter_map(|name| name.strip_suffix(FOLDER_SUFFIX));
    for base in bases.filter(|base| is_name(base)) {
        let series = Arc::new(Series::list(store, base).map_err(store.error("read", ""))?);
        catalog
            .names
            .extend(series.segments.last().map(|last| series.name(last)));
        // Only the last sound segment is loaded, and those that another backup continues.
        let mut has_last = false;
        for segment in series.segments.iter().rev() {
            let name = series.name(segment);
            if has_last && !continued.contains(&name) {
                continue;
            }
            let header = series.read(store, segment);
            let header = header.and_then(|file| file.into_header(reader.identities));
            let Some(read) = unless_archived(store.available(header))? else {
                catalog.archived.insert(name);
                // Earlier segments are archived, too, and may be many.
                has_last = true;
                continue;
            };
            match read {
                Ok(header) => {
                    by_name.insert(name, header.manifest(&series, None));
                    has_last = true;
                }
                Err(error) => writeln!(notes, "note: backup {name} cannot be used: {error}")?,
            }
        }
    }
    if let Some(last) = catalog.archived.last() {
        writeln!(
            notes,
            "note: {} backups up to {last} are archived. To use them, retrieve their objects, such as with `aws s3api restore-object`",
            catalog.archived.len()
        )?;
    }
    for backup in by_name.values().filter(|backup| backup.is_in_future()) {
        writeln!(
            notes,
            "note: backup {} has a date in the future: check the clocks of this machine and of the one that made it",
            backup.name
        )?;
    }
    loop {
        let is_next = |backup: &&Manifest| {
            let mut earlier = backup.previous.iter().chain(&backup.follows);
            !earlier.any(|name| by_name.contains_key(name))
        };
        // Damaged manifests may name each other.
        let next = by_name.values().find(is_next).or(by_name.values().next());
        let Some(name) = next.map(|backup| backup.name.clone()) else {
            add_missed_ids(&mut catalog.backups, None);
            note_losses(&catalog.backups, notes)?;
            return Ok(catalog);
        };
        catalog.backups.extend(by_name.remove(&name));
    }
}

/// The keyspaces whose lost data only earlier backups have.
pub(crate) fn recorded_losses(backups: &[Manifest]) -> impl Iterator<Item = &LostKeyspace> {
    let newest = backups.iter().rfind(|one| one.records_losses());
    newest.into_iter().flat_map(|one| &one.description.lost)
}

fn note_losses(backups: &[Manifest], notes: &mut dyn Write) -> io::Result<()> {
    for LostKeyspace {
        keyspace, backup, ..
    } in recorded_losses(backups)
    {
        writeln!(
            notes,
            "note: keyspace `{keyspace}` has lost data: `restore --at {backup}` brings it back. That backup stays until a new one \
             has --accept-loss {keyspace}"
        )?;
    }
    Ok(())
}

/// Describes the problem if [`load`] has skipped a finished backup that is newer than all others.
pub(crate) fn unreadable_newest(catalog: &Catalog) -> Option<String> {
    let backups = &catalog.backups;
    let is_known = |name: &String| {
        let mut all = backups.iter();
        all.any(|one| one.name == *name || one.follows.contains(name))
    };
    let is_later = |name: &String| backups.last().is_none_or(|last| *name > last.name);
    let newest = catalog
        .names
        .iter()
        .rfind(|name| is_later(name) && !is_known(name));
    newest.map(|name| {
        let part = if is_name(name) {
            MANIFEST
        } else {
            "last segment"
        };
        format!("the newest backup, {name}, has no readable {part}")
    })
}

/// When each backup ended. One from a slow clock counts as no earlier than those before it, unless their dates are in the future.
pub(crate) fn ends(backups: &[Manifest]) -> Vec<&str> {
    let mut latest = "";
    let ends = backups.iter().map(|backup| {
        let end = latest.max(backup.ended.as_str());
        if !backup.is_in_future() {
            latest = end;
        }
        end
    });
    ends.collect()
}

/// Gives the id of its cluster to each backup from a node that did not know it yet, and to the `running` cluster. Such a node shares a
/// founder with the others.
pub(crate) fn add_missed_ids(backups: &mut [Manifest], running: Option<&mut Description>) {
    let saved = backups.iter_mut().map(|one| &mut one.description);
    let all = Vec::from_iter(saved.chain(running));

    let mut ids = BTreeMap::new();
    for description in &all {
        if let Some(id) = &description.cluster_id {
            let founders = description.founders.iter();
            ids.extend(founders.map(|founder| (founder.clone(), id.clone())));
        }
    }

    for description in all {
        if description.cluster_id.is_none() {
            let mut founders = description.founders.iter();
            description.cluster_id = founders.find_map(|founder| ids.get(founder)).cloned();
        }
    }
}

/// The names of the finished backups whose manifests or last segments are damaged, or of a later release.
pub(crate) fn unreadable(catalog: &Catalog) -> impl Iterator<Item = &String> {
    let read = BTreeSet::from_iter(catalog.backups.iter().map(|one| &one.name));
    let names = catalog.names.difference(&catalog.archived);
    names.filter(move |name| !read.contains(name))
}
