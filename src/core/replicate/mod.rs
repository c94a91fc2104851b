//! Replication between regions. The leader of a partition exchanges changes with the leaders of the same partition in
//! other regions. What it receives becomes a command in its own Raft log, so that all replicas of its region merge the
//! same changes in the same order.
//!
//! Every leader sends its version vector to the others ([`Status`]), again and again, so any message may be lost. A
//! status is also a subscription: when region B sends one to region A, it names the origins whose changes B wants from A.
//! A sends these changes without waiting for acknowledgements, up to a window.

mod absence;
mod anti_entropy;
mod catch_up;
mod garbage;
mod lag;
mod receive;
mod send;
mod truncate;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::compare::{Comparison, DigestRequest, DigestResponse};
use crate::expired::{ExpiredQuery, ExpiredValues};
use crate::state::{Command, PageQuery, ReplicationBatch, Rules, State, SweepProgress};
use crate::{
    Coverage, Dot, Duration, Origin, RegionId, Time, Timestamp, Token, VersionVector, Wall,
};

use garbage::{GarbageCollectionCandidate, Sweeps};
use send::SendWindow;
use truncate::KeptChanges;

pub use lag::Completeness;
pub(crate) use truncate::TRUNCATE_STEP;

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
    /// Unacknowledged pages to one region, for each origin. If a partition commits more often in a round trip, changes wait.
    pub pages_in_flight_max: usize,
    /// When a node has sent this many bytes of changes that are not acknowledged, each of its partitions sends one page at
    /// a time. After a long network outage, the send queue would otherwise overflow.
    pub send_window: usize,
    /// When a node is merging this many bytes of changes, further ones wait.
    pub merge_window: usize,
    /// The greatest size of a change log that is kept for regions that are behind, in bytes.
    pub log_bytes_max: u64,
    /// How long changes are kept for readers of the change feed, if the log does not become too large.
    pub changes_kept: Duration,
    /// How long the digest of another region with the same version vector must differ before the records are compared.
    /// If the version vectors differ, too, it takes 60 times as long.
    pub compare_every: Duration,
    /// The greatest allowed difference between clocks. A change that is more than half of it ahead of this region's
    /// clock waits until it no longer is.
    pub max_offset: Duration,
    /// The partition's number, and how many its keyspace has.
    pub place: (u16, u16),
    /// After an outage, fewer changes than these do not wait for their partition's turn.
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
            pages_in_flight_max: 128,
            send_window: 4 << 20,
            merge_window: 256 << 10,
            log_bytes_max: 64 << 20,
            changes_kept: Duration::ZERO,
            compare_every: Duration::from_secs(10),
            max_offset: Duration::from_millis(500),
            place: (0, 1),
            backlog_min: 64,
            garbage_bytes_max: None,
        }
    }
}

/// The clocks and the send window of the leader's node, at the time of a call.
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
    /// Whether many changes are on their way to other regions; see [`Settings::send_window`].
    pub is_send_window_full: bool,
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
}

/// What a leader reports to the leaders of other regions.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Status {
    /// The changes that the sender's region has.
    pub coverage: Coverage,
    /// Every later change of the sender's region gets a greater timestamp, like CockroachDB's closed timestamp.
    pub closed_timestamp: Timestamp,
    /// The root of the digest over all records.
    pub root: u128,
    /// The sender subscribes to changes of these origins.
    pub wants: Vec<Origin>,
    /// The median of the clocks of the sender's region.
    pub sent_at: Wall,
}

/// A message between the leaders of one partition in two regions.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum RegionMessage {
    /// The sender's state.
    Status(Status),
    /// Changes.
    Page(ReplicationBatch),
    /// The sender has truncated this change from its log, or cannot fit it into a message. If the receiver lacks it, it has to run
    /// anti-entropy.
    Truncated(Dot),
    /// A request of anti-entropy.
    DigestRequest(DigestRequest),
    /// The answer to a [`RegionMessage::DigestRequest`].
    DigestResponse(DigestResponse),
    /// Asks when the receiver's clients last used some keys that the sender may evict. Since cluster version 7.
    IdleRequest {
        /// The sender's number for the request.
        id: u64,
        /// The tokens, in the order in which the sender has read them.
        tokens: Vec<Token>,
    },
    /// The answer to a [`RegionMessage::IdleRequest`]. Since cluster version 7.
    IdleResponse {
        /// The receiver's number for the request.
        id: u64,
        /// For each token, the milliseconds since its last use. `u32::MAX` if none is known.
        idle_ms: Vec<u32>,
    },
}

