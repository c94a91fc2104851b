//! What commands read and change: the databases of a partition, while a round is evaluated.

mod all_keys;
mod arrivals;
mod blind;
mod capacity;
mod dependent;
mod fields;
pub(crate) mod flushes;
pub(crate) mod groups;
mod limits;
mod notifications;
mod removals;
mod reveals;
mod sweep;
mod watch_checks;
pub(crate) mod watches;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use sterna_core::evaluation::{
    Access, CommandBatch, EvalRound, Evaluation, RegionRank, Reply, Wanted,
};
use sterna_core::state::{
    Bucket, Claim, ExpireIf, KeyType, KeyUpdate, LARGE_VALUE_BYTES, Life, Patch, Unmerged,
};
use sterna_core::{
    Eviction, Feature, PartitionId, RegionId, Time, Timestamp, Wall, Write, WriteOp,
};

use crate::cache::ObjectCache;
use crate::databases::stored_key;
use crate::error::{Error, Result};
use crate::object::{LoadScope, Middle, Object, Source};
use crate::scripts::Scripts;
use crate::tasks::TaskResults;
use crate::types::list::InsertId;
use crate::types::sorted_set::SortedSet;
use crate::types::text::Text;
use crate::types::value::{Kind, Value};

pub(crate) use all_keys::Databases;
use blind::Blindness;
use capacity::Capacity;
use fields::SweptFields;
pub(crate) use notifications::{Class, Classes, Notifier};
use notifications::{Notifications, WrittenKey};
pub(crate) use watch_checks::WatchVerdict;

/// Whether a blocking command may block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Waiting {
    Possible,
    /// The command's timeout has passed.
    Over,
    /// The command is in a transaction or a script.
    Never,
}

/// The databases of a partition during one round, and the context of the current command.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Db<'a> {
    partition: PartitionId,
    source: Source<'a>,
    cache: &'a mut ObjectCache,
    pub(crate) scripts: &'a mut Scripts,
    /// The time of the round, in milliseconds since 1970.
    pub(crate) now: u64,
    /// See [`EvalRound::earliest_expiry`].
    earliest_expiry: Wall,
    cluster_version: u16,
    /// See [`EvalRound::unmerged`].
    unmerged: Option<&'a Unmerged>,
    /// See [`Evaluation::wanted`].
    wanted: Vec<Bucket>,
    /// The fields of [`Life`] that are the same for all keys.
    life: Life,
    pub(crate) region: RegionId,
    rank: RegionRank,
    pub(crate) author: InsertId,
    pub(crate) rng: fastrand::Rng,
    pub(crate) is_space_low: bool,
    pub(crate) key_bytes_max: usize,
    pub(crate) value_bytes_max: usize,
    pub(crate) effects_bytes_max: usize,
    /// By how many bytes the removals of the current statement may exceed `effects_bytes_max`.
    extra_bytes: usize,
    /// Keys that the current command may have changed, as they are stored.
    touched: Vec<Bytes>,
    /// The long strings that this round has edited, by their stored keys, as they were before it.
    edited: BTreeMap<Bytes, Bytes>,
    /// The deletions of expired keys.
    swept: Vec<Write>,
    swept_fields: SweptFields,
    /// The databases of a cache that were flushed. `None` stands for all.
    flushed: Vec<Option<u8>>,
    /// How often a command may have changed or published something.
    changes: usize,
    published: Vec<(Bytes, Bytes)>,
    shard_published: Vec<(Bytes, Bytes)>,
    claimed: Vec<Claim>,
    published_bytes: usize,
    notifications: Notifications,
    capacity: Capacity,
    blindness: Blindness,
    database: u8,
    /// When the current statement first called [`Db::check_time`]. Most never do, and need not read the clock.
    timed_since: Option<Time>,
    /// The slots of the keys that the current command may use, if the keyspace has several partitions.
    pub(crate) slots: Option<Range<u16>>,
    /// What the current command batch may do.
    pub(crate) access: Access,
    /// The RESP version of the current client.
    pub(crate) protocol: u8,
    pub(crate) waiting: Waiting,
    /// Whether the current command may make keys larger.
    pub(crate) needs_space: bool,
    /// Whether the current command's reads count as uses for eviction.
    pub(crate) updates_lru: bool,
    /// The name of the current command as the client spelled it.
    pub(crate) called_as: Bytes,
}

