//! Publish/subscribe: passes messages to the subscribers of this node, and to other nodes. [`Subscriptions`] decides which, and the
//! [`Gateway`] when and by which route they cross to other regions.
//!
//! What other nodes send is handled in a task of its own, so that a channel with many subscribers does not hold up the event loop.
//! That task also works off the [`Backlog`] of keyspaces with many patterns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use sterna_core::node::{
    Audience, Gateway, GatewayAction, Layout, Message, Probe, ProcessId, Publication,
    Subscriptions, Topic, TopicKind,
};
use sterna_core::{Duration, KeyspaceId, NodeId, Time, glob};
use sterna_net::{Lane, NetEvent};
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use super::backlog::{Backlog, Source, copied};
use super::client_writes::ClientWrites;
use super::handle::{Handle, NodeState};
use super::subscriber::{Delivery, Mailbox, Subscriber};

/// How often subscriber counts are sent again after a send queue was full, and probes after a failure.
const RETRY_EVERY: Duration = Duration::from_millis(100);
/// How long `sterna status` says that messages have overtaken their writes.
const WARN_FOR: Duration = Duration::from_mins(5);
const OVERTAKEN: &str = "published messages have reached subscribers in other regions before the writes that preceded them, because \
                         replication was too far behind: caches that these messages invalidate may have old values";

/// The subscribers of a node, and what it knows about those of others.
#[derive(Debug)]
pub(super) struct PubSub {
    state: RwLock<State>,
    backlog: Backlog,
    /// Whoever needs both locks takes `state` first.
    gateway: Mutex<GatewayState>,
    has_probes: Notify,
}

#[derive(Debug)]
struct GatewayState {
    gateway: Gateway,
    /// The task has yet to start these.
    probes: Vec<Probe>,
    overtaken_at: Option<Time>,
}

#[derive(Debug)]
struct State {
    subscriptions: Subscriptions,
    /// By topic and subscriber.
    mailboxes: BTreeMap<Topic, BTreeMap<u64, Arc<Mailbox>>>,
    last_subscriber: u64,
}

impl Handle {
    /// Sends a message to all subscribers of its channel. Returns how many there are, as far as this node knows.
    pub fn publish(&self, publication: Publication, writes: &mut ClientWrites) -> usize {
        if !writes.partitions.is_empty() {
            let partitions = std::mem::take(&mut writes.partitions);
            self.shared
                .pubsub
                .gateway()
                .gateway
                .on_written(publication.keyspace, partitions);
        }
        let source = Source::Client {
            has_written: writes.has_written,
        };

        let (state, layout) = (self.shared.pubsub.read(), self.shared.layout.load());
        let audience = state.subscriptions.audience(&publication, &layout);
        let (backlog, count) = (&self.shared.pubsub.backlog, audience.subscribers);
        if !backlog.contains(publication.keyspace) {
            self.shared.send_to(audience, publication, source, &state);
        } else if !backlog.push(&publication, source) {
            return 0;
        }
        count
    }

    /// Adds a client. It has no subscriptions yet.
    pub fn add_subscriber(&self, keyspace: KeyspaceId) -> Subscriber {
        let mut state = self.shared.pubsub.write();
        state.last_subscriber += 1;
        Subscriber {
            node: Arc::clone(&self.shared),
            keyspace,
            id: state.last_subscriber,
            names: BTreeMap::new(),
            bytes: 0,
            mailbox: Arc::default(),
        }
    }

    /// The number of clients at all nodes that subscribe to exactly this channel or pattern.
    pub fn subscriber_count(&self, topic: &Topic) -> usize {
        self.shared.pubsub.read().subscriptions.count(topic)
    }

    /// The channels or patterns to which clients at any node subscribe, in order. With a pattern, only those that match it.
    pub fn topics(
        &self,
        keyspace: KeyspaceId,
        kind: TopicKind,
        pattern: Option<&[u8]>,
    ) -> Vec<Bytes> {
        let state = self.shared.pubsub.read();
        let names = state.subscriptions.names(keyspace, kind);
        let is_wanted = |name: &&Bytes| pattern.is_none_or(|pattern| glob::matches(pattern, name));
        names.filter(is_wanted).cloned().collect()
    }
}

impl NodeState {
    /// Publishes a message from the evaluator.
    pub(super) fn publish_evaluated(&self, publication: Publication) {
        self.route_or_queue(publication, Source::Evaluator);
    }

    fn route_or_queue(&self, publication: Publication, source: Source) {
        let (state, backlog) = (self.pubsub.read(), &self.pubsub.backlog);
        let keyspace = publication.keyspace;
        if state.subscriptions.has_many_patterns(keyspace) || backlog.contains(keyspace) {
            backlog.push(&publication, source);
        } else {
            self.route(publication, source, &state);
        }
    }

