//! Finds expired values, whose space can be freed before their records are collected.

use crate::model::record::Record;
use crate::model::store::{ColumnFamily, StoreError, load};
use crate::state::index::names_in;
use crate::state::names;
use crate::{Element, PartitionId, Read, RecordKey, Wall};

/// The most records that one search for expired values reads.
const EXPIRED_RECORDS: usize = 512;
/// A search for expired values ends after reading this many bytes of records.
const EXPIRED_BYTES: usize = 4 << 20;

/// A search for expired values that were not freed yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExpiredQuery {
    /// Entries of the garbage index up to this name are done.
    pub after: Vec<u8>,
    /// Search for values that had expired by then.
    pub until: Wall,
}

/// The result of an [`ExpiredQuery`].
#[derive(Clone, PartialEq, Debug)]
pub struct ExpiredPage {
    /// The records without their expired values.
    pub records: Vec<(RecordKey, Option<Record>)>,
    /// Entries of the garbage index up to this name are done.
    pub upto: Vec<u8>,
    /// Whether the search is complete.
    pub is_last: bool,
}

/// Finds records with expired values.
pub fn expired_values(
    partition: PartitionId,
    query: ExpiredQuery,
    store: &impl Read,
) -> Result<ExpiredPage, StoreError> {
    let ExpiredQuery { after, until } = query;
    let span = names::garbage_until(partition, until).after(&after);
    let entries = names_in(ColumnFamily::Meta, &span, EXPIRED_RECORDS, store)?;
    let mut page = ExpiredPage {
        records: Vec::new(),
        upto: after,
        is_last: entries.len() < EXPIRED_RECORDS,
    };
    let mut bytes = 0;
    for entry in entries {
        let name = names::record_of_garbage(&entry).unwrap_or_default();
        // An expiry still hides its key, and the use of an idempotency key may still meet its duplicate in another region.
        let is_needed = |it: &Element| matches!(it, Element::Expiry | Element::IdempotencyKey(_));
        if let Some(key) = RecordKey::of_stored(name).filter(|key| !is_needed(&key.element))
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
