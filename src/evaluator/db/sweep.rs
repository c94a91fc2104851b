//! Deletes expired keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::state::{
    Intent, Keep, KeyType, KeyUpdate, KeyView, Life, SweepPlan, Sweepable, Ttl,
};
use sterna_core::{KeyChange, Timestamp, Wall, Write};

use super::Db;
use crate::error::{Error, Result};
use crate::object::LoadScope;
use crate::types::value::Value;

/// A round stops sweeping after reading this many records per key of its quota.
const RECORDS_PER_KEY: usize = 16;

impl Db<'_> {
    /// Deletes the next expired keys. Must be called before any command batch has changed something.
    pub(crate) fn sweep(&mut self, sweepable: &Sweepable) -> Result<()> {
        let (mut after, limit) = self.cache.jobs.sweep_slice();
        if limit == 0 {
            return Ok(());
        }
        let (keyspace, store) = (self.partition.records(), self.source.store);
        // One extra key shows whether any are left.
        let due = sweepable.due(self.partition, after.as_ref(), limit + 1, store)?;
        // Unapplied writes may have changed the deadlines of these keys.
        let mut unapplied = BTreeSet::new();
        if !due.is_empty() {
            unapplied.extend(self.cache.unapplied().cloned());
        }
        let mut records = 0;
        let records_full = self.cache.records_read() + limit * RECORDS_PER_KEY;
        for (number, deadline) in due.into_iter().enumerate() {
            let is_full = number == limit || records + self.cache.records_read() >= records_full;
            if let Some(after) = after.take_if(|_| is_full) {
                self.cache.jobs.pause_sweep(after);
                return Ok(());
            }
            let key = &deadline.key;
            if let Some(field) = &deadline.field {
                self.catch_up_on_swept(&deadline)?;
                self.sweep_field(key, field, sweepable)?;
            } else if unapplied.insert(key.clone()) {
                // A key may have several deadlines. Its sweep is such a write, too.
                let plan = sweepable.plan(keyspace, key, store)?;
                if plan != SweepPlan::Wait {
                    self.catch_up_on_swept(&deadline)?;
                    self.sweep_key(key, plan, *sweepable.deadlines.end(), &mut records)?;
                }
            }
            after = Some(deadline);
        }
        self.cache.jobs.end_sweep();
        Ok(())
    }

    /// How many expired keys this round deletes.
    pub(crate) fn swept_keys(&self) -> usize {
        self.swept.len()
    }

    /// Removes what has expired of a key, and its expiry. A key that must be loaded first is left to the next pass.
    fn sweep_key(
        &mut self,
        key: &Bytes,
        plan: SweepPlan,
        until: Wall,
        records: &mut usize,
    ) -> Result<()> {
        let view = self.source.view(key)?;
        let key_type = match self.visible_type(key, &view, records) {
            Err(Error::Deferred(_)) => return Ok(()),
            found => found?,
        };
        let update = KeyUpdate {
            time: self.source.time,
            keep: if plan == SweepPlan::Siblings {
                Keep::All
            } else {
                key_type.map_or(Keep::Nothing, Keep::Only)
            },
            ttl: Ttl::Swept,
            elements: KeyChange::default(),
            trimmed: Vec::new(),
            intent: Intent {
                swept_until: until,
                ..Intent::default()
            },
        };
        self.cache.forget(key);
        let life = Life {
            birth: Some(Timestamp::ZERO),
            ..self.life
        };
        self.swept.push(Write::update(key.clone(), update, life));
        Ok(())
    }

    /// The type that a stored key shows. Only a large key needs the cache for that. Counts the records that it reads.
    pub(super) fn visible_type(
        &mut self,
        key: &Bytes,
        view: &KeyView,
        records: &mut usize,
    ) -> Result<Option<KeyType>> {
        let mut budget = self.source.sizes.small;
        let found = view.type_within(&mut budget, self.source.store)?;
        *records += self.source.sizes.small - budget;
        if let Some(key_type) = found {
            return Ok(key_type);
        }
        let object = self.cache.object(key, LoadScope::TYPE, &self.source)?;
        Ok(object.value().map(Value::key_type))
    }
}
