//! How far `FLUSHDB` and `FLUSHALL` have come. They delete page by page, and their client sends them again for each page.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sterna_core::Token;

use crate::databases::client_key;

/// If keys of more bytes are written between two pages, the client has probably left. Otherwise it begins again.
const WRITTEN_BYTES_MAX: usize = 4 << 20;

/// The unfinished ones, by their database. `None` stands for all databases.
#[derive(Debug, Default)]
pub(crate) struct Flushes {
    unfinished: BTreeMap<Option<u8>, Flush>,
    /// Whether the current round has gone on with any.
    has_advanced: bool,
}

/// All keys before `next` are deleted, except those in `written`. So any client can go on with it.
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
    /// Where to go on.
    pub(crate) fn resume(&mut self, database: Option<u8>) -> Flush {
        self.has_advanced = true;
        self.unfinished
            .remove(&database)
            .unwrap_or(Flush::at(Token(0)))
    }

    /// All keys before `next` are deleted now.
    pub(crate) fn pause(&mut self, database: Option<u8>, next: Token) {
        self.unfinished.insert(database, Flush::at(next));
    }

    /// What the current round has deleted is final.
    pub(crate) fn commit(&mut self) {
        self.has_advanced = false;
    }

    /// The current round is undone. If it has gone on with any, they begin again.
    pub(crate) fn undo(&mut self) {
        if self.has_advanced {
            *self = Self::default();
        }
    }

    /// A key may exist now.
    pub(crate) fn on_written(&mut self, key: &Bytes) {
        self.unfinished.retain(|database, flush| {
            let is_meant = database.is_none_or(|database| database == client_key(key).0);
            if is_meant
                && Token::of(key) < flush.next
                && flush.written.insert(Bytes::copy_from_slice(key))
            {
                flush.written_bytes += key.len() + size_of::<Bytes>();
            }
            flush.written_bytes <= WRITTEN_BYTES_MAX
        });
    }
}
