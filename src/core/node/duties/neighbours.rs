//! What the nodes of a region tell each other: which partitions they have, whether they can lead, and what time it is.
//! For strong keyspaces, the nodes of all regions do.

use std::collections::{BTreeMap, BTreeSet};

use sterna_consensus::Term;

use super::observe::ISOLATED_TICKS;
use crate::node::Node;
use crate::node::cluster::{DiskReading, METADATA, replica_id};
use crate::node::context::{Neighbour, NodeConfig};
use crate::node::protocol::{
    ClockReading, Hello, Message, NodeReport, Output, Recollection, Report,
};
use crate::node::replica::Replica;
use crate::node::requests::Doubt;
use crate::node::services::StepContext;
use crate::node::timing::{GREETING_LIFE, NODE_TIMEOUT, STEP_GAP_MAX};
use crate::replicate::RegionMessage;
use crate::{Feature, KeyspaceKind, NodeId, PartitionId, RegionId, Time};

impl Node {
    /// Greets the nodes of this region, and perhaps those of the others.
    pub(crate) fn send_hello(&mut self, now: Time, includes_far: bool) {
        let layout = &self.context.config.layout;
        let nodes = layout
            .nodes
            .keys()
            .copied()
            .filter(|node| includes_far || layout.is_near(*node));
        for node in Vec::from_iter(nodes) {
            self.greet(now, node);
        }
    }

    /// Whether another node leads each of its strong partitions. Then other regions do not send their requests here, and it does little
    /// harm if they take this node for silent after a lost greeting.
    pub(crate) fn only_follows(&self) -> bool {
        let layout = &self.context.config.layout;
        let mut strong = self
            .replicas
            .iter()
            .filter(|(id, _)| layout.is_strong(id.keyspace));
        strong.all(|(_, replica)| replica.leader().is_some_and(|leader| leader != layout.me))
    }

    /// Sends `Hello` and the report. Without the report, the receiver cannot retry the writes that this process misses when it stops.
    fn greet(&mut self, now: Time, node: NodeId) {
        let layout = &self.context.config.layout;
        if !layout.greets(node) || self.is_old_copy() {
            return;
        }
        let is_near = layout.is_near(node);

        // This comes first, because a greeting without it says that all is well.
        if is_near && let Some(report) = self.handicaps.report() {
            self.services.send(node, Message::Handicaps(report));
        }

        let hello = self.hello(now, node);
        let report = self.report(now);
        self.services.send(node, hello);
        self.services.send(node, Message::Report(Box::new(report)));

        let delay = self.context.disk_meter.delay;
        if !delay.is_quick() {
            self.services.send(node, Message::DiskDelay(delay));
        }
        if is_near && self.services.colocation.is_inviting(now) {
            self.services.send(node, Message::Colocate);
        }
    }

    /// Sends one `Hello` to a node that gets none otherwise. Any node may create a keyspace, and must know the disks of all regions then.
    pub(super) fn name_disk(&mut self, now: Time, node: NodeId) {
        if !self.context.config.layout.greets(node) {
            let hello = self.hello(now, node);
            self.services.send(node, hello);
        }
    }

    /// Notes that this node runs only so that its data can be exported. The leader of the topology must heal and purge, which such
    /// a node never does. So it hands that leadership over, and no other node hands it any.
    pub fn set_export_only(&mut self) {
        self.context.is_export_only = true;
    }

    /// Applies all that the logs of the keyspaces have. Only call this if the node has left its cluster for good.
    ///
    /// After a crash, the store lacks the last writes until a leader says that they are committed. No leader tells such a node, so an
    /// export would lack acknowledged writes. It may now have writes with an unknown outcome instead.
    pub fn apply_whole_logs(&mut self) {
        for (partition, replica) in &mut self.replicas {
            if partition.keyspace != METADATA {
                replica.commit_whole_log();
                self.dirty.insert(*partition);
            }
        }
    }

    /// Decides whether this node takes the leaders (`cluster/colocation.rs`) of its neighbours.
    pub(crate) fn on_utilisation(&mut self, now: Time, percent: u8) {
        let config = &self.context.config;

        // Such a node has no time to spare, even if its processors are idle.
        let is_fit = self.context.may_lead()
            && !self.context.disk_meter.delay.is_slow()
            && !self.services.admission.shedding.is_active();
        let percent = if is_fit { percent } else { 100 };

        let entries_min = config.colocation_entries_min;
        let colocation = &mut self.services.colocation;
        if let Some(change) = colocation.on_utilisation(now, percent, entries_min, &config.layout) {
            let report = Report::Colocation(change);
            self.services.report(report);
        }
    }

