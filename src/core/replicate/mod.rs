//! Replication between regions. The leader of a partition exchanges changes with the leaders of the same partition in
//! other regions. What it receives becomes a command in its own Raft log, so that all replicas of its region merge the
//! same changes in the same order.
//!
//! Every leader sends its version vector to the others ([`Status`]), again and again, so any message may be lost. A
//! status is also a subscription: when region B sends one to region A, it names the origins whose changes B wants from A.
//! A reads them when the link has room ([`Replicator::pull`]). `docs/internals/replication.md` describes the design.

mod absence;
mod anti_entropy;
mod backlog;
mod comparison;
mod early;
mod expired;
mod garbage;
mod lag;
mod message;
mod numbering;
mod outlines;
mod parts;
mod receive;
mod rest;
mod retired;
mod scan;
mod send;
mod snapshots;
mod sources;
mod staging;
mod stalls;
mod status;
mod truncate;

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::state::{
    BATCH_BYTES_MAX, Command, ExpiredPage, ExpiredQuery, Part, Reply, Rules, ScanCursor, State,
    SweepProgress, Sweepable,
};
use crate::{Duration, Limits, Origin, RegionId, Time, Timestamp, VersionVector, Wall};

use backlog::Backlog;
use comparison::Comparison;
use early::EarlyMessages;
use garbage::{Collector, Regions};
use lag::Milestones;
use scan::Scan;
use send::Stream;
use sources::Detour;
use staging::StagingWatch;
use stalls::Stalls;
use truncate::{LogReaders, Truncator};

pub use lag::Completeness;
pub use message::{
    CompareRequest, CompareResponse, Handled, LinkLoad, PartsStatus, RegionMessage, ScanStatus,
    Standing, Status, StreamItem, StreamMessage, Subscription,
};
pub use retired::{DigestRequest, DigestResponse};
pub use send::{StreamQuery, StreamRead};
pub use snapshots::StreamSnapshot;
pub use stalls::{Stall, StallCause};
#[cfg(test)]
pub(crate) use truncate::TRUNCATE_STEP;
pub(crate) use truncate::truncation_steps;

/// The most sweeps, and the most truncations of one log, that are proposed and not applied.
const STEPS_MAX: usize = 64;

/// Timeouts and limits of the replication between regions.
#[derive(Clone, Debug)]
pub struct Settings {
    /// A status is sent this often while the state changes.
    pub status_every: Duration,
    /// A status is sent this often while nothing changes.
    pub idle_status_every: Duration,
    /// A region that has sent nothing for this long counts as unreachable.
    pub silence_max: Duration,
    /// A page with this many bytes gets no further log entries.
    pub page_bytes_max: usize,
    /// A log entry with more bytes of records is sent in parts.
    pub entry_bytes_max: usize,
    /// Unacknowledged pages to one region, for each origin. If a partition commits more often in a round trip, changes wait.
    pub pages_in_flight_max: usize,
    /// When a node is merging this many bytes of changes, further ones wait.
    pub merge_window: usize,
    /// After a tick with so many log entries of its clients, a node exchanges changes in a beat. With fewer, that would rarely join two.
    pub beat_entries_min: u32,
    /// The greatest size of a change log that is kept for regions that are behind, in bytes.
    pub log_bytes_max: u64,
    /// While a reachable region needs it, a change log may exceed its limit by that limit, or by this many bytes if that is more.
    pub log_reserve_bytes: u64,
    /// A change log of more than this many bytes is truncated even if only a few changes can be dropped.
    pub truncate_bytes_min: u64,
    /// A record of this size is sent once, even if several batches of a backlog have a change of it.
    pub outline_bytes_min: usize,
    /// How many such records a node remembers for each other region. They take about 30 bytes each.
    pub outlines_max: usize,
    /// A backlog of up to this many bytes is staged until it is whole. `None` for the default of the cluster version.
    pub staged_bytes_max: Option<u64>,
    /// One command merges about this many staged bytes. A larger whole state takes several.
    pub reveal_step_bytes: u64,
    /// At cluster version 11, all clients wait for the last of these, but for so long at most.
    pub reveal_wait: Duration,
    /// How long changes are kept for readers of the change feed, if the log does not become too large.
    pub changes_kept: Duration,
    /// How long the digest of another region with the same version vector must differ before the records are compared.
    /// If the version vectors differ, too, it takes 60 times as long.
    pub compare_every: Duration,
    /// The greatest allowed difference between clocks. A change that is more than half of it ahead of this region's
    /// clock waits until it no longer is.
    pub max_offset: Duration,
    /// Fewer changes than these are not left to a scan.
    pub backlog_min: u64,
    /// In a cache that may forget any key: with more bytes of tombstones, regions that are away are given up.
    pub garbage_bytes_max: Option<u64>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            status_every: Duration::from_millis(200),
            idle_status_every: Duration::from_secs(1),
            silence_max: Duration::from_secs(3),
            page_bytes_max: 256 << 10,
            entry_bytes_max: BATCH_BYTES_MAX,
            pages_in_flight_max: 128,
            merge_window: 256 << 10,
            beat_entries_min: 10,
            log_bytes_max: 64 << 20,
            log_reserve_bytes: 64 << 20,
            truncate_bytes_min: 1 << 20,
            outline_bytes_min: 256,
            outlines_max: 2_000_000,
            staged_bytes_max: None,
            reveal_step_bytes: 512 << 10,
            reveal_wait: Limits::REVEAL_WAIT,
            changes_kept: Duration::ZERO,
            compare_every: Duration::from_secs(10),
            max_offset: Duration::from_millis(500),
            backlog_min: 64,
            garbage_bytes_max: None,
        }
    }
}

