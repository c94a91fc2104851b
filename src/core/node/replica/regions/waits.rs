//! Requests that wait for other regions: some must see changes that have not arrived here yet, others are answered once
//! their own change has arrived in the other regions.

use std::collections::BTreeMap;

use crate::node::protocol::Output;
use crate::node::requests::{Pending, ReplyTo};
use crate::node::services::StepContext;
use crate::replicate::Replicator;
use crate::request::{Consistency, Operation, Outcome, Request, WhenBehind};
use crate::{
    Dependency, Duration, Feature, PartitionId, RegionId, Session, State, Time, Timestamp,
    VersionVector,
};

use super::sessions::Knowledge;

/// A request that waits until this region has received changes of other regions.
#[derive(Debug)]
struct IncomingWait {
    id: u64,
    needed: VersionVector,
    /// Regions that have not answered yet which changes they have. Their answers are added to `needed`.
    unanswered: Vec<RegionId>,
    /// What the session has seen, as far as no watermark has shown that it is here.
    dependencies: Vec<Dependency>,
    until: Time,
    pending: Pending,
}

impl IncomingWait {
    /// Whether it waits for nothing but `needed`.
    fn knows_all_changes(&self) -> bool {
        self.unanswered.is_empty() && self.dependencies.is_empty()
    }

    /// Whether it waits only for the end of a reveal.
    fn is_held(&self) -> bool {
        self.knows_all_changes() && self.needed.is_empty()
    }
}

/// A request that is answered once other regions have received changes of this one.
#[derive(Debug)]
struct OutgoingWait {
    needed: VersionVector,
    regions: Vec<RegionId>,
    outcome: Outcome,
    pending: Pending,
}

#[derive(Debug)]
pub(crate) struct RegionWaits {
    partition: PartitionId,
    last_id: u64,
    incoming: Vec<IncomingWait>,
    outgoing: Vec<OutgoingWait>,
}

