//! Deletes expired hash fields, and tells `WATCH` when the next one expires.

use bytes::Bytes;
use sterna_core::state::{
    Intent, Keep, KeyTime, KeyType, KeyUpdate, KeyView, Life, Sweepable, Ttl,
};
use sterna_core::{Element, KeyChange, Timestamp, Write};

use super::Db;
use crate::error::Result;
use crate::object::LoadScope;
use crate::types::hash::Hash;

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
        if self.source.view(key)?.has_passed() {
            return Ok(());
        }

        let update = KeyUpdate {
            time: KeyTime {
                now: *sweepable.deadlines.end(),
                ..KeyTime::default()
            },
            keep: Keep::All,
            ttl: Ttl::Untouched,
            elements: KeyChange {
                remove: vec![Element::FieldDeadline(name.clone())],
                ..KeyChange::default()
            },
            trimmed: Vec::new(),
            intent: Intent::default(),
        };
        let life = Life {
            birth: Some(Timestamp::ZERO),
            ..self.life
        };
        let write = Write::update(key.clone(), update, life);
        self.swept_fields.push(write);
        Ok(())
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
