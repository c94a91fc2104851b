//! Support for cache keyspaces: eviction, the write budget, tracking of used keys, and the default TTL.

use bytes::Bytes;
use sterna_core::evaluation::{Awaited, EvictionReport, EvictionWork, Victim, WriteBudget};
use sterna_core::state::{End, KeyView, LiveSize};
use sterna_core::{Duration, Eviction, Token};

use super::{Class, Db};
use crate::databases::client_key;
use crate::error::{Error, Result};
use crate::object::LoadScope;

/// The eviction state of one round.
#[derive(Debug)]
pub(super) struct Capacity {
    write_budget: WriteBudget,
    eviction: Eviction,
    /// The deadline of keys that are created without a TTL, in milliseconds since 1970.
    default_deadline: Option<u64>,
    /// The stored keys that the current command has created or overwritten. Empty without a default TTL.
    created: Vec<Bytes>,
    /// The size of the evictions in the log, in bytes.
    eviction_bytes: usize,
    /// How much more the written elements count towards the partition's size than they take in the log.
    element_bytes: usize,
    /// Whether the write budget was exhausted when the current statement began. Once begun, it may write any amount, or it might never end.
    is_used_up: bool,
    report: EvictionReport,
}

impl Capacity {
    /// `now` is in milliseconds since 1970.
    pub(super) fn new(work: &EvictionWork, now: u64) -> Self {
        let millis = |ttl: Duration| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        Self {
            write_budget: work.write_budget,
            eviction: work.eviction,
            default_deadline: work.ttl.map(|ttl| now.saturating_add(millis(ttl))),
            created: Vec::new(),
            eviction_bytes: 0,
            element_bytes: 0,
            is_used_up: false,
            report: EvictionReport::default(),
        }
    }

    /// Records that a client used a stored key.
    pub(super) fn on_used(&mut self, key: &[u8]) {
        if self.eviction != Eviction::Never {
            let (token, used) = (Token::of(key), &mut self.report.used);
            if used.last() != Some(&token) {
                used.push(token);
            }
        }
    }
}

impl Db<'_> {
    pub(crate) fn eviction(&self) -> Eviction {
        self.capacity.eviction
    }

    /// Deletes these stored keys. Must be called before any command batch has changed something.
    pub(crate) fn evict(&mut self, victims: &[Victim]) -> Result<()> {
        let eviction = self.capacity.eviction;
        for Victim { key, birth } in victims {
            let births = KeyView::plain(self.source.keyspace, key);
            if self.cache.is_unapplied(key) || births.last_birth(self.source.store)? > *birth {
                // A client has written the key since it was chosen.
                continue;
            }
            let is_locked = self.cache.jobs.locked().any(|locked| locked == key);
            let existed = match self.cache.object(key, LoadScope::TYPE, &self.source) {
                Ok(it) if it.value().is_none() => false,
                Ok(it) if eviction.allows(it.expires().is_some()) => true,
                Err(error @ Error::Store(_)) => return Err(error),
                // Evict without loading: a loaded key might leave the object cache before it is chosen again.
                Err(_) if eviction.allows(false) && !is_locked => true,
                Ok(_) | Err(_) => {
                    // Mark the key as used, so that the next round chooses another victim.
                    self.capacity.on_used(key);
                    continue;
                }
            };
            let end = self.life.is_cache.then_some(End::Evicted(*birth));
            self.cache.end(key, end.unwrap_or(End::None));
            if existed {
                self.capacity.report.evicted += 1;
                let (database, key) = client_key(key);
                self.notify(Class::Evicted, "evicted", database, &key);
            }
            self.touch(key.clone());
        }
        self.end_command();
        self.capacity.eviction_bytes = self.cache.effects_bytes();
        Ok(())
    }

    /// Checks the write budget once for a whole command, transaction or request.
    pub(super) fn check_write_budget(&mut self) {
        let written = self.written_bytes();
        self.capacity.is_used_up =
            matches!(self.capacity.write_budget, WriteBudget::Bytes(max) if written >= max);
    }

    /// Defers a write while the write budget is exhausted. Returns the eviction policy if no space can be freed.
    pub(crate) fn await_write_budget(&self) -> Result<Option<Eviction>> {
        let capacity = &self.capacity;
        if capacity.is_used_up {
            return Err(Error::Deferred(Awaited::WriteBudget));
        }
        Ok((capacity.write_budget == WriteBudget::Full).then_some(capacity.eviction))
    }

    /// Estimates the overhead of a write. The log has the key once, but each stored element repeats it. Most elements take two arguments.
    pub(crate) fn estimate_elements(&mut self, arguments: &[Bytes]) {
        if let Some((key, rest)) = arguments.split_first() {
            self.capacity.element_bytes += rest.len() / 2 * (key.len() + LiveSize::RECORD_BYTES);
        }
    }

    /// Records that the current command creates or overwrites a key.
    pub(super) fn on_created(&mut self, key: &Bytes) {
        if self.capacity.default_deadline.is_some() {
            self.capacity.created.push(self.stored(key));
        }
    }

    /// Calls [`Db::on_created`] if the key does not exist yet.
    pub(super) fn on_created_if_absent(&mut self, key: &Bytes, scope: LoadScope) -> Result<()> {
        if self.capacity.default_deadline.is_some() && self.object(key, scope)?.value().is_none() {
            self.on_created(key);
        }
        Ok(())
    }

    /// Gives the default TTL to the keys that the current command has created without one.
    pub(super) fn expire_created(&mut self) {
        for key in self.capacity.created.drain(..) {
            if let Some(object) = self.cache.changed_object(&key)
                && object.value().is_some()
                && object.expires().is_none()
            {
                object.set_expires(self.capacity.default_deadline);
            }
        }
    }

    pub(super) fn take_cache_report(&mut self) -> EvictionReport {
        EvictionReport {
            written_bytes: self.written_bytes(),
            ..std::mem::take(&mut self.capacity.report)
        }
    }

    /// How much of the write budget this round has used. 0 if the budget is unlimited.
    fn written_bytes(&self) -> usize {
        if self.capacity.write_budget == WriteBudget::Unlimited {
            return 0;
        }
        let all = self.cache.effects_bytes();
        all.saturating_sub(self.capacity.eviction_bytes) + self.capacity.element_bytes
    }
}
