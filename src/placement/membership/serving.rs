//! Whether a node may serve clients, and change the topology.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use sterna_core::{KeyspaceId, NodeId, RegionId};

use super::greeting::Relation;
use super::{ClusterId, Greeting, Member, Membership, Peer, Side, Split, Verdict};

/// Why a node serves no clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Hold {
    /// It has just started, and has heard no other region.
    Listening,
    /// It has no data, and these nodes may have some.
    Unanswered(Vec<String>),
    /// All nodes have answered, and are empty. But a roster shows that the cluster has had data.
    AllEmpty,
    /// It has found its cluster, and does not have its topology yet.
    Joining,
    /// Another node says that this one was removed.
    Removed,
    /// Another machine has taken the place of this one.
    Replaced,
    /// It has met another cluster.
    Apart(Box<Split>),
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listening => f.write_str("the node has just started, and listens for a running cluster"),
            Self::Unanswered(nodes) => write!(
                f,
                "the node is empty, and waits for {}, which may have the data of its cluster. If it is being added, type \
                 `sterna topology apply` at a node of the cluster. Otherwise start these nodes, or restore the links to them; if they are \
                 lost for good, see docs/recovery.md. To begin a new cluster without them, start this region once with --start-empty",
                nodes.join(", ")
            ),
            Self::AllEmpty => f.write_str(
                "all nodes are empty, but a roster shows that the cluster has had data: stop the nodes, and mount their volumes. If the \
                 data is lost for good, start all nodes once with --start-empty, and see docs/recovery.md",
            ),
            Self::Joining => f.write_str(
                "the node has found its cluster, and waits for its topology and tokens: that needs the other nodes of this region",
            ),
            Self::Removed => f.write_str("the node was removed from the cluster: use another node"),
            Self::Replaced => f.write_str("another machine has replaced this one: use another node"),
            Self::Apart(split) => split.fmt(f),
        }
    }
}

impl Membership {
    /// Whether requests need no further checks.
    pub fn is_open(&self) -> bool {
        self.stored.lineage.is_established() && self.hold().is_none()
    }

    /// Why the node serves no clients, if it does not.
    pub fn hold(&self) -> Option<Hold> {
        if self.config.only_exports {
            return None;
        }
        if self.successor.is_some() {
            return Some(Hold::Replaced);
        }
        if let Some(split) = self.split().filter(|it| it.stops_serving) {
            return Some(Hold::Apart(Box::new(split)));
        }

        let own = self.greeting();
        if self.heard().any(|peer| peer.has_removed(&own)) {
            return Some(Hold::Removed);
        }
        if !self.is_current() || self.heard().any(|peer| self.is_older(&own, peer)) {
            return Some(Hold::Joining);
        }
        if !own.lineage.is_blank() {
            let awaits_regions = self.listening_ticks > 0 && self.topology.regions.len() > 1;
            return awaits_regions.then_some(Hold::Listening);
        }

        let unanswered = self.unanswered(&own);
        if !unanswered.is_empty() || own.misses_data {
            return Some(self.wait_for_data(&own, unanswered));
        }
        (self.listening_ticks > 0).then_some(Hold::Listening)
    }

    /// Why an empty node waits. Of the `unanswered` nodes, it names only those that may still have data.
    fn wait_for_data(&self, own: &Greeting, mut unanswered: Vec<String>) -> Hold {
        for peer in self.peers.values() {
            if own.misses_data_with(&peer.greeting) {
                unanswered.retain(|name| *name != peer.member.node);
            }
        }

        if unanswered.is_empty() {
            Hold::AllEmpty
        } else {
            Hold::Unanswered(unanswered)
        }
    }

    /// Whether a write to this keyspace can be accepted: it will not vanish when the node meets a cluster.
    pub fn may_write(&self, keyspace: KeyspaceId) -> bool {
        self.stored.lineage.covers(keyspace) && self.hold().is_none()
    }

    /// Whether the connected nodes that may store a write to this keyspace know of it, too.
    pub fn is_announced(&self, keyspace: KeyspaceId) -> bool {
        let me = &self.config.me;

        // Writes to other keyspaces go to another region, as do changes of the topology.
        let listed = self.topology.keyspace(keyspace);
        let is_local = listed.is_some_and(|it| it.regions.contains(&RegionId::of(&me.region)));

        let may_store = |peer: &&Peer| !is_local || peer.member.region == me.region;
        let mut greetings = self.kin().filter(may_store).map(|it| &it.greeting);
        greetings.all(|it| it.lineage.covers(keyspace))
    }

