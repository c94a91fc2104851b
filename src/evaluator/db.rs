//! What commands read and change: the databases of a partition, while a batch is evaluated.

use std::collections::BTreeSet;

use bytes::{BufMut as _, Bytes, BytesMut};
use sterna_core::evaluation::{Access, Batch, Evaluated, Evaluation, Program};
use sterna_core::state::{
    Keep, KeyName, KeyTime, KeyType, KeyUpdate, KeyView, Sweepable, Ttl, expired_keys, key_names,
};
use sterna_core::{Feature, KeyChange, PartitionId, Read, RegionId, Token, Write};

use crate::cache::Cache;
use crate::commands::Effect;
use crate::error::{Error, Result};
use crate::list::Author;
use crate::object::Object;
use crate::reply::Reply;
use crate::scripts::Scripts;
use crate::value::{Kind, Text, Value};

/// Keys in databases other than 0 begin with this and the number of the database.
pub(crate) const DATABASE_MARK: &[u8] = b"\0db";
/// The number of databases.
pub(crate) const DATABASES: u8 = 16;
/// The most expired keys that one batch deletes.
const SWEEP_MAX: usize = 1_000;
/// After it has read so many expired parts, a batch deletes no further keys.
const SWEEP_PARTS_FULL: usize = 50_000;

/// Which databases a command means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Databases {
    Current,
    All,
}

/// Whether a command that finds nothing to take may wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Waiting {
    Possible,
    /// Its timeout has passed.
    Over,
    /// It is in a transaction or a script.
    Never,
}

/// See the module.
pub(crate) struct Db<'a> {
    partition: PartitionId,
    store: &'a dyn Read,
    cache: &'a mut Cache,
    pub(crate) scripts: &'a mut Scripts,
    /// The time of the batch, in milliseconds since 1970.
    pub(crate) now: u64,
    time: KeyTime,
    level: u16,
    pub(crate) region: RegionId,
    pub(crate) author: Author,
    pub(crate) rng: fastrand::Rng,
    pub(crate) is_space_low: bool,
    pub(crate) key_bytes_max: usize,
    pub(crate) value_bytes_max: usize,
    /// Keys that the current command may have changed, as they are stored.
    touched: Vec<Bytes>,
    /// The deletions of expired keys.
    swept: Vec<Write>,
    effects_bytes: usize,
    published: Vec<(Bytes, Bytes)>,
    database: u8,
    /// What the current program may do.
    pub(crate) access: Access,
    /// The version of the protocol that its client reads.
    pub(crate) protocol: u8,
    pub(crate) waiting: Waiting,
    /// What the current command may do.
    pub(crate) effect: Effect,
}

impl<'a> Db<'a> {
    pub(crate) fn new(
        partition: PartitionId,
        (number, batch): (u64, &Batch),
        (cache, scripts): (&'a mut Cache, &'a mut Scripts),
        store: &'a dyn Read,
    ) -> Self {
        Self {
            partition,
            store,
            cache,
            scripts,
            now: batch.time.now.0 / 1000,
            time: batch.time,
            level: batch.level,
            region: batch.region,
            author: Author::new(batch.region, batch.time.now, number),
            rng: fastrand::Rng::with_seed(batch.time.now.0),
            is_space_low: batch.is_space_low,
            key_bytes_max: batch.key_bytes_max,
            value_bytes_max: batch.value_bytes_max,
            touched: Vec::new(),
            swept: Vec::new(),
            effects_bytes: 0,
            published: Vec::new(),
            database: 0,
            access: Access::default(),
            protocol: 2,
            waiting: Waiting::Never,
            effect: Effect::None,
        }
    }

    /// Begins a program.
    pub(crate) fn begin(&mut self, program: &Program) {
        self.scripts.begin_program();
        self.access = program.access.clone();
        self.protocol = program.protocol;
        self.waiting = if program.may_wait {
            Waiting::Possible
        } else {
            Waiting::Over
        };
    }

    /// Chooses a database.
    pub(crate) fn select(&mut self, database: u8) {
        self.database = database;
    }

    /// The number of the current database.
    pub(crate) fn database(&self) -> u8 {
        self.database
    }

    /// The size of what this batch changes, in bytes.
    pub(crate) fn effects_bytes(&self) -> usize {
        self.effects_bytes
    }

