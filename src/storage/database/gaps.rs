//! Lets scans skip long runs of deleted rows, such as the head of a queue in a table, or the removed members of a set. A *gap* is a span without rows.
//!
//! A scan that takes long to reach its next row has found a gap, but only in its snapshot: rows may have been put there since. So the
//! gap is a candidate at first, from which each later put is cut out. What a second slow scan of a new enough snapshot finds empty,
//! too, is empty from then on. Time decides only which gaps are remembered, never a result.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sterna_core::state::is_within_one_key;
use sterna_core::{ColumnFamily, Order, Span, StoreError, Visit};
use tokio::time::Instant;

use crate::mutex::lock;

/// A gap is worth remembering if a scan needs this long for it: some hundred tombstones. Unit tests remember nearly all gaps.
const COST_MIN: Duration = Duration::from_micros(if cfg!(test) { 1 } else { 100 });
/// The most gaps in a set.
const GAPS_MAX: usize = 1024;

/// The gaps of a store, as one of its versions sees them.
#[derive(Clone, Default)]
pub(super) struct Gaps {
    version: u64,
    shared: Arc<Mutex<Shared>>,
}

#[derive(Default)]
struct Shared {
    /// The newest version. It may not be complete yet.
    version: u64,
    records: Family,
    meta: Family,
}

/// The gaps of one column family.
#[derive(Default)]
struct Family {
    /// Nothing was put into these after [`Gap::since`].
    candidates: GapSet,
    /// These are empty in all versions from [`Gap::since`] on.
    confirmed: GapSet,
}

/// Disjoint gaps by their starts.
#[derive(Default)]
struct GapSet(BTreeMap<Vec<u8>, Gap>);

#[derive(Clone)]
struct Gap {
    span: Span,
    since: u64,
    /// An estimate of the time that skipping it saves.
    cost: Duration,
}

impl Shared {
    /// `None` for the logs, which are read only where they have rows.
    fn of(&mut self, space: ColumnFamily) -> Option<&mut Family> {
        match space {
            ColumnFamily::Records => Some(&mut self.records),
            ColumnFamily::Meta => Some(&mut self.meta),
            ColumnFamily::Logs => None,
        }
    }
}

impl Gaps {
    /// Begins a version. [`Gaps::note_put`] must get all its puts before anybody reads it.
    pub(super) fn begin_version(&self) {
        lock(&self.shared).version += 1;
    }

    pub(super) fn note_put(&self, space: ColumnFamily, name: &[u8]) {
        if let Some(family) = lock(&self.shared).of(space) {
            family.candidates.split(name);
            family.confirmed.split(name);
        }
    }

    /// The gaps for a snapshot of the newest version.
    pub(super) fn newest(&self) -> Self {
        Self {
            version: lock(&self.shared).version,
            shared: Arc::clone(&self.shared),
        }
    }

