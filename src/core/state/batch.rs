//! Reads a change log as batches for another region. An entry that is too large for a batch is read in parts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::model::codec;
use crate::model::store::{ColumnFamily, StoreError, continue_if};
use crate::{Dot, Element, Origin, PartitionId, Read, Record, RecordKey};

use super::outgoing::{Outgoing, overhead_of};
use super::read::{collection_of, read_record};
use super::{ChangeLogEntry, ReplicationBatch, State, entries, names};

/// The size of the largest batch, which must fit into an entry of the Raft log.
pub(crate) const BATCH_BYTES_MAX: usize = 16 << 20;
/// Within this [overhead](overhead_of), a node can decode a batch, even if it has only outlines.
const OVERHEAD_MAX: usize = codec::BASE_MEMORY_BYTES;
/// A part has this fraction of the largest batch, however slow the link is, because each part decodes the whole entry.
const PART_DIVISOR: usize = 16;
/// A record of this size makes its batch longer; see [`extra_room`].
const LARGE_RECORD_BYTES: usize = 64 << 10;

/// A request for a page of a change log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageQuery {
    /// The origin of the changes.
    pub origin: Origin,
    /// Start after this change.
    pub after: u64,
    /// Stop after about this many bytes of records, but read at least one entry of the log.
    pub bytes_max: usize,
}

/// A request for the next batch of a stream, which may be a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangesQuery {
    /// The entries.
    pub page: PageQuery,
    /// Earlier parts have so many keys of the first entry.
    pub skipped_keys: usize,
    /// An entry with more bytes of records is read in parts.
    pub entry_bytes_max: usize,
}

/// How much of a change log is done.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct ChangeLogPosition {
    /// The entries that end with this change or before it.
    pub change: u64,
    /// So many keys of the entry that ends with the next change.
    pub keys: usize,
}

impl ChangeLogPosition {
    /// The position between a change and the next.
    pub(crate) fn after(change: u64) -> Self {
        Self { change, keys: 0 }
    }
}

/// Says that a batch has only some records of one entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Part {
    /// Whose copy of the log has the entry. Regions divide their logs differently, so the parts of two do not fit together.
    pub source: Origin,
    /// Where the part begins.
    pub start: ChangeLogPosition,
    /// Where it ends.
    pub end: ChangeLogPosition,
}

impl Part {
    /// Whether it goes beyond a position, without a gap.
    pub(crate) fn continues(&self, position: ChangeLogPosition) -> bool {
        (self.start..self.end).contains(&position)
    }

    pub(crate) fn is_last(&self) -> bool {
        self.end.keys == 0
    }
}

impl State {
    /// Reads a page of a change log as one batch, for tests that pass changes without a stream. `None` if the next change was truncated, or does not fit into a message.
    pub fn page(
        &self,
        partition: PartitionId,
        query: PageQuery,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<ReplicationBatch>, StoreError> {
        let Some(log) = LogReader::open(self, partition, query, store) else {
            return Ok(None);
        };
        log.undivided(BATCH_BYTES_MAX)
    }

    /// Like [`State::page`], but divides what does not fit.
    pub(crate) fn changes(
        &self,
        partition: PartitionId,
        query: ChangesQuery,
        store: &impl Read,
    ) -> Result<Option<(ReplicationBatch, Option<Part>)>, StoreError> {
        let Some(log) = LogReader::open(self, partition, query.page, store) else {
            return Ok(None);
        };

        let is_within_entry = query.skipped_keys > 0;
        if !is_within_entry && let Some(page) = log.undivided(query.entry_bytes_max)? {
            return Ok(Some((page, None)));
        }

        let part = log.part(query.skipped_keys, query.entry_bytes_max / PART_DIVISOR)?;
        Ok(part.map(|(page, part)| (page, Some(part))))
    }
}

/// Reads one batch.
struct LogReader<'a, R: ?Sized> {
    state: &'a State,
    partition: PartitionId,
    query: PageQuery,
    store: &'a R,
}

impl<'a, R: Read + ?Sized> LogReader<'a, R> {
    /// `None` if the first change was truncated.
    fn open(
        state: &'a State,
        partition: PartitionId,
        query: PageQuery,
        store: &'a R,
    ) -> Option<Self> {
        let has_first = query.after >= state.log_start(query.origin);
        has_first.then_some(Self {
            state,
            partition,
            query,
            store,
        })
    }

    /// The last change in the log.
    fn end(&self) -> u64 {
        self.state.coverage.applied.get(self.query.origin)
    }

    /// Reads a batch that is no part. `None` if the first entry is too large for that.
    fn undivided(&self, bytes_max: usize) -> Result<Option<ReplicationBatch>, StoreError> {
        if let Some(page) = self.whole_entries(self.end(), bytes_max, OVERHEAD_MAX)? {
            return Ok(Some(page));
        }

        // A longer message may take more memory. That is worth a try, because no time limit can tear what one command merges.
        let query = PageQuery {
            bytes_max: 0,
            ..self.query
        };
        let first_entry = Self { query, ..*self };
        let page = first_entry.whole_entries(self.end(), bytes_max, usize::MAX)?;
        Ok(page.filter(is_decodable))
    }

