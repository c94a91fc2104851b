//! Replication between regions. The leader of a partition exchanges changes with the leaders of the same partition in
//! other regions. What it receives becomes a command in its own Raft log, so that all replicas of its region merge the
//! same changes in the same order.
//!
//! Every leader sends its version vector to the others ([`Status`]), again and again, so any message may be lost. A
//! status is also a subscription: when region B sends one to region A, it names the origins whose changes B wants from A.
//! A sends these changes without waiting for acknowledgements, up to a window.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::compare::{Comparison, DigestData, DigestRequest, DigestResponse};
use crate::evaluation::COMMAND_MICROS_MAX;
use crate::expired::{ExpiredPage, ExpiredQuery, ExpiredValues};
use crate::state::{
    ChangePage, Command, PageQuery, Rules, SWEEP_BUDGET, State, SweepProgress, Sweepable,
};
use crate::{
    Coverage, Dot, Duration, Feature, Origin, RegionId, Time, Timestamp, VersionVector, Wall,
};

/// The changes that every region has are trimmed from a change log when there are more than this, or when the log is
/// larger than [`TRIM_BYTES`].
const TRIM_CHANGES: u64 = 4_096;
/// See [`TRIM_CHANGES`].
const TRIM_BYTES: u64 = 1 << 20;
/// The most changes that one command trims, so that clients' writes need not wait long.
pub(crate) const TRIM_STEP: u64 = 1_024;
/// Nor does it trim more than about so many bytes.
const TRIM_STEP_BYTES: u64 = 4 << 20;
/// The most sweeps, and the most trims of one log, that are proposed and not applied.
const STEPS_MAX: usize = 64;
/// Between two sweeps, unless the first has left garbage that is due.
const SWEEP_EVERY: Duration = Duration::from_millis(50);
/// Between two collections of garbage, in microseconds.
const COLLECT_EVERY: u64 = 1_000_000;
/// If garbage is not collected after this time, at least the space of expired values is freed.
const GARBAGE_OVERDUE: Duration = Duration::from_secs(5);
/// The size of the first page, in bytes. Each further one is as large as all that are in flight, as in TCP's slow start.
const FIRST_PAGE: usize = 16 << 10;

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
        }
    }
}

/// What the leader's node knows at present.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Moment {
    /// For timeouts.
    pub time: Time,
    /// The time that this region goes by.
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
pub struct Local<'a> {
    /// The applied state.
    pub state: &'a State,
    /// The root of the digest over all records.
    pub root: u128,
    /// When the first record can be garbage-collected. `None` if none can.
    pub garbage_at: Option<Wall>,
    /// See [`StateMachine::first_deadline`](crate::StateMachine::first_deadline).
    pub first_deadline: Option<Wall>,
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
    Page(ChangePage),
    /// The sender has trimmed this change from its log, or cannot fit it into a message. If the receiver lacks it, it has
    /// to run anti-entropy.
    Trimmed(Dot),
    /// A request of anti-entropy.
    DigestRequest(DigestRequest),
    /// Its answer.
    DigestResponse(DigestResponse),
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
    /// Propose a command. If it gets lost, it is proposed again.
    Propose(Command),
}

/// Whether a region has all data that it should have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Completeness {
    /// It has.
    Complete,
    /// This leader must first hear from other regions. Clients wait for that.
    Unknown,
    /// Other regions have data that this one never had, because it is new or has lost its disks. Its clients would not find keys that
    /// exist.
    Missing,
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
    /// The changes in flight to this region, by origin.
    windows: BTreeMap<Origin, SendWindow>,
    /// Messages with timestamps too far ahead of this region's clock, and those behind them, except statuses. Each with
    /// its latest timestamp, in microseconds.
    early: VecDeque<(u64, RegionMessage)>,
    /// When a message was last refused because its timestamps were even further ahead, and the latest one, in microseconds.
    refused: Option<(Time, u64)>,
    /// When it last sent a request for anti-entropy.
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

#[derive(Debug, Default)]
struct SendWindow {
    /// Changes up to this one have been sent.
    upto: u64,
    /// The last change and the size of each unacknowledged page.
    pages: Vec<(u64, usize)>,
    /// A page is being read.
    is_reading: bool,
    /// When a page was last acknowledged.
    progress_at: Time,
}

impl SendWindow {
    /// The size of the unacknowledged pages.
    fn bytes(&self) -> usize {
        self.pages.iter().map(|(_, bytes)| bytes).sum()
    }
}