    /// Counts bytes that the batch changes.
    pub(crate) fn count_effects(&mut self, bytes: usize) {
        self.effects_bytes += bytes;
    }

    /// A key as it is stored.
    fn stored(&self, key: &Bytes) -> Bytes {
        if self.database == 0 && !key.starts_with(DATABASE_MARK) {
            return key.clone();
        }
        let mut stored = BytesMut::with_capacity(DATABASE_MARK.len() + 1 + key.len());
        stored.put_slice(DATABASE_MARK);
        stored.put_u8(self.database);
        stored.put_slice(key);
        stored.freeze()
    }

    /// The key in the current database that is stored like this. `None` if it is in another one.
    fn unstored(&self, stored: &Bytes) -> Option<Bytes> {
        match stored.strip_prefix(DATABASE_MARK) {
            Some([database, ..]) if *database == self.database => {
                Some(stored.slice(DATABASE_MARK.len() + 1..))
            }
            Some(_) => None,
            None => (self.database == 0).then(|| stored.clone()),
        }
    }

    /// Checks whether the client may use a key.
    pub(crate) fn check_key(&self, key: &Bytes) -> Result<()> {
        if key.len() > self.key_bytes_max {
            return Err(Error::refused(format!(
                "ERR the key is too long: at most {} bytes",
                self.key_bytes_max
            )));
        }
        if let Some(prefix) = &self.access.prefix
            && !key.starts_with(prefix)
        {
            return Err(Error::refused("NOPERM this token may not use this key"));
        }
        Ok(())
    }

    fn object(&mut self, key: &Bytes) -> Result<&mut Object> {
        self.check_key(key)?;
        let stored = self.stored(key);
        let keyspace = self.partition.keyspace;
        let object = self.cache.object(keyspace, &stored, self.now, self.store)?;
        object.expire(self.now);
        Ok(object)
    }

    /// The object of a key that the current command changes.
    fn object_mut(&mut self, key: &Bytes) -> Result<&mut Object> {
        self.check_key(key)?;
        let stored = self.stored(key);
        let keyspace = self.partition.keyspace;
        let object = self.cache.object(keyspace, &stored, self.now, self.store)?;
        object.expire(self.now);
        self.touched.push(stored);
        Ok(object)
    }

    /// The value of a key.
    pub(crate) fn value(&mut self, key: &Bytes) -> Result<Option<&Value>> {
        Ok(self.object(key)?.value())
    }

    pub(crate) fn exists(&mut self, key: &Bytes) -> Result<bool> {
        Ok(self.value(key)?.is_some())
    }

    /// The value of a key, if it exists. Fails if it has another type.
    pub(crate) fn read<K: Kind>(&mut self, key: &Bytes) -> Result<Option<&K>> {
        match self.object(key)?.value() {
            None => Ok(None),
            Some(value) => K::of(value).map(Some).ok_or(Error::WRONG_TYPE),
        }
    }

    /// The value of a key, to change it. Creates it if it does not exist. A value without any parts disappears again.
    pub(crate) fn write<K: Kind>(&mut self, key: &Bytes) -> Result<&mut K> {
        let needs_room = self.effect == Effect::Write;
        let object = self.object_mut(key)?;
        if object.value().is_some_and(|value| K::of(value).is_none()) {
            return Err(Error::WRONG_TYPE);
        }
        if needs_room && !object.may_grow() {
            return Err(Error::refused(
                "ERR the key takes more than 512 MiB of memory: divide it among several keys",
            ));
        }
        K::of_mut(object.value_or(K::TYPE)).ok_or(Error::WRONG_TYPE)
    }

    /// Like [`Db::write`], for a key that exists.
    pub(crate) fn edit<K: Kind>(&mut self, key: &Bytes) -> Result<Option<&mut K>> {
        if self.read::<K>(key)?.is_none() {
            return Ok(None);
        }
        self.write(key).map(Some)
    }

    /// A copy of the value of a key, for [`Db::replace`].
    pub(crate) fn copy(&mut self, key: &Bytes) -> Result<Option<Value>> {
        let author = self.author;
        Ok(self.value(key)?.map(|value| value.copy(author)))
    }

    /// Replaces the value of a key, whatever type it had, by one that was made with this batch. It does not expire.
    pub(crate) fn replace(&mut self, key: &Bytes, value: Value) -> Result<()> {
        self.count_effects(value.size());
        self.object_mut(key)?.replace(value);
        Ok(())
    }

