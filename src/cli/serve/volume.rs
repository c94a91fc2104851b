//! Notices that a volume was mounted over the data directory of a running node.

use std::path::Path;
use std::time::Duration;

use sterna_command::{CommandError, Result};
use sterna_server::node::Tasks;
use sterna_storage::DataDir;

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Waits until `path` no longer leads to the node's directory.
pub(super) async fn replaced(data: &DataDir, path: &Path) {
    loop {
        let (data, path) = (data.clone(), path.to_owned());
        if Tasks::blocking(move || data.is_replaced_at(&path)).await == Some(true) {
            return;
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

pub(super) fn check(data: &DataDir, path: &Path) -> Result<()> {
    if !data.is_replaced_at(path) {
        return Ok(());
    }

    Err(CommandError::Stopped(format!(
        "{} is no longer the directory on which the node started: a volume was mounted or unmounted there, or the directory was moved. \
         The node has stopped. Before you start it again, see `A volume is missing` in docs/recovery.md",
        path.display()
    )))
}