/// The first of the two steps of a garbage collection; see `state/collect.rs`.
#[derive(Debug)]
struct GarbageCollectionCandidate {
    /// Every region has these changes.
    all_have: VersionVector,
    /// When this was known.
    at: Timestamp,
    /// At least one region had these changes.
    any_has: VersionVector,
    incarnations: BTreeMap<RegionId, u32>,
}

/// Paces [`Command::Sweep`]. While garbage is left, the next sweep follows when the last is applied. More follow in proportion to what
/// is written meanwhile, so that garbage goes as fast as it comes, and takes about half of the writer's time at most.
#[derive(Debug, Default)]
struct Sweeps {
    /// Proposed, but not applied.
    unapplied: usize,
    proposed_at: Time,
    /// The progress at the last look.
    seen: Option<SweepProgress>,
    /// What was written while garbage was left, and has led to no sweep yet.
    owed: usize,
}

impl Sweeps {
    /// How many sweeps to propose now.
    fn next(&mut self, now: Time, is_due: bool, progress: SweepProgress) -> usize {
        let seen = self.seen.replace(progress).unwrap_or(progress);
        let applied = progress.sweeps.saturating_sub(seen.sweeps);
        self.unapplied = self.unapplied.saturating_sub(applied);
        self.owed += progress.written.saturating_sub(seen.written);
        if !is_due || !progress.is_behind {
            self.owed = 0;
        }
        let is_paused = !progress.is_behind && now.since(self.proposed_at) < SWEEP_EVERY;
        let first = usize::from(is_due && !is_paused && self.unapplied == 0);
        let count = (first + self.owed / SWEEP_BUDGET).min(STEPS_MAX - self.unapplied);
        self.owed %= SWEEP_BUDGET;
        self.unapplied += count;
        if count > 0 {
            self.proposed_at = now;
        }
        count
    }
}

/// Remembers which changes there were at earlier times, to trim only what is older than [`Settings::changes_kept`].
#[derive(Debug, Default)]
struct KeptChanges(VecDeque<(Time, VersionVector)>);

impl KeptChanges {
    /// A change is kept this much longer at most, as a part of the time that it should be.
    const SAMPLES: u32 = 16;

    /// Notes what there is now. Returns what there was at the end of the time for which changes are kept.
    fn update(&mut self, now: Time, kept: Duration, applied: &VersionVector) -> VersionVector {
        if kept.is_zero() {
            return applied.clone();
        }
        let is_due = |(at, _): &(Time, _)| now.since(*at) >= kept / Self::SAMPLES;
        if self.0.back().is_none_or(is_due) {
            self.0.push_back((now, applied.clone()));
        }
        while self.0.get(1).is_some_and(|(at, _)| now.since(*at) >= kept) {
            self.0.pop_front();
        }
        let first = self.0.front().filter(|(at, _)| now.since(*at) >= kept);
        first.map_or_else(VersionVector::default, |(_, had)| had.clone())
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
    /// Up to where this leader has proposed to trim the change logs.
    trimmed: VersionVector,
    /// The last change in each log when no trim of it was under way.
    untrimmed: BTreeMap<Origin, u64>,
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
}

impl Replicator {
    /// Creates it for a leader that was elected in `term`. `others` are the other regions that hold the keyspace.
    pub fn new(
        now: Time,
        region: RegionId,
        term: u64,
        others: impl IntoIterator<Item = RegionId>,
        rules: Rules,
        settings: Settings,
    ) -> Self {
        Self {
            region,
            term,
            began_at: now,
            rules,
            settings,
            peers: others
                .into_iter()
                .map(|other| {
                    let peer = Peer {
                        heard_at: now,
                        agreed_at: now,
                        ..Peer::default()
                    };
                    (other, peer)
                })
                .collect(),
            proposed: BTreeMap::new(),
            trimmed: VersionVector::default(),
            untrimmed: BTreeMap::new(),
            kept: KeptChanges::default(),
            last_status: None,
            status_at: Time(0),
            first_seen: VersionVector::default(),
            candidate: None,
            comparison: None,
            expired: ExpiredValues::default(),
            sweeps: Sweeps::default(),
            retired: BTreeSet::new(),
        }
    }

    /// The leader's term.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Call it when time has passed, or the state has changed.
    pub fn on_state(&mut self, moment: Moment, local: &Local<'_>, effects: &mut Vec<Effect>) {
        let state = local.state;
        let regions: Vec<RegionId> = self.peers.keys().copied().collect();
        for &region in &regions {
            while let Some(message) = self.pop_due(moment, region) {
                self.handle(moment, region, message, state, effects);
            }
        }
        self.update_as_of(state);
        self.retire_regions(moment.wall, state, effects);
        self.send_status(moment, local, effects);
        for region in regions {
            self.send_changes(moment, region, state, effects);
        }
        self.collect(moment, local, effects);
        self.trim(moment.time, state, effects);
        self.compare(moment.time, local, effects);
    }

