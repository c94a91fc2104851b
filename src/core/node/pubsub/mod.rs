//! Publish/subscribe: which nodes have subscribers of which channels.
//!
//! A message goes to all nodes of the publisher's region, so a subscriber there gets every message from then on when it has its reply.
//! It goes to the nodes of other regions that have told that they have a subscriber; in a strong keyspace, to all.
//! The [`Gateway`] takes it there. Nothing is stored on disk.

mod gateway;
mod queues;
mod routes;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::model::glob;
use crate::node::cluster::Layout;
use crate::node::protocol::{Publication, Topic, TopicKind};
use crate::{KeyspaceId, NodeId};

pub use gateway::{Gateway, GatewayAction, Probe};

/// The approximate size limit of the topic names in one update, in bytes.
const UPDATE_BYTES_FULL: usize = 32 << 10;
/// The limit of the total [`weight`] of a keyspace's patterns. It bounds the work for one message.
const PATTERN_WEIGHT_MAX: usize = 2 << 20;
/// Up to this total [`weight`], a typical message is matched within microseconds.
const PATTERN_WEIGHT_LOW: usize = 8 << 10;

/// The channel prefixes of keyspace notifications and of keyevent notifications.
const NOTIFICATIONS: [&[u8]; 2] = [b"__keyspace@", b"__keyevent@"];

/// The numbers of subscribers, by topic and node.
#[derive(Debug)]
pub struct Subscriptions {
    me: NodeId,
    counts: BTreeMap<Topic, BTreeMap<NodeId, u32>>,
    /// The total [`weight`] of each keyspace's patterns.
    weights: BTreeMap<KeyspaceId, usize>,
    /// For each connected node, the topics whose local subscriber counts it has not been sent yet.
    unsent: BTreeMap<NodeId, BTreeSet<Topic>>,
    /// The nodes that get an empty update after these, which says that they have all counts.
    unended: BTreeSet<NodeId>,
    /// For each node that sends all its counts again: the topics that it has not named yet.
    unconfirmed: BTreeMap<NodeId, BTreeSet<Topic>>,
}

/// News about the subscribers of another node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerChange {
    /// It needs all counts of this node.
    Uninformed,
    /// It was told that all counts follow, and needs their end, too.
    AwaitsAll,
    /// It cannot be reached.
    Lost,
    /// It is about to send all its counts again. Until their end, the old ones hold.
    Reset,
    /// These counts have changed.
    Counts(Vec<(Topic, u32)>),
}

/// Who gets a message.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Audience {
    /// The topics of this node's subscribers.
    pub topics: Vec<Topic>,
    /// The number of subscribers at all nodes, as far as this one knows.
    pub subscribers: usize,
    /// The other nodes to which the message has to be sent, unless one of them has sent it.
    pub nodes: BTreeSet<NodeId>,
}

impl Topic {
    /// The size limit of a name. The channel of a keyspace notification contains a key.
    pub const NAME_BYTES_MAX: usize = 16 << 10;
}

impl Publication {
    /// The key that the message is about, if it has the form of a keyspace notification.
    pub fn notified_key(&self) -> Option<&[u8]> {
        let [by_key, by_event] = NOTIFICATIONS.map(|start| self.channel.strip_prefix(start));
        if self.is_sharded {
            return None;
        }
        if by_event.is_some() {
            return Some(&self.message);
        }
        // The number of the database ends with a colon.
        by_key?.splitn(2, |byte| *byte == b':').nth(1)
    }

    /// Its approximate size in memory.
    pub fn size(&self) -> usize {
        self.channel.len() + self.message.len() + size_of::<Self>()
    }

    /// The topic of its channel.
    fn topic(&self) -> Topic {
        Topic {
            keyspace: self.keyspace,
            kind: if self.is_sharded {
                TopicKind::ShardChannel
            } else {
                TopicKind::Channel
            },
            name: self.channel.clone(),
        }
    }
}

impl Audience {
    /// Leaves out the nodes that another leader serves. For notifications, which each region makes for itself.
    pub fn keep_group(&mut self, keyspace: KeyspaceId, layout: &Layout) {
        if !layout.is_strong(layout.current_id(keyspace)) {
            self.nodes.retain(|node| layout.is_near(*node));
        }
    }
}

