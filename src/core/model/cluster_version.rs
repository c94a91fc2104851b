//! The cluster version: one number that says which formats and messages all nodes of a cluster know.

/// The highest cluster version that this release knows.
///
/// A cluster keeps its version until `sterna upgrade finish` raises it. Until then, nodes of the previous release take part, and each
/// node may go back to it. So a new stored or sent form, a new lane, and a new option of the topology file need a [`Feature`].
/// `FORMATS.md` in this folder has the steps.
pub const CLUSTER_VERSION: u16 = 12;

/// The lowest cluster version at which a node runs: that of the previous release. Older data rises to it when it is opened.
pub const CLUSTER_VERSION_MIN: u16 = 11;

/// The cluster version of the first release, at which the log of each partition begins.
pub const FIRST_CLUSTER_VERSION: u16 = 1;

/// A placeholder until a new node learns the cluster version. The node applies no client writes meanwhile.
pub const NO_CLUSTER_VERSION: u16 = 0;

/// What is new in [`CLUSTER_VERSION`], and so may not be used while nodes of the previous release can take part.
///
/// How a command is applied depends on the cluster version of the partition (`State::cluster_version`). Everything else depends on the
/// version of the whole cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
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
    /// A purge goes on without a node that is away, and the record of purges names that node. An earlier release would drop the name.
    PartialPurges,
    /// The questions by which nodes look after the cluster have a lane of their own. This depends on the version of the connection.
    QuestionLane,
    /// Self-healing is on, unless the topology file says `out_after_s = 0`.
    HealingByDefault,
    /// New keyspaces are placed evenly.
    EvenByDefault,
    /// The revision names the nodes that a forced change has left running, so the controller can give them up after any restart.
    StoredRemovals,
    /// Nodes answer the controller with a short report. Before, it must ask for that of the console.
    BriefReports,
    /// What regions push to a list at the same time stays whole and in order, without `ordered_lists`.
    OrderedLists,
    /// Regions choose different ids for the entries of every stream, and not only of those with a consumer group.
    UniqueEntryIds,
    /// An update has a [`Provenance`](crate::Provenance), so it does not undo a concurrent deletion.
    Updates,
    /// Outside caches, too, an increment keeps the birth of its counter, and each birth has its own sum.
    CounterBirths,
    /// A write leaves the expired elements of its key to the sweep, because another region may have renewed the key in time.
    LateRenewals,
    /// Of concurrent values of a field with deadlines, the latest wins, and not the one that lives longest.
    LatestFieldValues,
    /// The idempotency key of an addition replicates with it, so a retry in another region counts once, too.
    ReplicatedIdempotency,
    /// `SETBIT … 1` adds to a [`BitMask`](crate::BitMask), so the bits of all regions count.
    BitMasks,
    /// A region notes when the late entries of a stream have arrived, and `XREAD` goes by that order.
    ArrivalOrder,
    /// A keyspace has causal order, unless it is a cache or says otherwise.
    CausalByDefault,
    /// A large backlog is revealed key by key, so no request needs to see a part of it, or to wait for all of it.
    RevealsByKey,
    /// The log entry of an edited string has only the changed bytes.
    Patches,
    /// A follower that nobody reads tells its leader that it needs no message about a commit.
    PatientFollowers,
    /// Each replica indexes the keys that listings would otherwise have to search. An earlier release would not keep that index current.
    KeyIndex,
    /// A clear that follows another keeps the greater of their two dots, as a merge of them does.
    MergedClears,
}

impl Feature {
    /// Whether a cluster, a partition or a connection of this cluster version has this feature.
    pub const fn is_in(self, cluster_version: u16) -> bool {
        cluster_version >= self.cluster_version()
    }

    /// The lowest cluster version that has this feature.
    pub const fn cluster_version(self) -> u16 {
        // Each is named, so that the next release cannot move one by raising `CLUSTER_VERSION`.
        match self {
            Self::DiskPositions
            | Self::ConfinedByDefault
            | Self::RegionalReplication
            | Self::TokenKeyspaceIds
            | Self::FlushVectors
            | Self::LoggedReplies
            | Self::WatchVectors
            | Self::PartialPurges
            | Self::EncryptedVolumes
            | Self::HealingByDefault
            | Self::EvenByDefault
            | Self::StoredRemovals
            | Self::BriefReports
            | Self::OrderedLists
            | Self::UniqueEntryIds
            | Self::Updates
            | Self::CounterBirths
            | Self::LateRenewals
            | Self::LatestFieldValues
            | Self::ReplicatedIdempotency
            | Self::BitMasks
            | Self::ArrivalOrder
            | Self::CausalByDefault
            | Self::RevealsByKey
            | Self::Patches
            | Self::PatientFollowers
            | Self::KeyIndex
            | Self::MergedClears
            | Self::QuestionLane => 12,
        }
    }
}