    /// Handles a message from the leader of another region.
    pub fn on_message(
        &mut self,
        present: Moment,
        from: RegionId,
        message: RegionMessage,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let limit = self.timestamp_limit(present);
        let too_far = limit.saturating_add(micros(self.settings.max_offset));
        // The sender may also relay the changes of all other regions.
        let early_max = self.settings.pages_in_flight_max * (self.peers.len() + 1);
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        peer.heard_at = present.time;
        let latest = latest_timestamp(&message);
        if latest > too_far {
            // The clocks there are or were wrong. The sender repeats pages, and a new comparison begins later.
            peer.refused = Some((present.time, latest));
            let is_answer = matches!(message, RegionMessage::DigestResponse(_));
            self.comparison
                .take_if(|comparison| is_answer && comparison.peer() == from);
        } else if matches!(message, RegionMessage::Status(_))
            || (latest <= limit && peer.early.is_empty())
        {
            self.handle(present, from, message, state, effects);
        } else if peer.early.len() < early_max {
            peer.early.push_back((latest, message));
        }
    }

    fn handle(
        &mut self,
        present: Moment,
        from: RegionId,
        message: RegionMessage,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let now = present.time;
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        match message {
            RegionMessage::Status(mut status) => {
                let has_more = |own: &Origin| {
                    status.coverage.applied.get(*own) > state.coverage.applied.get(*own)
                };
                // This region has lost some of its own changes, although it has applied the whole log. It must not use
                // their numbers again.
                if state.last_applied.term == self.term
                    && state.origin.as_ref().is_some_and(has_more)
                {
                    let origin = state.coverage.new_origin(self.region, present.wall);
                    effects.push(Effect::Propose(Command::StartIncarnation { origin }));
                }
                if !state.coverage.knows_incarnations_of(&status.coverage) {
                    let incarnations = status.coverage.incarnations.clone();
                    effects.push(Effect::Propose(Command::Incarnations(incarnations)));
                }
                for (origin, window) in &mut peer.windows {
                    let applied = status.coverage.applied.get(*origin);
                    let before = window.pages.len();
                    window.pages.retain(|(upto, _)| *upto > applied);
                    if window.pages.len() < before {
                        window.progress_at = now;
                    }
                }
                if peer.status.is_none() {
                    self.first_seen.join(&status.coverage.applied);
                }
                peer.delay = Duration::from_micros(present.wall.0.saturating_sub(status.sent_at.0));
                // It was sent before now, whatever the clocks there show.
                status.sent_at = status.sent_at.min(present.wall);
                peer.status = Some(status);
                self.update_as_of(state);
                self.send_changes(present, from, state, effects);
            }
            RegionMessage::Page(page) => self.propose_page(now, page, state, effects),
            RegionMessage::Trimmed(next) if state.coverage.applied.covers(next) => {}
            RegionMessage::Trimmed(_) => self.begin_comparison(now, from, effects),
            RegionMessage::DigestRequest(request) => {
                peer.requested_at = Some(now);
                effects.push(Effect::ReadAnswer(from, request));
            }
            RegionMessage::DigestResponse(answer) => {
                if let Some(comparison) = &mut self.comparison
                    && comparison.peer() == from
                {
                    comparison.on_answer(now, answer, effects);
                    self.end_comparison();
                }
            }
        }
    }

    /// Handles the result of [`Effect::ReadPage`]; `None` if the next change was trimmed, or does not fit into a
    /// message.
    pub fn on_page(
        &mut self,
        moment: Moment,
        to: RegionId,
        query: PageQuery,
        page: Option<ChangePage>,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let Some(window) = self
            .peers
            .get_mut(&to)
            .and_then(|peer| peer.windows.get_mut(&query.origin))
        else {
            return;
        };
        window.is_reading = false;
        match page {
            Some(page) if page.upto > query.after => {
                window.upto = page.upto;
                window.pages.push((page.upto, page.size()));
                effects.push(Effect::Send(to, RegionMessage::Page(page)));
                self.send_changes(moment, to, state, effects);
            }
            Some(_) => {}
            None => {
                let next = Dot {
                    origin: query.origin,
                    number: query.after + 1,
                };
                effects.push(Effect::Send(to, RegionMessage::Trimmed(next)));
            }
        }
    }

    /// Handles the result of [`Effect::ReadOwn`].
    pub fn on_own_answer(&mut self, now: Time, answer: DigestResponse, effects: &mut Vec<Effect>) {
        if let Some(comparison) = &mut self.comparison {
            comparison.on_own_answer(now, answer, effects);
            self.end_comparison();
        }
    }

