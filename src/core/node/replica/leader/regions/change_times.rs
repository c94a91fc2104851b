//! Measures the stages (`status/stages.rs`) of changes on their way to other regions, on the leader of a partition.

use std::collections::{BTreeMap, VecDeque};

use crate::node::status::{Stage, Stages};
use crate::state::{ReplicationBatch, State};
use crate::{Duration, Origin, RegionId, Time};

/// The sending time is overestimated by at most one part in this many. So a region that is away for days costs about 1,500 spans.
const PRECISION: u32 = 64;
/// The most unmerged pages that are measured.
const UNMERGED_MAX: usize = 1024;

/// Consecutive changes of one origin, and since when they are in their stage.
#[derive(Clone, Copy, Debug)]
struct Span {
    origin: Origin,
    after: u64,
    upto: u64,
    since: Time,
}

#[derive(Debug, Default)]
pub(crate) struct ChangeTimes {
    /// This region's last change.
    last: u64,
    /// For each other region, the changes of this one that were not sent to it yet, in order.
    unsent: BTreeMap<RegionId, VecDeque<Span>>,
    /// Changes of other regions that have arrived, in order.
    unmerged: Vec<Span>,
}

impl ChangeTimes {
    /// Records the remote changes that are now merged, and starts timing new local changes for each of `regions`.
    pub(super) fn on_state<'a>(
        &mut self,
        now: Time,
        state: &State,
        regions: impl Iterator<Item = &'a RegionId>,
        stages: &mut Stages,
    ) {
        let applied = &state.coverage.applied;
        let is_merged = |span: &mut Span| span.upto <= applied.get(span.origin);
        for span in self.unmerged.extract_if(.., is_merged) {
            let count = span.upto - span.after;
            stages.record(Stage::Merging, now.since(span.since), count);
        }
        let Some(origin) = state.origin else { return };
        let upto = applied.get(origin);
        let after = std::mem::replace(&mut self.last, upto);
        if upto <= after {
            return;
        }
        for region in regions {
            let unsent = self.unsent.entry(*region).or_default();
            let oldest = unsent.front().map_or(now, |span| span.since);
            let is_near = |last: &&mut Span| {
                last.origin == origin && now.since(last.since) <= now.since(oldest) / PRECISION
            };
            match unsent.back_mut().filter(is_near) {
                Some(last) => last.upto = upto,
                None => unsent.push_back(Span {
                    origin,
                    after,
                    upto,
                    since: now,
                }),
            }
        }
    }

    /// A page is sent. Changes count only the first time, and only in the region that has made them.
    pub(super) fn on_sent(
        &mut self,
        now: Time,
        to: RegionId,
        page: &ReplicationBatch,
        stages: &mut Stages,
    ) {
        let unsent = self.unsent.entry(to).or_default();
        while let Some(span) = unsent.front_mut()
            && span.origin.region == page.origin.region
        {
            if span.origin == page.origin {
                let (after, upto) = (span.after.max(page.after), span.upto.min(page.upto));
                let count = upto.saturating_sub(after);
                stages.record(Stage::Sending, now.since(span.since), count);
                span.after = span.after.max(upto);
            }
            // Changes of an earlier incarnation may never be sent.
            if span.after < span.upto && span.origin.incarnation >= page.origin.incarnation {
                break;
            }
            unsent.pop_front();
        }
    }

    /// A page has arrived over a link with this delay. Changes count only the first time.
    pub(super) fn on_arrived(
        &mut self,
        now: Time,
        page: &ReplicationBatch,
        delay: Duration,
        state: &State,
        stages: &mut Stages,
    ) {
        let (origin, upto) = (page.origin, page.upto);
        let last = self.unmerged.iter().rfind(|span| span.origin == origin);
        let after = last.map_or(state.coverage.applied.get(origin), |span| span.upto);
        // A page that would leave a gap comes again.
        if page.after <= after && after < upto && self.unmerged.len() < UNMERGED_MAX {
            stages.record(Stage::Crossing, delay, upto - after);
            self.unmerged.push(Span {
                origin,
                after,
                upto,
                since: now,
            });
        }
    }
}
