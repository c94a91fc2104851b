//! Sees to it that [staged batches](crate::state::Staging) are revealed: proposes the steps, asks the sources to
//! [pin snapshots](super::snapshots), and discards what can never become whole.

use std::collections::BTreeSet;

use crate::state::{Command, Inbound, Queue, StagingLimits, StagingMode, State, Step};
use crate::{Dot, Duration, Feature, Limits, Origin, Time, VersionVector};

use super::sources::is_current;
use super::{Effect, Replicator};

/// What is found by two checks in a row is no accident. Between them, each region sends a status.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A new region that has its data waits this long for a whole state. Under overload, none may come.
const WHOLE_STATE_WAIT: Duration = Duration::from_secs(30);
/// The default limit at cluster version 11, which could not show a larger backlog as a whole anyway.
const EARLIER_STAGED_BYTES_MAX: u64 = 256 << 20;

/// Why a new region refuses clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Filling {
    /// Nothing need be staged meanwhile.
    LacksData,
    Torn,
    #[default]
    Done,
}

/// What the leader knows about the staged batches, beside their stored state.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct StagingWatch {
    /// The number of the last step that was proposed.
    pub(super) proposed_step: Option<u64>,
    /// See [`Subscription::snapshot_round`](super::Subscription::snapshot_round).
    pub(super) snapshot_round: u64,
    is_space_low: bool,
    pub(super) is_causal: bool,
    filling: Filling,
    /// When a new region last lacked data.
    filling_at: Option<Time>,
    /// The staged changes of which their senders were told.
    pub(super) acknowledged: VersionVector,
    /// The size of the incomplete entries at that time.
    pub(super) acknowledged_part_bytes: u64,
    generation: u64,
    revealing_since: Option<Time>,
    /// Clients cannot wait any longer for the reveal.
    is_urgent: bool,
    checked_at: Time,
    /// At the last check: the last shown change of each origin with staged ones.
    shown: BTreeSet<Dot>,
    /// At the last check: what was awaited in vain.
    unobtainable: BTreeSet<(Queue, u64)>,
}

impl Replicator {
    pub(super) fn propose_inbound(&self, inbound: Inbound, effects: &mut Vec<Effect>) {
        let limits = StagingLimits {
            mode: self.staging_mode(),
            step_bytes: self.settings.reveal_step_bytes,
            outline_bytes_min: self.settings.outline_bytes_min,
        };

        effects.push(Effect::Propose(Command::Receive {
            inbound,
            rules: self.rules,
            limits,
        }));
    }

    /// Says whether clients are refused because this region is new.
    pub(crate) fn set_new(&mut self, now: Time, is_new: bool, state: &State) {
        self.staging.filling = if is_new && !state.coverage.applied.includes(&self.first_seen) {
            self.staging.filling_at = Some(now);
            Filling::LacksData
        } else if is_new && self.awaits_whole_state(now, state) {
            Filling::Torn
        } else {
            Filling::Done
        };
    }

    /// Says whether later batches are shown in causal order.
    pub fn set_causal(&mut self, is_causal: bool) {
        self.staging.is_causal = is_causal;
    }

    /// Says whether the leader's disk is nearly full.
    pub fn set_space_low(&mut self, is_low: bool) {
        self.staging.is_space_low = is_low;
    }

    /// Says whether clients would fail if a reveal went on. This is ignored if the operator has raised `reveal_wait`.
    pub(crate) fn set_urgent(&mut self, is_urgent: bool) {
        self.staging.is_urgent = is_urgent && self.settings.reveal_wait <= Limits::REVEAL_WAIT;
    }

    /// The origins of which clients see only a part. That of an ended incarnation counts while a region has more of it.
    pub(crate) fn torn(&self, now: Time, state: &State) -> impl Iterator<Item = Origin> {
        let is_open = move |it: &Origin| is_current(*it, state) || self.has_more(now, *it, state);
        state.torn().filter(is_open)
    }

    /// Whether a new region should refuse clients a little longer.
    pub(super) fn awaits_whole_state(&self, now: Time, state: &State) -> bool {
        let filled_at = self.staging.filling_at.unwrap_or(self.began_at);
        now.since(filled_at) < WHOLE_STATE_WAIT && self.may_become_whole(now, state)
    }

    pub(super) fn continue_staging(&mut self, now: Time, state: &State, effects: &mut Vec<Effect>) {
        let stored = &state.staging;
        if self.staging.generation != stored.generation() {
            self.staging.generation = stored.generation();
            self.on_merge_dropped();
        }

        let since = self.staging.revealing_since.unwrap_or(now);
        self.staging.revealing_since = stored.holds_up_all().then_some(since);

        let mut is_stuck = false;
        if now.since(self.staging.checked_at) >= CHECK_EVERY && !stored.is_merging() {
            self.staging.checked_at = now;
            self.ask_for_snapshots(now, state);
            is_stuck = self.check_stuck(now, state);
        }

        if self.staging.proposed_step != Some(stored.steps())
            && let Some(step) = self.next_step(now, is_stuck, state)
        {
            self.staging.proposed_step = Some(stored.steps());
            self.propose_inbound(Inbound::Step(stored.steps(), step), effects);
        }
    }

