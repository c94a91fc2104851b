//! The cluster version: one number that says which formats and messages all nodes of a cluster know.

/// The highest cluster version that this release knows. It also knows all lower ones.
///
/// A cluster keeps its version until `sterna upgrade finish` raises it. Until then, nodes of the previous release take part, and each
/// node may go back to it. So a new stored or sent form, a new lane, and a new option of the topology file need a new cluster version:
/// - Add a [`Feature`] and a row to the table in `docs/reference/format.md`, and raise this number once for each release.
/// - Read the form always, but write it only if the cluster has reached that version (`Revision::cluster_version` in the stored topology).
/// - Never change the old forms, and go on writing them where they suffice.
pub const CLUSTER_VERSION: u16 = 12;

/// The lowest cluster version at which a node runs: that of the previous release. Older data rises to it when it is opened.
pub const CLUSTER_VERSION_MIN: u16 = 11;

/// The cluster version of the first release. It has no [`Feature`].
pub const FIRST_CLUSTER_VERSION: u16 = 1;

/// A placeholder until a new node learns the cluster version. The node applies no client writes meanwhile.
pub const NO_CLUSTER_VERSION: u16 = 0;

/// What nodes may use only from a certain cluster version on.
///
/// Rules by which commands are applied depend on the cluster version of the partition (`State::cluster_version`). Everything else depends
/// on the version of the whole cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    /// While a region is away, expired versions lose their values, and expired responses to writes are deleted.
    ExpiryWithoutAllRegions,
    /// Topology files may have the names of an earlier release.
    OldNames,
    /// Listings by prefix, and of counters, sets and maps.
    ListKeys,
    /// The response to a write with an idempotency key has a hash of the write, so that another write with that key is denied.
    WriteHash,
    /// Keyspaces and listeners for Redis clients.
    Redis,
    /// Published messages, in a lane of their own.
    PubSub,
    /// The change feed, and with it backups. Repaired records are in the change log.
    Feed,
    /// `expiry=key` in the change feed, and format 2 of backups.
    FeedKeyExpiry,
    /// A restore keeps the origins of entries in streams.
    StreamOrigins,
    /// `MOVE` and `SELECT` in transactions. An older leader would do the rest of the transaction without them.
    SelectInTransaction,
    /// The rules by which a Redis key is created, deleted, expires and changes its type in several regions.
    KeyLife,
    /// Nodes tell each other their cluster version, so that a new cluster begins with the newest. This depends on the version of the
    /// connection.
    Founding,
    /// Times to live run by the leader's clock, even if timestamps are ahead of it after a clock error.
    ExpiryByClock,
    /// Members and fields of Redis keys may be as long as values.
    LongNames,
    /// A sweep deletes the members of several cleared collections, and reads a limited amount.
    BoundedSweep,
    /// Values of more than 4 MiB, and a higher default of their limit. Also frames for records with one such value of each region, which
    /// depend on the version of the connection.
    LargeValues,
    /// Replicas list keys of all types, and show all that a key has.
    Inspection,
    /// Leaders take typed requests and send typed replies, and may answer a pipeline in parts.
    Tasks,
    /// Nodes ask each other for what the console shows. This depends on the version of the connection.
    Inquiries,
    /// `location` of a region in the topology file.
    Locations,
    /// Strong keyspaces, and writes whose time to live is a duration.
    Strong,
    /// Consumer groups of streams.
    ConsumerGroups,
    /// HyperLogLogs that merge by the maximum.
    HyperLogLog,
    /// Floating-point increments that merge like counters.
    Fractions,
    /// Keyspace notifications.
    Notifications,
    /// `CLIENT TRACKING`.
    Tracking,
    /// Keyspaces with their own `partitions`, and with it their limits. Also the port for cluster clients.
    Partitions,
    /// The answer to a forwarded write says how long its stages took.
    StageTimes,
    /// Forwarded requests carry fences, and name their target process. Leaders report blocked requests, and learn of clients that have
    /// left.
    Fences,
    /// With each `Hello`, a node reports its process id, and what its replicas lack.
    NodeReports,
    /// Redis keys have births and floors.
    Floors,
    /// A version of a member or field may supersede those of its origin without a tombstone.
    Superseding,
    /// A clear may cover only an end of a list or stream.
    Trims,
    /// A replica may store the records of a Redis key in one row.
    HeadRows,
    /// `region_peer` of a node in the topology file.
    RegionPeer,
    /// A leaving node gives up its replicas even if it is the last of its zone.
    DrainedZones,
    /// A keyspace may take the name of a dropped one, and then has a `generation`.
    Generations,
    /// Tokens with several keyspaces, or with a default keyspace of their own.
    TokenKeyspaces,
    /// The starts and pending entries of a consumer group name its generation.
    GroupGenerations,
    /// Conditional edits of all elements, and pages of an inspection.
    Edits,
    /// Keyspaces for tables.
    Tables,
    /// A keyspace can get more partitions. For that, the response to a write notes the place of its key.
    Growth,
    /// Links pull the changes for other regions, and a scan fills a region that is behind the change log. Statuses have a lane of their
    /// own, which depends on the version of the connection.
    Streaming,
    /// The deadlines of a Redis key are siblings, edits of a string leave them alone, and blind additions outlive a concurrent `DEL` in a
    /// cache. Also `whole_sets` in the topology file.
    CausalExpiry,
    /// A trim may select elements by their values, such as a range of scores.
    Selections,
    /// The version of a score records whether `GT` or `LT` has written it.
    ScoreConditions,
    /// The clear of a large Redis key hides its sums, and sweeps reset them.
    ClearedSums,
    /// A clear names each change that has written it, and the merge of two copies of one version always keeps it.
    LastingTombstones,
    /// The start of a consumer group records whether `XGROUP SETID` has written it.
    GroupRewinds,
    /// Caps of links and priorities of keyspaces in the topology file.
    TrafficPolicy,
    /// Nodes greet before they replicate. This depends on the version of the connection. A cluster of this version admits no data
    /// directory of an earlier release.
    Greetings,
    /// Regions that do not have a keyspace remember which of its partitions have data.
    Witnesses,
    /// The stored topology remembers where the names of tokens have led, and whether the cluster has skipped version 8.
    KeptDefaults,
    /// Sessions record their visits, and regions exchange watermarks.
    Watermarks,
    /// Published messages for other regions follow the writes before them, and take a relay around a cut.
    Parcels,
    /// Partitions keep the items of their latest transactions, so that backups have these whole.
    RedoLog,
    /// Fields of Redis hashes can expire. With that, the Redis endpoint has the commands of version 7.4.
    FieldDeadlines,
    /// A reader of the change feed can continue within a large change.
    FeedCursors,
    /// The follower that has forwarded a read confirms its result, which saves a round of heartbeats.
    FollowerConfirmation,
    /// The frames of a lane share the context of their compression. This depends on the version of the connection.
    StreamCompression,
    /// A counter of an HTTP keyspace can be set, and of concurrent settings only the last counts.
    CounterBases,
    /// One write restores many siblings, also more than `siblings_max`.
    BulkSiblings,
    /// A restore fills a hidden generation of a table, and then switches to it.
    TableFills,
    /// Streams of tables. For them, leaders note the time before they merge.
    TableStreams,
    /// Partitions of tables count DynamoDB's sizes, project the items of a page, and withhold large ones.
    TableSizes,
    /// The `ClientRequestToken` of a transaction is claimed in a partition of its own.
    TokenClaims,
    /// The large items that writes of tables return are kept for retries only while there is room.
    BoundedResponses,
    /// A growth copies the definitions of tables once, before all items.
    DefinitionsFirst,
    /// `conflicts_kept_s` in a keyspace for tables.
    TableConflicts,
    /// The permission `write-data`.
    DataPermission,
    /// An entry of a change log that is too large for a batch travels in parts.
    BatchParts,
    /// What a region has received ahead of its version vector does not become a change of its own. A removal that does arrive early
    /// makes a partition torn, and statuses say so.
    EarlyRemovals,
    /// Replicas tell each other how much of the Raft log they have, and a copy goes on after a break. This depends on the version of the
    /// connection, so that it already helps during the upgrade.
    LogPositions,
    /// Nodes tell each other how slow their disks are, and which keyspaces have handicaps. This depends on the version of the connection.
    HealthReports,
    /// A node finds out whether a forwarded write has run, and learns that another node does not hear it.
    Traces,
    /// `raft_archive_bytes_max` in the topology file.
    ArchiveBudget,
    /// `even_placement` in the topology file.
    EvenPlacement,
    /// The pages of a growth leave out the changed rows that its scan has yet to reach.
    SparsePages,
    /// Under many small writes, the leaders of a region move to one node.
    Colocation,
    /// A large value has a summary, so that an overwrite need not read it.
    Summaries,
    /// The keyspace option `causal`.
    CausalOrder,
    /// A record of a stream has the time at which it reached its shard, so times never fall.
    StreamTimes,
    /// A node tells the leader whether the clients of its forwarded requests still wait.
    ClientStatuses,
    /// The logs of flushes and of deleted tables. Earlier releases would delete the former in a flush, and count it as a key.
    DeletionLogs,
    /// [`Self::EarlyRemovals`] for the members and fields of HTTP keyspaces.
    EarlyHttpRemovals,
    /// The change that creates a keyspace names the disks that found its Raft groups, so a majority of them suffices.
    NamedFounders,
    /// A change of the topology waits only for the regions and keyspaces whose replicas it moves.
    ChangeScopes,
    /// Nodes that are out or held, and `out_after_s` in the topology file.
    SelfHealing,
    /// The cluster tells a machine that has replaced a node from the one that it has replaced.
    Twins,
    /// The keyspace option `confined`.
    Confinement,
    /// The stored topology lists revoked certificates.
    Revocations,
    /// Purges and erasures.
    Purges,
    /// Global secondary indexes with several attributes in their partition key or sort key.
    MultiAttributeKeys,
    /// [`Self::Colocation`] for partitions that other regions hold, too.
    ColocationWithRegions,
    /// The keyspace option `ordered_lists`.
    OrderedLists,
    /// The keyspace option `refuse_after_s`.
    RefuseAfter,
    /// A trim of a stream by id spares the entries that a group has passed without getting them; `Filter::Entries`.
    LateEntries,
    /// A snapshot has the rows as its sender stores them, with their heads, so that its receiver need not convert them.
    HeadsInSnapshots,
    /// Nodes remember how far the disks of their neighbours were, and say so when they greet. This depends on the version of the connection.
    DiskPositions,
    /// A keyspace with `regions` is confined, unless it says otherwise.
    ConfinedByDefault,
    /// The default of `replication` is decided for each region.
    RegionalReplication,
    /// Tokens name the ids of their keyspaces, so a drop ends their rights.
    TokenKeyspaceIds,
    /// A flush logs its version vector, and keeps the values of its last seconds for a follower.
    FlushVectors,
    /// The log entry of a pop has its reply, which an outcome query returns.
    LoggedReplies,
    /// `WATCH` remembers a version vector, so it outlasts a change of the leader.
    WatchVectors,
    /// `encrypted_volumes` in the topology file.
    EncryptedVolumes,
}

