//! Snapshots: a replica that needs entries which the leader's log no longer has gets the leader's whole state, in chunks.

pub(super) mod fetch;

use sterna_consensus::{LogIndex, LogStart};

use crate::NodeId;
use crate::node::applier::{SnapshotItem, StoreOp};
use crate::node::event::{Output, Report};
use crate::node::message::Message;
use crate::node::services::StepContext;
use crate::node::tuning::GroupTuning;

use super::Replica;
use super::log::disk_order::AfterSync;
use fetch::{SnapshotChunk, SnapshotFetch};

/// The most chunks that a node requests from other regions at the same time. More would be late on a slow link.
const FAR_CHUNKS_MAX: usize = 2;

impl Replica {
    /// The node from which this replica awaits a chunk.
    pub(in crate::node) fn awaited_sender(&self) -> Option<NodeId> {
        let fetch = self.snapshot_fetch.as_ref()?;
        fetch.is_waiting().then(|| fetch.sender())
    }

    /// Deletes this replica's state, and fetches that of another.
    pub(super) fn fetch_snapshot(&mut self, from: NodeId, step: &mut StepContext<'_>) {
        let Some(raft) = &mut self.raft else { return };
        let deletion = raft.forget_log();
        self.clear(Some(deletion), step);
        self.snapshot_fetch = Some(SnapshotFetch::new(from));
        step.report(Report::FetchingSnapshot(self.partition, from));
    }

    /// A new leader may still have the whole log, and send it. Then no snapshot is needed.
    pub(super) fn drop_needless_snapshot(&mut self, step: &mut StepContext<'_>) {
        let has_log = self.raft.as_ref().is_some_and(|raft| raft.last().index > 0);
        if has_log && self.snapshot_fetch.take().is_some() && !self.disk.is_clearing() {
            self.clear(None, step);
        }
    }

    /// Requests the next chunk when the limit for copies allows it. Starts again if a chunk is late.
    pub(super) fn continue_snapshot(&mut self, step: &mut StepContext<'_>) {
        let leader = self.leader();
        let Some(fetch) = &mut self.snapshot_fetch else {
            return;
        };
        let tuning = GroupTuning::of(step.layout(), self.partition);
        let is_far = !step.layout().is_near(fetch.sender());
        if fetch.has_stopped(step.clocks.time, tuning.chunk_timeout) {
            fetch.restart(leader);
            self.clear(None, step);
        } else if step.services.may_copy(step.clocks.time)
            && (!is_far || step.services.far_chunks < FAR_CHUNKS_MAX)
            && let Some((from, chunk)) = fetch.request(step.clocks.time)
        {
            step.services.far_chunks += usize::from(is_far);
            let partition = self.partition;
            let request = Message::FetchSnapshot { partition, chunk };
            step.send(from, request);
        }
    }

    /// Sends a chunk that the store has read to the replica that fetches it.
    pub(in crate::node) fn on_snapshot_read(
        &mut self,
        to: NodeId,
        chunk: u32,
        items: Vec<SnapshotItem>,
        applied: LogIndex,
        is_last: bool,
        step: &mut StepContext<'_>,
    ) {
        // A snapshot is useless if the log no longer reaches back to it.
        let start = self
            .raft
            .as_ref()
            .and_then(|raft| raft.snapshot_at(applied));
        let Some(start) = start else { return };
        let message = Message::Snapshot {
            partition: self.partition,
            chunk,
            applied,
            items,
            end: is_last.then_some(start),
        };
        step.send(to, message);
    }

    /// Installs a chunk.
    pub(in crate::node) fn on_snapshot(
        &mut self,
        chunk: SnapshotChunk,
        step: &mut StepContext<'_>,
    ) {
        let Some(fetch) = &mut self.snapshot_fetch else {
            return;
        };
        if !fetch.accept(&chunk) {
            return;
        }
        if !step.layout().is_near(chunk.from) {
            step.services.far_chunks = step.services.far_chunks.saturating_sub(1);
        }
        let sizes = chunk
            .items
            .iter()
            .map(|(_, name, value)| name.len() + value.len());
        let rate = step.layout().limits.copy_bytes_per_second;
        step.services
            .count_copied(step.clocks.time, sizes.sum(), rate);
        let install = StoreOp::Install(self.partition, chunk.items);
        step.services.outputs.push(Output::Store(install));
        if let Some(start) = chunk.end {
            self.disk
                .sync_store(AfterSync::BeginLog(start), step.services);
        }
    }

    /// The whole snapshot is on disk.
    pub(super) fn begin_log(&mut self, start: LogStart, step: &mut StepContext<'_>) {
        let Some(raft) = &mut self.raft else { return };
        self.snapshot_fetch = None;
        self.given_to_applier = start.position.index;
        let term = start.position.term;
        raft.install_snapshot(start, term);
        // The snapshot may contain these writes, or not.
        self.writes.forget_proposed(&mut step.services.outputs);
        self.evaluations.forget_proposed(&mut step.services.outputs);
    }
}
