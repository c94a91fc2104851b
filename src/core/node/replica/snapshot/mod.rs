//! Snapshots: a replica that needs entries which the leader's log no longer has gets the leader's whole state, in chunks.

pub(super) mod fetch;
mod missing_state;
pub(super) mod send;

use sterna_consensus::LogStart;

use crate::node::cluster::{GroupTuning, METADATA};
use crate::node::context::Context;
use crate::node::protocol::{Message, Output, Report, SnapshotChunk};
use crate::node::services::StepContext;
use crate::node::status::RestartCause;
use crate::node::store::{SnapshotItem, StoreOp};
use crate::{Duration, NodeId, Time};

use super::Replica;
use super::log::disk_order::AfterSync;
use super::proposed::Rounds;
use fetch::SnapshotFetch;

/// The most chunks that a node requests from other regions at the same time. More would be late on a slow link.
const FAR_CHUNKS_MAX: usize = 2;
/// The most snapshots that a node fetches from its region at the same time. Each takes memory at its sender.
const NEAR_COPIES_MAX: usize = 4;
/// A copy goes on after a break of up to this length.
pub(super) const BREAK_MAX: Duration = Duration::from_mins(10);

impl Replica {
    /// The node from which this replica awaits a chunk.
    pub(crate) fn awaited_sender(&self) -> Option<NodeId> {
        let fetch = self.snapshot_fetch.as_ref()?;
        (fetch.is_waiting() && self.room.may_fetch()).then(|| fetch.sender())
    }

    /// Whether it counts towards [`NEAR_COPIES_MAX`]. A copy that is paused, or whose sender is away, must not hold up the others.
    pub(crate) fn copies_nearby(&self, now: Time, context: &Context) -> bool {
        self.snapshot_fetch.as_ref().is_some_and(|fetch| {
            fetch.has_begun()
                && self.room.may_fetch()
                && context.config.layout.is_near(fetch.sender())
                && context.is_alive(fetch.sender(), now)
        })
    }

    /// The size of the whole snapshot, if its sender has said.
    pub(super) fn estimate_of_sender(
        &self,
        fetch: &SnapshotFetch,
        context: &Context,
    ) -> Option<u64> {
        let sender = context.replica_on(fetch.sender())?;
        self.positions.of(sender)?.snapshot_bytes
    }

    /// Deletes this replica's state, and fetches that of another.
    pub(super) fn fetch_snapshot(&mut self, from: NodeId, step: &mut StepContext<'_>) {
        if self.is_voter_by_log(step.context) {
            self.on_voter_log_deleted();
        }

        let Some(raft) = &mut self.raft else { return };
        let deletion = raft.forget_log();
        self.clear(Some(deletion), step);
        self.snapshot_fetch = Some(SnapshotFetch::new(from));
        step.report(Report::FetchingSnapshot(self.partition, from));

        // The last snapshot was complete, but the entries after it are gone.
        if self.catch_up.is_copying() {
            self.report_restart(RestartCause::LogTooShort, step);
        }
        self.catch_up.on_copy_begun();
    }

    fn restart_snapshot(&mut self, cause: RestartCause, step: &mut StepContext<'_>) {
        let leader = self.leader();
        if let Some(fetch) = &mut self.snapshot_fetch {
            fetch.restart(leader);
            self.clear(None, step);
            self.report_restart(cause, step);
        }
    }

    fn report_restart(&mut self, cause: RestartCause, step: &mut StepContext<'_>) {
        if !self.room.excuses_restart() {
            self.catch_up.on_copy_restarted(cause);
        }
        step.report(Report::SnapshotRestarted(self.partition, cause));
    }

    /// A new leader may still have the whole log, and send it. Then no snapshot is needed.
    pub(super) fn drop_needless_snapshot(&mut self, step: &mut StepContext<'_>) {
        let has_log = self.raft.as_ref().is_some_and(|raft| raft.last().index > 0);
        let has_whole_log = has_log && !self.lacks_state();

        if has_whole_log && self.snapshot_fetch.take().is_some() && !self.disk.is_clearing() {
            self.clear(None, step);
        }
    }

