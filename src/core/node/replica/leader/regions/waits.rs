//! Requests that wait for other regions: some must see changes that have not arrived here yet, others are answered once
//! their own change has arrived in the other regions.

use std::collections::BTreeMap;

use crate::node::requests::{Effect, Pending, Reason, ReplyTo, Requests, Ticket};
use crate::node::services::StepContext;
use crate::replicate::Replicator;
use crate::request::{Consistency, Operation, Outcome, Request};
use crate::{Dependency, Duration, PartitionId, RegionId, State, Time, Timestamp, VersionVector};

use super::sessions::Knowledge;

/// A request that waits until this region has received changes of other regions.
#[derive(Debug)]
struct IncomingWait {
    needed: VersionVector,
    /// Regions that have not answered yet which changes they have. Their answers are added to `needed`.
    unanswered: Vec<RegionId>,
    /// What the session has seen, as far as no watermark has shown that it is here.
    dependencies: Vec<Dependency>,
    /// The end of the wait that the client has allowed. The request may then be answered in another region.
    until: Option<Time>,
    /// If it waits for a reveal: the number of steps that were applied when it began to.
    held_at_step: Option<u64>,
    ticket: Ticket,
}

impl IncomingWait {
    /// Whether it waits for nothing but `needed`.
    fn knows_all_changes(&self) -> bool {
        self.unanswered.is_empty() && self.dependencies.is_empty()
    }

    /// Whether it waits only for a reveal.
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
    ticket: Ticket,
}

impl OutgoingWait {
    /// Whether it is a write, which is already committed in this region, and not a question about earlier writes.
    fn is_write(&self) -> bool {
        !matches!(self.outcome, Outcome::Replicated(_))
    }
}

#[derive(Debug, Default)]
pub(crate) struct RegionWaits {
    incoming: Vec<IncomingWait>,
    outgoing: Vec<OutgoingWait>,
}

impl RegionWaits {
    pub(crate) fn is_empty(&self) -> bool {
        self.incoming.is_empty() && self.outgoing.is_empty()
    }

