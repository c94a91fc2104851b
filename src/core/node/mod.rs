//! All decisions of one node, as a deterministic state machine without I/O.
//!
//! [`Node::step`] takes an input. [`Node::flush`] returns what has to be done after all inputs so far: requests that
//! arrive together share a log entry, a round of messages and a sync. The server and the simulators run the same code.

mod cluster;
mod context;
mod duties;
mod link;
mod protocol;
mod pubsub;
mod replica;
mod requests;
mod routing;
mod services;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod timing;

use std::collections::{BTreeMap, BTreeSet};

use sterna_consensus::HardState;

use crate::replicate::RegionMessage;
use crate::{Disk, NodeId, PartitionId, RegionId, StoreError, Time};

pub use cluster::{
    COLOCATION_ENTRIES_MIN, ClockDifferences, ColocationChange, DiskDelay, DiskHistory, DiskId,
    DiskPosition, DiskReading, Growth, Inventory, Keyspace, Layout, METADATA, RequestLimits,
    SettledReport, UTILISATION_EVERY, WitnessRecord, node_of, replica_id,
};
pub use context::{
    CHUNK_BYTES, DELETE_AFTER, LOG_BYTES_MAX, LOG_ENTRIES_MAX, NodeConfig, UNAPPLIED_BYTES_MAX,
    WINDOW_BYTES_MIN,
};
pub use link::{LinkMessage, Receipt, Segment, TransportReport, Usage};
pub use protocol::{
    Answer, Attempt, Changed, ClientStatus, ClockReading, ConsensusMessages, DiskSpace, Fence,
    Fenced, Forward, Hello, Input, Inquiry, InquiryBody, Invalidation, LogPosition, Message,
    MessageNumber, NodeReport, Output, Parcel, ProcessId, Publication, ReadClaim, Recollection,
    Report, RequestId, RoomReading, SnapshotChunk, Topic, TopicKind, TrackingMessage,
    VersionReport,
};
pub use pubsub::{Audience, Gateway, GatewayAction, PeerChange, Probe, Subscriptions};
pub use status::{
    CatchUpStage, CatchUpView, Contention, ContentionView, CopyPause, FlowView, GroupView,
    Handicap, HandicapReport, Harm, MissingState, RecentClaims, RegionView, RestartCause, Stage,
    StageHistogram, Stages, UnpurgedReplicas, View, Voter, WriteTimes,
};
pub use store::{
    Applied, Applier, ChunkRead, EndedTerm, Query, QueryAnswer, SnapshotCursor, SnapshotItem,
    SnapshotRest, StoreOp, StoredPartition, SyncId, answer, encode, snapshot_chunk,
};
pub use timing::{CALLER_GRACE, COMMAND_TIMEOUT, TICK};

use cluster::{GroupTuning, LeaderHints};
use context::{Context, DeletedReplicas};
use protocol::Outbox;
use replica::{Leading, LostEntries, Replica};
use requests::{Pending, ReplyTo};
use services::{GroupCommit, Services, StepContext, Tracking};
use status::Handicaps;
use timing::{FAR_HELLO_TICKS, HELLO_TICKS};

/// How often missing partitions are reported, in ticks.
const MISSING_TICKS: u64 = 600;
/// How often clocks are compared, in ticks.
const CLOCK_TICKS: u64 = 50;

/// One node.
#[derive(Debug)]
pub struct Node {
    context: Context,
    services: Services,
    replicas: BTreeMap<PartitionId, Replica>,
    /// Partitions with changes since the last [`Node::flush`].
    dirty: BTreeSet<PartitionId>,
    group_commit: GroupCommit,
    /// The last known leader of each partition, in each region.
    leaders: BTreeMap<(RegionId, PartitionId), NodeId>,
    leader_hints: LeaderHints,
    handicaps: Handicaps,
    /// Partitions that had lost their quorum for good at the last check.
    without_quorum: usize,
    /// Whether the last check has found partitions whose data nobody has.
    has_missing: bool,
    /// The last value of [`Report::ForeignGroup`].
    hears_foreign_group: bool,
    ticked_at: Time,
    stepped_at: Time,
    /// When the last pause of this process has ended.
    resumed_at: Time,
    /// When deadlines were last checked.
    retried_at: Time,
    /// For how many ticks this node has not heard from a majority of its region.
    isolated_ticks: u64,
}

