//! The checked content of a topology file: cluster, regions, nodes, keyspaces, links, caps, limits.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use sterna_core::growth::Growth;
use sterna_core::node::METADATA;
use sterna_core::{
    Capacity, Consistency, Duration, KeyspaceId, KeyspaceKind, Limits, NodeId, PartitionId,
    Priority, RegionId,
};

use super::defaults::KeyspaceDefaults;
use super::location::{Location, usual_location};
use super::traffic::Cap;

/// The name of [`RegionId::ALL`].
pub const ALL_REGIONS: &str = "*";

/// A checked, consistent topology.
#[derive(Clone, PartialEq, Debug)]
pub struct Topology {
    /// The cluster's name, which is also in its certificates.
    pub cluster: String,
    /// Partitions of every HTTP keyspace that does not have its own number. Cannot change after the cluster was created.
    pub partitions: u16,
    /// Regions, in the order of the file.
    pub regions: Vec<Region>,
    /// Keyspaces, in the order of the file.
    pub keyspaces: Vec<Keyspace>,
    /// Links between pairs of regions, in the order of the file.
    pub links: Vec<Link>,
    /// The caps of replication, by the sending and the receiving region.
    pub caps: BTreeMap<(RegionId, RegionId), Cap>,
    /// Limits, with defaults for those that are not in the file.
    pub limits: Limits,
    /// Whether HTTP keyspaces without their own `partitions` are placed evenly even if they are older than cluster version 12, if the file says.
    pub even_placement: Option<bool>,
    /// Whether the operator declares that all nodes keep their data on encrypted volumes, if the file says. Sterna cannot check it.
    pub encrypted_volumes: Option<bool>,
    /// After a node has been down for so long, it is put out. `None` turns that off.
    pub out_after: Option<Duration>,
    /// The file's `out_after_s`, if it has one. Zero turns self-healing off.
    pub stated_out_after: Option<Duration>,
    /// A purge begins so long after the last one has begun. `None` turns that off.
    pub purge_every: Option<Duration>,
    /// The nodes that are out. They have weight 0, like those that leave. The cluster sets it.
    pub out: BTreeSet<NodeId>,
    /// The nodes that an unfinished change removes. The cluster sets it.
    pub leaving: BTreeSet<NodeId>,
    /// The nodes that an unfinished change adds. The cluster sets it.
    pub joining: BTreeSet<NodeId>,
    /// The keyspaces that the unfinished changes create. The cluster sets it.
    pub creating: BTreeSet<KeyspaceId>,
    /// The growth of a keyspace, and that keyspace after it. The cluster sets it.
    pub growth: Option<(Growth, Keyspace)>,
}

/// A region.
#[derive(Clone, PartialEq, Debug)]
pub struct Region {
    /// Its id.
    pub id: RegionId,
    /// Its name.
    pub name: String,
    /// Its location, if the file has one. See [`Region::place`].
    pub location: Option<Location>,
    /// Its nodes, in the order of the file.
    pub nodes: Vec<NodeDescriptor>,
}

impl Region {
    /// The location in the file, or else the usual one for the region's name.
    pub fn place(&self) -> Option<Location> {
        self.location.or_else(|| usual_location(&self.name))
    }
}

/// A node.
#[derive(Clone, PartialEq, Debug)]
pub struct NodeDescriptor {
    /// Its id.
    pub id: NodeId,
    /// Its id in the file.
    pub name: String,
    /// Its zone. Replicas are spread over zones.
    pub zone: String,
    /// host:port of its HTTP endpoint, for clients and other nodes.
    pub http: String,
    /// host:port of its QUIC endpoint, for other nodes.
    pub peer: String,
    /// host:port at which the nodes of its own region reach that endpoint, if not at `peer`.
    pub region_peer: Option<String>,
    /// host:port of its Redis endpoint, if it has one.
    pub redis: Option<String>,
    /// host:port of its endpoint for clients of Redis Cluster, if it has one.
    pub redis_cluster: Option<String>,
    /// The addresses it listens on, if they differ.
    pub listen: Listen,
    /// Its share of the partitions, relative to other nodes.
    pub weight: u32,
}

