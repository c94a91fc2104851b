//! One Bloom filter for all records of the database. Without it, the lookup of a new key searches each memtable, and a filter for each
//! run of tables.
//!
//! It is only in memory, has a fixed size, and never forgets a name. So in a store that has seen many names it excludes fewer and fewer,
//! and lookups take the engine's way again.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use xxhash_rust::xxh3::xxh3_64;

/// All bits of a name lie in one word, so a lookup touches one line of the processor's cache.
const BITS_PER_NAME: u32 = 4;

pub(crate) struct NameFilter {
    words: Box<[AtomicU64]>,
    /// Whether it also has the names that were stored before the database was opened.
    is_complete: AtomicBool,
}

impl NameFilter {
    pub(super) fn new(bytes: u64) -> Self {
        Self {
            words: (0..bytes / 8).map(|_| AtomicU64::new(0)).collect(),
            is_complete: AtomicBool::new(false),
        }
    }

    /// With so many names, it still excludes over 95 % of all others.
    pub(crate) fn capacity(&self) -> usize {
        self.words.len() * 8
    }

    /// Call it before any snapshot has the name. Publishing that snapshot also publishes the bits.
    pub(crate) fn add(&self, name: &[u8]) {
        if let Some((word, bits)) = self.place(name) {
            word.fetch_or(bits, Relaxed);
        }
    }

    pub(super) fn mark_complete(&self) {
        self.is_complete.store(true, Release);
    }

    /// Whether no snapshot has this name.
    pub(super) fn excludes(&self, name: &[u8]) -> bool {
        let lacks = |(word, bits): (&AtomicU64, u64)| word.load(Relaxed) & bits != bits;
        self.is_complete.load(Acquire) && self.place(name).is_some_and(lacks)
    }

    fn place(&self, name: &[u8]) -> Option<(&AtomicU64, u64)> {
        let mut hash = xxh3_64(name);
        let mut bits = 0;
        for _ in 0..BITS_PER_NAME {
            bits |= 1 << (hash % 64);
            hash /= 64;
        }

        let index = hash.checked_rem(self.words.len() as u64)?;
        Some((self.words.get(usize::try_from(index).ok()?)?, bits))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_filter_excludes_most_other_names_and_none_of_its_own() {
        let filter = NameFilter::new(10_000);
        (0..filter.capacity()).for_each(|name| filter.add(&name.to_be_bytes()));
        let excluded = |names: std::ops::Range<usize>| {
            names
                .filter(|name| filter.excludes(&name.to_be_bytes()))
                .count()
        };
        assert_eq!(excluded(0..20_000), 0);

        filter.mark_complete();
        assert_eq!(excluded(0..10_000), 0);
        assert!(excluded(10_000..20_000) > 9_500);
    }
}
