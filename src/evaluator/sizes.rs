//! How much the evaluator keeps in memory, and how much it does at once.

/// See the module. A record counts once more for each KiB.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizes {
    /// The memory for the keys of all partitions.
    pub(crate) cache_bytes: usize,
    /// A key with at most so many records is always read as a whole.
    pub(crate) small: usize,
    /// A command reads at most so many records of a key. Then it is deferred, and the key is loaded aside.
    pub(crate) large: usize,
    /// So many records are loaded or removed aside with each batch.
    pub(crate) slice: usize,
    /// A command that removes more records leaves them to be removed aside.
    pub(crate) bulk: usize,
}

impl Sizes {
    /// The usual ones. A slice takes about 5 ms.
    pub const DEFAULT: Self = Self {
        cache_bytes: 256 << 20,
        small: 64,
        large: 1_024,
        slice: 2_048,
        bulk: 10_000,
    };

    /// For tests: nearly every collection counts as large, and only a few keys stay in memory.
    pub const TINY: Self = Self {
        cache_bytes: 2_000,
        small: 2,
        large: 2,
        slice: 2,
        bulk: 2,
    };

    /// The same with this memory for keys.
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
