//! The event `hexpired`. The fields of a hash that expire between two rounds give one.

use bytes::Bytes;
use sterna_core::state::{Deadline, FieldTtl};
use sterna_core::{Token, Wall};

use super::Class;
use crate::db::Db;
use crate::error::{Error, Result};
use crate::object::LoadScope;

impl Db<'_> {
    /// Publishes the events of hashes whose changes the store lacks, for deadlines from `since` on.
    pub(super) fn notify_unapplied_fields(&mut self, since: Wall) -> Result<()> {
        let keys: Vec<Bytes> = self.cache.unapplied().cloned().collect();
        for key in keys {
            let Some(object) = self.cache.changed_object(&key) else {
                continue;
            };

            object.expire_fields(self.source.time.now);
            if object.last_field_expiry() >= Some(since) {
                self.notify_field_expiry(&key)?;
            }
        }
        Ok(())
    }

    /// Publishes the event for an entry of the index, unless a longer deadline has won.
    pub(super) fn notify_stored_field(&mut self, deadline: &Deadline, name: &Bytes) -> Result<()> {
        let key = &deadline.key;
        let is_outdated = self.cache.is_unapplied(key)
            && (self.cache.changed_object(key)).is_some_and(|object| object.has_read(name));
        if is_outdated || self.notifications.expired_hashes.contains(key) {
            return Ok(());
        }

        let ttl = self.source.view(key)?.field_ttl(name, self.source.store)?;
        if ttl == Some(FieldTtl::Expired(deadline.at)) {
            self.notify_field_expiry(key)?;
        }
        Ok(())
    }

    fn notify_field_expiry(&mut self, key: &Bytes) -> Result<()> {
        if self.is_gone(key) || !self.notifications.expired_hashes.insert(key.clone()) {
            return Ok(());
        }
        self.notify_stored(Class::Hash, "hexpired", key);

        let object = self.cache.object(key, LoadScope::TYPE, &self.source);
        match object.map(|object| object.value().is_some()) {
            Ok(false) => {
                self.notifications.is_gone.insert(Token::of(key).0, true);
                self.notify_stored(Class::Generic, "del", key);
            }
            Err(Error::Deferred(_)) => self.notifications.unloaded.push(key.clone()),
            Err(error @ Error::Store(_)) => return Err(error),
            Ok(true) | Err(_) => {}
        }
        Ok(())
    }
}