    /// Scans a span by calling `base` for its parts between the gaps.
    pub(super) fn scan(
        &self,
        (space, span, order): (ColumnFamily, &Span, Order),
        visit: Visit<'_>,
        base: impl Fn(&Span, Visit<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        // A scan of many keys waits for the disk all the time, and would take each such wait for a gap.
        let is_tracked = match space {
            ColumnFamily::Records => is_within_one_key(span),
            ColumnFamily::Meta => true,
            ColumnFamily::Logs => false,
        };
        if !is_tracked {
            return base(span, visit);
        }

        // What follows the last visited row, and when the search in it began.
        let (mut unvisited, mut began) = (span.clone(), Instant::now());
        let (mut rest, mut flow) = (Some(span.clone()), ControlFlow::Continue(()));
        while let Some(span) = rest.take().filter(|_| flow.is_continue()) {
            let part;
            (part, rest) = self.split_at_gap(space, span, order);
            base(&part, &mut |name, value| {
                self.learn(space, began.elapsed(), || match order {
                    Order::Ascending => unvisited.clone().before(name),
                    Order::Descending => unvisited.clone().after(name),
                });
                match order {
                    Order::Ascending => {
                        name.clone_into(&mut unvisited.from);
                        unvisited.from.push(0);
                    }
                    Order::Descending => name.clone_into(unvisited.to.get_or_insert_default()),
                }
                flow = visit(name, value);
                began = Instant::now();
                flow
            })?;
        }
        if flow.is_continue() {
            self.learn(space, began.elapsed(), || unvisited);
        }
        Ok(())
    }

    /// The part of a span that a scan reads before the first gap, and what is left beyond that gap.
    fn split_at_gap(&self, space: ColumnFamily, span: Span, order: Order) -> (Span, Option<Span>) {
        let mut shared = lock(&self.shared);
        let Some(family) = shared.of(space) else {
            return (span, None);
        };

        let mut gaps = order.arrange(family.confirmed.overlapping(&span));
        let gap = gaps.find(|gap| gap.since <= self.version);
        let Some((from, to)) = gap.and_then(|gap| Some((&gap.span.from, gap.span.to.as_ref()?)))
        else {
            return (span, None);
        };
        let (below, above) = (span.clone().before(from), span.starting_at(to));
        match order {
            Order::Ascending => (below, Some(above)),
            Order::Descending => (above, Some(below)),
        }
    }

    /// Notes that a scan took this long to find a span empty.
    fn learn(&self, space: ColumnFamily, cost: Duration, span: impl FnOnce() -> Span) {
        let Some(span) = (cost >= COST_MIN).then(span) else {
            return;
        };
        let mut shared = lock(&self.shared);
        let since = shared.version;
        let Some(family) = shared.of(space) else {
            return;
        };

        let candidates: Vec<Gap> = family.candidates.overlapping(&span).cloned().collect();
        if candidates.is_empty() {
            return family.candidates.insert(Gap { span, since, cost });
        }
        for candidate in candidates.into_iter().filter(|it| it.since <= self.version) {
            family.candidates.0.remove(&candidate.span.from);
            family.confirmed.insert(Gap {
                span: candidate.span.within(&span),
                since: self.version,
                cost: cost.min(candidate.cost),
            });
        }
    }
}

impl GapSet {
    fn containing(&self, name: &[u8]) -> Option<&Gap> {
        let up_to = (Bound::Unbounded, Bound::Included(name));
        let (_, last) = self.0.range::<[u8], _>(up_to).next_back()?;
        last.span.contains(name).then_some(last)
    }

    fn overlapping(&self, span: &Span) -> impl DoubleEndedIterator<Item = &Gap> + use<'_> {
        let first = self.containing(&span.from).map_or(span, |gap| &gap.span);
        let starts = (first.bounds().0, span.bounds().1);
        let gaps = (!span.is_empty()).then(|| self.0.range::<[u8], _>(starts));
        gaps.into_iter().flatten().map(|(_, gap)| gap)
    }

    /// Adds a bounded gap, and joins it with those that it overlaps. In a full set all costs decay, until the cheapest gaps drop out.
    fn insert(&mut self, mut gap: Gap) {
        if gap.cost < COST_MIN || gap.span.is_empty() || gap.span.to.is_none() {
            return;
        }
        for other in self.overlapping(&gap.span).cloned().collect::<Vec<_>>() {
            self.0.remove(&other.span.from);
            gap.span.from = gap.span.from.min(other.span.from);
            gap.span.to = gap.span.to.max(other.span.to);
            gap.since = gap.since.max(other.since);
            gap.cost = gap.cost.saturating_add(other.cost);
        }
        while self.0.len() >= GAPS_MAX {
            self.0.retain(|_, gap| {
                gap.cost /= 2;
                gap.cost >= COST_MIN
            });
        }
        self.0.insert(gap.span.from.clone(), gap);
    }