    /// Reads entries, up to the change `last` at most. `None` if the first is too large.
    fn whole_entries(
        &self,
        last: u64,
        bytes_max: usize,
        overhead_max: usize,
    ) -> Result<Option<ReplicationBatch>, StoreError> {
        let origin = self.query.origin;
        let mut outgoing = Outgoing::of(self.partition);
        let mut keys = BTreeSet::new();
        let mut key_bytes = 0;
        let mut room = self.query.bytes_max;
        let mut after = None;
        let mut upto = self.query.after;

        let mut ahead = self.entries(upto, last, room)?.into_iter();
        while let Some((number, entry)) = ahead.next() {
            after.get_or_insert(entry.after);
            outgoing.announce(&entry.keys);

            let earlier_records = outgoing.records.len();
            for key in entry.keys {
                key_bytes += key.size();
                if keys.insert(key.clone()) {
                    outgoing.read(key, self.store)?;
                }

                if outgoing.bytes > bytes_max || outgoing.overhead > overhead_max {
                    let is_first = upto == self.query.after;
                    return if is_first {
                        Ok(None)
                    } else {
                        self.whole_entries(upto, bytes_max, overhead_max)
                    };
                }
            }
            upto = number;

            let added = outgoing.records.iter().skip(earlier_records);
            for record in added.flat_map(|(_, it)| it) {
                let extra = extra_room(record, Dot { origin, number });
                room = room.max(self.query.bytes_max.saturating_add(extra));
            }

            if upto == last || outgoing.bytes.max(key_bytes) >= room {
                break;
            }
            if ahead.len() == 0 {
                ahead = self.entries(upto, last, self.query.bytes_max)?.into_iter();
            }
        }

        self.finish(after.unwrap_or(upto), upto, outgoing, keys)
            .map(Some)
    }

    /// Reads the next keys of the first entry, at least one.
    fn part(
        &self,
        skipped_keys: usize,
        bytes_max: usize,
    ) -> Result<Option<(ReplicationBatch, Part)>, StoreError> {
        let first = self.entries(self.query.after, self.end(), 0)?.pop();
        let (Some((upto, entry)), Some(source)) = (first, self.state.origin) else {
            return Ok(None);
        };
        let before_key = |keys| match keys {
            0 => ChangeLogPosition::after(entry.after),
            _ => ChangeLogPosition {
                change: upto - 1,
                keys,
            },
        };

        let mut outgoing = Outgoing::of(self.partition);
        let mut keys = BTreeSet::new();
        let mut end = ChangeLogPosition::after(upto);
        for (index, key) in entry.keys.into_iter().enumerate().skip(skipped_keys) {
            // The other half is for the next record, and for clears.
            if outgoing.bytes > bytes_max || outgoing.overhead > OVERHEAD_MAX / 2 {
                end = before_key(index);
                break;
            }
            if keys.insert(key.clone()) {
                outgoing.read(key, self.store)?;
            }
        }

        let start = before_key(skipped_keys);
        let page = self.finish(entry.after, upto, outgoing, keys)?;
        Ok(Some((page, Part { source, start, end })))
    }

    /// The entries in a range of changes, each with its last change, until their keys have this size.
    fn entries(
        &self,
        after: u64,
        upto: u64,
        bytes_max: usize,
    ) -> Result<Vec<(u64, ChangeLogEntry)>, StoreError> {
        let span = names::changes(self.partition, self.query.origin, after, upto);
        let mut found = Vec::new();
        let mut bytes = 0;
        let visit = |name: &[u8], entry: ChangeLogEntry| {
            bytes += entry.keys.iter().map(RecordKey::size).sum::<usize>();
            found.push((names::upto_of(name), entry));
            continue_if(bytes < bytes_max)
        };

        entries(self.store, ColumnFamily::Logs, &span, visit)?;
        Ok(found)
    }

    /// Makes a batch of the records that were read for these `keys`.
    fn finish(
        &self,
        after: u64,
        upto: u64,
        outgoing: Outgoing,
        keys: BTreeSet<RecordKey>,
    ) -> Result<ReplicationBatch, StoreError> {
        let origin = self.query.origin;
        let is_complete = upto == self.end() && self.state.origin == Some(origin);
        let mut page = ReplicationBatch {
            origin,
            after,
            upto,
            records: outgoing.records,
            sender: self.state.coverage.clone(),
            complete_until: is_complete.then_some(self.state.closed_timestamp),
            clears: Vec::new(),
        };

        page.clears = self.missing_clears(&page, keys, outgoing.overhead)?;
        Ok(page)
    }

    /// The clears that may have removed records of a page, except for those among the `included` keys.
    fn missing_clears(
        &self,
        page: &ReplicationBatch,
        mut included: BTreeSet<RecordKey>,
        mut overhead: usize,
    ) -> Result<Vec<(RecordKey, Option<Record>)>, StoreError> {
        let mut clears = Vec::new();
        let mut bytes = page.size();

        for (key, record) in &page.records {
            if let Some(collection) = collection_of(&key.element)
                && page.left_no_trace(record.as_ref())
                && let name = RecordKey::new(key.key.clone(), Element::Clear(collection))
                && included.insert(name.clone())
                && let Some(clear) = read_record(self.partition.records(), &name, self.store)?
            {
                bytes += name.size() + clear.size();
                overhead += overhead_of(Some(&clear));
                if bytes > BATCH_BYTES_MAX || overhead > OVERHEAD_MAX {
                    // The others come with their own changes.
                    break;
                }
                clears.push((name, Some(clear)));
            }
        }
        Ok(clears)
    }
}

fn is_decodable(page: &ReplicationBatch) -> bool {
    codec::decode::<ReplicationBatch>(0, &codec::encode(0, page)).is_ok()
}

/// By how many bytes a batch may grow because it has this record for a change.
///
/// A large record that has been written again may change faster than the link carries it. If it filled each batch, the stream would
/// advance by one entry for each copy. So it brings room for itself, and for the entries behind it. Only the largest such
/// record counts, so that a backlog of many still has short batches.
fn extra_room(record: &Record, change: Dot) -> usize {
    let is_rewritten = || {
        record
            .last_change(change.origin)
            .is_none_or(|last| last > change.number)
    };
    if record.size() >= LARGE_RECORD_BYTES && is_rewritten() {
        4 * record.size()
    } else {
        0
    }
}
