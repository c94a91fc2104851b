//! Carries out the [growth](sterna_core::growth) of a keyspace. Its state is [`Revision::growth`].
//!
//! The leader of each parent runs its copier, and the controller ends each stage.
//!
//! [`Revision::growth`]: sterna_placement::Revision::growth

use std::sync::atomic::Ordering;

use async_lock::Semaphore;
use futures_util::future::{join, join_all, ready};
use futures_util::stream::{self, StreamExt as _};
use sterna_core::growth::{Copier, Decision, Growth, LAG_MAX, Progress, Step, WAIT_MAX};
use sterna_core::node::Layout;
use sterna_core::{Duration, PartitionId, RegionId};
use sterna_placement::healing::HEALING_AUTHOR;
use sterna_placement::{MetadataChange, StoredGrowth};

use super::{CLUSTER_AUTHOR, unstored_step};
use crate::barrier::{Lag, Partition};
use crate::cluster::{Cluster, Current};
use crate::topology::try_change;
use crate::wait::{Job, Wait};

/// Half of a page, until the records are copied. Later pages may be larger.
const SHARE_BYTES: usize = 512 << 10;
/// The time limit of a copier's requests. A page may have a large value.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit of a survey's requests. All together get twice as long, by which they may delay a reopening.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);
/// After a reopening, clients get this long before the next closing.
const OPEN_MIN: Duration = Duration::from_secs(10);
/// The most copiers of a node that have requests in flight.
const CONCURRENT_COPIERS: usize = 32;
/// The most parents whose regions are compared at a time.
const CONCURRENT_BARRIERS: usize = 256;
/// The pause of a copier that is current or has failed, and between surveys.
const PAUSE: Duration = Duration::from_millis(400);
/// Replaces [`PAUSE`] while clients wait.
const CLOSED_PAUSE: Duration = Duration::from_millis(50);

/// One stage of a growth, as one node sees it.
struct Stage<'a> {
    cluster: &'a dyn Cluster,
    growth: Growth,
    stored: &'a StoredGrowth,
    layout: &'a Layout,
}

/// Ends the stages of each growth.
#[expect(clippy::infinite_loop, reason = "its caller drops it")]
pub(super) async fn run(cluster: &dyn Cluster) {
    loop {
        cluster.note_waits(Job::Growth, []);

        let current = cluster.current();
        let work = async {
            if let Some(stage) = Stage::of(cluster, &current) {
                stage.decide().await;
            }
        };
        cluster.during(&current, work).await;
    }
}

/// Aborts the growth, because self-healing waits for it.
pub(super) async fn cancel(cluster: &dyn Cluster, epoch: u64, why: String) {
    let abort = MetadataChange::YieldGrowth(epoch, why.clone());
    match try_change(cluster, abort, HEALING_AUTHOR.to_owned()).await {
        Ok(_) => tracing::warn!("the growth of a keyspace is aborted, because {why}"),
        Err(error) => tracing::info!(%error, "cannot abort the growth yet, although {why}"),
    }
}

/// Does this node's part in each growth, and in those that its region has missed, for as long as it is polled.
#[expect(clippy::infinite_loop, reason = "its caller drops it")]
pub(crate) async fn copy(cluster: &dyn Cluster) {
    loop {
        cluster.set_warning("growth", None);

        let current = cluster.current();
        let of_stage = async {
            if let Some(stage) = Stage::of(cluster, &current) {
                join(stage.copy_parents(), stage.warn_if_closed(&current)).await;
            }
        };
        let work = async {
            join(of_stage, copy_stranded(cluster, &current.layout)).await;
        };
        cluster.during(&current, work).await;
    }
}

/// What keeps a growth from its switch. Any node can tell which nodes are absent, but only the controller's knows the rest.
pub fn waits(cluster: &dyn Cluster) -> Vec<Wait> {
    let noted = cluster.state().waits_of(Job::Growth).into_iter();
    let others = noted.filter(|it| !matches!(it, Wait::Node(..)));

    absences(cluster).into_iter().chain(others).collect()
}

fn absences(cluster: &dyn Cluster) -> Vec<Wait> {
    let (connected, topology) = (cluster.connected(), cluster.current().topology);
    let why = "cannot be reached, and the switch needs it";

    let absent = topology.nodes().filter(|it| !connected.contains(&it.id));
    absent
        .map(|it| Wait::for_node(&topology, it.id, why))
        .collect()
}