/// The addresses that a node listens on, if they differ from those that others connect to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Listen {
    /// host:port of its HTTP endpoint.
    pub http: Option<String>,
    /// host:port of its QUIC endpoint.
    pub peer: Option<String>,
    /// host:port of its Redis endpoint.
    pub redis: Option<String>,
    /// host:port of its endpoint for clients of Redis Cluster.
    pub redis_cluster: Option<String>,
}

impl NodeDescriptor {
    /// host:port on which it listens for HTTP.
    pub fn http_listen(&self) -> &str {
        self.listen.http.as_ref().unwrap_or(&self.http)
    }

    /// host:port on which it listens for QUIC.
    pub fn peer_listen(&self) -> &str {
        self.listen.peer.as_ref().unwrap_or(&self.peer)
    }

    /// host:port on which it listens for the Redis protocol, if it does.
    pub fn redis_listen(&self) -> Option<&str> {
        let address = self.listen.redis.as_ref().or(self.redis.as_ref());
        address.map(String::as_str)
    }

    /// host:port on which it listens for clients of Redis Cluster, if it does.
    pub fn redis_cluster_listen(&self) -> Option<&str> {
        let address = self.listen.redis_cluster.as_deref();
        address.or(self.redis_cluster.as_deref())
    }
}

/// How concurrent writes of a keyspace merge.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MergePolicy {
    /// Last writer wins.
    Lww,
    /// Concurrent writes are all kept until a client resolves them.
    Siblings,
    /// The data types of Redis. Each merges in its own way.
    Redis,
    /// Tables for the clients of DynamoDB. Whole items merge by last writer wins.
    Tables,
}

impl MergePolicy {
    /// The policy with this name. `None` if this release does not know it.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "lww" => Some(Self::Lww),
            "siblings" => Some(Self::Siblings),
            "redis" => Some(Self::Redis),
            "tables" => Some(Self::Tables),
            _ => None,
        }
    }

    /// The data model of a keyspace with this policy.
    pub fn kind(self) -> KeyspaceKind {
        match self {
            Self::Lww | Self::Siblings => KeyspaceKind::Http,
            Self::Redis => KeyspaceKind::Redis,
            Self::Tables => KeyspaceKind::Tables,
        }
    }
}

impl fmt::Display for MergePolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lww => "lww",
            Self::Siblings => "siblings",
            Self::Tables => "tables",
            Self::Redis => "redis",
        })
    }
}

/// A keyspace.
#[derive(Clone, PartialEq, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Keyspace {
    /// Its id.
    pub id: KeyspaceId,
    /// Its name.
    pub name: String,
    /// Its id before it first grew. The cluster sets it.
    pub first_id: KeyspaceId,
    /// Tells it from earlier keyspaces of the same name: the epoch in which it was created, or began to grow. The cluster sets it.
    pub generation: Option<u64>,
    /// How concurrent writes merge.
    pub merge: MergePolicy,
    /// Whether each partition is one Raft group for all its regions, so that nothing is merged.
    pub is_strong: bool,
    /// The regions that have it, in the order of the file. For a strong keyspace, in the order in which they should lead.
    pub regions: Vec<RegionId>,
    /// Regions from which the keyspace is being removed. They are also in `regions`.
    pub closing: Vec<RegionId>,
    /// Regions to which an unfinished change has added the keyspace.
    pub joining: Vec<RegionId>,
    /// Whether its names and values must stay in its regions, if the file says.
    pub confined: Option<bool>,
    /// Regions from which an unfinished change takes a strong keyspace. They are not in `regions`, but may still have voters.
    pub vacating: Vec<RegionId>,
    /// Replicas in each region that has enough nodes. See [`Self::replication_in`].
    pub replication: u16,
    /// Whether the file sets `replication`. The default depends on the number of nodes.
    pub has_replication: bool,
    /// The defaults at the cluster's version.
    pub defaults: KeyspaceDefaults,
    /// The defaults after an upgrade to the newest version.
    pub newest_defaults: KeyspaceDefaults,
    /// The default consistency of requests.
    pub consistency: Consistency,
    /// Its number of partitions, if the file has one for it.
    pub own_partitions: Option<u16>,
    /// Whether a transaction with keys in several slots is divided among their partitions. Otherwise it is refused.
    pub splits_transactions: bool,
    /// Its size limit and eviction policy, if it has a limit.
    pub capacity: Option<Capacity>,
    /// The default time to live of values. `None` means that they do not expire.
    pub ttl: Option<Duration>,
    /// How long versions are kept that lost to a concurrent write. `None` means that they are only counted.
    pub conflicts_kept: Option<Duration>,
    /// See [`sterna_core::CacheOptions::whole_sets`]. `None` if neither the file nor an upgrade has set it.
    pub whole_sets: Option<bool>,
    /// Its share of a full link, if the file sets one.
    pub priority: Option<Priority>,
    /// Whether it keeps causal order within each partition, if the file says.
    pub causal: Option<bool>,
    /// The file's `ordered_lists`, which only cluster version 11 needs; see [`Feature::OrderedLists`](sterna_core::Feature::OrderedLists).
    pub ordered_lists: Option<bool>,
    /// The time within which a Redis command is refused if no leader serves it, if the file sets one.
    pub refuse_after: Option<Duration>,
}

