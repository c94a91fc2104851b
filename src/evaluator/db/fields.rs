//! Deletes expired hash fields, and tells `WATCH` when the next one expires.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sterna_core::state::{
    Intent, Keep, KeyTime, KeyType, KeyUpdate, KeyView, Life, Sweepable, Ttl,
};
use sterna_core::{Element, KeyChange, Timestamp, Wall, Write};

use super::Db;
use crate::error::Result;
use crate::object::LoadScope;
use crate::types::hash::Hash;

/// The fields that a round sweeps.
#[derive(Default)]
pub(super) struct SweptFields {
    /// Their stored names, by their stored keys.
    by_key: BTreeMap<Bytes, BTreeSet<Bytes>>,
    /// The last deadline that has passed.
    until: Wall,
}

impl Db<'_> {
    /// Sweeps a field of a stored key. The state machine decides whether it has expired, so that a hash whose writes are never all applied
    /// is swept, too. Nothing changes that the cache shows.
    pub(super) fn sweep_field(
        &mut self,
        key: &Bytes,
        name: &Bytes,
        sweepable: &Sweepable,
    ) -> Result<()> {
        let view = KeyView::plain(self.source.keyspace, key);
        if !view.are_field_deadlines_within(name, &sweepable.stable, self.source.store)? {
            return Ok(());
        }

        // The sweep of the key comes first. Until then, a renewal may bring back values that decide whether the field expires.
        let is_first = !self.swept_fields.by_key.contains_key(key);
        if is_first && self.source.view(key)?.has_passed() {
            return Ok(());
        }

        self.swept_fields.until = *sweepable.deadlines.end();
        let names = self.swept_fields.by_key.entry(key.clone()).or_default();
        names.insert(name.clone());
        Ok(())
    }

    /// One write for each hash whose fields this round sweeps.
    pub(super) fn take_swept_fields(&mut self) -> Vec<Write> {
        let SweptFields { by_key, until } = std::mem::take(&mut self.swept_fields);
        let hashes = by_key.into_iter();
        hashes
            .map(|(key, names)| self.sweep_of(key, names, until))
            .collect()
    }

    fn sweep_of(&self, key: Bytes, names: BTreeSet<Bytes>, until: Wall) -> Write {
        let update = KeyUpdate {
            time: KeyTime {
                now: until,
                ..KeyTime::default()
            },
            keep: Keep::All,
            ttl: Ttl::Untouched,
            elements: KeyChange {
                remove: names.into_iter().map(Element::FieldDeadline).collect(),
                ..KeyChange::default()
            },
            trimmed: Vec::new(),
            intent: Intent::default(),
        };
        let life = Life {
            birth: Some(Timestamp::ZERO),
            ..self.life
        };
        Write::update(key, update, life)
    }

    /// When the next field of a key expires, in milliseconds since 1970. That needs all of a hash with deadlines.
    pub(super) fn next_field_deadline(&mut self, key: &Bytes) -> Result<Option<u64>> {
        if self.key_type(key)? != Some(KeyType::Hash) {
            return Ok(None);
        }

        let view = KeyView::plain(self.source.keyspace, &self.stored(key));
        let is_partial = self.object(key, LoadScope::TYPE)?.is_partial();
        let hash = if is_partial && view.has_field_deadlines(self.source.store)? {
            self.read::<Hash>(key)?
        } else {
            self.read_named::<Hash>(key, [])?
        };
        Ok(hash.and_then(Hash::next_deadline))
    }
}