    /// Handles the result of [`Effect::ReadExpired`].
    pub fn on_expired(
        &mut self,
        now: Time,
        page: ExpiredPage,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let own = (&state.coverage, self.rules);
        self.expired.on_page(now, page, own, effects);
    }

    /// A [`Command::Repair`] has been applied.
    pub fn on_repaired(&mut self) {
        if let Some(comparison) = &mut self.comparison {
            comparison.on_repaired();
        }
    }

    /// A page was dropped before it was proposed, or could not be merged. It may come again.
    pub fn on_merge_dropped(&mut self) {
        self.proposed.clear();
    }

    /// A proposed command was rejected.
    pub fn on_proposal_rejected(&mut self) {
        self.proposed.clear();
        self.trimmed = VersionVector::default();
        self.sweeps.unapplied = 0;
        self.expired = ExpiredValues::default();
        // It may have been a repair, without which the comparison is incomplete.
        self.comparison = None;
    }

    /// How many bytes of changes are on their way to other regions.
    pub fn unacknowledged(&self) -> usize {
        let windows = self.peers.values().flat_map(|peer| peer.windows.values());
        windows.map(SendWindow::bytes).sum()
    }

    /// The other regions.
    pub fn regions(&self) -> impl Iterator<Item = &RegionId> {
        self.peers.keys()
    }

    /// The last status of a region.
    pub fn status(&self, region: RegionId) -> Option<&Status> {
        self.peers.get(&region)?.status.as_ref()
    }

    /// Whether a region is reachable, or this leader is too new to know.
    pub fn may_be_reachable(&self, now: Time, region: RegionId) -> bool {
        let peer = self.peers.get(&region);
        peer.is_some_and(|peer| now.since(peer.heard_at) < self.settings.silence_max)
    }

    /// Whether a region is reachable.
    pub fn is_reachable(&self, now: Time, region: RegionId) -> bool {
        self.may_be_reachable(now, region) && self.status(region).is_some()
    }

    /// The replication lag behind another region: the delay of its last status, or the time since this region last had
    /// everything. `None` while this leader is too new to know.
    ///
    /// If this leader has never heard of the region, the lag counts from `last_change`, the last change of it that is here.
    pub fn lag(&self, moment: Moment, region: RegionId, last_change: Wall) -> Option<Duration> {
        let peer = self.peers.get(&region)?;
        if peer.as_of.0 == 0 {
            let since_start = moment.time.since(self.began_at);
            let since_change = moment.wall.0.saturating_sub(last_change.0);
            let is_known = last_change.0 > 0 && peer.status.is_none();
            let lag = if is_known {
                since_start.max(Duration::from_micros(since_change))
            } else {
                since_start
            };
            return (since_start >= self.settings.silence_max).then_some(lag);
        }
        let is_current = peer
            .status
            .as_ref()
            .is_some_and(|status| status.sent_at <= peer.as_of);
        if is_current && self.is_reachable(moment.time, region) {
            return Some(peer.delay);
        }
        Some(Duration::from_micros(
            moment.wall.0.saturating_sub(peer.as_of.0),
        ))
    }

    /// The regions whose changes are refused until their timestamps are no longer far ahead, and for how many milliseconds.
    pub fn refused(&self, now: Time, wall: Wall) -> impl Iterator<Item = (RegionId, i64)> {
        let peers = self.peers.iter();
        peers.filter_map(move |(region, peer)| {
            // The sender repeats them every few seconds.
            let (at, latest) = peer.refused?;
            let left = latest.saturating_sub(wall.0) / 1_000;
            let is_current = now.since(at) < self.settings.silence_max && left > 0;
            is_current.then(|| (*region, i64::try_from(left).unwrap_or(i64::MAX)))
        })
    }

    /// All changes that a region had made by this time have been applied here.
    pub fn as_of(&self, region: RegionId) -> Wall {
        self.peers.get(&region).map_or(Wall(0), |peer| peer.as_of)
    }

    /// The Redis keys that can be deleted, if there may be any: all regions have everything that any of them wrote before their
    /// deadlines, so none has given such a key more time. A region may apply a command long after it has evaluated it.
    pub fn sweepable(&self, now: Wall, local: &Local<'_>) -> Option<Sweepable> {
        let coverage = &local.state.coverage;
        let (until, stable) = if self.peers.is_empty() {
            (now.0, &coverage.applied)
        } else {
            let collected_at = coverage.collected_at.micros;
            (
                collected_at.saturating_sub(COMMAND_MICROS_MAX),
                &coverage.collected,
            )
        };
        let deadlines = local.first_deadline?..=Wall(until).min(now);
        (!deadlines.is_empty()).then(|| Sweepable {
            deadlines,
            stable: stable.clone(),
        })
    }

