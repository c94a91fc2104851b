//! The LRU cache of a partition's objects. It also holds the changes that the store has not applied yet.

mod jobs;
mod lru;
mod reloads;

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::evaluation::Awaited;
use sterna_core::state::{End, Intent, Keep, KeyTime, KeyUpdate, Life, Ttl};
use sterna_core::{KeyChange, RecordKey, Timestamp};

use crate::db::flushes::Flushes;
use crate::db::watches::Watches;
use crate::error::{Error, Result};
use crate::object::{LoadScope, Object, Source};
use crate::sizes::{Share, Sizes};

use jobs::JobQueue;
use lru::LruMap;
use reloads::Reloads;

/// Values of this size are slow to free, so another thread frees them.
const DISCARDED_BYTES_MIN: usize = 1 << 20;
/// A key counts as at most the cache size divided by this. So a few keys that are larger than the cache can be used in turn.
const LARGEST_SHARE: usize = 4;
const NOT_IN_MEMORY: Error = Error::new("ERR the key is no longer in memory");

/// Memory that is no longer needed, and takes long to free.
pub type Garbage = Vec<Box<dyn Send>>;

#[derive(Debug, Default)]
struct Entry {
    object: Object,
    /// This entry's share of [`ObjectCache::bytes`].
    bytes: usize,
    /// This entry's share of [`ObjectCache::effects_bytes`].
    effects_bytes: usize,
    /// The last round that used the object, and the last that wrote it.
    used: u64,
    written: u64,
    /// How often an eviction has passed over the object since it was last used.
    spared: usize,
    /// The last statement that used the object, and the last that may have changed it.
    statement: u64,
    changed_statement: u64,
    /// Whether the current round may have changed the object.
    is_in_round: bool,
    /// Whether it has really changed it, as `WATCH` counts changes.
    is_changed_in_round: bool,
    /// How much was loaded before an undo. That much is reloaded without a limit: if the reload deferred the command batch, a transaction
    /// with several such keys might never finish.
    undone: Option<LoadScope>,
}

/// The memory of all entries.
#[derive(Default)]
struct Memory {
    bytes: usize,
    entry_bytes_max: usize,
    discarded: Garbage,
}

impl Memory {
    /// Updates the size of an entry, and collects the value that it has discarded.
    fn count(&mut self, key: &Bytes, entry: &mut Entry) {
        let bytes = (entry.object.size() + key.len()).min(self.entry_bytes_max);
        self.bytes = self.bytes + bytes - std::mem::replace(&mut entry.bytes, bytes);
        if let Some(value) = entry.object.take_discarded() {
            self.discard(value.size(), value);
        }
    }

    fn remove(&mut self, entry: Entry) {
        self.bytes -= entry.bytes;
        self.discard(entry.object.size(), entry);
    }

    fn discard(&mut self, bytes: usize, what: impl Send + 'static) {
        if bytes >= DISCARDED_BYTES_MIN {
            self.discarded.push(Box::new(what));
        }
    }
}

impl std::fmt::Debug for Memory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.bytes)
    }
}

/// The keys of one partition that are in memory.
#[derive(Debug, Default)]
pub(crate) struct ObjectCache {
    entries: LruMap<Entry>,
    memory: Memory,
    /// The number of the current round.
    pub(crate) number: u64,
    /// The number of the current statement.
    statement: u64,
    /// The last statement that reloaded a large key. See [`Entry::undone`].
    reloading_statement: u64,
    /// The statement with which the round has begun. It expires and evicts keys, and belongs to no client.
    round_statement: u64,
    /// The store has the changes of the rounds up to this number.
    applied: u64,
    /// The keys changed by each round after `applied`.
    unapplied: BTreeMap<u64, Vec<Bytes>>,
    /// The keys that the current round may have changed.
    changed: Vec<Bytes>,
    /// The size of the current round's changes in the log.
    effects_bytes: usize,
    /// How many records the current round has read.
    records_read: usize,
    pub(crate) jobs: JobQueue,
    reloads: Reloads,
    share: Share,
    pub(crate) flushes: Flushes,
    pub(crate) watches: Watches,
    /// The time of the last round.
    time: KeyTime,
}

impl ObjectCache {
    pub(crate) fn new(share: Share) -> Self {
        Self {
            share,
            ..Self::default()
        }
    }

    pub(crate) fn clear(&mut self) {
        let bytes = std::mem::take(&mut self.memory.bytes);
        let entries = std::mem::take(&mut self.entries);
        self.memory.discard(bytes, entries);
        self.unapplied.clear();
        self.jobs.clear();
        self.flushes = Flushes::default();
        self.watches.clear();
    }

