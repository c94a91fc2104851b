//! One partition on one node: its Raft replica, with its log and its state.
//!
//! A replica has a [`phase`], which says how much of the data it has, and a role: while it leads, it has a [`leader`]. What a leader has
//! [`proposed`] stays with the replica until it is applied.

mod catch_up;
mod group;
mod growth;
mod leader;
mod log;
mod migrate;
mod phase;
mod proposed;
mod queries;
mod readiness;
mod room;
mod snapshot;

use sterna_consensus::{
    Body, Config, Error, HardState, LogIndex, Persist, Raft, ReplicaId, Saved, Term, WriteId,
};

use crate::model::time::micros;
use crate::node::cluster::{GroupTuning, METADATA, node_of, replica_id};
use crate::node::context::Context;
use crate::node::protocol::{LogPosition, Output, Report};
use crate::node::requests::{Effect, Pending, Ticket};
use crate::node::services::StepContext;
use crate::node::store::{Applied, QueryAnswer, StoreOp};
use crate::node::timing::TICK;
use crate::replicate::{Completeness, Replicator};
use crate::request::{Consistency, Operation, Outcome, Unavailable};
use crate::state::{State, Written};
use crate::{Duration, Feature, NodeId, PartitionId, Time, VersionVector, Wall};

use catch_up::CatchUp;
use group::foreign::first_term;
use group::leadership::Handover;
use group::leaving::Leaving;
pub(super) use leader::{Leader, Leading};
use log::apply_delay::ApplyDelay;
use log::archive::Archive;
use log::compaction::LogCompaction;
use log::disk_order::{AfterSync, DiskOrder};
use log::marks::LogMarks;
use log::positions::MemberPositions;
use log::replies::ReplyIndex;
use log::retention::SizeEstimate;
use proposed::{ProposedWrites, Rounds};
use queries::{Queries, QueryPurpose};
use readiness::Readiness;
use room::CopyRoom;

use snapshot::fetch::SnapshotFetch;
use snapshot::send::SnapshotSends;

/// The timeouts of Raft follow syncs up to this time. A longer one was rather a stall than the speed of the disk.
const SYNC_TIME_MAX: Duration = Duration::from_secs(3);
/// A follower that is within a reveal for longer may have lost touch with its leader.
const FRESH_REVEAL_MAX: Duration = Duration::from_secs(3);

/// Whether a disk has nothing of a group but a term, as before the first log entry arrives.
fn has_nothing(saved: &Saved) -> bool {
    saved.has_no_log() && saved.hard_state.forgotten.index == 0
}

/// The changes that another region must have applied before it counts as having this write.
fn changes_of(written: &Written, state: &State) -> VersionVector {
    match written.dot {
        Some(dot) => [dot].into_iter().collect(),
        // The write changed nothing, because of earlier changes.
        None => state.coverage.applied.clone(),
    }
}

/// The log of a replica lacks entries that it has acknowledged, so its disk is an old copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LostEntries;

/// One partition on one node.
#[derive(Debug)]
pub(super) struct Replica {
    partition: PartitionId,
    /// `None` until the Raft group is bootstrapped, and after this replica has diverged from it.
    raft: Option<Raft>,
    /// Nothing of the Raft group is on this disk yet.
    is_uninitialized: bool,
    applied: Applied,
    /// The last log entry that was given to the applier.
    given_to_applier: LogIndex,
    apply_delay: ApplyDelay,
    /// The end of the log when the node started. A crash loses what was applied since the last checkpoint.
    recovered: LogIndex,
    disk: DiskOrder,
    log_compaction: LogCompaction,
    log_marks: LogMarks,
    reply_index: ReplyIndex,
    archive: Archive,
    positions: MemberPositions,
    /// What this replica last told the other members.
    announced: LogPosition,
    size: SizeEstimate,
    catch_up: CatchUp,
    handover: Handover,
    snapshot_sends: SnapshotSends,
    snapshot_fetch: Option<SnapshotFetch>,
    room: CopyRoom,
    readiness: Readiness,
    /// The region may have used the next change numbers before: see `leader/regions/numbering.rs`.
    is_numbering_in_doubt: bool,
    /// The role: this exists while the replica leads. See [`Replica::follow_role`].
    leadership: Option<Box<Leader>>,
    proposed: ProposedWrites,
    rounds: Rounds,
    queries: Queries,
    /// When this replica has applied the first step of the running reveal.
    revealing_since: Option<Time>,
    leaderless_since: Time,
    /// When this replica last ignored the leader of a [foreign group](group::foreign).
    foreign_heard_at: Option<Time>,
    leaving: Leaving,
    past: PastRole,
}

