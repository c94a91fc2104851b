//! The files that say which cluster a node belongs to. All functions block.

use std::fs;
use std::io;
use std::path::Path;

use sterna_placement::membership::{Lineage, StoredMembership};
use sterna_storage::file;

use crate::node::founding::{has_no_version, store_version};
use crate::node::json_file;
use crate::node::migrate::note_earlier_release;

/// In the data directory.
pub(in crate::node) const MEMBERSHIP_FILE: &str = "cluster.json";
/// Where a store without writes goes when its node joins a cluster.
const UNUSED_STORE: &str = "store.unused";

pub(in crate::node) fn read(data: &Path) -> io::Result<Option<StoredMembership>> {
    let Some(bytes) = json_file::read(data, MEMBERSHIP_FILE)? else {
        return Ok(None);
    };

    serde_json::from_slice(&bytes).map(Some).map_err(|error| {
        io::Error::other(format!(
            "`{MEMBERSHIP_FILE}` is damaged ({error}): copy it from another node of the same cluster. If there is none, remove it"
        ))
    })
}

pub(in crate::node) fn write(data: &Path, stored: &StoredMembership) -> io::Result<()> {
    json_file::write(data, MEMBERSHIP_FILE, &serde_json::to_vec(stored)?)
}

/// The lineage of a data directory. Call this before the store is created: a store without a lineage is of an earlier release.
pub(in crate::node) fn open_lineage(data: &Path, starts_empty: bool) -> io::Result<Lineage> {
    note_earlier_release(data)?;
    if let Some(mut stored) = read(data)? {
        if starts_empty {
            stored.lineage.forget_joined_epoch();
            write(data, &stored)?;
        }
        return Ok(stored.lineage);
    }

    let has_store = data.join(file::STORE).exists() || data.join("tail").exists();
    let lineage = if has_store && !has_no_version(data) {
        Lineage::inherited(fastrand::u64(..))
    } else {
        Lineage::empty(fastrand::u64(..))
    };

    let stored = StoredMembership {
        lineage,
        restart_with: None,
    };
    write(data, &stored)?;
    Ok(stored.lineage)
}

/// If the node has stopped in order to join its cluster, sets its store aside and stores the cluster's topology. Call this before
/// reading the topology. It can be interrupted at any point.
///
/// # Errors
/// The data directory cannot be read or written.
pub fn complete_joining(data: &Path) -> io::Result<()> {
    note_earlier_release(data)?;
    let Some(mut stored) = read(data)? else {
        return Ok(());
    };
    let Some(revision) = stored.restart_with.take() else {
        return Ok(());
    };

    let store = data.join(file::STORE);
    if store.try_exists()? {
        file::ignore_missing(fs::remove_dir_all(data.join(UNUSED_STORE)))?;
        fs::rename(store, data.join(UNUSED_STORE))?;
    }
    // With these, the next start would wait for the data of that store.
    for name in ["tail", "lost"] {
        file::ignore_missing(fs::remove_file(data.join(name)))?;
    }

    store_version(data, &revision)?;
    write(data, &stored)
}
