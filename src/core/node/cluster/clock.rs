//! The time of a region.
//!
//! A region uses the median of its nodes' clocks. If that suddenly agrees with no other region, all clocks of the region are wrong, for
//! example because their common time server is. Then the region goes on with the time that it had before. Regions tell each other their
//! medians, never the time that they use, so they cannot follow each other's errors.
//!
//! Times are kept as offsets: a wall clock minus this node's monotonic clock, in microseconds.

use std::collections::{BTreeMap, BTreeSet};

use super::layout::Layout;
use crate::{Duration, NodeId, RegionId, Time, Timestamp, Wall};

/// How often the other nodes of a region learn the time of another region.
const RENEW_EVERY: Duration = Duration::from_secs(1);
/// Another region seems to be behind by the time that its messages take, which may be long while it catches up.
const DELAY_MAX: Duration = Duration::from_secs(10);
/// The time of a region follows a larger step back at once, because slewing would take too long.
const SLEW_MAX: Duration = Duration::from_secs(10);
/// While it slews, the time of a region loses one part in so many.
const SLEW_DIVISOR: u32 = 4;

/// How clocks differ, in milliseconds. Empty if they agree.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClockDifferences {
    /// How far the clocks of nodes in this region are ahead of the median of all.
    pub nodes: BTreeMap<NodeId, i64>,
    /// How far the clocks of this region are ahead of its agreed time.
    pub own: Option<i64>,
    /// How far the clocks of other regions are ahead of this region's agreed time.
    pub others: BTreeMap<RegionId, i64>,
    /// How long changes of other regions must wait at most, because their timestamps are ahead of this region's time.
    pub waiting: BTreeMap<RegionId, i64>,
    /// How far the Raft messages of other regions are ahead of this region's time, if they are dropped for that.
    pub dropped: BTreeMap<RegionId, i64>,
}

impl ClockDifferences {
    /// Whether the same clocks are wrong in the same direction, perhaps by another amount.
    fn is_like(&self, other: &Self) -> bool {
        self.own.map(i64::signum) == other.own.map(i64::signum)
            && signs(&self.nodes).eq(signs(&other.nodes))
            && signs(&self.others).eq(signs(&other.others))
            && self.waiting.keys().eq(other.waiting.keys())
            && self.dropped.keys().eq(other.dropped.keys())
    }
}

fn signs<T: Copy>(all: &BTreeMap<T, i64>) -> impl Iterator<Item = (T, i64)> {
    all.iter().map(|(id, by)| (*id, by.signum()))
}

/// The clocks of a region's nodes and of the other regions, as one node knows them.
#[derive(Debug, Default)]
pub(crate) struct RegionClock {
    /// The clocks of the region's nodes. Nodes that are down are kept: with fewer clocks, a wrong one could become the median.
    nodes: BTreeMap<NodeId, i128>,
    /// The lower median of `nodes`.
    median: i128,
    /// The medians of other regions.
    regions: BTreeMap<RegionId, i128>,
    /// For each other region, when [`RegionClock::on_region`] last returned true.
    renewed_at: BTreeMap<RegionId, Time>,
    /// The median of this region when it last agreed with another region. If it never did: the time of a majority of the regions.
    confirmed: Option<i128>,
    confirmed_at: Time,
    /// See [`ClockDifferences::dropped`]; since the last check.
    dropped: BTreeMap<RegionId, i64>,
    /// The differences at the last check, and those that were reported last.
    found: ClockDifferences,
    reported: ClockDifferences,
}

fn offset(now: Time, wall: Wall) -> i128 {
    i128::from(wall.0) - i128::from(now.0)
}

fn wall_at(now: Time, offset: i128) -> Wall {
    Wall(u64::try_from(i128::from(now.0) + offset).unwrap_or(0))
}

fn millis(micros: i128) -> i64 {
    i64::try_from(micros / 1_000).unwrap_or(i64::MAX)
}

/// How far the clocks of two regions may differ. Messages take time, so this is more than for the nodes of one region.
fn tolerance(layout: &Layout) -> u128 {
    layout.limits.max_offset.as_micros() * 2
}

impl RegionClock {
    pub(crate) fn new(now: Time, own: Wall) -> Self {
        Self {
            median: offset(now, own),
            ..Self::default()
        }
    }

    /// Records what the clock of a node in this region shows now.
    pub(crate) fn on_node(&mut self, now: Time, node: NodeId, wall: Wall, layout: &Layout) {
        self.nodes.insert(node, offset(now, wall));
        let regions = layout.nodes.values();
        let nodes = regions.filter(|region| **region == layout.region).count();
        // A node that hears no other keeps the last offset: its own clock may be the wrong one.
        if self.nodes.len() > 1 || nodes == 1 {
            let mut all: Vec<i128> = self.nodes.values().copied().collect();
            all.sort_unstable();
            self.median = all.get((all.len() - 1) / 2).copied().unwrap_or(0);
            self.confirm(now, layout);
        }
    }

