//! Which cluster a node belongs to: with whom it replicates, and whether it may serve clients. `docs/internals/founding.md` has the rules.
//!
//! The caller stores [`Membership::stored`] before it sends a greeting, or acts on any other answer.

mod greeting;
mod joining;
mod lineage;
mod roster;
mod serving;
mod split;
#[cfg(test)]
mod tests;
mod twins;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sterna_core::{Duration, KeyspaceId, NodeId};

use crate::revision::ancestry::Ancestry;
use crate::{Region, Revision, Topology};
use greeting::Relation;
use joining::Joining;

pub use greeting::Greeting;
pub use lineage::{ClusterId, Lineage};
pub use roster::Roster;
pub use serving::Hold;
pub use split::{Member, Side, Split};
pub use twins::Twin;

/// The time between two calls of [`Membership::tick`].
pub const TICK: Duration = Duration::from_millis(250);
/// For two seconds: the nodes of a running cluster dial a silent peer about once a second.
const LISTENING_TICKS: u32 = 8;
/// For 15 seconds: a node that was refused dials again within six.
const REMEMBERED_TICKS: u32 = 60;

/// What a node keeps in its data directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredMembership {
    /// Where its data comes from.
    pub lineage: Lineage,
    /// The node must start again, with an empty store and this revision.
    pub restart_with: Option<Revision>,
}

/// How a node was started.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct MembershipConfig {
    /// The node.
    pub me: Member,
    /// A random id, in case this node is the one to name the cluster.
    pub spare_id: ClusterId,
    /// These nodes may have the data of a cluster, so none is founded before they have answered.
    pub roster: BTreeSet<String>,
    /// A file outside the data directory shows that the cluster has had data. So none is founded even if all nodes are empty.
    pub has_had_data: bool,
    /// Whether to wait a moment for other regions: the topology file may lack them, or they may have removed this node.
    pub listens_first: bool,
    /// The node runs only so that its data can be exported.
    pub only_exports: bool,
}

/// What happens on a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The nodes belong to the same cluster.
    Replicate,
    /// Another greeting decides.
    Wait,
    /// The nodes may try again: the topology of one lacks the other, this one restarts, or one was replaced.
    NotNow,
    /// The nodes belong to different clusters.
    Apart,
}

/// The other end of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Peer {
    member: Member,
    /// Its last greeting.
    greeting: Arc<Greeting>,
    /// Why this node cannot join the peer's cluster.
    obstacle: Option<String>,
}

impl Peer {
    /// Whether it says that the sender of `own` was removed.
    fn has_removed(&self, own: &Greeting) -> bool {
        self.greeting.has_removed(own) && own.relation(&self.greeting) == Relation::Removed
    }

    /// Its revision, if it has sent that because the sender of `own` has missed it.
    fn offer(&self, own: &Greeting, me: &Member) -> Option<&str> {
        let theirs = &self.greeting;
        let revision = theirs.revision.as_deref()?;
        let is_needed = own.needs_revision(theirs, self.member.region == me.region);
        (is_needed && own.relation(theirs) == Relation::Kin).then_some(revision)
    }
}

/// The state of one node.
#[derive(Clone, Debug)]
pub struct Membership {
    config: MembershipConfig,
    stored: StoredMembership,
    revision: Arc<Revision>,
    topology: Arc<Topology>,
    /// See [`Greeting::file_hash`].
    file_hash: Option<u64>,
    /// By the caller's number for the connection.
    peers: BTreeMap<u64, Peer>,
    /// The peers whose last connection ended before they could replicate, with the ticks for which they still count.
    remembered: BTreeMap<NodeId, (Peer, u32)>,
    listening_ticks: u32,
    /// See [`Self::successor`].
    successor: Option<String>,
    /// By the name of the node, and the address of the twin.
    twins: BTreeMap<(String, String), Twin>,
}

fn file_hash(revision: &Revision, topology: &Topology) -> Option<u64> {
    (revision.epoch == 0).then(|| topology.hash_without_addresses())
}

/// Events.
impl Membership {
    /// A node starts with this revision, and its topology. It draws no conclusion before the first event, such as [`Self::on_revision`].
    pub fn new(
        config: MembershipConfig,
        lineage: Lineage,
        revision: Arc<Revision>,
        topology: Arc<Topology>,
    ) -> Self {
        Self {
            listening_ticks: if config.listens_first {
                LISTENING_TICKS
            } else {
                0
            },
            config,
            stored: StoredMembership {
                lineage,
                restart_with: None,
            },
            file_hash: file_hash(&revision, &topology),
            revision,
            topology,
            peers: BTreeMap::new(),
            remembered: BTreeMap::new(),
            successor: None,
            twins: BTreeMap::new(),
        }
    }

