//! The cluster's layout: nodes, keyspaces, and the replicas of each partition.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sterna_consensus::ReplicaId;

use crate::request::{Consistency, Operation, Request};
use crate::state::Rules;
use crate::{
    CacheOptions, Duration, KeyspaceId, NodeId, PartitionId, RegionId, Token, TrafficPolicy, Wall,
};

/// The cluster as one node sees it.
#[derive(Clone, PartialEq, Debug)]
pub struct Layout {
    /// Rises with each change of the layout.
    pub epoch: u64,
    /// The cluster version; see [`CLUSTER_VERSION`](crate::CLUSTER_VERSION) and [`NO_CLUSTER_VERSION`](crate::NO_CLUSTER_VERSION).
    pub cluster_version: u16,
    /// This node.
    pub me: NodeId,
    /// Its region.
    pub region: RegionId,
    /// All nodes and their regions.
    pub nodes: BTreeMap<NodeId, RegionId>,
    /// Those of them that are *out*: they were down for so long that other nodes have got their replicas.
    pub out: BTreeSet<NodeId>,
    /// The number of partitions in each HTTP keyspace that does not have its own.
    pub partitions: u16,
    /// The keyspaces.
    pub keyspaces: BTreeMap<KeyspaceId, Keyspace>,
    /// The limits of requests.
    pub limits: RequestLimits,
    /// The growth of a keyspace. Its copy is among the keyspaces.
    pub growth: Option<Growth>,
    /// The first id of each keyspace that has grown. Publish/subscribe keeps using it.
    pub first_ids: BTreeMap<KeyspaceId, KeyspaceId>,
    /// When a change of the topology has created a keyspace.
    pub created_at: BTreeMap<KeyspaceId, Wall>,
    /// For each new keyspace, the disks that the nodes had when it was created. A disk is missing if it was unknown then, or if the
    /// replicas of its group have moved since. `replica/group/founding.rs` relies on that.
    pub founders: BTreeMap<KeyspaceId, BTreeMap<NodeId, DiskId>>,
    /// The keyspaces that the unfinished changes create.
    pub creating: BTreeSet<KeyspaceId>,
    /// The partitions that a growth has replaced without this node, each with the first id of its keyspace. This region may have
    /// written to them afterwards, so they stay until they are copied.
    pub stranded: BTreeMap<PartitionId, KeyspaceId>,
    /// For each confined keyspace, the regions whose nodes may get its names and values. One that has grown is also under its first id.
    pub confined: BTreeMap<KeyspaceId, BTreeSet<RegionId>>,
    /// The caps of links and the priorities of keyspaces.
    pub traffic: TrafficPolicy,
}

/// The keyspace in which the cluster keeps its topology. Clients cannot name it.
pub const METADATA: KeyspaceId = KeyspaceId(0);

/// A keyspace.
#[derive(Clone, PartialEq, Debug)]
pub struct Keyspace {
    /// Its rules.
    pub rules: Rules,
    /// The default consistency.
    pub consistency: Consistency,
    /// For each partition, by index, its replicas in each region that holds the keyspace. The first is the preferred leader.
    /// A strong keyspace has one list for all regions, under [`RegionId::ALL`].
    pub replicas: BTreeMap<u16, BTreeMap<RegionId, Vec<NodeId>>>,
    /// Regions that are about to lose the keyspace. They accept no writes, so that the others can receive the last ones.
    pub closing: BTreeSet<RegionId>,
    /// Regions that have just got the keyspace. They serve no clients before they have heard from another region.
    pub joining: BTreeSet<RegionId>,
    /// Whether a region shows a write only with all that its region had shown in that partition.
    pub is_causal: bool,
    /// See [`EvalRound::has_ordered_lists`](crate::evaluation::EvalRound::has_ordered_lists).
    pub has_ordered_lists: bool,
    /// Its limit and its default time to live, if it is a Redis keyspace with `partitions`.
    pub cache: CacheOptions,
}

/// Limits of requests.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct RequestLimits {
    /// The longest key, member or field name, in bytes.
    pub key_bytes_max: usize,
    /// The longest value, in bytes.
    pub value_bytes_max: usize,
    /// Members or fields that one write may change.
    pub parts_max: usize,
    /// Requests in flight on one node.
    pub requests_max: usize,
    /// How long a write with an idempotency key can be retried.
    pub operation_window: Duration,
    /// The greatest allowed difference between clocks.
    pub max_offset: Duration,
    /// How fast a node copies replicas from others, in bytes per second.
    pub copy_bytes_per_second: u64,
}