/// What a replica has been, as far as its layout and its log no longer say.
#[derive(Debug, Default)]
struct PastRole {
    /// Whether the last layout that had this replica had it in the copy of a growth.
    was_copy: bool,
    /// The value of [`Replica::is_complete_voter`] at the last tick.
    was_complete_voter: bool,
    /// See [`Replica::last_hard_state`].
    hard_state: Option<HardState>,
}

impl Replica {
    pub(super) fn new(saved: Option<Saved>, applied: Applied, step: &mut StepContext<'_>) -> Self {
        let partition = applied.partition;
        let last_index =
            |saved: &Saved| saved.log_start.position.index + saved.entries.len() as u64;
        let mut replica = Self {
            partition,
            raft: None,
            is_uninitialized: saved.as_ref().is_none_or(has_nothing),
            given_to_applier: applied.state.last_applied.index,
            apply_delay: ApplyDelay::default(),
            reply_index: ReplyIndex::after(&applied.state),
            applied,
            recovered: saved.as_ref().map_or(0, last_index),
            disk: DiskOrder::new(
                partition,
                saved.as_ref().map_or(0, |it| it.log_start.position.index),
            ),
            log_compaction: LogCompaction::default(),
            log_marks: LogMarks::default(),
            archive: Archive::default(),
            positions: MemberPositions::default(),
            announced: LogPosition::default(),
            size: SizeEstimate::default(),
            catch_up: CatchUp::default(),
            handover: Handover::default(),
            snapshot_sends: SnapshotSends::default(),
            snapshot_fetch: None,
            room: CopyRoom::default(),
            readiness: Readiness::new(step.layout().is_joining(partition)),
            is_numbering_in_doubt: true,
            leadership: None,
            proposed: ProposedWrites::default(),
            rounds: Rounds::new(partition),
            queries: Queries::new(partition),
            revealing_since: None,
            leaderless_since: Time(0),
            foreign_heard_at: None,
            leaving: Leaving::No,
            past: PastRole::default(),
        };
        // Without a log, the store may have half a snapshot, or what is left of a deleted replica.
        if saved.as_ref().is_none_or(Saved::has_no_log) {
            replica.clear(None, step);
        }
        if let Some(saved) = saved {
            replica.start_raft(saved, step);
            replica.await_missing_state(step.layout().me);
        }
        replica.bootstrap(step);
        replica
    }

    fn raft_config(&self, context: &Context) -> Config {
        let PartitionId { keyspace, index } = self.partition;
        let usual = &context.config.consensus;
        let tuning = GroupTuning::of(&context.config.layout, self.partition);
        // The partitions of a strong keyspace share the links, on which their heartbeats wait behind their entries.
        let (_, count) = self.partition.place(context.config.layout.partitions);
        let share = usual.max_in_flight_bytes / u64::from(count.min(tuning.sharing_max));
        Config {
            max_in_flight_bytes: share,
            election_ticks: usual.election_ticks * tuning.election_factor,
            max_message_bytes: usual.max_message_bytes.min(tuning.entry_bytes_full as u64),
            // With one seed for all partitions, one node would win all elections.
            seed: u64::from(keyspace.0) << 16 | u64::from(index),
            now: context.ticks,
            ..usual.clone()
        }
    }

