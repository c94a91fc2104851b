//! The leader's exchange with the leaders of the same partition in other regions. [`Replicator`] decides, and this module executes its
//! effects. The submodules measure the delays, and hold the requests that must wait for other regions.

pub(super) mod change_times;
pub(super) mod numbering;
pub(super) mod reveals;
pub(super) mod sessions;
mod streams;
pub(super) mod waits;
pub(super) mod watermarks;

use std::collections::BTreeMap;

use sterna_consensus::{Payload, Raft};

use crate::node::protocol::{DiskSpace, Message, Report};
use crate::node::replica::queries::QueryPurpose;
use crate::node::requests::{Pending, Ticket};
use crate::node::services::StepContext;
use crate::node::store::{Query, QueryAnswer, decode, encode};
use crate::replicate::{Effect, RegionMessage, ReplicationContext, Replicator, StreamQuery};
use crate::request::{Outcome, WhenBehind};
use crate::state::{Command, Reply, State};
use crate::{KeyspaceKind, NodeId, RegionId, Time, VersionVector, Wall};

use super::Leading;
use change_times::ChangeTimes;
use sessions::Knowledge;

fn moment(step: &mut StepContext<'_>) -> ReplicationContext {
    ReplicationContext {
        time: step.clocks.time,
        wall: step.clocks.wall,
        median: step.context.clock.median(step.clocks.time),
        clock: step.timestamp(),
    }
}

/// Whether a partition has an incarnation, perhaps in an entry that is not applied yet. To a copier, a second one would mean lost data.
pub(super) fn has_incarnation(raft: &Raft, state: &State) -> bool {
    let mut entries = (state.last_applied.index + 1..).map_while(|index| raft.entry(index));
    state.origin.is_some() || entries.any(|entry| {
        matches!(&entry.payload, Payload::Command(it) if matches!(decode(it), Ok(Command::StartIncarnation { .. })))
    })
}