    fn route(&self, publication: Publication, source: Source, state: &State) {
        let layout = self.layout.load();
        let mut audience = state.subscriptions.audience(&publication, &layout);
        match source {
            Source::Peer => audience.nodes.clear(),
            // Keyspace notifications stay in the Raft group: each region's leader makes its own.
            Source::Evaluator if publication.notified_key().is_some() => {
                audience.keep_group(publication.keyspace, &layout);
            }
            Source::Evaluator | Source::Client { .. } => {}
        }
        self.send_to(audience, publication, source, state);
    }

    fn send_to(&self, audience: Audience, publication: Publication, source: Source, state: &State) {
        state.deliver(&publication, audience.topics);

        let layout = self.layout.load();
        let (far, direct): (BTreeSet<_>, BTreeSet<_>) = audience
            .nodes
            .into_iter()
            .partition(|node| layout.uses_gateway(*node));
        if !far.is_empty() {
            self.send_to_regions(far, copied(&publication), source);
        }

        let message = Message::Published(publication);
        for node in direct {
            self.send(node, message.clone());
        }
    }

    fn send_to_regions(&self, nodes: BTreeSet<NodeId>, publication: Publication, source: Source) {
        let left = self.step_gateway(|gateway, now, layout| {
            // The leader of a transaction or script does not know where else its client has written.
            if source == Source::Evaluator
                && let Some(keyspace) = layout
                    .keyspaces
                    .get(&layout.current_id(publication.keyspace))
            {
                gateway.on_written(
                    publication.keyspace,
                    (0..u16::MAX).take(keyspace.replicas.len()),
                );
            }

            let has_written = source != Source::Client { has_written: false };
            gateway.publish(now, publication, nodes, has_written, layout);
        });
        assert!(left.is_empty(), "publishing concerns only other nodes");
    }

    /// Passes an event to the gateway, and returns the actions that concern subscribers. Parcels are sent under the lock, to keep their order.
    fn step_gateway(&self, event: impl FnOnce(&mut Gateway, Time, &Layout)) -> Vec<GatewayAction> {
        let mut state = self.pubsub.gateway();
        let now = self.clock.time();
        event(&mut state.gateway, now, &self.layout.load());

        let mut left = Vec::new();
        for action in state.gateway.take_actions() {
            match action {
                GatewayAction::Send(to, message) => {
                    self.send(to, message);
                }
                GatewayAction::Ask(probe) => {
                    state.probes.push(probe);
                    self.pubsub.has_probes.notify_one();
                }
                GatewayAction::Overtaken => {
                    if state.overtaken_at.replace(now).is_none() {
                        self.set_warning("overtaken", Some(OVERTAKEN.to_owned()));
                    }
                }
                GatewayAction::Deliver(_) | GatewayAction::Peer(..) => left.push(action),
            }
        }
        left
    }

    /// Passes an event to the gateway, and does all that follows. Only the task calls it, so messages are delivered in order.
    fn run_gateway(&self, event: impl FnOnce(&mut Gateway, Time, &Layout)) {
        let mut changes = Vec::new();
        let mut messages = Vec::new();
        for action in self.step_gateway(event) {
            if let GatewayAction::Peer(peer, change) = action {
                changes.push((peer, change));
            } else if let GatewayAction::Deliver(publications) = action {
                messages.extend(publications);
            }
        }

        // The counts come first: a subscriber may answer on a channel to which the publisher has just subscribed.
        if !changes.is_empty() {
            let subscriptions = &mut self.pubsub.write().subscriptions;
            for (peer, change) in changes {
                subscriptions.on_peer(peer, change);
            }
            self.send_counts(subscriptions);
        }

        for publication in messages {
            self.route_or_queue(publication, Source::Peer);
        }
    }

    /// Adds a subscriber to some topics, or removes it where there is no mailbox.
    pub(super) fn set_mailboxes(
        &self,
        subscriber: u64,
        changes: impl IntoIterator<Item = (Topic, Option<Arc<Mailbox>>)>,
    ) {
        let state = &mut *self.pubsub.write();
        for (topic, mailbox) in changes {
            let mailboxes = state.mailboxes.entry(topic.clone()).or_default();
            match mailbox {
                Some(mailbox) => mailboxes.insert(subscriber, mailbox),
                None => mailboxes.remove(&subscriber),
            };
            let count = mailboxes.len();
            if count == 0 {
                state.mailboxes.remove(&topic);
            }
            let count = u32::try_from(count).unwrap_or(u32::MAX);
            state.subscriptions.set_own(topic, count);
        }
        self.send_counts(&mut state.subscriptions);
    }