    /// Whether all other regions have all changes that this one has made.
    pub fn has_handed_over(&self, state: &State) -> bool {
        let own = state.coverage.applied.iter();
        let mut own = own.filter(|dot| dot.origin.region == self.region);
        own.all(|dot| {
            let mut peers = self.peers.values();
            peers.all(|peer| peer.applied(dot.origin) >= dot.number)
        })
    }

    /// Whether this region has all changes that the others had when this leader began.
    pub fn has_caught_up(&self, state: &State) -> bool {
        self.peers.values().all(|peer| peer.status.is_some())
            && state.coverage.applied.includes(&self.first_seen)
    }

    /// Whether a new region has all data that it should have. One that `is_joining` must have heard from another region. `may_answer`
    /// says whether a region that this leader has not heard yet is probably there.
    pub fn completeness(
        &self,
        now: Time,
        is_joining: bool,
        state: &State,
        may_answer: impl Fn(RegionId) -> bool,
    ) -> Completeness {
        let is_silent = |(region, peer): (&RegionId, &Peer)| {
            peer.status.is_none() && self.may_be_reachable(now, *region) && may_answer(*region)
        };
        let mut statuses = self.peers.values().map(|peer| &peer.status);
        let hears_nobody = !self.peers.is_empty() && statuses.all(Option::is_none);
        if !state.coverage.applied.includes(&self.first_seen) {
            Completeness::Missing
        } else if is_joining && hears_nobody || self.peers.iter().any(is_silent) {
            Completeness::Unknown
        } else {
            Completeness::Complete
        }
    }

    /// Another region has a new leader. It waits for a status, and has perhaps not got what was sent to the last one.
    pub fn on_new_leader(&mut self, region: RegionId) {
        self.status_at = Time(0);
        let peer = self.peers.get_mut(&region).into_iter();
        for window in peer.flat_map(|peer| peer.windows.values_mut()) {
            window.pages.clear();
        }
    }

    /// The region that anti-entropy is comparing with.
    pub fn comparing_with(&self) -> Option<RegionId> {
        self.comparison.as_ref().map(Comparison::peer)
    }

    fn update_as_of(&mut self, state: &State) {
        for (region, peer) in &mut self.peers {
            let Some(status) = &peer.status else { continue };
            let mut own = status
                .coverage
                .applied
                .iter()
                .filter(|dot| dot.origin.region == *region);
            if status.sent_at > peer.as_of && own.all(|dot| state.coverage.applied.covers(dot)) {
                peer.as_of = status.sent_at;
            }
        }
    }

    /// The latest timestamp that is accepted from other regions now, in microseconds.
    fn timestamp_limit(&self, moment: Moment) -> u64 {
        let half = micros(self.settings.max_offset / 2);
        moment.wall.0.saturating_add(half)
    }

    /// The next message of a region that no longer has to wait for this region's clock.
    fn pop_due(&mut self, moment: Moment, region: RegionId) -> Option<RegionMessage> {
        let limit = self.timestamp_limit(moment);
        let early = &mut self.peers.get_mut(&region)?.early;
        let latest = early.front()?.0;
        if latest > limit.saturating_add(micros(self.settings.max_offset)) {
            // This region's clock was set back since. The sender repeats the pages.
            early.clear();
        }
        if latest > limit {
            return None;
        }
        early.pop_front().map(|(_, message)| message)
    }

    fn send_status(&mut self, moment: Moment, local: &Local<'_>, effects: &mut Vec<Effect>) {
        let state = local.state;
        let (median, now) = (moment.median, moment.time);
        let last = self.last_status.as_ref();
        let has_changed = last.is_none_or(|last| {
            last.closed_timestamp != state.closed_timestamp
                || last.root != local.root
                || last.coverage != state.coverage
        });
        // Acknowledge merged changes at once, so that the sender's window moves on.
        let has_merged = last.is_none_or(|last| {
            let mut changes = state.coverage.applied.iter();
            changes
                .any(|dot| dot.origin.region != self.region && !last.coverage.applied.covers(dot))
        });
        // All partitions send their idle status at the same times, so that they share messages.
        let Settings {
            status_every,
            idle_status_every,
            ..
        } = self.settings;
        let is_over = |interval| now >= self.status_at.next_multiple_of(interval);
        let is_due =
            is_over(idle_status_every) || (has_changed && (has_merged || is_over(status_every)));
        // A new leader may lack acknowledged writes until it has applied an entry of its own term.
        if !is_due || state.last_applied.term != self.term {
            return;
        }
        self.status_at = now;
        let mut status = Status {
            coverage: state.coverage.clone(),
            closed_timestamp: state.closed_timestamp,
            root: local.root,
            wants: Vec::new(),
            sent_at: median,
        };
        for region in self.peers.keys().copied().collect::<Vec<_>>() {
            status.wants = self.wants_from(now, region, state);
            let message = RegionMessage::Status(status.clone());
            effects.push(Effect::Send(region, message));
        }
        self.last_status = Some(status);
    }