    /// Compares this node's disk with those of its neighbours, and hands over to clearly faster ones.
    pub(crate) fn on_disk_reading(&mut self, now: Time, reading: DiskReading) {
        let context = &mut self.context;
        let was_slow = context.disk_meter.delay.is_slow();
        context.disk_meter.on_reading(now, reading);

        let delay = context.disk_meter.delay;
        if delay.is_slow() != was_slow {
            let report = Report::SlowSyncs(delay.is_slow());
            self.services.report(report);
        }

        // The age counts until the neighbour was last heard, because a pause does not make its disk quick.
        context.disk_delays.retain(|node, (at, _)| {
            let neighbour = context.neighbours.get(node);
            neighbour.is_some_and(|it| it.heard_at.since(*at) < GREETING_LIFE)
        });

        let mut nodes = context.neighbours.keys();
        let is_outpaced = nodes.any(|it| context.is_alive(*it, now) && context.is_outpaced_by(*it));
        let was_outpaced = std::mem::replace(&mut context.is_outpaced, is_outpaced);
        if !is_outpaced {
            return;
        }

        if !was_outpaced {
            self.services.report(Report::Outpaced);
            self.send_hello(now, true);
        }

        self.dirty.extend(self.replicas.keys());
        for replica in self.replicas.values_mut() {
            replica.transfer_to_faster_voter(now, &self.context);
        }
    }

    /// The report that follows a `Hello`.
    fn report(&self, now: Time) -> NodeReport {
        let config = &self.context.config;
        let replicas = self.replicas.iter();
        let log_ends =
            replicas.filter_map(|(id, replica)| Some((*id, replica.log_end_without_leader(now)?)));

        NodeReport {
            process: config.process,
            epoch: config.layout.epoch,
            log_ends: log_ends.collect(),
            incomplete: self.incomplete_strong().collect(),
            stranded_for: self.context.stranded_for.clone(),
        }
    }

    /// The strong partitions of which this node should have a replica, and has no complete one.
    pub(super) fn incomplete_strong(&self) -> impl Iterator<Item = PartitionId> {
        let layout = &self.context.config.layout;
        let incomplete = self.replicas.iter().filter(|(id, replica)| {
            layout.is_strong(id.keyspace)
                && layout.is_own(**id)
                && !replica.is_complete(&self.context)
        });
        incomplete.map(|(id, _)| *id)
    }

    /// Whether this node or a neighbour is known to have a replica that has never had a log.
    pub(crate) fn is_empty_on(&self, node: NodeId, partition: PartitionId) -> bool {
        if node == self.context.config.layout.me {
            return self
                .replicas
                .get(&partition)
                .is_some_and(Replica::is_uninitialized);
        }
        let neighbour = self.context.neighbours.get(&node);
        neighbour.is_some_and(|it| it.hello.uninitialized.contains(&partition))
    }

    fn hello(&self, now: Time, to: NodeId) -> Message {
        let config = &self.context.config;
        let receiver = self.context.neighbours.get(&to).into_iter();
        let wanted = receiver.flat_map(|neighbour| &neighbour.hello.uninitialized);
        // Without an answer, the receiver waits. That is right for a partition whose data was lost here.
        let is_initialized = |partition: &PartitionId| {
            let replica = self.replicas.get(partition);
            if replica.is_some_and(Replica::lacks_state) {
                return None;
            }

            let has_it = replica.is_some_and(Replica::has_group)
                || config.layout.may_have_outgrown(*partition);
            let is_known = has_it || !config.lost.contains(partition);
            is_known.then_some((*partition, has_it))
        };
        let layout = &config.layout;
        let is_near = layout.is_near(to);
        let is_shared = |partition: &PartitionId| is_near || layout.is_strong(partition.keyspace);
        let partitions = |is_listed: fn(&Replica) -> bool| {
            let listed = self.replicas.values().filter(|replica| is_listed(replica));
            listed.map(Replica::partition).filter(is_shared).collect()
        };
        let hello = Hello {
            disk: config.disk,
            epoch: config.layout.epoch,
            uninitialized: partitions(Replica::is_uninitialized),
            initialized: wanted.filter_map(is_initialized).collect(),
            leaderless: partitions(Replica::cannot_serve),
            may_lead: self.context.may_lead()
                && !self.context.is_export_only
                && !self.replicas.values().any(Replica::lacks_state),
            wall: self.context.clock.node(now, config.layout.me),
        };

        if Feature::DiskPositions.is_in(layout.cluster_version) {
            Message::Greeting(hello, Box::new(self.recollection_for(to)))
        } else {
            Message::Hello(hello)
        }
    }