impl RegionWaits {
    pub(crate) fn new(partition: PartitionId) -> Self {
        Self {
            partition,
            last_id: 0,
            incoming: Vec::new(),
            outgoing: Vec::new(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.incoming.is_empty() && self.outgoing.is_empty()
    }

    /// Whether a request waits for other regions, or another region asks which changes are here.
    pub(super) fn has_outgoing(&self) -> bool {
        !self.outgoing.is_empty()
    }

    pub(crate) fn has_writes(&self) -> bool {
        let mut incoming = self.incoming.iter();
        incoming.any(|wait| wait.pending.is_write())
    }

    /// Lets a request wait if it must see changes that are not here yet. Returns it if it need not wait.
    pub(crate) fn admit(
        &mut self,
        pending: Pending,
        knowledge: Knowledge<'_>,
        step: &mut StepContext<'_>,
    ) -> Option<Pending> {
        let Knowledge {
            state, replicator, ..
        } = knowledge;
        let request = &pending.request;
        let (layout, now) = (step.layout(), step.clocks.time);
        let reads_all =
            !pending.is_write() && layout.consistency(request) == Consistency::AllRegions;

        let mut needed = VersionVector::default();
        if let Operation::AwaitChanges(_, changes) = &request.operation {
            needed.join(changes);
        }

        let mut dependencies = Vec::new();
        let mut to_ask: Vec<(RegionId, Timestamp)> = Vec::new();
        for &region in replicator.regions() {
            let all = request.session.dependencies();
            let elsewhere = all.filter(|seen| seen.origin == region && seen.at != layout.region);
            if Feature::Watermarks.is_in(layout.cluster_version)
                && !knowledge.is_clock_behind(now, region)
            {
                dependencies.extend(elsewhere.filter(|seen| !knowledge.has(seen)));
            } else if let Some(seen) = elsewhere.max_by_key(|seen| seen.timestamp) {
                // A question also makes the region send what it holds back.
                let is_usable = !replicator.is_catching_up(now, region);
                match replicator.status(region).filter(|_| is_usable) {
                    // The region's version vector includes all its changes up to that timestamp.
                    Some(status) if status.closed_timestamp >= seen.timestamp => {
                        let changes = status.coverage.applied.iter();
                        let own = changes.filter(|dot| dot.origin.region == region);
                        own.for_each(|dot| needed.add(dot));
                    }
                    Some(_) | None => to_ask.push((region, seen.timestamp)),
                }
            }

            let is_stale = request
                .fresh_as_of
                .is_some_and(|wanted| replicator.as_of(region) < wanted);
            let is_asked = to_ask.iter().any(|(asked, _)| *asked == region);
            if (is_stale || reads_all) && !is_asked {
                to_ask.push((region, Timestamp::ZERO));
            }
        }
        if to_ask.is_empty() && dependencies.is_empty() && state.coverage.applied.includes(&needed)
        {
            return Some(pending);
        }

        self.last_id += 1;
        let wait = request.wait.max(Duration::from_millis(1));
        let until = pending.deadline.min(now.after(wait));
        for &(region, after) in &to_ask {
            let question = Request {
                region: None,
                keyspace: self.partition.keyspace,
                operation: Operation::AwaitReplication {
                    index: self.partition.number(),
                    after,
                    regions: Vec::new(),
                },
                consistency: Some(Consistency::Regional),
                session: Session::default(),
                fresh_as_of: None,
                wait: Duration::ZERO,
                when_behind: WhenBehind::Refuse,
            };
            let reply_to = ReplyTo::IncomingWait(self.partition, self.last_id);
            let question = Pending::new(reply_to, question, now..pending.deadline, region);
            step.services.to_route.push(question);
        }
        self.incoming.push(IncomingWait {
            id: self.last_id,
            needed,
            unanswered: to_ask.into_iter().map(|(region, _)| region).collect(),
            dependencies,
            until,
            pending,
        });
        None
    }

    /// Lets a request wait for the end of a reveal.
    pub(crate) fn hold(&mut self, pending: Pending) {
        self.last_id += 1;
        self.incoming.push(IncomingWait {
            id: self.last_id,
            needed: VersionVector::default(),
            unanswered: Vec::new(),
            dependencies: Vec::new(),
            until: pending.latest_start(),
            pending,
        });
    }

    /// Whether a request waits for nothing else.
    pub(super) fn has_held(&self) -> bool {
        self.incoming.iter().any(IncomingWait::is_held)
    }

    /// Whether such a request is about to miss its deadline.
    pub(super) fn has_urgent(&self, now: Time, sync_time: Duration) -> bool {
        self.incoming
            .iter()
            .any(|wait| wait.is_held() && wait.pending.is_urgent(now, sync_time))
    }

    /// Drops the dependencies that have arrived. Returns the timestamp that each region could close to help the others.
    pub(super) fn update_dependencies(
        &mut self,
        knowledge: Knowledge<'_>,
    ) -> BTreeMap<RegionId, Timestamp> {
        let mut wanted: BTreeMap<RegionId, Timestamp> = BTreeMap::new();
        let mut want = |region, timestamp: Timestamp| {
            let latest = wanted.entry(region).or_default();
            *latest = timestamp.max(*latest);
        };

        for wait in &mut self.incoming {
            wait.dependencies.retain(|seen| !knowledge.has(seen));
            for seen in &wait.dependencies {
                want(seen.origin, seen.timestamp);
                if let Some(time) = seen.visited {
                    want(seen.at, time);
                }
            }
        }

        wanted.retain(|region, _| knowledge.replicator.regions().any(|it| it == region));
        wanted
    }

    /// Another region has answered which changes it has.
    pub(super) fn on_version_vector(&mut self, id: u64, region: RegionId, has: &VersionVector) {
        if let Some(wait) = self.incoming.iter_mut().find(|wait| wait.id == id) {
            wait.needed.join(has);
            wait.unanswered.retain(|other| *other != region);
        }
    }

    /// Takes back the requests whose changes have arrived.
    pub(super) fn take_arrived(&mut self, state: &State) -> Vec<Pending> {
        if state.staging.is_revealing() {
            return Vec::new();
        }

        let applied = &state.coverage.applied;
        let is_over =
            |wait: &mut IncomingWait| wait.knows_all_changes() && applied.includes(&wait.needed);
        let over = self.incoming.extract_if(.., is_over);
        over.map(|wait| wait.pending).collect()
    }

    /// Takes back the requests that have waited for too long.
    pub(super) fn take_late(&mut self, now: Time) -> Vec<Pending> {
        let late = self.incoming.extract_if(.., |wait| wait.until <= now);
        late.map(|wait| wait.pending).collect()
    }

    /// Takes back all requests that wait for changes.
    pub(crate) fn take_incoming(&mut self) -> impl Iterator<Item = Pending> {
        let incoming = std::mem::take(&mut self.incoming).into_iter();
        incoming.map(|wait| wait.pending)
    }

    /// Answers a request once these regions have received these changes.
    pub(crate) fn reply_when_replicated(
        &mut self,
        needed: VersionVector,
        regions: Vec<RegionId>,
        outcome: Outcome,
        pending: Pending,
    ) {
        self.outgoing.push(OutgoingWait {
            needed,
            regions,
            outcome,
            pending,
        });
    }

    /// Answers the requests whose change has arrived in the other regions, and late ones. Without a replicator, this replica does not
    /// lead.
    pub(super) fn answer_replicated(
        &mut self,
        now: Time,
        replicator: Option<&Replicator>,
        outputs: &mut Vec<Output>,
    ) {
        let has = |region: &RegionId, needed: &VersionVector| {
            let status = replicator.and_then(|replicator| replicator.status(*region));
            status.is_some_and(|status| status.coverage.applied.includes(needed))
        };
        let is_over =
            |wait: &mut OutgoingWait| wait.regions.iter().all(|region| has(region, &wait.needed));
        for wait in self.outgoing.extract_if(.., is_over) {
            wait.pending.reply(wait.outcome, outputs);
        }
        let is_late =
            |wait: &mut OutgoingWait| replicator.is_none() || wait.pending.deadline <= now;
        for wait in self.outgoing.extract_if(.., is_late) {
            // A write is already committed in this region.
            let outcome = if wait.pending.is_write() {
                Outcome::Unknown
            } else {
                Outcome::NotYet
            };
            wait.pending.reply(outcome, outputs);
        }
    }
}