impl Feature {
    /// The lowest cluster version that has this feature.
    pub const fn cluster_version(self) -> u16 {
        match self {
            Self::ExpiryWithoutAllRegions | Self::OldNames => 2,
            Self::ListKeys | Self::WriteHash => 3,
            Self::Redis | Self::PubSub => 4,
            Self::Feed => 5,
            Self::FeedKeyExpiry | Self::StreamOrigins | Self::SelectInTransaction => 6,
            Self::KeyLife
            | Self::Founding
            | Self::ExpiryByClock
            | Self::LongNames
            | Self::BoundedSweep
            | Self::LargeValues
            | Self::Inspection
            | Self::Tasks
            | Self::Inquiries
            | Self::Locations
            | Self::Strong
            | Self::ConsumerGroups
            | Self::HyperLogLog
            | Self::Fractions
            | Self::Notifications
            | Self::Tracking
            | Self::Partitions
            | Self::StageTimes => 7,
            Self::Fences
            | Self::NodeReports
            | Self::Floors
            | Self::Superseding
            | Self::Trims
            | Self::HeadRows
            | Self::DrainedZones
            | Self::RegionPeer
            | Self::Generations
            | Self::GroupGenerations
            | Self::Edits
            | Self::Tables
            | Self::Growth
            | Self::TokenKeyspaces => 8,
            Self::Streaming
            | Self::CausalExpiry
            | Self::Selections
            | Self::ScoreConditions
            | Self::ClearedSums
            | Self::LastingTombstones
            | Self::GroupRewinds
            | Self::TrafficPolicy
            | Self::Greetings
            | Self::Witnesses
            | Self::FieldDeadlines
            | Self::KeptDefaults
            | Self::Watermarks
            | Self::TableFills
            | Self::TableStreams
            | Self::TableSizes
            | Self::TokenClaims
            | Self::BoundedResponses
            | Self::DefinitionsFirst
            | Self::TableConflicts
            | Self::DataPermission
            | Self::Parcels
            | Self::RedoLog
            | Self::FeedCursors
            | Self::FollowerConfirmation
            | Self::StreamCompression
            | Self::CounterBases
            | Self::BulkSiblings => 9,
            Self::BatchParts
            | Self::EarlyRemovals
            | Self::LogPositions
            | Self::HealthReports
            | Self::Traces
            | Self::ArchiveBudget
            | Self::EvenPlacement
            | Self::SparsePages
            | Self::Colocation
            | Self::Summaries
            | Self::CausalOrder
            | Self::StreamTimes => 10,
            Self::ClientStatuses
            | Self::DeletionLogs
            | Self::EarlyHttpRemovals
            | Self::NamedFounders
            | Self::ChangeScopes
            | Self::SelfHealing
            | Self::Twins
            | Self::Confinement
            | Self::Revocations
            | Self::Purges
            | Self::MultiAttributeKeys
            | Self::ColocationWithRegions
            | Self::OrderedLists
            | Self::RefuseAfter
            | Self::LateEntries
            | Self::HeadsInSnapshots => 11,
            Self::DiskPositions
            | Self::ConfinedByDefault
            | Self::RegionalReplication
            | Self::TokenKeyspaceIds
            | Self::FlushVectors
            | Self::LoggedReplies
            | Self::WatchVectors
            | Self::EncryptedVolumes => 12,
        }
    }

    /// Whether a cluster, a partition or a connection of this cluster version has this feature.
    pub const fn is_in(self, cluster_version: u16) -> bool {
        cluster_version >= self.cluster_version()
    }
}
