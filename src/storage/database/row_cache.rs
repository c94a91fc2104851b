//! The rows of the database that clients have read lately. The event loop can read them, because no lookup here reaches the disk.

use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use quick_cache::sync::Cache;
use quick_cache::{Equivalent, Weighter};
use sterna_core::ColumnFamily;

/// A longer value is neither cached nor read by the event loop, which would take too long to check and decode it.
pub(super) const VALUE_BYTES_MAX: usize = 16 << 10;
/// The memory overhead of a row, in bytes.
const ROW_BYTES: usize = 200;
/// From this, the cache estimates its number of rows, so that a small one has few shards.
const USUAL_ROW_BYTES: u64 = 1 << 10;

/// The cache, as one version of the database sees it. Each commit begins a version.
#[derive(Clone)]
pub(super) struct RowCache {
    version: u64,
    shared: Arc<Shared>,
}

struct Shared {
    /// The newest version. It may not be complete yet.
    version: RwLock<u64>,
    rows: Cache<Key, Row, RowSize>,
}

type Key = (ColumnFamily, Box<[u8]>);

/// Hashes like a [`Key`].
#[derive(Hash)]
struct KeyRef<'a>(ColumnFamily, &'a [u8]);

impl Equivalent<Key> for KeyRef<'_> {
    fn equivalent(&self, (space, name): &Key) -> bool {
        self.0 == *space && *self.1 == **name
    }
}

#[derive(Clone)]
struct Row {
    /// The row has this value in all complete versions from this one on.
    since: u64,
    value: Option<Bytes>,
}

#[derive(Clone)]
struct RowSize;

impl Weighter<Key, Row> for RowSize {
    fn weight(&self, (_, name): &Key, row: &Row) -> u64 {
        (ROW_BYTES + name.len() + row.value.as_ref().map_or(0, Bytes::len)) as u64
    }
}

impl RowCache {
    pub(super) fn new(bytes_max: u64) -> Self {
        let usual_rows = usize::try_from(bytes_max / USUAL_ROW_BYTES).unwrap_or(0);
        let shared = Arc::new(Shared {
            version: RwLock::new(0),
            rows: Cache::with_weighter(usual_rows, bytes_max, RowSize),
        });
        Self { version: 0, shared }
    }

    /// Begins a version. [`RowCache::forget`] must get all its changes before anybody reads it.
    pub(super) fn begin_version(&self) {
        let version = self.shared.version.write();
        *version.unwrap_or_else(PoisonError::into_inner) += 1;
    }

    pub(super) fn forget(&self, space: ColumnFamily, name: &[u8]) {
        self.shared.rows.remove(&KeyRef(space, name));
    }

    pub(super) fn clear(&self) {
        self.shared.rows.clear();
    }

    /// The cache for a snapshot of the newest version.
    pub(super) fn newest(&self) -> Self {
        let version = self.shared.version.read();
        Self {
            version: *version.unwrap_or_else(PoisonError::into_inner),
            shared: Arc::clone(&self.shared),
        }
    }

    /// The value of a row or its absence, if the cache knows either.
    pub(super) fn get(&self, space: ColumnFamily, name: &[u8]) -> Option<Option<Bytes>> {
        let row = self.shared.rows.get(&KeyRef(space, name))?;
        (row.since <= self.version).then_some(row.value)
    }

    /// Remembers what this version has, unless a later one may have changed it.
    pub(super) fn insert(&self, space: ColumnFamily, name: &[u8], value: Option<&Bytes>) {
        if value.is_some_and(|it| it.len() > VALUE_BYTES_MAX) {
            return;
        }

        // While this lock is held, no version begins. So the next commit that changes the row will find it here.
        let newest = self.shared.version.read();
        let newest = newest.unwrap_or_else(PoisonError::into_inner);
        if *newest == self.version {
            let row = Row {
                since: self.version,
                value: value.cloned(),
            };
            self.shared.rows.insert((space, name.into()), row);
        }
    }
}
