//! Which keys, names and values a client may use, and for how long a statement may run.

use bytes::Bytes;
use sterna_core::evaluation::{EFFECTS_BYTES_MAX, SCRIPTS_TIME_MAX};
use sterna_core::{Limits, Slot};

use super::{Db, Waiting};
use crate::error::{Error, Result};
use crate::scripts::SCRIPT_TIME_MAX;
use crate::types::value::element_bytes;

impl Db<'_> {
    /// Checks whether the client may use a key in a command that adds data.
    pub(crate) fn check_written_key(&self, key: &Bytes) -> Result<()> {
        if key.len() > self.key_bytes_max {
            return Err(self.key_too_long());
        }
        self.check_key(key)
    }

    /// Checks whether the client may read or delete a key. It may have been stored under a higher `key_bytes_max`.
    ///
    /// Every use of a key comes here first, so this also defers the command until a reveal has merged the key.
    pub(crate) fn check_key(&self, key: &Bytes) -> Result<()> {
        if key.len() > self.key_bytes_max.max(Limits::KEY_BYTES_MAX) {
            return Err(self.key_too_long());
        }
        if let Some(prefix) = &self.access.prefix
            && !key.starts_with(prefix)
        {
            return Err(Error::refused("NOPERM this token may not use this key"));
        }
        if let Some(slots) = &self.slots
            && !slots.contains(&Slot::of(key).0)
        {
            return Err(Error::refused(
                "CROSSSLOT a script or SORT may only use keys in the hash slot of the keys that it names: name one, and give all the same {tag}",
            ));
        }
        self.check_merged(key)
    }

    fn key_too_long(&self) -> Error {
        Error::refused(format!(
            "ERR the key is too long: at most {} bytes (key_bytes_max)",
            self.key_bytes_max
        ))
    }

    /// Runs a command that may use other keys than it names. They must have the slot of its first key, so that it works with any
    /// number of partitions.
    pub(crate) fn in_slot_of<T>(
        &mut self,
        key: Option<&Bytes>,
        run: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.slots.clone();
        if let Some(slots) = &mut self.slots {
            let slot = key.map(|key| Slot::of(key).0);
            *slots = (slot.filter(|slot| slots.contains(slot))).map_or(0..0, |slot| slot..slot + 1);
        }
        let result = run(self);
        self.slots = before;
        result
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

    /// Checks the length of a value.
    pub(crate) fn check_length(&self, bytes: usize) -> Result<()> {
        if bytes > self.value_bytes_max {
            return Err(Error::refused(format!(
                "ERR string exceeds maximum allowed size: at most {} bytes (value_bytes_max)",
                self.value_bytes_max
            )));
        }
        Ok(())
    }

    /// Refuses a change of `count` elements in advance if it cannot fit, because undoing it would be slow.
    pub(crate) fn check_elements(count: usize) -> Result<()> {
        if count.saturating_mul(element_bytes(0)) > EFFECTS_BYTES_MAX {
            return Err(Error::effects_too_large(EFFECTS_BYTES_MAX));
        }
        Ok(())
    }

    /// Aborts a statement that has run for too long. Loops call this if the size of the request does not bound their work.
    ///
    /// A transaction has the time of one script. A single command cannot be divided, and has that of all scripts of a batch. So has a
    /// transaction that had to reload a large key: an abort would make its next attempt reload the key, too.
    pub(crate) fn check_time(&mut self) -> Result<()> {
        let limit = if self.waiting == Waiting::Never && !self.cache.has_statement_reloaded() {
            SCRIPT_TIME_MAX
        } else {
            SCRIPTS_TIME_MAX
        };
        let now = self.scripts.now();
        if now.since(*self.timed_since.get_or_insert(now)) > limit {
            let text = format!(
                "ERR the time limit of {} seconds was exceeded: nothing was written; do less at once",
                limit.as_secs()
            );
            return Err(Error::Aborted(text.into()));
        }
        Ok(())
    }

    /// Checks how many bytes a statement changes.
    pub(crate) fn check_effects(&self, bytes: usize) -> Result<()> {
        if bytes > self.effects_bytes_max + self.extra_bytes {
            return Err(Error::effects_too_large(self.effects_bytes_max));
        }
        Ok(())
    }

    /// Checks the length of a new member or field.
    pub(crate) fn check_name(&self, name: &Bytes) -> Result<()> {
        let limit = self.key_bytes_max.max(self.value_bytes_max);
        if name.len() > limit {
            return Err(Error::refused(format!(
                "ERR a member or field is too long: at most {limit} bytes (value_bytes_max)"
            )));
        }
        Ok(())
    }
}
