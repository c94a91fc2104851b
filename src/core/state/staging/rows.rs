//! Stores staged batches. Each has a header, a body, and a row for each record that a later batch may bring as an outline.

use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::model::codec;
use crate::model::store::{ColumnFamily, Span, Store, StoreError, continue_if, load, save};
use crate::state::{ReplicationBatch, Staging, entries, names, size_of_records};
use crate::{Coverage, PartitionId, Read, Record, RecordKey};

use super::Receiver;
use super::buckets::Bucket;
use super::parts::DividedEntry;
use super::queues::{Extent, Frontier, Header, Queue};

pub(super) const SPACE: ColumnFamily = ColumnFamily::Logs;
const HEADER: u8 = b'h';
pub(super) const BODY: u8 = b'b';
const OUTLINE: u8 = b'o';
/// The body of a part, until it is merged.
pub(super) const PART: u8 = b'p';
/// The hashes of its outlines.
pub(super) const PART_HASHES: u8 = b'x';
/// Its keys, from its merge until that of the last part.
pub(super) const PART_KEYS: u8 = b'k';
/// The one row for all incomplete entries.
pub(super) const INCOMPLETE: u8 = b'i';
/// A piece of a sorted batch, until it is merged.
const PIECE: u8 = b's';
/// The keys of the merged pieces of a batch, until the batch is logged.
const MERGED_KEYS: u8 = b'm';
/// What a batch, a piece or an outline counts beside its records and keys.
pub(super) const OVERHEAD_BYTES: usize = 128;

/// A staged batch.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Body {
    /// Changes from a log, and the records that came as outlines.
    Changes(
        #[serde(with = "crate::state::with_clears")] ReplicationBatch,
        Vec<RecordKey>,
    ),
    /// Records from a scan, and what their sender had.
    Scanned(Vec<(RecordKey, Option<Record>)>, Coverage),
    /// The end of a scan that has brought these changes.
    Adoption(Coverage),
    /// The end of a needless scan, or in a log the changes that a scan brings.
    Marker,
    /// An entry of a log whose records are in the rows of its parts.
    Divided(DividedEntry),
}

impl Body {
    fn records(&self) -> &[(RecordKey, Option<Record>)] {
        match self {
            Self::Changes(page, _) => &page.records,
            Self::Scanned(records, _) => records,
            Self::Adoption(_) | Self::Marker | Self::Divided(_) => &[],
        }
    }

    pub(super) fn size(&self) -> u64 {
        if let Self::Divided(entry) = self {
            return entry.bytes;
        }

        let mut bytes = OVERHEAD_BYTES + size_of_records(self.records());
        if let Self::Changes(page, outlined) = self {
            let sizes = outlined.iter().map(|key| OVERHEAD_BYTES + key.size());
            bytes += sizes.sum::<usize>() + size_of_records(&page.clears);
        }
        bytes as u64
    }

    /// In how many steps it can be merged.
    fn batches(&self) -> u64 {
        if let Self::Divided(entry) = self {
            entry.parts + 1
        } else {
            1
        }
    }

    /// The hashes of the outlines of its records of some size.
    fn outline_hashes(&self, bytes_min: usize) -> Vec<u128> {
        let hashes = self.records().iter().filter_map(|(key, record)| {
            let large = record.as_ref().filter(|it| it.size() >= bytes_min)?;
            Some(outline_hash(key, &large.outline()?))
        });
        hashes.collect()
    }
}

fn outline_hash(key: &RecordKey, outline: &Record) -> u128 {
    xxh3_128(&codec::encode(0, &(key, outline)))
}

/// Reads a row that must exist.
pub(super) fn read_row<T: DeserializeOwned>(
    name: &[u8],
    store: &impl Read,
) -> Result<T, StoreError> {
    load(store, SPACE, name)?.ok_or_else(|| StoreError::Damaged {
        space: SPACE,
        name: name.to_vec(),
    })
}

