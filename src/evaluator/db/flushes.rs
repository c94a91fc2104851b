//! The progress of `FLUSHDB` and `FLUSHALL`. They delete page by page, and the client's node resends them for each page.
//!
//! Each page is also noted in the [log of flushes](sterna_core::deletion_log).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sterna_core::deletion_log::{DeletionLog, Entry, Scope, flushes_key};
use sterna_core::evaluation::{Awaited, Job};
use sterna_core::state::KeyType;
use sterna_core::{Feature, StoreError, Token};

use super::Db;
use crate::databases::client_key;
use crate::error::{Error, Result};
use crate::object::LoadScope;
use crate::types::text::Text;
use crate::types::value::Kind as _;

/// A flush is dropped if more bytes of keys are written between two pages. Its client has probably left; if not, the flush restarts.
const WRITTEN_BYTES_MAX: usize = 4 << 20;
/// A page belongs to an unfinished flush in the log if it follows within this time. That covers a new leader, and a client that tries again.
const PAUSE_MAX_MS: u64 = 60_000;

/// The unfinished flushes, by database. `None` stands for all databases.
#[derive(Debug, Default)]
pub(crate) struct Flushes {
    unfinished: BTreeMap<Option<u8>, Flush>,
    /// Whether the current round has advanced a flush.
    has_advanced: bool,
}

/// All keys before `next` are deleted, except those in `written`. So any client can resume the flush.
#[derive(Debug)]
pub(crate) struct Flush {
    pub(crate) next: Token,
    pub(crate) written: BTreeSet<Bytes>,
    written_bytes: usize,
}

/// What one round of a flush has done.
#[derive(Clone, Copy)]
pub(super) struct FlushedPage {
    /// `None` stands for all databases.
    pub(super) database: Option<u8>,
    pub(super) keys: u64,
    pub(super) is_last: bool,
}

impl Flush {
    fn at(next: Token) -> Self {
        Self {
            next,
            written: BTreeSet::new(),
            written_bytes: 0,
        }
    }
}

impl Flushes {
    /// Takes the unfinished flush of a database, or starts one.
    pub(crate) fn resume(&mut self, database: Option<u8>) -> Flush {
        self.has_advanced = true;
        self.unfinished
            .remove(&database)
            .unwrap_or(Flush::at(Token(0)))
    }

    /// Records that all keys before `next` are deleted.
    pub(crate) fn pause(&mut self, database: Option<u8>, next: Token) {
        self.unfinished.insert(database, Flush::at(next));
    }

    /// Makes the progress of the current round final.
    pub(crate) fn commit(&mut self) {
        self.has_advanced = false;
    }

    /// Restarts all flushes if the undone round has advanced one.
    pub(crate) fn undo(&mut self) {
        if self.has_advanced {
            *self = Self::default();
        }
    }

    /// Records that a key may exist again.
    pub(crate) fn on_written(&mut self, key: &Bytes) {
        self.unfinished.retain(|database, flush| {
            let is_selected = database.is_none_or(|database| database == client_key(key).0);
            if is_selected
                && Token::of(key) < flush.next
                && flush.written.insert(Bytes::copy_from_slice(key))
            {
                flush.written_bytes += key.len() + size_of::<Bytes>();
            }
            flush.written_bytes <= WRITTEN_BYTES_MAX
        });
    }
}

impl Db<'_> {
    /// Defers a flush if an earlier statement of the round has written a key.
    ///
    /// A round has one update for each key, so the flush would take the place of that write. The state machine would never see the
    /// value, and could not keep it for a backup.
    pub(super) fn check_flush_is_first(&self) -> Result<()> {
        if !Feature::FlushVectors.is_in(self.cluster_version) || !self.cache.has_earlier_writes() {
            return Ok(());
        }

        // The flush could not begin during a removal of this round anyway. Without one, it is the first task of the next round.
        let removal = Job::Removal(self.cache.number);
        Err(Error::Deferred(Awaited::Job(removal)))
    }

    /// Whether a flush finds a key. `is_stored` says whether the store has it, which may still show what an earlier page has deleted.
    pub(super) fn is_present(&mut self, stored: &Bytes, is_stored: bool) -> bool {
        if !self.cache.is_unapplied(stored) {
            return is_stored;
        }
        let object = self.cache.changed_object(stored);
        object.is_some_and(|it| it.value().is_some())
    }

    /// Notes a page in this region's log of flushes.
    pub(super) fn log_flush(&mut self, page: FlushedPage) -> Result<()> {
        let key = flushes_key(self.region);
        let object = self.cache.object(&key, LoadScope::TYPE, &self.source)?;
        let stored = object.value().and_then(Text::of).map(Text::get);
        let log = DeletionLog::decode(&stored.unwrap_or_default());
        let mut log = log.map_err(|cause| StoreError::Newer {
            what: "the log of flushes".to_owned(),
            cause,
        })?;

        // Readers tell flushes apart by their first millisecond, so two that share it count as one.
        let scope = page.database.map_or(Scope::AllDatabases, Scope::Database);
        let last = log.0.iter_mut().rfind(|entry| entry.scope == scope);
        let continued = last.filter(|entry| {
            let is_paused = !entry.is_finished && self.now <= entry.ended_ms + PAUSE_MAX_MS;
            is_paused || entry.began_ms == self.now
        });

        // Readers join the entries of all partitions. If an empty one left a flush out, they could take its next flush for this one.
        let has_other_partitions = self.partition.slots().is_some();
        if let Some(entry) = continued {
            entry.ended_ms = entry.ended_ms.max(self.now);
            entry.keys += page.keys;
            entry.is_finished = page.is_last;
        } else if page.keys > 0 || has_other_partitions {
            log.push(Entry {
                scope,
                region: self.region,
                began_ms: self.now,
                ended_ms: self.now,
                keys: page.keys,
                is_finished: page.is_last,
            });
        } else {
            return Ok(());
        }

        if let Some(text) = Text::of_mut(object.value_or(KeyType::String)) {
            text.set(log.encode());
        }
        self.touch(key);
        Ok(())
    }
}
