//! Tells the nodes whose clients cache keys which keys have changed.
//!
//! Such a node subscribes to a keyspace at all nodes that could lead it, periodically. The leader of each partition sends it numbered
//! messages: the keys that commands or other regions have changed, those that have expired, and empty ones as heartbeats. Nothing is sent
//! again. After a gap, a new leader or a silence, the subscriber invalidates everything.

use std::collections::{BTreeMap, BTreeSet};

use sterna_consensus::Term;

use crate::node::cluster::Layout;
use crate::node::protocol::{
    Changed, Invalidation, Message, MessageNumber, Output, TrackingMessage,
};
use crate::{Duration, KeyspaceId, NodeId, PartitionId, Time};

/// How often a node renews its subscriptions.
const RENEW_EVERY: Duration = Duration::from_millis(500);
/// A subscription ends this long after it was renewed.
const SUBSCRIBED_FOR: Duration = Duration::from_secs(5);
/// A leader sends a message at least this often.
const HEARTBEAT_EVERY: Duration = Duration::from_millis(200);
/// After this long without a message, a subscriber no longer trusts what its clients have cached.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// A node that has subscribed here.
#[derive(Debug)]
struct Subscriber {
    began_at: Time,
    renewed_at: Time,
    /// The number of messages about each partition, and the time of the last.
    sent: BTreeMap<PartitionId, (u64, Time)>,
}

/// The last message about a partition.
#[derive(Debug)]
struct Received {
    leader: NodeId,
    number: MessageNumber,
    at: Time,
}

/// What [`Tracking`] needs of its node.
pub(crate) struct TrackingContext<'a> {
    pub(crate) now: Time,
    pub(crate) layout: &'a Layout,
    pub(crate) outputs: &'a mut Vec<Output>,
}

#[derive(Debug, Default)]
pub(crate) struct Tracking {
    /// The keyspaces whose keys this node's clients cache.
    own: BTreeSet<KeyspaceId>,
    renewed_at: Time,
    received: BTreeMap<PartitionId, Received>,
    subscribers: BTreeMap<KeyspaceId, BTreeMap<NodeId, Subscriber>>,
}

impl Tracking {
    /// Whether any node has subscribed to a keyspace.
    pub(crate) fn is_wanted(&self, keyspace: KeyspaceId) -> bool {
        self.subscribers.contains_key(&keyspace)
    }

    /// From now on, this node's clients cache keys of these keyspaces.
    pub(crate) fn set_own(&mut self, own: BTreeSet<KeyspaceId>, node: &mut TrackingContext<'_>) {
        self.received
            .retain(|partition, _| own.contains(&partition.keyspace));
        self.own = own;
        self.renew(node);
    }

    pub(crate) fn on_tick(&mut self, node: &mut TrackingContext<'_>) {
        let now = node.now;
        if now.since(self.renewed_at) >= RENEW_EVERY {
            self.renew(node);
        }
        self.subscribers.retain(|_, subscribers| {
            subscribers.retain(|_, subscriber| now.since(subscriber.renewed_at) < SUBSCRIBED_FOR);
            !subscribers.is_empty()
        });
        // After a growth, other leaders have the keys.
        let is_gone =
            |partition: &PartitionId| !node.layout.keyspaces.contains_key(&partition.keyspace);
        self.suspend(
            |partition, last| now.since(last.at) >= SILENCE_MAX || is_gone(partition),
            node.outputs,
        );
    }

