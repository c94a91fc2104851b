//! Carries out the [growth](sterna_core::growth) of a keyspace. The leader of each parent runs its copier, and the leader of the topology
//! in the home region ends each stage. All state is stored, so their successors go on after a crash.

use futures_util::future::{join_all, ready};
use futures_util::stream::{self, Stream, StreamExt as _};
use sterna_core::growth::{Copier, Decision, Growth, LAG_MAX, Progress, Step, WAIT_MAX};
use sterna_core::node::Layout;
use sterna_core::{Duration, Outcome, PartitionId, Request};
use sterna_placement::{ChangeEntry, ChangeError, Revision, StoredGrowth, Topology};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::handle::Handle;
use super::metadata::MetadataChange;

/// Half of a page, until the records are copied. Later pages may be larger.
pub(super) const SHARE_BYTES: usize = 512 << 10;
/// The time limit of a copier's requests. A page may have a large value.
pub(super) const COPY_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit of a survey's requests. All together get twice as long, by which they may delay a reopening.
pub(super) const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);
/// After a reopening, clients get this long before the next closing.
const OPEN_MIN: Duration = Duration::from_secs(10);
/// The most requests of a copier or a survey that are in flight.
const CONCURRENT_REQUESTS: usize = 1_024;
/// The most copiers of a node that have requests in flight.
pub(super) const CONCURRENT_COPIERS: usize = 32;
/// The pause of a copier that is current or has failed, and between surveys.
pub(super) const PAUSE: Duration = Duration::from_millis(400);
/// Replaces [`PAUSE`] while clients wait.
const CLOSED_PAUSE: Duration = Duration::from_millis(50);

async fn pause(stored: &StoredGrowth) {
    sleep(if stored.is_closed {
        CLOSED_PAUSE
    } else {
        PAUSE
    })
    .await;
}

/// Does this node's part in each growth, until `stop`.
pub(super) async fn run(handle: Handle, stop: CancellationToken) {
    let mut revisions = handle.revisions();
    loop {
        let revision = revisions.borrow_and_update().clone();
        let layout = handle.shared.layout.load_full();
        handle.set_warning("growth", None);
        tokio::select! {
            () = stop.cancelled() => return,
            _ = revisions.changed() => {}
            Some(()) = handle.work_on_stage(&revision, &layout) => {}
            Some(()) = handle.copy_stranded(&layout) => {}
        }
    }
}

impl Handle {
    /// Returns `None` without a growth, and otherwise never.
    async fn work_on_stage(&self, revision: &Revision, layout: &Layout) -> Option<()> {
        let stored = revision.growth.as_ref()?;
        let growth = layout.growth.filter(|it| it.stage == stored.stage)?;
        let turns = &Semaphore::new(CONCURRENT_COPIERS);
        let parents = layout.own_partitions().into_iter();
        let copiers = parents
            .filter(|it| it.keyspace == growth.source)
            .map(|it| self.copy(it, layout, stored, turns));
        tokio::join!(join_all(copiers), self.decide(growth, stored, layout)).1
    }

    /// Copies a parent whenever this node leads it.
    async fn copy(
        &self,
        parent: PartitionId,
        layout: &Layout,
        stored: &StoredGrowth,
        turns: &Semaphore,
    ) {
        while let Some(mut copier) = Copier::new(layout, parent, SHARE_BYTES) {
            let mut outcomes = Vec::new();
            while self.view().leaders.get(&parent) == Some(&self.node()) {
                match copier.next(std::mem::take(&mut outcomes)) {
                    Step::Send(requests) => {
                        let _turn = turns.acquire().await;
                        outcomes = self.call_all(requests, COPY_TIMEOUT).collect().await;
                        continue;
                    }
                    Step::Abort(why) => {
                        self.change_growth(MetadataChange::AbortGrowth(stored.began, why))
                            .await;
                    }
                    Step::Pause => {}
                }
                pause(stored).await;
            }
            pause(stored).await;
        }
    }

