//! Lists and deletes all keys of a database, page by page.

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::Token;
use sterna_core::state::{KeyName, key_names};

use super::Db;
use crate::databases::client_key;
use crate::error::Result;

/// Which databases a command means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Databases {
    Current,
    All,
}

impl Db<'_> {
    /// Deletes up to `most` keys of the current database, or of all. Returns whether there may be more.
    pub(crate) fn clear(&mut self, databases: Databases, most: usize) -> Result<bool> {
        self.check_all_keys()?;
        self.cache.check_unlocked()?;
        let database = (databases == Databases::Current).then_some(self.database);
        let flush = self.cache.flushes.resume(database);
        let found = key_names(
            self.partition,
            1,
            (flush.next, most),
            self.source.time,
            self.source.store,
        )?;
        let next = next_page(&found, most);
        if let Some(next) = next {
            self.cache.flushes.pause(database, next);
        }
        let found = found.into_iter().map(|name| name.key).chain(flush.written);
        let all: BTreeSet<Bytes> = found.chain(self.cache.unapplied().cloned()).collect();
        for stored in all {
            if databases == Databases::All || self.unstored(&stored).is_some() {
                self.cache.delete(&stored);
                self.touch(stored);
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
        let found = key_names(
            self.partition,
            1,
            (from, most),
            self.source.time,
            self.source.store,
        )?;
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
                && let key_type @ Some(_) = self.key_type(&key)?
            {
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

    /// The key in the current database that is stored like this. `None` if it is in another one.
    fn unstored(&self, stored: &Bytes) -> Option<Bytes> {
        let (database, key) = client_key(stored);
        (database == self.database).then_some(key)
    }
}

/// The token after a page of up to `most` keys, if more may follow.
fn next_page(found: &[KeyName], most: usize) -> Option<Token> {
    let last = found.last().filter(|_| found.len() >= most)?;
    ((last.token.0 >> 12) + 1).checked_mul(1 << 12).map(Token)
}