impl<'a> Db<'a> {
    pub(crate) fn new(
        partition: PartitionId,
        round: &'a EvalRound,
        cache: &'a mut ObjectCache,
        scripts: &'a mut Scripts,
        source: Source<'a>,
    ) -> Self {
        let author = InsertId::new(round, cache.number);
        Self {
            partition,
            source,
            cache,
            scripts,
            now: round.time.now.0 / 1000,
            earliest_expiry: round.earliest_expiry,
            cluster_version: round.cluster_version,
            unmerged: round.unmerged.as_ref(),
            wanted: Vec::new(),
            life: Life {
                is_cache: round.cache.eviction != Eviction::Never,
                is_single_region: round.is_single_region,
                ..Life::default()
            },
            region: round.region,
            rank: round.rank,
            author,
            rng: fastrand::Rng::with_seed(round.time.now.0),
            is_space_low: round.is_space_low,
            key_bytes_max: round.key_bytes_max,
            value_bytes_max: round.value_bytes_max,
            effects_bytes_max: round.effects_bytes_max,
            extra_bytes: 0,
            touched: Vec::new(),
            edited: BTreeMap::new(),
            swept: Vec::new(),
            swept_fields: SweptFields::default(),
            flushed: Vec::new(),
            changes: 0,
            published_bytes: 0,
            published: Vec::new(),
            shard_published: Vec::new(),
            claimed: Vec::new(),
            notifications: Notifications::default(),
            capacity: Capacity::new(&round.cache, round.time.now.0 / 1000),
            blindness: Blindness::new(round),
            database: 0,
            timed_since: None,
            slots: partition.slots(),
            access: Access::default(),
            protocol: 2,
            waiting: Waiting::Never,
            needs_space: false,
            updates_lru: true,
            called_as: Bytes::new(),
        }
    }

    /// Begins a command batch.
    pub(crate) fn begin(&mut self, batch: &CommandBatch) {
        self.scripts.begin_batch();
        self.access = batch.access.clone();
        self.protocol = batch.protocol;
        self.waiting = if batch.may_wait {
            Waiting::Possible
        } else {
            Waiting::Over
        };
    }

    /// Begins a command, a transaction or a request.
    pub(crate) fn begin_statement(&mut self) {
        self.timed_since = None;
        self.extra_bytes = 0;
        self.check_write_budget();
        self.blindness.begin_statement();
        self.cache.begin_statement();
    }

    pub(crate) fn has_statement_used_keys(&self) -> bool {
        self.cache.has_statement_used_keys()
    }

    /// Begins a request that does not come from a Redis client.
    pub(crate) fn begin_request(&mut self) {
        (self.access, self.waiting, self.database) = (Access::default(), Waiting::Never, 0);
    }

    pub(crate) fn supports(&self, feature: Feature) -> bool {
        feature.is_in(self.cluster_version)
    }

    pub(crate) fn select(&mut self, database: u8) {
        self.database = database;
    }

    pub(crate) fn database(&self) -> u8 {
        self.database
    }

    /// The size of what this round changes, in bytes.
    pub(crate) fn effects_bytes(&self) -> usize {
        self.cache.effects_bytes() + self.published_bytes
    }

    /// Whether this round changes as much as a pipeline may at once.
    pub(crate) fn is_pipeline_full(&self) -> bool {
        self.effects_bytes() > self.source.sizes.pipeline_bytes
    }

    /// How many records this round has read.
    pub(crate) fn records_read(&self) -> usize {
        self.cache.records_read()
    }

    /// A counter that grows whenever a command may have changed or published something.
    pub(crate) fn changes(&self) -> usize {
        self.changes
    }

    /// Whether a command has left elements to be removed by a job. Its reply must wait for that.
    pub(crate) fn has_pending_removals(&self) -> bool {
        self.cache.jobs.has_new_removals()
    }

    /// A key as it is stored.
    fn stored(&self, key: &Bytes) -> Bytes {
        stored_key(self.database, key)
    }

    fn object(&mut self, key: &Bytes, scope: LoadScope) -> Result<&mut Object> {
        self.check_key(key)?;
        let stored = self.stored(key);
        let object = self.cache.object(&stored, scope, &self.source)?;
        if self.updates_lru && object.value().is_some() {
            self.capacity.on_used(&stored);
        }
        Ok(object)
    }

