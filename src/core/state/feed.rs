//! The change feed of a partition: everything that it has, and what changes.
//!
//! Each page comes from one snapshot. It has what has changed since the page before, and goes on with a scan of all
//! records. So a reader that has read everything has exactly the state of the partition at one instant, whichever replicas
//! and regions have answered. Change logs have no values, so a reader sees the present state, and not what was before.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::record::{Clear, Record};
use crate::request::Etag;
use crate::store::{ColumnFamily, StoreError, decode_value, load};
use crate::{
    Collection, Dot, KeyspaceKind, Part, PartitionId, Read, RecordKey, VersionVector, Wall,
};

use super::key_view::{KeyTime, KeyType, KeyView, PartValue, wall};
use super::merge::partition_span;
use super::read::{
    FieldValue, LiveValue, clear_of, fields, members, visible_counter, visible_part, visible_value,
};
use super::{ChangeLogEntry, State, entries, names};

/// The length of the keyspace, with which stored keys begin.
const KEYSPACE_BYTES: usize = 4;
/// The most bytes of changes in a page.
const PAGE_BYTES_MAX: usize = 12 << 20;
/// With what the scan adds, a page must fit into a message.
const MESSAGE_BYTES_MAX: usize = 18 << 20;
/// About what an item takes beside its names and values, in bytes.
const ITEM_BYTES: usize = 48;

/// What a reader has. The regions in it are those that have made the changes, so any replica can go on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FeedPosition {
    /// It has these changes. `None`: it has asked for nothing yet, and gets what the replica has.
    pub since: Option<VersionVector>,
    /// It lacks the records from this stored key on, which is without the keyspace. `None`: it has all, or wants only changes.
    pub scan: Option<Bytes>,
}

impl FeedPosition {
    /// Before everything.
    pub const START: Self = Self {
        since: None,
        scan: Some(Bytes::new()),
    };
    /// Before the next change.
    pub const NOW: Self = Self {
        since: None,
        scan: None,
    };
}

/// Asks for a page of the feed. Since level 5.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FeedQuery {
    /// What the reader has.
    pub position: FeedPosition,
    /// Only keys that begin with this.
    pub prefix: Bytes,
    /// The page ends after so many items; at least 1. Items of one change are never separated.
    pub most: usize,
    /// The page ends after so many bytes of names and values.
    pub bytes_max: usize,
    /// The page ends after a scan of so many records.
    pub visits_max: usize,
}

/// How a reader learns when the keys of a `redis` keyspace expire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FeedExpiry {
    /// It drops each part at the time that came with it. So when that time changes, all parts of the key come again.
    Part,
    /// It keeps a key until the feed deletes it. When the time of a large key changes, only its [`Part::Expiry`] comes.
    Key,
}

/// The answer to a [`FeedQuery`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum FeedAnswer {
    /// A page.
    Page(FeedPage),
    /// This replica lacks changes that the reader has.
    Behind,
    /// The change log no longer reaches back to the reader's position, or a change is too large: the reader must start again.
    Lost,
}

/// A page of the feed.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct FeedPage {
    /// What there is now, each part of a key once. What was deleted comes first.
    pub items: Vec<(RecordKey, Shown)>,
    /// What the reader has after this page.
    pub next: FeedPosition,
    /// Whether the reader now has the state of the partition.
    pub is_current: bool,
}

/// What a part of a key has. The part names both a register and its counter in `redis` keyspaces: [`Part::Value`], [`Part::Field`]
/// or [`Part::Score`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Shown {
    /// Nothing, or no longer. After a [`Part::Clear`], everything that the collection still has follows, and in `redis` keyspaces
    /// everything that the key still has.
    Nothing,
    /// The value of a key, a member or a field. There may be several in a `siblings` keyspace; the latest comes first.
    Values(Vec<LiveValue>),
    /// A counter.
    Counter(i128),
    /// In a `redis` keyspace: what was written, what was added to it, and when the key expires.
    Object {
        /// The last written value.
        written: Option<Bytes>,
        /// The sum of the additions since then.
        added: Option<i128>,
        /// When the key expires.
        expires: Option<Wall>,
    },
}

impl Shown {
    /// About how long its values are, in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Nothing | Self::Counter(_) => 0,
            Self::Values(values) => values.iter().map(|value| value.value.len() + 32).sum(),
            Self::Object { written, .. } => written.as_ref().map_or(0, Bytes::len),
        }
    }
}