    /// The origins whose changes this region requests from another. Each origin's changes come from its own region, or,
    /// if that is unreachable, from the region that has most of them.
    fn wants_from(&self, now: Time, region: RegionId, state: &State) -> Vec<Origin> {
        let mut origins = state.coverage.applied.clone();
        for peer in self.peers.values().filter_map(|peer| peer.status.as_ref()) {
            origins.join(&peer.coverage.applied);
        }
        let source = |origin: Origin| {
            let is_current = state
                .coverage
                .incarnations
                .get(&origin.region)
                .is_none_or(|current| *current <= origin.incarnation);
            if is_current && self.is_reachable(now, origin.region) {
                return Some(origin.region);
            }
            let peers = self.peers.iter();
            let reachable = peers.filter(|(region, _)| self.is_reachable(now, **region));
            let best = reachable.max_by_key(|(_, peer)| peer.applied(origin));
            best.map(|(region, _)| *region)
        };
        let wanted = origins
            .iter()
            .map(|dot| dot.origin)
            .filter(|origin| state.origin != Some(*origin) && source(*origin) == Some(region));
        wanted.collect()
    }

    /// Reads the next page for another region from the change log, if its window is open.
    fn send_changes(
        &mut self,
        moment: Moment,
        to: RegionId,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let Some(peer) = self.peers.get_mut(&to) else {
            return;
        };
        let Some(status) = &peer.status else { return };
        let pages_max = if moment.is_send_window_full {
            1
        } else {
            self.settings.pages_in_flight_max
        };
        let now = moment.time;
        if now.since(peer.heard_at) >= self.settings.silence_max {
            // The region is unreachable. It will say what it has when it returns.
            peer.windows.clear();
            return;
        }
        // This region's own changes are also sent to a region that has never heard of them.
        let is_unknown =
            |own: &Origin| !status.wants.contains(own) && status.coverage.applied.get(*own) == 0;
        let unknown = state.origin.filter(is_unknown);
        for origin in status.wants.iter().copied().chain(unknown) {
            let applied = status.coverage.applied.get(origin);
            let last = state.coverage.applied.get(origin);
            let window = peer.windows.entry(origin).or_default();
            // Without an acknowledgement for a while, the pages were lost.
            let is_lost = !window.pages.is_empty()
                && now.since(window.progress_at) > self.settings.silence_max / 2;
            if window.upto < applied || is_lost {
                window.pages.clear();
            }
            if window.pages.is_empty() {
                // The region may have fewer changes than before, if it was recovered.
                window.upto = applied;
                window.progress_at = now;
            }
            if last > window.upto && !window.is_reading && window.pages.len() < pages_max {
                window.is_reading = true;
                let query = PageQuery {
                    origin,
                    after: window.upto,
                    bytes_max: window
                        .bytes()
                        .max(FIRST_PAGE)
                        .min(self.settings.page_bytes_max),
                };
                effects.push(Effect::ReadPage(to, query));
            }
        }
    }

    /// Proposes a page, unless it would leave a gap or is already proposed.
    fn propose_page(
        &mut self,
        now: Time,
        page: ChangePage,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let origin = page.origin;
        let applied = state.coverage.applied.get(origin);
        // A proposal that is not applied after a while was lost or ignored.
        let proposed = self
            .proposed
            .get(&origin)
            .filter(|(_, at)| now.since(*at) <= self.settings.silence_max / 2);
        let known = proposed.map_or(applied, |(upto, _)| applied.max(*upto));
        if page.after > known || page.upto <= known {
            return;
        }
        self.proposed.insert(origin, (page.upto, now));
        effects.push(Effect::Propose(Command::Merge {
            page,
            rules: self.rules,
        }));
    }