    pub(crate) fn on_disconnected(&mut self, peer: NodeId, outputs: &mut Vec<Output>) {
        self.suspend(|_, last| last.leader == peer, outputs);
    }

    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        message: TrackingMessage,
        node: &mut TrackingContext<'_>,
    ) {
        match message {
            TrackingMessage::Subscribe(keyspace) => {
                let subscribers = self.subscribers.entry(keyspace).or_default();
                let subscriber = subscribers.entry(from).or_insert_with(|| Subscriber {
                    began_at: node.now,
                    renewed_at: node.now,
                    sent: BTreeMap::new(),
                });
                subscriber.renewed_at = node.now;
            }
            TrackingMessage::Changed(partition, number, changed) => {
                let received = Received {
                    leader: from,
                    number,
                    at: node.now,
                };
                self.on_changed(partition, received, changed, node);
            }
        }
    }

    /// Tells the subscribers what has changed in a partition that this node leads. If nothing has, only those whose heartbeat is due.
    pub(crate) fn report(
        &mut self,
        partition: PartitionId,
        term: Term,
        changed: &Changed,
        node: &mut TrackingContext<'_>,
    ) {
        let mut messages = Vec::new();
        let subscribers = self.subscribers.get_mut(&partition.keyspace);
        for (to, subscriber) in subscribers.into_iter().flatten() {
            // The silence makes its clients give up what they have cached.
            if !node.layout.may_see(*to, partition.keyspace) {
                continue;
            }

            let (count, at) = subscriber.sent.entry(partition).or_default();
            if changed.is_empty() && *count > 0 && node.now.since(*at) < HEARTBEAT_EVERY {
                continue;
            }
            (*count, *at) = (*count + 1, node.now);
            let number = MessageNumber {
                term,
                subscription: subscriber.began_at.0,
                count: *count,
            };
            let message = TrackingMessage::Changed(partition, number, changed.clone());
            messages.push((*to, message));
        }
        for (to, message) in messages {
            self.send(to, message, node);
        }
    }

    fn renew(&mut self, node: &mut TrackingContext<'_>) {
        self.renewed_at = node.now;
        let layout = node.layout;
        for keyspace in self.own.clone() {
            for to in layout.peers(keyspace).chain([layout.me]) {
                self.send(to, TrackingMessage::Subscribe(keyspace), node);
            }
        }
    }

    fn send(&mut self, to: NodeId, message: TrackingMessage, node: &mut TrackingContext<'_>) {
        if to == node.layout.me {
            self.on_message(to, message, node);
        } else {
            let message = Message::Tracking(Box::new(message));
            node.outputs.push(Output::Send(to, message));
        }
    }

    fn on_changed(
        &mut self,
        partition: PartitionId,
        received: Received,
        changed: Changed,
        node: &mut TrackingContext<'_>,
    ) {
        let keyspace = partition.keyspace;
        if !self.own.contains(&keyspace) || !node.layout.keyspaces.contains_key(&keyspace) {
            return;
        }
        let found = (received.leader, received.number);
        let last = self.received.insert(partition, received);
        let expected = last.map(|Received { leader, number, .. }| {
            let count = number.count.wrapping_add(1);
            (leader, MessageNumber { count, ..number })
        });
        let invalidation = if expected == Some(found) {
            if changed.is_empty() {
                return;
            }
            Invalidation::Changed(changed)
        } else if self.hears_all(keyspace, node.layout) {
            Invalidation::Resumed
        } else {
            Invalidation::Suspended
        };
        node.outputs
            .push(Output::Invalidate(keyspace, invalidation));
    }

    /// Whether the leaders of all partitions of a keyspace send their changes.
    fn hears_all(&self, keyspace: KeyspaceId, layout: &Layout) -> bool {
        let placed = layout.keyspaces.get(&keyspace).into_iter();
        let mut indexes = placed.flat_map(|placed| placed.replicas.keys());
        indexes.all(|&index| self.received.contains_key(&PartitionId { keyspace, index }))
    }

    /// Stops relying on some leaders.
    fn suspend(
        &mut self,
        is_lost: impl Fn(&PartitionId, &Received) -> bool,
        outputs: &mut Vec<Output>,
    ) {
        for (partition, _) in self
            .received
            .extract_if(.., |partition, last| is_lost(partition, last))
        {
            let keyspace = partition.keyspace;
            outputs.push(Output::Invalidate(keyspace, Invalidation::Suspended));
        }
    }
}
