//! Applies what the replication up to cluster version 8 has logged. It staged nothing, and merged each batch at once.

use crate::Coverage;
use crate::model::store::{Store, StoreError};
use crate::state::heads::RecordWriter;
use crate::state::merge::{self, Merger};
use crate::state::partition::PartitionData;
use crate::state::{ReplicationBatch, Reply, Rules};

/// Applies [`Command::Merge`](crate::Command::Merge).
pub(in crate::state) fn merge(
    data: &mut PartitionData,
    page: &ReplicationBatch,
    rules: &Rules,
    store: &mut RecordWriter<'_>,
) -> Result<Reply, StoreError> {
    let reply = Merger::new(data, rules).merge_page(page, &[], store)?;
    wake_staged(data, store);
    Ok(reply)
}

/// Applies [`Command::Adopt`](crate::Command::Adopt).
pub(in crate::state) fn adopt(
    data: &mut PartitionData,
    peer: &Coverage,
    store: &mut impl Store,
) -> Result<Reply, StoreError> {
    let reply = merge::adopt(data, peer, store)?;
    wake_staged(data, store);
    Ok(reply)
}

/// While regions had different versions, staged batches may have waited for the changes of such a command.
fn wake_staged(data: &mut PartitionData, store: &mut impl Store) {
    let partition = data.id();
    data.staging_mut().on_unstaged_merge(partition, store);
}