    /// Writes a string, whatever type the key had.
    pub(crate) fn set_text(&mut self, key: &Bytes, text: Bytes, keeps_expiry: bool) -> Result<()> {
        self.check_length(text.len())?;
        // The whole text is written, even if one byte has changed.
        self.count_effects(text.len());
        let object = self.object_mut(key)?;
        let expires = object.expires().filter(|_| keeps_expiry);
        let value = object.value_or(KeyType::String);
        if let Some(string) = Text::of_mut(value) {
            string.set(text);
        }
        object.set_expires(expires);
        Ok(())
    }

    /// Checks the length of a value.
    pub(crate) fn check_length(&self, bytes: usize) -> Result<()> {
        if bytes > self.value_bytes_max {
            return Err(Error::refused(
                "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
            ));
        }
        Ok(())
    }

    /// Checks the length of the name of a member or field.
    pub(crate) fn check_name(&self, name: &Bytes) -> Result<()> {
        if name.len() > self.key_bytes_max {
            let most = self.key_bytes_max;
            return Err(Error::refused(format!(
                "ERR a member or field is too long: at most {most} bytes"
            )));
        }
        Ok(())
    }

    /// Deletes a key. Returns whether it existed.
    pub(crate) fn delete(&mut self, key: &Bytes) -> Result<bool> {
        Ok(self.object_mut(key)?.delete())
    }

    /// When a key expires, in milliseconds since 1970.
    pub(crate) fn expires(&mut self, key: &Bytes) -> Result<Option<u64>> {
        Ok(self.object(key)?.expires())
    }

    /// Sets when an existing key expires. If that has passed, the key is deleted.
    pub(crate) fn set_expires(&mut self, key: &Bytes, expires: Option<u64>) -> Result<()> {
        let now = self.now;
        let object = self.object_mut(key)?;
        if expires.is_some_and(|expires| expires <= now) {
            object.delete();
        } else {
            object.set_expires(expires);
        }
        Ok(())
    }

    /// Another number after each change of the key.
    pub(crate) fn version(&mut self, key: &Bytes) -> Result<u64> {
        Ok(self.object(key)?.version)
    }

    /// Only a token for all keys may use commands on all keys.
    pub(crate) fn check_all_keys(&self) -> Result<()> {
        if self.access.prefix.is_some() {
            return Err(Error::refused(
                "NOPERM this token may only use keys with a prefix, and no commands on all keys",
            ));
        }
        Ok(())
    }

    /// Deletes up to `most` keys of the current database, or of all. Returns whether there may be more.
    pub(crate) fn clear(&mut self, databases: Databases, most: usize) -> Result<bool> {
        self.check_all_keys()?;
        let database = (databases == Databases::Current).then_some(self.database);
        let flush = self.cache.flushes.resume(database);
        let found = key_names(self.partition, 1, (flush.next, most), self.time, self.store)?;
        let next = next_page(&found, most);
        if let Some(next) = next {
            self.cache.flushes.pause(database, next);
        }
        let found = found.into_iter().map(|name| name.key).chain(flush.written);
        let all: BTreeSet<Bytes> = found.chain(self.cache.unapplied().cloned()).collect();
        for stored in all {
            if databases == Databases::All || self.unstored(&stored).is_some() {
                self.count_effects(stored.len() + 32);
                self.cache.delete(&stored, self.now);
                self.touched.push(stored);
            }
        }
        Ok(next.is_some())
    }

    /// Up to `most` keys of the current database, in the order of their tokens, from one on. Returns the token to go on with, if there
    /// may be more. Keys whose tokens have the same upper 52 bits are never separated.
    pub(crate) fn names(
        &mut self,
        from: Token,
        most: usize,
    ) -> Result<(Vec<KeyName>, Option<Token>)> {
        self.check_all_keys()?;
        let found = key_names(self.partition, 1, (from, most), self.time, self.store)?;
        let next = next_page(&found, most);
        let is_in_page = |token: Token| token >= from && next.is_none_or(|next| token < next);
        let changed: BTreeSet<Bytes> = self.cache.unapplied().cloned().collect();
        let mut names: Vec<KeyName> = Vec::new();
        for name in found {
            if !changed.contains(&name.key) && name.key_type.is_some() {
                names.extend(self.unstored(&name.key).map(|key| KeyName { key, ..name }));
            }
        }
        for stored in changed {
            let (token, Some(key)) = (Token::of(&stored), self.unstored(&stored)) else {
                continue;
            };
            if is_in_page(token)
                && let Some(value) = self.value(&key)?
            {
                let key_type = Some(value.key_type());
                names.push(KeyName {
                    token,
                    key,
                    key_type,
                });
            }
        }
        names.sort_by_key(|name| name.token);
        Ok((names, next))
    }

