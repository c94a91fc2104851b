//! Keeps a machine out whose place another one has taken; see [`crate::revision::announcements`].
//!
//! Both ends of a connection find that from their first greetings. So a twin opens no lane, and cannot displace the node.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use sterna_core::NodeId;

use super::greeting::Relation;
use super::{Greeting, Membership, Peer};
use crate::revision::addresses::Addresses;

/// When a node has last announced its addresses, and where it is now.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Announcement {
    epoch: u64,
    addresses: Addresses,
}

/// A machine that has connected under the name of a node, although another machine has replaced it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Twin {
    node: String,
    /// Its own HTTP address.
    address: String,
    /// That of the node.
    successor: String,
    /// Tells one attempt to connect from the next.
    connection: u64,
}

impl fmt::Display for Twin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the old machine of node {} at {} has run within the last hour, and was refused, because the one at {} has replaced it: \
             disable Sterna on the old machine",
            self.node, self.address, self.successor
        )
    }
}

impl Greeting {
    /// The HTTP address of the machine that has replaced the sender of `peer`, as far as the sender of this greeting knows.
    pub(super) fn successor_of(&self, peer: &Self) -> Option<&str> {
        let Announcement { epoch, addresses } = self.announced.get(&peer.sender)?;
        let has_missed_it = *epoch > peer.epoch.max(peer.lineage.joined_epoch);
        let is_elsewhere = peer.addresses.as_ref()? != addresses;

        let (http, _) = addresses;
        (has_missed_it && is_elsewhere).then_some(http)
    }
}

impl Membership {
    /// The node has read in a revision that the machine at this HTTP address has replaced it.
    pub fn on_replaced(&mut self, successor: String) {
        self.successor = Some(successor);
    }

    /// The HTTP address of the machine that has replaced this one. This one must stop then.
    pub fn successor(&self) -> Option<&str> {
        self.successor.as_deref()
    }

    /// The twins of other nodes that have connected, each with its last attempt.
    pub fn twins(&self) -> impl Iterator<Item = &Twin> {
        self.twins.values()
    }

    /// Whether this node must announce its addresses, although its own topology has them already.
    pub fn must_announce(&self) -> bool {
        if self.revision.epoch > 0 {
            return self.revision.awaits_announcement(&self.config.me.node);
        }

        // Before the first change, each node has only its own file. So one that has joined empty cannot see by itself that it has moved.
        let has_joined = self.stored.lineage.joined_version > 0;
        let mut greetings = self.kin().map(|peer| &peer.greeting);
        has_joined && greetings.any(|it| it.expects_elsewhere) && !self.files_differ()
    }

    /// The connected nodes that run at the addresses which the topology gives them, each with the epoch that it has stored.
    pub fn nodes_in_place(&self) -> BTreeMap<NodeId, u64> {
        let greetings = self.kin().map(|peer| &peer.greeting);
        let in_place = greetings.filter(|it| it.addresses == self.topology.addresses(it.sender));
        in_place.map(|it| (it.sender, it.epoch)).collect()
    }

    /// See [`Greeting::expects_elsewhere`].
    pub(super) fn expects_elsewhere(&self, peer: &Peer) -> bool {
        let actual = peer.greeting.addresses.as_ref();
        let listed = self.topology.addresses(peer.member.id());
        self.revision.epoch == 0 && actual.zip(listed).is_some_and(|(it, listed)| *it != listed)
    }

    /// See [`Greeting::announced`].
    pub(super) fn announced(&self) -> BTreeMap<NodeId, Announcement> {
        let epochs = self.revision.announcements.epochs.iter();
        let announced = epochs.filter_map(|(name, &epoch)| {
            let node = NodeId::of(name);
            let addresses = self.topology.addresses(node)?;
            Some((node, Announcement { epoch, addresses }))
        });
        announced.collect()
    }

    /// Notes whether this machine, or that of a peer, was replaced.
    pub(super) fn find_twins(&mut self) {
        let own = self.greeting();

        for (&connection, peer) in &self.peers {
            let theirs = &peer.greeting;
            if own.relation(theirs) != Relation::Replaced {
                continue;
            }

            if let Some(successor) = theirs.successor_of(&own)
                && !own.only_exports
            {
                self.successor = Some(successor.to_owned());
            }
            if let Some(successor) = own.successor_of(theirs)
                && let Some((address, _)) = &theirs.addresses
            {
                let twin = Twin {
                    node: peer.member.node.clone(),
                    address: address.clone(),
                    successor: successor.to_owned(),
                    connection,
                };
                self.twins
                    .insert((twin.node.clone(), address.clone()), twin);
            }
        }
    }
}