    /// Advances to the time of a round. Returns false if the clock was set back: then the cache and the store may disagree about which keys
    /// have expired.
    pub(crate) fn advance(&mut self, time: KeyTime) -> bool {
        let before = std::mem::replace(&mut self.time, time);
        time.now >= before.now && time.closed <= time.now.max(before.closed)
    }

    pub(crate) fn begin_round(&mut self, number: u64, applied: u64, sizes: Sizes) {
        (self.number, self.applied, self.records_read) = (number, applied, 0);
        self.begin_statement();
        self.round_statement = self.statement;
        self.unapplied = self.unapplied.split_off(&(applied + 1));
        self.memory.entry_bytes_max = sizes.cache_bytes / LARGEST_SHARE;
    }

    /// Begins a command, a transaction or a request, whose keys must be in memory together.
    pub(crate) fn begin_statement(&mut self) {
        self.statement += 1;
    }

    pub(crate) fn has_statement_used_keys(&self) -> bool {
        self.entries
            .newest()
            .is_some_and(|entry| entry.statement == self.statement)
    }

    /// Whether an earlier statement of the current round has written or deleted a key of a client.
    pub(crate) fn has_earlier_writes(&self) -> bool {
        let keys = self.changed.iter();
        let keys = keys.filter(|key| !crate::databases::is_internal(key));
        let mut entries = keys.filter_map(|key| self.entries.get(key));

        entries.any(|it| (self.round_statement + 1..self.statement).contains(&it.changed_statement))
    }

    pub(crate) fn has_statement_reloaded(&self) -> bool {
        self.reloading_statement == self.statement
    }

    /// Invalidates records that changed outside the evaluator. The store must have them, and all changes of earlier rounds.
    pub(crate) fn on_merged(&mut self, changed: &[RecordKey]) {
        for records in changed.chunk_by(|a, b| a.key == b.key) {
            let Some(RecordKey { key, .. }) = records.first() else {
                continue;
            };
            self.flushes.on_written(key);
            self.watches.on_changed(key);
            let Some(entry) = self.entries.get_mut(key) else {
                continue;
            };
            if records
                .iter()
                .all(|it| entry.object.mark_stale(&it.element))
            {
                self.memory.count(key, entry);
            } else {
                self.forget(key);
            }
        }
        self.watches.commit(self.share);
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.entries.get(key).is_some()
    }

    /// The keys that this and earlier rounds have changed, and whose changes the store does not have yet.
    pub(crate) fn unapplied(&self) -> impl Iterator<Item = &Bytes> {
        let earlier = self.unapplied.values().flatten();
        earlier.chain(self.jobs.locked()).chain(&self.changed)
    }

    /// Whether the store lacks changes of a key.
    pub(crate) fn is_unapplied(&self, key: &Bytes) -> bool {
        let entry = self.entries.get(key);
        entry.is_some_and(|entry| entry.written > self.applied || entry.is_in_round)
    }

    /// Whether this round has changed a key, or an earlier one has written it and the store lacks that.
    pub(crate) fn has_unapplied_change(&self, key: &Bytes) -> bool {
        let entry = self.entries.get(key);
        entry.is_some_and(|entry| entry.written > self.applied || entry.is_changed_in_round)
    }

    /// The most rounds, including this one, that may have written a key without the store having that yet.
    pub(crate) fn unapplied_writes(&self, key: &Bytes) -> usize {
        if self.is_unapplied(key) {
            self.unapplied.len() + 1
        } else {
            0
        }
    }

    /// The size of what the current round changes, in bytes.
    pub(crate) fn effects_bytes(&self) -> usize {
        self.effects_bytes
    }

    /// How many records the current round has read.
    pub(crate) fn records_read(&self) -> usize {
        self.records_read
    }

    /// Counts records that the current round read without loading an object.
    pub(crate) fn count_read(&mut self, records: usize) {
        self.records_read += records;
    }

    /// The object of a key, with what a command needs of it. If that takes long to read, the command is deferred.
    pub(crate) fn object(
        &mut self,
        key: &Bytes,
        mut scope: LoadScope,
        source: &Source<'_>,
    ) -> Result<&mut Object> {
        self.jobs.check_unlocked(|locked| locked == key)?;
        if !self.prepare(key, scope, source.sizes.large, source)? {
            if scope.at_ends
                && self
                    .entries
                    .newest()
                    .is_some_and(|entry| entry.changed_statement == self.statement)
            {
                // The transaction will be undone. That changes the ends of the key, so loading only the ends might never suffice.
                scope = LoadScope::ALL;
            }
            let used = self
                .entries
                .newest_first()
                .take_while(|(_, entry)| entry.statement == self.statement);
            let load = self
                .jobs
                .add_load(key, scope, used.map(|(key, _)| key.clone()));
            self.reloads.on_load(key);
            return Err(Error::Deferred(Awaited::Job(load)));
        }
        // `prepare` has made the entry the newest.
        let entry = self.entries.newest_mut().ok_or(NOT_IN_MEMORY)?;
        Ok(&mut entry.object)
    }

