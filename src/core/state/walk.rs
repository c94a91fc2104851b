//! Reads the records of a partition in order, for listings, and leaves out what they do not need.
//!
//! The engine passes over deleted records one by one, and no limit of a listing sees them. So a walk reads only where the digest has
//! a leaf: there is a record for each.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::model::digest::DIGEST_LEAVES;
use crate::model::element::split_stored;
use crate::model::store::{ColumnFamily, Span, StoreError, continue_if};
use crate::{PartitionId, Read, Token};

use super::key_index::{IndexedKeys, Kind};
use super::merge::{leaves_span, partition_span};
use super::names;

/// A page of a listing or of the feed ends when it has read this much, even if nothing of that belongs on it.
pub(super) const READ_BYTES_MAX: usize = 32 << 20;
/// After this many unneeded records, a walk seeks to the next one that it may need. Skipping a few is faster than a seek.
const STEPS_MAX: usize = 32;
/// The most leaves whose records are read with one search.
const LEAVES_MAX: u16 = 32;

/// How a walk goes on after a record.
pub(super) enum Next {
    Record,
    /// No record before this name is needed.
    From(Vec<u8>),
    Stop,
}

impl Next {
    /// Skips the remaining records of a stored key.
    pub(super) fn after_key(key: &[u8]) -> Self {
        Span::prefix(key).to.map_or(Self::Stop, Self::From)
    }
}

/// Visits the records of a partition, of `partitions` in its keyspace, from a name on. The visitor also gets the number of records that
/// were read so far.
pub(super) fn walk(
    partition: PartitionId,
    partitions: u16,
    from: &[u8],
    store: &(impl Read + ?Sized),
    mut visit: impl FnMut(&[u8], &Bytes, usize) -> Result<Next, StoreError>,
) -> Result<(), StoreError> {
    let all = partition_span(partition, partitions);
    let mut needed = from.max(all.from.as_slice()).to_vec();
    let mut read = 0;
    while all.contains(&needed) {
        let leaf = token_of(&needed).leaf_index(partition.range(partitions).1, DIGEST_LEAVES);
        let Some(leaves) = next_leaves(partition, leaf, store)? else {
            break;
        };
        let span = leaves_span(partition, partitions, leaves).starting_at(&needed);
        let (mut steps, mut end) = (0, None);
        store.range(ColumnFamily::Records, &span, &mut |name, stored| {
            read += 1;
            if name < needed.as_slice() {
                steps += 1;
            } else {
                steps = 0;
                match visit(name, stored, read) {
                    Ok(Next::Record) => {}
                    Ok(Next::From(name)) => needed = name,
                    Ok(Next::Stop) => end = Some(Ok(())),
                    Err(error) => end = Some(Err(error)),
                }
            }
            let is_within_span = span.to.as_ref().is_none_or(|to| needed < *to);
            continue_if(steps < STEPS_MAX && is_within_span && end.is_none())
        })?;
        match (end, span.to) {
            (Some(end), _) => return end,
            (None, _) if steps == STEPS_MAX => {}
            (None, Some(to)) => needed = needed.max(to),
            (None, None) => break,
        }
    }
    Ok(())
}

/// Like [`walk`], but may leave out the keys that are not of this kind.
pub(super) fn walk_kind(
    (partition, partitions): (PartitionId, u16),
    kind: Option<Kind>,
    from: &[u8],
    store: &(impl Read + ?Sized),
    mut visit: impl FnMut(&[u8], &Bytes, usize) -> Result<Next, StoreError>,
) -> Result<(), StoreError> {
    let keys = kind.map(|kind| IndexedKeys::open(partition, kind, store));
    let Some(mut keys) = keys.transpose()?.flatten() else {
        return walk(partition, partitions, from, store, visit);
    };

    let Some(first) = keys.first_from(key_of(from), store)? else {
        return Ok(());
    };
    let from = from.max(first).to_vec();

    // A visitor that stops after some records must get at least one, or its next page would begin at the same place.
    let mut passed_at_first = None;
    walk(partition, partitions, &from, store, |name, stored, read| {
        let key = key_of(name);
        match keys.first_from(key, store)? {
            None => Ok(Next::Stop),
            Some(next) if next > key => Ok(Next::From(next.to_vec())),
            Some(_) => visit(
                name,
                stored,
                read - *passed_at_first.get_or_insert(read - 1),
            ),
        }
    })
}

/// The stored key in the name of a record, or all of a name that ends within a key.
fn key_of(name: &[u8]) -> &[u8] {
    split_stored(name).map_or(name, |(key, _)| key)
}

/// The token in the name of a record, or the lowest one with a name that begins like this.
pub(super) fn token_of(name: &[u8]) -> Token {
    let mut token = [0; 8];
    for (to, byte) in token.iter_mut().zip(name.iter().skip(size_of::<u32>())) {
        *to = *byte;
    }
    Token(u64::from_be_bytes(token))
}

/// The first and the last of the next leaves in a row that have records.
fn next_leaves(
    partition: PartitionId,
    from: u16,
    store: &(impl Read + ?Sized),
) -> Result<Option<(u16, u16)>, StoreError> {
    let mut found: Option<(u16, u16)> = None;
    let span = names::leaves(partition, &(from..DIGEST_LEAVES));
    store.range(ColumnFamily::Meta, &span, &mut |name, _| {
        let leaf = names::leaf_of(name);
        let (first, last) = found.get_or_insert((leaf, leaf));
        if leaf > *last + 1 || leaf - *first >= LEAVES_MAX {
            return ControlFlow::Break(());
        }
        *last = leaf;
        ControlFlow::Continue(())
    })?;
    Ok(found)
}