    /// The object of a key that the current command changes.
    fn object_mut(&mut self, key: &Bytes, scope: LoadScope) -> Result<&mut Object> {
        self.check_key(key)?;
        let stored = self.stored(key);
        let object = self.cache.object(&stored, scope, &self.source)?;
        if self.needs_space || object.value().is_some() {
            self.capacity.on_used(&stored);
        }
        self.touched.push(stored);
        self.changes += 1;
        Ok(object)
    }

    /// Records that the current command changes a stored key.
    fn touch(&mut self, stored: Bytes) {
        self.touched.push(stored);
        self.changes += 1;
    }

    /// What to load to access `names` members or fields. For very many, that is the whole key.
    fn need_for<K: Kind>(&self, names: usize) -> LoadScope {
        let are_few = names <= self.source.sizes.large;
        LoadScope {
            elements: if are_few { names } else { usize::MAX },
            of: Some(K::TYPE),
            ..LoadScope::TYPE
        }
    }

    /// What to load to push to a list or stream, or to pop `taken` elements from one end.
    fn need_at_ends<K: Kind>(&self, taken: usize) -> LoadScope {
        LoadScope {
            at_ends: taken <= self.source.sizes.large,
            ..self.need_for::<K>(taken)
        }
    }

    /// The number of elements in a key of this type.
    pub(crate) fn len<K: Kind>(&mut self, key: &Bytes) -> Result<usize> {
        let scope = LoadScope {
            length: true,
            ..self.need_for::<K>(0)
        };
        let object = self.object(key, scope)?;
        of_type::<K>(object)?;
        Ok(object.value().map_or(0, Value::len) + object.unread_elements())
    }

    /// Like [`Db::read`], but a list or stream may lack its middle. It has more than `depth` elements at each end.
    pub(crate) fn read_ends<K: Kind>(&mut self, key: &Bytes, depth: usize) -> Result<Option<&K>> {
        of_type(self.object(key, self.need_at_ends::<K>(depth))?)
    }

    /// The depth for [`Db::read_ends`]: a small one if `suffice` accepts it, and otherwise the whole key.
    pub(crate) fn depth<K: Kind>(
        &mut self,
        key: &Bytes,
        suffice: impl Fn(&K, usize) -> bool,
    ) -> Result<usize> {
        let few = self.source.sizes.ends();
        let object = self.object(key, self.need_at_ends::<K>(few))?;
        let is_shallow =
            object.is_partial() && of_type(object)?.is_some_and(|ends| suffice(ends, few));
        Ok(if is_shallow { few } else { usize::MAX })
    }

    /// Like [`Db::write`], but only for pushing to a list or stream, or for popping `taken` elements from one end.
    pub(crate) fn write_ends<K: Kind>(&mut self, key: &Bytes, taken: usize) -> Result<&mut K> {
        self.write_with(key, self.need_at_ends::<K>(taken), [])
    }

    /// The type of a key, if it exists.
    pub(crate) fn key_type(&mut self, key: &Bytes) -> Result<Option<KeyType>> {
        Ok(self
            .object(key, LoadScope::TYPE)?
            .value()
            .map(Value::key_type))
    }

    pub(crate) fn exists(&mut self, key: &Bytes) -> Result<bool> {
        Ok(self.key_type(key)?.is_some())
    }

    /// The whole value of a key, whatever its type.
    pub(crate) fn value(&mut self, key: &Bytes) -> Result<Option<&Value>> {
        self.sample(key, usize::MAX)
    }

    /// Like [`Db::value`], but a value with more than `elements` elements may be incomplete.
    pub(crate) fn sample(&mut self, key: &Bytes, elements: usize) -> Result<Option<&Value>> {
        let scope = LoadScope {
            elements,
            ..LoadScope::TYPE
        };
        Ok(self.object(key, scope)?.value())
    }

    /// The number of elements in a key of this type. `None` if it is large and not in memory.
    pub(crate) fn len_if_known<K: Kind>(&mut self, key: &Bytes) -> Result<Option<usize>> {
        let object = self.object(key, self.need_for::<K>(self.source.sizes.large / 2))?;
        of_type::<K>(object)?;
        Ok((!object.is_partial()).then(|| object.value().map_or(0, Value::len)))
    }