    /// Loads a large string from its summary, as an empty one. The caller must overwrite it at once.
    pub(crate) fn load_emptied(&mut self, key: &Bytes, source: &Source<'_>) -> Result<()> {
        self.jobs.check_unlocked(|locked| locked == key)?;
        if self.contains(key) {
            return Ok(());
        }

        let loaded = source.store.with_emptied_value(key, |store| {
            self.prepare(
                key,
                LoadScope::TYPE,
                source.sizes.large,
                &Source { store, ..*source },
            )
        })?;
        if !matches!(loaded, None | Some(Ok(true))) {
            self.forget(key);
        }
        loaded.transpose().map(drop)
    }

    /// Finds or creates the entry of a key, and reads up to `limit` records. Returns whether the object now satisfies `scope`.
    fn prepare(
        &mut self,
        key: &Bytes,
        scope: LoadScope,
        limit: usize,
        source: &Source<'_>,
    ) -> Result<bool> {
        if !self.entries.touch(key) {
            let mut entry = Entry::default();
            if source.store.may_have(key)? {
                entry.object = Object::unread();
            }
            self.entries.push(key, entry);
        }

        let entry = self.entries.newest_mut().ok_or(NOT_IN_MEMORY)?;
        (entry.used, entry.statement) = (self.number, self.statement);
        entry.spared = 0;
        let is_stored = entry.written <= self.applied && !entry.is_in_round;
        if is_stored {
            entry
                .object
                .reset_if_many_expired(source.time.now, source.sizes.large);
        }
        entry.object.expire_fields(source.time.now);
        if is_stored {
            entry.object.on_stored();
        }
        if let Some(had) = entry.undone.take() {
            let mut budget = usize::MAX;
            entry.object.prepare(key, had, &mut budget, source)?;
            let reloaded = usize::MAX - budget;
            self.records_read += reloaded;
            if reloaded > source.sizes.large {
                self.reloading_statement = self.statement;
            }
        }
        let mut budget = limit;
        let is_ready = entry.object.prepare(key, scope, &mut budget, source);
        self.records_read += limit - budget;
        self.memory.count(key, entry);
        is_ready
    }

    /// Deletes or evicts a key without loading it.
    pub(crate) fn end(&mut self, key: &Bytes, end: End) {
        if !self.entries.touch(key) {
            let unread = Entry {
                object: Object::unread(),
                ..Entry::default()
            };
            self.entries.push(key, unread);
        }

        let Some(Entry { object, .. }) = self.entries.newest_mut() else {
            return;
        };
        object.remove_unread(end);
        if self.watches.is_absent(key) {
            // The key had only dead records, so reset the flag: `WATCH` must see no change.
            object.has_changed();
        }
    }

    /// The object of a key that the current command has changed.
    pub(crate) fn changed_object(&mut self, key: &Bytes) -> Option<&mut Object> {
        self.entries.get_mut(key).map(|entry| &mut entry.object)
    }

    /// Ends a command that may have changed an object.
    pub(crate) fn end_command(&mut self, key: &Bytes) {
        let Some(entry) = self.entries.get_mut(key) else {
            return;
        };
        entry.changed_statement = self.statement;
        if entry.object.has_changed() {
            entry.is_changed_in_round = true;
            self.watches.on_changed(key);
        }
        self.memory.count(key, entry);
        let bytes = entry.object.effects_bytes() + key.len();
        self.effects_bytes += bytes;
        self.effects_bytes -= std::mem::replace(&mut entry.effects_bytes, bytes);
        if !std::mem::replace(&mut entry.is_in_round, true) {
            self.changed.push(key.clone());
        }
    }