impl Keyspace {
    /// Whether each of its partitions is one Raft group for all regions.
    pub fn is_strong(&self) -> bool {
        let first = self.replicas.first_key_value();
        first.is_some_and(|(_, regions)| regions.contains_key(&RegionId::ALL))
    }

    /// The members of each partition in a region.
    fn groups_in(&self, region: RegionId) -> impl Iterator<Item = Option<&Vec<NodeId>>> {
        self.replicas.values().map(move |it| it.get(&region))
    }
}

/// A growth that is under way. A cluster has one at a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Growth {
    /// The keyspace of the parents.
    pub source: KeyspaceId,
    /// The keyspace of the children. It serves no clients, and changes only by [imports](crate::state::growth::GrowthRequest::Import).
    pub copy: KeyspaceId,
    /// The epoch in which the growth began, or last closed or reopened the source.
    pub stage: u64,
    /// Whether the source serves no clients.
    pub is_closed: bool,
}

impl Growth {
    /// Whether this keyspace is the source, and closed.
    pub fn closes(self, keyspace: KeyspaceId) -> bool {
        self.is_closed && self.source == keyspace
    }
}

impl Layout {
    /// Whether a keyspace exists, and is strong.
    pub fn is_strong(&self, keyspace: KeyspaceId) -> bool {
        let keyspace = self.keyspaces.get(&keyspace);
        keyspace.is_some_and(Keyspace::is_strong)
    }

    /// The Raft group of a partition that serves this node: that of its region, or [`RegionId::ALL`].
    pub fn group(&self, partition: PartitionId) -> RegionId {
        if self.is_strong(partition.keyspace) {
            RegionId::ALL
        } else {
            self.region
        }
    }

    /// The nodes that should have the replicas of that group. The first is the preferred leader.
    pub fn members(&self, partition: PartitionId) -> &[NodeId] {
        self.replicas(partition, self.group(partition))
    }

    /// The replicas of a partition in each region.
    pub fn regions(&self, partition: PartitionId) -> Option<&BTreeMap<RegionId, Vec<NodeId>>> {
        let keyspace = self.keyspaces.get(&partition.keyspace)?;
        keyspace.replicas.get(&partition.index)
    }

    /// The replicas of a partition in a region. The first is the preferred leader.
    pub fn replicas(&self, partition: PartitionId, region: RegionId) -> &[NodeId] {
        let replicas = self
            .regions(partition)
            .and_then(|regions| regions.get(&region));
        replicas.map_or(&[], Vec::as_slice)
    }

    /// The first voters of a partition's group in a region, if the creation of its keyspace has named the disks of a majority.
    pub fn named_founders(
        &self,
        partition: PartitionId,
        group: RegionId,
    ) -> Option<BTreeSet<ReplicaId>> {
        let disks = self.founders.get(&partition.keyspace)?;
        let members = self.replicas(partition, group);

        let named = members.iter().filter(|node| disks.contains_key(node));
        let voters = members.iter().map(|node| {
            let disk = disks.get(node).copied();
            replica_id(*node, disk.unwrap_or(DiskId::UNKNOWN))
        });
        (named.count() * 2 > members.len()).then(|| voters.collect())
    }

    /// Takes over the [founders](Self::founders) of the layout before this one, except for groups whose replicas have moved.
    pub fn inherit_founders(&mut self, before: &Self) {
        for (id, disks) in &before.founders {
            let (Some(old), Some(new)) = (before.keyspaces.get(id), self.keyspaces.get(id)) else {
                continue;
            };

            let has_stayed = |node: &NodeId| {
                let region = self.nodes.get(node).copied();
                let group = if new.is_strong() {
                    Some(RegionId::ALL)
                } else {
                    region
                };
                group.is_some_and(|it| old.groups_in(it).eq(new.groups_in(it)))
            };

            // The groups of a keyspace that gains or loses a region must catch up with each other, so they no longer count as new.
            if new.closing.is_empty() && new.joining.is_empty() {
                let mut disks = disks.clone();
                disks.retain(|node, _| has_stayed(node));
                self.founders.insert(*id, disks);
            }
        }
    }