/// Answers a query about a partition, of `partitions` in its keyspace.
pub fn feed(
    partition: PartitionId,
    partitions: u16,
    (query, expiry): (FeedQuery, FeedExpiry),
    now: Wall,
    store: &impl Read,
) -> Result<FeedAnswer, StoreError> {
    let state = State::load(partition, store)?;
    let FeedPosition { since, scan } = query.position;
    let applied = &state.coverage.applied;
    let mut since = since.unwrap_or_else(|| applied.clone());
    if !applied.includes(&since) {
        // What an earlier incarnation has lost never comes.
        let is_lost = since.iter().any(|dot| {
            let current = state.coverage.incarnations.get(&dot.origin.region);
            !applied.covers(dot) && current > Some(&dot.origin.incarnation)
        });
        return Ok(if is_lost {
            FeedAnswer::Lost
        } else {
            FeedAnswer::Behind
        });
    }
    let mut page = Page {
        partition,
        prefix: query.prefix,
        expiry,
        now,
        closed: Wall(state.closed_timestamp.micros),
        store,
        items: Vec::new(),
        seen: BTreeSet::new(),
        bytes: 0,
        repeated: (0, 0),
        clear: None,
        object: None,
        plain: BTreeSet::new(),
    };
    // The scan gets at least half of the page, so that it ends however much changes.
    let share = if scan.is_some() { 2 } else { 1 };
    let limits = (query.most.div_ceil(share), query.bytes_max.div_ceil(share));
    let Some(has_all) = page.add_changes(&state, &mut since, limits)? else {
        return Ok(FeedAnswer::Lost);
    };
    let limits = (
        page.items.len() + limits.0,
        page.bytes + limits.1,
        query.visits_max,
    );
    let scan = match scan {
        Some(from) if page.bytes <= PAGE_BYTES_MAX => {
            let next = page.scan(partitions, &from, limits)?;
            if page.bytes > MESSAGE_BYTES_MAX {
                return Ok(FeedAnswer::Lost);
            }
            next
        }
        Some(_) | None => scan,
    };
    let mut items = page.items;
    items.sort_by_key(|(_, shown)| *shown != Shown::Nothing);
    Ok(FeedAnswer::Page(FeedPage {
        items,
        is_current: has_all && scan.is_none(),
        next: FeedPosition {
            since: Some(since),
            scan,
        },
    }))
}

/// In a `redis` keyspace: a register and the counter of what was added to it. Clients see their sum. `None` for other parts.
fn register_and_counter(part: &Part) -> Option<(Part, Part)> {
    match part {
        Part::Value | Part::Counter => Some((Part::Value, Part::Counter)),
        Part::Field(name) | Part::FieldCounter(name) => {
            Some((Part::Field(name.clone()), Part::FieldCounter(name.clone())))
        }
        Part::Score(name) | Part::AddedScore(name) => {
            Some((Part::Score(name.clone()), Part::AddedScore(name.clone())))
        }
        Part::Clear(_) | Part::Conflict(_) | Part::Member(_) | Part::Expiry | Part::Item(_) => None,
    }
}

/// The part that stands for a register and its counter.
fn shown_part(part: Part) -> Part {
    register_and_counter(&part).map_or(part, |(register, _)| register)
}

/// What all parts of a key in a `redis` keyspace have in common.
#[derive(Clone, Debug)]
struct Object {
    view: KeyView,
    /// `None` if the key does not exist.
    key_type: Option<KeyType>,
    /// It has at least [`LARGE_PARTS`] parts, or [`LARGE_BYTES`] of values.
    is_large: bool,
}

