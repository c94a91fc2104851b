//! Answers from the index, once it is complete.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::model::element::stored_key;
use crate::model::store::{ColumnFamily, Span, StoreError};
use crate::state::heads::Converted;
use crate::state::index::names_in;
use crate::state::names;
use crate::{Collection, Element, PartitionId, Read, RecordKey};

use super::{Counts, Kind, progress};

/// So many entries are read at a time.
const PAGE_ENTRIES: usize = 128;

/// The stored keys of one kind, in order.
pub(in crate::state) struct IndexedKeys {
    /// What precedes the key in each entry.
    prefix: Vec<u8>,
    /// The next entries.
    page: VecDeque<Vec<u8>>,
    is_last_page: bool,
}

impl IndexedKeys {
    /// `None` if the index is incomplete.
    pub(in crate::state) fn open(
        partition: PartitionId,
        kind: Kind,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<Self>, StoreError> {
        let is_complete = progress(partition, store)? == Converted::All;
        Ok(is_complete.then(|| Self {
            prefix: kind.entry(partition, &[]),
            page: VecDeque::new(),
            is_last_page: false,
        }))
    }

    /// The first key that does not come before `from`. That may only rise from call to call.
    pub(in crate::state) fn first_from(
        &mut self,
        from: &[u8],
        store: &(impl Read + ?Sized),
    ) -> Result<Option<&[u8]>, StoreError> {
        let start = self.prefix.len();
        let is_passed = |entry: &mut Vec<u8>| entry.get(start..) < Some(from);
        while self.page.pop_front_if(is_passed).is_some() {}

        if self.page.is_empty() && !self.is_last_page {
            let rest = Span::prefix(&self.prefix).starting_at(&[&self.prefix, from].concat());
            self.page = names_in(ColumnFamily::Meta, &rest, PAGE_ENTRIES, store)?.into();
            self.is_last_page = self.page.len() < PAGE_ENTRIES;
        }
        Ok(self.page.front().and_then(|entry| entry.get(start..)))
    }
}

/// The number of members or fields in a collection of an HTTP partition. `None` if only reading them can tell.
pub(in crate::state) fn collection_size(
    partition: PartitionId,
    key: &Bytes,
    collection: Collection,
    store: &(impl Read + ?Sized),
) -> Result<Option<u64>, StoreError> {
    if progress(partition, store)? != Converted::All {
        return Ok(None);
    }

    // The entry counts what a clear hides until the sweep has deleted it.
    let keyspace = partition.records();
    let clear = RecordKey::new(key.clone(), Element::Clear(collection)).stored(keyspace);
    let unswept = store.get(ColumnFamily::Meta, &names::cleared(partition, &clear))?;
    if unswept.is_some() {
        return Ok(None);
    }

    let entry = Kind::Collection(collection).entry(partition, &stored_key(keyspace, key));
    let counts = Counts::load(&entry, store)?;
    Ok((counts.expiring == 0).then_some(counts.live))
}