    /// Tells the neighbours what this node leads, as far as they cannot find that out in time.
    ///
    /// Clients of Redis are sent to the leader. And a partition that waits to move away from all its nodes has no replica in the layout
    /// that knows the leader.
    pub(crate) fn send_leader_hints(&mut self, now: Time) {
        let layout = &self.context.config.layout;
        let is_moving_away = |it| !layout.is_own(it) && !layout.members(it).is_empty();

        let led = self.replicas.iter().filter_map(|(partition, replica)| {
            let raft = replica.raft().filter(|_| replica.is_leader())?;
            let is_needed = partition.kind() == KeyspaceKind::Redis || is_moving_away(*partition);
            is_needed.then(|| (*partition, raft.term()))
        });
        let led: Vec<_> = led.collect();
        self.leader_hints.forget_ended(now, &led);
        if !led.is_empty() {
            let send = |node| Output::Send(node, Message::Leading(led.clone()));
            self.services.outputs.extend(layout.neighbours().map(send));
        }
    }

    pub(crate) fn on_leader_hints(
        &mut self,
        now: Time,
        from: NodeId,
        led: Vec<(PartitionId, Term)>,
    ) {
        let layout = &self.context.config.layout;
        for (partition, term) in led {
            if layout.regions(partition).is_some()
                && self.leader_hints.add(now, from, partition, term)
            {
                self.leaders.insert((layout.region, partition), from);
            }
        }
    }

    pub(crate) fn on_connected(&mut self, now: Time, peer: NodeId) {
        self.context.connected.insert(peer);
        self.greet(now, peer);
        self.name_disk(now, peer);
        self.send_all_positions(peer);
        self.send_inventory(peer);

        self.services.links.forget(peer);
        for replica in self.replicas.values_mut() {
            if let Some(mut leading) = replica.leading() {
                leading.on_new_connection(peer);
            }
            replica.await_position(now, peer);
        }
    }

    pub(crate) fn on_hello(
        &mut self,
        clocks: ClockReading,
        from: NodeId,
        hello: Hello,
        recollection: Recollection,
    ) {
        self.context.disks.insert(from, hello.disk);
        self.compare_disks(clocks, from, &hello, &recollection);

        let layout = &self.context.config.layout;
        if !layout.greets(from) || self.is_old_copy() {
            return;
        }
        if layout.is_near(from) {
            self.context
                .clock
                .on_node(clocks.time, from, hello.wall, layout);
        }

        let mut neighbour = Neighbour {
            hello,
            stable_since: clocks.time,
            heard_at: clocks.time,
            deaf_at: None,
            report: None,
            recollection,
        };
        if let Some(known) = self.context.neighbours.get_mut(&from)
            && known.hello.disk == neighbour.hello.disk
        {
            neighbour.report = known.report.take();
            neighbour.deaf_at = known.deaf_at;
            if known.hello.may_lead {
                neighbour.stable_since = known.stable_since;
            }
        }
        if self.context.neighbours.insert(from, neighbour).is_none() {
            let answer = self.hello(clocks.time, from);
            self.services.send(from, answer);
            self.send_all_positions(from);
        }

        let step = &mut StepContext::new(clocks, &self.context, &mut self.services);
        for (partition, replica) in &mut self.replicas {
            if replica.bootstrap(step) {
                self.dirty.insert(*partition);
            }
        }
    }

    /// Records a report. All replicas of a strong partition may be in the sender's region, so every node remembers that it exists.
    pub(crate) fn on_report(&mut self, from: NodeId, report: Box<NodeReport>) {
        let NodeConfig { layout, lost, .. } = &mut self.context.config;
        let Some(neighbour) = self.context.neighbours.get_mut(&from) else {
            return;
        };
        if report.epoch == layout.epoch {
            let own = layout
                .strong_partitions()
                .filter(|(_, members)| members.contains(&from));
            let begun = own
                .map(|(partition, _)| partition)
                .filter(|it| !report.incomplete.contains(it));
            lost.extend(begun.filter(|it| !layout.is_own(*it)));
        }
        neighbour.report = Some(report);
    }

    pub(crate) fn on_disconnected(&mut self, clocks: ClockReading, peer: NodeId) {
        if let Some(neighbour) = self.context.neighbours.remove(&peer) {
            let id = replica_id(peer, neighbour.hello.disk);
            self.dirty.extend(self.replicas.keys());
            for replica in self.replicas.values_mut() {
                replica.on_disconnected(id);
            }
        }
        self.on_node_lost(clocks, peer, Doubt::Gone);
    }