/// Reads a row that must exist, and deletes it.
pub(super) fn take_row<T: DeserializeOwned>(
    name: Vec<u8>,
    store: &mut impl Store,
) -> Result<T, StoreError> {
    let value = read_row(&name, store)?;
    store.set(SPACE, name, None);
    Ok(value)
}

/// The rows of what a partition has staged since its queues were last discarded.
#[derive(Clone, Copy)]
pub(super) struct Rows {
    partition: PartitionId,
    generation: u64,
}

impl Rows {
    pub(super) fn name(self, kind: u8, queue: Queue, number: impl Into<u128>) -> Vec<u8> {
        let mut name = names::staged(self.partition, self.generation);
        name.push(kind);

        match queue {
            Queue::Scan => name.push(0),
            Queue::Log(origin) => {
                name.push(1);
                name.extend(origin.region.0.to_be_bytes());
                name.extend(origin.incarnation.to_be_bytes());
            }
        }

        name.extend(number.into().to_be_bytes());
        name
    }

    /// The row of a piece. Those of a bucket are in the order of their numbers.
    pub(super) fn piece(self, bucket: Bucket, number: u64) -> Vec<u8> {
        let mut name = names::staged(self.partition, self.generation);
        name.push(PIECE);
        name.extend(bucket.0.to_be_bytes());
        name.extend(number.to_be_bytes());
        name
    }

    /// The rows of all pieces in some buckets.
    pub(super) fn pieces(self, buckets: &RangeInclusive<Bucket>) -> Span {
        Span {
            from: self.piece(*buckets.start(), 0),
            to: Some(self.piece(*buckets.end(), u64::MAX)),
        }
    }

    pub(super) fn bucket_of_piece(name: &[u8]) -> Option<Bucket> {
        let (before_number, _) = name.split_last_chunk::<{ size_of::<u64>() }>()?;
        Some(Bucket(u16::from_be_bytes(*before_number.last_chunk()?)))
    }

    /// The row for the keys of a batch that one step has merged.
    pub(super) fn merged_keys_in(self, (queue, number): (Queue, u64), step: u64) -> Vec<u8> {
        let mut name = self.name(MERGED_KEYS, queue, number);
        name.extend(step.to_be_bytes());
        name
    }

    /// These rows of all steps.
    pub(super) fn merged_keys(self, (queue, number): (Queue, u64)) -> Span {
        Span::prefix(&self.name(MERGED_KEYS, queue, number))
    }

    /// Notes the records of a body that may come again as outlines. Returns their hashes.
    pub(super) fn save_outlines(
        self,
        queue: Queue,
        body: &Body,
        bytes_min: usize,
        store: &mut impl Store,
    ) -> Vec<u128> {
        let hashes = body.outline_hashes(bytes_min);
        for hash in &hashes {
            store.set(SPACE, self.name(OUTLINE, queue, *hash), Some(Bytes::new()));
        }
        hashes
    }

    pub(super) fn delete_outlines(self, queue: Queue, hashes: &[u128], store: &mut impl Store) {
        for hash in hashes {
            store.set(SPACE, self.name(OUTLINE, queue, *hash), None);
        }
    }

    /// The header of the staged batch that includes a number.
    pub(super) fn header(
        self,
        queue: Queue,
        number: u64,
        store: &impl Read,
    ) -> Result<Header, StoreError> {
        let span = Span {
            from: self.name(HEADER, queue, number),
            to: Some(self.name(HEADER, queue, u128::MAX)),
        };

        let mut first = None;
        entries(store, SPACE, &span, |_, header| {
            first = Some(header);
            ControlFlow::Break(())
        })?;
        first.ok_or(StoreError::Damaged {
            space: SPACE,
            name: span.from,
        })
    }
}

impl Staging {
    pub(super) fn rows(&self, partition: PartitionId) -> Rows {
        Rows {
            partition,
            generation: self.generation,
        }
    }