    /// The whole value of a key, if it exists. Fails if it has another type.
    pub(crate) fn read<K: Kind>(&mut self, key: &Bytes) -> Result<Option<&K>> {
        of_type(self.object(key, self.need_for::<K>(usize::MAX))?)
    }

    /// Like [`Db::read`], but a sorted set may lack its middle if `suffice` accepts that.
    pub(crate) fn read_score_ends(
        &mut self,
        key: &Bytes,
        suffice: impl FnOnce(&SortedSet, &Middle) -> bool,
    ) -> Result<Option<&SortedSet>> {
        let ends = self.object(key, self.need_for::<SortedSet>(0))?.ends();
        let are_enough = ends.is_some_and(|(set, middle)| suffice(set, middle));

        let elements = if are_enough { 0 } else { usize::MAX };
        of_type(self.object(key, self.need_for::<SortedSet>(elements))?)
    }

    /// Like [`Db::read`], but only these members or fields are sure to be loaded.
    pub(crate) fn read_named<'n, K: Kind>(
        &mut self,
        key: &Bytes,
        names: impl IntoIterator<Item = &'n Bytes, IntoIter: Clone>,
    ) -> Result<Option<&K>> {
        let (names, store) = (names.into_iter(), self.source.store);
        let object = self.object(key, self.need_for::<K>(names.clone().count()))?;
        of_type::<K>(object)?;
        for name in names {
            object.read_named(name, false, store)?;
        }
        of_type(object)
    }

    /// The whole value of a key, for writing. Creates a missing key, which disappears again if it stays empty.
    pub(crate) fn write<K: Kind>(&mut self, key: &Bytes) -> Result<&mut K> {
        self.write_with(key, self.need_for::<K>(usize::MAX), [])
    }

    /// Like [`Db::write`], to change only these members or fields.
    pub(crate) fn write_named<'n, K: Kind>(
        &mut self,
        key: &Bytes,
        names: impl IntoIterator<Item = &'n Bytes, IntoIter: Clone>,
    ) -> Result<&mut K> {
        let names = names.into_iter();
        self.write_with(key, self.need_for::<K>(names.clone().count()), names)
    }

    fn write_with<'n, K: Kind>(
        &mut self,
        key: &Bytes,
        scope: LoadScope,
        names: impl IntoIterator<Item = &'n Bytes>,
    ) -> Result<&mut K> {
        let (needs_space, store) = (self.needs_space, self.source.store);
        self.on_created_if_absent(key, scope)?;
        let object = self.object_mut(key, scope)?;
        of_type::<K>(object)?;
        if needs_space && !object.may_grow() {
            return Err(Error::refused(
                "ERR the key takes more than 512 MiB of memory: divide it among several keys",
            ));
        }
        for name in names {
            object.read_named(name, true, store)?;
        }
        K::of_mut(object.value_or(K::TYPE)).ok_or(Error::WRONG_TYPE)
    }

    /// Like [`Db::write`], for a key that exists.
    pub(crate) fn edit<K: Kind>(&mut self, key: &Bytes) -> Result<Option<&mut K>> {
        if !self.exists(key)? {
            return Ok(None);
        }
        self.write(key).map(Some)
    }

    /// Like [`Db::write_named`], for a key that exists.
    pub(crate) fn edit_named<K: Kind>(
        &mut self,
        key: &Bytes,
        names: &[Bytes],
    ) -> Result<Option<&mut K>> {
        if !self.exists(key)? {
            return Ok(None);
        }
        self.write_named(key, names).map(Some)
    }

    /// The member or field of a key that has this alias.
    pub(crate) fn long_name(&mut self, key: &Bytes, alias: &Bytes) -> Result<Option<Bytes>> {
        Ok(self.object(key, LoadScope::ALL)?.long_name(alias))
    }

    /// A copy of the value of a key, for [`Db::replace`].
    pub(crate) fn copy(&mut self, key: &Bytes) -> Result<Option<Value>> {
        let author = self.author;
        let value = self.value(key)?;
        Self::check_elements(value.map_or(0, Value::len))?;
        Ok(value.map(|value| value.copy(author)))
    }

    /// Replaces the value of a key, whatever its type, with one built in this round. Clears the TTL.
    pub(crate) fn replace(&mut self, key: &Bytes, value: Value) -> Result<()> {
        self.check_effects(value.written())?;
        self.object_mut(key, LoadScope::TYPE)?.replace(value);
        self.note_deleted(key);
        self.on_created(key);
        Ok(())
    }

    /// Stores the result of a command such as `SUNIONSTORE`, and replies with its length. An empty result deletes the key.
    pub(crate) fn store(
        &mut self,
        key: &Bytes,
        value: Value,
        event: &'static str,
    ) -> Result<Reply> {
        let (class, len) = (Class::of(value.key_type()), value.len());
        if len == 0 {
            self.delete(key)?;
        } else {
            self.replace(key, value)?;
        }
        Ok(self.emit_counted(class, event, key, len))
    }

    /// Writes a string, whatever type the key had.
    pub(crate) fn set_text(&mut self, key: &Bytes, text: Bytes, keeps_expiry: bool) -> Result<()> {
        self.check_length(text.len())?;
        if text.len() >= LARGE_VALUE_BYTES && !keeps_expiry {
            // Nothing may fail after the load, or the cache would keep an empty string.
            self.check_key(key)?;
            self.cache.load_emptied(&self.stored(key), &self.source)?;
        }

        if text.len() >= Patch::STRING_BYTES_MIN && keeps_expiry {
            self.note_edit(key)?;
        }

        let object = self.object_mut(key, LoadScope::TYPE)?;
        let expires = object.expires().filter(|_| keeps_expiry);
        let is_created = !keeps_expiry || object.value().is_none();
        let value = object.value_or(KeyType::String);
        if let Some(string) = Text::of_mut(value) {
            string.set(text);
        }
        object.set_expires(expires);
        if !keeps_expiry {
            object.note_set();
        }
        if is_created {
            self.on_created(key);
        }
        Ok(())
    }

    /// Keeps the stored text of a string that is about to change, so that the log needs only a [`Patch`].
    fn note_edit(&mut self, key: &Bytes) -> Result<()> {
        if !self.supports(Feature::Patches) {
            return Ok(());
        }

        let value = self.object(key, LoadScope::TYPE)?.value();
        if let Some(stored) = value.and_then(Text::of).and_then(Text::stored).cloned() {
            self.edited.insert(self.stored(key), stored);
        }
        Ok(())
    }

    /// Removes all elements of a key at once. Unlike [`Db::delete`], that spares what other regions write meanwhile.
    pub(crate) fn remove_all(&mut self, key: &Bytes) -> Result<()> {
        self.object_mut(key, LoadScope::TYPE)?.remove_all();
        Ok(())
    }

    /// Deletes a key, also if only other regions have it yet. Returns whether it existed here.
    pub(crate) fn delete(&mut self, key: &Bytes) -> Result<bool> {
        self.note_deleted(key);
        Ok(self.object_mut(key, LoadScope::TYPE)?.delete())
    }

    /// When a key expires, in milliseconds since 1970.
    pub(crate) fn expires(&mut self, key: &Bytes) -> Result<Option<u64>> {
        Ok(self.object(key, LoadScope::TYPE)?.expires())
    }

    /// Sets when an existing key expires. If that has passed, the key is deleted.
    pub(crate) fn set_expires(&mut self, key: &Bytes, expires: Option<u64>) -> Result<()> {
        self.set_expires_if(key, expires, ExpireIf::Always)
    }

    /// Like [`Db::set_expires`], by a command whose condition holds here.
    pub(crate) fn set_expires_if(
        &mut self,
        key: &Bytes,
        expires: Option<u64>,
        condition: ExpireIf,
    ) -> Result<()> {
        let now = self.now;
        let object = self.object_mut(key, LoadScope::TYPE)?;
        if expires.is_some_and(|expires| expires <= now) {
            object.delete();
        } else {
            object.set_expires_if(expires, condition);
        }
        Ok(())
    }

    /// Sends a message to the subscribers of a channel, if the round is committed.
    pub(crate) fn publish(&mut self, channel: Bytes, message: Bytes) {
        self.published_bytes += channel.len() + message.len();
        self.changes += 1;
        self.published.push((channel, message));
    }

    /// Like [`Db::publish`], for a shard channel.
    pub(crate) fn publish_to_shard(&mut self, channel: Bytes, message: Bytes) {
        self.published_bytes += channel.len() + message.len();
        self.changes += 1;
        self.shard_published.push((channel, message));
    }

    /// Blocks the command on these keys. In a transaction or script, replies with `instead`.
    pub(crate) fn wait(&self, keys: &[Bytes], wanted: Wanted, instead: Reply) -> Result<Reply> {
        match self.waiting {
            Waiting::Possible => {
                let keys = keys.iter().map(|key| self.stored(key));
                Err(Error::Wait(keys.collect(), wanted))
            }
            Waiting::Over => Ok(Reply::NullArray),
            Waiting::Never => Ok(instead),
        }
    }

    /// Ends a command: notes what it has changed.
    pub(crate) fn end_command(&mut self) {
        self.expire_created();
        for key in self.touched.drain(..) {
            self.cache.end_command(&key);
        }
    }

    /// Undoes what the round has changed. Returns false if it cannot begin again before the store has the changes of earlier rounds.
    pub(crate) fn undo(mut self) -> bool {
        self.end_command();
        self.forget_changed();
        self.cache.undo_round()
    }

    /// Nobody is warned about caches, and some claims of each round are enough for a warning.
    fn notes_claims(&self) -> bool {
        const CLAIMS_MAX: usize = 256;

        !self.life.is_single_region && !self.life.is_cache && self.claimed.len() < CLAIMS_MAX
    }

    /// Notes a [`Claim::created`].
    pub(crate) fn claim_created(&mut self, key: &Bytes, name: &[u8]) {
        if self.notes_claims() {
            self.claimed.push(Claim::created(&self.stored(key), name));
        }
    }

    /// Notes a [`Claim::taken`].
    pub(crate) fn claim_taken(&mut self, key: &Bytes) {
        if self.notes_claims() {
            self.claimed.push(Claim::taken(&self.stored(key)));
        }
    }

    /// Ends the round.
    pub(crate) fn finish(mut self, tasks: TaskResults) -> Evaluation {
        let cache = self.take_cache_report();
        let mut writes = std::mem::take(&mut self.swept);
        let swept = writes.iter().map(|write| write.key.clone()).collect();
        writes.extend(self.take_swept_fields());
        // Flushes must precede the keys that were created after them.
        let flushes = self.flushed.drain(..).map(|database| Write {
            after: Timestamp::at(self.source.time.now),
            ..Write::new(Bytes::new(), WriteOp::Flush(database))
        });
        writes.extend(flushes);
        let (mut ready, mut written, notifies) = (Vec::new(), Vec::new(), self.notifies());
        let (life, slice) = (self.life, self.source.sizes.slice);
        let edited = std::mem::take(&mut self.edited);
        let visit = |key: &Bytes, object: Option<&Object>, update: Option<(KeyUpdate, Life)>| {
            let ready_count = object
                .zip(update.as_ref())
                .and_then(|(object, (update, _))| object.ready_count(update));
            ready.extend(ready_count.map(|count| (key.clone(), count)));
            if notifies
                && update.is_some()
                && let Some(object) = object
            {
                written.push(WrittenKey {
                    key: key.clone(),
                    exists: object.value().is_some(),
                    expires: object.expires(),
                });
            }
            writes.extend(update.map(|(update, life)| match edited.get(key) {
                Some(stored) => Write::edit(key.clone(), update, life, stored),
                None => Write::update(key.clone(), update, life),
            }));
        };
        let leaves_expired = Feature::LateRenewals.is_in(self.cluster_version)
            && !life.is_single_region
            && !life.is_cache;
        self.cache
            .end_round(swept, life, leaves_expired, slice, visit);
        self.end_notifications(written);
        Evaluation {
            results: tasks.results,
            unchanged: tasks.unchanged,
            writes,
            ready,
            published: self.published,
            shard_published: self.shard_published,
            claimed: self.claimed,
            wanted: self.wanted,
            jobs: self.cache.jobs.unfinished(),
            cache,
        }
    }
}

/// The value of an object, if the key exists. Fails if it has another type.
fn of_type<K: Kind>(object: &Object) -> Result<Option<&K>> {
    let value = object.value().map(|it| K::of(it).ok_or(Error::WRONG_TYPE));
    value.transpose()
}