    /// Whether a node may get the names and values of a keyspace.
    pub fn may_see(&self, node: NodeId, keyspace: KeyspaceId) -> bool {
        self.confined.get(&keyspace).is_none_or(|regions| {
            let region = self.nodes.get(&node);
            region.is_some_and(|it| regions.contains(it))
        })
    }

    /// Keeps the keyspaces confined that were dropped since the layout before this one. The node may still have their channels and
    /// contended keys in its memory.
    pub fn inherit_confinement(&mut self, before: &Self) {
        for (id, regions) in &before.confined {
            if !self.keyspaces.contains_key(&self.current_id(*id)) {
                self.confined.insert(*id, regions.clone());
            }
        }
    }

    /// The partitions of strong keyspaces, with their members.
    pub(crate) fn strong_partitions(&self) -> impl Iterator<Item = (PartitionId, &[NodeId])> {
        let strong = self
            .keyspaces
            .iter()
            .filter(|(_, placed)| placed.is_strong());
        strong.flat_map(|(&keyspace, placed)| {
            placed.replicas.iter().filter_map(move |(&index, regions)| {
                Some((
                    PartitionId { keyspace, index },
                    regions.get(&RegionId::ALL)?.as_slice(),
                ))
            })
        })
    }

    /// The partition that a request is about.
    pub(crate) fn partition_of(&self, request: &Request) -> PartitionId {
        let keyspace = request.keyspace;
        let placed = self.keyspaces.get(&keyspace);
        let index = placed.and_then(|placed| placed.replicas.keys().next().copied());
        let stranded = || self.stranded.keys().find(|it| it.keyspace == keyspace);
        let first = PartitionId {
            keyspace,
            index: index.or_else(|| Some(stranded()?.index)).unwrap_or(0),
        };
        let of_key = |key| Token::of(key).partition_index(first.range(self.partitions).1);
        let number = match &request.operation {
            Operation::Evaluate(_) | Operation::FeedWithKeyExpiry(_) => 0,
            Operation::Write(write) | Operation::WriteWithTtl(write, _) => of_key(&write.key),
            Operation::Read { key, .. } => of_key(key),
            Operation::List { index, .. }
            | Operation::ListConflicts { index, .. }
            | Operation::ListKeys { index, .. }
            | Operation::Feed { index, .. }
            | Operation::AwaitReplication { index, .. }
            | Operation::Task(index, _)
            | Operation::Inspect(index, _)
            | Operation::InspectFrom(index, ..)
            | Operation::StopWaiting(index, _)
            | Operation::Trace(index, _)
            | Operation::OutcomeQuery(index, _)
            | Operation::TableRead(index, _)
            | Operation::Growth(index, _)
            | Operation::Purge(index, _)
            | Operation::Erase(index, _)
            | Operation::AwaitChanges(index, _)
            | Operation::FeedWithCursor(index, _)
            | Operation::SlotFeed(index, _) => *index,
        };
        PartitionId {
            keyspace,
            index: first.index.saturating_add(number),
        }
    }

    /// The other nodes of this node's region.
    pub(crate) fn neighbours(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.nodes.iter();
        let others = nodes.filter(|(node, region)| **region == self.region && **node != self.me);
        others.map(|(node, _)| *node)
    }

    /// The other nodes that may have, or have had, a replica in a group of a keyspace: all for a strong one, else those of this region.
    pub(crate) fn peers(&self, keyspace: KeyspaceId) -> impl Iterator<Item = NodeId> {
        let is_strong = self.is_strong(keyspace);
        let others = self.nodes.keys().copied().filter(|node| *node != self.me);
        others.filter(move |node| is_strong || self.is_near(*node))
    }

    /// Whether a node is in this node's region.
    pub(crate) fn is_near(&self, node: NodeId) -> bool {
        self.nodes.get(&node) == Some(&self.region)
    }

    /// Whether this node exchanges [`Message::Hello`](crate::node::Message::Hello) with another one.
    pub(crate) fn greets(&self, node: NodeId) -> bool {
        let has_strong = || self.keyspaces.values().any(Keyspace::is_strong);
        node != self.me && (self.is_near(node) || self.nodes.contains_key(&node) && has_strong())
    }

    /// Whether this node should have a replica of a partition.
    pub(crate) fn is_own(&self, partition: PartitionId) -> bool {
        self.members(partition).contains(&self.me)
    }