impl Node {
    /// Opens a node and its applier from what is stored.
    pub fn open(
        clocks: ClockReading,
        config: NodeConfig,
        store: &impl Disk,
    ) -> Result<(Self, Applier), StoreError> {
        let mut own: BTreeSet<PartitionId> = config.layout.own_partitions().into_iter().collect();
        // Some replicas may have to leave their groups before they can be deleted.
        own.extend(store.partitions().into_iter().filter(|partition| {
            // A deleted replica has forgotten its log. One that crashed after its first vote never had a log, but is a voter.
            let is_voter = |state: HardState| state.term > 0 && state.forgotten.index == 0;
            let saved = store.log(*partition);
            saved.is_some_and(|saved| !saved.has_no_log() || is_voter(saved.hard_state))
        }));
        let own: Vec<PartitionId> = own.into_iter().collect();
        let (applier, stored) = Applier::open(config.layout.partitions, &own, store)?;
        let services = Services::new(clocks, &config);
        let mut node = Self {
            context: Context::new(clocks, config),
            services,
            replicas: BTreeMap::new(),
            dirty: BTreeSet::new(),
            group_commit: GroupCommit::new(clocks.time),
            leaders: BTreeMap::new(),
            leader_hints: LeaderHints::default(),
            handicaps: Handicaps::new(clocks.time),
            without_quorum: 0,
            has_missing: false,
            hears_foreign_group: false,
            ticked_at: clocks.time,
            stepped_at: clocks.time,
            resumed_at: clocks.time,
            retried_at: clocks.time,
            isolated_ticks: 0,
        };
        node.context.deleted = DeletedReplicas::load(store, &node.context.config.layout);
        for StoredPartition { saved, applied } in stored {
            // Timestamps must not repeat if the clock was set back. One that is far ahead is ignored.
            let closed_timestamp = applied.state.closed_timestamp;
            node.services.see_timestamp(clocks, closed_timestamp);
            let partition = applied.partition;
            let step = &mut StepContext::new(clocks, &node.context, &mut node.services);
            let mut replica = Replica::new(saved, applied, step);

            // The node may have stopped amid a snapshot. Nothing says whether the deleted log was a voter's, and the group may need it.
            if node.context.deleted.contains(partition) {
                replica.on_voter_log_deleted();
            }
            node.replicas.insert(partition, replica);
        }
        node.resume_deletions(clocks, store)?;
        node.open_archives(clocks, &store.segments());
        node.find_stranded();
        node.update_region_version();
        Ok((node, applier))
    }

    /// Whether no replica here has ever had a log.
    pub fn is_empty(&self) -> bool {
        self.replicas.values().all(Replica::is_uninitialized)
    }

    /// The cluster is known to exist, and this node has not had its data yet. So it takes no silent region for an empty one.
    pub fn expect_data_elsewhere(&mut self, now: Time) {
        for replica in self.replicas.values_mut() {
            replica.await_all_regions(now);
        }
    }

