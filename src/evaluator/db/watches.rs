//! The keys that clients watch. A key has a version from `WATCH` until it changes, whether it stays in the cache or not.

use bytes::Bytes;
use hashlink::LinkedHashMap;
use sterna_core::evaluation::WatchTableId;

use crate::db::Notifier;
use crate::sizes::Share;

/// The leader is not told when a client stops watching. Beyond this size, it forgets the oldest watched keys.
const BYTES_MAX: usize = 16 << 20;
/// What a key costs in memory besides its name, in bytes.
const KEY_BYTES: usize = 96;

#[derive(Clone, Copy, Debug)]
struct Watch {
    version: u64,
    /// When the key expires, in milliseconds since 1970. That is a change, too.
    deadline: Option<u64>,
    exists: bool,
}

/// The watched keys of a partition, with their versions.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    keys: LinkedHashMap<Bytes, Watch>,
    bytes: usize,
    /// The undo log of the current round.
    replaced: Vec<(Bytes, Option<Watch>)>,
    last_version: u64,
    /// `None` until the first `WATCH`, and below cluster version 12.
    id: Option<WatchTableId>,
    /// A version up to this one may be missing although its key has not changed.
    forgotten_version: u64,
    /// Keyspace notifications watch all keys.
    pub(crate) notifier: Notifier,
}

impl Watches {
    /// Returns the version of a key, and gives it one if it has none.
    pub(crate) fn watch(
        &mut self,
        key: &[u8],
        deadline: Option<u64>,
        exists: bool,
        now: u64,
    ) -> u64 {
        let version = self.version(key, now).unwrap_or_else(|| {
            // The time keeps the versions of different leaders apart.
            self.last_version = (now << 10).max(self.last_version + 1);
            self.last_version
        });
        let key = Bytes::copy_from_slice(key);
        let watch = Watch {
            version,
            deadline,
            exists,
        };
        let before = self.set(&key, Some(watch));
        self.replaced.push((key, before));
        version
    }

    /// The version of a key, unless it has changed since it was last watched.
    pub(crate) fn version(&self, key: &[u8], now: u64) -> Option<u64> {
        let watch = self.keys.get(key)?;
        let has_expired = watch.deadline.is_some_and(|deadline| deadline <= now);
        (!has_expired).then_some(watch.version)
    }

    /// The id of this table. If it has none yet, it takes this one.
    pub(crate) fn id_or(&mut self, new: WatchTableId) -> WatchTableId {
        *self.id.get_or_insert(new)
    }

    /// Whether this is the table with that id.
    pub(crate) fn is(&self, id: WatchTableId) -> bool {
        self.id == Some(id)
    }

    /// Whether this table may have dropped a version to save memory.
    pub(crate) fn may_have_forgotten(&self, version: u64) -> bool {
        version <= self.forgotten_version
    }

    /// Whether a key is watched, and does not exist.
    pub(crate) fn is_absent(&self, key: &[u8]) -> bool {
        self.keys.get(key).is_some_and(|watch| !watch.exists)
    }

    pub(crate) fn on_changed(&mut self, key: &Bytes) {
        self.notifier.on_changed(key);
        if !self.keys.is_empty()
            && let Some(before) = self.set(key, None)
        {
            self.replaced.push((key.clone(), Some(before)));
        }
    }

    /// Makes the changes so far final, and enforces the memory limit.
    pub(crate) fn commit(&mut self, share: Share) {
        self.replaced.clear();
        while self.bytes > share.limit(BYTES_MAX)
            && let Some((key, watch)) = self.keys.pop_front()
        {
            self.forgotten_version = self.forgotten_version.max(watch.version);
            self.bytes -= key.len() + KEY_BYTES;
        }
    }

    /// Undoes what has happened since [`Watches::commit`].
    pub(crate) fn undo(&mut self) {
        while let Some((key, before)) = self.replaced.pop() {
            self.set(&key, before);
        }
    }

    /// Forgets all keys.
    pub(crate) fn clear(&mut self) {
        *self = Self {
            last_version: self.last_version,
            ..Self::default()
        };
    }

    fn set(&mut self, key: &Bytes, watch: Option<Watch>) -> Option<Watch> {
        let before = match watch {
            Some(watch) => self.keys.insert(key.clone(), watch),
            None => self.keys.remove(key),
        };
        let bytes = |watch: Option<Watch>| watch.map_or(0, |_| key.len() + KEY_BYTES);
        self.bytes = self.bytes + bytes(watch) - bytes(before);
        before
    }
}
