//! Measures how far a follower is behind its leader, and whether it gains on it.

use sterna_consensus::LogIndex;

use crate::node::context::Context;
use crate::node::status::{CatchUpStage, CatchUpView, MissingState, RestartCause};
use crate::{Duration, Time};

use super::Replica;

/// A follower that takes longer to apply what its leader has committed is behind.
const LAG_MAX: Duration = Duration::from_secs(2);
/// The rate at which it gains is measured over one to two times this.
const RATE_WINDOW: Duration = Duration::from_secs(10);
/// A replica that has not gained for this long is stuck.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(30);
/// So is one whose copy has begun again so often.
const RESTARTS_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// Whether it has been level with a leader since its start, or since its last copy.
    was_level: bool,
    /// Exists from the beginning of a copy until the replica is level.
    copy: Option<Restarts>,
    /// Exists while it lacks entries that the leader has reported.
    gap: Option<Gap>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Restarts {
    count: u32,
    last_cause: Option<RestartCause>,
}

#[derive(Debug)]
struct Gap {
    /// The entries that it lacks.
    entries: u64,
    /// Under steady writes it always lacks some. So the lag is the time that it takes to reach where the leader was at one moment.
    target: (Time, LogIndex),
    lag: Duration,
    /// Two earlier values of `entries`.
    older: (Time, u64),
    newer: (Time, u64),
}

impl CatchUp {
    pub(super) fn is_copying(&self) -> bool {
        self.copy.is_some()
    }

    pub(super) fn is_behind(&self) -> bool {
        self.gap.as_ref().is_some_and(|gap| gap.lag > LAG_MAX)
    }

    pub(super) fn on_copy_begun(&mut self) {
        self.was_level = false;
        self.gap = None;
        self.copy.get_or_insert_default();
    }

    pub(super) fn on_copy_restarted(&mut self, cause: RestartCause) {
        let restarts = self.copy.get_or_insert_default();
        restarts.count += 1;
        restarts.last_cause = Some(cause);
    }

    fn follow(&mut self, now: Time, applied: LogIndex, committed: LogIndex) {
        let entries = committed.saturating_sub(applied);
        let gap = self.gap.get_or_insert(Gap {
            entries,
            target: (now, committed),
            lag: Duration::ZERO,
            older: (now, entries),
            newer: (now, entries),
        });

        gap.entries = entries;
        if now.since(gap.newer.0) >= RATE_WINDOW {
            gap.older = std::mem::replace(&mut gap.newer, (now, entries));
        }

        let (since, target) = gap.target;
        if applied < target.min(committed) {
            gap.lag = gap.lag.max(now.since(since));
        } else if now.since(since) > LAG_MAX {
            gap.lag = now.since(since);
            gap.target = (now, committed);
        } else {
            *self = Self {
                was_level: true,
                ..Self::default()
            };
        }
    }
}

impl Gap {
    fn view(&self, now: Time) -> CatchUpView {
        let (since, before) = self.older;
        let seconds_left = seconds_left(
            before.saturating_sub(self.entries),
            now.since(since),
            self.entries,
        );

        CatchUpView {
            stage: CatchUpStage::Replaying,
            entries_behind: self.entries,
            seconds_left,
            is_stuck: seconds_left.is_none() && self.lag >= STUCK_AFTER,
            ..CatchUpView::default()
        }
    }
}

/// How long the rest takes at the same rate. `None` if nothing was done.
pub(super) fn seconds_left(done: u64, took: Duration, rest: u64) -> Option<u64> {
    let millis = (took.as_millis() * u128::from(rest)).checked_div(done.into())?;
    u64::try_from(millis.div_ceil(1_000)).ok()
}

impl Replica {
    /// The commit index that the leader has reported. It is 0 if this replica leads, or has no report yet.
    fn leaders_index(&self) -> Option<LogIndex> {
        let leader = self.raft.as_ref()?.leader()?;
        Some(self.positions.of(leader).map_or(0, |it| it.index))
    }

    pub(super) fn measure_lag(&mut self, now: Time) {
        let applied = self.applied.state.last_applied.index;
        match self
            .leaders_index()
            .filter(|_| self.snapshot_fetch.is_none())
        {
            Some(committed) => self.catch_up.follow(now, applied, committed),
            None => self.catch_up.gap = None,
        }
    }

    /// Whether it is still fetching what it has missed before its start, or during a copy. It cannot help to commit a write yet.
    pub(crate) fn is_returning(&self) -> bool {
        !self.catch_up.was_level
            && self.leaders_index() > Some(self.applied.state.last_applied.index)
    }

    /// `None` unless it is behind or copying.
    pub(crate) fn catch_up_view(&self, now: Time, context: &Context) -> Option<CatchUpView> {
        let pause = self.copy_pause(context);
        let mut view = match (&self.snapshot_fetch, &self.catch_up.gap) {
            (Some(fetch), _) => fetch.view(now, self.estimate_of_sender(fetch, context)),
            (None, Some(gap)) if self.catch_up.is_behind() || self.catch_up.is_copying() => {
                gap.view(now)
            }
            (None, _) if pause.is_some() => CatchUpView {
                stage: CatchUpStage::Replaying,
                ..CatchUpView::default()
            },
            (None, _) => return None,
        };

        if pause.is_some() {
            view.pause = pause;
            view.seconds_left = None;
            view.is_stuck = true;
        }

        if self.lacks_state() {
            view.missing_state = Some(match self.state_source(now, context) {
                Some(_) => MissingState::HasSource,
                None => MissingState::LacksSource,
            });
        }

        let restarts = self.catch_up.copy.unwrap_or_default();
        view.restarts = restarts.count;
        view.restart_cause = restarts.last_cause;
        view.is_stuck |= restarts.count >= RESTARTS_MAX
            || restarts.last_cause == Some(RestartCause::LogTooShort);
        Some(view)
    }
}
