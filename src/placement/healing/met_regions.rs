//! Tells a restart from a start on an old disk, so that a home region can go on healing while the other regions are away.
//!
//! A node that has [met most regions](super::Observer::on_regions) notes that on its disk, again and again. After a start, it believes the
//! note only if it is recent, and is still in the very file to which it was written. A copy of the data directory fails the second test.
//! A snapshot of the volume fails the first, unless it is restored within minutes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sterna_core::{Duration, RegionId};

/// The longest time between two notes.
pub const NOTE_EVERY: Duration = Duration::from_mins(1);
/// An older note counts for nothing. This is enough for a reboot.
const NOTE_LIFE: Duration = Duration::from_mins(15);

/// What the file system knows of a file, and no copy keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileIdentity {
    /// Its inode.
    pub inode: u64,
    /// The time from 1970 to its creation, if the file system records that. Inodes are reused.
    pub created: Option<Duration>,
}

/// The stored note.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MetRegions {
    /// The regions that the node has met.
    pub regions: BTreeSet<RegionId>,
    /// When it was written, in milliseconds since 1970.
    pub at_ms: u64,
    /// The file to which it was written.
    pub file: FileIdentity,
}

impl MetRegions {
    /// Whether the note, which was read from `file`, shows that the node has merely been restarted.
    pub fn is_of_last_run(&self, file: FileIdentity, now_ms: u64) -> bool {
        let age = Duration::from_millis(now_ms.abs_diff(self.at_ms));
        self.file == file && age <= NOTE_LIFE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_note_in_its_own_file_counts() {
        let file = |inode, created_s| FileIdentity {
            inode,
            created: Some(Duration::from_secs(created_s)),
        };
        let note = MetRegions {
            regions: BTreeSet::new(),
            at_ms: 1_000_000,
            file: file(7, 1),
        };

        for (found, now_ms, counts) in [
            (file(7, 1), 1_900_000, true),
            (file(7, 1), 1_900_001, false),
            (file(7, 1), 0, false),
            (file(8, 1), 1_000_000, false),
            (file(7, 2), 1_000_000, false),
        ] {
            assert_eq!(
                note.is_of_last_run(found, now_ms),
                counts,
                "{found:?} at {now_ms}"
            );
        }
    }
}