    /// Removes the first batch of a queue. A divided entry is returned once for each part, and is removed only after that.
    pub(super) fn pop(
        &mut self,
        partition: PartitionId,
        queue: Queue,
        store: &mut impl Store,
    ) -> Result<(Header, Body), StoreError> {
        let rows = self.rows(partition);
        let extent = self.queues.remove(&queue).unwrap_or_default();
        let header = rows.header(queue, extent.merged.number + 1, store)?;

        let name = rows.name(BODY, queue, header.number);
        let (body, hashes): (Body, Vec<u128>) = take_row(name.clone(), store)?;
        if let Body::Divided(entry) = &body
            && let Some(rest) = entry.after_next_part()
        {
            save(store, SPACE, name, &(&Body::Divided(rest), hashes));
            self.queues.insert(queue, extent);
            return Ok((header, body));
        }

        store.set(SPACE, rows.name(HEADER, queue, header.number), None);
        rows.delete_outlines(queue, &hashes, store);

        if header.number < extent.last.number {
            let rest = Extent {
                merged: header.clone(),
                last: extent.last,
                wanted: Frontier::default(),
            };
            self.queues.insert(queue, rest);
        }
        Ok((header, body))
    }

    /// Whether a queue has the record of an outline.
    pub(super) fn has_staged(
        &self,
        partition: PartitionId,
        queue: Queue,
        (key, outline): &(RecordKey, Record),
        store: &impl Read,
    ) -> Result<bool, StoreError> {
        if !self.queues.contains_key(&queue) && self.incomplete.is_empty() {
            return Ok(false);
        }

        let name = self
            .rows(partition)
            .name(OUTLINE, queue, outline_hash(key, outline));
        Ok(store.get(SPACE, &name)?.is_some())
    }

    /// Deletes about so many bytes of discarded rows.
    pub(super) fn delete_discarded(
        &mut self,
        partition: PartitionId,
        bytes_max: u64,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let Some(after) = &self.garbage_after else {
            return Ok(());
        };
        let current = names::staged(partition, self.generation);
        let span = names::all_staged(partition).before(&current);

        let mut found = Vec::new();
        let mut bytes = 0;
        store.range(SPACE, &span.after(after), &mut |name, stored| {
            found.push(name.to_vec());
            bytes += (OVERHEAD_BYTES + stored.len()) as u64;
            continue_if(bytes < bytes_max)
        })?;

        self.garbage_after = found.last().cloned();
        for name in found {
            store.set(SPACE, name, None);
        }
        Ok(())
    }

    pub(super) fn save(&self, partition: PartitionId, store: &mut impl Store) {
        let name = names::staging(partition);
        save(store, ColumnFamily::Meta, name, self);
    }
}

impl Receiver<'_> {
    /// Appends a batch to a queue.
    pub(super) fn push_staged(
        &mut self,
        (queue, number): (Queue, u64),
        needs: &Frontier,
        body: &Body,
        store: &mut impl Store,
    ) {
        let start = Header {
            number: self.data.state().received_in(queue),
            ..Header::default()
        };
        let staging = self.data.staging_mut();
        let extent = staging.queues.entry(queue).or_insert_with(|| Extent {
            merged: start,
            ..Extent::default()
        });

        extent.last.number = number;
        extent.last.batches += body.batches();
        extent.last.bytes += body.size();
        extent.last.needs.join(needs);
        extent.last.needs.add(queue, number);
        let header = extent.last.clone();
        if queue == Queue::Scan {
            // Each batch of a scan needs the next, so no search is needed.
            if extent.wanted.get(queue) >= number || header.batches == 1 {
                extent.wanted.join(&header.needs);
            }
            staging.scan_batches = number;
        }

        let rows = self.rows();
        let hashes = rows.save_outlines(queue, body, self.limits.outline_bytes_min, store);
        save(store, SPACE, rows.name(HEADER, queue, number), &header);
        save(
            store,
            SPACE,
            rows.name(BODY, queue, number),
            &(body, hashes),
        );
    }
}
