//! Garbage collection of deleted and expired records.
//!
//! A tombstone may be deleted only when no region can still send something older than it. The leader ensures that in
//! two steps (see `Replicator::collect`): it notes which changes **all** regions have, and which changes **any** region
//! has. When all regions have the latter, the former become `Coverage::collected`. One step is not enough: an older write
//! may still be on its way to a region that already has the delete.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::expired::{ExpiredPage, ExpiredQuery};
use crate::part::{cleared_tags, stored_key};
use crate::record::{Clear, Record};
use crate::store::{ColumnFamily, Span, Store, StoreError, load};
use crate::{
    Feature, Origin, Part, PartitionId, Read, RecordKey, RegionId, Timestamp, VersionVector, Wall,
};

use super::garbage::names_in;
use super::{StateMachine, entries, names};

/// The most records that one [`super::Command::Sweep`] reads, so that client writes need not wait long.
const SWEEP_RECORDS: usize = 512;

/// A search for expired values ends after reading this many bytes of records.
const EXPIRED_BYTES: usize = 4 << 20;

/// How far the members of a cleared collection were searched. Nothing before this point is covered by the clear, because
/// what it covers is never written again. So this saves time, but changes no result.
#[derive(Clone, Debug)]
pub(super) struct SweptMembers {
    /// The entry of the garbage index that led to the clear.
    entry: Vec<u8>,
    clear: Clear,
    /// The name of the last record that was read.
    upto: Vec<u8>,
}

/// Finds records with expired values.
pub fn expired_values(
    partition: PartitionId,
    query: ExpiredQuery,
    store: &impl Read,
) -> Result<ExpiredPage, StoreError> {
    let ExpiredQuery { after, until } = query;
    let span = names::garbage_until(partition, until).after(&after);
    let entries = names_in(ColumnFamily::Meta, &span, SWEEP_RECORDS, store)?;
    let mut page = ExpiredPage {
        records: Vec::new(),
        upto: after,
        is_last: entries.len() < SWEEP_RECORDS,
    };
    let mut bytes = 0;
    for entry in entries {
        let name = names::record_of_garbage(&entry).unwrap_or_default();
        // An expired expiry still hides its key.
        if let Some(key) = RecordKey::of_stored(name).filter(|key| key.part != Part::Expiry)
            && let Some(record) = load::<Record>(store, ColumnFamily::Records, name)?
        {
            bytes += key.size() + record.size();
            let left = record.clone().without_expired(until);
            if left != record {
                page.records.push((key, Some(left)));
            }
        }
        page.upto = entry;
        if bytes > EXPIRED_BYTES {
            page.is_last = false;
            break;
        }
    }
    Ok(page)
}

impl StateMachine {
    /// Raises `Coverage::collected` and `Coverage::collected_at`.
    pub(super) fn collect(&mut self, collected: &VersionVector, at: Timestamp) {
        let coverage = &mut self.state.coverage;
        coverage.collected.join(collected);
        coverage.collected_at = coverage.collected_at.max(at);
        // No new write may be older than a collected tombstone.
        self.state.closed_timestamp = self.state.closed_timestamp.max(at);
    }

    /// Deletes some garbage.
    pub(super) fn sweep(&mut self, store: &mut impl Store) -> Result<(), StoreError> {
        let now = Wall(self.state.coverage.collected_at.micros);
        let later = Wall(now.0.saturating_add(1));
        let due = names::garbage_until(self.partition, now);
        for name in self.garbage.entries(due, SWEEP_RECORDS, store)? {
            let stored = names::record_of_garbage(&name).unwrap_or_default().to_vec();
            store.set(ColumnFamily::Meta, name, None);
            let Some(key) = RecordKey::of_stored(&stored) else {
                continue;
            };
            let record = self.load(&key, store)?;
            // Without their clear, members that are not deleted yet would come back.
            let cleared = names::cleared(self.partition, &stored);
            let is_too_new = record
                .as_ref()
                .is_some_and(|it| self.is_too_new_to_expire(it));
            let left = if is_too_new || store.get(ColumnFamily::Meta, &cleared)?.is_some() {
                record
            } else {
                record.and_then(|record| record.collect(&self.state.coverage))
            };
            self.replace(&key, left.as_ref(), later, store)?;
            // Check again later what cannot be deleted yet.
            if let Some(at) = left.and_then(|left| left.garbage_at(later)) {
                let again = names::garbage(self.partition, at.max(later), &stored);
                self.garbage.add(again, store);
            }
        }
        let expired = names::idempotency_expired(self.partition, self.state.responses_until());
        for name in self.garbage.entries(expired, SWEEP_RECORDS, store)? {
            store.set(
                ColumnFamily::Meta,
                names::idempotency(self.partition, names::id_of(&name)),
                None,
            );
            store.set(ColumnFamily::Meta, name, None);
        }
        let cleared = names::all_cleared(self.partition);
        for name in self.garbage.entries(cleared, 1, store)? {
            if self.sweep_cleared(&name, store)? {
                store.set(ColumnFamily::Meta, name, None);
            }
        }
        self.garbage.update(self.partition, store)
    }