    /// Requests the next chunk when the limit for copies allows it, or a late one again.
    pub(super) fn continue_snapshot(&mut self, step: &mut StepContext<'_>) {
        let now = step.clocks.time;
        let source = if self.lacks_state() {
            self.state_source(now, step.context)
        } else {
            self.leader()
        };
        let is_short = self.is_short_of_room(step.context);
        let Some(fetch) = &mut self.snapshot_fetch else {
            return;
        };
        if fetch.sender() == step.layout().me {
            if let Some(source) = source {
                self.copy_missing_state(source, step);
            }
            return;
        }
        let is_alive = |node| step.context.is_alive(node, now);

        // Until the first chunk has arrived, another sender costs nothing.
        let from = source
            .filter(|_| !fetch.has_chunks())
            .unwrap_or(fetch.sender());
        let timeout = GroupTuning::of(step.layout(), self.partition).chunk_timeout;
        let is_late = is_alive(from) && fetch.is_late(now, timeout);

        let is_replaceable = !is_alive(from) && source.is_some_and(is_alive);
        if fetch.gives_up(now, is_replaceable) {
            return self.restart_snapshot(RestartCause::SenderSilent, step);
        }

        let is_paused = is_short || !self.room.may_fetch();
        if is_paused || !(fetch.is_ready() || is_late) {
            return;
        }

        // The metadata has the limit for copies. So it waits neither for that limit, nor for the copies that the limit holds up.
        let is_metadata = self.partition.keyspace == METADATA;
        let rate = step.layout().limits.copy_bytes_per_second;
        if !is_metadata && !step.services.copy_pace.may_copy(now, rate) {
            return;
        }

        let (has_turn, turns, turns_max) = if step.layout().is_near(from) {
            (
                fetch.has_begun(),
                &mut step.services.near_copies,
                NEAR_COPIES_MAX,
            )
        } else {
            (
                fetch.is_waiting(),
                &mut step.services.far_chunks,
                FAR_CHUNKS_MAX,
            )
        };
        if has_turn || is_metadata || *turns < turns_max {
            *turns += usize::from(!has_turn);

            let partition = self.partition;
            let chunk = fetch.request(now, from);
            step.send(from, Message::FetchSnapshot { partition, chunk });
        }
    }

    /// The sender cannot go on. A first chunk is simply requested again when it is late.
    pub(crate) fn on_snapshot_gone(
        &mut self,
        from: NodeId,
        chunk: u32,
        cause: RestartCause,
        step: &mut StepContext<'_>,
    ) {
        let fetch = self.snapshot_fetch.as_ref();
        if fetch.is_some_and(|it| it.has_chunks() && it.awaits(from, chunk)) {
            self.restart_snapshot(cause, step);
        }
    }

    /// Installs a chunk.
    pub(crate) fn on_snapshot(
        &mut self,
        from: NodeId,
        chunk: SnapshotChunk,
        step: &mut StepContext<'_>,
    ) {
        let log_start = self.log_start();
        let lacks_state = self.lacks_state();
        let Some(fetch) = &mut self.snapshot_fetch else {
            return;
        };
        if !fetch.awaits(from, chunk.chunk) {
            return;
        }

        // The log does not go on from such a snapshot. Its sender drops it when this replica next reports its position.
        if chunk.applied < log_start {
            return;
        }
        if fetch.has_chunks() && fetch.applied() != chunk.applied {
            return self.restart_snapshot(RestartCause::SnapshotDropped, step);
        }
        fetch.accept(step.clocks.time, &chunk);

        if !step.layout().is_near(from) {
            step.services.far_chunks = step.services.far_chunks.saturating_sub(1);
        }
        let rate = step.layout().limits.copy_bytes_per_second;
        step.services
            .copy_pace
            .count(step.clocks.time, chunk.bytes(), rate);

        match chunk.end {
            Some(end) if lacks_state => fetch.hold_chunk(chunk.items, end),
            end => self.write_chunk(chunk.items, end, step),
        }

        self.continue_snapshot(step);
    }

    fn write_chunk(
        &mut self,
        items: Vec<SnapshotItem>,
        end: Option<LogStart>,
        step: &mut StepContext<'_>,
    ) {
        let install = StoreOp::Install(self.partition, items);
        step.services.outputs.push(Output::Store(install));
        if let Some(start) = end {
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
        let mut give_up = step.give_up_all();
        std::mem::take(&mut self.proposed).retain_requests(&mut give_up);
        std::mem::replace(&mut self.rounds, Rounds::new(self.partition))
            .retain_requests(&mut give_up);
    }
}
