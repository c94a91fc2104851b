//! Finds keys that could be evicted. Keys are stored in the order of their hashes, so the next ones are a random sample.

use bytes::Bytes;

use crate::part::split_stored;
use crate::record::Record;
use crate::store::{ColumnFamily, StoreError, decode_value};
use crate::{Eviction, Part, PartitionId, Read, RecordKey, Wall};

use super::key_view::{KeyTime, KeyView};
use super::live::live_bytes;
use super::walk::{Next, walk};

/// A page ends after so many records, also tombstones. A record counts once more for each KiB.
const RECORDS_MAX: usize = 16_384;
/// Of a key, only so many live records are read.
const KEY_RECORDS_MAX: usize = 1_024;
/// Keys that begin like this are settings of the keyspace, in a database that no client can select.
const SETTINGS: &[u8] = b"\0db\xff";

/// Asks for the next keys of a partition. A *position* is what follows the keyspace in the name of a record; it begins with the token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CandidatesQuery {
    /// The position to begin with.
    pub from: Vec<u8>,
    /// The position to end before, if not at the end of the partition.
    pub to: Option<Vec<u8>>,
    /// The page ends when it has so many keys, and so many bytes.
    pub enough: (usize, u64),
    /// Which keys may be evicted.
    pub eviction: Eviction,
    /// The present time.
    pub time: KeyTime,
}

/// A key that could be evicted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// The key.
    pub key: Bytes,
    /// What it counts in the size of the partition. A large collection may have more.
    pub bytes: u64,
    /// When any region last wrote it.
    pub written: Wall,
    /// Whether it has expired, and waits for the sweep.
    pub has_expired: bool,
}

/// The answer to a [`CandidatesQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CandidatesPage {
    /// The keys, in order.
    pub candidates: Vec<Candidate>,
    /// The position to go on with, unless the end is reached.
    pub next: Option<Vec<u8>>,
}

/// The key that is being read.
struct Current {
    candidate: Candidate,
    records: usize,
    may_expire: bool,
}

/// Answers a [`CandidatesQuery`].
pub fn candidates(
    partition: PartitionId,
    query: &CandidatesQuery,
    store: &(impl Read + ?Sized),
) -> Result<CandidatesPage, StoreError> {
    let keyspace = partition.records().0.to_be_bytes();
    let from = [&keyspace[..], &query.from].concat();
    let (mut page, mut bytes, mut cost) = (CandidatesPage::default(), 0, 0);
    let mut current: Option<Current> = None;
    walk((partition, 1), &from, store, |name, stored, _| {
        let (Some(position), Some(key)) = (name.get(keyspace.len()..), RecordKey::of_stored(name))
        else {
            return Ok(Next::Record);
        };
        if let Some(last) = current.take_if(|it| it.candidate.key != key.key)
            && let Some(candidate) = last.admit(partition, query, store)?
        {
            bytes += candidate.bytes;
            page.candidates.push(candidate);
        }
        if query.to.as_deref().is_some_and(|to| position >= to) {
            return Ok(Next::Stop);
        }
        let has_enough = page.candidates.len() >= query.enough.0 && bytes >= query.enough.1;
        if has_enough || cost >= RECORDS_MAX {
            page.next = Some(position.to_vec());
            return Ok(Next::Stop);
        }
        cost += 1 + stored.len() / 1024;
        let current = current.get_or_insert_with(|| Current::new(key.key.clone()));
        current.add(&key, &decode_value(ColumnFamily::Records, name, stored)?);
        if current.records < KEY_RECORDS_MAX {
            return Ok(Next::Record);
        }
        current.may_expire = true;
        Ok(split_stored(name).map_or(Next::Record, |(key, _)| Next::after_key(key)))
    })?;
    if let Some(last) = current {
        page.candidates.extend(last.admit(partition, query, store)?);
    }
    Ok(page)
}

impl Current {
    fn new(key: Bytes) -> Self {
        Self {
            candidate: Candidate {
                key,
                bytes: 0,
                written: Wall(0),
                has_expired: false,
            },
            records: 0,
            may_expire: false,
        }
    }

    fn add(&mut self, key: &RecordKey, record: &Record) {
        let (bytes, candidate) = (live_bytes(key, record), &mut self.candidate);
        candidate.bytes += bytes;
        record.for_each_version(|at, _| candidate.written = candidate.written.max(Wall(at.micros)));
        self.records += usize::from(bytes > 0);
        self.may_expire |= key.part == Part::Expiry;
    }

    /// The key, if it takes room and may be evicted.
    fn admit(
        self,
        partition: PartitionId,
        query: &CandidatesQuery,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<Candidate>, StoreError> {
        let mut candidate = self.candidate;
        if candidate.bytes == 0 || candidate.key.starts_with(SETTINGS) {
            return Ok(None);
        }
        let mut is_volatile = false;
        if self.may_expire {
            let view = KeyView::open(partition.records(), &candidate.key, query.time, store)?;
            // What was written after the deadline does not expire.
            let mut budget = KEY_RECORDS_MAX;
            candidate.has_expired =
                view.has_passed() && view.type_within(&mut budget, store)?.flatten().is_none();
            is_volatile = candidate.has_expired || view.deadline().is_some();
        }
        Ok((is_volatile || query.eviction == Eviction::AllKeys).then_some(candidate))
    }
}