    /// Whether a request waits for other regions, or another region asks which changes are here.
    pub(super) fn has_outgoing(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// The writes that are committed here, and wait until other regions have them.
    pub(crate) fn committed_writes(&self) -> impl Iterator<Item = Ticket> {
        let writes = self.outgoing.iter().filter(|wait| wait.is_write());
        writes.map(|wait| wait.ticket)
    }

    pub(crate) fn has_writes(&self, requests: &Requests) -> bool {
        let mut incoming = self.incoming.iter();
        incoming.any(|wait| requests.get(wait.ticket).is_write())
    }

    /// Lets a request wait if it must see changes that are not here yet. Returns it if it need not wait.
    pub(crate) fn admit(
        &mut self,
        partition: PartitionId,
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
            if !knowledge.is_clock_behind(now, region) {
                dependencies.extend(elsewhere.filter(|seen| !knowledge.has(seen)));
            } else if let Some(seen) = elsewhere.max_by_key(|seen| seen.timestamp) {
                match replicator.status(region) {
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
        if to_ask.is_empty() && dependencies.is_empty() && state.shown().includes(&needed) {
            return Some(pending);
        }

        let wait = request.wait.max(Duration::from_millis(1));
        let until = pending.timeout_at.min(now.after(wait));
        let timeout_at = pending.timeout_at;
        let ticket = step.services.requests.queue(pending, Reason::Regions);

        for &(region, after) in &to_ask {
            let operation = Operation::AwaitReplication {
                index: partition.number(),
                after,
                regions: Vec::new(),
            };
            let question = Request::new(partition.keyspace, operation, Consistency::Regional);
            let reply_to = ReplyTo::IncomingWait(partition, ticket);
            let question = Pending::new(reply_to, question, now..timeout_at, region);
            step.services.requests.route_soon(question);
        }
        self.incoming.push(IncomingWait {
            needed,
            unanswered: to_ask.into_iter().map(|(region, _)| region).collect(),
            dependencies,
            until: Some(until),
            held_at_step: None,
            ticket,
        });
        None
    }

    /// Lets a request wait for the next step of a reveal.
    pub(super) fn hold(&mut self, pending: Pending, state: &State, requests: &mut Requests) {
        self.incoming.push(IncomingWait {
            needed: VersionVector::default(),
            unanswered: Vec::new(),
            dependencies: Vec::new(),
            until: None,
            held_at_step: Some(state.staging.steps()),
            ticket: requests.queue(pending, Reason::Reveal),
        });
    }

    /// The requests that wait for nothing else.
    pub(super) fn held(&self) -> impl Iterator<Item = &Ticket> + Clone {
        let held = self.incoming.iter().filter(|wait| wait.is_held());
        held.map(|wait| &wait.ticket)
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
    pub(crate) fn on_version_vector(
        &mut self,
        ticket: Ticket,
        region: RegionId,
        has: &VersionVector,
    ) {
        if let Some(wait) = self.incoming.iter_mut().find(|wait| wait.ticket == ticket) {
            wait.needed.join(has);
            wait.unanswered.retain(|other| *other != region);
        }
    }

    /// Takes back the requests whose changes have arrived.
    pub(super) fn take_arrived(&mut self, state: &State) -> Vec<Ticket> {
        if state.staging.holds_up_all() {
            return Vec::new();
        }

        let shown = state.shown();
        let running_step = state.staging.unmerged().map(|_| state.staging.steps());
        let is_over = |wait: &mut IncomingWait| {
            let awaits_step = running_step.is_some() && wait.held_at_step == running_step;
            wait.knows_all_changes() && shown.includes(&wait.needed) && !awaits_step
        };
        let over = self.incoming.extract_if(.., is_over);
        over.map(|wait| wait.ticket).collect()
    }

    /// Takes back the requests that have waited for too long.
    pub(super) fn take_late(&mut self, now: Time) -> Vec<Ticket> {
        let is_late = |wait: &mut IncomingWait| wait.until.is_some_and(|it| it <= now);
        let late = self.incoming.extract_if(.., is_late);
        late.map(|wait| wait.ticket).collect()
    }

    /// Answers a request once these regions have received these changes.
    pub(crate) fn reply_when_replicated(
        &mut self,
        needed: VersionVector,
        regions: Vec<RegionId>,
        outcome: Outcome,
        ticket: Ticket,
    ) {
        self.outgoing.push(OutgoingWait {
            needed,
            regions,
            outcome,
            ticket,
        });
    }

    /// Answers the requests whose change has arrived in the other regions. Without a replicator, this replica does not learn that.
    pub(crate) fn answer_replicated(
        &mut self,
        replicator: Option<&Replicator>,
        step: &mut StepContext<'_>,
    ) {
        let has = |region: &RegionId, needed: &VersionVector| {
            let status = replicator.and_then(|replicator| replicator.status(*region));
            status.is_some_and(|status| status.coverage.applied.includes(needed))
        };
        let is_over =
            |wait: &mut OutgoingWait| wait.regions.iter().all(|region| has(region, &wait.needed));
        for wait in self.outgoing.extract_if(.., is_over) {
            step.reply(wait.ticket, wait.outcome);
        }
        for wait in self.outgoing.extract_if(.., |_| replicator.is_none()) {
            step.give_up(wait.ticket);
        }
    }

    pub(crate) fn retain_requests(&mut self, keep: &mut impl FnMut(Ticket, Effect) -> bool) {
        self.incoming.retain(|it| keep(it.ticket, Effect::None));
        self.outgoing.retain(|it| {
            let effect = if it.is_write() {
                Effect::Possible
            } else {
                Effect::None
            };
            keep(it.ticket, effect)
        });
    }
}