    /// Whether all nodes of a region that this one hears have new disks, and another region may know changes of the topology that they lack.
    pub fn may_lack_changes(&self, region: &str) -> bool {
        let mut answers = BTreeMap::new();
        for peer in self.kin().filter(|peer| peer.member.region == region) {
            let lacks = peer.greeting.lineage.may_lack_changes;

            // A connection from before the node lost its disk may not have timed out yet.
            *answers.entry(peer.member.id()).or_insert(false) |= lacks;
        }

        let me = &self.config.me;
        if me.region == region {
            answers.insert(me.id(), self.stored.lineage.may_lack_changes);
        }
        !answers.is_empty() && answers.values().all(|lacks| *lacks)
    }

    /// A node of this cluster that has a later epoch, and is not given up as `lost`. A change that builds on `epoch` would undo what it knows.
    pub fn node_ahead_of(&self, epoch: u64, lost: &BTreeSet<NodeId>) -> Option<&Member> {
        let own = self.greeting();
        let is_ahead = |it: &Greeting| it.epoch > epoch && own.relation(it) == Relation::Kin;
        let mut peers = self.heard().filter(|it| !lost.contains(&it.member.id()));
        let found = peers.find(|peer| is_ahead(&peer.greeting));
        found.map(|peer| &peer.member)
    }

    /// Whether all nodes of the roster have answered, and none of them has data.
    pub fn founds_despite_roster(&self) -> bool {
        self.stored.lineage.is_blank() && !self.config.roster.is_empty() && self.hold().is_none()
    }

    /// The other cluster that this node has met. Of several, one that stops it comes first.
    pub fn split(&self) -> Option<Split> {
        let own = self.greeting();
        let mut others: BTreeMap<Option<ClusterId>, Vec<&Peer>> = BTreeMap::new();
        for peer in self.heard() {
            if self.judge(&own, peer) == Verdict::Apart {
                others
                    .entry(peer.greeting.lineage.id)
                    .or_default()
                    .push(peer);
            }
        }

        let splits = others.values().filter_map(|it| self.split_from(&own, it));
        splits.max_by_key(|split| split.stops_serving)
    }

    fn split_from(&self, own: &Greeting, others: &[&Peer]) -> Option<Split> {
        let first = others.first()?;
        let theirs = &first.greeting;
        let kin = self.kin().map(|peer| &peer.member);
        let here = Side {
            id: own.lineage.id,
            members: kin.chain([&self.config.me]).cloned().collect(),
        };
        let there = Side {
            id: theirs.lineage.id,
            members: others.iter().map(|peer| peer.member.clone()).collect(),
        };

        // A node that was removed, or only exports, must not stop a cluster.
        let is_rival = |peer: &&Peer| {
            !peer.greeting.only_exports && !self.revision.removed.contains(&peer.member.node)
        };
        // Nor must a cluster stop one that was founded on machines which it has removed.
        let has_left = theirs.removed.contains(&own.sender) && !own.nodes.contains(&theirs.sender);
        let stops_serving = if first.obstacle.is_some() {
            true
        } else {
            theirs.obstacle.is_none()
                && !has_left
                && others.iter().any(is_rival)
                && here.weight(own, &there) <= there.weight(theirs, &here)
        };

        Some(Split {
            own: here,
            other: there,
            has_diverged: own.relation(theirs) == Relation::Diverged,
            obstacle: first.obstacle.clone().or_else(|| theirs.obstacle.clone()),
            stops_serving: stops_serving && !self.config.only_exports,
        })
    }

    /// The peers that are connected, or were a moment ago.
    pub(super) fn heard(&self) -> impl Iterator<Item = &Peer> {
        let remembered = self.remembered.values().map(|(peer, _)| peer);
        self.peers.values().chain(remembered)
    }

    /// The nodes of the roster that may still have the data of a cluster.
    fn unanswered(&self, own: &Greeting) -> Vec<String> {
        let has_answered = |name: &String| {
            *name == self.config.me.node
                || own.lineage.met.contains(&NodeId::of(name))
                || self.kin().any(|peer| peer.member.node == *name)
        };
        let roster = self.config.roster.iter();
        roster.filter(|it| !has_answered(it)).cloned().collect()
    }
}
