//! Tells blind additions from those that depend on their key.
//!
//! One Redis could run a blind `SADD` or `ZADD` after any concurrent `DEL`, so in a cache it outlives that. An addition is not blind if
//! its script has used the key before, if its transaction has watched the key, or if either has deleted the key to fill it anew.

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::Eviction;
use sterna_core::evaluation::EvalRound;

use super::{Db, Waiting};

/// What the current statement knows about its keys.
#[derive(Debug)]
pub(super) struct Blindness {
    /// Whether blind additions differ from others in this partition.
    matters: bool,
    /// Whether additions to a stored key are blind. The first use of the key decides.
    is_blind: BTreeMap<Bytes, bool>,
}

impl Blindness {
    pub(super) fn new(round: &EvalRound) -> Self {
        Self {
            matters: round.cache.eviction != Eviction::Never
                && !round.cache.whole_sets
                && !round.is_single_region,
            is_blind: BTreeMap::new(),
        }
    }

    pub(super) fn begin_statement(&mut self) {
        self.is_blind.clear();
    }
}

impl Db<'_> {
    /// Records that the rest of the statement may depend on what these keys hold.
    pub(crate) fn note_checked<'k>(&mut self, keys: impl IntoIterator<Item = &'k Bytes>) {
        if self.blindness.matters {
            for key in keys {
                let stored = self.stored(key);
                self.blindness.is_blind.entry(stored).or_insert(false);
            }
        }
    }

    /// Records that what the statement adds to a key from now on is a refill, which stays or goes as a whole.
    pub(super) fn note_deleted(&mut self, key: &Bytes) {
        if self.blindness.matters && self.waiting == Waiting::Never {
            let stored = self.stored(key);
            self.blindness.is_blind.insert(stored, false);
        }
    }

    /// Records that the current command has added members, and would have done so to a missing key.
    pub(crate) fn note_added<'m>(
        &mut self,
        key: &Bytes,
        members: impl IntoIterator<Item = &'m Bytes>,
    ) {
        if !self.blindness.matters {
            return;
        }

        let stored = self.stored(key);
        let is_blind = self
            .blindness
            .is_blind
            .entry(stored.clone())
            .or_insert(true);
        if *is_blind && let Some(object) = self.cache.changed_object(&stored) {
            for member in members {
                object.note_blind(member);
            }
        }
    }
}
