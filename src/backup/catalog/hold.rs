//! Keeps `prune` from deleting anything after a backup was refused for a loss of data. Otherwise the history would run out while no new
//! backups are made.
//!
//! A *hold* is an empty file that is named after the newest backup. So the next backup ends it, whichever release makes that.

use std::io;

use crate::format::manifest::Manifest;
use crate::store::Store;

const SUFFIX: &str = ".hold";

/// The name that a hold has now. Segments do not count, because a follower goes on with the keyspaces that it can read.
pub(crate) fn name(backups: &[Manifest]) -> Option<String> {
    let newest = backups.iter().rfind(|one| one.series.is_none())?;
    Some(format!("{}{SUFFIX}", newest.name))
}

pub(crate) fn place(store: &dyn Store, name: &str) -> io::Result<()> {
    // Tools that copy backups rely on files that never change.
    if store.list("")?.iter().any(|file| file == name) {
        return Ok(());
    }
    store.put(name, &[])
}

/// The name of the hold that is in force.
pub(crate) fn find(store: &dyn Store, backups: &[Manifest]) -> io::Result<Option<String>> {
    let files = store.list("")?;
    Ok(name(backups).filter(|name| files.contains(name)))
}

/// Deletes the holds of deleted backups.
pub(crate) fn delete(store: &dyn Store, folders: &[String]) -> io::Result<()> {
    for file in store.list("")? {
        let backup = file.strip_suffix(SUFFIX);
        if folders.iter().any(|it| Some(it.as_str()) == backup) {
            store.delete_file(&file)?;
        }
    }
    Ok(())
}
