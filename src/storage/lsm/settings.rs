//! Updates the settings with which earlier releases have created their column families. fjall keeps them as rows of its keyspace 0.

use std::path::Path;

use fjall::{AbstractTree as _, Keyspace, Result};
use lsm_tree::{Config, SequenceNumberCounter};

const SETTINGS: [&str; 2] = [
    "index_block_partitioning_policy",
    "filter_block_partitioning_policy",
];
/// A list of two flags: in the top level, and in all others.
const IN_ALL_LEVELS: [u8; 3] = [2, 1, 1];

pub(crate) fn has_partitioned_indexes(keyspace: &Keyspace) -> bool {
    keyspace
        .config
        .index_block_partitioning_policy
        .iter()
        .eq(&[true, true])
}

/// Gives new tables partitioned indexes and filters, which all releases can read. The database must be closed.
pub(crate) fn partition_indexes(store: &Path, families: u64) -> Result<()> {
    let numbers = SequenceNumberCounter::default();
    let path = store.join("keyspaces/0");
    let tree = Config::new(path, numbers.clone(), SequenceNumberCounter::default()).open()?;
    numbers.set(tree.get_highest_seqno().unwrap_or(0) + 1);

    for family in 1..=families {
        for setting in SETTINGS {
            let name = [b"c", &family.to_be_bytes()[..], setting.as_bytes()].concat();
            tree.insert(name, IN_ALL_LEVELS, numbers.next());
        }
    }

    // One new table has all these rows, so a crash leaves all or none.
    Ok(tree.flush_active_memtable(0)?)
}
