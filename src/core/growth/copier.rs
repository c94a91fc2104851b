//! Copies a parent to its children in one region. The children store how far they are, so a copier may end at any time, and several may run.

use std::collections::BTreeMap;
use std::mem::take;
use std::ops::Range;

use crate::databases::{DATABASES, client_key};
use crate::node::Layout;
use crate::{
    Element, Eviction, KeyspaceKind, Outcome, PartitionId, RecordKey, RegionId, Request,
    Unavailable, VersionVector, Wall,
};

use super::{
    CopyPosition, Growth, GrowthData, GrowthRequest, Page, PageQuery, Progress, Scan, data, request,
};

/// The most entries of a journal that may wait for the copier.
const BACKLOG_MAX: u64 = 5_000_000;
/// After the records, pages are up to so many times as large. Each write to a table adds responses at the end of the scan, so from then on the
/// copy must outrun its clients.
const FINAL_PAGE_FACTOR: usize = 4;

/// What the owner of a [`Copier`] must do.
#[derive(Clone, PartialEq, Debug)]
pub enum Step {
    /// Send these requests concurrently, and pass their outcomes to [`Copier::next`], in order.
    Send(Vec<Request>),
    /// Wait a moment, and call [`Copier::next`] without outcomes.
    Pause,
    /// Abort the growth, for this reason.
    Abort(&'static str),
}

/// The requests that are under way.
#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    /// With the time of the page that the children import, if there is one.
    Children(Option<Wall>),
    Drain,
    Export,
}

/// Copies a parent during one stage.
#[derive(Debug)]
pub struct Copier {
    growth: Growth,
    parent: PartitionId,
    regions: Vec<RegionId>,
    children: Range<u16>,
    places_per_child: u16,
    share_bytes: usize,
    final_share_bytes: usize,
    /// A child's share of the size limit, and what it does when that is full.
    child_capacity: Option<(u64, Eviction)>,
    phase: Phase,
    progress: Vec<Progress>,
    /// The last writes of clients in all regions, once the parent is closed everywhere.
    drained: Option<VersionVector>,
    /// The last position that was missing from the journal. Only a second miss is fatal: another copier may have truncated it.
    lacked: Option<CopyPosition>,
}

impl Copier {
    /// `None` unless the partition is a parent. See [`PageQuery::share_bytes`].
    pub fn new(layout: &Layout, parent: PartitionId, share_bytes: usize) -> Option<Self> {
        let missed = layout.missed_growth(parent);
        let growth = missed.or(layout.growth.filter(|it| it.source == parent.keyspace))?;
        let copy = layout.keyspaces.get(&growth.copy)?;
        let count = u16::try_from(copy.replicas.len()).ok()?;
        // A stranded parent has no regions to drain, and its writes must be kept whatever their size.
        let regions = layout.regions(parent).into_iter().flat_map(BTreeMap::keys);
        let capacity = copy.cache.capacity.filter(|_| missed.is_none());

        // Several parents are copied side by side anyway. The pages of a strong keyspace share the links between regions with its clients.
        let (_, parents) = parent.place(layout.partitions);
        let final_factor = if copy.is_strong() {
            1
        } else {
            FINAL_PAGE_FACTOR.div_ceil(usize::from(parents))
        };

        Some(Self {
            growth,
            parent,
            regions: regions.copied().collect(),
            children: layout.children(parent, growth.copy)?,
            places_per_child: PartitionId::COUNT_MAX / count,
            share_bytes,
            final_share_bytes: final_factor * share_bytes,
            child_capacity: capacity.map(|it| (it.bytes_max / u64::from(count), it.eviction)),
            phase: Phase::Idle,
            progress: Vec::new(),
            drained: None,
            lacked: None,
        })
    }

    /// Goes on with the outcomes of the last step. After any failure, it pauses and asks the children again.
    pub fn next(&mut self, outcomes: Vec<Outcome>) -> Step {
        let step = match take(&mut self.phase) {
            Phase::Idle => Some(self.ask_children(None, std::iter::repeat(GrowthRequest::Survey))),
            Phase::Children(read_at) => self.on_progress(read_at, outcomes),
            Phase::Drain => Some(self.on_drained(outcomes)),
            Phase::Export => outcomes
                .into_iter()
                .find_map(data)
                .and_then(|it| self.on_page(it)),
        };
        step.unwrap_or(Step::Pause)
    }

    fn on_progress(&mut self, read_at: Option<Wall>, outcomes: Vec<Outcome>) -> Option<Step> {
        if outcomes.contains(&Outcome::Unavailable(Unavailable::DiskFull)) {
            return Some(Step::Abort("a disk is nearly full"));
        }
        self.progress = outcomes
            .into_iter()
            .map(Progress::of)
            .collect::<Option<_>>()?;
        if self.is_a_child_overfull() {
            return Some(Step::Abort(
                "a new partition would exceed its share of the size limit. Raise --max-size, or take fewer partitions",
            ));
        }
        let Growth {
            source,
            stage,
            is_closed,
            ..
        } = self.growth;
        if self
            .progress
            .iter()
            .all(|it| it.sealed >= stage || Some(it.current_at) == read_at)
        {
            return None;
        }
        if !is_closed || self.drained.is_some() {
            return Some(self.export());
        }
        self.phase = Phase::Drain;
        let drain = |region: &RegionId| {
            request(
                source,
                self.parent.number(),
                Some(*region),
                GrowthRequest::Drain(stage),
            )
        };
        Some(Step::Send(self.regions.iter().map(drain).collect()))
    }

