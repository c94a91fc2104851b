//! The file `lost` names the partitions whose data this node had, and lost with an earlier store. It also names the strong partitions
//! that this node has seen running on other nodes.
//!
//! Without it, replicas that have all lost their data would take the partition for a new one, and begin again without data.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use sterna_core::{PartitionId, codec};

use crate::disk::{Error, file, file_error};

const NAME: &str = "lost";
/// The version of the format: a checksum, then the version and the encoded set.
const VERSION: u8 = 1;

/// Reads the file. Fails if it is unreadable, damaged, or of a later release.
pub(super) fn read(data: &Path) -> Result<BTreeSet<PartitionId>, Error> {
    let Some(content) = file::read(data, NAME)? else {
        return Ok(BTreeSet::new());
    };
    let encoded = file::verified(&content).ok_or_else(|| Error::File {
        action: "read",
        path: data.join(NAME),
        cause: io::Error::new(
            io::ErrorKind::InvalidData,
            "it is damaged. A restart of the node repairs it",
        ),
    })?;
    codec::decode_stored(VERSION, encoded).map_err(|cause| Error::Newer {
        what: format!("the file `{NAME}` was written by a later release of Sterna: {cause}"),
    })
}

/// Replaces a damaged file by one that names all partitions of the node, because any of them may have been in it. Those with data
/// are [removed again](retain), and the other nodes repeat which strong partitions they have.
pub(super) fn repair(data: &Path, own: &[PartitionId]) -> Result<(), Error> {
    if file::read(data, NAME)?.is_none_or(|content| file::verified(&content).is_some()) {
        return Ok(());
    }

    tracing::error!("the file `{NAME}` is damaged, and is written again");
    write(data, &own.iter().copied().collect())
}

/// Adds partitions to the file.
pub(super) fn add(data: &Path, partitions: &[PartitionId]) -> Result<(), Error> {
    let mut lost = read(data)?;
    lost.extend(partitions);
    write(data, &lost)
}

/// Updates the strong partitions that this node has seen running on other nodes, from `before` to `now`; blocks.
///
/// # Errors
/// The file cannot be read or written.
pub fn remember_strong(
    data: &Path,
    before: &BTreeSet<PartitionId>,
    now: &BTreeSet<PartitionId>,
) -> Result<(), Error> {
    write(data, &(&(&read(data)? - before) | now))
}

/// Removes partitions from the file that have data again. Returns the others.
pub(super) fn retain(
    data: &Path,
    is_lost: impl Fn(&PartitionId) -> bool,
) -> Result<BTreeSet<PartitionId>, Error> {
    let mut lost = read(data)?;
    let before = lost.len();
    lost.retain(is_lost);
    if lost.len() != before {
        write(data, &lost)?;
    }
    Ok(lost)
}

fn write(data: &Path, lost: &BTreeSet<PartitionId>) -> Result<(), Error> {
    if lost.is_empty() {
        return remove(data);
    }

    let encoded = codec::encode(VERSION, lost);
    let written = file::replace(data, NAME, &file::with_checksum(&encoded));
    written.map_err(file_error("write", &data.join(NAME)))
}

/// Removes the file: an operator has decided to go on without this data.
pub(super) fn remove(data: &Path) -> Result<(), Error> {
    file::remove(data, NAME)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::tests::partition;

    #[test]
    fn partitions_are_lost_until_they_have_data_again() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        let [a, b, c] = [0, 1, 2].map(partition);
        assert_eq!(read(data).unwrap(), BTreeSet::new());
        add(data, &[a, b]).unwrap();
        add(data, &[b, c]).unwrap();
        assert_eq!(read(data).unwrap(), BTreeSet::from([a, b, c]));
        assert_eq!(
            retain(data, |lost| *lost != b).unwrap(),
            BTreeSet::from([a, c])
        );
        assert_eq!(read(data).unwrap(), BTreeSet::from([a, c]));
        retain(data, |_| false).unwrap();
        assert!(!data.join(NAME).exists());
    }

    #[test]
    fn a_damaged_or_newer_file_is_not_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        fs::write(data.join(NAME), "garbage!!").unwrap();
        let error = read(data).unwrap_err();
        assert!(matches!(error, Error::File { .. }), "{error}");

        repair(data, &[partition(1)]).unwrap();
        assert_eq!(read(data).unwrap(), BTreeSet::from([partition(1)]));

        let newer = file::with_checksum(&[VERSION + 1]);
        fs::write(data.join(NAME), newer).unwrap();
        let error = read(data).unwrap_err();
        assert!(matches!(error, Error::Newer { .. }), "{error}");
    }
}
