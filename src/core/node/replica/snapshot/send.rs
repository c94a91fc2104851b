//! Sends snapshots. Each stays open during a break, and its last chunk can be requested again. The sender need not remain the leader.

use std::collections::{BTreeMap, BTreeSet};

use sterna_consensus::LogStart;

use crate::node::protocol::{DiskSpace, LogPosition, Message, SnapshotChunk};
use crate::node::replica::Replica;
use crate::node::replica::queries::QueryPurpose;
use crate::node::services::StepContext;
use crate::node::status::RestartCause;
use crate::node::store::{ChunkRead, Query, SnapshotRest};
use crate::{Duration, NodeId, Time};

use super::BREAK_MAX;

/// Replaces [`BREAK_MAX`] while the disk is nearly full.
const BREAK_MAX_LOW: Duration = Duration::from_secs(30);

/// The snapshots that other nodes are fetching from one replica.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSends {
    open: BTreeMap<NodeId, SnapshotSend>,
    /// The nodes for which the store is reading a chunk.
    reading: BTreeSet<NodeId>,
}

#[derive(Debug)]
struct SnapshotSend {
    /// Where the log continues after the snapshot.
    start: LogStart,
    /// The chunk that was sent last, and its number.
    last_message: Message,
    last_chunk: u32,
    rest: Option<SnapshotRest>,
    used_at: Time,
}

impl SnapshotSends {
    /// A snapshot stays open after its last chunk, which may be lost.
    pub(crate) fn are_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// A snapshot keeps the files that merges have replaced since, so the less space there is, the sooner it goes.
    pub(crate) fn drop_idle(&mut self, now: Time, space: DiskSpace) {
        let idle_max = match space {
            DiskSpace::Enough => BREAK_MAX,
            DiskSpace::Borrowed | DiskSpace::Low | DiskSpace::Scarce => BREAK_MAX_LOW,
            DiskSpace::Full => Duration::ZERO,
        };
        self.open
            .retain(|_, send| now.since(send.used_at) < idle_max);
    }

    /// Drops the snapshot for a node that has got past it, perhaps with that of another sender.
    pub(crate) fn on_position(&mut self, node: NodeId, position: LogPosition) {
        let Some(send) = self.open.get(&node) else {
            return;
        };

        let end = send.start.position.index;
        if position.index > end || position.index == end && !position.is_copying {
            self.open.remove(&node);
        }
    }
}

impl Replica {
    pub(crate) fn drop_sent_snapshots(&mut self) {
        self.snapshot_sends.open.clear();
    }

    /// Answers the request for a chunk.
    pub(crate) fn send_chunk(
        &mut self,
        to: NodeId,
        chunk: u32,
        step: &mut StepContext<'_>,
    ) -> Result<(), RestartCause> {
        let raft = self.raft.as_ref().ok_or(RestartCause::SnapshotDropped)?;
        let sends = &mut self.snapshot_sends;
        if sends.reading.contains(&to) {
            return Ok(());
        }

        let open = match sends.open.get_mut(&to) {
            Some(send) if send.start.position.index >= raft.available_after() => Ok(send),
            Some(_) => Err(RestartCause::LogTooShort),
            None => Err(RestartCause::SnapshotDropped),
        };
        let rest = match open {
            Ok(send) if chunk == send.last_chunk => {
                send.used_at = step.clocks.time;
                step.send(to, send.last_message.clone());
                return Ok(());
            }
            Ok(send) if chunk == send.last_chunk + 1 && send.rest.is_some() => send.rest.clone(),
            _ if chunk == 0 => None,
            Ok(_) => return Err(RestartCause::SnapshotDropped),
            Err(cause) => return Err(cause),
        };

        sends.reading.insert(to);
        let query = Query::Chunk(step.context.config.chunk_bytes, rest);
        self.queries
            .send(QueryPurpose::Chunk(chunk, to), query, step);
        Ok(())
    }

    pub(crate) fn on_chunk_read(
        &mut self,
        to: NodeId,
        chunk: u32,
        read: ChunkRead,
        step: &mut StepContext<'_>,
    ) {
        self.snapshot_sends.reading.remove(&to);

        let before = self.snapshot_sends.open.remove(&to);
        let start = match chunk {
            0 => self
                .raft
                .as_ref()
                .and_then(|raft| raft.snapshot_at(read.applied)),
            _ => before.map(|send| send.start),
        };
        // This replica was cleared or compacted meanwhile. The receiver will ask again.
        let Some(start) = start.filter(|start| start.position.index > 0) else {
            return;
        };

        let message = Message::Snapshot(SnapshotChunk {
            partition: self.partition,
            chunk,
            applied: read.applied,
            items: read.items,
            end: read.rest.is_none().then(|| start.clone()),
        });
        step.send(to, message.clone());

        if chunk == 0 && read.rest.is_some() {
            // The receiver shows its progress by this.
            self.estimate_size(step);
        }

        let send = SnapshotSend {
            start,
            last_message: message,
            last_chunk: chunk,
            rest: read.rest,
            used_at: step.clocks.time,
        };
        self.snapshot_sends.open.insert(to, send);
    }
}