impl Keyspace {
    /// Describes the options that no file can change: `strong`, `merge` and `partitions`.
    pub fn kind(&self) -> String {
        let strong = if self.is_strong { "strong " } else { "" };
        let partitions = self
            .own_partitions
            .map(|count| format!(" with partitions = {count}"));
        format!("{strong}{}{}", self.merge, partitions.unwrap_or_default())
    }

    /// The ids that this keyspace would have with other values of `strong` or `partitions`.
    pub fn other_ids(&self) -> impl Iterator<Item = KeyspaceId> {
        let ids = [
            KeyspaceId::of(&self.name),
            KeyspaceId::of_strong(&self.name),
        ];
        let counts = || (0..=PartitionId::COUNT_MAX.ilog2()).map(|bits| 1 << bits);
        let with_partitions =
            move |id: KeyspaceId| counts().map(move |count| id.with_partitions(count));
        let all = ids.into_iter().flat_map(with_partitions).chain(ids);
        all.filter(|id| *id != self.id)
    }

    /// The origin of the changes that the clients of a region make.
    pub fn origin(&self, region: RegionId) -> RegionId {
        if self.is_strong {
            RegionId::ALL
        } else {
            region
        }
    }

    /// The indexes of the keyspace's partitions. `partitions` is [`Topology::partitions`].
    pub fn partitions(&self, partitions: u16) -> RangeInclusive<u16> {
        match (self.own_partitions, self.merge.kind()) {
            (Some(count), kind) => PartitionId::indexes(kind, count),
            (None, KeyspaceKind::Tables) => PartitionId::indexes(KeyspaceKind::Tables, 1),
            (None, KeyspaceKind::Redis) => PartitionId::ONLY..=PartitionId::ONLY,
            (None, KeyspaceKind::Http) => 0..=partitions - 1,
        }
    }

    /// Its partition with this number.
    pub fn partition(&self, number: u16) -> PartitionId {
        PartitionId {
            keyspace: self.id,
            index: self.partitions(1).start().saturating_add(number),
        }
    }

    /// The number of the keyspace's partitions. `partitions` is [`Topology::partitions`].
    pub fn partition_count(&self, partitions: u16) -> u16 {
        self.partition(0).place(partitions).1
    }

    /// The number of a key's partition. `partitions` is [`Topology::partitions`]. Pass a Redis key as its client names it.
    pub fn partition_of(&self, key: &[u8], partitions: u16) -> u16 {
        self.merge
            .kind()
            .partition_of(key, self.partition_count(partitions))
    }
}

/// An emulated link between two regions, with the same properties in both directions.
#[derive(Clone, PartialEq, Debug)]
pub struct Link {
    /// The two regions.
    pub between: (RegionId, RegionId),
    /// Its properties.
    pub shape: LinkShape,
}

/// The properties of a link in each direction.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct LinkShape {
    /// Round-trip time.
    pub rtt: Duration,
    /// Maximum random delay that is added to each datagram.
    pub jitter: Duration,
    /// Probability that a datagram is lost, 0 to 1.
    pub loss: f64,
    /// Probability that a datagram arrives after later ones, 0 to 1.
    pub reorder: f64,
    /// Bandwidth in bits per second. `None` means unlimited.
    pub bandwidth_bits: Option<u64>,
}

