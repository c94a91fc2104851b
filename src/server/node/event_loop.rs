//! The event loop: passes events to [`sterna_core::node::Node`] and executes its outputs. It decides nothing.
//!
//! Events are handled in batches, so that concurrent requests share log entries, messages and syncs.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use sterna_core::node::{
    ClientStatus, ClockDifferences, ClockReading, DELETE_AFTER, DiskSpace, Input, METADATA,
    Message, Node, Output, Report, RequestId, RoomReading, TICK, UnpurgedReplicas,
};
use sterna_core::{Duration, KeyspaceId, NodeId, Outcome, PartitionId, Time, Unavailable};
use sterna_net::{Lane, NetEvent};
use sterna_placement::{Keyspace, Topology};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Sleep, sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};

use super::client_status::SharedClientStatus;
use super::disk::{archive_budget, check_silence};
use super::handle::{Call, InFlightPermit, NodeState, Order, PartitionDigest};
use super::outage::{Outage, OutageDetector, present_outages};
use super::ready::{DiskShortage, space};
use super::utilisation::{Usage, UtilisationMeter, log_colocation, processor_time};

/// Events that are handled before the outputs are executed.
const EVENTS_PER_TURN_MAX: usize = 512;
/// Reads that the loop tries itself in one turn. With more, it has no time to spare, and reader threads take the rest.
const READS_PER_TURN_MAX: usize = 64;
/// How often the view for status and metrics is updated.
const VIEW_EVERY: Duration = Duration::from_millis(200);
/// After a growth, its obsolete copy is kept for a while, and then takes time to wipe.
const GROWTH_COPY_GONE_AFTER: Duration = DELETE_AFTER.saturating_mul(2);
/// A stop waits at most this long for requests in flight.
const DRAIN_MAX: Duration = Duration::from_secs(3);

struct PendingRequest {
    reply: oneshot::Sender<Outcome>,
    started_at: Time,
    is_write: bool,
    client: Option<SharedClientStatus>,
    /// Held until the request has ended, even if the client has disconnected.
    _permit: Option<InFlightPermit>,
}

pub(super) struct EventLoop {
    pub(super) node: Node,
    pub(super) store_events: mpsc::Receiver<Input>,
    pub(super) net_events: mpsc::Receiver<NetEvent>,
    pub(super) calls: mpsc::Receiver<Call>,
    pub(super) orders: mpsc::Receiver<Order>,
    /// Passes the messages on [`Lane::Published`] to the pub/sub task. Their permits bound the queue.
    pub(super) pubsub_events: mpsc::UnboundedSender<NetEvent>,
    pub(super) shared: Arc<NodeState>,
    pub(super) state: LoopState,
}

/// State that only the event loop uses.
#[derive(Default)]
pub(super) struct LoopState {
    pending: BTreeMap<RequestId, PendingRequest>,
    log_purges: BTreeMap<RequestId, oneshot::Sender<UnpurgedReplicas>>,
    last_request: u64,
    last_tick: Time,
    last_view: Time,
    outages: OutageDetector,
    space: DiskSpace,
    utilisation: UtilisationMeter,
    /// When a keyspace was last seen growing.
    growing_at: Option<Time>,
    /// The keyspaces with `CLIENT TRACKING`, as last reported to the [`Node`].
    tracked: BTreeSet<KeyspaceId>,
}

enum Event {
    Store(Input),
    Net(NetEvent),
    Call(Call),
    Order(Order),
    /// It is time for a tick, or for a flush between two ticks.
    Tick,
    Stop,
}

/// What the loop waits for besides its queues. They are kept, to save registering them for each event.
struct Alarms<'a> {
    stop: Pin<Box<WaitForCancellationFuture<'a>>>,
    tick: Pin<Box<Sleep>>,
}

impl EventLoop {
    /// Runs until `stop`, then completes the requests in flight.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        // Before the first request, so that no write is accepted while the disk is almost full.
        self.check_disk();