    /// A region that no longer holds the partition gets a new incarnation, in which it makes no changes. Once all regions
    /// know it, they ignore late messages of the old one.
    fn retire_regions(&mut self, wall: Wall, state: &State, effects: &mut Vec<Effect>) {
        let coverage = &state.coverage;
        for (&region, &incarnation) in &coverage.incarnations {
            let old = Origin {
                region,
                incarnation,
            };
            let is_removed = region != self.region && !self.peers.contains_key(&region);
            if is_removed && coverage.applied.get(old) > 0 && self.retired.insert(region) {
                let next = coverage.new_origin(region, wall).incarnation;
                let incarnations = BTreeMap::from([(region, next)]);
                effects.push(Effect::Propose(Command::Incarnations(incarnations)));
            }
        }
    }

    /// Collects garbage in two steps, if there is any; see `state/collect.rs`.
    fn collect(&mut self, moment: Moment, local: &Local<'_>, effects: &mut Vec<Effect>) {
        let own = &local.state.coverage;
        let garbage_at = local.garbage_at.unwrap_or(Wall(u64::MAX));
        let is_due = garbage_at.0 <= own.collected_at.micros;
        let sweeps = self.sweeps.next(moment.time, is_due, local.sweeps);
        effects.extend(std::iter::repeat_n(Effect::Propose(Command::Sweep), sweeps));
        // Expired keys wait for a collection, too.
        let deadline = local.first_deadline.unwrap_or(Wall(u64::MAX));
        let due_at = garbage_at
            .0
            .min(deadline.0.saturating_add(COMMAND_MICROS_MAX));
        if due_at == u64::MAX {
            return;
        }
        let is_garbage = |at: Timestamp| due_at <= at.micros;
        let is_overdue = moment.wall.0.saturating_sub(garbage_at.0) > micros(GARBAGE_OVERDUE);
        if is_due {
            self.expired = ExpiredValues::default();
        } else if is_overdue && Feature::ExpiryWithoutAllRegions.is_in(local.state.level) {
            // A region that is away holds up the collection.
            let reachable = self
                .peers
                .values()
                .filter(|peer| moment.time.since(peer.heard_at) < self.settings.silence_max);
            let clocks = reachable.filter_map(|peer| Some(peer.status.as_ref()?.sent_at));
            let regions = self.peers.len() + 1;
            self.expired.look(moment, clocks, regions, effects);
        }
        let (mut all_have, mut any_has) = (own.applied.clone(), own.applied.clone());
        // A time that every region has reached, so that a wrong clock expires no values. No change in `all_have` is later.
        let mut at = moment.clock;
        for peer in self.peers.values() {
            // Collect nothing until every region knows the same incarnations.
            let status = peer
                .status
                .as_ref()
                .filter(|status| status.coverage.knows_incarnations_of(own));
            let Some(status) = status else { return };
            let coverage = &status.coverage;
            let sent_at = Timestamp {
                micros: status.sent_at.0,
                logical: 0,
            };
            at = at.min(sent_at.max(status.closed_timestamp));
            all_have = all_have.meet(&coverage.applied);
            any_has.join(&coverage.applied);
            // Adopt the collection of another region, unless its clock is ahead: values would expire too early.
            if is_garbage(coverage.collected_at)
                && coverage.collected_at > own.collected_at
                && coverage.collected_at.micros <= self.timestamp_limit(moment)
            {
                let (collected, at) = (coverage.collected.clone(), coverage.collected_at);
                effects.push(Effect::Propose(Command::Collect { collected, at }));
                return;
            }
        }
        match self.candidate.take() {
            // Start again after a recovery: some changes in `any_has` may be lost, so that no region ever gets them.
            Some(candidate) if candidate.incarnations == own.incarnations => {
                if all_have.includes(&candidate.any_has) {
                    let (collected, at) = (candidate.all_have, candidate.at);
                    effects.push(Effect::Propose(Command::Collect { collected, at }));
                } else {
                    self.candidate = Some(candidate);
                }
            }
            // Not for every delete, because each step is a command.
            Some(_) | None
                if is_garbage(at) && at.micros > own.collected_at.micros + COLLECT_EVERY =>
            {
                self.candidate = Some(GarbageCollectionCandidate {
                    all_have,
                    at,
                    any_has,
                    incarnations: own.incarnations.clone(),
                });
            }
            Some(_) | None => {}
        }
    }

