//! What others can learn about a node: for status pages, metrics and reports.

use std::collections::{BTreeMap, BTreeSet};

use crate::node::Node;
use crate::node::cluster::METADATA;
use crate::node::protocol::{ClockReading, Output, Report};
use crate::node::replica::{Leader, Replica};
use crate::node::requests::{Reason, RequestStage};
use crate::node::status::View;
use crate::node::store::Applied;
use crate::state::LiveSize;
use crate::{KeyspaceId, NodeId, PartitionId, RegionId, Time, Wall};

/// The threshold of [`View::is_isolated`]. It counts ticks and not time, so that a pause of this process does not look like isolation.
pub(super) const ISOLATED_TICKS: u64 = 10;

impl Node {
    /// Whether this node leads a partition. If not, the evaluator may forget the partition: the first round of a term relies on nothing.
    pub fn leads(&self, partition: PartitionId) -> bool {
        self.replicas
            .get(&partition)
            .is_some_and(Replica::is_leader)
    }

    /// The current view.
    pub fn view(&self, clocks: ClockReading) -> View {
        let me = self.context.config.layout.me;
        let clocks = self.context.with_region_time(clocks);
        let mut view = self.services.view.clone();
        let own = self.replicas.values();
        let is_counted = |replica: &&Replica| {
            !replica.is_leaving()
                && replica.partition().keyspace != METADATA
                && !self.context.config.layout.is_copy(replica.partition())
        };
        let own = own.filter(is_counted);
        view.partitions = own.clone().count();
        view.handicaps = self.handicaps.of_region();
        view.shed_requests = self.services.admission.shedding.refused;
        let is_routed = |it: &&_| matches!(it, RequestStage::Unsent | RequestStage::Forwarded(_));
        view.requests = self.services.requests.stages().filter(is_routed).count();
        view.settled = self.services.settled.clone();
        let layout = &self.context.config.layout;
        let greeted = layout.nodes.keys().filter(|node| layout.greets(**node));
        let silent = greeted.filter(|node| !self.context.is_alive(**node, clocks.time));
        view.silent = silent.copied().collect();
        view.is_isolated = self.isolated_ticks >= ISOLATED_TICKS;
        self.add_outages(&mut view, clocks, own.clone());
        view.witness_record
            .clone_from(&self.context.witnessing.record);
        view.disk_history.clone_from(&self.context.history);
        view.strong_elsewhere = self.context.config.lost.clone();
        view.strong_elsewhere
            .retain(|it| layout.is_strong(it.keyspace));
        let members = layout.strong_partitions().flat_map(|(_, members)| members);
        let is_incomplete = |node: &NodeId| {
            if *node == me {
                return self.incomplete_strong().next().is_some();
            }

            let report = self.context.report_of(*node);
            view.silent.contains(node) || report.is_none_or(|it| !it.incomplete.is_empty())
        };
        let members: BTreeSet<NodeId> = members.copied().collect();
        view.strong_incomplete = members.into_iter().filter(is_incomplete).collect();
        let regional = own.filter(|replica| !layout.is_strong(replica.partition().keyspace));
        view.lowest_version = regional
            .filter(|replica| !view.without_data.contains(&replica.partition()))
            .map(|replica| replica.applied().state.cluster_version)
            .min();
        let region = layout.region;
        let known = self
            .leaders
            .iter()
            .filter(|((of, _), leader)| *of == region && **leader != me);
        view.leaders = known
            .map(|((_, partition), leader)| (*partition, *leader))
            .collect();
        let last_changes = self.last_changes();
        for replica in self.replicas.values() {
            if replica.is_leaving() && !replica.is_leader() {
                continue;
            }
            let leader = replica.leader();
            if let Some(leader) = leader {
                view.leaders.insert(replica.partition(), leader);
            }
            let is_complete =
                leader.is_some() && replica.is_complete(&self.context) && !replica.is_returning();
            if is_complete && replica.partition().keyspace == METADATA {
                view.metadata_version = Some(replica.applied().state.last_applied.index);
            }
            if is_complete && LiveSize::is_kept(replica.partition()) {
                let live = replica.applied().state.live;
                view.live_bytes.insert(replica.partition(), live.bytes);
            }
            view.with_leader += usize::from(is_complete && is_counted(&replica));
            let mut members = layout.members(replica.partition()).iter();
            // Until it is bootstrapped, a strong partition needs all regions.
            let is_strong = layout.is_strong(replica.partition().keyspace)
                && (replica.raft().is_none() || members.any(|node| !layout.is_near(*node)));
            view.strong_unavailable +=
                usize::from(is_strong && !is_complete && is_counted(&replica));

            let is_catching_up =
                leader.is_some() && replica.catch_up_view(clocks.time, &self.context).is_some();
            view.catching_up_unavailable +=
                usize::from(is_catching_up && !is_strong && !is_complete && is_counted(&replica));

            let is_without_data = view.without_data.contains(&replica.partition());
            view.without_data_unavailable +=
                usize::from(is_without_data && !is_complete && is_counted(&replica));

            let is_excused = is_complete || is_strong || is_without_data;
            let is_empty_substitute = view.awaiting_out.contains(&replica.partition())
                && replica.raft().is_none_or(|it| it.last().index == 0);
            let cannot_begin =
                is_empty_substitute || replica.is_beginning(clocks.time, &self.context);
            view.beginning_unavailable +=
                usize::from(!is_excused && is_counted(&replica) && cannot_begin);

            view.leading += usize::from(leader == Some(me) && is_counted(&replica));
            if let Some(percent) = replica.as_leader().and_then(Leader::fill_percent) {
                let fullest = view
                    .fill_percent
                    .entry(replica.partition().keyspace)
                    .or_default();
                *fullest = percent.max(*fullest);
            }
            let staging = &replica.applied().state.staging;
            view.staged_bytes += staging.bytes() + staging.incomplete_bytes();
            if staging.is_revealing() {
                view.revealing.insert(replica.partition().keyspace);
            }
            view.moving += usize::from(replica.is_moving(layout));
            let Some(replicator) = replica.replicator() else {
                continue;
            };
            let state = &replica.applied().state;
            for &region in replicator.regions() {
                let seen = view.regions.entry(region).or_default();

                // If the region answers, other partitions may be current, and say nothing about this one.
                let last_change = match replicator.status(region) {
                    Some(_) => state.complete_until.get(&region).map(|at| Wall(at.micros)),
                    None => last_changes.get(&region).copied(),
                };
                let lag = replicator.lag(
                    clocks.time,
                    clocks.wall,
                    region,
                    last_change.unwrap_or_default(),
                );
                seen.lag = seen.lag.max(lag);

                let flow = seen
                    .keyspaces
                    .entry(replica.partition().keyspace)
                    .or_default();
                flow.lag = flow.lag.max(lag);
                flow.backlog_bytes = flow
                    .backlog_bytes
                    .saturating_add(replicator.backlog_bytes(region, state));
                flow.scans += usize::from(replicator.scan_source() == Some(region));

                let mut torn = replicator.torn(clocks.time, state);
                if torn.any(|it| it.region == region) {
                    seen.torn.insert(replica.partition());
                }

                if replicator.is_reachable(clocks.time, region) {
                    seen.is_reachable = true;
                    if let Some(stall) = replicator.stall(clocks.time, region, state) {
                        seen.stalls.insert(replica.partition(), stall);
                    }
                } else {
                    let received = state.complete_until.get(&region);
                    let received = Wall(received.map_or(0, |until| until.micros));
                    let until = received.max(replicator.as_of(region));
                    seen.complete_until.insert(replica.partition(), until);
                }
                if let Some(origin) = state.origin {
                    // Without a status: all regions had the changes that were truncated from the log.
                    let truncated = state.log_start(origin);
                    let has = replicator
                        .status(region)
                        .map_or(truncated, |status| status.coverage.applied.get(origin));
                    let backlog = state.coverage.applied.get(origin).saturating_sub(has);
                    seen.backlog += backlog;
                    flow.backlog += backlog;
                }
            }
        }
        self.add_founding(&mut view);
        self.add_link_totals(&mut view);
        self.add_catch_ups(&mut view, clocks.time);
        self.add_groups(&mut view, clocks.time);
        let steady = self
            .leader_hints
            .steady(clocks.time)
            .filter(|(partition, node)| {
                view.leaders.get(partition) == Some(node) && !view.silent.contains(node)
            });
        view.steady_leaders = steady.collect();
        self.add_short_streams(&mut view, clocks.wall);
        view
    }