        let mut alarms = Alarms {
            stop: Box::pin(stop.cancelled()),
            tick: Box::pin(sleep(TICK)),
        };
        loop {
            let event = self.next(&mut alarms, true).await;
            if matches!(event, Event::Stop) {
                break;
            }
            if self.state.pending.len() > 1 {
                // The runtime runs a woken task first, so each request would get a turn of its own. Let the other connections
                // deliver theirs.
                tokio::task::yield_now().await;
            }
            self.turn(event);
        }
        self.drain(&mut alarms).await;
    }

    /// Accepts no new requests, and waits up to [`DRAIN_MAX`] for those in flight.
    async fn drain(&mut self, alarms: &mut Alarms<'_>) {
        self.calls.close();
        let now = self.now();
        self.node.step(now, Input::Stopping);
        // Requests that are already queued are still served.
        while let Ok(call) = self.calls.try_recv() {
            self.on_request(now, call);
        }
        let until = now.time.after(DRAIN_MAX);
        let is_busy = |this: &Self| !this.state.pending.is_empty() || this.node.is_needed();
        self.execute_outputs(now);
        while is_busy(self) && self.shared.clock.time() < until {
            let event = self.next(alarms, false).await;
            self.turn(event);
        }
        self.node.say_goodbye();
        self.execute_outputs(self.now());
        for (_, pending) in std::mem::take(&mut self.state.pending) {
            // A write may still take effect. Dropping its reply channel reports an unknown outcome.
            if !pending.is_write {
                let outcome = Outcome::Unavailable(Unavailable::Stopping);
                _ = pending.reply.send(outcome);
            }
        }
    }

    async fn next(&mut self, alarms: &mut Alarms<'_>, accepts_requests: bool) -> Event {
        let next_tick = self.state.last_tick.next_multiple_of(TICK);
        let flush_at = self.node.flush_at().unwrap_or(next_tick);
        let tick_at = self.shared.clock.instant(next_tick.min(flush_at));
        if alarms.tick.deadline() != tick_at {
            alarms.tick.as_mut().reset(tick_at);
        }

        tokio::select! {
            biased;
            () = &mut alarms.stop, if accepts_requests => Event::Stop,
            // `select!` skips closed channels, such as that of a network without peers.
            Some(event) = self.store_events.recv() => Event::Store(event),
            Some(event) = self.net_events.recv() => Event::Net(event),
            Some(call) = self.calls.recv(), if accepts_requests => Event::Call(call),
            Some(order) = self.orders.recv() => Event::Order(order),
            () = &mut alarms.tick => Event::Tick,
        }
    }

    /// Handles an event and all others that are queued, then executes the outputs.
    fn turn(&mut self, event: Event) {
        let now = self.now();
        self.on_event(now, event);
        for _ in 0..EVENTS_PER_TURN_MAX {
            if let Ok(event) = self.store_events.try_recv() {
                self.on_event(now, Event::Store(event));
            } else if let Ok(event) = self.net_events.try_recv() {
                self.on_event(now, Event::Net(event));
            } else if let Ok(call) = self.calls.try_recv() {
                self.on_event(now, Event::Call(call));
            } else {
                break;
            }
        }
        if now.time >= self.state.last_tick.next_multiple_of(TICK) {
            self.state.last_tick = now.time;
            // A busy loop always has other events, which come first.
            while let Ok(order) = self.orders.try_recv() {
                self.on_order(now, order);
            }
            for (peer, report) in self.shared.network.take_reports() {
                self.node.step(now, Input::Transport(peer, report));
            }
            self.check_clients(now);
            self.node.step(now, Input::Tick);
            self.check_disk();
            self.check_trackers(now);
            self.check_utilisation(now);
        }
        self.execute_outputs(now);
        let offset = self.node.region_offset();
        self.shared.region_offset.store(offset, Ordering::Relaxed);
        if now.time >= self.state.last_view.next_multiple_of(VIEW_EVERY) {
            self.state.last_view = now.time;
            self.publish(now);
            self.publish_outages(now.time);
            let (view, network) = (self.shared.view.load(), &self.shared.network);
            self.shared.founding.on_view(now.time, &view, network);
            self.tell_membership(view.settled.epoch);
            let store = &self.shared.store;
            store.retain_evaluated(|partition| self.node.leads(partition));
        }

        let took = self.shared.clock.time().since(now.time);
        self.state.utilisation.on_turn(took);
    }

    /// Tells the node what connections have seen of the clients that it has not answered.
    fn check_clients(&mut self, now: ClockReading) {
        let pending = self.state.pending.iter();
        let statuses: BTreeMap<_, _> = pending
            .filter_map(|(id, it)| Some((*id, it.client.as_ref()?.get())))
            .filter(|(_, status)| *status != ClientStatus::Unwatched)
            .collect();

        if !statuses.is_empty() {
            self.node.step(now, Input::ClientStatuses(statuses));
        }
    }

    fn check_utilisation(&mut self, now: ClockReading) {
        let meter = &mut self.state.utilisation;
        if meter.is_due(now.time)
            && let Some([user, system]) = processor_time()
        {
            let threads = tokio::runtime::Handle::current().metrics().num_workers();
            let peers = self.shared.network.stats_since_start();
            let usage = Usage {
                time_per_thread: (user + system) / u32::try_from(threads).unwrap_or(1),
                sent_bytes: peers.iter().map(|peer| peer.udp_sent_bytes).sum(),
                is_cold: self.shared.store.is_cold(),
            };

            let percent = meter.read(now.time, usage);
            self.node.step(now, Input::Utilisation(percent));
        }
    }

    /// Passes the revision on once the replicas follow it, so that held requests find its keyspaces.
    fn tell_membership(&self, epoch: u64) {
        // While the revision is borrowed, the topology is the one that belongs to it.
        let revision = self.shared.revision.borrow();
        if revision.epoch == epoch {
            let topology = self.shared.topology.load_full();
            self.shared.membership.on_revision(&revision, topology);
        }
    }

    fn on_event(&mut self, now: ClockReading, event: Event) {
        match event {
            Event::Store(input) => self.node.step(now, input),
            Event::Net(NetEvent::Connected { peer }) => {
                self.pass_to_pubsub(NetEvent::Connected { peer });
                self.shared
                    .founding
                    .on_connected(peer, &self.shared.network);
                self.node.step(now, Input::Connected(peer));
            }
            Event::Net(NetEvent::Disconnected { peer }) => {
                self.pass_to_pubsub(NetEvent::Disconnected { peer });
                self.shared.founding.on_disconnected(peer);
                self.node.step(now, Input::Disconnected(peer));
            }
            Event::Net(NetEvent::Report { peer, report }) => {
                self.node.step(now, Input::Transport(peer, report));
            }
            Event::Net(
                event @ NetEvent::Messages {
                    lane: Lane::Published,
                    ..
                },
            ) => {
                self.pass_to_pubsub(event);
            }
            Event::Net(NetEvent::Messages {
                from,
                lane,
                messages,
                permit,
            }) => {
                for message in messages {
                    if let Message::ClusterVersion(report) = message {
                        let shared = &self.shared;
                        shared.founding.on_report(from, report, &shared.network);
                    } else if let Message::Inquiry(inquiry) = message {
                        self.shared.on_inquiry(lane, from, *inquiry);
                    } else {
                        self.node.step(now, Input::Message(from, message));
                    }
                }
                drop(permit);
            }
            Event::Call(call) => self.on_request(now, call),
            Event::Order(order) => self.on_order(now, order),
            Event::Tick | Event::Stop => {}
        }
    }

    fn on_order(&mut self, now: ClockReading, order: Order) {
        let input = match order {
            Order::Layout(layout) => Input::Layout(layout),
            Order::PurgeLogs(indexes, reply) => {
                self.state.last_request += 1;
                let id = RequestId(self.state.last_request);
                self.state.log_purges.insert(id, reply);
                Input::PurgeLogs(id, indexes)
            }
            Order::AbandonArchives(nodes) => Input::AbandonArchives(nodes),
        };
        self.node.step(now, input);
    }

    fn pass_to_pubsub(&self, event: NetEvent) {
        // The pub/sub task ends when the node stops.
        _ = self.pubsub_events.send(event);
    }

    fn on_request(&mut self, now: ClockReading, call: Call) {
        if self.shared.founding.is_joining() && call.request.keyspace != METADATA {
            _ = call.reply.send(Outcome::Unavailable(Unavailable::NoLeader));
            return;
        }
        self.state.last_request += 1;
        let id = RequestId(self.state.last_request);
        let pending = PendingRequest {
            reply: call.reply,
            started_at: call.started_at,
            is_write: call.request.operation.may_write(),
            client: call.client,
            _permit: call.permit,
        };
        self.state.pending.insert(id, pending);
        let input = Input::Request {
            id,
            request: Box::new(call.request),
            arrived: call.started_at,
            deadline: call.deadline,
        };
        self.node.step(now, input);
    }

    fn now(&self) -> ClockReading {
        self.shared.clock.now()
    }

    fn execute_outputs(&mut self, now: ClockReading) {
        let mut reads_left = READS_PER_TURN_MAX;

        // The node turns answers into replies with its next flush.
        while self.flush(now, &mut reads_left) {}
    }

    /// Executes what the node wants now. Tries up to `reads_left` queries in memory, and returns whether it has answered any.
    fn flush(&mut self, now: ClockReading, reads_left: &mut usize) -> bool {
        let (mut writes, mut work, mut queries) = (Vec::new(), Vec::new(), Vec::new());
        for output in self.node.flush(now) {
            match output {
                Output::Send(to, message) => {
                    self.shared.send(to, message);
                }
                Output::WriteLog(partition, write) => writes.push((partition, write)),
                Output::Store(op) => work.push(op),
                Output::Query(number, partition, query) => {
                    queries.push((number, partition, query));
                }
                Output::Evaluate(number, partition, round) => {
                    self.shared.store.evaluate(number, partition, round);
                }
                Output::ReadSegment(id) => self.shared.store.read_segment(id),
                Output::Publish(publication) => {
                    self.shared.publish_evaluated(publication);
                }
                Output::Invalidate(keyspace, invalidation) => {
                    self.shared.trackers.invalidate(keyspace, invalidation);
                }
                Output::Reply(id, outcome) => self.reply(id, outcome),
                Output::LogsPurged(id, unpurged) => {
                    if let Some(reply) = self.state.log_purges.remove(&id) {
                        // The node that asks may have given up.
                        _ = reply.send(unpurged);
                    }
                }
                Output::Report(report) => log_report(&self.shared, &report),
            }
        }
        if !writes.is_empty() {
            self.shared.store.write_logs(writes);
        }
        if !work.is_empty() {
            self.shared.store.submit(work);
        }

        // Only now, so that the other threads have begun their work.
        let asked = queries.len();
        queries.retain(|(number, partition, query)| {
            if *reads_left == 0 {
                return true;
            }
            *reads_left -= 1;

            let Some(answer) = self.shared.store.answer_from_memory(*partition, query) else {
                return true;
            };
            self.node
                .step(now, Input::Answered(*number, *partition, answer));
            false
        });

        let has_answered = queries.len() < asked;
        self.shared.store.query(queries);
        has_answered
    }

    fn reply(&mut self, id: RequestId, outcome: Outcome) {
        let Some(pending) = self.state.pending.remove(&id) else {
            return;
        };
        let took = self.shared.clock.time().since(pending.started_at);
        match &outcome {
            Outcome::Written(_) | Outcome::Evaluated(_) => self.shared.writes.record(took),
            Outcome::Read(..) => self.shared.reads.record(took),
            Outcome::Replicated(_)
            | Outcome::Denied(_)
            | Outcome::Refused(_)
            | Outcome::NotYet
            | Outcome::Unavailable(_)
            | Outcome::Unknown => {}
        }
        // The client may have disconnected.
        _ = pending.reply.send(outcome);
    }

    /// Tells the node which keyspaces have `CLIENT TRACKING`, if that has changed.
    fn check_trackers(&mut self, now: ClockReading) {
        let tracked = self.shared.trackers.keyspaces(now.time);
        if tracked != self.state.tracked {
            self.state.tracked.clone_from(&tracked);
            self.node.step(now, Input::Tracked(tracked));
        }
    }

    /// Reports changes of the disk's speed and free space to the node.
    fn check_disk(&mut self) {
        let now = self.now();
        let silence = self.shared.store.disk_silence();
        check_silence(&self.shared, silence);

        let reading = self.shared.store.disk_reading(silence);
        self.node.step(now, Input::DiskReading(reading));
        self.node
            .step(now, Input::LogEnd(self.shared.store.log_end()));
        self.check_space(now);
    }

    fn check_space(&mut self, now: ClockReading) {
        let topology = self.shared.topology.load();
        let limits = &topology.limits;
        let free = self.shared.disk_free.load(Ordering::Relaxed);

        let archived = self.shared.view.load().archive_bytes;
        self.node.step(
            now,
            Input::ArchiveBudget(archive_budget(limits, free, archived)),
        );

        let room = RoomReading {
            free_bytes: free,
            low_bytes: limits.disk_low_bytes,
            scarce_bytes: limits.disk_scarce_bytes(),
        };
        self.node.step(now, Input::Room(room));

        if topology.growth.is_some() {
            self.state.growing_at = Some(now.time);
        }
        let growing_at = self.state.growing_at;
        let has_copy = growing_at.is_some_and(|at| now.time.since(at) < GROWTH_COPY_GONE_AFTER);
        self.shared
            .has_growth_copy
            .store(has_copy, Ordering::Relaxed);

        let space = space(limits, free, has_copy);
        if space == self.state.space {
            return;
        }
        self.state.space = space;
        match DiskShortage::of(limits, free, has_copy) {
            None if space == DiskSpace::Borrowed => tracing::warn!(
                free,
                "the disk is below `disk_low_bytes` during or after a growth: writes are still accepted"
            ),
            None => tracing::info!(free, "the disk has free space again: writes are accepted"),
            Some(shortage) => tracing::error!("writes are refused: {shortage}"),
        }
        self.node.step(now, Input::Disk(space));
    }

    fn publish_outages(&mut self, now: Time) {
        let shared = &self.shared;
        let layout = shared.layout.load();
        let is_held = !shared.membership.is_open() && shared.membership.current().hold().is_some();

        let present = if !shared.founding.has_version() {
            // A script that sets up a new cluster may wait for each node's `PONG` before it starts the next.
            BTreeMap::new()
        } else if is_held {
            let keyspaces = layout.keyspaces.keys();
            keyspaces.map(|id| (*id, Outage::Held)).collect()
        } else {
            let is_strict = shared.has_strict_health.load(Ordering::Relaxed);
            present_outages(&layout, &shared.view.load(), is_strict)
        };

        let confirmed = self.state.outages.confirm(now, present);
        if **shared.outages.load() != confirmed {
            shared.outages.store(Arc::new(confirmed));
        }
    }

    fn publish(&self, now: ClockReading) {
        let shared = &self.shared;
        shared.view.store(Arc::new(self.node.view(now)));
        if shared.digests.receiver_count() == 0 {
            return;
        }
        let digests = self
            .node
            .digests()
            .filter(|(id, _)| id.keyspace != METADATA);
        let digests = digests.map(|(partition, root)| PartitionDigest { partition, root });
        shared.digests.send_replace(Arc::new(digests.collect()));
    }
}