    async fn decide(&self, growth: Growth, stored: &StoredGrowth, layout: &Layout) -> ! {
        let age = || Duration::from_millis((self.now().0 / 1_000).abs_diff(stored.stage_at_ms));
        loop {
            pause(stored).await;
            if growth.is_closed && age() > WAIT_MAX {
                let (name, home) = (&stored.keyspace, &self.revision().home);
                self.set_warning("growth", Some(format!("keyspace `{name}` is closed for its switch to more partitions until this node hears from region `{home}`")));
            }
            if !self.leads_metadata(&self.revision()) {
                continue;
            }
            let now = self.now();
            let survey = self
                .call_all(growth.survey(layout), SURVEY_TIMEOUT)
                .all(|it| ready(growth.is_ready(it, now)));
            let are_all_ready = timeout(2 * SURVEY_TIMEOUT, survey).await == Ok(true);
            let may_close =
                || (stored.closings == 0 || age() >= OPEN_MIN) && self.absent_nodes().is_empty();
            if let Some(decision) = growth.decide(are_all_ready, age())
                && (decision != Decision::Close
                    || may_close() && self.are_regions_level(growth, layout).await)
            {
                self.change_growth(MetadataChange::AdvanceGrowth(growth.stage, decision))
                    .await;
            }
        }
    }

    /// Whether the regions get each other's changes within [`LAG_MAX`]. Otherwise a closing would only stall the clients.
    async fn are_regions_level(&self, growth: Growth, layout: &Layout) -> bool {
        self.call_all(growth.replication_probes(layout), LAG_MAX)
            .all(|it| ready(matches!(it, Outcome::Replicated(_))))
            .await
    }

    async fn change_growth(&self, change: MetadataChange) {
        if let Err(error) = Box::pin(self.try_change(change, "the cluster".to_owned(), false)).await
        {
            tracing::debug!(%error, "cannot end a stage of the growth now");
        }
    }

    pub(super) fn call_all(
        &self,
        requests: Vec<Request>,
        timeout: Duration,
    ) -> impl Stream<Item = Outcome> {
        stream::iter(requests)
            .map(move |it| self.call(it, timeout))
            .buffered(CONCURRENT_REQUESTS)
    }

    /// Ends a growth before a forced change to `next`. The lost home may have switched, and what was written since must not be undone.
    pub(super) async fn end_growth_by_force(
        &self,
        current: Revision,
        next: &str,
        entry: &ChangeEntry,
    ) -> Result<Revision, ChangeError> {
        let layout = self.shared.layout.load_full();
        let (Some(growth), Some(stored)) = (layout.growth, current.growth.clone()) else {
            return Ok(current);
        };
        let refuse = |why: String| {
            ChangeError::Impossible(format!(
                "keyspace `{}` may have switched to more partitions, and {why}",
                stored.keyspace
            ))
        };
        let next = Topology::parse("topology", next)?;
        let is_kept = next.keyspace_named(&stored.keyspace).is_some();
        if is_kept && next.region(current.home()).is_some() {
            // It may switch at any moment, so it must abort the growth itself.
            current.check_no_growth()?;
        }
        // A lost leader of a strong partition may have written to our replicas.
        let mut is_in_use = false;
        if is_kept && growth.is_closed && layout.is_strong(growth.source) {
            for outcome in self
                .call_all(growth.survey(&layout), COPY_TIMEOUT)
                .collect::<Vec<_>>()
                .await
            {
                is_in_use |= Progress::of(outcome)
                    .ok_or_else(|| refuse("one of them does not answer: try again".to_owned()))?
                    .is_in_use;
            }
        }
        if is_in_use {
            current.advance_growth(growth.stage, Decision::Switch, entry.clone())
        } else {
            current.abort_growth(
                stored.began,
                "the topology was changed by force",
                entry.clone(),
            )
        }
    }

    /// The names of the nodes to which this one has no connection.
    pub fn absent_nodes(&self) -> Vec<String> {
        let (peers, topology) = (self.shared.network.stats(), self.topology());
        let is_there =
            |node| node == self.node() || peers.iter().any(|it| it.peer == node && it.is_connected);
        topology
            .nodes()
            .filter(|it| !is_there(it.id))
            .map(|it| it.name.clone())
            .collect()
    }

    /// How much of the keyspace that grows is copied. `None` if a new partition does not answer.
    pub async fn copied_percent(&self) -> Option<u64> {
        let layout = self.shared.layout.load_full();
        let requests = layout.growth?.survey(&layout);
        let count = requests.len() as u64;
        let (mut outcomes, mut sum) = (self.call_all(requests, SURVEY_TIMEOUT), 0);
        while let Some(outcome) = outcomes.next().await {
            sum += u64::from(Progress::of(outcome)?.percent);
        }
        sum.checked_div(count)
    }
}
