//! Groups keys into buckets, so that a few kilobytes can say which keys of any backlog are not merged yet.

use std::ops::RangeInclusive;

use roaring::RoaringBitmap;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::{Element, KeyspaceKind, PartitionId, RecordKey};

/// The keys with the same short hash. A reveal shows all of them at the same time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Bucket(pub(super) u16);

impl Bucket {
    /// The definitions of tables. Any item depends on one, so a reveal merges them first.
    pub(super) const SHARED: Self = Self(0);
    pub(super) const LAST: Self = Self(u16::MAX);

    /// That of a [`RecordKey::key`].
    pub fn of(key: &[u8]) -> Self {
        let [low, high, ..] = xxh3_64(key).to_le_bytes();
        let hash = u16::from_le_bytes([low, high]);

        Self(hash.max(Self::SHARED.0 + 1))
    }

    pub(super) fn of_record(partition: PartitionId, record: &RecordKey) -> Self {
        if partition.kind() == KeyspaceKind::Tables && record.element == Element::Value {
            Self::SHARED
        } else {
            Self::of(&record.key)
        }
    }
}

/// The buckets in which a reveal still has records to merge.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Unmerged(RoaringBitmap);

impl Unmerged {
    /// Whether a request for a key of this bucket must wait.
    pub fn holds_up(&self, bucket: Bucket) -> bool {
        self.contains(Bucket::SHARED) || self.contains(bucket)
    }

    pub(super) fn contains(&self, bucket: Bucket) -> bool {
        self.0.contains(bucket.0.into())
    }

    pub(super) fn first(&self) -> Option<Bucket> {
        let first = self.0.min()?;
        u16::try_from(first).ok().map(Bucket)
    }

    pub(super) fn insert(&mut self, bucket: Bucket) {
        self.0.insert(bucket.0.into());
    }

    /// Removes those of some buckets that are before `end`, or all of them if there is no end.
    pub(super) fn remove(&mut self, buckets: &RangeInclusive<Bucket>, end: Option<Bucket>) {
        let first = u32::from(buckets.start().0);
        let after_last = u32::from(buckets.end().0) + 1;

        let end = end.map_or(after_last, |it| it.0.into());
        self.0.remove_range(first..end);
    }
}

impl FromIterator<Bucket> for Unmerged {
    fn from_iter<I: IntoIterator<Item = Bucket>>(buckets: I) -> Self {
        Self(buckets.into_iter().map(|it| u32::from(it.0)).collect())
    }
}

/// What a reveal must have merged before a request can run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Reach {
    Nothing,
    /// These buckets, and the definitions of tables.
    Buckets(Vec<Bucket>),
    /// The request waits for the end of the reveal.
    All,
}

impl Reach {
    pub(crate) const DEFINITIONS: Self = Self::Buckets(Vec::new());

    pub(crate) fn of(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let buckets = keys.into_iter().map(|key| Bucket::of(key.as_ref()));
        Self::Buckets(buckets.collect())
    }

    pub(super) fn is_held_up_by(&self, unmerged: &Unmerged) -> bool {
        match self {
            Self::Nothing => false,
            Self::Buckets(buckets) => {
                let mut buckets = buckets.iter().chain([&Bucket::SHARED]);
                buckets.any(|it| unmerged.contains(*it))
            }
            Self::All => true,
        }
    }
}