    fn add_founding(&self, view: &mut View) {
        let config = &self.context.config;
        view.disks.clone_from(&self.context.disks);
        view.disks.insert(config.layout.me, config.disk);

        let voted = self.replicas.iter().filter(|(_, it)| it.may_have_voted());
        let partitions = voted.map(|(id, _)| id).chain(&config.lost);
        view.begun = partitions.map(|it| it.keyspace).collect();
    }

    fn add_short_streams(&self, view: &mut View, now: Wall) {
        for (partition, replica) in &self.replicas {
            if let Some(stream) = &replica.applied().short_stream
                && now < stream.reported_until
            {
                view.short_streams
                    .insert(partition.keyspace, stream.table.clone());
            }
        }
    }

    fn add_groups(&self, view: &mut View, now: Time) {
        let layout = &self.context.config.layout;
        for (partition, replica) in &self.replicas {
            // Nobody needs the group of a keyspace that was dropped, or has left this region.
            if layout.members(*partition).is_empty() {
                continue;
            }

            let group = replica.group_view(now, &self.context);
            view.groups.extend(group.map(|it| (*partition, it)));

            let is_working = replica.is_working_voter(&self.context);
            view.votes.extend(is_working.map(|it| (*partition, it)));
        }
    }

    fn add_catch_ups(&self, view: &mut View, now: Time) {
        view.archive_bytes = self.replicas.values().map(Replica::archive_bytes).sum();

        for (partition, replica) in self.replicas.iter().filter(|(_, it)| !it.is_leaving()) {
            if let Some(catch_up) = replica.catch_up_view(now, &self.context) {
                view.catching_up.insert(*partition, catch_up);
            }

            if let Some(bytes) = replica.snapshot_bytes() {
                let largest = view
                    .largest_partitions
                    .entry(partition.keyspace)
                    .or_default();
                *largest = bytes.max(*largest);
            }
        }
    }