/// The warning about wrong clocks. `None` if there are none.
fn clock_warning(topology: &Topology, me: NodeId, found: &ClockDifferences) -> Option<String> {
    let name = |id| {
        topology
            .region(id)
            .map_or("?", |region| region.name.as_str())
    };
    let node_name = |id| topology.node(id).map_or("?", |node| node.name.as_str());
    let own_region = topology.region_of(me);
    let here = own_region.map_or("?", |region| region.name.as_str());
    let seconds = |millis: i64| {
        let tenths = millis.unsigned_abs() / 100;
        format!("{}.{} s", tenths / 10, tenths % 10)
    };
    let by = |millis: i64| {
        let word = if millis < 0 { "behind" } else { "ahead of" };
        format!("{} {word}", seconds(millis))
    };
    let nodes = found.nodes.iter().map(|(node, millis)| {
        format!(
            "the clock of node {} is {} those of its region: set it. If it is right, one of the machines is overloaded",
            node_name(*node),
            by(*millis)
        )
    });
    let own = found.own.map(|millis| {
        format!(
            "the clocks of region {here} are {} those of the other regions: set them. Until then, the region goes on with the time that it \
             had before",
            by(millis)
        )
    });
    let others = found.others.iter().map(|(region, millis)| {
        format!(
            "the clocks of region {} are {} those of region {here}: set those that are wrong. If all are right, a machine is overloaded",
            name(*region),
            by(*millis)
        )
    });
    let waiting = found.waiting.iter().map(|(region, millis)| {
        format!(
            "changes of region {} arrive in region {here} about {} late, because their timestamps are ahead. This ends by itself when the \
             clocks of both regions are right",
            name(*region),
            seconds(*millis)
        )
    });
    let dropped = found.dropped.iter().map(|(region, millis)| {
        format!(
            "regions {} and {here} cannot work together on strong keyspaces, because the clocks of the first are {} ahead, more than \
             `max_offset_ms`: set those that are wrong",
            name(*region),
            seconds(*millis)
        )
    });
    let parts = nodes.chain(own).chain(others).chain(waiting).chain(dropped);
    let parts: Vec<String> = parts.collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

fn diverged_warning(node: &str) -> String {
    format!(
        "replicas on {node} contradict the others and were excluded, for example because its volume was mounted late. First start all \
         other nodes on their volumes. Then stop {node}, move its data directory aside, and start it again: see `A volume is missing` \
         in docs/recovery.md"
    )
}

fn foreign_group_warning(node: &str) -> String {
    format!(
        "replicas on {node} were created separately from those on the other nodes and do not join them, for example because only some \
         volumes are mounted. Start all nodes on their volumes. If these are lost, stop {node}, move its data directory aside, and start \
         it again: see `A volume is missing` in docs/recovery.md"
    )
}

/// Logs a report, or shows it as a warning for as long as it is true.
fn log_report(shared: &NodeState, report: &Report) {
    let topology = &*shared.topology.load();
    let me = shared.node;
    let name = |id| topology.node(id).map_or("?", |node| node.name.as_str());
    let name_partition = |partition: &PartitionId| topology.partition_name(*partition);
    let node = name(me);
    match report {
        Report::Diverged(partition, why) => {
            tracing::error!(
                node,
                partition = name_partition(partition),
                why,
                "this replica contradicts the others of its region and was excluded"
            );
            shared.set_warning("diverged", Some(diverged_warning(node)));
        }
        Report::OldCopy(peer) => {
            let warning = format!(
                "{node} runs on an old copy of its data directory: {} has seen it further. It takes no part until it has restarted as \
                 a new member: see `A node starts on an old copy` in docs/recovery.md",
                name(*peer)
            );
            shared.set_warning("old copy", Some(warning));
        }
        Report::SlowSyncs(are_slow) => {
            let warning = are_slow.then(|| {
                format!("syncs to the disk of {node} take 100 ms or more: see `A disk is slow` in docs/troubleshooting.md")
            });
            shared.set_warning("slow disk", warning);
        }
        Report::Shedding(is_shedding) => {
            let warning = is_shedding.then(|| {
                format!(
                    "{node} refuses requests, because more writes arrive than the replicas can store: see `A node is overloaded` in \
                     docs/troubleshooting.md"
                )
            });
            shared.set_warning("overload", warning);
        }
        Report::Outpaced => tracing::warn!(
            node,
            "the disk is slow, or the processors are overloaded: other nodes should lead this node's partitions"
        ),
        Report::Colocation(change) => log_colocation(node, *change),
        Report::ForeignGroup(is_heard) => {
            let warning = is_heard.then(|| foreign_group_warning(node));
            shared.set_warning("foreign group", warning);
        }
        Report::InvalidMessage(partition, peer, why) => tracing::error!(
            node,
            partition = name_partition(partition),
            peer = name(*peer),
            why,
            "the peer has sent an invalid Raft message, which was ignored"
        ),
        Report::Undecodable(partition, peer, error) => tracing::error!(
            node,
            partition = name_partition(partition),
            peer = name(*peer),
            %error,
            "cannot decode the changes of another region: check that the peer runs the same release, with `sterna upgrade status`"
        ),
        Report::WrongClocks(found) => {
            shared.set_warning("clocks", clock_warning(topology, me, found));
        }
        Report::WithoutQuorum(count) => {
            let warning = (*count > 0).then(|| {
                format!(
                    "{count} partitions have no leader, because they have lost a majority of their disks. If the old disks cannot \
                     return, restart {node} and the other nodes that have their data with --recover-without-quorum: see `A region has \
                     lost a majority of its disks` or `A strong keyspace has lost its majority` in docs/recovery.md"
                )
            });
            shared.set_warning("quorum", warning);
        }
        Report::FetchingSnapshot(partition, peer) => tracing::info!(
            node,
            partition = name_partition(partition),
            peer = name(*peer),
            "this replica is too far behind and fetches a snapshot"
        ),
        Report::SnapshotRestarted(partition, cause) => tracing::warn!(
            node,
            partition = name_partition(partition),
            "the copy of this replica begins again, because {cause}"
        ),
        Report::CopyPaused(partition, Some(pause)) => tracing::warn!(
            node,
            partition = name_partition(partition),
            needs_free_bytes = pause.needed_bytes,
            "the copy of this replica is {} for lack of disk space, and goes on when there is room",
            if pause.is_deleted {
                "deleted"
            } else {
                "paused"
            }
        ),
        Report::CopyPaused(partition, None) => tracing::info!(
            node,
            partition = name_partition(partition),
            "the copy of this replica no longer waits for disk space"
        ),
        Report::Replaced(partition, peer) => tracing::info!(
            node,
            partition = name_partition(partition),
            peer = name(*peer),
            "the peer has a new disk and gets a new replica"
        ),
        Report::Missing(partitions) => {
            let warning = missing_data_warning(topology, node, partitions);
            shared.set_warning("missing data", warning);
        }
        Report::Emptied(partition) => tracing::warn!(
            node,
            partition = name_partition(partition),
            "no node of this region has the data of the partition, and it begins empty because of --start-empty"
        ),
        Report::GivenUp(partition, region) => tracing::warn!(
            node,
            partition = name_partition(partition),
            region = topology.region_name(*region),
            "a region was away for too long, and its copy of the cache is given up: see `A region that stays away` in docs/cache.md"
        ),
        Report::Recovered(partition) => tracing::warn!(
            node,
            partition = name_partition(partition),
            "the partition continues with this replica alone: the last writes are missing if only the lost disks had them"
        ),
    }
}

/// Says which partitions have lost their data in this region, and what starting empty would cost. `None` if there are none.
fn missing_data_warning(
    topology: &Topology,
    node: &str,
    partitions: &[PartitionId],
) -> Option<String> {
    let keyspaces = partitions
        .iter()
        .filter_map(|it| topology.keyspace(it.keyspace));
    let describe = |keyspace: &Keyspace| {
        if keyspace.regions.len() > 1 {
            keyspace.name.clone()
        } else {
            format!("{} (which no other region has)", keyspace.name)
        }
    };
    let names = Vec::from_iter(BTreeSet::from_iter(keyspaces.map(describe)));

    (!partitions.is_empty()).then(|| {
        format!(
            "{} partitions had data in the region of {node}, and no node there has it now. They belong to {}. They wait, because the \
             data may still be in the old stores: see `All nodes of a region have set their stores aside` in docs/troubleshooting.md. \
             To give it up for good, restart all nodes of the region with --start-empty: other regions send what they have. For a \
             strong keyspace, see `A strong keyspace has lost all its disks` in docs/recovery.md",
            partitions.len(),
            names.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use sterna_core::RegionId;

    use super::*;

    #[test]
    fn the_warning_about_missing_data_names_the_keyspace_that_has_no_other_copy() {
        let text = include_str!("../../../regions/local.toml");
        let mut topology = Topology::parse("local.toml", text).unwrap();
        let keyspace = topology.keyspace_named("default").unwrap().id;
        let partitions = [0, 1].map(|index| PartitionId { keyspace, index });
        let warning = |topology: &Topology| missing_data_warning(topology, "a", &partitions);

        assert_eq!(missing_data_warning(&topology, "a", &[]), None);
        assert!(
            warning(&topology)
                .unwrap()
                .contains("They belong to default. ")
        );

        for keyspace in &mut topology.keyspaces {
            keyspace.regions.truncate(1);
        }
        assert!(
            warning(&topology)
                .unwrap()
                .contains("default (which no other region has)")
        );
    }

    #[test]
    fn the_warning_about_clocks_names_regions_and_what_to_do() {
        let text = include_str!("../../../regions/local.toml");
        let topology = Topology::parse("local.toml", text).unwrap();
        let node = |name| topology.node_named(name).unwrap().id;
        let none = ClockDifferences::default();
        assert_eq!(clock_warning(&topology, node("us-east-1"), &none), None);
        let found = ClockDifferences {
            nodes: BTreeMap::from([(node("us-east-2"), 700)]),
            own: Some(120_000),
            others: BTreeMap::from([(RegionId::of("eu-west"), -90_000)]),
            waiting: BTreeMap::from([(RegionId::of("ap-northeast"), 80_000)]),
            dropped: BTreeMap::new(),
        };
        let text = clock_warning(&topology, node("us-east-1"), &found).unwrap();
        for part in [
            "node us-east-2 is 0.7 s ahead of those",
            "region us-east are 120.0 s ahead of those",
            "region eu-west are 90.0 s behind those",
            "changes of region ap-northeast arrive in region us-east about 80.0 s late",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