/// The clocks of the leader's node, at the time of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicationContext {
    /// For timeouts.
    pub time: Time,
    /// The region's agreed time.
    pub wall: Wall,
    /// The median of this region's clocks. It differs from `wall` if they are wrong.
    pub median: Wall,
    /// The hybrid logical clock.
    pub clock: Timestamp,
}

/// The leader's own state.
#[derive(Clone, Copy, Debug)]
pub struct LocalState<'a> {
    /// The applied state.
    pub state: &'a State,
    /// The root of the digest over all records.
    pub root: u128,
    /// When the first record can be garbage-collected. `None` if none can.
    pub garbage_at: Option<Wall>,
    /// The earliest expiry of any key.
    pub earliest_expiry: Option<Wall>,
    /// How the sweeps keep up with the writes.
    pub sweeps: SweepProgress,
    /// See [`StateMachine::written_bytes`](crate::StateMachine::written_bytes).
    pub written_bytes: u64,
}

/// What the leader's node knows about its link to another region.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LinkState {
    /// The round trip without queues. `None` until it is measured.
    pub round_trip: Option<Duration>,
    /// What limits the link in the direction to that region.
    pub load: LinkLoad,
    /// The operator's cap in the direction from that region, in bytes per second.
    pub inbound_cap: Option<u64>,
    /// Whether the streams to that region have reached [`Settings::outlines_max`].
    pub is_outline_memory_full: bool,
}

/// Something that the leader's node has to do.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect {
    /// Send a message to the leader in another region. It may be lost.
    Send(RegionId, RegionMessage),
    /// Search the store for expired values, and pass them to [`Replicator::on_expired`].
    ReadExpired(ExpiredQuery),
    /// Answer [`StreamQuery::Pin`] at once, and pass the result to [`Replicator::on_read`] for that region.
    Pin(RegionId),
    /// Tell the operator that a region was given up. It may be the local one.
    GivenUp(RegionId),
    /// Propose a command. If it gets lost, it is proposed again.
    Propose(Command),
}

/// Another region, as the leader knows it.
#[derive(Debug, Default)]
struct Peer {
    status: Option<Status>,
    heard_at: Time,
    /// When the region last became reachable.
    reachable_since: Time,
    /// The delay of the last status, if both clocks are right.
    delay: Duration,
    /// All changes that the region had made by this time have been applied here.
    as_of: Wall,
    /// Came with the last status. It is empty before the first.
    subscription: Subscription,
    /// The region gets a status without waiting for the interval.
    is_status_due: bool,
    /// The last [`Subscription::truncated`] that it was sent.
    told_truncated: VersionVector,
    /// The number of the last message of its stream that was handled.
    handled: Option<u64>,
    /// At most so many of its batches wait for a status that acknowledges them.
    unacknowledged_batches: usize,
    /// The stream to the region.
    stream: Stream,
    /// What the stream reads its backlog from.
    snapshot: Option<StreamSnapshot>,
    /// The last [`Subscription::snapshot_round`] that was handled.
    snapshot_round: u64,
    backlog: Backlog,
    milestones: Milestones,
    link: LinkState,
    detour: Option<Detour>,
    early: EarlyMessages,
    /// When a message of the region could not be decoded.
    undecodable_at: Option<Time>,
    /// When the digests were last equal, the region was last unreachable, or anti-entropy with it last ran.
    agreed_at: Time,
}

