//! Defers commands while a reveal has yet to merge the backlog of their keys.

use bytes::Bytes;
use sterna_core::evaluation::{Awaited, CommandBatch};
use sterna_core::state::Bucket;

use super::Db;
use crate::commands::catalog;
use crate::databases::stored_key;
use crate::error::{Error, Result};

impl Db<'_> {
    /// Defers a command that uses a key of the current database too early.
    pub(super) fn check_merged(&self, key: &Bytes) -> Result<()> {
        let Some(unmerged) = self.unmerged else {
            return Ok(());
        };

        let bucket = Bucket::of(&self.stored(key));
        if unmerged.holds_up(bucket) {
            return Err(Error::Deferred(Awaited::Bucket(bucket)));
        }
        Ok(())
    }

    /// Defers a command on all keys until the reveal has ended.
    pub(super) fn check_all_merged(&self) -> Result<()> {
        match self.unmerged {
            Some(_) => Err(Error::Deferred(Awaited::Reveal)),
            None => Ok(()),
        }
    }

    /// Asks for all keys that a deferred batch names. Otherwise it would wait for one step of the reveal for each of them.
    pub(crate) fn want_keys_of(&mut self, batch: &CommandBatch) {
        let Some(unmerged) = self.unmerged else {
            return;
        };

        for statement in &*batch.statements {
            let named = statement.commands.iter().flat_map(|it| catalog::keys(it));
            let named = named.map(|key| stored_key(statement.database, key));

            let watched = statement.watched.iter().flatten();
            let watched =
                watched.filter_map(|it| Some(stored_key(*it.name.first()?, &it.name.slice(1..))));

            let buckets = named.chain(watched).map(|key| Bucket::of(&key));
            self.wanted
                .extend(buckets.filter(|it| unmerged.holds_up(*it)));
        }
    }
}
