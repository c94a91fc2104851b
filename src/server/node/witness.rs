//! Stores what a node knows as a witness, and warns of keyspaces that wait for lost data. `src/core/node/context/witness.rs` has the rules.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use sterna_core::node::WitnessRecord;
use tokio_util::sync::CancellationToken;

use super::disk::next_check;
use super::encoded_file;
use super::handle::Handle;
use super::tasks::Tasks;

const WITNESS_FILE: &str = "witness";

/// What operators and clients are told about a keyspace that waits for its lost data.
pub(crate) fn lost_data_advice(keyspace: &str, region: &str) -> String {
    format!(
        "keyspace `{keyspace}` had data in {region}, but its nodes have started without it, and no other region offers a copy. If a \
         volume is not mounted, stop all nodes of the region, and start them on the right data directories. If the data is lost, restart \
         them once with --start-empty. See `A keyspace has lost all its disks` in docs/recovery.md"
    )
}

/// Reads the stored record; blocks. An unreadable one does not stop the node, because the leaders repeat what they have.
pub(super) fn load(data: &Path) -> WitnessRecord {
    let stored = encoded_file::read(data, WITNESS_FILE).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the file `{WITNESS_FILE}`: this node learns again which keyspaces have data");
        None
    });
    stored.unwrap_or_default()
}

/// Keeps the file and the warning current, until `stop`.
pub(super) async fn run(handle: Handle, data: PathBuf, stop: CancellationToken) {
    let mut stored = WitnessRecord::default();
    let mut is_running = true;

    // The last turn stores what the node has learned just before its stop.
    while is_running {
        is_running = next_check(&handle.shared, &stop).await;
        handle.set_warning("lost keyspaces", warning(&handle));

        let record = handle.view().witness_record.clone();
        if record == stored {
            continue;
        }
        let data = data.clone();
        let write = move || encoded_file::write(&data, WITNESS_FILE, &record).map(|()| record);
        match Tasks::blocking(write).await {
            Some(Ok(written)) => stored = written,
            Some(Err(error)) => tracing::warn!(%error, "cannot write the file `{WITNESS_FILE}`"),
            None => return,
        }
    }
}

fn warning(handle: &Handle) -> Option<String> {
    let topology = handle.topology();
    let view = handle.view();
    let keyspaces = view
        .without_data
        .iter()
        .filter_map(|it| topology.keyspace(it.keyspace));
    let mut names = BTreeSet::from_iter(keyspaces.map(|it| it.name.as_str()));

    let region = topology.region_of(handle.node())?;
    let advice = lost_data_advice(names.pop_first()?, &region.name);
    if names.is_empty() {
        return Some(advice);
    }
    let others = Vec::from_iter(names).join("`, `");
    Some(format!("{advice}. The same holds for `{others}`"))
}
