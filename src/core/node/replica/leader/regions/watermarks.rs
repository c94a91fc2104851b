//! Makes the [watermarks](Watermark) of a partition, exchanges them with other regions, and stores those that are reached.
//!
//! Making one writes nothing to disk. The leader takes a timestamp, and has its leadership confirmed as for a read. That brings its
//! clock to a majority, and with their votes to every later leader.

use std::collections::BTreeMap;

use sterna_consensus::{LogIndex, PendingRead, ReadState};

use crate::model::watermarks::Watermarks;
use crate::node::replica::leader::Leading;
use crate::node::services::StepContext;
use crate::replicate::RegionMessage;
use crate::{Command, Duration, RegionId, Time, Timestamp, Wall, Watermark};

/// While a session waits for a watermark, the leader asks for it this often.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// While a region is unreachable, the leader asks the others for its watermarks this often.
const RELAY_EVERY: Duration = Duration::from_secs(1);
/// A new leader can ask a reachable region again, so its watermarks are rarely stored.
const STORE_EVERY: Duration = Duration::from_mins(1);
/// A restart sets the hybrid logical clock back to the wall clock. So a watermark may be ahead by less than a restart takes.
const LEAD_MICROS_MAX: u64 = 20_000;

/// The watermarks of a leader, and its work on them.
#[derive(Debug, Default)]
pub(crate) struct WatermarkExchange {
    pub(crate) known: Watermarks,
    /// All other regions shall get a new watermark.
    pub(super) is_due: bool,
    unconfirmed: Option<Unconfirmed>,
    /// When the watermarks of each region were last asked for.
    asked_at: BTreeMap<RegionId, Time>,
    stored_at: BTreeMap<RegionId, Time>,
}

#[derive(Clone, Copy, Debug)]
struct Unconfirmed {
    timestamp: Timestamp,
    read: PendingRead,
    /// The last log entry that may have an earlier timestamp.
    last: LogIndex,
}

/// Returns whether an interval has passed for a region, and if so, begins the next one.
fn take_turn(
    times: &mut BTreeMap<RegionId, Time>,
    region: RegionId,
    now: Time,
    interval: Duration,
) -> bool {
    let is_due = times
        .get(&region)
        .is_none_or(|last| now >= last.next_multiple_of(interval));
    if is_due {
        times.insert(region, now);
    }
    is_due
}