    /// Whether a version that was written after the last collection expires before its time. That time may be from clocks that
    /// were far ahead, so the version may still be live. The next collection covers it.
    fn is_too_new_to_expire(&self, record: &Record) -> bool {
        let Record::Siblings(siblings) = record else {
            return false;
        };
        let coverage = &self.state.coverage;
        let at = Wall(coverage.collected_at.micros);
        let mut expired = siblings.versions.iter().filter(|one| !one.is_live(at));
        Feature::ExpiryByClock.is_in(self.state.level)
            && expired.any(|version| !coverage.collected.covers(version.dot))
    }

    /// Deletes some members or fields of a cleared collection. Returns whether none are left.
    fn sweep_cleared(&mut self, name: &[u8], store: &mut impl Store) -> Result<bool, StoreError> {
        let stored = names::record_of_cleared(name).unwrap_or_default();
        let Some(key) = RecordKey::of_stored(stored) else {
            return Ok(true);
        };
        let (Part::Clear(collection), Some(Record::Clear(clear))) =
            (&key.part, self.load(&key, store)?)
        else {
            return Ok(true);
        };
        let prefix = stored_key(self.partition.keyspace, &key.key);
        let swept = self.swept.take();
        let swept = swept.filter(|swept| swept.entry == name && swept.clear == clear);
        let (mut covered, mut last) = (Vec::new(), None);
        for &tag in cleared_tags(*collection) {
            if covered.len() >= SWEEP_RECORDS {
                // The next pass goes on after `last`.
                break;
            }
            let mut span = Span::prefix(&[prefix.as_slice(), &[tag]].concat());
            if let Some(swept) = &swept {
                span = span.after(&swept.upto);
            }
            entries(
                store,
                ColumnFamily::Records,
                &span,
                |name, record: Record| {
                    last = Some(name.to_vec());
                    let left = record.clone().without_cleared(&clear);
                    if left.as_ref() != Some(&record) {
                        covered.extend(RecordKey::of_stored(name).map(|key| (key, left)));
                    }
                    if covered.len() < SWEEP_RECORDS {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                },
            )?;
        }
        let now = Wall(self.state.closed_timestamp.micros);
        for (key, left) in &covered {
            self.replace(key, left.as_ref(), now, store)?;
        }
        let is_done = covered.len() < SWEEP_RECORDS;
        self.swept = last.filter(|_| !is_done).map(|upto| SweptMembers {
            entry: name.to_vec(),
            clear,
            upto,
        });
        Ok(is_done)
    }

    /// Trims a change log up to a change.
    pub(super) fn trim(
        &mut self,
        origin: Origin,
        upto: u64,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let upto = upto.min(self.state.coverage.applied.get(origin));
        let start = self.state.logs.get(&origin).map_or(0, |log| log.start);
        let span = names::changes(self.partition, origin, start, upto);
        let mut trimmed = Vec::new();
        store.range(ColumnFamily::Logs, &span, &mut |name, stored| {
            trimmed.push((name.to_vec(), stored.len() as u64));
            ControlFlow::Continue(())
        })?;
        let log = self.state.logs.entry(origin).or_default();
        // An entry that also has later changes stays in the log.
        log.start = log.start.max(upto);
        for (name, bytes) in trimmed {
            log.bytes = log.bytes.saturating_sub(bytes);
            store.set(ColumnFamily::Logs, name, None);
        }
        Ok(())
    }

    /// Keeps the latest known incarnation of each region.
    pub(super) fn merge_incarnations(&mut self, incarnations: &BTreeMap<RegionId, u32>) {
        for (region, incarnation) in incarnations {
            let known = self.state.coverage.incarnations.entry(*region).or_default();
            *known = (*known).max(*incarnation);
        }
    }
}