/// How much of the keyspace that grows is copied. `None` if a new partition does not answer.
pub async fn copied_percent(cluster: &dyn Cluster) -> Option<u64> {
    let layout = cluster.current().layout;
    let requests = layout.growth?.survey(&layout);
    let count = requests.len() as u64;

    let (mut outcomes, mut sum) = (cluster.call_all(requests, SURVEY_TIMEOUT), 0);
    while let Some(outcome) = outcomes.next().await {
        sum += u64::from(Progress::of(outcome)?.percent);
    }
    sum.checked_div(count)
}

impl<'a> Stage<'a> {
    fn of(cluster: &'a dyn Cluster, current: &'a Current) -> Option<Self> {
        Some(Self {
            cluster,
            growth: current.layout.growth?,
            stored: current.revision.growth.as_ref()?,
            layout: &current.layout,
        })
    }

    #[expect(clippy::infinite_loop, reason = "the next revision ends it")]
    async fn decide(&self) {
        let (cluster, growth) = (self.cluster, self.growth);
        let mut obstacle = None;

        loop {
            self.pause().await;

            let waits = absences(cluster).into_iter().chain(obstacle.take());
            cluster.note_waits(Job::Growth, waits);

            let now = cluster.now();
            let survey = cluster
                .call_all(growth.survey(self.layout), SURVEY_TIMEOUT)
                .all(|it| ready(growth.is_ready(it, now)));
            let are_all_ready = cluster.within(2 * SURVEY_TIMEOUT, survey).await == Some(true);

            let Some(decision) = growth.decide(are_all_ready, self.age()) else {
                continue;
            };
            if decision == Decision::Close && self.may_close() {
                obstacle = self.lagging_region().await;
            }

            if decision != Decision::Close || obstacle.is_none() && self.may_close() {
                let advance = MetadataChange::AdvanceGrowth(growth.stage, decision);
                obstacle = self.change(advance).await;
            }
        }
    }

    /// A closing would only stall the clients unless all nodes are there.
    fn may_close(&self) -> bool {
        let has_just_reopened = self.stored.closings > 0 && self.age() < OPEN_MIN;
        absences(self.cluster).is_empty() && !has_just_reopened
    }

    /// So it would unless the regions get each other's changes within [`LAG_MAX`].
    async fn lagging_region(&self) -> Option<Wait> {
        let source = self.layout.keyspaces.get(&self.growth.source).into_iter();
        let mut barriers = Vec::new();
        for (regions, number) in source.flat_map(|it| it.replicas.values()).zip(0..) {
            barriers.push(self.lag_of(number, regions.keys().copied().collect()));
        }

        let barriers = stream::iter(barriers).buffer_unordered(CONCURRENT_BARRIERS);
        let region = barriers.filter_map(ready).next().await?;

        let topology = self.cluster.current().topology;
        let who = topology.region(region);
        let who = who.map_or("a region".to_owned(), |it| format!("region {}", it.name));
        let seconds = LAG_MAX.as_secs();
        let message = format!(
            "{who} must get the changes of the others within {seconds} s before the switch"
        );
        Some(Wait::Region(region, message))
    }

    /// A region that does not get the changes of a parent in time, or [`RegionId::ALL`] if it is not known which.
    async fn lag_of(&self, number: u16, regions: Vec<RegionId>) -> Option<RegionId> {
        if regions.len() == 1 {
            return None;
        }

        let parent = Partition {
            cluster: self.cluster,
            keyspace: self.growth.source,
            number,
            timeout: LAG_MAX,
        };

        // The exchange gets longer than it may take, so that it can tell which region is behind.
        let began = self.cluster.time();
        let exchange = parent.exchange(&regions, &regions);

        match self.cluster.within(2 * LAG_MAX, exchange).await {
            Some(Ok(())) if self.cluster.time().since(began) <= LAG_MAX => None,
            Some(Err(Lag::Behind(region) | Lag::Silent(region, _))) => Some(region),
            Some(Ok(())) | None => Some(RegionId::ALL),
        }
    }

    async fn copy_parents(&self) {
        let turns = Semaphore::new(CONCURRENT_COPIERS);

        let mut parents = Vec::from_iter(self.layout.own_partitions());
        parents.retain(|it| it.keyspace == self.growth.source);
        let copiers = Vec::from_iter(parents.into_iter().map(|it| self.copy(it, &turns)));
        join_all(copiers).await;
    }