    fn is_a_child_overfull(&self) -> bool {
        let mut sizes = self.progress.iter().map(|it| it.live_bytes);
        let mean = sizes.clone().sum::<u64>() / self.progress.len().max(1) as u64;
        let bytes_max = match self.child_capacity {
            None => return false,
            Some((share, Eviction::Never)) => share,
            // Children vary around their share, and a parent may close before it has evicted its own excess. They evict both later.
            Some((share, _)) => 2 * share.max(mean),
        };
        sizes.any(|it| it > bytes_max)
    }

    fn on_drained(&mut self, outcomes: Vec<Outcome>) -> Step {
        self.drained =
            outcomes
                .into_iter()
                .try_fold(VersionVector::default(), |mut all, outcome| {
                    let GrowthData::Drained(changes) = data(outcome)? else {
                        return None;
                    };
                    all.join(&changes);
                    Some(all)
                });
        self.export()
    }

    /// What all children have.
    fn position(&self) -> CopyPosition {
        let positions = self.progress.iter().map(|it| &it.position);
        CopyPosition {
            journal: positions.clone().map(|it| it.journal).min().flatten(),
            scan: positions
                .map(|it| &it.scan)
                .min()
                .cloned()
                .unwrap_or_default(),
        }
    }

    fn export(&mut self) -> Step {
        self.phase = Phase::Export;
        let from = self.position();
        let share_bytes = match from.scan {
            Scan::Start | Scan::Definitions(_) | Scan::Records(_) => self.share_bytes,
            Scan::Responses(_) | Scan::Done => self.final_share_bytes,
        };

        let export = GrowthRequest::Export(PageQuery {
            stage: self.growth.stage,
            from,
            share_bytes,
        });
        Step::Send(vec![request(
            self.growth.source,
            self.parent.number(),
            None,
            export,
        )])
    }

    fn on_page(&mut self, data: GrowthData) -> Option<Step> {
        const LOST: Step = Step::Abort(
            "a partition has lost data during the copy, or all its replicas have restarted while another region was away",
        );
        let GrowthData::Page(Some(mut page)) = data else {
            let position = self.position();
            return (self.lacked.replace(position.clone()) == Some(position)).then_some(LOST);
        };
        if self
            .progress
            .iter()
            .any(|it| it.origin.is_some() && it.origin != page.origin)
        {
            return Some(LOST);
        }
        if page.to.journal < page.as_of.checked_sub(BACKLOG_MAX) {
            return Some(Step::Abort(
                "clients write faster than the keyspace is copied",
            ));
        }
        let drained = self.drained.as_ref();
        let turns = take(&mut page.supplement.turns);
        page.supplement.inheritance = page
            .supplement
            .inheritance
            .filter(|it| drained.is_some_and(|all| it.state.coverage.applied.includes(all)));
        let (records, responses, read_at) = (
            take(&mut page.records),
            take(&mut page.responses),
            page.read_at,
        );
        let mut parts = vec![page; self.children.len()];
        for record in records {
            for part in self.parts_for(self.place(&record.0), &mut parts) {
                part.records.push(record.clone());
            }
        }
        for turn in turns {
            for part in self.parts_for(self.place(&turn.0), &mut parts) {
                part.supplement.turns.push(turn.clone());
            }
        }
        for response in responses {
            for part in self.parts_for(response.place, &mut parts) {
                part.responses.push(response.clone());
            }
        }
        Some(self.ask_children(Some(read_at), parts.into_iter().map(GrowthRequest::Import)))
    }

    /// `None` for what each partition has: the definitions of tables, and the settings of Redis.
    fn place(&self, RecordKey { key, element }: &RecordKey) -> Option<u16> {
        let kind = self.parent.kind();
        match kind {
            KeyspaceKind::Http => Some(kind.place(key)),
            KeyspaceKind::Tables => (*element != Element::Value).then(|| kind.place(key)),
            KeyspaceKind::Redis => {
                let (database, key) = client_key(key);
                (database < DATABASES).then(|| kind.place(&key))
            }
        }
    }

    /// The part of the child with this place, or else all parts.
    fn parts_for<'a>(&self, place: Option<u16>, parts: &'a mut [Box<Page>]) -> &'a mut [Box<Page>] {
        let Some(place) = place else { return parts };
        let index = usize::from(place / self.places_per_child) % parts.len();
        parts.get_mut(index..=index).unwrap_or_default()
    }

    fn ask_children(
        &mut self,
        read_at: Option<Wall>,
        requests: impl Iterator<Item = GrowthRequest>,
    ) -> Step {
        self.phase = Phase::Children(read_at);
        let each = self.children.clone().zip(requests);
        Step::Send(
            each.map(|(child, what)| request(self.growth.copy, child, None, what))
                .collect(),
        )
    }
}