    /// Sends other nodes the local subscriber counts that they do not know yet.
    fn send_counts(&self, subscriptions: &mut Subscriptions) {
        let layout = self.layout.load();
        for peer in subscriptions.uninformed() {
            let gateway = &mut self.pubsub.gateway().gateway;
            subscriptions.withhold_confined(peer, gateway, &layout);
            while let Some(counts) = subscriptions.next_counts(peer) {
                let packed = gateway.pack_counts(peer, counts.clone(), &layout);
                let is_sent = packed.is_some_and(|(via, message)| self.send(via, message));
                if !is_sent {
                    subscriptions.on_unsent(peer, counts);
                    break;
                }
            }
        }
    }

    fn on_pubsub_event(&self, event: NetEvent) {
        match event {
            NetEvent::Messages {
                from,
                messages,
                permit,
                ..
            } => {
                self.on_pubsub_messages(from, messages);
                drop(permit);
            }
            NetEvent::Connected { peer } => {
                self.run_gateway(|gateway, now, layout| gateway.on_connected(now, peer, layout));
            }
            NetEvent::Disconnected { peer } => {
                self.run_gateway(|gateway, now, layout| gateway.on_disconnected(now, peer, layout));
            }
            NetEvent::Report { .. } => {}
        }
    }

    fn on_pubsub_messages(&self, from: NodeId, messages: Vec<Message>) {
        let mut inquiries = Vec::new();
        self.run_gateway(|gateway, now, layout| {
            for message in messages {
                if let Message::Inquiry(inquiry) = message {
                    inquiries.push(*inquiry);
                } else {
                    gateway.on_message(now, from, message, layout);
                }
            }
        });

        for inquiry in inquiries {
            self.on_inquiry(Lane::Published, from, inquiry);
        }
    }

    fn tick_pubsub(&self) {
        self.run_gateway(Gateway::tick);
        self.send_counts(&mut self.pubsub.write().subscriptions);

        let overtaken_at = &mut self.pubsub.gateway().overtaken_at;
        if overtaken_at
            .take_if(|at| self.clock.time().since(*at) > WARN_FOR)
            .is_some()
        {
            self.set_warning("overtaken", None);
        }
    }
}

impl PubSub {
    pub(super) fn new(me: NodeId) -> Self {
        let state = RwLock::new(State {
            subscriptions: Subscriptions::new(me),
            mailboxes: BTreeMap::new(),
            last_subscriber: 0,
        });
        let gateway = Mutex::new(GatewayState {
            gateway: Gateway::new(me, ProcessId(fastrand::u64(..))),
            probes: Vec::new(),
            overtaken_at: None,
        });
        Self {
            state,
            backlog: Backlog::default(),
            gateway,
            has_probes: Notify::new(),
        }
    }

    fn gateway(&self) -> MutexGuard<'_, GatewayState> {
        self.gateway.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_room_for(&self, keyspace: KeyspaceId, patterns: &[Bytes]) -> bool {
        self.read().subscriptions.has_room_for(keyspace, patterns)
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Passes a message to the subscribers of these topics.
    fn deliver(&self, publication: &Publication, topics: Vec<Topic>) {
        if topics.is_empty() {
            return;
        }
        let publication = Arc::new(copied(publication));
        for topic in topics {
            let mailboxes = self.mailboxes.get(&topic).into_iter().flatten();
            let is_pattern = topic.kind == TopicKind::Pattern;
            let pattern = is_pattern.then_some(topic.name);
            for (_, mailbox) in mailboxes {
                mailbox.push(Delivery {
                    pattern: pattern.clone(),
                    publication: Arc::clone(&publication),
                });
            }
        }
    }
}

/// Handles what the event loop passes on from the network, until `stop`.
pub(super) async fn run(
    handle: Handle,
    mut events: mpsc::UnboundedReceiver<NetEvent>,
    stop: CancellationToken,
) {
    let shared = &handle.shared;
    let retry = || Box::pin(shared.clock.next_multiple_of(RETRY_EVERY));
    let mut next_retry = retry();
    let route = |publication, source| shared.route(publication, source, &shared.pubsub.read());
    let mut drain = std::pin::pin!(shared.pubsub.backlog.drain(route));

    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            // The backlog comes last, so that it does not slow down the messages of other keyspaces.
            biased;
            () = stop.cancelled() => return,
            () = &mut next_retry => {
                next_retry = retry();
                shared.tick_pubsub();
            }
            () = shared.pubsub.has_probes.notified() => {
                let probes = std::mem::take(&mut shared.pubsub.gateway().probes);
                running.extend(probes.into_iter().map(|probe| run_probe(&handle, probe)));
            }
            Some(()) = running.next() => {}
            Some(event) = events.recv() => shared.on_pubsub_event(event),
            never = &mut drain => never,
        }
    }
}

async fn run_probe(handle: &Handle, probe: Probe) {
    let outcome = handle.call(probe.request(), Probe::TIMEOUT).await;
    handle
        .shared
        .run_gateway(|gateway, now, layout| gateway.on_outcome(now, probe, &outcome, layout));
}