    /// Ends a round. `written` holds the keys that it swept. Visits each object that may have changed, with its update if it has one.
    pub(crate) fn end_round(
        &mut self,
        mut written: Vec<Bytes>,
        life: Life,
        leaves_expired: bool,
        slice: usize,
        mut visit: impl FnMut(&Bytes, Option<&Object>, Option<(KeyUpdate, Life)>),
    ) {
        if let Some((key, remove)) = self.jobs.removal_slice(slice) {
            if let Some(entry) = self.entries.get_mut(&key) {
                entry.written = self.number;
            }
            let elements = KeyChange {
                remove,
                ..KeyChange::default()
            };
            let update = KeyUpdate {
                time: self.time,
                keep: Keep::All,
                ttl: Ttl::Untouched,
                elements,
                trimmed: Vec::new(),
                intent: Intent::default(),
            };
            let birth = Some(Timestamp::ZERO);
            visit(&key, None, Some((update, Life { birth, ..life })));
            written.push(key);
        }
        for key in std::mem::take(&mut self.changed) {
            let Some(entry) = self.entries.get_mut(&key) else {
                continue;
            };
            (entry.is_in_round, entry.effects_bytes) = (false, 0);
            entry.is_changed_in_round = false;
            let mut update = entry.object.take_update(self.time, life, leaves_expired);
            self.memory.count(&key, entry);
            if entry.object.value().is_some() {
                self.flushes.on_written(&key);
            }
            if let Some((update, _)) = &mut update {
                self.jobs.on_written(&key, &mut update.elements);
                entry.written = self.number;
                written.push(key.clone());
            }
            visit(&key, Some(&entry.object), update);
        }
        if !written.is_empty() {
            self.unapplied.insert(self.number, written);
        }
        self.effects_bytes = 0;
        self.jobs.end_round();
        self.flushes.commit();
        self.watches.commit(self.share);
    }

    /// Undoes what the current round has changed: it will be read from the store again. Returns false if that must wait until the store
    /// has the changes of earlier rounds.
    pub(crate) fn undo_round(&mut self) -> bool {
        let mut is_stored = true;
        for key in std::mem::take(&mut self.changed) {
            let Some(entry) = self.entries.get_mut(&key) else {
                continue;
            };
            (entry.is_in_round, entry.effects_bytes) = (false, 0);
            entry.is_changed_in_round = false;
            if let Some(had) = entry.object.undo(self.jobs.undo(&key)) {
                entry.undone.get_or_insert(had);
                is_stored &= entry.written <= self.applied;
            }
            self.memory.count(&key, entry);
        }
        self.effects_bytes = 0;
        self.flushes.undo();
        self.watches.undo();
        is_stored
    }

    /// Forgets an object of which the store has all changes.
    pub(crate) fn forget(&mut self, key: &Bytes) {
        if let Some(entry) = self.entries.remove(key) {
            self.memory.remove(entry);
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.memory.bytes
    }

    /// The last round that used the least recently used object.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.entries.oldest().map(|(_, entry)| entry.used)
    }

    /// Drops the least recently used objects to free `bytes`. Returns how many bytes it could not free.
    ///
    /// A large sorted set or stream may first keep its ends, and these stay for longer than other objects.
    pub(crate) fn evict(&mut self, mut bytes: usize, sizes: Sizes) -> usize {
        let pinned = self.jobs.pinned();
        let is_large = |entry: &Entry| entry.object.loaded_elements() > sizes.large;

        for _ in 0..self.entries.len() {
            let Some((oldest, entry)) = self.entries.oldest() else {
                break;
            };
            let may_go =
                |key: &Bytes, entry: &Entry| entry.written <= self.applied && !pinned.contains(key);

            let mut key = oldest.clone();
            if !may_go(&key, entry) {
                self.entries.touch(&key);
                continue;
            }

            if is_large(entry) {
                let is_candidate = |key: &Bytes| {
                    let entry = self.entries.get(key);
                    entry.is_some_and(|it| is_large(it) && may_go(key, it))
                };
                key = self.reloads.substitute(key, is_candidate);
                self.reloads.on_evicted(&key);
            }

            let before = self.memory.bytes;
            if let Some(entry) = self.entries.get_mut(&key)
                && (entry.object.shrink_to_ends(sizes.ends())
                    || entry.spared < entry.object.chances())
            {
                entry.spared += 1;
                self.memory.count(&key, entry);
                self.entries.touch(&key);
            } else if let Some(entry) = self.entries.remove(&key) {
                self.memory.remove(entry);
            }

            bytes = bytes.saturating_sub(before.saturating_sub(self.memory.bytes));
            if bytes == 0 {
                break;
            }
        }
        bytes
    }

    /// How many large keys were loaded again after their eviction, since the last call.
    pub(crate) fn take_reloads(&mut self) -> u64 {
        self.reloads.take_count()
    }

    pub(crate) fn take_discarded(&mut self) -> Garbage {
        std::mem::take(&mut self.memory.discarded)
    }
}