    /// Whether this region is about to lose the keyspace of a partition.
    pub(crate) fn is_closing(&self, partition: PartitionId) -> bool {
        let keyspace = self.keyspaces.get(&partition.keyspace);
        keyspace.is_some_and(|keyspace| keyspace.closing.contains(&self.group(partition)))
    }

    /// Whether a partition belongs to the copy of a keyspace that grows.
    pub(crate) fn is_copy(&self, partition: PartitionId) -> bool {
        self.growth.is_some_and(|it| it.copy == partition.keyspace)
    }

    /// Whether a partition serves no clients: a growth has closed it, or its keyspace is gone.
    pub(crate) fn is_closed(&self, partition: PartitionId) -> bool {
        self.is_copy(partition)
            || self.growth.is_some_and(|it| it.closes(partition.keyspace))
            || !self.keyspaces.contains_key(&partition.keyspace)
    }

    /// Whether a request comes from the copier of a stranded partition.
    pub(crate) fn is_for_stranded(&self, request: &Request) -> bool {
        matches!(request.operation, Operation::Growth(..))
            && self.stranded.contains_key(&self.partition_of(request))
    }

    /// Maps the first id of a keyspace to its current one.
    pub fn current_id(&self, first: KeyspaceId) -> KeyspaceId {
        let grown = self.first_ids.iter().find(|(_, known)| **known == first);
        grown.map_or(first, |(id, _)| *id)
    }

    /// Whether this region has just got the keyspace of a partition.
    pub(crate) fn is_joining(&self, partition: PartitionId) -> bool {
        let keyspace = self.keyspaces.get(&partition.keyspace);
        keyspace.is_some_and(|keyspace| keyspace.joining.contains(&self.group(partition)))
    }

    pub(crate) fn is_causal(&self, partition: PartitionId) -> bool {
        let keyspace = self.keyspaces.get(&partition.keyspace);
        keyspace.is_some_and(|keyspace| keyspace.is_causal)
    }

    pub(crate) fn has_ordered_lists(&self, partition: PartitionId) -> bool {
        let keyspace = self.keyspaces.get(&partition.keyspace);
        keyspace.is_some_and(|keyspace| keyspace.has_ordered_lists)
    }

    /// The options of a partition's keyspace, with the partition's share of the limit.
    pub(crate) fn cache(&self, partition: PartitionId) -> CacheOptions {
        let keyspace = self.keyspaces.get(&partition.keyspace);
        let mut options = keyspace.map(|it| it.cache).unwrap_or_default();
        if let Some(capacity) = &mut options.capacity {
            capacity.bytes_max /= u64::from(partition.place(self.partitions).1);
        }
        options
    }

    /// The consistency level of a request.
    pub(crate) fn consistency(&self, request: &Request) -> Consistency {
        let keyspace = self.keyspaces.get(&request.keyspace);
        let default = keyspace.map_or(Consistency::Regional, |keyspace| keyspace.consistency);
        request.consistency.unwrap_or(default)
    }

    /// The rules for the writes to a partition. `None` if its keyspace is gone.
    pub(crate) fn rules(&self, partition: PartitionId) -> Option<Rules> {
        Some(self.keyspaces.get(&partition.keyspace)?.rules)
    }

    /// The partitions that this node holds.
    pub fn own_partitions(&self) -> Vec<PartitionId> {
        let all = self.keyspaces.iter().flat_map(|(&keyspace, placed)| {
            let indexes = placed.replicas.keys();
            indexes.map(move |&index| PartitionId { keyspace, index })
        });
        all.filter(|partition| self.is_own(*partition)).collect()
    }
}

/// A random identifier that a disk gets when it is first used.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct DiskId(pub u32);

impl DiskId {
    /// No disk has this id. A voter with it never answers, and is replaced like one whose disk was wiped.
    pub const UNKNOWN: Self = Self(0);
}

/// A replica is a node together with its disk. After the disk was replaced, it is another replica.
pub fn replica_id(node: NodeId, disk: DiskId) -> ReplicaId {
    ReplicaId(u64::from(node.0) << 32 | u64::from(disk.0))
}

/// The node of a replica.
pub fn node_of(replica: ReplicaId) -> NodeId {
    NodeId(u32::try_from(replica.0 >> 32).unwrap_or(u32::MAX))
}
