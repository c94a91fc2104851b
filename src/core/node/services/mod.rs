//! What the replicas of a node share: its outputs, its hybrid logical clock, counters and rate limits.

mod beat;
mod closing;
mod copy_pace;
mod group_commit;
mod merges;
mod room;
mod tracking;
mod visits;

use std::collections::{BTreeMap, BTreeSet};

use sterna_consensus::Term;

use crate::model::hlc::Hlc;
use crate::model::time::micros;
use crate::node::cluster::{Colocation, Layout, METADATA, SettledReport};
use crate::node::context::{Context, NodeConfig};
use crate::node::link::Links;
use crate::node::protocol::{Answer, Changed, ClockReading, Message, Output, Report};
use crate::node::requests::{Admission, Effect, Pending, ReplyTo, Requests, Ticket};
use crate::node::status::{EntryTimes, RecentClaims, View, WriteTimes};
use crate::request::Outcome;
use crate::{NodeId, PartitionId, Timestamp, Wall};

pub(super) use beat::Beat;
pub(super) use group_commit::GroupCommit;
pub(super) use merges::Proposal;
pub(super) use room::Room;
pub(super) use tracking::Tracking;

use closing::Closing;
use copy_pace::CopyPace;
use merges::Merges;
use tracking::TrackingContext;

/// The most regional partitions whose members a node changes at once. Strong ones count separately, because they may take much longer.
const MOVES_MAX: usize = 4;

/// The state of a node that its replicas may change.
#[derive(Debug)]
pub(super) struct Services {
    pub(super) outputs: Vec<Output>,
    pub(super) requests: Requests,
    /// The answers to traces, with the tickets of their writes.
    pub(super) verdicts: Vec<(Ticket, Outcome)>,
    pub(super) admission: Admission,
    pub(super) merges: Merges,
    pub(super) links: Links,
    pub(super) beat: Beat,
    pub(super) closing: Closing,
    pub(super) settled: SettledReport,
    pub(super) tracking: Tracking,
    pub(super) claims: RecentClaims,
    /// Counts what merges have changed, and the stages of writes.
    pub(super) view: View,
    /// Bytes of log entries that are being applied. What was applied is subtracted at each tick.
    pub(super) unapplied: u64,
    /// Bytes of log entries that each partition has accepted on a full disk: see `replica/migrate.rs`.
    pub(super) full_disk_bytes: BTreeMap<PartitionId, usize>,
    /// Chunks of snapshots that were requested from other regions, and have not arrived. Counted anew at each tick.
    pub(super) far_chunks: usize,
    /// Snapshots that are being fetched from this region. Counted anew at each tick.
    pub(super) near_copies: usize,
    hlc: Hlc,
    /// The number of the last query or sync.
    last_number: u64,
    /// Partitions led here whose members are being changed.
    moving: BTreeSet<PartitionId>,
    /// How many leaderships may still be transferred to preferred leaders in this tick. Only a few, because writes to a
    /// partition wait during its transfer.
    transfers_left: usize,
    pub(super) colocation: Colocation,
    pub(super) copy_pace: CopyPace,
    pub(super) room: Room,
}

impl Services {
    pub(super) fn new(clocks: ClockReading, config: &NodeConfig) -> Self {
        Self {
            outputs: Vec::new(),
            requests: Requests::new(clocks, config),
            verdicts: Vec::new(),
            admission: Admission::new(config.window_bytes_min),
            merges: Merges::default(),
            links: Links::default(),
            beat: Beat::default(),
            closing: Closing::default(),
            settled: SettledReport::new(config.layout.epoch),
            tracking: Tracking::default(),
            claims: RecentClaims::default(),
            view: View::default(),
            unapplied: 0,
            full_disk_bytes: BTreeMap::new(),
            far_chunks: 0,
            near_copies: 0,
            hlc: Hlc::new(Timestamp::ZERO, config.layout.limits.max_offset),
            last_number: 0,
            moving: BTreeSet::new(),
            transfers_left: 0,
            colocation: Colocation::default(),
            copy_pace: CopyPace::new(clocks.time),
            room: Room::default(),
        }
    }