    fn start_raft(&mut self, saved: Saved, step: &mut StepContext<'_>) {
        let config = &step.context.config;
        let me = replica_id(config.layout.me, config.disk);
        let has_state = saved.applied >= saved.log_start.position.index;
        match Raft::new(me, self.raft_config(step.context), saved) {
            Ok(mut raft) => {
                raft.set_first_term(first_term(raft.membership()));

                // Another leader would hand over to the preferred one soon, which delays the changes for other regions.
                let preferred = config.layout.members(self.partition).first();
                if has_state && preferred == Some(&config.layout.me) {
                    raft.campaign_early();
                }
                self.raft = Some(raft);
            }
            Err(error) => self.report_diverged(&error, step),
        }
    }

    fn report_diverged(&self, error: &Error, step: &mut StepContext<'_>) {
        step.report(Report::Diverged(self.partition, error.to_string()));
    }

    pub(super) fn partition(&self) -> PartitionId {
        self.partition
    }

    pub(super) fn applied(&self) -> &Applied {
        &self.applied
    }

    pub(super) fn raft(&self) -> Option<&Raft> {
        self.raft.as_ref()
    }

    /// Makes a [`Leader`] if Raft has won a term, and consumes the last one if Raft no longer leads in its term.
    ///
    /// Every event for this replica, every tick and every flush calls it. If Raft changes in between, [`Self::leading`] already hides
    /// the last leader, so a late call delays its requests, and does no other harm.
    pub(super) fn follow_role(&mut self, step: &mut StepContext<'_>) {
        let term = self.leading_raft().map(Raft::term);
        if self.leadership.as_deref().map(Leader::term) == term {
            return;
        }

        let next = term.map(|term| Box::new(Leader::new(term)));
        if let Some(last) = std::mem::replace(&mut self.leadership, next) {
            last.step_down(self.awaits_successor(), &mut self.rounds, step);
        }
    }

    pub(super) fn as_leader(&self) -> Option<&Leader> {
        let leader = self.leadership.as_deref()?;
        (self.leading_raft()?.term() == leader.term()).then_some(leader)
    }

