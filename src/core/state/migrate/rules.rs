//! The rules for applying log entries that earlier cluster versions lack.

/// A rule that applies only from a certain cluster version of the partition on. Earlier entries of its log are replayed without it.
///
/// When a [`Feature`](crate::Feature) is older than the previous release, it becomes a rule if it decides how an entry is applied.
/// Otherwise it is deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::state) enum Rule {
    /// Expired responses to writes are deleted even while a region is away.
    ExpiryWithoutAllRegions,
    /// The response to a write with an idempotency key has a hash of the write, so that another write with that key is denied.
    WriteHash,
    /// A clear also covers the earlier writes of its own log entry.
    Redis,
    /// Repaired records take a change number, so that the change feed sends them.
    Feed,
    /// A merge that brings expired elements back takes a change number.
    KeyLife,
    /// Times to live run by the leader's clock, even if timestamps are ahead of it after a clock error.
    ExpiryByClock,
    /// A sweep deletes the members of several cleared collections, and reads a limited amount.
    BoundedSweep,
    /// Redis keys have births and floors.
    Floors,
    /// A version of a member or field may supersede those of its origin without a tombstone.
    Superseding,
    /// The response to a write notes the place of its key.
    Growth,
    /// A replica converts the records of Redis keys to head rows.
    HeadRows,
    /// The deadlines of a Redis key are siblings, and blind additions outlive a concurrent `DEL` in a cache.
    CausalExpiry,
    /// The clear of a large Redis key hides its sums, and sweeps reset them.
    ClearedSums,
    /// A clear names each change that has written it, and the merge of two copies of one version always keeps it.
    LastingTombstones,
    /// A grown partition of tables forgets its ancestors when it is recovered.
    TableFills,
    /// A removal that arrives early makes a partition torn, and does not become a change of this region.
    EarlyRemovals,
    /// New incarnations wait while staged batches are merged, because an entry of a change log may be in parts.
    BatchParts,
    /// A child ignores a page of a growth that ends before the rows that it has.
    SparsePages,
    /// A record of a stream has the time at which it reached its shard, so times never fall.
    StreamTimes,
    /// A replica may keep summaries of large values. It has converted its rows by then, which would outdate them.
    Summaries,
    /// [`Self::EarlyRemovals`] for the members and fields of HTTP keyspaces.
    EarlyHttpRemovals,
    /// The sweep removes the expiry of a deleted key whose writers have all left or begun anew.
    Purges,
}

impl Rule {
    /// Whether a partition of this cluster version applies this rule.
    pub(in crate::state) fn is_in(self, cluster_version: u16) -> bool {
        cluster_version >= self.first_version()
    }

    fn first_version(self) -> u16 {
        match self {
            Self::ExpiryWithoutAllRegions => 2,
            Self::WriteHash => 3,
            Self::Redis => 4,
            Self::Feed => 5,
            Self::KeyLife | Self::ExpiryByClock | Self::BoundedSweep => 7,
            Self::Floors | Self::Superseding | Self::Growth | Self::HeadRows => 8,
            Self::CausalExpiry | Self::ClearedSums | Self::LastingTombstones | Self::TableFills => {
                9
            }
            Self::EarlyRemovals
            | Self::BatchParts
            | Self::SparsePages
            | Self::StreamTimes
            | Self::Summaries => 10,
            Self::EarlyHttpRemovals | Self::Purges => 11,
        }
    }
}