    /// Processes an event.
    pub fn step(&mut self, clocks: ClockReading, input: Input) {
        self.excuse_own_pause(clocks.time);
        if matches!(input, Input::Tick) {
            self.context.read_own_clock(clocks);
        }
        let clocks = self.context.with_region_time(clocks);
        match input {
            Input::Tick => self.on_tick(clocks),
            Input::Request {
                id,
                request,
                arrived,
                deadline,
            } => {
                let region = request.region.unwrap_or(self.context.config.layout.region);
                let pending =
                    Pending::new(ReplyTo::Client(id), *request, arrived..deadline, region);
                self.on_client_request(clocks, pending);
            }
            Input::ClientStatuses(statuses) => self.on_own_client_statuses(&statuses),
            Input::Connected(peer) => self.on_connected(clocks.time, peer),
            Input::Disconnected(peer) => {
                self.context.connected.remove(&peer);
                self.services.links.forget(peer);
                let outputs = &mut self.services.outputs;
                self.services.tracking.on_disconnected(peer, outputs);
                self.on_disconnected(clocks, peer);
            }
            Input::Message(from, message) => self.on_message(clocks, from, message),
            Input::Transport(to, report) => self.services.links.on_transport(to, report),
            Input::Applied(all) => {
                for applied in all {
                    self.with_replica(applied.partition, clocks, |replica, step| {
                        replica.on_applied(applied, step);
                    });
                }
            }
            Input::LogSynced(writes) => {
                for (partition, write) in writes {
                    self.update_raft(partition, clocks, |replica, step| {
                        replica.on_log_synced(write, step);
                    });
                }
            }
            Input::StoreSynced(syncs) => {
                for sync in syncs {
                    self.with_replica(sync.partition, clocks, |replica, step| {
                        replica.on_store_synced(sync.number, step);
                    });
                }
            }
            Input::Answered(query, partition, answer) => {
                if matches!(answer, QueryAnswer::Stream(_)) {
                    self.services.links.on_answered(partition, query);
                }
                self.with_replica(partition, clocks, |replica, step| {
                    replica.on_query_answer(query, answer, step);
                });
            }
            Input::Evaluated(number, partition, evaluation) => {
                self.with_leader(partition, clocks, |leading, step| {
                    leading.on_evaluated(number, evaluation, step);
                });
            }
            Input::Prefetched(number, partition) => {
                self.with_leader(partition, clocks, |leading, step| {
                    leading.on_prefetched(number, step);
                });
            }
            Input::SegmentRead(id, segment) => {
                self.with_replica(id.partition, clocks, |replica, step| {
                    replica.on_segment_read(id, segment, step);
                });
            }
            Input::ArchiveBudget(bytes) => self.context.archive_budget = bytes,
            Input::Disk(space) => {
                self.context.disk_space = space;
                self.transfer_leaderships(clocks.time);
            }
            Input::Room(reading) => self.context.room = reading,
            Input::Layout(layout) => self.on_layout(clocks, *layout),
            Input::DiskReading(reading) => self.on_disk_reading(clocks.time, reading),
            Input::LogEnd(end) => self.context.log_end = end,
            Input::Utilisation(percent) => self.on_utilisation(clocks.time, percent),
            Input::Tracked(keyspaces) => {
                StepContext::new(clocks, &self.context, &mut self.services)
                    .with_tracking(|tracking, node| tracking.set_own(keyspaces, node));
                self.dirty.extend(self.replicas.keys());
            }
            Input::PurgeLogs(id, indexes) => {
                let unpurged = self.purge_logs(clocks, &indexes);
                self.services.outputs.push(Output::LogsPurged(id, unpurged));
            }
            Input::AbandonArchives(nodes) => self.abandon_archives_for(&nodes),
            Input::Stopping => {
                self.context.is_stopping = true;
                self.transfer_leaderships(clocks.time);
            }
        }
        self.route_returned(clocks);
    }

    /// Routes the requests that replicas have given back.
    fn route_returned(&mut self, clocks: ClockReading) {
        self.follow_verdicts(clocks);
        for ticket in self.services.requests.take_returned() {
            let pending = self.services.requests.take(ticket);
            self.route(clocks, pending);
        }
    }