impl Object {
    fn load(view: KeyView, store: &impl Read) -> Result<Self, StoreError> {
        let (mut count, mut bytes, mut is_large) = (0, 0, false);
        let found = view.parts(store, &mut |_, _, value| {
            count += 1;
            if let PartValue::Bytes(value) = value {
                bytes += value.len();
            }
            is_large = count >= LARGE_PARTS || bytes >= LARGE_BYTES;
            if is_large {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        Ok(Self {
            view,
            key_type: found.key_type,
            is_large,
        })
    }

    fn expires(&self) -> Option<Wall> {
        self.view.deadline().map(wall)
    }
}

/// See [`Object::is_large`].
const LARGE_PARTS: usize = 16;
/// See [`Object::is_large`].
const LARGE_BYTES: usize = 4 << 10;

/// A page that is being read.
struct Page<'a, S> {
    partition: PartitionId,
    prefix: Bytes,
    expiry: FeedExpiry,
    now: Wall,
    /// See [`KeyTime::closed`].
    closed: Wall,
    store: &'a S,
    items: Vec<(RecordKey, Shown)>,
    seen: BTreeSet<RecordKey>,
    bytes: usize,
    /// The items and bytes of large keys that come again with their expiry. They take no room from changes: if that is renewed often,
    /// the reader would get one renewal with each page, and never be current.
    repeated: (usize, usize),
    /// The last collection whose clear was read.
    clear: Option<((Bytes, Collection), Option<Clear>)>,
    /// The last key in a `redis` keyspace.
    object: Option<(Bytes, Object)>,
    /// The keys in a `redis` keyspace of which it is known that they hide nothing.
    plain: BTreeSet<Bytes>,
}

impl<S: Read> Page<'_, S> {
    fn has_objects(&self) -> bool {
        self.partition.kind() == KeyspaceKind::Redis
    }

    /// Adds what a part of a key has now, unless the page has it.
    fn add(&mut self, key: RecordKey, shown: Shown) {
        if self.seen.insert(key.clone()) {
            self.bytes += key.size() + shown.size() + ITEM_BYTES;
            self.items.push((key, shown));
        }
    }

    /// Adds what has changed. Returns whether that was all, or `None` if the log does not reach back.
    fn add_changes(
        &mut self,
        state: &State,
        since: &mut VersionVector,
        (most, bytes_max): (usize, usize),
    ) -> Result<Option<bool>, StoreError> {
        let mut known = BTreeSet::new();
        for Dot { origin, number } in state.coverage.applied.iter() {
            let after = since.get(origin);
            if after == number {
                continue;
            }
            if after < state.logs.get(&origin).map_or(0, |log| log.start) {
                return Ok(None);
            }
            let span = names::changes(self.partition, origin, after, number);
            let (mut changes, mut count) = (Vec::new(), 0);
            entries(
                self.store,
                ColumnFamily::Logs,
                &span,
                |name, entry: ChangeLogEntry| {
                    count += entry.keys.len();
                    changes.push((names::upto_of(name), entry.keys));
                    if count < most {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                },
            )?;
            for (upto, keys) in changes {
                let (items, bytes) = (self.items.len(), self.bytes);
                if items - self.repeated.0 >= most || bytes - self.repeated.1 >= bytes_max {
                    return Ok(Some(false));
                }
                for key in keys.into_iter().filter(|key| known.insert(key.clone())) {
                    self.add_change(key)?;
                    if self.bytes > PAGE_BYTES_MAX {
                        // It may fit into a page of its own.
                        self.items.truncate(items);
                        return Ok((items > 0).then_some(false));
                    }
                }
                since.add(Dot {
                    origin,
                    number: upto,
                });
            }
            if since.get(origin) < number {
                return Ok(Some(false));
            }
        }
        Ok(Some(true))
    }

    fn add_change(&mut self, changed: RecordKey) -> Result<(), StoreError> {
        if !changed.key.starts_with(&self.prefix) || matches!(changed.part, Part::Conflict(_)) {
            return Ok(());
        }
        if self.has_objects() {
            return self.add_object_change(changed);
        }
        if let Part::Clear(collection) = changed.part {
            self.add(changed.clone(), Shown::Nothing);
            return self.add_collection(&changed.key, collection);
        }
        let record = load(
            self.store,
            ColumnFamily::Records,
            &changed.stored(self.partition.keyspace),
        )?;
        let shown = self.show(&changed, record)?;
        self.add(changed, shown);
        Ok(())
    }

    /// Adds all members or fields of a collection.
    fn add_collection(&mut self, key: &Bytes, collection: Collection) -> Result<(), StoreError> {
        let keyspace = self.partition.keyspace;
        let query = (None, usize::MAX, self.now);
        let named = |part| RecordKey::new(key.clone(), part);
        match collection {
            Collection::Set => {
                let found = members(keyspace, key, query, PAGE_BYTES_MAX, self.store)?;
                for member in found.items {
                    let member = named(Part::Member(member));
                    let record = load(self.store, ColumnFamily::Records, &member.stored(keyspace))?;
                    let shown = self.show(&member, record)?;
                    self.add(member, shown);
                }
            }
            Collection::Map => {
                let found = fields(keyspace, key, query, PAGE_BYTES_MAX, self.store)?;
                for (name, value) in found.items {
                    match value {
                        FieldValue::Value(value) => {
                            self.add(named(Part::Field(name)), Shown::Values(vec![value]));
                        }
                        FieldValue::Counter(sum) => {
                            self.add(named(Part::FieldCounter(name)), Shown::Counter(sum));
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// What a record shows, except in `redis` keyspaces.
    fn show(&mut self, key: &RecordKey, record: Option<Record>) -> Result<Shown, StoreError> {
        let Some(record) = record else {
            return Ok(Shown::Nothing);
        };
        let collection = match key.part {
            Part::Value => {
                let live = visible_value(&record, Etag(0), self.now).live;
                let shown = Some(live).filter(|live| !live.is_empty());
                return Ok(shown.map_or(Shown::Nothing, Shown::Values));
            }
            Part::Counter | Part::FieldCounter(_) => {
                let sum = match &record {
                    Record::Counter(sums) => visible_counter(sums),
                    Record::Latest(_)
                    | Record::Siblings(_)
                    | Record::Clear(_)
                    | Record::Conflict(_)
                    | Record::Expired(_) => None,
                };
                return Ok(sum.map_or(Shown::Nothing, Shown::Counter));
            }
            Part::Member(_) => Collection::Set,
            Part::Field(_) => Collection::Map,
            Part::Clear(_)
            | Part::Conflict(_)
            | Part::Expiry
            | Part::AddedScore(_)
            | Part::Score(_)
            | Part::Item(_) => return Ok(Shown::Nothing),
        };
        let is_known =
            |((known, of), _): &((Bytes, Collection), _)| *known == key.key && *of == collection;
        if !self.clear.as_ref().is_some_and(is_known) {
            let clear = clear_of(self.partition.keyspace, &key.key, collection, self.store)?;
            self.clear = Some(((key.key.clone(), collection), clear));
        }
        let clear = self.clear.as_ref().and_then(|(_, clear)| clear.as_ref());
        Ok(match visible_part(&record, clear, self.now) {
            Some(FieldValue::Value(value)) => Shown::Values(vec![value]),
            Some(FieldValue::Counter(_)) | None => Shown::Nothing,
        })
    }

    /// The type and the expiry of a key in a `redis` keyspace.
    fn object(&mut self, key: &Bytes) -> Result<Object, StoreError> {
        if let Some((known, object)) = &self.object
            && known == key
        {
            return Ok(object.clone());
        }
        let (now, closed) = (self.now, self.closed);
        let view = KeyView::open(
            self.partition.keyspace,
            key,
            KeyTime { now, closed },
            self.store,
        )?;
        let mut object = Object::load(view, self.store)?;
        if object.key_type.is_none() && object.view.has_passed() && self.expiry == FeedExpiry::Key {
            // Another region may still give it more time. Then the reader must have its parts.
            object = Object::load(object.view.before_deadline(), self.store)?;
        }
        self.object = Some((key.clone(), object.clone()));
        Ok(object)
    }

    fn add_object_change(&mut self, changed: RecordKey) -> Result<(), StoreError> {
        let whole = RecordKey::whole(changed.key.clone());
        if self.seen.contains(&whole) {
            return Ok(());
        }
        let object = &self.object(&changed.key)?;
        let key_type = KeyType::of(&changed.part);
        let key = RecordKey::new(changed.key, shown_part(changed.part));
        if object.key_type.is_none() {
            self.add(if key_type.is_some() { key } else { whole }, Shown::Nothing);
            return Ok(());
        }
        let is_other = key.part != Part::Expiry && key_type != object.key_type;
        if is_other || self.has_hidden(&key.key, object)? {
            // The key was deleted as a whole, or the reader may have parts that are hidden now, or lack some that were.
            self.add(whole, Shown::Nothing);
            return self.add_object(&key.key, object);
        }
        if key.part == Part::Expiry {
            return self.add_expiry(key, object);
        }
        if object.view.has_passed() {
            // It was written again after its deadline.
            self.add(
                RecordKey::new(key.key.clone(), Part::Expiry),
                Shown::Nothing,
            );
        }
        self.add_object_part(key, object)
    }

    fn has_hidden(&mut self, key: &Bytes, object: &Object) -> Result<bool, StoreError> {
        if self.plain.contains(key) {
            return Ok(false);
        }
        let has_hidden = object.view.has_hidden(object.key_type, self.store)?;
        if !has_hidden {
            self.plain.insert(key.clone());
        }
        Ok(has_hidden)
    }

    /// Adds that an existing key expires at another time, or no longer.
    fn add_expiry(&mut self, changed: RecordKey, object: &Object) -> Result<(), StoreError> {
        let key = changed.key.clone();
        let has_parts = self.expiry == FeedExpiry::Part || !object.is_large;
        if object.expires().is_none() {
            self.add(changed, Shown::Nothing);
        } else if !has_parts {
            let shown = Shown::Object {
                written: None,
                added: None,
                expires: object.expires(),
            };
            self.add(changed, shown);
        }
        let (items, bytes) = (self.items.len(), self.bytes);
        if has_parts {
            self.add_object(&key, object)?;
        }
        if object.is_large {
            self.repeated.0 += self.items.len() - items;
            self.repeated.1 += self.bytes - bytes;
        }
        Ok(())
    }

    /// Adds everything that a key in a `redis` keyspace has.
    fn add_object(&mut self, key: &Bytes, object: &Object) -> Result<(), StoreError> {
        let (mut parts, mut bytes) = (Vec::new(), self.bytes);
        object.view.parts(self.store, &mut |_, part, value| {
            if let PartValue::Bytes(value) = value {
                bytes += value.len();
            }
            let part = RecordKey::new(key.clone(), shown_part(part));
            bytes += part.size();
            parts.push(part);
            if bytes > PAGE_BYTES_MAX {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        if bytes > PAGE_BYTES_MAX {
            // The reader must start again.
            self.bytes = bytes;
            return Ok(());
        }
        for part in parts {
            self.add_object_part(part, object)?;
        }
        Ok(())
    }

    /// Adds what a part of an existing key in a `redis` keyspace has now.
    fn add_object_part(&mut self, key: RecordKey, object: &Object) -> Result<(), StoreError> {
        if object.key_type != KeyType::of(&key.part) || self.seen.contains(&key) {
            return Ok(());
        }
        let written = match object.view.part(key.part.clone(), self.store)?.value {
            Some(PartValue::Bytes(written)) => Some(written),
            Some(PartValue::Number(_)) | None => None,
        };
        let added = match register_and_counter(&key.part) {
            Some((_, counter)) => match object.view.part(counter, self.store)?.value {
                Some(PartValue::Number(added)) => Some(added),
                Some(PartValue::Bytes(_)) | None => None,
            },
            None => None,
        };
        let shown = if written.is_none() && added.is_none() {
            Shown::Nothing
        } else {
            let expires = object.expires();
            Shown::Object {
                written,
                added,
                expires,
            }
        };
        self.add(key, shown);
        Ok(())
    }

    /// Adds what records have, from a stored key on. Returns where to go on.
    fn scan(
        &mut self,
        partitions: u16,
        from: &Bytes,
        (most, bytes_max, visits_max): (usize, usize, usize),
    ) -> Result<Option<Bytes>, StoreError> {
        let mut first = self.partition.keyspace.0.to_be_bytes().to_vec();
        first.extend_from_slice(from);
        let span = partition_span(self.partition, partitions).starting_at(&first);
        let (mut visits, mut next, mut failed) = (0, None, Ok(()));
        let store = self.store;
        store.range(ColumnFamily::Records, &span, &mut |name, stored| {
            visits += 1;
            if self.items.len() >= most || self.bytes >= bytes_max || visits > visits_max {
                next = name.get(KEYSPACE_BYTES..).map(Bytes::copy_from_slice);
                return ControlFlow::Break(());
            }
            failed = self.add_record(name, stored);
            if failed.is_ok() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        failed.map(|()| next)
    }

    fn add_record(&mut self, name: &[u8], stored: &[u8]) -> Result<(), StoreError> {
        let key = RecordKey::of_stored(name);
        let Some(key) = key.filter(|key| key.key.starts_with(&self.prefix)) else {
            return Ok(());
        };
        if !self.has_objects() {
            let record = decode_value(ColumnFamily::Records, name, stored)?;
            let shown = self.show(&key, Some(record))?;
            if shown != Shown::Nothing {
                self.add(key, shown);
            }
            return Ok(());
        }
        let Some(key_type) = KeyType::of(&key.part) else {
            return Ok(());
        };
        let object = &self.object(&key.key)?;
        // Of a register and its counter, the first in the order of the scan stands for both.
        let earlier =
            register_and_counter(&key.part).map(|(register, counter)| register.min(counter));
        let earlier = earlier.filter(|earlier| *earlier != key.part);
        let is_repeated = match earlier {
            Some(earlier) => object.view.part(earlier, self.store)?.value.is_some(),
            None => false,
        };
        if object.key_type != Some(key_type) || is_repeated {
            return Ok(());
        }
        let key = RecordKey::new(key.key, shown_part(key.part));
        let before = self.items.len();
        self.add_object_part(key, object)?;
        // A scan shows only what there is.
        if self
            .items
            .get(before)
            .is_some_and(|(_, shown)| *shown == Shown::Nothing)
        {
            self.items.truncate(before);
        }
        Ok(())
    }
}
