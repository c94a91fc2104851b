//! [`Command::Sweep`](crate::Command::Sweep): deletes some of the garbage that is due. See [`super`] for when it is.
//!
//! All replicas delete the same. So what ends a sweep is counted in stored records, never in time or in what a replica remembers.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::model::clear::Clear;
use crate::model::element::{cleared_tags, stored_key};
use crate::model::record::Record;
use crate::model::store::{ColumnFamily, Span, Store, StoreError, decode_value, save};
use crate::state::migrate::Rule;
use crate::state::partition::PartitionData;
use crate::state::redis::RedisKeys;
use crate::state::tables::Tables;
use crate::state::{names, scan_records};
use crate::{Element, PartitionId, RecordKey, Wall};

/// What one sweep spends on each kind of garbage, so that client writes need not wait long. See [`sweep_cost`].
pub(crate) const SWEEP_BUDGET: usize = 512;
/// The cost of finding the members of a cleared collection.
const CLEAR_COST: usize = 4;

/// What it costs to sweep a record of this size, in bytes.
pub(in crate::state) fn sweep_cost(element: &Element, bytes: usize) -> usize {
    if matches!(element, Element::Clear(_)) {
        CLEAR_COST
    } else {
        1 + bytes / 4_096
    }
}

/// Lets the leader pace its sweeps. The numbers count from when the partition was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SweepProgress {
    /// The sweeps that were applied.
    pub(crate) sweeps: usize,
    /// Whether the last sweep has left garbage that is due.
    pub(crate) is_behind: bool,
    /// What it would cost to sweep all that other commands have written.
    pub(crate) written: usize,
}

/// Up to cluster version 6: how far the members of a cleared collection were searched. Nothing before this point is covered by the clear,
/// because what it covers is never written again. So this saves time, but changes no result.
#[derive(Clone, Debug)]
pub(super) struct SweptMembers {
    /// The entry of the garbage index that led to the clear.
    entry: Vec<u8>,
    clear: Clear,
    /// The name of the last record that was read.
    upto: Vec<u8>,
}

/// Deletes garbage, and lets the data models delete theirs.
pub(in crate::state) struct Sweeper<'a> {
    partition: PartitionId,
    data: &'a mut PartitionData,
}

impl<'a> Sweeper<'a> {
    pub(in crate::state) fn new(data: &'a mut PartitionData) -> Self {
        let partition = data.id();
        Self { partition, data }
    }