    /// Passes an event to a replica, if this node has one.
    fn with_replica<T>(
        &mut self,
        partition: PartitionId,
        clocks: ClockReading,
        update: impl FnOnce(&mut Replica, &mut StepContext<'_>) -> T,
    ) -> Option<T> {
        self.dirty.insert(partition);
        let replica = self.replicas.get_mut(&partition)?;
        let step = &mut StepContext::new(clocks, &self.context, &mut self.services);
        let result = update(replica, step);
        replica.follow_role(step);
        Some(result)
    }

    /// Passes an event to the leader of a partition, if that is here.
    fn with_leader(
        &mut self,
        partition: PartitionId,
        clocks: ClockReading,
        update: impl FnOnce(&mut Leading<'_>, &mut StepContext<'_>),
    ) {
        self.with_replica(partition, clocks, |replica, step| {
            replica.leading().map(|mut it| update(&mut it, step))
        });
    }

    /// Passes an event to a partition's Raft replica. If that finds a new leader, routes the requests that wait for it.
    fn update_raft(
        &mut self,
        partition: PartitionId,
        clocks: ClockReading,
        update: impl FnOnce(&mut Replica, &mut StepContext<'_>),
    ) {
        self.with_replica(partition, clocks, |replica, step| {
            let last_leader = replica.leader();
            update(replica, step);

            if replica.leader().is_some() && replica.leader() != last_leader {
                replica.follow_role(step);
                replica.return_reads(step);
                step.unpark(partition);
            }
        });
    }

    /// Transfers this node's leaderships if it is not fit to lead.
    fn transfer_leaderships(&mut self, now: Time) {
        if !self.context.may_lead() {
            self.dirty.extend(self.replicas.keys());
            for replica in self.replicas.values_mut() {
                replica.transfer_leadership(now, &self.context);
            }
            self.send_hello(now, true);
        }
    }

    /// Returns what has to be done now.
    pub fn flush(&mut self, clocks: ClockReading) -> Vec<Output> {
        let clocks = self.context.with_region_time(clocks);
        let is_committing = |partition: &PartitionId| {
            let replica = self.replicas.get(partition);
            replica.is_some_and(|replica| replica.is_in_group_commit(&self.context))
        };
        let waiting = self.group_commit.begin(clocks.time, is_committing);
        let may_propose = waiting.is_some();
        self.dirty.extend(waiting.iter().flatten());
        self.dirty
            .extend(self.services.beat.begin_flush(clocks.time));

        for partition in &self.dirty {
            let replica = self.replicas.get(partition);
            let load = replica.map_or(0, |it| it.load(&self.context));
            self.services.admission.set_load(*partition, load);
        }
        let are_merges_held_back = self.propose_merges(clocks);

        // Requests that have waited for room get it first.
        let mut outbox = Outbox::default();
        for partition in self.services.admission.waiting() {
            if self.services.admission.take_turn(partition) {
                self.flush_replica(clocks, partition, true, &mut outbox);
            }
        }
        self.flush_replicas(clocks, may_propose, &mut outbox);

        // Merges share the messages and syncs of the writes that were just proposed.
        if are_merges_held_back && !self.services.beat.holds_back_merges() {
            self.propose_merges(clocks);
        }

        // The replicas may just have answered clients and traces.
        self.follow_verdicts(clocks);
        self.close_used_keyspaces(clocks);
        self.flush_replicas(clocks, may_propose, &mut outbox);

        self.route_returned(clocks);
        self.flush_links(clocks);
        self.services.beat.end_flush();

        let clock = self.services.timestamp(clocks);
        let sends = outbox.into_batches().map(|(to, messages)| {
            let messages = ConsensusMessages { clock, messages };
            Output::Send(to, Message::Consensus(messages))
        });
        self.services.outputs.extend(sends);
        std::mem::take(&mut self.services.outputs)
    }

    /// When [`Node::flush`] must be called between two ticks, even if there is no input.
    pub fn flush_at(&self) -> Option<Time> {
        self.services.beat.next()
    }

    fn flush_replicas(&mut self, clocks: ClockReading, may_propose: bool, outbox: &mut Outbox) {
        // Taking the whole set would free its memory, which the next event allocates again.
        while let Some(partition) = self.dirty.pop_first() {
            self.flush_replica(clocks, partition, may_propose, outbox);
        }
    }

    fn flush_replica(
        &mut self,
        clocks: ClockReading,
        partition: PartitionId,
        may_propose: bool,
        outbox: &mut Outbox,
    ) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        let step = &mut StepContext::new(clocks, &self.context, &mut self.services);
        replica.follow_role(step);
        if let Some(mut leading) = replica.leading() {
            leading.start_replicating(step);
            leading.execute_arrived(step);

            let has_writes = leading.has_queued_writes();
            if has_writes && !may_propose {
                self.group_commit.wait(partition);
            } else if has_writes && leading.propose_writes(step) {
                self.group_commit.on_proposed(partition);
                step.services.beat.on_proposed();
                let layout = &self.context.config.layout;
                step.services.colocation.on_proposed(partition, layout);
            }
        }
        for (to, message) in replica.flush(step) {
            let tuning = GroupTuning::of(step.layout(), partition);
            outbox.push(to, partition, message, tuning.frame_bytes_full);
        }

        let load = replica.load(step.context);
        step.services.admission.set_load(partition, load);
    }

    fn tick_admission(&mut self, clocks: ClockReading) {
        let admission = &mut self.services.admission;
        let was_shedding = admission.shedding.is_active();
        admission.on_tick(self.context.sync_latency());

        let waiting = admission.waiting();
        let sizes = waiting.iter().filter_map(|partition| {
            let mut leading = self.replicas.get_mut(partition)?.leading()?;
            let queued = self.services.requests.get_all(&*leading.queue_mut());
            Some((partition.keyspace, queued.map(Pending::size).sum()))
        });
        admission.shedding.on_tick(clocks.time, sizes);

        for partition in waiting {
            self.with_leader(partition, clocks, |leading, step| {
                leading.shed_load(step);
            });
        }

        if self.services.admission.shedding.is_active() != was_shedding {
            let report = Report::Shedding(!was_shedding);
            self.services.report(report);
        }
    }

    /// Tells the other nodes that this one stops. Call it last: when [`Node::is_needed`] is false, or after
    /// a time limit.
    pub fn say_goodbye(&mut self) {
        let goodbyes = self.services.requests.say_goodbye(&self.context.config);
        self.services.outputs.extend(goodbyes);
    }

    /// Panics if the node has broken one of its own rules. The simulators call this after each step.
    pub fn assert_invariants(&mut self) {
        let mut queued = Vec::new();
        for replica in self.replicas.values_mut() {
            let follows_raft = replica.as_leader().is_some() == replica.is_leader();
            assert!(
                follows_raft || self.dirty.contains(&replica.partition()),
                "a leader exists while Raft leads"
            );

            replica.retain_requests(&mut |ticket, effect| {
                queued.push((ticket, effect));
                true
            });
        }
        self.services.requests.assert_homes(queued);
    }

    fn on_tick(&mut self, clocks: ClockReading) {
        let next = self.ticked_at.next_multiple_of(TICK);
        if clocks.time < next {
            return;
        }
        self.ticked_at = clocks.time;
        self.dirty.extend(self.replicas.keys());
        let entries_min = self.context.config.regions.beat_entries_min;
        self.services.beat.on_tick(entries_min);

        // After a pause of this process, at most two ticks count: enough for a heartbeat, but the others were not silent.
        let count = if clocks.time < next.after(TICK) { 1 } else { 2 };
        let (mut is_hello_due, mut is_report_due, mut is_clock_due) = (false, false, false);
        for _ in 0..count {
            self.context.ticks += 1;
            for replica in self.replicas.values_mut() {
                replica.tick(clocks.time, &self.context);
            }
            is_hello_due |= self.context.ticks.is_multiple_of(HELLO_TICKS);
            // First after ten seconds, when the nodes have told each other what they have.
            is_report_due |= self.context.ticks % MISSING_TICKS == 100;
            is_clock_due |= self.context.ticks.is_multiple_of(CLOCK_TICKS);
        }
        if is_clock_due {
            self.compare_clocks(clocks);
        }
        if is_report_due || (is_hello_due && self.has_found_missing(clocks.time)) {
            self.report_missing(clocks.time);
        }
        if is_hello_due {
            self.find_stranded();
            self.find_handicaps(clocks);
            let is_far_due = self.context.ticks % FAR_HELLO_TICKS < HELLO_TICKS;
            self.send_hello(clocks.time, is_far_due || !self.only_follows());
            self.send_leader_hints(clocks.time);
            self.send_changed_positions();
            self.tick_witnessing(clocks);
            self.report_foreign_group(clocks.time);
        }
        let unapplied = self.replicas.values().map(Replica::unapplied_bytes);
        self.services.unapplied = unapplied.sum();
        let fetching = self.replicas.values().filter_map(Replica::awaited_sender);
        let is_far = |node: &NodeId| !self.context.config.layout.is_near(*node);
        self.services.far_chunks = fetching.filter(is_far).count();
        let replicas = self.replicas.values();
        let copying = replicas.filter(|it| it.copies_nearby(clocks.time, &self.context));
        self.services.near_copies = copying.count();
        let copy_rate = self.context.config.layout.limits.copy_bytes_per_second;
        self.services.copy_pace.pay(clocks.time, copy_rate);
        self.count_room(clocks.time);
        self.update_region_version();
        self.delete_removed(clocks);
        self.tick_links(clocks.time);
        self.close_other_keyspaces(clocks);
        self.services.allow_transfers(1 + self.replicas.len() / 64);
        let step = &mut StepContext::new(clocks, &self.context, &mut self.services);
        for replica in self.replicas.values_mut() {
            replica.maintain(step);
        }
        step.with_tracking(Tracking::on_tick);
        self.limit_archives(clocks);
        self.doubt_silent_nodes(clocks);
        self.count_isolation(clocks.time);
        self.tick_admission(clocks);
        self.expire_and_reroute(clocks);
    }

    /// Finds out how much disk space the running copies leave for those that are paused.
    fn count_room(&mut self, now: Time) {
        let claims = self.replicas.values().map(Replica::claimed_bytes);
        let unclaimed = claims.fold(self.context.room.free_bytes, u64::saturating_sub);
        self.services.room.on_tick(now, unclaimed);
    }

    fn on_message(&mut self, clocks: ClockReading, from: NodeId, message: Message) {
        if let Some(neighbour) = self.context.neighbours.get_mut(&from) {
            neighbour.heard_at = clocks.time;
        }
        match message {
            Message::Hello(hello) => self.on_hello(clocks, from, hello, Recollection::default()),
            Message::Greeting(hello, recollection) => {
                self.on_hello(clocks, from, hello, *recollection);
            }
            Message::Consensus(ConsensusMessages { clock, messages }) => {
                let layout = &self.context.config.layout;
                if !self.context.clock.admits(clocks.time, from, clock, layout) {
                    return;
                }
                self.services.see_timestamp(clocks, clock);
                for (partition, message) in messages {
                    self.on_raft_message(clocks, from, partition, message);
                }
            }
            Message::Region {
                partition,
                from: region,
                message,
            } => self.on_region_message(clocks, region, from, partition, message),
            Message::Request {
                id,
                may_forward,
                timeout_micros,
                request,
            } => {
                let forward = Forward {
                    id,
                    process: None,
                    fence: None,
                    may_forward,
                    timeout_micros,
                    request: *request,
                };
                self.on_forward(clocks, from, forward, None);
            }
            Message::Forward(forward) => self.on_forward(clocks, from, *forward, None),
            Message::Traceable(forward, sent) => {
                self.on_forward(clocks, from, *forward, Some(sent));
            }
            Message::ClientStatuses(statuses) => {
                let of_sender = |(id, status)| (ReplyTo::Node(from, id), status);
                self.on_client_statuses(&statuses.into_iter().map(of_sender).collect());
            }
            Message::Unheard => self.on_unheard(clocks, from),
            Message::Response { id, answer, .. } => self.on_response(clocks, from, id, *answer),
            Message::Goodbye { .. } => self.on_disconnected(clocks, from),
            Message::ProcessEnds { process, last } => self.on_goodbye(clocks, from, process, last),
            Message::DiskDelay(delay) => {
                self.context.disk_delays.insert(from, (clocks.time, delay));
            }
            Message::Colocate => self.services.colocation.on_invitation(clocks.time, from),
            Message::Handicaps(report) => self.handicaps.on_report(clocks.time, from, report),
            Message::Report(report) => self.on_report(from, report),
            Message::IsMember { partition, disk } => {
                self.on_is_member(clocks.time, from, partition, disk);
            }
            Message::Removed(partition) => {
                if let Some(replica) = self.replicas.get_mut(&partition) {
                    replica.on_removed(clocks.time);
                }
            }
            Message::FetchSnapshot { partition, chunk } => {
                self.on_fetch_snapshot(clocks, from, partition, chunk);
            }
            Message::SnapshotGone {
                partition,
                chunk,
                cause,
            } => {
                self.with_replica(partition, clocks, |replica, step| {
                    replica.on_snapshot_gone(from, chunk, cause, step);
                });
            }
            Message::LogPositions(positions) => self.on_positions(clocks.time, from, positions),
            Message::Snapshot(chunk) => {
                self.with_replica(chunk.partition, clocks, |replica, step| {
                    replica.on_snapshot(from, chunk, step);
                });
            }
            Message::Tracking(message) => {
                if let TrackingMessage::Subscribe(keyspace) = *message {
                    // A new subscriber gets a heartbeat at once.
                    let own = self.replicas.keys();
                    self.dirty.extend(own.filter(|it| it.keyspace == keyspace));
                }
                StepContext::new(clocks, &self.context, &mut self.services)
                    .with_tracking(|tracking, node| tracking.on_message(from, *message, node));
            }
            Message::Link(message) => self.on_link_message(clocks, from, message),
            Message::Inventory(inventory) => self.on_inventory(from, *inventory),
            Message::CloseTime(keyspace, timestamp) => {
                self.on_close_time(clocks, keyspace, timestamp);
            }
            Message::Leading(led) => self.on_leader_hints(clocks.time, from, led),
            // The caller handles these, for example with `Subscriptions`.
            Message::Published(_)
            | Message::Subscribers(_)
            | Message::ClusterVersion(_)
            | Message::Parcel(_)
            | Message::Connections(_)
            | Message::Inquiry(_) => {}
        }
    }

    fn on_raft_message(
        &mut self,
        clocks: ClockReading,
        from: NodeId,
        partition: PartitionId,
        message: sterna_consensus::Message,
    ) {
        if self.defers_election(partition, &message.body) {
            return;
        }
        if self.context.disk_space_for(partition) == DiskSpace::Full {
            let admitted = self.with_replica(partition, clocks, |replica, step| {
                replica.admit_on_full_disk(&message.body, step)
            });
            if admitted != Some(true) {
                return;
            }
        }
        self.add_late_voter(clocks, partition, &message);

        let mut result = Ok(());
        self.update_raft(partition, clocks, |replica, step| {
            result = replica.on_raft_message(from, message, step);
        });
        if result == Err(LostEntries) {
            self.on_refuted(clocks, from);
        }
    }

    fn on_fetch_snapshot(
        &mut self,
        clocks: ClockReading,
        from: NodeId,
        partition: PartitionId,
        chunk: u32,
    ) {
        let sent = self.with_replica(partition, clocks, |replica, step| {
            replica.send_chunk(from, chunk, step)
        });

        if let Err(cause) = sent.unwrap_or(Err(RestartCause::SnapshotDropped)) {
            let refusal = Message::SnapshotGone {
                partition,
                chunk,
                cause,
            };
            self.services.send(from, refusal);
        }
    }

    /// Passes a message of another region to the leader of the partition.
    fn on_region_message(
        &mut self,
        clocks: ClockReading,
        region: RegionId,
        from: NodeId,
        partition: PartitionId,
        message: Box<RegionMessage>,
    ) {
        self.on_region_clock(clocks.time, region, from, partition, &message);
        let layout = &self.context.config.layout;
        let (me, is_direct) = (layout.me, layout.nodes.get(&from) == Some(&region));
        let replica = self.replicas.get(&partition);
        let leader = replica.and_then(|it| self.leader_of(clocks, it));
        if leader == Some(me) {
            self.with_leader(partition, clocks, |leading, step| {
                leading.on_region_message(region, from, *message, step);
            });
        } else if let Some(leader) = leader.filter(|_| is_direct) {
            // The sender does not know who leads here. Messages are forwarded only once.
            let message = Message::Region {
                partition,
                from: region,
                message,
            };
            self.services.send(leader, message);
        }
    }
}