impl Subscriptions {
    /// A node without subscribers.
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            counts: BTreeMap::new(),
            weights: BTreeMap::new(),
            unsent: BTreeMap::new(),
            unended: BTreeSet::new(),
            unconfirmed: BTreeMap::new(),
        }
    }

    /// Sets the number of this node's subscribers to a topic.
    pub fn set_own(&mut self, topic: Topic, count: u32) {
        for topics in self.unsent.values_mut() {
            topics.insert(topic.clone());
        }
        self.set(topic, self.me, count);
    }

    /// Follows what the [`Gateway`] has learned about another node.
    pub fn on_peer(&mut self, peer: NodeId, change: PeerChange) {
        match change {
            PeerChange::Uninformed => self.on_connected(peer),
            PeerChange::Lost => self.on_disconnected(peer),
            PeerChange::AwaitsAll => {
                self.on_connected(peer);
                self.unended.insert(peer);
            }
            PeerChange::Reset => self.doubt_counts(peer),
            PeerChange::Counts(counts) => self.on_counts(peer, counts),
        }
    }

    /// Queues all local subscriber counts for a newly connected node.
    pub(super) fn on_connected(&mut self, peer: NodeId) {
        let own = self.counts.iter();
        let own = own.filter(|(_, nodes)| nodes.contains_key(&self.me));
        let topics = own.map(|(topic, _)| topic.clone()).collect();
        self.unsent.insert(peer, topics);
    }

    /// Forgets the subscribers of a disconnected node. It sends them again when it reconnects.
    pub(super) fn on_disconnected(&mut self, peer: NodeId) {
        self.unsent.remove(&peer);
        self.unended.remove(&peer);
        self.doubt_counts(peer);
        self.forget_unconfirmed(peer);
    }

    fn doubt_counts(&mut self, peer: NodeId) {
        let known = self
            .counts
            .iter()
            .filter(|(_, nodes)| nodes.contains_key(&peer));
        self.unconfirmed
            .insert(peer, known.map(|(topic, _)| topic.clone()).collect());
    }

    fn forget_unconfirmed(&mut self, peer: NodeId) {
        for topic in self.unconfirmed.remove(&peer).unwrap_or_default() {
            self.set(topic, peer, 0);
        }
    }

    /// Records the subscriber counts of another node.
    pub(super) fn on_counts(&mut self, from: NodeId, counts: Vec<(Topic, u32)>) {
        if counts.is_empty() {
            self.forget_unconfirmed(from);
        }

        for (topic, count) in counts {
            if let Some(unconfirmed) = self.unconfirmed.get_mut(&from) {
                unconfirmed.remove(&topic);
            }
            self.set(topic, from, count);
        }
    }

    fn set(&mut self, topic: Topic, node: NodeId, count: u32) {
        let is_pattern = topic.kind == TopicKind::Pattern;
        if count > 0 {
            if is_pattern && !self.counts.contains_key(&topic) {
                *self.weights.entry(topic.keyspace).or_default() += weight(&topic.name);
            }
            self.counts.entry(topic).or_default().insert(node, count);
        } else if let Some(nodes) = self.counts.get_mut(&topic) {
            nodes.remove(&node);
            if nodes.is_empty() {
                self.counts.remove(&topic);
                if is_pattern {
                    *self.weights.entry(topic.keyspace).or_default() -= weight(&topic.name);
                }
            }
        }
    }

    /// Whether a keyspace may have these patterns, too. Those that have subscribers already are always allowed.
    pub fn has_room_for(&self, keyspace: KeyspaceId, patterns: &[Bytes]) -> bool {
        let kind = TopicKind::Pattern;
        let topics = patterns.iter().cloned().map(|name| Topic {
            keyspace,
            kind,
            name,
        });
        let new = topics.filter(|topic| !self.counts.contains_key(topic));
        let used = self.weights.get(&keyspace).copied().unwrap_or(0);
        new.map(|topic| weight(&topic.name)).sum::<usize>()
            <= PATTERN_WEIGHT_MAX.saturating_sub(used)
    }

    /// Whether [`Self::audience`] may be slow in a keyspace.
    pub fn has_many_patterns(&self, keyspace: KeyspaceId) -> bool {
        self.weights
            .get(&keyspace)
            .is_some_and(|weight| *weight > PATTERN_WEIGHT_LOW)
    }

    /// The nodes for which updates are queued.
    pub fn uninformed(&self) -> Vec<NodeId> {
        let peers = self.unsent.iter();
        let peers =
            peers.filter(|(peer, topics)| !topics.is_empty() || self.unended.contains(peer));
        peers.map(|(peer, _)| *peer).collect()
    }

    /// Drops from the updates for a node the topics that may not take the route to it. All are queued again when the route or the
    /// confinement changes.
    pub fn withhold_confined(&mut self, peer: NodeId, gateway: &Gateway, layout: &Layout) {
        if !layout.confined.is_empty()
            && let Some(topics) = self.unsent.get_mut(&peer)
        {
            topics.retain(|topic| gateway.may_carry(peer, topic.keyspace, layout));
        }
    }

    /// Takes the next update for a node. `None` if it is up to date.
    pub fn next_counts(&mut self, peer: NodeId) -> Option<Vec<(Topic, u32)>> {
        let topics = self.unsent.get_mut(&peer)?;
        let mut counts = Vec::new();
        let mut bytes = 0;
        while bytes < UPDATE_BYTES_FULL
            && let Some(topic) = topics.pop_first()
        {
            let count = self
                .counts
                .get(&topic)
                .and_then(|nodes| nodes.get(&self.me));
            bytes += topic.name.len() + 16;
            counts.push((topic, count.copied().unwrap_or(0)));
        }
        (!counts.is_empty() || self.unended.remove(&peer)).then_some(counts)
    }

    /// Queues an update again that could not be sent.
    pub fn on_unsent(&mut self, peer: NodeId, counts: Vec<(Topic, u32)>) {
        if counts.is_empty() {
            self.unended.insert(peer);
        }
        if let Some(topics) = self.unsent.get_mut(&peer) {
            topics.extend(counts.into_iter().map(|(topic, _)| topic));
        }
    }

    /// Who gets a message that a client has published, or that another node has sent.
    pub fn audience(&self, publication: &Publication, layout: &Layout) -> Audience {
        let exact = self.counts.get_key_value(&publication.topic());
        let patterns = self.topics(publication.keyspace, TopicKind::Pattern);
        // Only a script can publish to a longer channel.
        let may_match =
            !publication.is_sharded && publication.channel.len() <= Topic::NAME_BYTES_MAX;
        let matching = patterns
            .take_while(|_| may_match)
            .filter(|(pattern, _)| glob::matches(&pattern.name, &publication.channel));
        let mut audience = Audience::default();
        let keyspace = layout.current_id(publication.keyspace);
        audience.nodes.extend(layout.peers(keyspace));
        for (topic, nodes) in exact.into_iter().chain(matching) {
            audience.subscribers += total(nodes);
            audience.nodes.extend(nodes.keys());
            if nodes.contains_key(&self.me) {
                audience.topics.push(topic.clone());
            }
        }
        let may_get = |node| node != self.me && layout.may_see(node, publication.keyspace);
        audience.nodes.retain(|node| may_get(*node));
        audience
    }

    /// The names of all topics of a kind that have subscribers.
    pub fn names(&self, keyspace: KeyspaceId, kind: TopicKind) -> impl Iterator<Item = &Bytes> {
        self.topics(keyspace, kind).map(|(topic, _)| &topic.name)
    }

    fn topics(
        &self,
        keyspace: KeyspaceId,
        kind: TopicKind,
    ) -> impl Iterator<Item = (&Topic, &BTreeMap<NodeId, u32>)> {
        let first = Topic {
            keyspace,
            kind,
            name: Bytes::new(),
        };
        let topics = self.counts.range(first..);
        topics.take_while(move |(topic, _)| topic.keyspace == keyspace && topic.kind == kind)
    }

    /// The number of subscribers at all nodes.
    pub fn count(&self, topic: &Topic) -> usize {
        self.counts.get(topic).map_or(0, total)
    }
}

/// Estimates the work of matching a pattern. With several stars, it searches the whole channel.
fn weight(pattern: &[u8]) -> usize {
    let searches = pattern.iter().filter(|byte| **byte == b'*').count() > 1;
    pattern.len().max(32) * if searches { 8 } else { 1 }
}

fn total(nodes: &BTreeMap<NodeId, u32>) -> usize {
    let counts = nodes.values().map(|count| usize::try_from(*count));
    counts.map(|count| count.unwrap_or(usize::MAX)).sum()
}