    /// A greeting has arrived, and has no [`Self::outdated_version`].
    pub fn on_greeting(&mut self, connection: u64, member: Member, greeting: Greeting) {
        if self.topology.regions.len() > 1 && member.region != self.config.me.region {
            self.listening_ticks = 0;
        }

        let peer = Peer {
            member,
            greeting: Arc::new(greeting),
            obstacle: None,
        };
        self.peers.insert(connection, peer);
        self.advance();
    }

    /// A connection has ended.
    pub fn on_closed(&mut self, connection: u64) {
        let verdict = self.verdict(connection);
        let Some(peer) = self.peers.remove(&connection) else {
            return;
        };

        let node = peer.member.id();
        let own = self.greeting();
        if verdict == Verdict::Apart
            || peer.has_removed(&own)
            || peer.offer(&own, &self.config.me).is_some()
        {
            self.remembered.insert(node, (peer, REMEMBERED_TICKS));
        } else if self.is_older(&own, &peer) {
            // An earlier connection may have got further.
            let entry = self.remembered.entry(node);
            entry.or_insert((peer, 0)).1 = REMEMBERED_TICKS;
        }

        // The last greeting of a dead connection may have held up the id.
        self.advance();
    }

    /// The node uses another revision.
    pub fn on_revision(&mut self, revision: Arc<Revision>, topology: Arc<Topology>) {
        self.file_hash = file_hash(&revision, &topology);
        self.revision = revision;
        self.topology = topology;
        self.advance();
    }

    /// A client wants to write. It must wait for [`Self::may_write`], and should wait for [`Self::is_announced`].
    pub fn on_write(&mut self, keyspace: KeyspaceId) {
        if self.hold().is_none() && !self.stored.lineage.covers(keyspace) {
            self.stored.lineage.written.insert(keyspace);
            self.advance();
        }
    }

    /// [`TICK`] has passed. Only needed while [`Self::needs_ticks`].
    pub fn tick(&mut self) {
        self.listening_ticks = self.listening_ticks.saturating_sub(1);
        self.remembered.retain(|_, (_, ticks)| {
            *ticks = ticks.saturating_sub(1);
            *ticks > 0
        });
    }

    /// Draws all conclusions from the present greetings.
    fn advance(&mut self) {
        if self.stored.restart_with.is_some() {
            return;
        }

        // What one peer says may change the relation to those before it.
        let mut peers = std::mem::take(&mut self.peers);
        loop {
            let before = self.greeting();
            let has_changed = peers.values_mut().any(|peer| {
                self.learn_from(&before, peer);
                self.stored.lineage != before.lineage
            });
            if !has_changed {
                break;
            }
        }
        self.peers = peers;
        self.find_twins();

        let kin = BTreeSet::from_iter(self.kin().map(|peer| peer.member.id()));
        self.remembered.retain(|node, _| !kin.contains(node));

        self.found(&kin);
        if self.stored.lineage.may_lack_changes && self.has_all_changes() {
            self.stored.lineage.may_lack_changes = false;
        }
    }

    fn learn_from(&mut self, own: &Greeting, peer: &mut Peer) {
        let theirs = Arc::clone(&peer.greeting);

        match own.relation(&theirs) {
            Relation::Kin => self.merge(own, &theirs),
            // The peer then counts as unanswered, which also holds back a node that has no roster of its own.
            Relation::BothNew if own.misses_data_with(&theirs) => {}
            Relation::BothNew if self.may_merge(own, peer, &theirs) => self.merge(own, &theirs),
            Relation::PeerIsOlder if peer.obstacle.is_none() => {
                peer.obstacle = self.join(&peer.member, &theirs).err();
            }
            Relation::BothNew
            | Relation::PeerIsOlder
            | Relation::PeerIsNew
            | Relation::Removed
            | Relation::Replaced
            | Relation::Diverged
            | Relation::Foreign => {}
        }
    }

    fn merge(&mut self, own: &Greeting, theirs: &Greeting) {
        let lineage = &mut self.stored.lineage;
        lineage.merge(&theirs.lineage);

        // A peer with an older file has not asked the nodes that this one waits for.
        if theirs.lineage.met.is_superset(&own.nodes) {
            lineage.met.extend(&own.nodes);
        }
    }

