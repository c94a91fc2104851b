//! Finds the keys of a Redis keyspace: all that exist, and those whose deadlines have passed.

use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::model::element::{KeyType, split_stored};
use crate::model::record::Record;
use crate::model::store::{ColumnFamily, StoreError, decode_value};
use crate::{Element, KeyspaceId, PartitionId, Read, RecordKey, Token, VersionVector, Wall};

use super::index::names_in;
use super::key_index::Kind;
use super::names;
use super::read::load_record;
use super::redis::deadlines::due_at;
use super::redis::plain::PlainKey;
use super::redis::view::{Clears, Gaps, KeyTime, KeyView, expiry};
use super::walk::{Next, walk_kind};

/// Keys whose tokens differ only in this many low bits share a page, because a `SCAN` cursor lacks these bits.
const UNORDERED_BITS: u32 = 12;

/// A key in a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyName {
    /// The hash of the key, by which listings are ordered.
    pub token: Token,
    /// The key.
    pub key: Bytes,
    /// The type of the key. `None` if all its elements have expired.
    pub key_type: Option<KeyType>,
    /// Whether it has a time to live.
    pub expires: bool,
}

/// Asks for a page of the keys of a partition. A record counts once more for each KiB.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NamesQuery {
    /// The first token.
    pub from: Token,
    /// The page may lack the keys of other databases than this one.
    pub database: Option<u8>,
    /// The page ends after this many keys.
    pub keys_max: usize,
    /// The page also ends after this many records, perhaps without any key.
    pub records_max: usize,
    /// The most records to read of one key.
    pub key_records_max: usize,
}

/// The answer to a [`NamesQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NamesPage {
    /// The keys that have live records, in order.
    pub names: Vec<KeyName>,
    /// Keys that may exist. They begin with too many records that are deleted or have expired.
    pub unknown: Vec<Bytes>,
    /// Where to continue, if there may be more.
    pub next: Option<Token>,
}

/// Lists keys of a partition, of `partitions` in its keyspace.
pub fn key_names(
    partition: PartitionId,
    partitions: u16,
    query: NamesQuery,
    time: KeyTime,
    store: &(impl Read + ?Sized),
) -> Result<NamesPage, StoreError> {
    let mut page = NamesPage::default();
    // The stored key that is being read, with what is known of it.
    let (mut current, mut clears, mut budget) = (Vec::new(), Clears::default(), 0);
    let (mut records, mut last_start) = (0, None);
    let gaps = Gaps::load(partition, store)?;
    let from = token_name(partition.records(), query.from);
    let kind = query.database.and_then(Kind::of_database);

    walk_kind(
        (partition, partitions),
        kind,
        &from,
        store,
        |name, stored, _| {
            let (Some((prefix, _)), Some(record_key)) =
                (split_stored(name), RecordKey::of_stored(name))
            else {
                return Ok(Next::Record);
            };
            let plain = PlainKey::of_value(partition.records(), &record_key, name, store)?;
            let RecordKey { key, element } = record_key;
            let token = Token::of(&key);
            if prefix != current {
                let start = Token(token.0 >> UNORDERED_BITS << UNORDERED_BITS);
                let is_full = page.names.len() >= query.keys_max || records >= query.records_max;
                if last_start.replace(start).is_some_and(|last| last != start) && is_full {
                    page.next = Some(start);
                    return Ok(Next::Stop);
                }
                (current, clears, budget) =
                    (prefix.to_vec(), Clears::default(), query.key_records_max);
            }
            let cost = 1 + stored.len() / 1024;
            (records, budget) = (records + cost, budget.saturating_sub(cost));
            let record = decode_value(ColumnFamily::Records, name, stored)?;
            let mut expires = false;
            let found = match clears.live(&element, record) {
                None if budget > 0 => return Ok(Next::Record),
                None => None,
                Some((first, record)) => {
                    let view = match plain {
                        Some(plain) => plain.view(partition.records(), &key, &record, time),
                        None => KeyView::open(partition.records(), &key, time, store)?
                            .without_early(&gaps, store)?,
                    };
                    expires = view.deadline().is_some();
                    let mut content = view.visible(first, record);
                    view.apply_field_deadlines(&element, &mut content, store)?;
                    if content.value.is_some() {
                        Some(Some(first))
                    } else {
                        let mut left = query.key_records_max;
                        let found = view.type_within(&mut left, store)?;
                        records += query.key_records_max - left;
                        found
                    }
                }
            };
            match found {
                Some(key_type) => page.names.push(KeyName {
                    token,
                    key,
                    key_type,
                    expires,
                }),
                None => page.unknown.push(key),
            }
            Ok(Next::after_key(prefix))
        },
    )?;
    Ok(page)
}

