//! What one node has seen of its neighbours, and what it says about that.
//!
//! All times are counted on the node's own monotonic clock, so a wrong wall clock cannot put a node out.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sterna_core::node::{GroupView, View};
use sterna_core::{Duration, NodeId, PartitionId, RegionId, Time};

use super::StopTickets;
use crate::Topology;
use crate::revision::records::first_probation;

/// The time between two calls of [`Observer::observe`].
pub const OBSERVE_EVERY: Duration = Duration::from_millis(500);
/// After a longer gap, this process was paused. It knows nothing about the rest of that time.
const GAP_MAX: Duration = Duration::from_secs(2);

/// What a node knows about a neighbour.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Contact {
    /// How long it has been heard without a break. `None` while it is silent.
    pub up_for: Option<Duration>,
    /// How long it has been silent. Short appearances do not reset this, so a node that crashes after each start goes out, too.
    pub down_for: Duration,
    /// How long it has been silent without a break, while this node was watching without a break.
    pub silent_for: Duration,
    /// Whether this node has heard it since its own last start, pause or isolation. If not, the silence may be older than `silent_for`.
    pub was_heard: bool,
}

/// What a node says for a [`Census`](super::Census). A later release may only add fields.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Testimony {
    /// The epoch of its topology.
    pub epoch: u64,
    /// The other nodes of its region. Empty while it hears no majority of them.
    pub contacts: Vec<(NodeId, Contact)>,
    /// See [`View::silent`]. `None` from release 0.6.0.
    pub silent: Option<BTreeSet<NodeId>>,
    /// See [`View::groups`].
    pub groups: Vec<(PartitionId, GroupView)>,
    /// See [`View::votes`].
    pub votes: Vec<(PartitionId, bool)>,
    /// The partitions whose copies wait for space on its disk.
    pub paused: Vec<PartitionId>,
    /// Whether it has met most regions; see [`Observer::on_regions`].
    pub has_met_regions: bool,
    /// See [`Membership::files_differ`](crate::membership::Membership::files_differ).
    pub files_differ: bool,
    /// Whether it is about to stop.
    pub is_stopping: bool,
    /// See [`StopQueue::tickets`](super::StopQueue::tickets).
    pub stop_tickets: Option<StopTickets>,
    /// The free space on its disk.
    pub free_bytes: u64,
    /// The size of its store.
    pub stored_bytes: u64,
}

/// The memory of one node. It begins empty at each start.
#[derive(Debug, Default)]
pub struct Observer {
    observed_at: Option<Time>,
    contacts: BTreeMap<NodeId, Contact>,
    met_regions: BTreeSet<RegionId>,
}

impl Testimony {
    /// Whether it says that it does not hear a node.
    pub(super) fn misses(&self, node: NodeId) -> bool {
        if let Some(silent) = &self.silent {
            return silent.contains(&node);
        }

        let mut contacts = self.contacts.iter();
        contacts.any(|(about, contact)| *about == node && contact.up_for.is_none())
    }
}

impl Observer {
    /// Notes which neighbours the node `me` hears now.
    pub fn observe(&mut self, now: Time, topology: &Topology, me: NodeId, view: &View) {
        let before = self.observed_at.replace(now).unwrap_or(now);
        let passed = now.since(before).min(GAP_MAX);
        let was_paused = now.since(before) > GAP_MAX;

        // The fault may be this node's own, or that of the whole region. When that ends, each node gets the full wait to show up.
        if view.is_isolated {
            self.contacts.clear();
            return;
        }

        let region = topology.region_of(me).into_iter();
        let nodes = region.flat_map(|it| &it.nodes).map(|node| node.id);
        let returned_after = first_probation(topology.out_after);

        let known = std::mem::take(&mut self.contacts);
        for node in nodes.filter(|node| *node != me) {
            let mut contact = known.get(&node).copied().unwrap_or_default();
            if was_paused {
                contact.silent_for = Duration::ZERO;
                contact.was_heard = false;
            }

            if view.silent.contains(&node) {
                contact.up_for = None;
                contact.down_for += passed;
                contact.silent_for += passed;
            } else {
                contact.up_for = Some(contact.up_for.map_or(Duration::ZERO, |it| it + passed));
                contact.silent_for = Duration::ZERO;
                contact.was_heard = true;
            }

            if contact.up_for >= Some(returned_after) {
                contact.down_for = Duration::ZERO;
            }
            self.contacts.insert(node, contact);
        }
    }

    /// Notes the regions to which the node is connected, and its own. Call this only while no peer has a later epoch.
    ///
    /// A home region that was started on old disks cannot know that by itself. A change that it made would reuse an epoch, and split the
    /// cluster. So it takes no step before most regions have had the chance to show it a later revision. After a mere restart,
    /// those of the last process [still count](super::MetRegions).
    pub fn on_regions(&mut self, regions: impl IntoIterator<Item = RegionId>) {
        self.met_regions.extend(regions);
    }

    /// The regions that [`Self::on_regions`] has noted.
    pub fn met_regions(&self) -> &BTreeSet<RegionId> {
        &self.met_regions
    }

    /// Whether the node has met most regions.
    pub fn has_met_regions(&self, topology: &Topology) -> bool {
        let regions = topology.regions.iter();
        let met = regions.filter(|it| self.met_regions.contains(&it.id));
        2 * met.count() > topology.regions.len()
    }

    /// See [`Testimony::contacts`].
    pub fn contacts(&self) -> &BTreeMap<NodeId, Contact> {
        &self.contacts
    }

    /// The part of a testimony that follows from the node's observations and its view. The caller adds the facts about its process.
    pub fn testimony(&self, epoch: u64, topology: &Topology, view: &View) -> Testimony {
        let copies = view.catching_up.iter();
        let paused = copies.filter(|(_, it)| it.pause.is_some());

        Testimony {
            epoch,
            contacts: self.contacts.clone().into_iter().collect(),
            silent: Some(view.silent.clone()),
            groups: view.groups.clone().into_iter().collect(),
            votes: view.votes.clone().into_iter().collect(),
            paused: paused.map(|(partition, _)| *partition).collect(),
            has_met_regions: self.has_met_regions(topology),
            ..Testimony::default()
        }
    }
}