    pub(super) fn follow_layout(&mut self, layout: &Layout) {
        self.settled = SettledReport::new(layout.epoch);
        self.hlc.set_max_offset(layout.limits.max_offset);
    }

    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        self.outputs.push(Output::Send(to, message));
    }

    pub(super) fn report(&mut self, report: Report) {
        self.outputs.push(Output::Report(report));
    }

    pub(super) fn timestamp(&mut self, clocks: ClockReading) -> Timestamp {
        self.hlc.stamp(clocks.wall)
    }

    /// Later timestamps are greater than this one, unless it is far ahead.
    pub(super) fn see_timestamp(&mut self, clocks: ClockReading, seen: Timestamp) {
        self.hlc.update(clocks.wall, seen);
    }

    /// A unique number for a query or a sync.
    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Whether a partition may change its members now. [`Services::end_move`] must follow.
    ///
    /// The metadata never waits for other partitions: a limit may stall their copies, and its correction needs the metadata.
    pub(super) fn begin_move(&mut self, partition: PartitionId, layout: &Layout) -> bool {
        let is_alike = |other: &&PartitionId| layout.group(**other) == layout.group(partition);
        let has_room = self.moving.iter().filter(is_alike).count() < MOVES_MAX;
        let may_begin = has_room || partition.keyspace == METADATA;
        if may_begin {
            self.moving.insert(partition);
        }
        may_begin
    }

    pub(super) fn end_move(&mut self, partition: PartitionId) {
        self.moving.remove(&partition);
    }

    #[cfg(test)]
    pub(super) fn moves(&self) -> usize {
        self.moving.len()
    }

    pub(super) fn allow_transfers(&mut self, count: usize) {
        self.transfers_left = count;
    }

    pub(super) fn may_transfer(&self) -> bool {
        self.transfers_left > 0
    }

    pub(super) fn count_transfer(&mut self) {
        self.transfers_left -= 1;
    }
}

/// What a replica may use while the node handles an event, or flushes.
#[derive(Debug)]
pub(super) struct StepContext<'a> {
    pub(super) clocks: ClockReading,
    pub(super) context: &'a Context,
    pub(super) services: &'a mut Services,
}

impl<'a> StepContext<'a> {
    pub(super) fn new(
        clocks: ClockReading,
        context: &'a Context,
        services: &'a mut Services,
    ) -> Self {
        Self {
            clocks,
            context,
            services,
        }
    }

    pub(super) fn layout(&self) -> &'a Layout {
        &self.context.config.layout
    }

    pub(super) fn timestamp(&mut self) -> Timestamp {
        self.services.timestamp(self.clocks)
    }

    /// The clock for a log entry with the effects of these requests. Traces rely on it.
    pub(super) fn clock_for<'t>(&mut self, tickets: impl Iterator<Item = &'t Ticket>) -> Timestamp {
        let now = self.timestamp();
        let sent = tickets.filter_map(|it| self.request(*it).sent);
        sent.fold(now, Timestamp::max)
    }

    pub(super) fn request(&self, ticket: Ticket) -> &Pending {
        self.services.requests.get(ticket)
    }

    pub(super) fn reply(&mut self, ticket: Ticket, outcome: Outcome) {
        let pending = self.services.requests.take(ticket);
        pending.reply(outcome, &mut self.services.outputs);
    }

    /// For `retain_requests`: gives up each request, and keeps none.
    pub(super) fn give_up_all(&mut self) -> impl FnMut(Ticket, Effect) -> bool {
        |ticket, _| {
            self.give_up(ticket);
            false
        }
    }

    /// Has the parked requests for a partition routed again.
    pub(super) fn unpark(&mut self, partition: PartitionId) {
        let layout = self.layout();
        self.services
            .requests
            .unpark(layout, |it, _| it == partition);
    }

    /// See [`Requests::give_up`].
    pub(super) fn give_up(&mut self, ticket: Ticket) {
        let (layout, outputs) = (&self.context.config.layout, &mut self.services.outputs);
        self.services.requests.give_up(ticket, layout, outputs);
    }

    /// The latest timestamp that a right clock can have made by now.
    pub(super) fn timestamp_limit(&self) -> Timestamp {
        let max_offset = micros(self.layout().limits.max_offset);
        Timestamp::at(Wall(self.clocks.wall.0.saturating_add(max_offset)))
    }

    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        self.services.send(to, message);
    }

    /// Answers a request on the leader, after a log entry with these times, if there was one.
    pub(super) fn reply_after(
        &mut self,
        pending: Pending,
        outcome: Outcome,
        entry: Option<EntryTimes>,
    ) {
        match pending.times(entry, self.clocks.time) {
            Some(times) => self.reply_timed(pending, outcome, times),
            None => pending.reply(outcome, &mut self.services.outputs),
        }
    }

    /// Answers a write. The client's node records the stage times.
    pub(super) fn reply_timed(&mut self, pending: Pending, outcome: Outcome, times: WriteTimes) {
        if matches!(pending.reply_to, ReplyTo::Node(..)) {
            return pending.send(Answer::Timed(outcome, times), &mut self.services.outputs);
        }
        self.services.view.stages.record_write(times);
        pending.reply(outcome, &mut self.services.outputs);
    }

    /// Reports a change in a partition that this node leads to the nodes whose clients cache keys.
    pub(super) fn invalidate(&mut self, partition: PartitionId, term: Term, changed: &Changed) {
        self.with_tracking(|tracking, node| tracking.report(partition, term, changed, node));
    }

    pub(super) fn with_tracking(
        &mut self,
        act: impl FnOnce(&mut Tracking, &mut TrackingContext<'_>),
    ) {
        let mut node = TrackingContext {
            now: self.clocks.time,
            layout: &self.context.config.layout,
            outputs: &mut self.services.outputs,
        };
        act(&mut self.services.tracking, &mut node);
    }

    pub(super) fn report(&mut self, report: Report) {
        self.services.report(report);
    }
}