/// An error in a topology file.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{file}:{line}: {message}")]
pub struct TopologyError {
    /// The file.
    pub file: String,
    /// The line number, from 1.
    pub line: usize,
    /// What is wrong, and what to do.
    pub message: String,
}

impl Topology {
    /// The bytes that the siblings of a key may have together after a write. Three regions may each have written the largest value,
    /// and a restore writes them all.
    pub fn siblings_bytes_max(&self) -> usize {
        const BYTES_MIN: usize = 2 << 20;
        BYTES_MIN.max(3 * self.limits.value_bytes_max)
    }

    /// Adds `offset` to the ports of all nodes. Ports beyond 65535 become 65535.
    pub fn move_ports(&mut self, offset: u16) {
        let nodes = self.regions.iter_mut();
        for node in nodes.flat_map(|region| &mut region.nodes) {
            let listen = [
                &mut node.listen.http,
                &mut node.listen.peer,
                &mut node.listen.redis,
                &mut node.listen.redis_cluster,
                &mut node.region_peer,
                &mut node.redis,
                &mut node.redis_cluster,
            ];
            let addresses = [&mut node.http, &mut node.peer].into_iter();
            for address in addresses.chain(listen.into_iter().flatten()) {
                if let Some((host, port)) = address.rsplit_once(':')
                    && let Ok(port) = port.parse::<u16>()
                {
                    *address = format!("{host}:{}", port.saturating_add(offset));
                }
            }
        }
    }

    /// The region of a node.
    pub fn region_of(&self, node: NodeId) -> Option<&Region> {
        self.regions
            .iter()
            .find(|region| region.nodes.iter().any(|member| member.id == node))
    }

    /// A region by its id.
    pub fn region(&self, region: RegionId) -> Option<&Region> {
        self.regions.iter().find(|known| known.id == region)
    }

    /// The name of a region, or of [`RegionId::ALL`].
    pub fn region_name(&self, region: RegionId) -> Option<&str> {
        let name = self.region(region).map(|region| region.name.as_str());
        name.or((region == RegionId::ALL).then_some(ALL_REGIONS))
    }

    /// A keyspace as people name it. The copy of one that grows has its name.
    pub fn keyspace_name(&self, id: KeyspaceId) -> &str {
        let copy = self.growth.as_ref().map(|(_, copy)| copy);
        match self.keyspace(id).or(copy.filter(|it| it.id == id)) {
            Some(keyspace) => &keyspace.name,
            None if id == METADATA => "(topology)",
            None => "?",
        }
    }

    /// A partition as people name it, such as `orders/3`.
    pub fn partition_name(&self, partition: PartitionId) -> String {
        let keyspace = self.keyspace_name(partition.keyspace);
        format!("{keyspace}/{}", partition.number())
    }

    /// All nodes of all regions, in the order of the file.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeDescriptor> {
        self.regions.iter().flat_map(|region| &region.nodes)
    }

    /// A node by its id.
    pub fn node(&self, node: NodeId) -> Option<&NodeDescriptor> {
        self.nodes().find(|known| known.id == node)
    }

    /// A node by its name.
    pub fn node_named(&self, name: &str) -> Option<&NodeDescriptor> {
        self.nodes().find(|node| node.name == name)
    }

    /// A keyspace by its id.
    pub fn keyspace(&self, keyspace: KeyspaceId) -> Option<&Keyspace> {
        self.keyspaces.iter().find(|known| known.id == keyspace)
    }

    /// A keyspace by its name.
    pub fn keyspace_named(&self, name: &str) -> Option<&Keyspace> {
        self.keyspaces.iter().find(|known| known.name == name)
    }

    /// The properties of the link between two regions. `None` if the file has no such link.
    pub fn link(&self, a: RegionId, b: RegionId) -> Option<&LinkShape> {
        self.links
            .iter()
            .find(|link| link.between == (a, b) || link.between == (b, a))
            .map(|link| &link.shape)
    }
}