    /// The way to all that only a leader does.
    pub(super) fn leading(&mut self) -> Option<Leading<'_>> {
        self.as_leader()?;
        Some(Leading {
            leader: self.leadership.as_deref_mut()?,
            partition: self.partition,
            raft: self.raft.as_mut()?,
            applied: &self.applied,
            reply_index: &self.reply_index,
            readiness: &mut self.readiness,
            is_numbering_in_doubt: &mut self.is_numbering_in_doubt,
            proposed: &mut self.proposed,
            rounds: &mut self.rounds,
            queries: &mut self.queries,
        })
    }

    pub(super) fn replicator(&self) -> Option<&Replicator> {
        self.as_leader()?.replicator()
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        let raft = self.raft.as_ref()?;
        let leader = raft.leader().map(node_of);
        leader.filter(|_| !raft.is_leader() || self.is_leader())
    }

    /// The term, if it is known to have a leader.
    pub(super) fn leader_term(&self) -> Option<Term> {
        let raft = self.raft.as_ref()?;
        raft.leader().map(|_| raft.term())
    }

    /// The Raft replica, if it leads. One that [lacks its state](Self::lacks_state) does not count, because it only hands over.
    fn leading_raft(&self) -> Option<&Raft> {
        let raft = self.raft.as_ref();
        raft.filter(|raft| raft.is_leader() && !self.lacks_state())
    }

    pub(super) fn is_leader(&self) -> bool {
        self.leading_raft().is_some()
    }

    pub(super) fn is_uninitialized(&self) -> bool {
        self.is_uninitialized
    }

    pub(super) fn is_numbering_in_doubt(&self) -> bool {
        self.is_numbering_in_doubt
    }

    /// A follower is sure of the numbering once its leader is: any later leader has the entries that have made it so.
    fn follow_numbering(&mut self, context: &Context) {
        let leader = self.leader().and_then(|it| context.neighbours.get(&it));
        if leader.is_some_and(|it| !it.recollection.numbering_in_doubt.contains(&self.partition)) {
            self.is_numbering_in_doubt = false;
        }
    }

    /// Whether this replica knows nobody who could serve clients. Without its data, a leader cannot.
    pub(super) fn cannot_serve(&self) -> bool {
        self.leader().is_none() || self.readiness.is_new()
    }

    pub(super) fn leaderless_since(&self) -> Time {
        self.leaderless_since
    }

    pub(super) fn tick(&mut self, now: Time, context: &Context) {
        if let Some(raft) = &mut self.raft {
            let sync_time = context.sync_time_of(&raft.membership().voters, now);
            raft.set_sync_ticks(micros(sync_time.min(SYNC_TIME_MAX)) / micros(TICK));
            raft.tick();
        }
    }

    pub(super) fn on_log_synced(&mut self, write: WriteId, step: &mut StepContext<'_>) {
        self.disk.on_log_synced(write);
        if self.disk.may_clear_after(write) {
            self.disk.clear(step.services);
        }
        if let Some(raft) = &mut self.raft {
            raft.on_synced(write);
            // Only a term is on disk while the first log entries are on their way.
            self.is_uninitialized &= raft.last().index == 0;
        }
    }

    /// The writer has done a sync.
    pub(super) fn on_store_synced(&mut self, number: u64, step: &mut StepContext<'_>) {
        match self.disk.on_store_synced(number) {
            Some(AfterSync::CompactLog(to)) => {
                if let Some(raft) = &mut self.raft {
                    raft.compact(to);
                }
            }
            Some(AfterSync::Cleared) => {
                if let Some(fetch) = &mut self.snapshot_fetch {
                    fetch.on_cleared();
                }
            }
            Some(AfterSync::BeginLog(start)) => self.begin_log(start, step),
            Some(AfterSync::ArchivePurged(index)) => self.archive.on_purged(index),
            None => {}
        }
    }

    /// Clears the store, after the Raft log if there is one.
    fn clear(&mut self, log_deletion: Option<Persist>, step: &mut StepContext<'_>) {
        self.applied = Applied::empty(self.partition);
        self.given_to_applier = 0;
        self.past.was_complete_voter = false;
        self.room.on_cleared();
        self.drop_sent_snapshots();

        // The archive belongs to the log, so it stays if that does.
        if !self.lacks_state() {
            self.shrink_archive(0, step);
        }

        match log_deletion {
            Some(deletion) => {
                let outputs = &mut step.services.outputs;
                self.disk.clear_with_log(deletion, outputs);
            }
            None => self.disk.clear(step.services),
        }
    }

    pub(super) fn on_disconnected(&mut self, peer: ReplicaId) {
        if let Some(raft) = &mut self.raft {
            raft.on_disconnected(peer);
        }
        if let Some(fetch) = &mut self.snapshot_fetch {
            fetch.on_disconnected(node_of(peer));
        }
    }

    pub(super) fn on_raft_message(
        &mut self,
        from: NodeId,
        message: sterna_consensus::Message,
        step: &mut StepContext<'_>,
    ) -> Result<(), LostEntries> {
        let Some(neighbour) = step.context.neighbours.get(&from) else {
            return Ok(());
        };
        let sender = replica_id(from, neighbour.hello.disk);
        if self.is_foreign(sender, &message) {
            self.on_foreign_message(&message, step.clocks.time);
            return Ok(());
        }
        if matches!(
            message.body,
            Body::AppendEntries { .. } | Body::SnapshotNeeded { .. }
        ) {
            self.room.on_leader_heard(step.clocks.time);
            self.leaving.on_leader_heard(step.clocks.time);
        }

        let Some(raft) = &mut self.raft else {
            return Ok(());
        };
        match raft.on_message(sender, message) {
            Ok(()) => {}
            Err(Error::Damaged(_)) => return Err(LostEntries),
            Err(error @ Error::Diverged { .. }) => {
                // A replica that contradicts its group must not vote.
                self.raft = None;
                self.report_diverged(&error, step);
            }
            Err(error @ (Error::TwoLeaders { .. } | Error::Invalid(_))) => {
                let report = Report::InvalidMessage(self.partition, from, error.to_string());
                step.report(report);
            }
        }
        Ok(())
    }

    /// Answers an `eventual` read from this replica's applied state, unless it must [wait for the writer](ApplyDelay::parks_read).
    pub(super) fn read_local(&mut self, pending: Pending, step: &mut StepContext<'_>) {
        let applied = self.applied.state.last_applied.index;
        let untold = self.raft.as_ref().and_then(Raft::untold_commit);
        let ticks = step.context.ticks;
        if self
            .apply_delay
            .parks_read(ticks, applied, untold.unwrap_or(0))
        {
            return step.services.requests.park(pending);
        }

        let now = Wall(step.timestamp().micros);
        self.queries.read(now, pending, step);
    }

    pub(super) fn on_query_answer(
        &mut self,
        number: u64,
        answer: QueryAnswer,
        step: &mut StepContext<'_>,
    ) {
        let Some(purpose) = self.queries.on_answer(number) else {
            return;
        };
        match (purpose, answer) {
            (QueryPurpose::Client(ticket), QueryAnswer::Client(mut outcome)) => {
                let has_session = !matches!(
                    step.request(ticket).request.operation,
                    Operation::TableRead(..)
                        | Operation::Growth(..)
                        | Operation::Purge(..)
                        | Operation::Erase(..)
                );
                if has_session && let Outcome::Read(_, observation) = &mut outcome {
                    // The reader may have seen entries whose result has not come back yet.
                    if self.given_to_applier > self.applied.state.last_applied.index {
                        step.on_partition_changed(self.partition);
                    }
                    step.add_visit(self.partition, observation);
                }
                step.reply(ticket, outcome);
            }
            (QueryPurpose::Client(ticket), QueryAnswer::Revealing) => {
                step.services.requests.route_again([ticket]);
            }
            (QueryPurpose::Client(ticket), _) => {
                step.reply(ticket, Outcome::Unavailable(Unavailable::Damaged));
            }
            (QueryPurpose::Chunk(chunk, to), QueryAnswer::Chunk(read)) => {
                self.on_chunk_read(to, chunk, read, step);
            }
            (QueryPurpose::SnapshotBytes, QueryAnswer::SnapshotBytes(bytes)) => {
                self.on_size_estimated(bytes, step);
            }
            (purpose, answer) => {
                if let Some(mut leading) = self.leading() {
                    leading.on_query_answer(purpose, answer, step);
                }
            }
        }
    }

    /// A new node has learned the cluster version. If its region began alone, the regions that it reaches now may have data.
    pub(super) fn on_first_version(&mut self, now: Time, context: &Context) {
        let may_lack_data = match self.replicator() {
            Some(replicator) => {
                let is_joining = replicator.regions().any(|it| context.is_connected(*it));
                let state = &self.applied.state;
                replicator.completeness(now, is_joining, state, |_| false) != Completeness::Complete
            }
            // The node has restarted, and this replica may become the leader, or leads and has yet to rise.
            None => self.raft.is_some() && (self.leader().is_none() || self.is_leader()),
        };
        if may_lack_data {
            self.readiness.begin_anew();
        }
    }
    pub(super) fn await_all_regions(&mut self, now: Time) {
        // The operator must be able to remove a lost region.
        if self.partition.keyspace != METADATA {
            self.readiness.begin_anew();
            self.readiness.unaccounted_at = Some(now);
        }
    }
    pub(super) fn awaits_all_regions(&self) -> bool {
        self.readiness.is_new() && self.readiness.unaccounted_at.is_some()
    }
    /// The layout has changed.
    pub(super) fn on_layout(&mut self, context: &Context) {
        if context.config.layout.is_joining(self.partition) {
            self.readiness.begin_anew();
        }
        if let Some(mut leading) = self.leading() {
            leading.stop_replicating();
        }
        // A keyspace that was dropped may have come back.
        let config = self.raft_config(context);
        if let Some(raft) = &mut self.raft {
            raft.reconfigure(config);
        }
    }
    /// Whether clients are likely to wait for a reveal, here or at the leader.
    pub(super) fn is_in_fresh_reveal(&self, now: Time) -> bool {
        self.revealing_since
            .is_some_and(|at| now.since(at) < FRESH_REVEAL_MAX)
    }

    /// Serves reads, writes new entries to the Raft log, passes committed ones to the applier, and returns the Raft messages to send.
    pub(super) fn flush(
        &mut self,
        step: &mut StepContext<'_>,
    ) -> Vec<(NodeId, sterna_consensus::Message)> {
        if let Some(mut leading) = self.leading() {
            leading.flush(step);
        }
        self.drop_needless_snapshot(step);
        self.complete_state(step);

        // Until the next tick, a leader could send a whole log.
        if step.context.lacks_room_for(self.partition) {
            self.follow_room(step);
        }

        // A former leader may still owe replies.
        let has_requests = self.proposed.are_unanswered() || !self.rounds.is_empty();
        let lacks_state = self.lacks_state();
        let is_log_full = self.is_log_full(step.clocks.time, step.context);
        let Some(raft) = &mut self.raft else {
            return Vec::new();
        };
        self.proposed.record_stage_times(raft, step.clocks.time);
        self.rounds.record_stage_times(raft, step.clocks.time);

        // Followers of a strong keyspace save sessions a way to another region, but only with what they have applied.
        let keyspace = self.partition.keyspace;
        let is_urgent = raft.is_leader()
            || has_requests
            || keyspace == METADATA
            || step.layout().is_strong(keyspace);

        let may_be_patient = Feature::PatientFollowers.is_in(step.layout().cluster_version);
        let has_readers = self.apply_delay.has_readers(step.context.ticks);
        raft.set_patient(may_be_patient && !is_urgent && !has_readers);

        let mut ready = raft.take_ready();
        if lacks_state {
            // The follower would delete its own state, which may be the last one, for a snapshot that this replica cannot send.
            let messages = &mut ready.messages;
            messages.retain(|(_, message)| !matches!(message.body, Body::SnapshotNeeded { .. }));
        }

        self.archive.read_wanted(raft, &mut step.services.outputs);
        if let Some(write) = ready.persist {
            self.disk.write_log(write);
        }
        if step.services.unapplied < step.context.config.unapplied_bytes_max && !is_log_full {
            self.disk.flush(&mut step.services.outputs);
        }
        let has_state = self.snapshot_fetch.is_none() && !self.disk.is_clearing();
        let mut is_delayed = || {
            let bytes = raft.bytes_between(self.given_to_applier, ready.committed);
            let ticks = step.context.ticks;
            !is_urgent && self.apply_delay.delays(ticks, ready.committed, bytes)
        };

        // The entry that founds a group can be committed before this disk has it. After a crash, a state without a log counts as damage.
        let can_apply = has_state && !self.is_uninitialized;
        if ready.committed > self.given_to_applier && can_apply && !is_delayed() {
            let first = self.given_to_applier + 1;
            assert!(
                ready.committed <= raft.last().index,
                "only entries of the log are committed"
            );
            let entries = (first..=ready.committed).map_while(|index| raft.entry(index).cloned());
            let entries: Vec<_> = entries.collect();
            step.services.unapplied += raft.bytes_between(first - 1, ready.committed);
            self.given_to_applier += entries.len() as u64;
            let apply = StoreOp::Apply(self.partition, first, entries);
            step.services.outputs.push(Output::Store(apply));
        }
        if let Some(from) = ready.snapshot_from.filter(|_| has_state) {
            self.fetch_snapshot(node_of(from), step);
        }
        // A message for a replica on a replaced disk must not reach its successor on the same node.
        let is_current = |node, to| {
            let neighbour = step.context.neighbours.get(&node);
            neighbour.is_some_and(|neighbour| replica_id(node, neighbour.hello.disk) == to)
        };
        let messages = ready.messages.into_iter();
        messages
            .map(|(to, message)| (node_of(to), to, message))
            .filter(|(node, to, _)| is_current(*node, *to))
            .map(|(node, _, message)| (node, message))
            .collect()
    }

    /// See [`Node::apply_whole_logs`](super::Node::apply_whole_logs).
    pub(super) fn commit_whole_log(&mut self) {
        if let Some(raft) = &mut self.raft {
            raft.commit_whole_log();
        }
    }

    /// The size of the log entries that were given to the applier and are not applied yet.
    pub(super) fn unapplied_bytes(&self) -> u64 {
        let applied = self.applied.state.last_applied.index;
        let bytes = |raft: &Raft| raft.bytes_between(applied, self.given_to_applier);
        self.raft.as_ref().map_or(0, bytes)
    }

    /// Whether this leader has proposed writes that the next group commit (`services/group_commit.rs`) waits for.
    pub(super) fn is_in_group_commit(&self, context: &Context) -> bool {
        let Some(raft) = self.leading_raft() else {
            return false;
        };
        let done = if context.config.layout.is_strong(self.partition.keyspace) {
            raft.durable_index()
        } else {
            raft.commit_index()
        };
        self.proposed.are_proposed_after(done, raft.term())
    }

    /// If another replica leads: routes the reads again that wait for the writes of this one's rounds.
    pub(super) fn return_reads(&mut self, step: &mut StepContext<'_>) {
        if self.leader().is_some() && !self.is_leader() {
            self.rounds
                .return_reads(&step.context.config, &mut step.services.requests);
        }
    }

    /// The bytes that this leader has begun and not applied. Those that only wait for other regions do not count.
    pub(super) fn load(&self, context: &Context) -> usize {
        let Some(raft) = self.leading_raft() else {
            return 0;
        };
        let applied = self.applied.state.last_applied.index;
        let mut bytes = raft.bytes_between(applied, raft.last().index);

        if bytes > 0 && context.config.layout.is_strong(self.partition.keyspace) {
            let committed = raft.commit_index();
            let travelling = raft.bytes_between(committed, raft.durable_index().max(committed));
            bytes = bytes.saturating_sub(travelling);
        }
        usize::try_from(bytes).unwrap_or(0) + self.rounds.evaluating_bytes(context.ticks)
    }

    /// The writer has applied log entries.
    pub(super) fn on_applied(&mut self, mut applied: Applied, step: &mut StepContext<'_>) {
        // The clock follows what is applied, so that the next leader assigns no earlier timestamps.
        step.services
            .see_timestamp(step.clocks, applied.state.closed_timestamp);
        let before = &self.applied.state;
        if applied.state.coverage.applied != before.coverage.applied
            || applied.state.ahead != before.ahead
        {
            step.on_partition_changed(self.partition);
        }

        if applied.state.origin != before.origin
            && let Some(mut leading) = self.leading()
        {
            leading.request_watermark();
        }

        applied.ended_term = applied.ended_term.or(self.applied.ended_term);
        let log_start = self.raft.as_ref().map_or(0, |raft| raft.log_start().index);
        self.reply_index.on_applied(&applied, log_start);

        let since = self.revealing_since.unwrap_or(step.clocks.time);
        self.revealing_since = applied.state.staging.is_revealing().then_some(since);

        for (position, reply) in std::mem::take(&mut applied.replies) {
            let requests = &mut step.services.requests;
            let (done, times) = self.proposed.on_applied(position, &reply, requests);
            for (ticket, result) in done {
                if let Ok(written) = result {
                    step.close_soon(self.partition.keyspace, written.timestamp);
                }

                let outcome = result.map_or_else(Outcome::Denied, Outcome::Written);
                let pending = step.request(ticket);
                if let Ok(written) = result
                    && step.layout().consistency(&pending.request) == Consistency::AllRegions
                {
                    // The later stages show how long it waits for the other regions.
                    if let Some(times) = pending.times(times, step.clocks.time) {
                        step.services.view.stages.record_write(times);
                    }
                    let needed = changes_of(&written, &applied.state);
                    match self.leading() {
                        Some(mut it) => it.reply_when_replicated(needed, outcome, ticket, step),
                        None => step.give_up(ticket),
                    }
                } else {
                    let pending = step.services.requests.take(ticket);
                    step.reply_after(pending, outcome, times);
                }
            }

            match self.leading() {
                Some(mut leading) => leading.on_applied(position, &reply, &applied.state, step),
                None => self
                    .rounds
                    .on_applied(position, &applied.state, step, |_, _| ()),
            }
        }
        if let Some(fetch) = &mut self.snapshot_fetch {
            fetch.on_applied();
        }
        if !self.disk.is_clearing() {
            self.applied = applied;
        }
        self.advance(step);

        if self.apply_delay.take_parked_reads() {
            step.unpark(self.partition);
        }
    }

    /// Does what the applied state and the time allow.
    fn advance(&mut self, step: &mut StepContext<'_>) {
        self.continue_snapshot(step);
        self.compact_log(step);
        match self.leading() {
            Some(mut leading) => leading.replicate(step),
            None => self.readiness.follow(self.leader_serves(step.context)),
        }
    }

    /// Begins to delete old log entries: first the changes that they made in the store must be synced.
    fn compact_log(&mut self, step: &mut StepContext<'_>) {
        let Some(raft) = &self.raft else { return };
        let applied = self.applied.state.last_applied.index;
        let end = self.log_compaction.end(self.partition, raft, applied, step);
        if let Some(end) = end.filter(|_| !self.disk.is_compacting()) {
            self.archive_until(end, step);
            self.disk
                .sync_store(AfterSync::CompactLog(end), step.services);
        }
    }

    /// Deletes the entries up to `index` from the log and its archive, once they are applied. Returns whether they are gone.
    pub(super) fn purge_log(&mut self, index: LogIndex, step: &mut StepContext<'_>) -> bool {
        self.log_compaction.purge_until(index);

        let applied = self.applied.state.last_applied.index;
        applied.min(self.disk.synced_start()) >= index && self.purge_archive(index, step)
    }

    /// Periodic work.
    pub(super) fn maintain(&mut self, step: &mut StepContext<'_>) {
        if self.leader().is_some() {
            self.leaderless_since = step.clocks.time;
        }

        self.follow_role(step);
        self.follow_room(step);
        let mut is_resting = false;
        if let Some(mut leading) = self.leading() {
            leading.maintain(step);
            is_resting = leading.is_resting(step.clocks.time);
        } else {
            // Only the evaluator of a leader goes on with a removal.
            self.rounds.forget_removals(u64::MAX, step);
            self.return_reads(step);
            self.follow_numbering(step.context);
        }
        if !is_resting {
            self.advance(step);
        }

        self.past.was_complete_voter = self.is_complete_voter(step.context);
        self.measure_lag(step.clocks.time);
        self.release_archive(step);
        let space = step.context.disk_space_for(self.partition);
        self.snapshot_sends.drop_idle(step.clocks.time, space);
        self.positions.forget_unconfirmed(step.clocks.time);

        self.leave(step);
        if let Some(raft) = &self.raft {
            self.log_marks.follow(step.clocks.time, raft.last().index);
        }
        self.update_membership(step);
        self.transfer_to_preferred_leader(step);
        self.hand_over_without_state(step.clocks.time, step.context);
        self.recover_without_quorum(step);
    }

    /// Whether a request that this replica has proposed, perhaps in the log entry with this index, is still getting nearer to its answer.
    /// A large change takes long to apply, and its leader may have passed on its leadership because of that.
    pub(super) fn will_answer(&self, index: Option<LogIndex>) -> bool {
        self.is_leader()
            || self.awaits_successor()
            || index.is_some_and(|it| it <= self.given_to_applier)
    }

    /// Shows `keep` the ticket of each request that waits here, with the effect that it may have had, and forgets those that it rejects.
    pub(super) fn retain_requests(&mut self, keep: &mut impl FnMut(Ticket, Effect) -> bool) {
        if let Some(leader) = &mut self.leadership {
            leader.retain_requests(keep);
        }
        self.proposed.retain_requests(keep);
        self.rounds.retain_requests(keep);
        self.queries.retain_requests(keep);
    }
}