impl Leading<'_> {
    /// Starts replicating to other regions, unless it already does or must wait.
    pub(crate) fn start_replicating(&mut self, step: &StepContext<'_>) {
        let (clocks, context, layout) = (step.clocks, step.context, step.layout());
        if self.leader.replicator.is_some() || self.applied.must_rise() {
            return;
        }
        let Some(rules) = layout.rules(self.partition) else {
            return;
        };
        // With clocks far ahead, this leader would expire and collect all locks.
        if layout.is_strong(self.partition.keyspace) && context.awaits_time() {
            return;
        }
        // The first write needs an origin, so this must be in the log before it.
        let state = &self.applied.state;
        let group = layout.group(self.partition);
        let origin = state.coverage.new_origin(group, clocks.wall);
        let command = Command::StartIncarnation { origin };
        if state.origin.is_none() && context.may_have_stranded(self.partition)
            || !has_incarnation(self.raft, state) && self.raft.propose(encode(&command)).is_err()
        {
            return;
        }
        let regions = layout.regions(self.partition).into_iter();
        let others = regions.flat_map(BTreeMap::keys).copied();
        let replicator = Replicator::new(
            clocks.time,
            group,
            self.leader.term,
            // Each region fills its copy by itself.
            others.filter(|region| *region != group && !layout.is_copy(self.partition)),
            rules,
            context.config.regions_of(self.partition),
        );
        self.leader.replicator = Some(replicator);
        self.leader.change_times = ChangeTimes::default();
        self.leader.region_leaders.clear();
        self.confirm_numbering(step);
        self.update_readiness(step);
    }

    /// The layout has changed. The exchange with other regions starts again with the new regions and rules.
    pub(crate) fn stop_replicating(&mut self) {
        self.leader.replicator = None;
    }

    fn update_readiness(&mut self, step: &StepContext<'_>) {
        let (now, context) = (step.clocks.time, step.context);
        let is_urgent = self.must_end_reveal(step);
        let Some(replicator) = &mut self.leader.replicator else {
            return;
        };

        let state = &self.applied.state;
        self.readiness
            .update(now, self.partition, replicator, state, context);
        replicator.set_new(now, self.readiness.is_new(), state);
        replicator.set_space_low(context.disk_space >= DiskSpace::Low);
        replicator.set_urgent(is_urgent);
    }

    /// Changes or repairs of another region may have been merged.
    pub(super) fn on_merged(&mut self, reply: &Reply, step: &mut StepContext<'_>) {
        let Some(replicator) = &mut self.leader.replicator else {
            return;
        };
        replicator.on_reply(reply);
        match reply {
            Reply::Merged {
                lost, collisions, ..
            } => {
                let view = &mut step.services.view;
                for (winner, count) in lost {
                    *view.lost.entry(*winner).or_default() += count;
                }

                let keyspace = self.partition.keyspace;
                for collision in collisions {
                    if let Some(harm) = step.services.claims.harm_of(keyspace, collision) {
                        let seen = view.contention.entry(keyspace).or_default();
                        seen.add(harm, &collision.record.key);
                    }
                }
            }
            Reply::Repaired { records, .. } => {
                if let Some(region) = replicator.comparing_with() {
                    let region = step.services.view.regions.entry(region).or_default();
                    region.repaired += *records as u64;
                }
            }
            Reply::Ignored
            | Reply::Scanned { .. }
            | Reply::Written(_)
            | Reply::AllKeysChanged(_)
            | Reply::Done => {}
        }
    }

    /// Whether the partition is idle, and nobody waits for it.
    pub(crate) fn is_resting(&self, now: Time) -> bool {
        self.leader
            .replicator()
            .is_some_and(|it| it.is_resting(now))
            && !self.readiness.is_new()
            && self.leader.region_waits.is_empty()
    }

    /// Sends what other regions need. Call it when time has passed or the state has changed.
    pub(crate) fn replicate(&mut self, step: &mut StepContext<'_>) {
        self.confirm_numbering(step);
        self.update_readiness(step);
        let Some(replicator) = &mut self.leader.replicator else {
            return;
        };
        let moment = moment(step);
        let (state, stages) = (&self.applied.state, &mut step.services.view.stages);
        let change_times = &mut self.leader.change_times;
        change_times.on_state(moment.time, state, replicator.regions(), stages);
        if self.rounds.is_overdue(moment.median) || step.layout().is_copy(self.partition) {
            return;
        }
        let local = self.applied.local();
        let mut effects = Vec::new();
        replicator.on_state(moment, &local, &mut effects);
        let leaders = &mut self.leader.region_leaders;
        leaders.retain(|region, _| replicator.is_reachable(step.clocks.time, *region));
        self.run_effects(effects, step);
    }

    pub(crate) fn on_region_message(
        &mut self,
        region: RegionId,
        from: NodeId,
        message: RegionMessage,
        step: &mut StepContext<'_>,
    ) {
        let Some(replicator) = &mut self.leader.replicator else {
            return;
        };
        // A follower here may have forwarded the message. The leader there need not be in the layout: its partition may wait to move.
        let layout = step.layout();
        let is_direct = layout.nodes.get(&from) == Some(&region)
            && !layout.replicas(self.partition, region).is_empty();

        // What a leader has queued still arrives after its successor's first status.
        let is_from_leader = is_direct && !matches!(message, RegionMessage::Stream(_));
        if is_from_leader && self.leader.region_leaders.insert(region, from) != Some(from) {
            replicator.on_new_path(region);
            self.leader.watermarks.is_due = true;
        }
        match message {
            RegionMessage::IdleRequest { id, tokens } => {
                let idle_ms = self.leader.evictions.on_request(step.clocks.time, &tokens);
                let response = RegionMessage::IdleResponse { id, idle_ms };
                return self.send_to_region(region, response, step);
            }
            RegionMessage::IdleResponse { id, idle_ms } => {
                return self.leader.evictions.on_response(region, id, &idle_ms);
            }
            RegionMessage::Watermark(watermark) => return self.on_watermark(watermark, step),
            RegionMessage::WantWatermarks { of, known, needed } => {
                return self.on_watermarks_wanted(region, of, (known, needed), step);
            }
            RegionMessage::Status(_)
            | RegionMessage::StreamStatus(..)
            | RegionMessage::Pinned { .. }
            | RegionMessage::Stream(_)
            | RegionMessage::Page(_)
            | RegionMessage::Truncated(_)
            | RegionMessage::DigestRequest(_)
            | RegionMessage::DigestResponse(_) => {}
        }
        let moment = moment(step);
        if let (Some(page), Some(delay)) = (message.page(), replicator.delay(region)) {
            let (state, stages) = (&self.applied.state, &mut step.services.view.stages);
            let change_times = &mut self.leader.change_times;
            change_times.on_arrived(moment.time, page, delay, state, stages);
        }

        let mut effects = Vec::new();
        replicator.set_causal(step.layout().is_causal(self.partition));
        replicator.on_message(moment, region, message, &self.applied.state, &mut effects);
        self.run_effects(effects, step);
    }

    /// Tells a partition of tables the time, so that streams keep the next merged changes for a whole day, however old these are.
    fn note_time(&mut self, now: Wall) {
        const EVERY_MICROS: u64 = 60_000_000;

        if self.partition.kind() == KeyspaceKind::Tables
            && now.0.abs_diff(self.leader.time_noted.0) >= EVERY_MICROS
            && self.propose(&Command::NoteTime(now)).is_some()
        {
            self.leader.time_noted = now;
        }
    }

    fn run_effects(&mut self, effects: Vec<Effect>, step: &mut StepContext<'_>) {
        for effect in effects {
            if matches!(&effect, Effect::Propose(command) if command.is_merge()) {
                self.note_time(step.clocks.wall);
            }

            match effect {
                Effect::Send(region, message) => self.send_to_region(region, message, step),
                Effect::Propose(merge @ Command::Receive { .. }) => {
                    if !step.services.merges.push(self.partition, merge)
                        && let Some(replicator) = &mut self.leader.replicator
                    {
                        replicator.on_merge_dropped();
                    }
                }
                // Repairs take turns with merges, and both commands may have to wait for an evaluation round.
                Effect::Propose(repair @ (Command::Repair { .. } | Command::Empty { .. })) => {
                    if !step.services.merges.push(self.partition, repair)
                        && let Some(replicator) = &mut self.leader.replicator
                    {
                        replicator.on_proposal_rejected();
                    }
                }
                Effect::Propose(command) => {
                    self.propose(&command);
                }
                Effect::Pin(region) => {
                    let query = Query::Stream(StreamQuery::Pin);
                    self.queries.send(QueryPurpose::Stream(region), query, step);
                }
                Effect::GivenUp(region) => step.report(Report::GivenUp(self.partition, region)),
                Effect::ReadExpired(query) => {
                    let query = Query::Expired(query);
                    self.queries.send(QueryPurpose::Expired, query, step);
                }
            }
        }
    }

    pub(super) fn send_to_region(
        &mut self,
        region: RegionId,
        message: RegionMessage,
        step: &mut StepContext<'_>,
    ) {
        if let Some(page) = message.page() {
            let stages = &mut step.services.view.stages;
            let change_times = &mut self.leader.change_times;
            change_times.on_sent(step.clocks.time, region, page, stages);
        }
        if let RegionMessage::Stream(message) = message {
            return self.push_to_link(region, message, step);
        }

        let layout = step.layout();
        let replicas = layout.replicas(self.partition, region);
        let wrap = |message| Message::Region {
            partition: self.partition,
            from: layout.region,
            message: Box::new(message),
        };
        if let Some(&leader) = self.leader.region_leaders.get(&region) {
            step.send(leader, wrap(message));
        } else if message.status().is_some() {
            // A leader learns who leads here only from a message that nobody has forwarded. Then it answers at once.
            for &to in replicas {
                step.send(to, wrap(message.clone()));
            }
        } else {
            // Any replica forwards it. Try another one each second, because some may be down.
            let seconds = usize::try_from(step.clocks.time.0 / 1_000_000).unwrap_or(0);
            if let Some(&to) = replicas.get(seconds % replicas.len().max(1)) {
                step.send(to, wrap(message));
            }
        }
    }

    pub(crate) fn on_query_answer(
        &mut self,
        purpose: QueryPurpose,
        answer: QueryAnswer,
        step: &mut StepContext<'_>,
    ) {
        let mut effects = Vec::new();
        let state = &self.applied.state;
        match (purpose, answer, &mut self.leader.replicator) {
            (QueryPurpose::Stream(region), QueryAnswer::Stream(read), Some(replicator)) => {
                replicator.on_read(step.clocks.time, region, read, &mut effects);
            }
            (QueryPurpose::Expired, QueryAnswer::Expired(page), Some(replicator)) => {
                replicator.on_expired(step.clocks.time, page, state, &mut effects);
            }
            (QueryPurpose::Deadlines(end), QueryAnswer::Deadlines(page), _) => {
                self.on_deadlines(end, Some(&page), step);
            }
            (QueryPurpose::Deadlines(end), _, _) => self.on_deadlines(end, None, step),
            (QueryPurpose::Candidates, QueryAnswer::Candidates(page), _) => {
                self.leader.evictions.on_page(page);
            }
            (QueryPurpose::Candidates, _, _) => {
                self.leader.evictions.on_page_failed(step.clocks.time);
            }
            // The replicator that has asked is gone, or the data is damaged.
            _ => {}
        }
        self.run_effects(effects, step);
    }

    /// Another region has told a waiting request which changes it has.
    pub(crate) fn on_version_vector(&mut self, of: Ticket, region: RegionId, has: &VersionVector) {
        self.leader.region_waits.on_version_vector(of, region, has);
    }

    /// Executes the requests whose changes have arrived. Call it before writes are proposed and reads are served.
    pub(crate) fn execute_arrived(&mut self, step: &mut StepContext<'_>) {
        if self.leader.region_waits.is_empty() {
            return;
        }

        if let Some(replicator) = &self.leader.replicator {
            let watermarks = &self.leader.watermarks.known;
            let knowledge = Knowledge::new(self.applied, replicator, watermarks, step);
            for (region, needed) in self.leader.region_waits.update_dependencies(knowledge) {
                self.ask_for_watermark(region, needed, step);
            }
        }

        for ticket in self.leader.region_waits.take_arrived(&self.applied.state) {
            let pending = step.services.requests.take(ticket);
            if let Some(returned) = self.execute(pending, step) {
                step.services.requests.route_soon(returned);
            }
        }
    }

    /// Answers the requests that wait for replication, and gives up on late ones.
    pub(super) fn check_region_waits(&mut self, step: &mut StepContext<'_>) {
        for ticket in self.leader.region_waits.take_late(step.clocks.time) {
            let pending = step.services.requests.take(ticket);
            self.give_up_waiting(pending, step);
        }
        if let Some(replicator) = &mut self.leader.replicator
            && self.leader.region_waits.has_outgoing()
        {
            replicator.on_client_waiting(step.clocks.time);
        }
        let waits = &mut self.leader.region_waits;
        waits.answer_replicated(self.leader.replicator.as_ref(), step);
    }

    /// Forwards a read to the region that made the latest change in its session, if the client allows that. Otherwise
    /// the request fails.
    fn give_up_waiting(&self, mut pending: Pending, step: &mut StepContext<'_>) {
        let own = step.layout().region;
        let seen = pending.request.session.dependencies();
        let others = seen.filter(|seen| ![own, RegionId::ALL].contains(&seen.origin));
        let latest = others.max_by_key(|seen| seen.timestamp);
        let is_reachable = |region: &RegionId| {
            let replicator = self.leader.replicator.as_ref();
            replicator.is_some_and(|replicator| replicator.is_reachable(step.clocks.time, *region))
        };
        match latest.map(|seen| seen.origin).filter(is_reachable) {
            Some(region)
                if pending.request.when_behind == WhenBehind::Forward
                    && !pending.is_write()
                    && pending.timeout_at > step.clocks.time =>
            {
                pending.region = region;
                pending.request.when_behind = WhenBehind::Refuse;
                step.services.requests.route_soon(pending);
            }
            Some(_) | None => pending.reply(Outcome::NotYet, &mut step.services.outputs),
        }
    }

    /// Answers a write once all other regions have it.
    pub(crate) fn reply_when_replicated(
        &mut self,
        needed: VersionVector,
        outcome: Outcome,
        ticket: Ticket,
        step: &mut StepContext<'_>,
    ) {
        match &self.leader.replicator {
            Some(replicator) => {
                let regions = replicator.regions().copied().collect();
                let waits = &mut self.leader.region_waits;
                waits.reply_when_replicated(needed, regions, outcome, ticket);
            }
            // This leader does not learn what the other regions have.
            None => step.give_up(ticket),
        }
    }
}
