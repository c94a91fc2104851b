//! Remembers the partitions that are stranded in this region, until they are copied to their children. `docs/internals/growth.md` has the rules.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use sterna_core::{KeyspaceId, PartitionId};

use super::json_file;

/// The file in the data directory that has [`Stranded`], unless that is empty.
pub(super) const STRANDED_FILE: &str = "stranded.json";

/// See [`Layout::stranded`](sterna_core::node::Layout::stranded).
pub(super) type Stranded = BTreeMap<PartitionId, KeyspaceId>;

/// Reads what [`store`] has written; blocks.
pub(super) fn load(data: &Path) -> io::Result<Stranded> {
    let Some(json) = json_file::read(data, STRANDED_FILE)? else {
        return Ok(Stranded::new());
    };

    let pairs: Vec<_> = serde_json::from_slice(&json)?;
    Ok(pairs.into_iter().collect())
}

/// Call this before the topology that strands the partitions is stored; blocks.
pub(super) fn store(data: &Path, stranded: &Stranded) -> io::Result<()> {
    if stranded.is_empty() {
        return json_file::remove(data, STRANDED_FILE);
    }

    let json = serde_json::to_vec(&Vec::from_iter(stranded))?;
    json_file::write(data, STRANDED_FILE, &json)
}
