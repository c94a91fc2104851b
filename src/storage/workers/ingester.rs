//! The thread that writes the rows of large [copies](super::copies) as [sorted tables](Replacement).

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use fjall::Slice;
use sterna_core::node::SnapshotItem;
use sterna_core::{ColumnFamily, PartitionId};

use super::copies::IngestRequest;
use super::maintenance::Maintenance;
use super::writer::WriteRequest;
use crate::disk::Error;
use crate::lsm::Replacement;
use crate::threads::Worker;

pub(super) struct IngesterThread {
    pub(super) store: Maintenance,
    /// The partitions whose spans are frozen, from their first piece to their end.
    pub(super) frozen: BTreeSet<PartitionId>,
}

impl Worker for IngesterThread {
    const NAME: &str = "sterna-ingest";
    type Request = IngestRequest;

    /// If the store is stopped meanwhile, the copy stays incomplete. The next start wipes it.
    fn on_request(&mut self, request: IngestRequest) -> Result<(), Error> {
        let (flow, answer) = match request {
            IngestRequest::Piece(partition, items) => {
                (self.ingest(partition, items)?, WriteRequest::Ingested)
            }
            IngestRequest::End(partition) => {
                self.frozen.remove(&partition);
                (self.store.reveal(), WriteRequest::Resume(partition))
            }
        };

        // After a piece was left out, the last chunk must never be written. A stop is final, so each later request ends here, too.
        if flow.is_continue() && self.store.shared.threads.check_stopped().is_continue() {
            self.store.writer.send(answer);
        }
        Ok(())
    }
}

impl IngesterThread {
    /// Breaks if the store is stopped.
    fn ingest(
        &mut self,
        partition: PartitionId,
        mut items: Vec<SnapshotItem>,
    ) -> Result<ControlFlow<()>, Error> {
        if self.frozen.insert(partition) && self.store.freeze().is_break() {
            return Ok(ControlFlow::Break(()));
        }

        // Each span of a snapshot is sorted, but those of the metadata come in another order.
        items.sort_by(|one, other| (one.0, &one.1).cmp(&(other.0, &other.1)));
        items.dedup_by(|next, last| (next.0, &next.1) == (last.0, &last.1));

        for space in ColumnFamily::ALL {
            let rows = || items.iter().filter(|item| item.0 == space as u8);
            if rows().next().is_none() {
                continue;
            }

            if space == ColumnFamily::Records {
                let names = &self.store.shared.snapshots.load().database.names;
                rows().for_each(|(_, name, _)| names.add(name));
            }

            let compactor = self.store.tables.compactor(space);
            if self.store.await_top_level(compactor).is_break() {
                return Ok(ControlFlow::Break(()));
            }

            let slices = rows().map(|(_, name, value)| (Slice::new(name), Slice::new(value)));
            Replacement(compactor).add_rows(slices)?;
        }
        Ok(ControlFlow::Continue(()))
    }
}