    fn redis(&mut self) -> RedisKeys<'_> {
        RedisKeys::new(self.data)
    }

    /// Deletes some garbage.
    pub(in crate::state) fn sweep(&mut self, store: &mut impl Store) -> Result<(), StoreError> {
        let before = self.data.garbage().progress;
        if !self.redis().empty_some(store)? {
            self.sweep_garbage(store)?;
        }
        self.data.garbage_mut().refill(store)?;
        let now = Wall(self.data.state().coverage.collected_at.micros);
        self.data.garbage_mut().progress = SweepProgress {
            sweeps: before.sweeps + 1,
            is_behind: self.data.garbage_at().is_some_and(|at| at <= now),
            written: before.written,
        };
        Ok(())
    }

    fn sweep_garbage(&mut self, store: &mut impl Store) -> Result<(), StoreError> {
        self.sweep_records(store)?;

        let until = self.data.state().responses_until();
        self.data
            .garbage_mut()
            .sweep_responses(until, SWEEP_BUDGET, store)?;
        Tables::new(self.data).sweep_tables(store)?;

        let mut budget = SWEEP_BUDGET;
        while budget > 0
            && let Some(entry) = self.data.garbage().cleared.first().map(<[u8]>::to_vec)
        {
            if self.sweep_cleared(&entry, &mut budget, store)? {
                self.data.garbage_mut().cleared.remove(entry, store);
                self.data.garbage_mut().cleared.refill(store)?;
            }
            if !self.has_bounded_sweeps() {
                break;
            }
        }
        Ok(())
    }

    /// Whether sweeps count all that they read. If not, a sweep takes one cleared collection, and counts only deletions, of any size.
    fn has_bounded_sweeps(&self) -> bool {
        Rule::BoundedSweep.is_in(self.data.state().cluster_version)
    }

    /// Deletes tombstones and expired versions.
    fn sweep_records(&mut self, store: &mut impl Store) -> Result<(), StoreError> {
        let now = Wall(self.data.state().coverage.collected_at.micros);
        let later = Wall(now.0.saturating_add(1));
        let due = names::garbage_until(self.partition, now);
        let (mut spent, mut emptied) = (0, BTreeMap::new());
        let index = &self.data.garbage().records;
        for name in index.entries(due, SWEEP_BUDGET, store)? {
            if spent >= SWEEP_BUDGET && self.has_bounded_sweeps() {
                break;
            }
            let stored = names::record_of_garbage(&name).unwrap_or_default().to_vec();
            self.data.garbage_mut().records.remove(name, store);
            let Some(key) = RecordKey::of_stored(&stored) else {
                continue;
            };
            let record = self.data.load(&key, store)?;
            spent += sweep_cost(&key.element, record.as_ref().map_or(0, Record::size));
            // Without their clear, members that are not deleted yet would come back.
            let has_members = matches!(key.element, Element::Clear(_)) && {
                let cleared = names::cleared(self.partition, &stored);
                store.get(ColumnFamily::Meta, &cleared)?.is_some()
            };
            let is_too_new = record
                .as_ref()
                .is_some_and(|it| self.is_too_new_to_expire(it));

            let collected = &self.data.state().coverage.collected;
            let is_collected_floor = key.element == Element::Floor
                && matches!(&record, Some(Record::Latest(it)) if collected.covers(it.dot));
            let mut redis = self.redis();
            let is_hiding =
                is_collected_floor && redis.remove_below_floor(&key.key, &mut spent, store)?;

            let left = if is_too_new || has_members || is_hiding {
                record
            } else {
                record.and_then(|record| record.collect(&self.data.state().coverage))
            };
            self.data.replace(&key, left.as_ref(), later, store)?;
            let Some(left) = left else {
                emptied.insert(key.key, stored);
                continue;
            };
            // Check again later what cannot be deleted yet.
            if let Some(at) = left.garbage_at(later) {
                self.data
                    .garbage_mut()
                    .add_record(at.max(later), &stored, store);
            }
        }
        for (key, stored) in emptied {
            if !self.redis().remove_rest(&key, store)? {
                self.data.garbage_mut().add_record(later, &stored, store);
            }
        }
        Ok(())
    }

    /// Whether a version that was written after the last collection expires before its time. That time may be from clocks that
    /// were far ahead, so the version may still be live. The next collection covers it.
    fn is_too_new_to_expire(&self, record: &Record) -> bool {
        let Record::Siblings(siblings) = record else {
            return false;
        };
        let coverage = &self.data.state().coverage;
        let at = Wall(coverage.collected_at.micros);
        let mut expired = siblings.versions.iter().filter(|one| !one.is_live(at));
        Rule::ExpiryByClock.is_in(self.data.state().cluster_version)
            && expired.any(|version| !coverage.collected.covers(version.dot))
    }

    /// Deletes members or fields of a cleared collection until the budget is spent. Returns whether none are left.
    fn sweep_cleared(
        &mut self,
        entry: &[u8],
        budget: &mut usize,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        let is_bounded = self.has_bounded_sweeps();
        let stored = names::record_of_cleared(entry).unwrap_or_default();
        let Some(key) = RecordKey::of_stored(stored) else {
            return Ok(true);
        };
        let (Element::Clear(collection), Some(Record::Clear(clear))) =
            (&key.element, self.data.load(&key, store)?)
        else {
            return Ok(true);
        };
        let mut upto: Option<Vec<u8>> = if is_bounded {
            let value = store.get(ColumnFamily::Meta, entry)?;
            let value = value.filter(|value| !value.is_empty());
            let upto = value.map(|value| decode_value(ColumnFamily::Meta, entry, &value));
            upto.transpose()?
        } else {
            let swept = self.data.garbage_mut().swept.take();
            let swept = swept.filter(|swept| swept.entry == entry && swept.clear == clear);
            swept.map(|swept| swept.upto)
        };
        let prefix = stored_key(self.partition.records(), &key.key);
        let mut covered = Vec::new();
        for &tag in cleared_tags(*collection) {
            if *budget == 0 {
                break;
            }
            let mut span = Span::prefix(&[prefix.as_slice(), &[tag]].concat());
            if let Some(upto) = &upto {
                span = span.after(upto);
            }
            let visit = |name: &[u8], record: Record| {
                let Some(member) = RecordKey::of_stored(name) else {
                    return ControlFlow::Continue(());
                };
                let left = record.clone().without_cleared(&member.element, &clear);
                let is_covered = left.as_ref() != Some(&record);
                *budget = budget.saturating_sub(if is_bounded {
                    sweep_cost(&member.element, name.len() + record.size())
                } else {
                    usize::from(is_covered)
                });
                covered.extend(is_covered.then_some((member, left)));
                if *budget > 0 {
                    return ControlFlow::Continue(());
                }
                upto = Some(name.to_vec());
                ControlFlow::Break(())
            };
            scan_records(store, &span, visit)?;
        }
        let now = Wall(self.data.state().closed_timestamp.micros);
        let mut counters = Vec::new();
        for (member, left) in covered {
            if matches!(left, Some(Record::Counter(_))) {
                counters.push(member.element);
            } else {
                self.data.replace(&member, left.as_ref(), now, store)?;
            }
        }
        self.redis()
            .reset_hidden(&key.key, counters, &clear, store)?;

        let Some(upto) = upto.filter(|_| *budget == 0) else {
            *budget = budget.saturating_sub(CLEAR_COST);
            return Ok(true);
        };
        let entry = entry.to_vec();
        if is_bounded {
            // A later clear adds the entry again, without this cursor.
            save(store, ColumnFamily::Meta, entry, &upto);
        } else {
            self.data.garbage_mut().swept = Some(SweptMembers { entry, clear, upto });
        }
        Ok(false)
    }
}
