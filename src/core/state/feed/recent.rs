//! Reads the change logs backwards, for the records that have changed in the last seconds.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::store::{ColumnFamily, StoreError, continue_if};
use crate::state::partition::PartitionData;
use crate::state::{ChangeLogEntry, decoded, names};
use crate::{Dot, Order, Origin, Read, Record, RecordKey, Timestamp, VersionVector, Visit, Wall};

use super::{Page, VisibleValue};

/// How far back a change counts as recent, in microseconds. A backup follower that keeps up is two seconds behind at most.
const RECENT_MICROS: u64 = 10_000_000;
/// The most names that are read from the logs of a partition. The state machine applies nothing else meanwhile.
const NAMES_MAX: usize = 32_768;
/// The most bytes of recent names and values. They must fit into one row, and into one message.
pub(in crate::state) const BYTES_MAX: usize = 8 << 20;

/// The latest entries of the change logs, with the names of those records that are of interest.
pub(in crate::state) struct RecentChanges {
    /// The latest of each origin come first.
    entries: Vec<Entry>,
    applied: VersionVector,
    /// Whoever has these changes has the present state of all records of interest.
    pub(in crate::state) needs: VersionVector,
}

struct Entry {
    /// The change before its first one.
    after: Dot,
    /// How many later entries its origin has.
    rank: usize,
    keys: Vec<RecordKey>,
}

impl RecentChanges {
    /// Reads the logs back to `floor`, or as far as the limits allow.
    pub(in crate::state) fn read(
        data: &PartitionData,
        floor: &VersionVector,
        is_of_interest: impl Fn(&RecordKey) -> bool,
        store: &impl Read,
    ) -> Result<Self, StoreError> {
        let state = data.state();
        let applied = state.coverage.applied.clone();
        let start_of = |origin| floor.get(origin).max(state.log_start(origin));

        let logs = applied.iter().filter(|it| it.number > start_of(it.origin));
        let names_max = NAMES_MAX / logs.count().max(1);

        let mut entries = Vec::new();
        let mut needs = VersionVector::default();
        for Dot { origin, number } in applied.iter() {
            let mut reached = number;
            let mut last_of_interest = None;
            let mut rank = 0;
            let mut name_count = 0;

            let visit = |name: &[u8], ChangeLogEntry { after, mut keys }| {
                name_count += keys.len();
                keys.retain(&is_of_interest);
                if !keys.is_empty() {
                    last_of_interest.get_or_insert(names::upto_of(name));
                }

                reached = after;
                let after = Dot {
                    origin,
                    number: after,
                };
                entries.push(Entry { after, rank, keys });
                rank += 1;
                continue_if(name_count < names_max)
            };
            if number > start_of(origin) {
                let span = names::changes(data.id(), origin, start_of(origin), number);
                let space = ColumnFamily::Logs;
                let scan = |visit: Visit<'_>| store.scan(space, &span, Order::Descending, visit);
                decoded(space, scan, visit)?;
            }

            let number = last_of_interest.unwrap_or(reached);
            needs.add(Dot { origin, number });
        }

        // So a busy origin does not use up the bytes of the others.
        entries.sort_by_key(|entry| entry.rank);
        Ok(Self {
            entries,
            applied,
            needs,
        })
    }

    /// Passes the records of the recent entries to `keep`, until that has no room for those of one entry.
    ///
    /// Returns the changes that a reader must have, so that the kept records are all that it lacks.
    pub(in crate::state) fn keep(
        self,
        data: &PartitionData,
        now: Wall,
        store: &impl Read,
        mut keep: impl FnMut(Vec<RecordKey>) -> Result<bool, StoreError>,
    ) -> Result<VersionVector, StoreError> {
        let latest = self.applied.iter().map(|dot| (dot.origin, dot.number));
        let mut since: BTreeMap<Origin, u64> = latest.collect();
        let mut old_origins = BTreeSet::new();

        for Entry { after, keys, .. } in self.entries {
            if old_origins.contains(&after.origin) || is_old(data, keys.first(), now, store)? {
                old_origins.insert(after.origin);
                continue;
            }
            if !keep(keys)? {
                break;
            }
            since.insert(after.origin, after.number);
        }

        let since = since.into_iter();
        let since: VersionVector = since
            .map(|(origin, number)| Dot { origin, number })
            .collect();
        Ok(since.meet(&self.needs))
    }

    /// What the feed of a Redis keyspace would send for the recent entries, and the changes that its reader must have.
    pub(super) fn feed_items(
        self,
        data: &PartitionData,
        now: Wall,
        store: &impl Read,
    ) -> Result<(Vec<(RecordKey, VisibleValue)>, VersionVector), StoreError> {
        let mut page = Page::new(data.id(), data.partitions(), data.state(), now, store);
        page.change_bytes_max = BYTES_MAX;

        let since = self.keep(data, now, store, |keys| {
            let kept = page.items.len();
            for key in keys {
                page.add_change(key)?;
                if page.bytes > BYTES_MAX {
                    page.items.truncate(kept);
                    return Ok(false);
                }
            }
            Ok(true)
        })?;
        Ok((page.sorted_items(), since))
    }
}

/// Whether a record was last written long ago. The entries of the logs have no times, but none that names it can be later.
fn is_old(
    data: &PartitionData,
    key: Option<&RecordKey>,
    now: Wall,
    store: &impl Read,
) -> Result<bool, StoreError> {
    let record = key.map(|key| data.load(key, store)).transpose()?;
    let Some(Record::Latest(version)) = record.flatten() else {
        return Ok(false);
    };

    let oldest = Timestamp::at(Wall(now.0.saturating_sub(RECENT_MICROS)));
    Ok(version.timestamp < oldest)
}