impl Leading<'_> {
    pub(crate) fn request_watermark(&mut self) {
        self.leader.watermarks.is_due = true;
    }
    pub(crate) fn close_time(&mut self, step: &mut StepContext<'_>) {
        self.finish_watermark(step);

        // A region that is being filled may have lost writes which the others still have.
        if self.leader.watermarks.is_due
            && !self.readiness.is_new()
            && self.leader.watermarks.unconfirmed.is_none()
            && self.may_close_time(step)
            && let Ok(read) = self.raft.read()
        {
            self.leader.watermarks.is_due = false;
            self.leader.watermarks.unconfirmed = Some(Unconfirmed {
                timestamp: step.timestamp(),
                read,
                last: self.raft.last().index,
            });

            // A replica without followers needs no confirmation.
            self.finish_watermark(step);
        }
    }

    fn may_close_time(&self, step: &StepContext<'_>) -> bool {
        self.leader
            .replicator()
            .is_some_and(|it| it.regions().next().is_some())
            && step.layout().has_watermarks(self.partition.keyspace)
            && !step.layout().is_closed(self.partition)
    }

    fn finish_watermark(&mut self, step: &mut StepContext<'_>) {
        let Some(unconfirmed) = self.leader.watermarks.unconfirmed else {
            return;
        };
        let state = &self.applied.state;

        // Until a cache is emptied, its version vector lacks the floors that take the place of lost writes.
        let is_applied = state.last_applied.index >= unconfirmed.last && !state.cache.is_emptying();
        let is_past =
            unconfirmed.timestamp.micros <= step.clocks.wall.0.saturating_add(LEAD_MICROS_MAX);
        match self.raft.read_state(&unconfirmed.read) {
            ReadState::ReadAt(_) if is_applied && is_past => {
                self.leader.watermarks.unconfirmed = None;
            }
            ReadState::ReadAt(_) | ReadState::Waiting => return,
            ReadState::Lost => {
                self.leader.watermarks.unconfirmed = None;
                return;
            }
        }

        // The clients of a torn partition see more than its version vector says.
        let region = step.layout().region;
        let early = state.ahead.iter().filter(|dot| dot.origin.region != region);
        let incarnation = state.origin.map_or(u32::MAX, |it| it.incarnation);
        let watermark = Watermark {
            region,
            timestamp: unconfirmed.timestamp,
            changes: state.coverage.applied.iter().chain(early).collect(),
            since: Timestamp::at(Wall(u64::from(incarnation) * 1_000_000)),
        };

        // Of its own watermarks, a region needs only the last.
        let known = &mut self.leader.watermarks.known;
        known.add(watermark.clone(), &watermark.changes);
        for to in self.other_regions() {
            self.send_to_region(to, RegionMessage::Watermark(watermark.clone()), step);
        }
    }

    pub(super) fn on_watermark(&mut self, mut watermark: Watermark, step: &StepContext<'_>) {
        // Clocks that are ahead may be set back, so their promise holds only up to now.
        if watermark.timestamp > step.timestamp_limit() {
            watermark.timestamp = Timestamp::at(step.clocks.wall);
        }
        let known = &mut self.leader.watermarks.known;
        known.add(watermark, &self.applied.state.coverage.applied);
    }

    /// Handles [`RegionMessage::WantWatermarks`].
    pub(super) fn on_watermarks_wanted(
        &mut self,
        by: RegionId,
        of: RegionId,
        (known, needed): (Timestamp, Timestamp),
        step: &mut StepContext<'_>,
    ) {
        let all = self.leader.watermarks.known.of(of);
        let later = all.filter(|it| it.timestamp > known);
        for watermark in Vec::from_iter(later.cloned()) {
            self.send_to_region(by, RegionMessage::Watermark(watermark), step);
        }

        if self.leader.watermarks.known.latest(of) >= needed {
            return;
        }
        if of == step.layout().region {
            step.services.see_timestamp(step.clocks, needed);
            self.request_watermark();

            // The session will go on to other partitions.
            step.close_soon(self.partition.keyspace, needed);
        } else if self.reaches(of, step.clocks.time) {
            self.ask_for_watermark(of, needed, step);
        }
    }

    /// A session waits until a region has closed this timestamp.
    pub(super) fn ask_for_watermark(
        &mut self,
        of: RegionId,
        needed: Timestamp,
        step: &mut StepContext<'_>,
    ) {
        let exchange = &mut self.leader.watermarks;
        if exchange.known.latest(of) < needed
            && take_turn(&mut exchange.asked_at, of, step.clocks.time, ASK_EVERY)
        {
            self.send_want(of, needed, step);
        }
    }

    fn send_want(&mut self, of: RegionId, needed: Timestamp, step: &mut StepContext<'_>) {
        let now = step.clocks.time;
        let mut asked = self.other_regions();
        asked.retain(|region| self.reaches(*region, now));
        if asked.contains(&of) {
            asked = vec![of];
        }

        let known = self.leader.watermarks.known.latest(of);
        for to in asked {
            let message = RegionMessage::WantWatermarks { of, known, needed };
            self.send_to_region(to, message, step);
        }
    }

    /// Periodic work, so that sessions outlast the loss of a region, and later elections and restarts here.
    pub(crate) fn maintain_watermarks(&mut self, step: &mut StepContext<'_>) {
        // After the clocks were set back, an unfinished watermark would keep all others waiting for its time.
        let limit = step.timestamp_limit();
        let unconfirmed = &mut self.leader.watermarks.unconfirmed;
        let premature = unconfirmed.take_if(|it| it.timestamp > limit);
        self.leader.watermarks.is_due |= premature.is_some();
        self.leader.watermarks.known.forget_after(limit);

        if !self.may_close_time(step) {
            return;
        }

        let now = step.clocks.time;
        for region in self.other_regions() {
            if self.reaches(region, now) {
                self.store_watermark(region, now, STORE_EVERY);
                continue;
            }

            self.store_watermark(region, now, RELAY_EVERY);
            if take_turn(
                &mut self.leader.watermarks.asked_at,
                region,
                now,
                RELAY_EVERY,
            ) {
                self.send_want(region, Timestamp::ZERO, step);
            }
        }
    }

    fn store_watermark(&mut self, region: RegionId, now: Time, interval: Duration) {
        let state = &self.applied.state;
        let exchange = &mut self.leader.watermarks;
        let stored = state.complete_until.get(&region).copied();
        let stored = stored.unwrap_or_default();

        if exchange.known.latest(region) > stored
            && let Some(reached) = exchange.known.last_reached(region, &state.coverage.applied)
            && reached.timestamp > stored
            && take_turn(&mut exchange.stored_at, region, now, interval)
        {
            let command = Command::Reach(reached.clone());
            self.propose(&command);
        }
    }

    fn other_regions(&self) -> Vec<RegionId> {
        self.leader
            .replicator()
            .map(|it| it.regions().copied().collect())
            .unwrap_or_default()
    }

    fn reaches(&self, region: RegionId, now: Time) -> bool {
        self.leader
            .replicator()
            .is_some_and(|it| it.is_reachable(now, region))
    }
}
