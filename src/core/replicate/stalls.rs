//! Notices when a reachable region has changes that make no progress here, and says why.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::state::{Part, Queue, ScanCursor, State};
use crate::{Duration, Origin, RegionId, Time};

use super::{LinkLoad, Peer, Replicator};

/// After this time without progress, changes count as stalled. An election or a new connection takes much less.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// The changes that a reachable region has to send make no progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stall {
    /// For how long.
    pub seconds: u64,
    /// Why.
    pub cause: StallCause,
}

/// Why changes make no progress.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StallCause {
    /// Their timestamps are ahead of this region's clock.
    Clock,
    /// They arrive, but cannot be decoded.
    Undecodable,
    /// They have arrived, but this region does not merge them.
    Merging,
    /// They are staged, and need changes of a third region.
    ThirdRegion,
    /// The link is full or capped.
    Link,
    /// Nothing arrives that this region can use. It also stands for the causes that a later release reports.
    #[serde(other)]
    NothingArrives,
}

impl StallCause {
    /// Its name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Clock => "clock",
            Self::Undecodable => "undecodable",
            Self::Merging => "merging",
            Self::ThirdRegion => "third_region",
            Self::Link => "link",
            Self::NothingArrives => "nothing_arrives",
        }
    }
}

/// For each origin with missing changes: how far it has got, and since when.
#[derive(Debug, Default)]
pub(super) struct Stalls(BTreeMap<Origin, (Progress, Time)>);

/// All that moves while the changes of an origin come. A large backlog may take long to become visible, so staging counts.
#[derive(PartialEq, Debug)]
struct Progress {
    applied: u64,
    received: u64,
    part: Option<Part>,
    scan: ScanCursor,
    /// Only while a reveal or an overflow holds up all origins.
    steps: Option<u64>,
}

impl Progress {
    fn of(origin: Origin, state: &State) -> Self {
        // Batches that pile up behind one that waits for a third region are no progress.
        let awaited = awaited_origin(origin, state).unwrap_or(origin);
        Self {
            applied: state.coverage.applied.get(origin),
            received: state.received(awaited),
            part: state.staging.latest_part(awaited),
            scan: state.scan_cursor(),
            steps: state.staging.is_merging().then_some(state.staging.steps()),
        }
    }
}

impl Replicator {
    /// The longest stall among the changes that come from a region.
    pub fn stall(&self, now: Time, region: RegionId, state: &State) -> Option<Stall> {
        let missing = self.stalls.0.iter();
        let from_region = missing.filter(|(origin, _)| self.sources.get(origin) == Some(&region));
        let (origin, (_, since)) = from_region.min_by_key(|(_, (_, since))| *since)?;

        let peer = self.peers.get(&region)?;
        let lasted = now.since(*since);
        (lasted >= STALLED_AFTER).then(|| Stall {
            seconds: lasted.as_secs(),
            cause: self.stall_cause(now, *origin, peer, state),
        })
    }

    /// A message of a region has arrived whole, but could not be decoded.
    pub(crate) fn on_undecodable(&mut self, now: Time, from: RegionId) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.undecodable_at = Some(now);
        }
    }

    pub(super) fn watch_for_stalls(&mut self, now: Time, state: &State) {
        let before = std::mem::take(&mut self.stalls.0);

        for (&origin, source) in &self.sources {
            let has_more = |it: &Peer| it.applied(origin) > state.coverage.applied.get(origin);
            if !self.is_reachable(now, *source) || !self.peers.get(source).is_some_and(has_more) {
                continue;
            }

            let progress = Progress::of(origin, state);
            let unchanged = before.get(&origin).filter(|(last, _)| *last == progress);
            let since = unchanged.map_or(now, |(_, since)| *since);
            self.stalls.0.insert(origin, (progress, since));
        }
    }

    fn stall_cause(&self, now: Time, origin: Origin, source: &Peer, state: &State) -> StallCause {
        let is_recent = |at: Time| now.since(at) < STALLED_AFTER;
        let is_unstaged = |part: &Part| Some(*part) != state.staging.latest_part(origin);
        let is_merging = self.accepted(origin, state) > state.received(origin)
            || self.proposed_parts.get(&origin).is_some_and(is_unstaged)
            || self.accepted_cursor(state) > state.scan_cursor()
            || state.staging.has_work();

        if is_merging {
            StallCause::Merging
        } else if source
            .early
            .too_early()
            .is_some_and(|(at, _)| is_recent(at))
        {
            StallCause::Clock
        } else if source.undecodable_at.is_some_and(is_recent) {
            StallCause::Undecodable
        } else if awaited_origin(origin, state).is_some() {
            StallCause::ThirdRegion
        } else if source.inbound_load() != LinkLoad::Spare {
            StallCause::Link
        } else {
            StallCause::NothingArrives
        }
    }
}

/// Another origin for whose changes the staged batches of this one wait.
fn awaited_origin(origin: Origin, state: &State) -> Option<Origin> {
    let mut of_origin = state
        .awaited()
        .filter(|(queue, _)| *queue == Queue::Log(origin));
    of_origin.find_map(|(_, (awaited, _))| match awaited {
        Queue::Log(other) if other != origin => Some(other),
        Queue::Log(_) | Queue::Scan => None,
    })
}