/// The common prefix of the names of all records with this token.
fn token_name(keyspace: KeyspaceId, token: Token) -> Vec<u8> {
    [&keyspace.0.to_be_bytes()[..], &token.0.to_be_bytes()].concat()
}

/// Which expired keys can be deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sweepable {
    /// The range of deadlines that may be swept.
    pub deadlines: RangeInclusive<Wall>,
    /// The changes that all regions have. The expiry must be among them.
    pub stable: VersionVector,
}

/// A key that expires, or a field of a hash.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deadline {
    /// The deadline.
    pub at: Wall,
    /// The key.
    pub key: Bytes,
    /// The stored name of the field.
    pub field: Option<Bytes>,
}

impl Sweepable {
    /// The next keys with these deadlines, in order, at most `limit`.
    pub fn due(
        &self,
        partition: PartitionId,
        after: Option<&Deadline>,
        limit: usize,
        store: &(impl Read + ?Sized),
    ) -> Result<Vec<Deadline>, StoreError> {
        let mut span = names::deadlines(partition, *self.deadlines.start(), *self.deadlines.end());
        if let Some(after) = after {
            span = span.after(&after.entry(partition));
        }
        let found = names_in(ColumnFamily::Meta, &span, limit, store)?.into_iter();
        let deadlines = found.map(|name| Deadline::of_entry(partition, &name));
        Ok(deadlines.collect())
    }

    /// What the sweep may do to a key whose deadline is due.
    pub fn plan(
        &self,
        keyspace: KeyspaceId,
        key: &Bytes,
        store: &(impl Read + ?Sized),
    ) -> Result<SweepPlan, StoreError> {
        let expiry = load_record(
            keyspace,
            &RecordKey::new(key.clone(), Element::Expiry),
            store,
        )?;
        let siblings = match &expiry {
            Some(Record::Siblings(siblings)) => siblings,
            Some(Record::Latest(it)) if it.value.is_some() && self.stable.covers(it.dot) => {
                return Ok(SweepPlan::OldExpiry);
            }
            Some(_) | None => return Ok(SweepPlan::Wait),
        };

        let until = *self.deadlines.end();
        let view = KeyView::with_record(keyspace, key, expiry.as_ref(), KeyTime::default(), store)?;
        let due = view.lifetimes(siblings, store)?.due(until);
        Ok(if !due.needed.iter().all(|dot| self.stable.covers(*dot)) {
            SweepPlan::Wait
        } else if view.ends_by(until) {
            SweepPlan::Key
        } else {
            SweepPlan::Siblings
        })
    }
}

/// The answer of [`Sweepable::plan`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SweepPlan {
    /// Some region lacks the deadline.
    Wait,
    /// Remove the expired key.
    Key,
    /// The key lives on. Remove deadlines that no longer count, and what is left of earlier lifetimes.
    Siblings,
    /// Remove an expiry of cluster version 8 or below, and what it hides.
    OldExpiry,
}

/// The entries that a stored [`Element::Expiry`] has in the index of deadlines.
pub(super) fn stored_deadlines(name: &[u8], stored: Option<&Bytes>) -> Vec<Wall> {
    match stored.map(|stored| decode_value(ColumnFamily::Records, name, stored)) {
        Some(Ok(Record::Siblings(siblings))) => siblings.versions.iter().map(due_at).collect(),
        // Up to cluster version 6, the expiry of a swept key stays for a while. The key is swept once.
        Some(Ok(Record::Latest(version))) if version.expires.is_none() => {
            Vec::from_iter(version.value.as_deref().and_then(expiry))
        }
        Some(_) | None => Vec::new(),
    }
}