    pub(crate) fn find_handicaps(&mut self, clocks: ClockReading) {
        let context = &self.context;
        let layout = &context.config.layout;
        let is_returning = self.handicaps.is_returning();
        let own = self.replicas.iter_mut().filter_map(|(id, replica)| {
            let handicap = replica.leading()?.handicap(clocks, context, is_returning)?;
            Some((id.keyspace, handicap))
        });

        let is_far = |node: &NodeId| !layout.is_near(*node);
        let is_cut_off = layout.nodes.keys().any(is_far) && !context.connected.iter().any(is_far);
        let is_away = is_cut_off || self.isolated_ticks >= ISOLATED_TICKS;

        let alive = layout
            .neighbours()
            .filter(|it| context.is_alive(*it, clocks.time));
        self.handicaps.update(clocks.time, own, alive, is_away);
    }

    pub(crate) fn count_isolation(&mut self, now: Time) {
        // A region works without the nodes that are out, even if these are half of it.
        let layout = &self.context.config.layout;
        let neighbours = || layout.neighbours().filter(|it| !layout.out.contains(it));
        let silent = neighbours().filter(|node| !self.context.is_alive(*node, now));
        let has_majority = silent.count() * 2 <= neighbours().count();
        self.isolated_ticks = if has_majority {
            0
        } else {
            self.isolated_ticks + 1
        };
    }

    /// The time in which this process was paused does not count as silence of the others.
    pub(crate) fn excuse_own_pause(&mut self, now: Time) {
        let last_step = std::mem::replace(&mut self.stepped_at, now);
        let pause = now.since(last_step).saturating_sub(STEP_GAP_MAX);
        if pause.is_zero() {
            return;
        }

        self.resumed_at = now;
        self.handicaps.on_pause(now, pause);
        for neighbour in self.context.neighbours.values_mut() {
            neighbour.heard_at = neighbour.heard_at.after(pause);
        }
    }

    /// A neighbour does not hear this node, so requests must take another way.
    pub(crate) fn on_unheard(&mut self, clocks: ClockReading, from: NodeId) {
        // Then it speaks of this node's pause, which is over.
        if clocks.time.since(self.resumed_at) < NODE_TIMEOUT {
            return;
        }

        if let Some(neighbour) = self.context.neighbours.get_mut(&from) {
            neighbour.deaf_at = Some(clocks.time);
            self.on_node_lost(clocks, from, Doubt::Silent);
        }
    }

    pub(crate) fn doubt_silent_nodes(&mut self, clocks: ClockReading) {
        let neighbours = self.context.neighbours.keys().copied();
        let silent = neighbours.filter(|node| !self.context.is_alive(*node, clocks.time));
        for node in silent.collect::<Vec<_>>() {
            if let Some(neighbour) = self.context.neighbours.get_mut(&node) {
                // It must be up for a while before it leads again.
                neighbour.stable_since = clocks.time;
            }
            self.on_node_lost(clocks, node, Doubt::Silent);

            if self.context.config.layout.is_near(node) {
                self.services.send(node, Message::Unheard);
            }
        }
    }

    /// Learns the time of another region. Nodes that lead nothing hear no other region, but they need the right time, too, for
    /// example for times to live. So they get a status from a leader once a second.
    pub(crate) fn on_region_clock(
        &mut self,
        now: Time,
        region: RegionId,
        from: NodeId,
        partition: PartitionId,
        message: &RegionMessage,
    ) {
        let Some(status) = message.status() else {
            return;
        };

        let layout = &self.context.config.layout;
        let clock = &mut self.context.clock;
        let is_new = clock.on_region(now, region, status.sent_at, layout);
        if !is_new || layout.nodes.get(&from) != Some(&region) {
            return;
        }
        let is_shared = |partition: &PartitionId| {
            let regions = layout.regions(*partition);
            regions.is_some_and(|regions| regions.contains_key(&region))
        };
        let replicas = self.replicas.iter().filter(|(id, _)| is_shared(id));
        let leaders: BTreeSet<NodeId> = replicas.filter_map(|(_, it)| it.leader()).collect();
        for node in layout.neighbours().filter(|node| !leaders.contains(node)) {
            let message = Message::Region {
                partition,
                from: region,
                message: Box::new(message.clone()),
            };
            self.services.send(node, message);
        }
    }

    pub(crate) fn compare_clocks(&mut self, clocks: ClockReading) {
        let mut waiting: BTreeMap<RegionId, i64> = BTreeMap::new();
        for replicator in self.replicas.values().filter_map(Replica::replicator) {
            for (region, wait) in replicator.clock_waits(clocks.time, clocks.wall) {
                let longest = waiting.entry(region).or_default();
                *longest = wait.max(*longest);
            }
        }
        let layout = &self.context.config.layout;
        if let Some(differences) = self.context.clock.check(waiting, layout) {
            let report = Report::WrongClocks(differences);
            self.services.report(report);
        }
    }
}