    fn add_outages<'a>(
        &self,
        view: &mut View,
        clocks: ClockReading,
        own: impl Iterator<Item = &'a Replica>,
    ) {
        view.without_data = self.partitions_without_data();
        view.strong_without_quorum = self.strong_without_quorum();
        view.awaiting_out = self.partitions_awaiting_out(&view.silent);

        let is_out_of_service = |replica: &&Replica| {
            replica.leader().is_none()
                || view.without_data.contains(&replica.partition())
                || replica.lacks_state() && replica.is_missing(clocks.time, &self.context)
        };
        let out_of_service = own.filter(is_out_of_service).map(Replica::partition);
        view.out_of_service = out_of_service.collect();

        view.relayed.clone_from(&view.out_of_service);
        view.relayed
            .retain(|it| self.replica_with_leader(clocks, *it).is_some());
    }

    fn partitions_awaiting_out(&self, silent: &BTreeSet<NodeId>) -> BTreeSet<PartitionId> {
        let layout = &self.context.config.layout;
        if layout.out.is_disjoint(silent) {
            return BTreeSet::new();
        }

        let knows_leader = |node: &NodeId, partition: PartitionId| {
            if *node == layout.me {
                let replica = self.replicas.get(&partition);
                return replica.is_some_and(|it| it.leader().is_some());
            }

            let neighbour = self.context.neighbours.get(node);
            !silent.contains(node)
                && neighbour.is_some_and(|it| !it.hello.leaderless.contains(&partition))
        };

        let mut awaiting = BTreeSet::new();
        for (&keyspace, placed) in &layout.keyspaces {
            let mut peers = layout.peers(keyspace);
            if !peers.any(|it| layout.out.contains(&it) && silent.contains(&it)) {
                continue;
            }

            for &index in placed.replicas.keys() {
                let partition = PartitionId { keyspace, index };
                let members = layout.members(partition);
                if !members.is_empty() && !members.iter().any(|it| knows_leader(it, partition)) {
                    awaiting.insert(partition);
                }
            }
        }
        awaiting
    }

    fn strong_without_quorum(&self) -> BTreeSet<KeyspaceId> {
        let config = &self.context.config;
        if config.recovers_without_quorum {
            return BTreeSet::new();
        }

        let strong = config.layout.strong_partitions();
        strong
            .filter(|(partition, members)| self.needs_empty_replicas(*partition, members))
            .map(|(partition, _)| partition.keyspace)
            .collect()
    }

    /// Whether a partition that has begun has no leader, and its members that are up make a majority only with empty replicas.
    fn needs_empty_replicas(&self, partition: PartitionId, members: &[NodeId]) -> bool {
        let up = members
            .iter()
            .filter(|node| self.context.replica_on(**node).is_some());
        let with_data = Vec::from_iter(
            up.clone()
                .filter(|node| !self.is_empty_on(**node, partition)),
        );
        let is_leaderless = |node: &NodeId| match self.context.neighbours.get(node) {
            Some(neighbour) => neighbour.hello.leaderless.contains(&partition),
            None => self
                .replicas
                .get(&partition)
                .is_some_and(Replica::cannot_serve),
        };

        up.count() * 2 > members.len()
            && with_data.len() * 2 <= members.len()
            && !with_data.is_empty()
            && with_data.into_iter().all(is_leaderless)
    }

    fn add_link_totals(&self, view: &mut View) {
        let keyspaces = &self.context.config.layout.keyspaces;
        for (region, seen) in &mut view.regions {
            let totals = self.services.links.totals(*region);
            for (keyspace, total) in totals.filter(|(id, _)| keyspaces.contains_key(id)) {
                let flow = seen.keyspaces.entry(*keyspace).or_default();
                flow.sent_bytes = total.sent_bytes;
                flow.received_bytes = total.received_bytes;
            }
        }
    }

    /// For each other region, the time of its last change that is on this node.
    fn last_changes(&self) -> BTreeMap<RegionId, Wall> {
        let mut latest: BTreeMap<RegionId, Wall> = BTreeMap::new();
        let states = self
            .replicas
            .values()
            .map(|replica| &replica.applied().state);
        for (region, until) in states.flat_map(|state| &state.complete_until) {
            let known = latest.entry(*region).or_default();
            *known = Wall(until.micros).max(*known);
        }
        latest
    }

    /// Whether this node has work to finish before it stops: unanswered requests, or leaderships that another node can
    /// take over.
    pub fn is_needed(&self) -> bool {
        // These may wait for long, and lose nothing if another leader goes on.
        let only_waits =
            |it: &_| matches!(it, RequestStage::Queued(Reason::Element | Reason::Regions));

        let mut replicas = self.replicas.values();
        replicas.any(|it| it.has_successor(&self.context))
            || !self.services.requests.stages().all(only_waits)
    }

    /// The partitions that this node should have, with the root hashes of their records.
    pub fn digests(&self) -> impl Iterator<Item = (PartitionId, u128)> {
        let own = self.replicas.values().filter(|replica| {
            !replica.is_leaving() && !self.context.config.layout.is_copy(replica.partition())
        });
        own.map(|replica| (replica.partition(), replica.applied().root))
    }

    /// The applied state of a partition.
    pub fn applied(&self, partition: PartitionId) -> Option<&Applied> {
        self.replicas.get(&partition).map(Replica::applied)
    }

    /// How far the clock of the region is ahead of this node's monotonic clock, in microseconds. Times that are stored must come
    /// from it: this node's own wall clock may be wrong.
    pub fn region_offset(&self) -> i64 {
        i64::try_from(self.context.clock.offset()).unwrap_or(0)
    }

    /// Whether this node notices when all clocks of its region become wrong together.
    pub fn knows_other_regions(&self) -> bool {
        self.context.clock.is_confirmed()
    }

    /// Reports when replicas begin or cease to hear from a group that was bootstrapped separately.
    pub(crate) fn report_foreign_group(&mut self, now: Time) {
        let is_heard = self.replicas.values().any(|it| it.hears_foreign_group(now));
        if is_heard != self.hears_foreign_group {
            self.hears_foreign_group = is_heard;
            let report = Report::ForeignGroup(is_heard);
            self.services.report(report);
        }
    }

    /// Whether the partitions that were reported as missing no longer are. That is reported at once, since the report asks the
    /// operator for steps that would now do harm.
    pub(crate) fn has_found_missing(&self, now: Time) -> bool {
        let mut replicas = self.replicas.values();
        self.has_missing && !replicas.any(|replica| replica.is_missing(now, &self.context))
    }

    /// Reports partitions whose data nobody has, and those that have lost their quorum for good.
    pub(crate) fn report_missing(&mut self, now: Time) {
        let replicas = || self.replicas.values();
        let missing = replicas().filter(|replica| replica.is_missing(now, &self.context));
        let missing = Vec::from_iter(missing.map(Replica::partition));
        let stuck = replicas().filter(|replica| replica.has_lost_quorum(now, &self.context));
        // The advice to recover is wrong while the other nodes have a working group: the partition would get two leaders.
        let stuck = if self.hears_foreign_group {
            0
        } else {
            stuck.count()
        };
        let outputs = &mut self.services.outputs;
        let had_missing = std::mem::replace(&mut self.has_missing, !missing.is_empty());
        if had_missing || self.has_missing {
            outputs.push(Output::Report(Report::Missing(missing)));
        }
        if stuck > 0 || self.without_quorum > 0 {
            outputs.push(Output::Report(Report::WithoutQuorum(stuck)));
        }
        self.without_quorum = stuck;
    }
}