    /// Copies a parent whenever this node leads it.
    async fn copy(&self, parent: PartitionId, turns: &Semaphore) {
        let cluster = self.cluster;

        while let Some(mut copier) = Copier::new(self.layout, parent, SHARE_BYTES) {
            let mut outcomes = Vec::new();
            while cluster.view().leaders.get(&parent) == Some(&cluster.me()) {
                match copier.next(std::mem::take(&mut outcomes)) {
                    Step::Send(requests) => {
                        let _turn = turns.acquire().await;
                        outcomes = cluster.call_all(requests, COPY_TIMEOUT).collect().await;
                        continue;
                    }
                    Step::Abort(why) => {
                        let abort = MetadataChange::AbortGrowth(self.stored.began, why.to_owned());
                        if let Some(wait) = self.change(abort).await {
                            tracing::info!("cannot abort the growth yet: {}", wait.message());
                        }
                    }
                    Step::Pause => {}
                }
                self.pause().await;
            }
            self.pause().await;
        }
    }

    /// The controller reopens a keyspace long before its clients give up, so a node that still has it closed then is cut off.
    async fn warn_if_closed(&self, current: &Current) {
        if !self.growth.is_closed {
            return;
        }
        while self.age() <= WAIT_MAX {
            self.cluster.sleep(PAUSE).await;
        }

        let (name, home) = (&self.stored.keyspace, &current.revision.home);
        let warning = format!(
            "keyspace `{name}` is closed for its switch to more partitions until this node hears from region `{home}`"
        );
        self.cluster.set_warning("growth", Some(warning));
    }

    /// Returns why the home region has not stored the change.
    async fn change(&self, change: MetadataChange) -> Option<Wait> {
        let changed = try_change(self.cluster, change, CLUSTER_AUTHOR.to_owned()).await;
        changed
            .err()
            .map(|error| unstored_step(self.cluster, &error))
    }

    fn age(&self) -> Duration {
        Duration::from_millis(self.cluster.now_ms().abs_diff(self.stored.stage_at_ms))
    }

    async fn pause(&self) {
        let time = if self.growth.is_closed {
            CLOSED_PAUSE
        } else {
            PAUSE
        };
        self.cluster.sleep(time).await;
    }
}

/// Copies the [stranded](Layout::stranded) partitions that this node leads, until no child waits.
async fn copy_stranded(cluster: &dyn Cluster, layout: &Layout) {
    if layout.stranded.is_empty() {
        return;
    }

    let start = cluster.time();
    loop {
        let view = cluster.view();
        let parents = layout.stranded.keys().copied();
        let led = parents.filter(|it| view.leaders.get(it) == Some(&cluster.me()));
        let copiers = Vec::from_iter(led.map(|it| copy_until_pause(cluster, it, layout)));
        let copiers = stream::iter(copiers).buffer_unordered(CONCURRENT_COPIERS);
        let obstacles: Vec<_> = copiers.collect().await;

        let have_begun = have_children_begun(cluster, layout).await;
        let is_slow = !have_begun && cluster.time().since(start) > WAIT_MAX;
        let obstacle = obstacles.into_iter().flatten().next();
        let warning = format!(
            "a keyspace has grown since this node's topology file was written, and opens in this region when its new partitions are filled: {}",
            obstacle.unwrap_or("that needs all nodes of the region")
        );
        cluster.set_warning("stranded", is_slow.then_some(warning));

        if have_begun {
            let copied_in = &cluster.state().stranded_copied_in;
            return copied_in.store(layout.epoch, Ordering::Relaxed);
        }
        cluster.sleep(PAUSE).await;
    }
}

/// Returns what the copier cannot overcome, if anything.
async fn copy_until_pause(
    cluster: &dyn Cluster,
    parent: PartitionId,
    layout: &Layout,
) -> Option<&'static str> {
    let (mut copier, mut outcomes) = (Copier::new(layout, parent, SHARE_BYTES)?, Vec::new());
    loop {
        match copier.next(outcomes) {
            Step::Send(requests) => {
                outcomes = cluster.call_all(requests, COPY_TIMEOUT).collect().await;
            }
            Step::Pause => return None,
            Step::Abort(why) => return Some(why),
        }
    }
}

/// Whether all children in this region have an incarnation.
async fn have_children_begun(cluster: &dyn Cluster, layout: &Layout) -> bool {
    let firsts = layout.stranded.keys().filter(|it| it.number() == 0);
    let growths = firsts.filter_map(|it| layout.missed_growth(*it));
    let surveys = growths.flat_map(|it| it.survey(layout));
    let own = Vec::from_iter(surveys.filter(|it| it.region == Some(layout.region)));

    cluster
        .call_all(own, SURVEY_TIMEOUT)
        .all(|it| ready(Progress::of(it).is_some_and(|child| child.has_incarnation)))
        .await
}