    fn next_step(&self, now: Time, is_stuck: bool, state: &State) -> Option<Step> {
        // At cluster version 11, a region stays available only by showing the rest of a large backlog while it is merged.
        let revealing_for = self.staging.revealing_since.map(|since| now.since(since));
        if revealing_for
            .is_some_and(|time| time >= self.settings.reveal_wait || self.staging.is_urgent)
        {
            return Some(Step::EndWait);
        }
        if state.staging.has_work() {
            return Some(Step::Merge);
        }

        // An overflow must not show what can never become whole.
        let is_full = state.staging.bytes() > self.staged_bytes_max(state);
        if is_full
            && state
                .awaited()
                .all(|(_, it)| self.is_obtainable(now, it, state))
        {
            return Some(Step::Overflow);
        }

        let has_heard_all = now.since(self.began_at) >= self.settings.silence_max;
        (has_heard_all && is_stuck).then_some(Step::Discard)
    }

    /// Whether this region is new, and keeps what it has received so far from the others, as it does from clients.
    pub(super) fn is_filling(&self) -> bool {
        self.staging.filling != Filling::Done
    }

    fn staging_mode(&self) -> StagingMode {
        StagingMode {
            may_stage: self.may_stage(),
            is_filling: self.is_filling(),
            is_causal: self.staging.is_causal,
        }
    }

    fn may_stage(&self) -> bool {
        self.staging.filling != Filling::LacksData
            && !self.staging.is_space_low
            && self.settings.staged_bytes_max != Some(0)
    }

    pub(super) fn staged_bytes_max(&self, state: &State) -> u64 {
        if !self.may_stage() {
            return 0;
        }

        let default = if Feature::RevealsByKey.is_in(state.cluster_version) {
            Limits::STAGED_BYTES_MAX
        } else {
            EARLIER_STAGED_BYTES_MAX
        };
        self.settings.staged_bytes_max.unwrap_or(default)
    }

    /// Whether clients see only a part of some changes, whose rest is on its way.
    pub(super) fn may_become_whole(&self, now: Time, state: &State) -> bool {
        let mut torn = state.torn();
        torn.any(|origin| self.is_direct(now, origin, state) || self.has_more(now, origin, state))
    }

    /// While writes outrun a link, each batch may need a change that is far behind it. Only batches from a snapshot come to an end.
    fn ask_for_snapshots(&mut self, now: Time, state: &State) {
        let staged = state.staging.changes();
        let shown = staged.iter().map(|Dot { origin, .. }| Dot {
            origin,
            number: state.coverage.applied.get(origin),
        });
        let before = std::mem::replace(&mut self.staging.shown, shown.collect());
        let is_stalled =
            !before.is_disjoint(&self.staging.shown) || self.may_become_whole(now, state);

        // Snapshots of several regions fit together if they are taken at about the same time. So all wait for the slowest.
        let is_round_open = self.peers.iter().any(|(region, peer)| {
            peer.subscription.has_snapshot && self.is_reachable(now, *region)
        });
        if is_stalled && !is_round_open {
            self.staging.snapshot_round += 1;
            self.tell_all();
        }
    }

    /// Staged batches wait for a region that is away, unless they exceed the limit, or hold up an earlier state that a relay has.
    fn check_stuck(&mut self, now: Time, state: &State) -> bool {
        let is_full = state.staging.bytes() > self.staged_bytes_max(state);
        let in_the_way = state.awaited().filter(|(queue, _)| {
            is_full || matches!(queue, Queue::Log(origin) if self.has_more(now, *origin, state))
        });
        let awaited = in_the_way.map(|(_, awaited)| awaited);
        let unobtainable = awaited
            .filter(|it| !self.is_obtainable(now, *it, state))
            .collect();

        let before = std::mem::replace(&mut self.staging.unobtainable, unobtainable);
        !before.is_disjoint(&self.staging.unobtainable)
    }

    fn is_obtainable(&self, now: Time, (queue, number): (Queue, u64), state: &State) -> bool {
        match queue {
            Queue::Scan => self.scan_source().is_some(),
            Queue::Log(origin) => {
                self.is_direct(now, origin, state) || self.is_offered(now, origin, number)
            }
        }
    }

    /// Whether a reachable region shows more of an origin than this one.
    fn has_more(&self, now: Time, origin: Origin, state: &State) -> bool {
        self.is_offered(now, origin, state.coverage.applied.get(origin) + 1)
    }

    /// Whether a reachable region has a change.
    fn is_offered(&self, now: Time, origin: Origin, number: u64) -> bool {
        let mut peers = self.peers.iter();
        peers
            .any(|(region, peer)| peer.applied(origin) >= number && self.is_reachable(now, *region))
    }
}