impl Peer {
    /// Whether any message of the region has arrived lately.
    fn is_heard(&self, now: Time, settings: &Settings) -> bool {
        now.since(self.heard_at) < settings.silence_max
    }

    /// The last change of an origin that the region is known to have.
    fn applied(&self, origin: Origin) -> u64 {
        let status = self.status.as_ref();
        status.map_or(0, |status| status.coverage.applied.get(origin))
    }

    /// The last change of an origin that the region has merged or staged.
    fn received(&self, origin: Origin) -> u64 {
        self.applied(origin)
            .max(self.subscription.staged.get(origin))
    }

    /// The last change of an origin that the region has received, or is merging.
    fn accepted(&self, origin: Origin) -> u64 {
        self.received(origin)
            .max(self.subscription.merging.get(origin))
    }

    /// The last change of an origin that the region will not need from a log.
    fn provided(&self, origin: Origin) -> u64 {
        let target = self.scan().map(|scan| scan.target.get(origin));
        self.received(origin).max(target.unwrap_or(0))
    }

    /// The scan that fills the region.
    fn scan(&self) -> Option<&ScanStatus> {
        self.subscription.scan.as_ref()
    }

    /// The last change of an origin that this region lacks, and cannot get from that region's log.
    fn truncated(&self, origin: Origin) -> u64 {
        self.subscription.truncated.get(origin)
    }
}

/// The replication of one partition, on its leader.
#[derive(Debug)]
pub struct Replicator {
    region: RegionId,
    term: u64,
    began_at: Time,
    rules: Rules,
    settings: Settings,
    peers: BTreeMap<RegionId, Peer>,
    /// The changes that this leader has proposed to merge.
    proposed: VersionVector,
    /// The part that it has proposed after them.
    proposed_parts: BTreeMap<Origin, Part>,
    /// The merged changes of other regions for which it is decided who hears of them at once.
    acknowledged: VersionVector,
    /// The region from which the changes of each origin come.
    sources: BTreeMap<Origin, RegionId>,
    scan: Scan,
    staging: StagingWatch,
    stalls: Stalls,
    /// Until when statuses say that [a client is waiting](Subscription::is_waiting).
    waiting_until: Time,
    rest: rest::Rest,
    truncator: Truncator,
    /// The last periodic status, and its time.
    last_status: Option<Status>,
    status_at: Time,
    /// The changes that the other regions had when this leader first heard of them.
    first_seen: VersionVector,
    comparison: Option<Comparison>,
    collector: Collector,
    /// Removed regions for which this leader has proposed a new incarnation.
    retired: BTreeSet<RegionId>,
    /// The regions that this leader has given up.
    given_up: BTreeMap<RegionId, absence::GivenUp>,
    /// The partition's origin at the last call of [`Replicator::on_state`].
    origin: Option<Origin>,
    /// Whether a new origin has replaced another under this leader.
    has_new_origin: bool,
}

impl Replicator {
    /// Creates the replicator of a leader that was elected in `term`. `others` are the other regions that hold the keyspace.
    pub fn new(
        now: Time,
        region: RegionId,
        term: u64,
        others: impl IntoIterator<Item = RegionId>,
        rules: Rules,
        settings: Settings,
    ) -> Self {
        let peer = || Peer {
            heard_at: now,
            agreed_at: now,
            // Short numbers save bytes, and a collision costs only a repetition.
            stream: Stream::starting_at(unique_number(term, now) >> 32),
            ..Peer::default()
        };
        Self {
            region,
            term,
            began_at: now,
            rules,
            settings,
            peers: others.into_iter().map(|other| (other, peer())).collect(),
            proposed: VersionVector::default(),
            proposed_parts: BTreeMap::new(),
            acknowledged: VersionVector::default(),
            sources: BTreeMap::new(),
            scan: Scan::default(),
            staging: StagingWatch::default(),
            stalls: Stalls::default(),
            waiting_until: Time(0),
            rest: rest::Rest::default(),
            truncator: Truncator::default(),
            last_status: None,
            status_at: Time(0),
            first_seen: VersionVector::default(),
            comparison: None,
            collector: Collector::default(),
            retired: BTreeSet::new(),
            given_up: BTreeMap::new(),
            origin: None,
            has_new_origin: false,
        }
    }

