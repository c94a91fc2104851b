//! Counts, lists and deletes all keys of a database.

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::state::{
    Census, End, KeyName, NamesPage, NamesQuery, Presence, Sweepable, key_names,
};
use sterna_core::{Limits, Token, VersionVector};

use super::flushes::FlushedPage;
use super::{Db, Waiting};
use crate::databases::{client_key, is_internal};
use crate::error::Result;
use crate::object::LoadScope;
use crate::types::value::Value;

/// A page may read this many records per requested key. Records of deleted and expired keys count, too.
const RECORDS_PER_KEY: usize = 10;
/// A page may always read this many records.
const RECORDS_MIN: usize = 1_024;
/// Listing a key costs as much as reading this many records.
const RECORDS_PER_LISTED_KEY: usize = 4;
/// The census gives up if more expired keys than this await the sweep.
const EXPIRED_KEYS_MAX: usize = 4_096;
/// How many keys a flush deletes in one round.
const CLEARED_MAX: usize = 5_000;

/// The databases to which a command applies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Databases {
    Current,
    All,
}

impl Db<'_> {
    /// The numbers of keys: those in the store, corrected for what has expired or is not applied yet. `None` if only a listing can tell.
    pub(crate) fn census(&mut self) -> Result<Option<Census>> {
        self.check_all_keys()?;
        self.check_all_merged()?;
        let (time, store) = (self.source.time, self.source.store);
        // A cache hides a collection until all of its creation has arrived.
        let may_hide = !self.source.gaps.is_empty() && self.life.is_cache;
        let would_wait = self.cache.jobs.unfinished().has_removal();
        let Some(mut census) = store.census()?.filter(|_| !may_hide && !would_wait) else {
            return Ok(None);
        };
        let passed = Sweepable {
            deadlines: self.earliest_expiry..=time.now.max(time.closed),
            stable: VersionVector::default(),
        };
        let expired = passed.due(self.partition, None, EXPIRED_KEYS_MAX + 1, store)?;
        self.cache.count_read(expired.len());
        if expired.len() > EXPIRED_KEYS_MAX {
            return Ok(None);
        }
        let unapplied: BTreeSet<Bytes> = self.cache.unapplied().cloned().collect();
        for key in &unapplied {
            let object = self.cache.object(key, LoadScope::TYPE, &self.source)?;
            let actual = object.value().map(|_| Presence::existing(object.expires()));
            census.replace(key, store.presence(key)?, actual.unwrap_or_default());
        }
        let mut records = 0;
        // A key may have several deadlines.
        let expired: BTreeSet<Bytes> = expired.into_iter().map(|it| it.key).collect();
        for key in expired.difference(&unapplied) {
            let view = self.source.view(key)?;
            let actual = self
                .visible_type(key, &view, &mut records)?
                .map(|_| Presence::existing(view.deadline()));
            census.replace(key, store.presence(key)?, actual.unwrap_or_default());
            if records + self.cache.records_read() > EXPIRED_KEYS_MAX * RECORDS_PER_KEY {
                return Ok(None);
            }
        }
        Ok(Some(census))
    }

    /// Deletes some keys of the current database, or of all. Returns whether there may be more.
    pub(crate) fn clear(&mut self, databases: Databases) -> Result<bool> {
        self.check_all_keys()?;
        self.check_all_merged()?;
        self.cache.jobs.check_unlocked(|_| true)?;
        self.check_flush_is_first()?;
        let database = (databases == Databases::Current).then_some(self.database);
        let flush = self.cache.flushes.resume(database);

        // In a transaction or script, the flush must be atomic.
        let page = if self.waiting == Waiting::Possible {
            self.next_to_clear(databases, flush.next)?
        } else {
            self.all_to_clear(databases, flush.next)?
        };
        let NamesPage {
            names,
            unknown,
            next,
        } = page;
        if let Some(next) = next {
            self.cache.flushes.pause(database, next);
        }
        let expired = names.iter().filter(|name| name.key_type.is_none());
        let expired: BTreeSet<Bytes> = expired.map(|name| name.key.clone()).collect();
        let found = names.into_iter().map(|name| name.key);
        let found = found.chain(unknown).chain(flush.written);
        let all: BTreeSet<Bytes> = found.chain(self.cache.unapplied().cloned()).collect();
        // Outside caches, a flush spares what it has not seen.
        let ends_unseen = self.life.is_cache && !self.life.is_single_region;
        if ends_unseen && next.is_none() {
            self.flushed.push(database);
            self.changes += 1;
        }
        let mut keys = 0;
        for stored in all {
            if self.is_in(databases, &stored) && !is_internal(&stored) {
                keys += u64::from(self.is_present(&stored, !expired.contains(&stored)));
                self.cache
                    .end(&stored, if ends_unseen { End::Deleted } else { End::None });
                self.touch(stored);
            }
        }

        self.log_flush(FlushedPage {
            database,
            keys,
            is_last: next.is_none(),
        })?;
        Ok(next.is_some())
    }

    /// The keys that a flush deletes in one round.
    fn next_to_clear(&self, databases: Databases, from: Token) -> Result<NamesPage> {
        let page = self.stored_names(databases, from, CLEARED_MAX)?;

        // A page of long keys would be too large a change. They may have been stored under a higher `key_bytes_max`.
        let bytes_max = self.effects_bytes_max / 2;
        let bytes: usize = page.names.iter().map(|name| name.key.len()).sum();
        if bytes > bytes_max {
            return self.stored_names(databases, from, bytes_max / Limits::KEY_BYTES_MAX);
        }
        Ok(page)
    }

    /// All keys that a flush has yet to delete. It is refused before their names fill the memory.
    fn all_to_clear(&self, databases: Databases, from: Token) -> Result<NamesPage> {
        let mut all = NamesPage::default();
        let mut bytes = 0;

        let mut next = Some(from);
        while let Some(from) = next {
            let mut page = self.stored_names(databases, from, CLEARED_MAX)?;
            page.names.retain(|name| self.is_in(databases, &name.key));
            page.unknown.retain(|key| self.is_in(databases, key));

            // The exact check follows the statement, whose deletions may replace earlier effects of the round.
            bytes += page.names.iter().map(|name| name.key.len()).sum::<usize>();
            self.check_effects(bytes / 2)?;

            all.names.extend(page.names);
            all.unknown.extend(page.unknown);
            next = page.next;
        }
        Ok(all)
    }

    fn is_in(&self, databases: Databases, stored: &Bytes) -> bool {
        databases == Databases::All || self.unstored(stored).is_some()
    }

    /// Up to `limit` keys of the current database in token order, starting at `from`. Returns the next token if there may be more. A page
    /// may be short or empty. Keys whose tokens have the same upper 52 bits are never separated.
    pub(crate) fn names(
        &mut self,
        from: Token,
        limit: usize,
    ) -> Result<(Vec<KeyName>, Option<Token>)> {
        let (all, next) = self.page_of(Databases::Current, from, limit)?;
        let in_database =
            |name: KeyName| self.unstored(&name.key).map(|key| KeyName { key, ..name });
        Ok((all.into_iter().filter_map(in_database).collect(), next))
    }

    /// Like [`Db::names`], but for all databases, and with the keys in their stored form.
    pub(crate) fn all_names(
        &mut self,
        from: Token,
        limit: usize,
    ) -> Result<(Vec<KeyName>, Option<Token>)> {
        self.page_of(Databases::All, from, limit)
    }

    /// A page of stored keys. It may also have those of other databases.
    fn page_of(
        &mut self,
        databases: Databases,
        from: Token,
        limit: usize,
    ) -> Result<(Vec<KeyName>, Option<Token>)> {
        self.check_all_keys()?;
        // A count from the last token asks only whether the partition has what a session has seen.
        if from != Token(u64::MAX) {
            self.check_all_merged()?;
        }

        let page = self.stored_names(databases, from, limit)?;
        let next = page.next;
        self.cache
            .count_read(page.names.len() * RECORDS_PER_LISTED_KEY);
        let is_in_page = |token: Token| token >= from && next.is_none_or(|next| token < next);
        // For these keys, ask the object cache, which loads them if necessary.
        let unapplied = self.cache.unapplied().cloned();
        let cached: BTreeSet<Bytes> = unapplied.chain(page.unknown).collect();
        let mut names = page.names;
        names.retain(|name| name.key_type.is_some() && !cached.contains(&name.key));
        for key in cached {
            let token = Token::of(&key);
            if is_in_page(token)
                && let object = self.cache.object(&key, LoadScope::TYPE, &self.source)?
                && let key_type @ Some(_) = object.value().map(Value::key_type)
            {
                let expires = object.expires().is_some();
                names.push(KeyName {
                    token,
                    key,
                    key_type,
                    expires,
                });
            }
        }
        names.retain(|name| !is_internal(&name.key));
        names.sort_by_key(|name| name.token);
        Ok((names, next))
    }

    /// A page of the keys that the store has, in these databases and perhaps in others.
    fn stored_names(&self, databases: Databases, from: Token, limit: usize) -> Result<NamesPage> {
        // Database 0 has no index, so a listing would read the keys of all others to find that it is empty.
        if databases == Databases::Current
            && let Some(census) = self.source.store.census()?
            && !census.databases.contains_key(&self.database)
        {
            return Ok(NamesPage::default());
        }

        let query = NamesQuery {
            from,
            database: (databases == Databases::Current).then_some(self.database),
            keys_max: limit,
            records_max: limit.saturating_mul(RECORDS_PER_KEY).max(RECORDS_MIN),
            key_records_max: self.source.sizes.large,
        };
        let (time, store) = (self.source.time, self.source.store);
        Ok(key_names(self.partition, 1, query, time, store)?)
    }

    /// The client's name for a stored key. `None` if the key is not in the current database.
    fn unstored(&self, stored: &Bytes) -> Option<Bytes> {
        let (database, key) = client_key(stored);
        (database == self.database).then_some(key)
    }
}