    /// Joins the cluster of a peer, once that has sent its revision. The error says why it cannot do so through this peer.
    fn join(&mut self, peer: &Member, theirs: &Greeting) -> Result<(), String> {
        let Some(offered) = &theirs.revision else {
            return Ok(());
        };
        let revision = Revision::parse(offered.as_bytes()).map_err(|error| error.to_string())?;
        let cluster = revision.topology().map_err(|error| error.to_string())?;

        let me = self.config.me.id();
        let is_listed = self.topology.node(peer.id()).is_some();
        let joined = theirs
            .lineage
            .for_newcomer(revision.epoch, theirs.cluster_version);
        match joining::decide(
            me,
            &self.stored.lineage,
            (&self.topology, self.revision.cluster_version),
            &revision,
            &cluster,
        ) {
            Joining::Later => {}
            Joining::Never(why) => return Err(why),
            // The topology comes by replication, and all nodes of the file may have lost their disks, too.
            Joining::WithStore if !is_listed && !self.stored.lineage.is_blank() => {
                return Err(format!(
                    "its topology file lacks `{}`, and no node of that file has answered for the cluster yet",
                    peer.node
                ));
            }
            Joining::WithStore => self.stored.lineage = joined,
            Joining::WithoutStore => {
                self.stored.lineage = joined;
                self.stored.restart_with = Some(revision);
            }
        }
        Ok(())
    }

    /// Gives the cluster its id, once it has data and all its nodes are connected without one.
    fn found(&mut self, kin: &BTreeSet<NodeId>) {
        let me = self.config.me.id();
        let own = self.greeting();
        let is_here = |node: &NodeId| *node == me || kin.contains(node);
        if own.lineage.id.is_some() || !own.nodes.iter().all(is_here) {
            return;
        }
        self.stored.lineage.met.extend(&own.nodes);

        // Nodes with the same topology agree on the one that draws the id.
        let has_same_topology =
            |peer: &Peer| peer.greeting.epoch == own.epoch && peer.greeting.nodes == own.nodes;
        if own.nodes.first() == Some(&me)
            && !own.lineage.is_blank()
            && self.is_current()
            && self.kin().all(has_same_topology)
        {
            self.stored.lineage.id = Some(self.config.spare_id);
        }
    }
}

/// Answers.
impl Membership {
    /// What must be on disk.
    pub fn stored(&self) -> &StoredMembership {
        &self.stored
    }

    /// The revision that the node uses.
    pub fn revision(&self) -> &Arc<Revision> {
        &self.revision
    }

    /// A later revision that the node should use, from the greeting of a peer.
    pub fn missed_revision(&self) -> Option<Revision> {
        let offering = self.heard().filter(|peer| peer.greeting.revision.is_some());
        let offers = offering.filter_map(|peer| peer.offer(&self.greeting(), &self.config.me));
        let revisions = offers.filter_map(|it| Revision::parse(it.as_bytes()).ok());
        revisions.max_by_key(|it| it.epoch)
    }

    /// Whether the cluster has stored no topology yet, and a connected node has another file than this one.
    ///
    /// The first change makes one node's file the topology of all, which drops the keyspaces that only other files have. So the cluster
    /// must make no change by itself then.
    pub fn files_differ(&self) -> bool {
        let mut greetings = self.kin().map(|peer| &peer.greeting);
        self.file_hash.is_some() && greetings.any(|it| it.file_hash != self.file_hash)
    }

    /// Whether anything depends on the time.
    pub fn needs_ticks(&self) -> bool {
        self.listening_ticks > 0 || !self.remembered.is_empty()
    }

    /// The cluster version of a peer that must be refused, because it runs below what this release supports.
    pub fn outdated_version(&self, connection: u64, greeting: &Greeting) -> Option<u16> {
        let is_first = !self.peers.contains_key(&connection);
        greeting.outdated_version(is_first)
    }