    /// Trims the changes that all regions have received. If a change log is too large, trims more.
    fn trim(&mut self, now: Time, state: &State, effects: &mut Vec<Effect>) {
        // A region that runs anti-entropy will need the changes that follow.
        let is_comparing = |peer: &Peer| {
            let requested_at = peer.requested_at;
            requested_at.is_some_and(|asked| now.since(asked) < self.settings.silence_max)
        };
        let is_any_comparing = self.peers.values().any(is_comparing);
        let bytes_max = self.settings.log_bytes_max * if is_any_comparing { 2 } else { 1 };
        let kept = self.settings.changes_kept;
        let outdated = self.kept.update(now, kept, &state.coverage.applied);
        for (&origin, log) in &state.logs {
            if self.trimmed.get(origin) > log.start {
                // The last step is not applied yet.
                continue;
            }
            let applied = state.coverage.applied.get(origin);
            let before = self.untrimmed.insert(origin, applied).unwrap_or(applied);
            let peers = self.peers.values().map(|peer| peer.applied(origin));
            let all_have = peers.fold(applied, u64::min);
            let is_replaced = self
                .comparison
                .as_ref()
                .is_some_and(|comparison| comparison.replaces_log(origin, applied));
            let upto = if is_replaced {
                applied
            } else if log.bytes > bytes_max {
                all_have.max(log.start.midpoint(applied))
            } else {
                all_have.min(outdated.get(origin))
            };
            let count = upto.saturating_sub(log.start);
            // Not for every change, because trimming is a command, too.
            let is_worth_it =
                count > TRIM_CHANGES || log.bytes > TRIM_BYTES || is_replaced && count > TRIM_STEP;
            if count == 0 || !is_worth_it {
                continue;
            }
            let change_bytes = log.bytes / applied.saturating_sub(log.start).max(1);
            let step = (TRIM_STEP_BYTES / change_bytes.max(1)).clamp(1, TRIM_STEP);
            // One step more than it takes to trim what has come since the last steps.
            let steps = (applied.saturating_sub(before) / step + 1).min(count.div_ceil(step));
            for number in (1..=steps).take(STEPS_MAX) {
                let upto = upto.min(log.start + number * step);
                self.trimmed.add(Dot {
                    origin,
                    number: upto,
                });
                effects.push(Effect::Propose(Command::Trim { origin, upto }));
            }
        }
    }

    /// Runs anti-entropy with a region whose digest differs for a while although it has the same changes. If the changes
    /// differ, too, as they do while clients write, it runs less often.
    fn compare(&mut self, now: Time, local: &Local<'_>, effects: &mut Vec<Effect>) {
        let comparing = self.comparing_with();
        let silence_max = self.settings.silence_max;
        for (region, peer) in &mut self.peers {
            let is_equal = |status: &Status| status.root == local.root;
            let is_reachable = now.since(peer.heard_at) < silence_max;
            if comparing == Some(*region)
                || !is_reachable
                || peer.status.as_ref().is_none_or(is_equal)
            {
                peer.agreed_at = now;
            }
        }
        if let Some(comparison) = &mut self.comparison {
            comparison.on_tick(now, effects);
            comparison.adopt(local.state, effects);
            self.end_comparison();
            return;
        }
        let every = self.settings.compare_every;
        let is_due = |peer: &Peer| {
            let coverage = peer.status.as_ref().map(|status| &status.coverage);
            let has_same = coverage.is_some_and(|it| it.applied == local.state.coverage.applied);
            now.since(peer.agreed_at) >= if has_same { every } else { every * 60 }
        };
        let due = self.peers.iter().find(|(_, peer)| is_due(peer));
        if let Some((&region, _)) = due {
            self.begin_comparison(now, region, effects);
        }
    }

    fn begin_comparison(&mut self, now: Time, region: RegionId, effects: &mut Vec<Effect>) {
        if let Some(peer) = self.peers.get_mut(&region)
            && self.comparison.is_none()
        {
            peer.agreed_at = now;
            self.comparison = Some(Comparison::begin(now, region, self.rules, effects));
        }
    }

    fn end_comparison(&mut self) {
        if self.comparison.as_ref().is_some_and(Comparison::is_done) {
            self.comparison = None;
        }
    }
}

/// The latest timestamp that a message would bring to this region, in microseconds. 0 if it brings none.
fn latest_timestamp(message: &RegionMessage) -> u64 {
    let (records, sender) = match message {
        RegionMessage::Page(page) => (page.records.as_slice(), &page.sender),
        RegionMessage::DigestResponse(answer) => match &answer.found {
            DigestData::Records(records) => (records.as_slice(), &answer.coverage),
            DigestData::Children(_) | DigestData::Leaves(_) => (&[][..], &answer.coverage),
        },
        RegionMessage::Status(_) | RegionMessage::Trimmed(_) | RegionMessage::DigestRequest(_) => {
            return 0;
        }
    };
    let mut latest = sender.collected_at.micros;
    for record in records.iter().filter_map(|(_, record)| record.as_ref()) {
        record.for_each_version(|timestamp, _| latest = latest.max(timestamp.micros));
    }
    latest
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