    /// Cuts a name out of its gap. Each side gets half of the cost, so many puts leave only a few fragments.
    fn split(&mut self, name: &[u8]) {
        if let Some(Gap { span, since, cost }) = self.containing(name).cloned() {
            self.0.remove(&span.from);
            let cost = cost / 2;
            for span in [span.clone().before(name), span.after(name)] {
                self.insert(Gap { span, since, cost });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use bytes::Bytes;
    use futures_util::FutureExt as _;

    use super::*;
    use crate::tests::seeded_rng;

    const SPACE: ColumnFamily = ColumnFamily::Meta;

    /// A snapshot of a store in which each tombstone takes [`COST_MIN`] of simulated time.
    #[derive(Clone, Default)]
    struct Model {
        is_live: BTreeMap<Vec<u8>, bool>,
        gaps: Gaps,
        has_records: bool,
    }

    impl Model {
        fn space(&self) -> ColumnFamily {
            if self.has_records {
                ColumnFamily::Records
            } else {
                SPACE
            }
        }

        fn set(&mut self, name: &[u8], is_live: bool) {
            self.gaps.begin_version();
            if is_live {
                self.gaps.note_put(self.space(), name);
            }
            self.is_live.insert(name.to_vec(), is_live);
            self.gaps = self.gaps.newest();
        }

        fn rows(&self, span: &Span, order: Order) -> impl Iterator<Item = (&Vec<u8>, &bool)> {
            let rows = (!span.is_empty()).then(|| self.is_live.range::<[u8], _>(span.bounds()));
            order.arrange(rows.into_iter().flatten())
        }

        /// Checks the result of a scan, and returns how many tombstones it has met.
        fn scan(&self, span: &Span, order: Order, limit: usize) -> usize {
            let (mut found, tombstones) = (Vec::new(), Cell::new(0));
            let visit: Visit<'_> = &mut |name, _| {
                found.push(name.to_vec());
                if found.len() < limit {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            };
            let scanned = self
                .gaps
                .scan((self.space(), span, order), visit, |span, visit| {
                    for (name, is_live) in self.rows(span, order) {
                        if !is_live {
                            tombstones.update(|count| count + 1);
                            tokio::time::advance(COST_MIN).now_or_never();
                        } else if visit(name, &Bytes::new()).is_break() {
                            break;
                        }
                    }
                    Ok(())
                });
            scanned.unwrap();
            let live = self.rows(span, order).filter(|(_, is_live)| **is_live);
            let wanted: Vec<_> = live.map(|(name, _)| name.clone()).take(limit).collect();
            assert_eq!(found, wanted);
            tombstones.get()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn gaps_change_no_result_in_any_snapshot() {
        let rng = &mut seeded_rng();
        let name = |rng: &mut fastrand::Rng| (0..rng.u8(1..4)).map(|_| rng.u8(..3)).collect();
        let (mut store, mut snapshots) = (Model::default(), vec![Model::default(); 4]);
        for _ in 0..5_000 {
            let written: Vec<u8> = name(rng);
            store.set(&written, rng.u8(..4) == 0);
            snapshots[rng.usize(..4)] = store.clone();
            for snapshot in &snapshots {
                let (from, to) = (name(rng), (rng.u8(..8) > 0).then(|| name(rng)));
                let order = rng.choice([Order::Ascending, Order::Descending]).unwrap();
                snapshot.scan(&Span { from, to }, order, rng.usize(1..8));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_queue_skips_its_deleted_head_although_each_scan_is_overtaken() {
        for (order, flip) in [(Order::Ascending, 0), (Order::Descending, 0xffff)] {
            let (mut store, name) = (Model::default(), |at: u32| (at ^ flip).to_be_bytes());
            for head in 0..600 {
                let snapshot = store.clone();
                store.set(&name(head), false);
                store.set(&name(head + 5), true);
                if head >= 500 {
                    let tombstones = snapshot.scan(&Span::prefix(&[0]), order, 20);
                    assert!(head < 502 || tombstones < 5, "{tombstones} at {head}");
                }
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_page_of_a_set_skips_its_removed_members_but_finds_one_that_returns() {
        let members = [&[9; 12][..], b"key\0\x01\x07"].concat();
        let name = |member: u32| [&members[..], &member.to_be_bytes()].concat();
        let mut store = Model {
            has_records: true,
            ..Model::default()
        };
        for member in 0..510 {
            store.set(&name(member), member >= 500);
        }

        let page = |store: &Model| store.scan(&Span::prefix(&members), Order::Ascending, 10);
        assert_eq!([(); 3].map(|()| page(&store)), [500, 500, 0]);

        store.set(&name(250), true);
        assert_eq!(page(&store), 0);
    }

    #[test]
    fn a_full_set_keeps_its_costly_gaps() {
        let mut set = GapSet::default();
        for at in 0..3 * GAPS_MAX {
            let span = Span::prefix(&at.to_be_bytes());
            let cost = COST_MIN * if at == 0 { 1000 } else { 1 };
            set.insert(Gap {
                span,
                since: 0,
                cost,
            });
            assert!(set.0.len() <= GAPS_MAX);
        }
        assert!(set.containing(&0_usize.to_be_bytes()).is_some());
    }
}
