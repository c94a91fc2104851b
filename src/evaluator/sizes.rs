//! How much the evaluator keeps in memory, and how much it does at once.

use sterna_core::PartitionId;

/// The evaluator's thresholds. In numbers of records, a record counts once more for each KiB.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizes {
    /// The memory for the keys of all partitions.
    pub(crate) cache_bytes: usize,
    /// A key with at most this many records is always read as a whole.
    pub(crate) small: usize,
    /// A command reads at most this many records of a key. Then it is deferred, and a job loads the key.
    pub(crate) large: usize,
    /// This many records are loaded or removed in one slice of a job.
    pub(crate) slice: usize,
    /// A command that removes more records leaves them to a job.
    pub(crate) bulk: usize,
    /// A trim of more elements may be written as one record.
    pub(crate) trim: usize,
    /// Like `trim`, where production writes one record only to keep a transaction atomic.
    pub(crate) rare_trim: usize,
    /// A pipeline that has begun continues until its round changes this many bytes. The rest costs its client another commit.
    pub(crate) pipeline_bytes: usize,
    /// A transaction whose watches the leader does not know searches at most this many changed records in the change log.
    pub(crate) searched_changes: usize,
}

impl Sizes {
    /// The sizes for production. A slice takes about 5 ms.
    pub const DEFAULT: Self = Self {
        cache_bytes: 256 << 20,
        small: 64,
        large: 1_024,
        slice: 2_048,
        bulk: 10_000,
        trim: 10_000,
        rare_trim: usize::MAX,
        pipeline_bytes: 1 << 20,
        searched_changes: 250_000,
    };

    /// For tests: nearly every collection counts as large, and only a few keys stay in memory.
    pub const TINY: Self = Self {
        cache_bytes: 2_000,
        small: 2,
        large: 2,
        slice: 2,
        bulk: 2,
        trim: 3,
        rare_trim: usize::MAX,
        pipeline_bytes: 0,
        searched_changes: 100,
    };

    /// For tests: no command waits, but each trim is written as one record.
    pub const EAGER_TRIMS: Self = Self {
        trim: 0,
        rare_trim: 0,
        ..Self::DEFAULT
    };

    /// The memory for keys, in bytes.
    pub fn cache_bytes(self) -> usize {
        self.cache_bytes
    }

    /// How many elements count as one end of a large key.
    pub(crate) fn ends(self) -> usize {
        self.large.div_ceil(4)
    }

    /// Replaces the memory limit for keys.
    #[must_use]
    pub fn with_cache(self, cache_bytes: usize) -> Self {
        Self {
            cache_bytes,
            ..self
        }
    }
}

impl Default for Sizes {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// A partition's share of the memory limits for watched and expired keys. All partitions of a keyspace together get at most four times as
/// much as a single one. The default is the whole limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Share {
    /// How often the limits are halved.
    pub(crate) halvings: u32,
}

impl Share {
    pub(crate) fn of(partition: PartitionId) -> Self {
        let count = partition.own_place().map_or(1, |(_, count)| count);
        Self {
            halvings: count.div_ceil(4).ilog2(),
        }
    }

    pub(crate) fn limit(self, whole: usize) -> usize {
        whole >> self.halvings
    }
}
