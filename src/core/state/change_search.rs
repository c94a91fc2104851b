//! Searches the change logs for a few keys, to find out whether they were written after a version vector.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::model::store::{ColumnFamily, StoreError, continue_if};
use crate::{Dot, Origin, PartitionId, Read, VersionVector};

use super::{ChangeLogEntry, ScanProgress, State, entries, names};

/// The result of [`search_changes`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangeSearch {
    /// For each key: the number of entries after its version vector that were found to name it.
    pub counts: Vec<usize>,
    /// Whether the keys have had no other writes.
    pub is_complete: bool,
    /// How many changed records the search has looked at.
    pub records_read: usize,
}

/// Counts the writes to stored keys, each after its own version vector. Stops after about `records_max` changed records.
pub fn search_changes(
    partition: PartitionId,
    keys: &[(Bytes, VersionVector)],
    records_max: usize,
    store: &impl Read,
) -> Result<ChangeSearch, StoreError> {
    let state = State::load(partition, store)?;
    let applied = &state.coverage.applied;

    // A scan or a repair changes records before the change log has their changes. A recovery may have lost changes.
    let is_all_logged = applied.includes(&state.ahead)
        && !state.cache.is_emptying()
        && ScanProgress::load(partition, store)?.is_none();
    let has_lost_nothing = keys.iter().all(|(_, since)| applied.includes(since));

    let mut search = ChangeSearch {
        counts: vec![0; keys.len()],
        is_complete: is_all_logged && has_lost_nothing,
        records_read: 0,
    };
    let mut wanted = BTreeMap::<_, Vec<_>>::new();
    for (index, (key, since)) in keys.iter().enumerate() {
        wanted.entry(key).or_default().push((index, since));
    }

    for Dot { origin, number } in applied.iter() {
        let numbers = keys.iter().map(|(_, since)| since.get(origin));
        let Some(after) = numbers.min().filter(|after| *after < number) else {
            continue;
        };
        search.is_complete &= after >= state.log_start(origin);

        let visit = |name: &[u8], entry: ChangeLogEntry| {
            let mut named = Vec::from_iter(entry.keys.iter().map(|record| &record.key));
            named.retain(|key| wanted.contains_key(key));
            named.sort_unstable();
            named.dedup();
            for (index, since) in named.iter().filter_map(|key| wanted.get(key)).flatten() {
                search.count(*index, since, origin, (entry.after, names::upto_of(name)));
            }

            search.records_read += entry.keys.len().max(1);
            continue_if(search.records_read <= records_max)
        };
        let span = names::changes(partition, origin, after, number);
        entries(store, ColumnFamily::Logs, &span, visit)?;
    }

    search.is_complete &= search.records_read <= records_max;
    Ok(search)
}

impl ChangeSearch {
    /// Notes an entry that names the key with this index, and has the changes of `origin` after one number and up to another.
    fn count(
        &mut self,
        index: usize,
        since: &VersionVector,
        origin: Origin,
        (after, upto): (u64, u64),
    ) {
        let known = since.get(origin);
        if upto <= known {
            return;
        }

        // The page of another region may repeat earlier changes, and the key may belong to those.
        if after < known {
            self.is_complete = false;
        } else if let Some(count) = self.counts.get_mut(index) {
            *count += 1;
        }
    }
}