    /// Records what the clocks of another region showed when it sent a message. Returns true at most once a second, when the other
    /// nodes of this region should learn it, too.
    pub(crate) fn on_region(
        &mut self,
        now: Time,
        region: RegionId,
        wall: Wall,
        layout: &Layout,
    ) -> bool {
        if region == layout.region || !layout.nodes.values().any(|known| *known == region) {
            return false;
        }
        self.regions.insert(region, offset(now, wall));
        self.confirm(now, layout);
        let renewed_at = self.renewed_at.entry(region).or_default();
        let is_due = now >= renewed_at.next_multiple_of(RENEW_EVERY);
        if is_due {
            *renewed_at = now;
        }
        is_due
    }

    /// Whether to accept Raft messages with this clock. A leader whose clock is far ahead would end all times to live, so a node in
    /// another region has no vote then, as if its links were cut.
    pub(crate) fn admits(
        &mut self,
        now: Time,
        from: NodeId,
        clock: Timestamp,
        layout: &Layout,
    ) -> bool {
        let ahead = Duration::from_micros(clock.micros.saturating_sub(self.region_time(now).0));
        let is_admitted = ahead <= layout.limits.max_offset || layout.is_near(from);
        if !is_admitted && let Some(region) = layout.nodes.get(&from) {
            let millis = i64::try_from(ahead.as_millis()).unwrap_or(i64::MAX);
            self.dropped.insert(*region, millis);
        }
        is_admitted
    }

    /// Forgets nodes and regions that the layout no longer has.
    pub(crate) fn follow_layout(&mut self, layout: &Layout) {
        self.nodes
            .retain(|node, _| layout.nodes.get(node) == Some(&layout.region));
        self.regions
            .retain(|region, _| layout.nodes.values().any(|known| known == region));
        if self.regions.is_empty() {
            self.confirmed = None;
        }
    }

    /// The next offset on the way to the median. After a step back, writes would get timestamps that a watermark has closed.
    fn slewed(&self, now: Time, layout: &Layout) -> i128 {
        let max_offset = layout.limits.max_offset;
        let step_back = u128::try_from(self.offset() - self.median).unwrap_or(0);

        // The hybrid logical clock bridges small steps.
        let slewed_steps = (max_offset / 2).as_micros()..=SLEW_MAX.as_micros();
        if !slewed_steps.contains(&step_back) {
            return self.median;
        }

        let elapsed = now.since(self.confirmed_at).min(max_offset);
        self.offset() - (elapsed / SLEW_DIVISOR).as_micros().cast_signed()
    }

    fn confirm(&mut self, now: Time, layout: &Layout) {
        let tolerance = tolerance(layout);
        let agree = |one: i128, other: i128| one.abs_diff(other) <= tolerance;
        let mut others = self.regions.values();
        if others.any(|other| agree(self.median, *other)) {
            self.confirmed = Some(self.slewed(now, layout));
            self.confirmed_at = now;
        } else if self.confirmed.is_none() {
            // This node has just started, so it does not know the time before.
            let count: BTreeSet<&RegionId> = layout.nodes.values().collect();
            let others = self.regions.values().copied();
            let is_majority = |one: &i128| {
                let same = self.regions.values().filter(|other| agree(*one, **other));
                same.count() * 2 > count.len()
            };
            self.confirmed = others.filter(is_majority).max();
        }
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirmed.is_some()
    }

    /// The region's agreed time, as an offset.
    pub(crate) fn offset(&self) -> i128 {
        self.confirmed.unwrap_or(self.median)
    }

    /// The region's agreed time.
    pub(crate) fn region_time(&self, now: Time) -> Wall {
        wall_at(now, self.offset())
    }

    /// The median of the region's clocks.
    pub(crate) fn median(&self, now: Time) -> Wall {
        wall_at(now, self.median)
    }

    /// What the clock of a node in this region shows.
    pub(crate) fn node(&self, now: Time, node: NodeId) -> Wall {
        wall_at(now, self.nodes.get(&node).copied().unwrap_or(0))
    }

    /// Checks the clocks of all regions, every few seconds. Returns the differences if the operator does not know them yet. They must show
    /// in two checks in a row, because one may be a coincidence.
    pub(crate) fn check(
        &mut self,
        waiting: BTreeMap<RegionId, i64>,
        layout: &Layout,
    ) -> Option<ClockDifferences> {
        let tolerance = tolerance(layout);
        let nodes = self.nodes.iter().map(|(id, it)| (*id, it - self.median));
        let own = self.median - self.offset();
        let others = (self.regions.iter()).map(|(id, it)| (*id, it - self.offset()));
        let is_wrong = |by: i128| {
            let delay = if by < 0 { DELAY_MAX.as_micros() } else { 0 };
            by.unsigned_abs() > tolerance + delay
        };
        let found = ClockDifferences {
            nodes: nodes
                .filter(|(_, by)| by.unsigned_abs() > layout.limits.max_offset.as_micros())
                .map(|(id, by)| (id, millis(by)))
                .collect(),
            own: (own.unsigned_abs() > tolerance).then(|| millis(own)),
            others: others
                .filter(|(_, by)| is_wrong(*by))
                .map(|(id, by)| (id, millis(by)))
                .collect(),
            waiting,
            dropped: std::mem::take(&mut self.dropped),
        };
        let is_new = found.is_like(&self.found) && !found.is_like(&self.reported);
        self.found = found;
        if !is_new {
            return None;
        }
        self.reported.clone_from(&self.found);
        Some(self.found.clone())
    }
}
