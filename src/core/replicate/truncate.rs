//! Decides how far the change logs are truncated.

use std::collections::{BTreeMap, VecDeque};

use crate::state::{ChangeLog, Command, State};
use crate::{Coverage, Dot, Duration, Origin, RegionId, Time, VersionVector};

use super::{Effect, Peer, STEPS_MAX, Settings};

/// A change log is truncated once more than this many changes can be dropped.
const TRUNCATE_CHANGES: u64 = 4_096;
/// The most changes that one command truncates, so that clients' writes need not wait long.
pub(crate) const TRUNCATE_STEP: u64 = 1_024;
/// The most bytes that one command truncates, approximately.
const TRUNCATE_STEP_BYTES: u64 = 4 << 20;
/// The most commands that a purge proposes at a time, so that clients' writes get their turns in between.
const HURRIED_STEPS_MAX: usize = 4;

/// Remembers which changes there were at earlier times, to truncate only what is older than [`Settings::changes_kept`].
#[derive(Debug, Default)]
struct KeptChanges(VecDeque<(Time, VersionVector)>);

impl KeptChanges {
    /// Samples per retention period. A change is kept too long by at most one sampling interval.
    const SAMPLES: u32 = 16;

    /// Samples the applied changes. Returns those that are older than the retention period `kept`.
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

/// Who may still need the change logs.
pub(super) struct LogReaders<'a> {
    pub(super) peers: &'a BTreeMap<RegionId, Peer>,
    pub(super) settings: &'a Settings,
    /// The changes that this region has got outside their logs, and is about to adopt.
    pub(super) adoptable: Option<&'a Coverage>,
}

impl LogReaders<'_> {
    /// The change after which the regions that are catching up need a log. Without it, they would begin one scan after the other.
    fn needed_after(&self, now: Time, origin: Origin) -> u64 {
        let peers = self.peers.values();
        let present = peers.filter(|peer| peer.is_heard(now, self.settings));
        let needs = present.map(|peer| peer.provided(origin));
        needs.min().unwrap_or(u64::MAX)
    }
}

/// The truncation of one partition's change logs, on its leader.
#[derive(Debug, Default)]
pub(super) struct Truncator {
    /// Up to where this leader has proposed to truncate the change logs.
    truncated: VersionVector,
    /// The last change in each log when no truncation of it was under way.
    log_ends: BTreeMap<Origin, u64>,
    kept: KeptChanges,
}

impl Truncator {
    pub(super) fn on_proposal_rejected(&mut self) {
        self.truncated = VersionVector::default();
    }

    /// Truncates the changes that all regions have received. If a change log is too large, truncates more.
    pub(super) fn truncate_logs(
        &mut self,
        now: Time,
        state: &State,
        readers: &LogReaders<'_>,
        effects: &mut Vec<Effect>,
    ) {
        let bytes_max = readers.settings.log_bytes_max;
        let reserve = readers.settings.log_reserve_bytes.max(bytes_max);
        let kept = readers.settings.changes_kept;
        let outdated = self.kept.update(now, kept, &state.coverage.applied);

        for (&origin, log) in &state.logs {
            if self.truncated.get(origin) > log.start {
                // The last step is not applied yet.
                continue;
            }

            let applied = state.coverage.applied.get(origin);
            let before = self.log_ends.insert(origin, applied).unwrap_or(applied);
            let peers = readers.peers.values().map(|peer| peer.applied(origin));
            let all_have = peers.fold(applied, u64::min);
            let adopted = readers.adoptable.map(|it| it.applied.get(origin));
            let is_replaced = adopted > Some(applied);
            let half = log.start.midpoint(applied);
            let upto = if is_replaced {
                applied
            } else if log.bytes > bytes_max.saturating_add(reserve) {
                all_have.max(half)
            } else if log.bytes > bytes_max {
                all_have.max(half.min(readers.needed_after(now, origin)))
            } else {
                all_have.min(outdated.get(origin))
            };

            let count = upto.saturating_sub(log.start);
            // Truncate in bulk, because each truncation costs a log entry.
            let is_worth_it = count > TRUNCATE_CHANGES
                || log.bytes > readers.settings.truncate_bytes_min
                || is_replaced && count > TRUNCATE_STEP;
            if count == 0 || !is_worth_it {
                continue;
            }

            let step = step_of(log, applied);
            // Take one step more than the changes since the last truncation need, so that the log shrinks.
            let steps = (applied.saturating_sub(before) / step + 1).min(count.div_ceil(step));
            for number in (1..=steps).take(STEPS_MAX) {
                let upto = upto.min(log.start + number * step);
                self.truncated.add(Dot {
                    origin,
                    number: upto,
                });
                effects.push(Effect::Propose(Command::TruncateLog { origin, upto }));
            }
        }
    }
}

/// How many changes of a log one command truncates. `applied` is its last change.
fn step_of(log: &ChangeLog, applied: u64) -> u64 {
    let change_bytes = log.bytes / applied.saturating_sub(log.start).max(1);
    (TRUNCATE_STEP_BYTES / change_bytes.max(1)).clamp(1, TRUNCATE_STEP)
}

/// The next few commands that truncate the logs up to these changes, however young they are.
pub(crate) fn truncation_steps(state: &State, changes: &VersionVector) -> Vec<Command> {
    let steps = state.logs.iter().flat_map(|(&origin, log)| {
        let applied = state.coverage.applied.get(origin);
        let end = changes.get(origin).min(applied);
        let step = step_of(log, applied);

        let count = end.saturating_sub(log.start).div_ceil(step);
        (1..=count).map(move |number| Command::TruncateLog {
            origin,
            upto: end.min(log.start + number * step),
        })
    });
    steps.take(HURRIED_STEPS_MAX).collect()
}

/// Whether the logs that an adoption makes useless are short. They are first truncated in steps, because one command could take long.
pub(super) fn may_adopt(target: &Coverage, state: &State) -> bool {
    state.logs.iter().all(|(origin, log)| {
        let applied = state.coverage.applied.get(*origin);
        applied.saturating_sub(log.start) <= TRUNCATE_STEP || target.applied.get(*origin) <= applied
    })
}
