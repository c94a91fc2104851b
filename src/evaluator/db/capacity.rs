//! What a cache needs: evictions, the room for writes, the keys that clients use, and the default time to live.

use bytes::Bytes;
use sterna_core::evaluation::{Awaited, EvictionReport, EvictionWork, Victim, WriteBudget};
use sterna_core::state::{End, KeyView, LiveSize};
use sterna_core::{Duration, Eviction, Feature, Token};

use super::{Class, Db};
use crate::databases::client_key;
use crate::error::{Error, Result};
use crate::object::Need;

/// The state of a round.
#[derive(Debug)]
pub(super) struct Capacity {
    write_budget: WriteBudget,
    eviction: Eviction,
    /// When a key expires that gets no time of its own, in milliseconds since 1970.
    default_deadline: Option<u64>,
    /// The stored keys that the current command has created or overwritten, if there is such a default.
    created: Vec<Bytes>,
    /// The size of the evictions in the log, in bytes.
    eviction_bytes: usize,
    /// What the written elements of collections count in the partition beyond their size in the log, in bytes.
    element_bytes: usize,
    /// Whether the room was used up when the current statement began. A statement that has begun may write any amount, or it might never end.
    is_used_up: bool,
    report: EvictionReport,
}

impl Capacity {
    /// For a round at this time, in milliseconds since 1970.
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

    /// A client uses a stored key.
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
    /// Deletes these stored keys. Must be called before any command batch has changed something.
    pub(crate) fn evict(&mut self, victims: &[Victim]) -> Result<()> {
        let eviction = self.capacity.eviction;
        let has_floors = Feature::Floors.is_in(self.cluster_version);
        for Victim { key, birth } in victims {
            let births = KeyView::plain(self.source.keyspace, key);
            if self.cache.is_unapplied(key) || births.last_birth(self.source.store)? > *birth {
                // A client has written it since it was chosen.
                continue;
            }
            let is_locked = self.cache.jobs.locked().any(|locked| locked == key);
            let existed = match self.cache.object(key, Need::TYPE, &self.source) {
                Ok(it) if it.value().is_none() => false,
                Ok(it) if eviction.allows(it.expires().is_some()) => {
                    if !has_floors && it.expires().is_some() {
                        // Its expiry would stay until the deadline.
                        it.set_expires(Some(self.now + 1));
                    }
                    true
                }
                Err(error @ Error::Store(_)) => return Err(error),
                // It would have to be loaded, and might be forgotten again before it is chosen next.
                Err(_) if eviction.allows(false) && !is_locked => true,
                Ok(_) | Err(_) => {
                    // The next round must choose another one.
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
        self.settle();
        self.capacity.eviction_bytes = self.cache.effects_bytes();
        Ok(())
    }

    /// A command, a transaction or a request has room or not as a whole.
    pub(super) fn measure_room(&mut self) {
        let written = self.written_bytes();
        self.capacity.is_used_up =
            matches!(self.capacity.write_budget, WriteBudget::Bytes(max) if written >= max);
    }

    /// Defers a write until there is room. Returns the policy if none can be made.
    pub(crate) fn await_room(&self) -> Result<Option<Eviction>> {
        let capacity = &self.capacity;
        if capacity.is_used_up {
            return Err(Error::Deferred(Awaited::WriteBudget));
        }
        Ok((capacity.write_budget == WriteBudget::Full).then_some(capacity.eviction))
    }

    /// A command that needs room has these arguments. The log has the key once, but each element counts with it. Most take two arguments.
    pub(crate) fn estimate_elements(&mut self, arguments: &[Bytes]) {
        if let Some((key, rest)) = arguments.split_first() {
            self.capacity.element_bytes += rest.len() / 2 * (key.len() + LiveSize::RECORD_BYTES);
        }
    }

    /// The current command creates or overwrites a key.
    pub(super) fn on_created(&mut self, key: &Bytes) {
        if self.capacity.default_deadline.is_some() {
            self.capacity.created.push(self.stored(key));
        }
    }

    /// The same if the key does not exist.
    pub(super) fn on_created_if_absent(&mut self, key: &Bytes, need: Need) -> Result<()> {
        if self.capacity.default_deadline.is_some() && self.object(key, need)?.value().is_none() {
            self.on_created(key);
        }
        Ok(())
    }

    /// Ends a command: those of its new keys that it has given no time to live get the default.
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

    /// Ends the round.
    pub(super) fn take_cache_report(&mut self) -> EvictionReport {
        EvictionReport {
            written_bytes: self.written_bytes(),
            ..std::mem::take(&mut self.capacity.report)
        }
    }

    /// Without a limit, nothing counts.
    fn written_bytes(&self) -> usize {
        if self.capacity.write_budget == WriteBudget::Unlimited {
            return 0;
        }
        let all = self.cache.effects_bytes();
        all.saturating_sub(self.capacity.eviction_bytes) + self.capacity.element_bytes
    }
}
