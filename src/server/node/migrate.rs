//! Opens the files that older releases have left in a data directory. All functions block.

use std::io;
use std::path::Path;

use sterna_placement::Revision;
use sterna_placement::membership::{Lineage, StoredMembership};

use super::founding::{TOPOLOGY_FILE, store_revision};
use super::json_file;
use super::membership::files;

/// Replaces a stored topology by what [`Revision::parse`] has lifted it to. Call this before the store is opened.
///
/// The partitions are about to rise. An older release would take their new entries for damage, but refuses this file first.
pub(super) fn store_lifted_topology(data: &Path) -> io::Result<()> {
    let Some(stored) = json_file::read(data, TOPOLOGY_FILE)? else {
        return Ok(());
    };

    let lifted = Revision::parse(&stored).map_err(io::Error::other)?;
    let before: Revision = serde_json::from_slice(&stored)?;
    if before == lifted {
        return Ok(());
    }

    if before.cluster_version < lifted.cluster_version {
        tracing::warn!(
            "the data rises from cluster version {} to {}: start no older program on this directory. See docs/upgrading.md",
            before.cluster_version,
            lifted.cluster_version
        );
    }
    store_revision(data, &lifted)
}

/// Notes if a release without lineages has run here, perhaps after a roll-back: the store may have writes that the lineage lacks.
///
/// Those releases store the topology at each change, and at each start before the first change. The sign is that they write no newline at
/// its end. So call this before the topology is stored again.
pub(super) fn note_earlier_release(data: &Path) -> io::Result<()> {
    let topology = json_file::read(data, TOPOLOGY_FILE)?;
    if topology.is_none_or(|json| json.ends_with(b"\n")) {
        return Ok(());
    }

    let before = files::read(data)?;
    let mut lineage = match &before {
        Some(stored) => stored.lineage.clone(),
        None => Lineage::empty(fastrand::u64(..)),
    };
    lineage.is_inherited = true;

    let stored = StoredMembership {
        lineage,
        restart_with: None,
    };
    if before.as_ref() != Some(&stored) {
        files::write(data, &stored)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use sterna_core::CLUSTER_VERSION_MIN;

    use super::*;
    use crate::node::founding::store_version;

    fn at_version(cluster_version: u16) -> Revision {
        let first = Revision::first("f", include_str!("../../../regions/single.toml"));
        Revision {
            epoch: 3,
            cluster_version,
            ..first.unwrap()
        }
    }

    fn is_inherited(data: &Path) -> bool {
        let starts_empty = false;
        let lineage = files::open_lineage(data, starts_empty);
        lineage.unwrap().is_inherited
    }

    #[test]
    fn a_store_that_an_older_release_has_used_meanwhile_is_not_empty() {
        for is_lifted_first in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let data = directory.path();
            assert!(!is_inherited(data));
            store_version(data, &at_version(7)).unwrap();
            assert!(!is_inherited(data));

            let without_newline = serde_json::to_vec(&at_version(7)).unwrap();
            std::fs::write(data.join(TOPOLOGY_FILE), without_newline).unwrap();
            if is_lifted_first {
                store_lifted_topology(data).unwrap();
            }
            assert!(is_inherited(data));
        }
    }

    #[test]
    fn the_lifted_topology_replaces_the_stored_one() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        store_revision(data, &at_version(7)).unwrap();

        store_lifted_topology(data).unwrap();

        let stored = std::fs::read(data.join(TOPOLOGY_FILE)).unwrap();
        let stored: Revision = serde_json::from_slice(&stored).unwrap();
        assert_eq!(stored, at_version(CLUSTER_VERSION_MIN));
    }
}