    /// Sends a message to the subscribers of a channel, if the batch is committed.
    pub(crate) fn publish(&mut self, channel: Bytes, message: Bytes) {
        self.effects_bytes += channel.len() + message.len();
        self.published.push((channel, message));
    }

    /// There is nothing to take from these keys: waits, or replies with `instead` where no command may wait.
    pub(crate) fn wait(&self, keys: &[Bytes], instead: Reply) -> Result<Reply> {
        match self.waiting {
            Waiting::Possible => {
                let keys = keys.iter().map(|key| self.stored(key));
                Err(Error::Wait(keys.collect()))
            }
            Waiting::Over => Ok(Reply::NullArray),
            Waiting::Never => Ok(instead),
        }
    }

    /// Ends a command: notes what it has changed.
    pub(crate) fn settle(&mut self) {
        for key in self.touched.drain(..) {
            self.effects_bytes += key.len();
            self.effects_bytes += self.cache.settle(key, self.now);
        }
    }

    /// Removes what has expired of some keys, and their expiries. Must be called before any program has changed something.
    pub(crate) fn sweep(&mut self, sweepable: &Sweepable) -> Result<()> {
        let due = expired_keys(self.partition, sweepable, SWEEP_MAX, self.store)?;
        if due.is_empty() {
            return Ok(());
        }
        // Perhaps these no longer expire.
        let unapplied: BTreeSet<Bytes> = self.cache.unapplied().cloned().collect();
        let mut parts = 0;
        for key in due.into_iter().filter(|key| !unapplied.contains(key)) {
            let view = KeyView::open(self.partition.keyspace, &key, self.time, self.store)?;
            let found = view.first(self.store)?;
            if view.has_passed() && found.key_type.is_some() && !Feature::KeyLife.is_in(self.level)
            {
                // A region with a higher level has written it again, and will sweep it. This one could only delete all of it.
                continue;
            }
            let update = KeyUpdate {
                time: self.time,
                keep: found.key_type.map_or(Keep::Nothing, Keep::Only),
                ttl: Ttl::Swept,
                parts: KeyChange::default(),
            };
            self.cache.forget(&key);
            self.swept.push(update.into_write(key, self.level));
            parts += found.hidden;
            if parts >= SWEEP_PARTS_FULL {
                break;
            }
        }
        Ok(())
    }

    /// Whether earlier batches have changed something that the store does not have yet.
    pub(crate) fn has_unapplied(&self) -> bool {
        self.cache.has_unapplied()
    }

    /// Forgets what the batch has changed.
    pub(crate) fn abandon(self) {
        self.cache.abandon_batch();
        for key in &self.touched {
            self.cache.forget(key);
        }
    }

    /// Ends the batch.
    pub(crate) fn finish(self, number: u64, results: Vec<Evaluated>) -> Evaluation {
        let mut writes = self.swept;
        let swept = writes.iter().map(|write| write.key.clone()).collect();
        let mut ready = Vec::new();
        self.cache.end_batch(number, swept, |key, object| {
            let update = object.take_update(self.time, self.level);
            let takeable = object.value().and_then(Value::takeable);
            ready.extend(takeable.map(|count| (key.clone(), count)));
            let is_changed = update.is_some();
            writes.extend(update.map(|update| update.into_write(key.clone(), self.level)));
            is_changed
        });
        Evaluation {
            results,
            writes,
            ready,
            published: self.published,
        }
    }
}

/// The token after a page of up to `most` keys, if more may follow.
fn next_page(found: &[KeyName], most: usize) -> Option<Token> {
    let last = found.last().filter(|_| found.len() >= most)?;
    ((last.token.0 >> 12) + 1).checked_mul(1 << 12).map(Token)
}