/// Something that the leader's node has to do.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect {
    /// Send a message to the leader in another region. It may be lost.
    Send(RegionId, RegionMessage),
    /// Read a page from the store for that region, and pass it to [`Replicator::on_page`].
    ReadPage(RegionId, PageQuery),
    /// Answer a request of that region from the store.
    ReadAnswer(RegionId, DigestRequest),
    /// Answer a request from the store, and pass the answer to [`Replicator::on_own_answer`].
    ReadOwn(DigestRequest),
    /// Search the store for expired values, and pass them to [`Replicator::on_expired`].
    ReadExpired(ExpiredQuery),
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
    /// The delay of the last status, if both clocks are right.
    delay: Duration,
    /// All changes that the region had made by this time have been applied here.
    as_of: Wall,
    /// When it is this partition's [turn](catch_up) after the last outage.
    catch_up_at: Time,
    /// The changes in flight to this region, by origin.
    windows: BTreeMap<Origin, SendWindow>,
    /// Messages with timestamps too far ahead of this region's clock, and those behind them, except statuses. Each with
    /// its latest timestamp, in microseconds.
    early: VecDeque<(u64, RegionMessage)>,
    /// When a message was last refused because its timestamps were even further ahead, and the latest one, in microseconds.
    refused: Option<(Time, u64)>,
    /// When the region last sent a request for anti-entropy.
    requested_at: Option<Time>,
    /// When the digests were last equal, the region was last unreachable, or anti-entropy with it last ran.
    agreed_at: Time,
}

impl Peer {
    /// The last change of an origin that the region is known to have.
    fn applied(&self, origin: Origin) -> u64 {
        let status = self.status.as_ref();
        status.map_or(0, |status| status.coverage.applied.get(origin))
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
    /// For each origin, the last change that this leader has proposed to merge, and when it did.
    proposed: BTreeMap<Origin, (u64, Time)>,
    /// Up to where this leader has proposed to truncate the change logs.
    truncated: VersionVector,
    /// The last change in each log when no truncation of it was under way.
    log_ends: BTreeMap<Origin, u64>,
    kept: KeptChanges,
    last_status: Option<Status>,
    status_at: Time,
    /// The changes that the other regions had when this leader first heard of them.
    first_seen: VersionVector,
    candidate: Option<GarbageCollectionCandidate>,
    comparison: Option<Comparison>,
    expired: ExpiredValues,
    sweeps: Sweeps,
    /// Removed regions for which this leader has proposed a new incarnation.
    retired: BTreeSet<RegionId>,
    /// The regions that this leader has given up, each with the incarnation that ended its old one.
    given_up: BTreeMap<RegionId, u32>,
    /// The partition's origin at the last call of [`Replicator::on_state`].
    origin: Option<Origin>,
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
            ..Peer::default()
        };
        Self {
            region,
            term,
            began_at: now,
            rules,
            settings,
            peers: others.into_iter().map(|other| (other, peer())).collect(),
            proposed: BTreeMap::new(),
            truncated: VersionVector::default(),
            log_ends: BTreeMap::new(),
            kept: KeptChanges::default(),
            last_status: None,
            status_at: Time(0),
            first_seen: VersionVector::default(),
            candidate: None,
            comparison: None,
            expired: ExpiredValues::default(),
            sweeps: Sweeps::default(),
            retired: BTreeSet::new(),
            given_up: BTreeMap::new(),
            origin: None,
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
        self.follow_origin(moment, state, effects);
        if state.cache.is_emptying() {
            return self.sweep(moment.time, true, local, effects);
        }
        let regions: Vec<RegionId> = self.peers.keys().copied().collect();
        for &region in &regions {
            while let Some(message) = self.pop_due(moment, region) {
                self.handle(moment, region, message, state, effects);
            }
        }
        self.update_as_of(state);
        self.retire_regions(moment.wall, state, effects);
        self.give_up_regions(moment, state, effects);
        self.send_status(moment, local, effects);
        for region in regions {
            self.send_changes(moment, region, state, effects);
        }
        self.collect(moment, local, effects);
        self.truncate_logs(moment.time, state, effects);
        self.compare(moment.time, local, effects);
    }

    /// A proposed command was rejected.
    pub(crate) fn on_proposal_rejected(&mut self) {
        self.proposed.clear();
        self.given_up.clear();
        self.truncated = VersionVector::default();
        self.sweeps.unapplied = 0;
        self.expired = ExpiredValues::default();
        // It may have been a repair, without which the comparison is incomplete.
        self.comparison = None;
    }

    /// The other regions.
    pub fn regions(&self) -> impl Iterator<Item = &RegionId> {
        self.peers.keys()
    }
}
