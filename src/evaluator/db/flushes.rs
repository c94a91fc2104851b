//! The progress of `FLUSHDB` and `FLUSHALL`. They delete page by page, and the client's node resends them for each page.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sterna_core::Token;

use crate::databases::client_key;

/// A flush is dropped if more bytes of keys are written between two pages. Its client has probably left; if not, the flush restarts.
const WRITTEN_BYTES_MAX: usize = 4 << 20;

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