    /// What this node says on a connection.
    pub fn greeting_on(&self, connection: u64) -> Greeting {
        let mut own = self.greeting();
        let Some(peer) = self.peers.get(&connection) else {
            return own;
        };

        // The revision has the hashes of the tokens, so only the nodes in it get it.
        let relation = own.relation(&peer.greeting);
        let is_invited =
            relation == Relation::PeerIsNew && self.judge(&own, peer) != Verdict::NotNow;
        let is_neighbour = peer.member.region == self.config.me.region;
        let is_behind =
            relation == Relation::Kin && peer.greeting.needs_revision(&own, is_neighbour);
        if is_invited && self.is_current() || is_behind {
            #[expect(
                clippy::expect_used,
                reason = "all maps of a revision have keys that JSON can express"
            )]
            let json =
                serde_json::to_string(&*self.revision).expect("a revision has a form in JSON");
            own.revision = Some(json);
        }
        own.obstacle.clone_from(&peer.obstacle);
        own.expects_elsewhere = self.expects_elsewhere(peer);
        own
    }

    /// What happens on a connection. It ends if this is no longer [`Verdict::Replicate`].
    pub fn verdict(&self, connection: u64) -> Verdict {
        let peer = self.peers.get(&connection);
        peer.map_or(Verdict::Wait, |peer| self.judge(&self.greeting(), peer))
    }

    fn greeting(&self) -> Greeting {
        let lineage = &self.stored.lineage;
        Greeting {
            sender: self.config.me.id(),
            lineage: lineage.clone(),
            epoch: self.revision.epoch,
            ancestry: Ancestry::of(&self.revision),
            cluster_version: self.revision.cluster_version.max(lineage.joined_version),
            nodes: self.topology.nodes().map(|node| node.id).collect(),
            removed: self
                .revision
                .removed
                .iter()
                .map(|it| NodeId::of(it))
                .collect(),
            only_exports: self.config.only_exports,
            revision: None,
            obstacle: None,
            addresses: self.topology.addresses(self.config.me.id()),
            announced: self.announced(),
            expects_elsewhere: false,
            file_hash: self.file_hash,
            misses_data: self.config.has_had_data && lineage.is_blank(),
        }
    }

    fn judge(&self, own: &Greeting, peer: &Peer) -> Verdict {
        if self.stored.restart_with.is_some() || self.successor.is_some() {
            return Verdict::NotNow;
        }

        let theirs = &peer.greeting;
        let may_become_kin = match own.relation(theirs) {
            Relation::Kin if own.has_missed(theirs) && theirs.revision.is_none() => {
                return Verdict::Wait;
            }
            Relation::Kin => return Verdict::Replicate,
            Relation::Removed | Relation::Replaced => return Verdict::NotNow,
            Relation::Diverged | Relation::Foreign => return Verdict::Apart,
            Relation::BothNew => self.may_merge(own, peer, theirs),
            Relation::PeerIsOlder => theirs.nodes.contains(&self.config.me.id()),
            Relation::PeerIsNew => own.nodes.contains(&peer.member.id()),
        };
        if !may_become_kin || own.only_exports || theirs.only_exports {
            Verdict::NotNow
        } else if peer.obstacle.is_some() || theirs.obstacle.is_some() {
            Verdict::Apart
        } else {
            Verdict::Wait
        }
    }

    /// Whether two newcomers may form one side.
    fn may_merge(&self, own: &Greeting, peer: &Peer, theirs: &Greeting) -> bool {
        own.nodes.contains(&peer.member.id())
            && theirs.nodes.contains(&self.config.me.id())
            && !(own.only_exports || theirs.only_exports)
    }

    /// Whether a peer has a cluster that this node should join.
    fn is_older(&self, own: &Greeting, peer: &Peer) -> bool {
        own.relation(&peer.greeting) == Relation::PeerIsOlder
            && self.judge(own, peer) == Verdict::Wait
    }

    /// The connected nodes of this cluster.
    fn kin(&self) -> impl Iterator<Item = &Peer> {
        let own = self.greeting();
        self.peers.values().filter(move |peer| {
            own.nodes.contains(&peer.member.id()) && self.judge(&own, peer) == Verdict::Replicate
        })
    }

    /// Whether the node has the topology of the cluster that it has joined.
    fn is_current(&self) -> bool {
        self.stored.restart_with.is_none()
            && self.revision.epoch >= self.stored.lineage.joined_epoch
    }

    /// Whether this node's region has all changes of the topology that it had before this node joined.
    fn has_all_changes(&self) -> bool {
        let own_region = &self.config.me.region;
        let mut heard = BTreeSet::new();
        let mut is_vouched_for = false;
        for peer in self.kin() {
            let theirs = &peer.greeting;
            let epoch = theirs.epoch.max(theirs.lineage.joined_epoch);
            if epoch > self.revision.epoch {
                return false;
            }

            heard.insert(peer.member.id());
            is_vouched_for |= peer.member.region == *own_region && !theirs.lineage.may_lack_changes;
        }

        // A single node may have been cut off. Half of a region includes a node of each majority.
        let is_heard = |region: &Region| {
            let answers = region.nodes.iter().filter(|it| heard.contains(&it.id));
            region.name == *own_region || 2 * answers.count() >= region.nodes.len()
        };
        self.is_current() && (is_vouched_for || self.topology.regions.iter().all(is_heard))
    }
}
