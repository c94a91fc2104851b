//! Resets the sums that the clear of a large Redis key hides; see [`TrimRange::Sums`](crate::TrimRange::Sums).
//!
//! Such a sum cannot just be deleted. Its origin may have added to it meanwhile, and then the old total must be subtracted. So each
//! region resets its copy, by an ordinary replicated change: in a sweep, or earlier if an addition is about to overwrite that total.

use bytes::Bytes;

use crate::model::store::{Store, StoreError};
use crate::state::read::{clear_of, load_record};
use crate::{
    Clear, Collection, Element, KeyspaceId, KeyspaceKind, PartitionId, Read, Record, RecordKey, Sum,
};

use super::RedisKeys;

impl RedisKeys<'_> {
    /// Resets the hidden sums of these counters, in one change.
    pub(in crate::state) fn reset_hidden(
        &mut self,
        key: &Bytes,
        counters: Vec<Element>,
        clear: &Clear,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        self.change_internally(key, store, |this, change, store| {
            for counter in counters {
                let name = change.element(counter);
                let mut sums = this.data.sums(&name, store)?;
                if clear.reset_hidden(&mut sums, change.dot) {
                    this.elements()
                        .put(name, &Record::Counter(sums), change, store)?;
                }
            }
            Ok(())
        })
    }

    /// Prepares the merge of a counter whose key has this clear. Returns whether either copy has a sum that clients can see.
    pub(super) fn prepare_sums(
        &mut self,
        key: &RecordKey,
        theirs: Option<&Record>,
        clear: &Clear,
        store: &mut impl Store,
    ) -> Result<bool, StoreError> {
        let is_visible = |sum: &Sum| !sum.is_reset() && !clear.hides(sum);
        if matches!(theirs, Some(Record::Counter(sums)) if sums.iter().any(is_visible)) {
            self.reset_hidden(&key.key, vec![key.element.clone()], clear, store)?;
            return Ok(true);
        }
        Ok(self.data.sums(key, store)?.iter().any(is_visible))
    }
}

/// The clear that may hide sums of this record. Even at cluster version 8, a region that is ahead may have sent one.
pub(in crate::state) fn clear_of_sums(
    partition: PartitionId,
    key: &RecordKey,
    store: &impl Read,
) -> Result<Option<Clear>, StoreError> {
    if partition.kind() != KeyspaceKind::Redis {
        return Ok(None);
    }
    clear_over(partition.records(), key, store)
}

/// Whether this record of a Redis key is a counter whose sums a clear has all removed.
pub(in crate::state) fn is_cleared_counter(
    keyspace: KeyspaceId,
    key: &RecordKey,
    store: &impl Read,
) -> Result<bool, StoreError> {
    let Some(clear) = clear_over(keyspace, key, store)? else {
        return Ok(false);
    };
    let Some(Record::Counter(sums)) = load_record(keyspace, key, store)? else {
        return Ok(false);
    };
    Ok(sums.iter().all(|sum| clear.covers_sum(sum)))
}

fn clear_over(
    keyspace: KeyspaceId,
    key: &RecordKey,
    store: &impl Read,
) -> Result<Option<Clear>, StoreError> {
    if !matches!(
        key.element,
        Element::FieldCounter(_) | Element::AddedScore(_)
    ) {
        return Ok(None);
    }

    let clear = clear_of(keyspace, &key.key, Collection::Map, store)?;
    Ok(clear.filter(Clear::has_sums))
}
