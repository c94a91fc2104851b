//! Stale entries in the index of garbage.
//!
//! A value with a time to live gets an entry for its expiry, which has the name of its record. If the value is deleted earlier, the entry
//! stays until its time, because to find it would cost each write a lookup. A purge cannot wait that long.

use serde::{Deserialize, Serialize};

use crate::model::element::HASH_END;
use crate::model::store::{ColumnFamily, Span, Store, StoreError, continue_if};
use crate::state::index::names_in;
use crate::state::{State, names};
use crate::{Coverage, PartitionId, Read, Wall};

use super::{Garbage, SWEEP_BUDGET};

/// A position ends after the time and the hash of the key, so that it does not show the key.
const POSITION_BYTES: usize = names::TIMED_PREFIX_BYTES + HASH_END;

/// A page of the index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StaleEntries {
    /// The page, if it has a stale entry.
    pub found_in: Option<Span>,
    /// The position of the next page, if there is one.
    pub next: Option<Vec<u8>>,
}

/// Reads about as many entries as a sweep does, from a position on.
pub(in crate::state) fn stale_entries(
    partition: PartitionId,
    from: &[u8],
    store: &impl Read,
) -> Result<StaleEntries, StoreError> {
    let coverage = State::load(partition, store)?.coverage;
    let rest = future_entries(partition, &coverage).starting_at(from);

    let mut entries: Vec<Vec<u8>> = Vec::new();
    let mut next = None;
    store.range(ColumnFamily::Meta, &rest, &mut |entry, _| {
        let position = entry.get(..POSITION_BYTES).unwrap_or(entry);
        let is_new = entries.last().is_none_or(|it| !it.starts_with(position));

        if is_new && entries.len() >= SWEEP_BUDGET {
            next = Some(position.to_vec());
        } else {
            entries.push(entry.to_vec());
        }
        continue_if(next.is_none())
    })?;

    // The end is fixed even on the last page. Otherwise the command would also read all that clients add meanwhile.
    let last = entries.last().and_then(|it| it.get(..POSITION_BYTES));
    let page = Span {
        to: last.and_then(|position| Span::prefix(position).to),
        ..rest
    };

    for entry in &entries {
        if is_stale(entry, store)? {
            let found_in = Some(page);
            return Ok(StaleEntries { found_in, next });
        }
    }
    let found_in = None;
    Ok(StaleEntries { found_in, next })
}

/// The entries that the next sweeps will not reach. An earlier one without a record is not stale: it has a sweep look at its key again.
fn future_entries(partition: PartitionId, coverage: &Coverage) -> Span {
    let [index, ..] = names::timed_indexes(partition);
    let first_time = Wall(coverage.collected_at.micros.saturating_add(2));

    index.starting_at(&names::garbage(partition, first_time, &[]))
}

fn is_stale(entry: &[u8], store: &impl Read) -> Result<bool, StoreError> {
    let record = names::record_of_garbage(entry).unwrap_or_default();
    Ok(store.get(ColumnFamily::Records, record)?.is_none())
}

impl Garbage {
    /// Applies [`Command::DropStaleEntries`](crate::Command::DropStaleEntries).
    pub(in crate::state) fn drop_stale_entries(
        &mut self,
        page: &Span,
        coverage: &Coverage,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let span = future_entries(self.partition, coverage).within(page);

        for entry in names_in(ColumnFamily::Meta, &span, usize::MAX, store)? {
            if is_stale(&entry, store)? {
                self.records.remove(entry, store);
            }
        }
        Ok(())
    }
}