    /// The leader's term.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Does all work that is due. Call it when time has passed, or the state has changed.
    pub fn on_state(
        &mut self,
        moment: ReplicationContext,
        local: &LocalState<'_>,
        effects: &mut Vec<Effect>,
    ) {
        let state = local.state;
        self.rest.end();
        self.follow_origin(moment, state, effects);
        if state.cache.is_emptying() {
            return self.collector.sweep(moment.time, true, local, effects);
        }
        let regions: Vec<RegionId> = self.peers.keys().copied().collect();
        for &region in &regions {
            while let Some(message) = self.pop_due(moment, region) {
                self.handle(moment, region, message, state, effects);
            }
        }
        self.update_as_of(state);
        self.forget_lost_changes(state);
        self.retire_regions(moment.wall, state, effects);
        self.give_up_regions(moment, state, effects);
        self.continue_staging(moment.time, state, effects);
        self.update_snapshots(moment.time, state, effects);
        self.continue_scan(moment.time, state, effects);
        self.send_status(moment, local, effects);
        self.update_backlogs(local);
        self.watch_for_stalls(moment.time, state);
        self.probe_streams(moment.time, effects);
        self.free_space(moment, local, effects);
        self.compare(moment, local);
        self.rest_if_idle(moment.time, local);
    }

    /// Collects garbage, and truncates the change logs.
    fn free_space(
        &mut self,
        moment: ReplicationContext,
        local: &LocalState<'_>,
        effects: &mut Vec<Effect>,
    ) {
        let regions = Regions {
            peers: &self.peers,
            given_up: &self.given_up,
            settings: &self.settings,
            timestamp_limit: self.timestamp_limit(moment),
        };
        let has_collected = self.collector.collect(moment, local, &regions, effects);
        if has_collected {
            // A region is given up for only one collection.
            self.given_up.clear();
        }

        let scan = local.state.scan.as_ref();
        let complete_scan = scan.filter(|it| it.cursor == ScanCursor::End);
        let readers = LogReaders {
            peers: &self.peers,
            settings: &self.settings,
            adoptable: complete_scan.map(|it| &it.target),
        };
        self.truncator
            .truncate_logs(moment.time, local.state, &readers, effects);
    }

    /// Handles the result of [`Effect::ReadExpired`].
    pub fn on_expired(
        &mut self,
        now: Time,
        page: ExpiredPage,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        self.collector
            .on_expired(now, page, &state.coverage, self.rules, effects);
    }

    /// The expired keys that can be deleted, if there may be any.
    pub fn sweepable(&self, now: Wall, local: &LocalState<'_>) -> Option<Sweepable> {
        garbage::sweepable(self.peers.is_empty(), now, local)
    }

    /// A command has been applied.
    pub fn on_reply(&mut self, reply: &Reply) {
        match reply {
            Reply::Repaired { .. } => self.on_repaired(),
            Reply::Ignored
            | Reply::Scanned {
                is_whole: false, ..
            } => self.on_merge_dropped(),
            Reply::Merged { .. }
            | Reply::Scanned { .. }
            | Reply::Written(_)
            | Reply::AllKeysChanged(_)
            | Reply::Done => {}
        }
    }

    /// Updates what is known about the link to each region.
    pub fn on_links(&mut self, mut link_to: impl FnMut(RegionId) -> LinkState) {
        for (region, peer) in &mut self.peers {
            peer.link = link_to(*region);
        }
    }

    /// The way to a region's leader is new: it is another node, or another connection. What was under way may be lost.
    pub(crate) fn on_new_path(&mut self, region: RegionId) {
        if let Some(peer) = self.peers.get_mut(&region) {
            peer.is_status_due = true;
            peer.stream.on_new_path();
        }
    }

    /// A proposed command was rejected.
    pub(crate) fn on_proposal_rejected(&mut self) {
        self.on_merge_dropped();
        self.given_up.clear();
        self.truncator.on_proposal_rejected();
        self.collector.on_proposal_rejected();
        // It may have been a repair, without which the comparison is incomplete.
        self.comparison = None;
    }

    /// The other regions.
    pub fn regions(&self) -> impl Iterator<Item = &RegionId> {
        self.peers.keys()
    }
}

/// A number that no other leader, and this one at no other time, is likely to come near.
fn unique_number(term: u64, now: Time) -> u64 {
    xxh3_64_with_seed(&now.0.to_le_bytes(), term)
}
