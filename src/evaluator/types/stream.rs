//! Streams.
//!
//! Each entry is a record, whose position is its id and the region that has made it. So if two regions give the same id to different
//! entries, both stay. What must outlive the entries, such as the last id, is in a record of its own, which exists only if something
//! was removed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use sterna_core::state::{ElementValue, KeyType, STREAM_POSITION_BYTES, group_record};
use sterna_core::{Element, EntryRun, KeyChange, RegionId};

use super::entry_id::EntryId;
use super::groups::{Groups, Progress};
use super::list::InsertId;
use super::value::{Kind, Value, element_bytes};

/// What an entry costs in memory besides its value, in bytes.
const ENTRY_BYTES: usize = 144;
/// The first byte of stored values.
const FORMAT: u8 = 1;
/// The fields of an entry follow after the format and the entry's number.
const FIELDS_START: usize = 9;
/// When a stream is trimmed approximately, this many entries are removed together.
const BLOCK_ENTRIES: u64 = 100;

/// The region of entries that were placed without one, as in older backups. Any region matches it.
pub(crate) const UNKNOWN_ORIGIN: RegionId = RegionId(0);

/// Identifies an entry: its id, and the region that added it.
pub(crate) type EntryKey = (EntryId, RegionId);

/// What is known about all entries that a stream has ever had.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct History {
    /// The last id that was given to an entry.
    pub(crate) last: EntryId,
    /// The number of entries that were added.
    pub(crate) added: u64,
    /// The highest id that `XDEL` has deleted.
    pub(crate) deleted: EntryId,
}

/// The entries of a stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stream {
    /// The encoded entries.
    entries: BTreeMap<EntryKey, Bytes>,
    /// The ids of each region's entries.
    origins: BTreeMap<RegionId, BTreeSet<EntryId>>,
    changed: BTreeSet<EntryKey>,
    /// As in Redis, changes to groups do not trigger `WATCH`.
    pub(crate) groups: Groups,
    /// The stored history. Entries that were added later continue it.
    history: Option<History>,
    is_history_changed: bool,
    bytes: usize,
    written: usize,
    edits: u64,
}

/// Which entries stay when a stream is trimmed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TrimStrategy {
    /// `MAXLEN`: this many of the newest entries.
    Last(usize),
    /// `MINID`: the entries from this id on.
    From(EntryId),
}

/// How to trim a stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trim {
    pub(crate) kept: TrimStrategy,
    /// If false, only whole blocks are removed.
    pub(crate) is_exact: bool,
    /// The limit on removed entries.
    pub(crate) limit: usize,
}

/// The range that covers an id in all regions.
pub(crate) fn places(id: EntryId) -> RangeInclusive<EntryKey> {
    (id, RegionId(0))..=(id, RegionId(u32::MAX))
}

/// The name of the record of an entry.
pub(crate) fn position(place: EntryKey) -> Bytes {
    Bytes::copy_from_slice(&position_bytes(place))
}

fn position_bytes((id, region): EntryKey) -> [u8; STREAM_POSITION_BYTES] {
    let mut position = [0; STREAM_POSITION_BYTES];
    let mut rest = position.as_mut_slice();
    rest.put_u128(id.0);
    rest.put_u32(region.0);
    position
}

pub(crate) fn place(mut position: &[u8]) -> Option<EntryKey> {
    let id = position.try_get_u128().ok()?;
    Some((EntryId(id), RegionId(position.try_get_u32().ok()?)))
}

/// The ordinal of an entry in its stream, starting at 1.
pub(crate) fn number(entry: &Bytes) -> u64 {
    let number = entry.get(1..FIELDS_START);
    number.map_or(0, |mut number| number.get_u64())
}

fn block(entry: &Bytes) -> u64 {
    number(entry).saturating_sub(1) / BLOCK_ENTRIES
}

/// The fields of an entry, each followed by its value.
pub(crate) fn fields(entry: &Bytes) -> impl Iterator<Item = Bytes> {
    let mut rest = entry.clone();
    rest.advance(FIELDS_START.min(rest.len()));
    std::iter::from_fn(move || {
        let length = usize::try_from(rest.try_get_u32().ok()?).ok()?;
        (length <= rest.len()).then(|| rest.split_to(length))
    })
}

/// The stored value of an entry with this number.
pub(crate) fn encode_entry(number: u64, fields: &[Bytes]) -> Bytes {
    let bytes: usize = fields.iter().map(|text| text.len() + 4).sum();
    let mut entry = BytesMut::with_capacity(FIELDS_START + bytes);
    entry.put_u8(FORMAT);
    entry.put_u64(number);
    for text in fields {
        entry.put_u32(u32::try_from(text.len()).unwrap_or(u32::MAX));
        entry.put_slice(text);
    }
    entry.freeze()
}

impl History {
    /// Where the history is stored. No entry can have this id.
    const KEY: EntryKey = (EntryId::ZERO, RegionId(0));

    fn encode(&self) -> Bytes {
        let mut value = BytesMut::new();
        value.put_u8(FORMAT);
        value.put_u128(self.last.0);
        value.put_u64(self.added);
        value.put_u128(self.deleted.0);
        value.freeze()
    }

    /// The history as the fields of an entry with id 0-0, for the change feed.
    pub(crate) fn fields(self) -> [Bytes; 6] {
        [
            "last".into(),
            self.last.into(),
            "added".into(),
            self.added.to_string().into(),
            "deleted".into(),
            self.deleted.into(),
        ]
    }

    /// The inverse of [`History::fields`].
    pub(crate) fn of_fields(fields: &[Bytes]) -> Option<Self> {
        let [_, last, _, added, _, deleted] = fields else {
            return None;
        };
        Some(Self {
            last: EntryId::parse(last, 0).ok()?,
            added: std::str::from_utf8(added).ok()?.parse().ok()?,
            deleted: EntryId::parse(deleted, 0).ok()?,
        })
    }

    pub(crate) fn decode(mut value: Bytes) -> Option<Self> {
        value.try_get_u8().ok()?;
        Some(Self {
            last: EntryId(value.try_get_u128().ok()?),
            added: value.try_get_u64().ok()?,
            deleted: EntryId(value.try_get_u128().ok()?),
        })
    }
}

impl Stream {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn positions(&self) -> impl DoubleEndedIterator<Item = [u8; STREAM_POSITION_BYTES]> {
        self.entries.keys().copied().map(position_bytes)
    }

    pub(crate) fn ids(&self) -> impl DoubleEndedIterator<Item = EntryId> {
        self.entries.keys().map(|(id, _)| *id)
    }

    pub(crate) fn history(&self) -> History {
        let stored = self.history.unwrap_or_default();
        match self.entries.last_key_value() {
            Some(((id, _), entry)) if *id > stored.last => History {
                last: *id,
                added: number(entry),
                ..stored
            },
            Some(_) | None => stored,
        }
    }

    /// As in Redis, this does not trigger `WATCH`.
    pub(crate) fn set_history(&mut self, history: History) {
        self.history = Some(history);
        self.is_history_changed = true;
    }

    pub(crate) fn forget_history(&mut self) {
        self.history = None;
        self.is_history_changed = true;
    }

    /// Keeps the key in existence when the stream has no other record.
    pub(crate) fn keep(&mut self) {
        if self.is_empty() {
            self.set_history(History::default());
        }
    }

    /// Triggers `WATCH` if the stream does not exist yet.
    pub(crate) fn create(&mut self) {
        self.edits += u64::from(self.is_empty());
    }

    pub(crate) fn get(&self, place: EntryKey) -> Option<&Bytes> {
        self.entries.get(&place)
    }

    /// The keys of all entries with this id.
    pub(crate) fn places_of(&self, id: EntryId) -> impl Iterator<Item = EntryKey> {
        self.entries.range(places(id)).map(|(place, _)| *place)
    }

    /// The regions that have made its entries, each with its last id.
    pub(crate) fn origins(&self) -> impl Iterator<Item = (RegionId, EntryId)> {
        let origins = self.origins.iter();
        origins.filter_map(|(region, ids)| Some((*region, *ids.last()?)))
    }

    /// The ids that a region has given after this one.
    pub(crate) fn ids_after(&self, origin: RegionId, id: EntryId) -> impl Iterator<Item = EntryId> {
        let ids = self.origins.get(&origin).into_iter();
        ids.flat_map(move |ids| ids.range((Bound::Excluded(id), Bound::Unbounded)).copied())
    }

    /// The entries from one id to another, for [`fields`].
    pub(crate) fn range(
        &self,
        from: EntryId,
        to: EntryId,
    ) -> impl DoubleEndedIterator<Item = (EntryId, &Bytes)> {
        let places = (from, RegionId(0))..=(to, RegionId(u32::MAX));
        let entries = (from <= to).then(|| self.entries.range(places));
        entries
            .into_iter()
            .flatten()
            .map(|((id, _), entry)| (*id, entry))
    }

    /// The entries after a key.
    pub(crate) fn after(
        &self,
        key: EntryKey,
    ) -> impl DoubleEndedIterator<Item = (&EntryKey, &Bytes)> {
        self.entries.range((Bound::Excluded(key), Bound::Unbounded))
    }

    /// The last entry up to which a group has got all that follow `after`, or else `after` itself.
    pub(crate) fn last_delivered_in_a_row(&self, progress: &Progress, after: EntryKey) -> EntryKey {
        let next_of = |(origin, ids): (&RegionId, &BTreeSet<EntryId>)| {
            let undelivered = (Bound::Excluded(progress.of(*origin)), Bound::Unbounded);
            let mut places = ids.range(undelivered).map(|id| (*id, *origin));
            places.find(|place| *place > after)
        };
        let next = self.origins.iter().filter_map(next_of).min();

        let end = next.map_or(Bound::Unbounded, Bound::Excluded);
        let last = self
            .entries
            .range((Bound::Included(after), end))
            .next_back();
        last.map_or(after, |(place, _)| *place)
    }

    /// How many entries up to a place a group has yet to get. It counts to `limit` at most.
    pub(crate) fn count_undelivered(
        &self,
        progress: &Progress,
        upto: EntryKey,
        limit: usize,
    ) -> usize {
        let undelivered = self.origins.keys().flat_map(|&origin| {
            let ids = self.ids_after(origin, progress.of(origin));
            ids.take_while(move |id| (*id, origin) <= upto)
        });
        undelivered.take(limit).count()
    }

    /// Keeps only the entries up to `after` and from `before` on in memory. Returns the former ones, which take long to free.
    pub(crate) fn rebuild_without(&mut self, after: EntryKey, before: EntryKey) -> Self {
        let old = Self {
            entries: std::mem::take(&mut self.entries),
            origins: std::mem::take(&mut self.origins),
            bytes: std::mem::take(&mut self.bytes),
            ..Self::default()
        };

        let ends = old
            .entries
            .range(..=after)
            .chain(old.entries.range(before..));
        for (place, entry) in ends {
            self.insert(*place, entry.clone());
        }
        old
    }

    /// The entry with the highest id.
    pub(crate) fn last(&self) -> Option<(EntryId, &Bytes)> {
        let last = self.entries.last_key_value();
        last.map(|((id, _), entry)| (*id, entry))
    }

    /// The approximate number of blocks.
    pub(crate) fn blocks(&self) -> usize {
        let first = self.entries.values().next();
        let last = self.entries.values().next_back();
        first.zip(last).map_or(0, |(first, last)| {
            usize::try_from(block(last).saturating_sub(block(first))).unwrap_or(0) + 1
        })
    }

    /// Adds an entry, or replaces the fields of an existing one.
    pub(crate) fn add(&mut self, id: EntryId, fields: &[Bytes], region: RegionId) {
        let mut entries = self.entries.range(places(id));
        let before = entries.find(|((_, of), _)| [region, UNKNOWN_ORIGIN].contains(of));
        let next = || self.history().added.saturating_add(1);
        let number = before.map_or_else(next, |(_, entry)| number(entry));
        self.put((id, region), number, fields);
    }

    /// Like [`Stream::add`], for an entry that has its [`number`] already.
    pub(crate) fn put(&mut self, (id, region): EntryKey, number: u64, fields: &[Bytes]) {
        self.forget(id, Some(region));
        let entry = encode_entry(number, fields);
        self.written += element_bytes(STREAM_POSITION_BYTES + entry.len());
        self.edits += 1;
        self.changed.insert((id, region));
        self.insert((id, region), entry);
    }

    fn insert(&mut self, (id, region): EntryKey, entry: Bytes) {
        self.bytes += entry.len() + ENTRY_BYTES;
        self.origins.entry(region).or_default().insert(id);
        self.entries.insert((id, region), entry);
    }

    /// Takes an entry out of memory. Returns whether it was there.
    fn take(&mut self, (id, region): EntryKey) -> bool {
        let Some(entry) = self.entries.remove(&(id, region)) else {
            return false;
        };
        self.bytes = self.bytes.saturating_sub(entry.len() + ENTRY_BYTES);
        self.origins.entry(region).or_default().remove(&id);
        true
    }

    fn remove(&mut self, place: EntryKey) {
        let history = self.history();
        if place.0 == history.last && self.history != Some(history) {
            self.set_history(history);
        }
        self.edits += u64::from(self.take(place));
    }

    /// Removes the entries with an id, of one region or of all. Unlike [`Stream::delete`], leaves the history unchanged.
    pub(crate) fn forget(&mut self, id: EntryId, region: Option<RegionId>) {
        let is_selected = |place: &EntryKey| {
            region.is_none_or(|region| [region, UNKNOWN_ORIGIN].contains(&place.1))
        };
        let places: Vec<EntryKey> = self.places_of(id).filter(is_selected).collect();
        for place in places {
            self.take(place);
            self.written += element_bytes(STREAM_POSITION_BYTES);
            self.edits += 1;
            self.changed.insert(place);
        }
    }

    /// Deletes the entries with an id. Returns how many there were: usually one, but another region may have added one, too.
    pub(crate) fn delete(&mut self, id: EntryId) -> usize {
        let places: Vec<EntryKey> = self.places_of(id).collect();
        for place in &places {
            self.remove(*place);
            self.written += element_bytes(STREAM_POSITION_BYTES);
            self.changed.insert(*place);
        }
        let history = self.history();
        if !places.is_empty() && id > history.deleted {
            self.set_history(History {
                deleted: id,
                ..history
            });
        }
        places.len()
    }

    /// Whether all entries come after the one with this position.
    pub(crate) fn begins_after(&self, position: &[u8]) -> bool {
        self.positions()
            .next()
            .is_none_or(|it| *it.as_slice() > *position)
    }

    /// Runs that have all late entries, and no others.
    pub(crate) fn late_runs(&self) -> BTreeSet<EntryRun> {
        let origins = self.origins.keys();
        origins.flat_map(|it| self.groups.late_runs(*it)).collect()
    }

    /// If a trim spares this entry as a late one: the id up to which it spares all entries of that region.
    ///
    /// `MINID` keeps the entries that a group has [yet to get](Groups::late_until), although it has passed their ids.
    fn spared_until(&self, place: EntryKey, trim: Trim) -> Option<EntryId> {
        let TrimStrategy::From(first_kept) = trim.kept else {
            return None;
        };
        let last_trimmed = first_kept.previous().filter(|last| place.0 <= *last)?;
        Some(self.groups.late_until(place)?.min(last_trimmed))
    }

    /// The first entry of a region after `after` that a trim does not spare as a late one.
    fn next_unspared(&self, origin: RegionId, after: EntryKey, trim: Trim) -> Option<EntryKey> {
        let mut ids = self.origins.get(&origin)?.range(after.0..);
        let mut id = *ids.find(|id| (**id, origin) > after)?;
        while let Some(last) = self.spared_until((id, origin), trim) {
            id = self.ids_after(origin, last).next()?;
        }
        Some((id, origin))
    }

    /// The entries, without those that a trim spares as late ones. It jumps over these, because a long cut can leave very many, and each
    /// `XADD` may trim.
    fn unspared(&self, trim: Trim) -> impl Iterator<Item = (&EntryKey, &Bytes)> {
        let mut rest = self.entries.range(..);
        std::iter::from_fn(move || {
            let (place, entry) = rest.next()?;
            if self.spared_until(*place, trim).is_none() {
                return Some((place, entry));
            }

            let origins = self.origins.keys();
            let next = origins.filter_map(|origin| self.next_unspared(*origin, *place, trim));
            rest = self.entries.range(next.min()?..);
            rest.next()
        })
    }

    /// Removes the oldest entries. Returns their elements, which [`Kind::take_change`] may not report.
    pub(crate) fn trim(&mut self, trim: Trim) -> Vec<Element> {
        let mut removed = Vec::new();
        loop {
            // The usual case needs no scan of the first block.
            if matches!(trim.kept, TrimStrategy::Last(count) if self.len() <= count) {
                break;
            }
            let Some((_, first)) = self.unspared(trim).next() else {
                break;
            };
            let first = block(first);
            let same = self.unspared(trim);
            let same = same.take_while(|(_, entry)| block(entry) == first);
            let limit = if trim.is_exact { 1 } else { usize::MAX };
            let places: Vec<EntryKey> = same.take(limit).map(|(place, _)| *place).collect();
            let is_needed = match trim.kept {
                TrimStrategy::Last(count) => self.len() - places.len() < count,
                TrimStrategy::From(id) => places.last().is_some_and(|(last, _)| *last >= id),
            };
            if is_needed || removed.len() + places.len() > trim.limit {
                break;
            }
            for place in places {
                self.remove(place);
                removed.push(Element::Item(position(place)));
            }
        }
        removed
    }
}

impl Kind for Stream {
    const TYPE: KeyType = KeyType::Stream;

    fn of(value: &Value) -> Option<&Self> {
        let Value::Stream(stream) = value else {
            return None;
        };
        Some(stream)
    }

    fn of_mut(value: &mut Value) -> Option<&mut Self> {
        let Value::Stream(stream) = value else {
            return None;
        };
        Some(stream)
    }

    fn into_value(self) -> Value {
        Value::Stream(self)
    }

    fn load(&mut self, element: &Element, value: Option<ElementValue>) {
        let Element::Item(position) = element else {
            return;
        };
        let Some(place) = place(position) else { return };
        let value = match value {
            Some(ElementValue::Bytes(value)) if value.first() == Some(&FORMAT) => Some(value),
            Some(_) | None => None,
        };
        if group_record(position).is_some() {
            return self.groups.load(position, value.as_ref());
        }
        if place == History::KEY {
            self.history = value.and_then(History::decode);
            return;
        }
        self.take(place);
        if let Some(entry) = value {
            self.insert(place, entry);
        }
    }

    /// A stream without entries exists, unless it has never had any, nor a group.
    fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.history.is_none() && self.groups.is_empty()
    }

    fn edits(&self) -> u64 {
        self.edits
    }

    fn size(&self) -> usize {
        self.bytes + self.groups.size() + 128
    }

    fn written(&self) -> usize {
        self.written + self.groups.written()
    }

    fn take_change(&mut self, change: &mut KeyChange) {
        self.written = 0;
        self.groups.take_change(change);
        for place in std::mem::take(&mut self.changed) {
            let element = Element::Item(position(place));
            match self.entries.get(&place) {
                Some(entry) => change.put.push((element, entry.clone())),
                None => change.remove.push(element),
            }
        }
        if std::mem::take(&mut self.is_history_changed) {
            let element = Element::Item(position(History::KEY));
            match self.history {
                Some(history) => change.put.push((element, history.encode())),
                None => change.remove.push(element),
            }
        }
    }

    /// The entries keep their ids, and so their positions.
    fn copy(&self, _: InsertId) -> Self {
        let bytes = |entry: &Bytes| element_bytes(STREAM_POSITION_BYTES + entry.len());
        Self {
            written: self.entries.values().map(bytes).sum(),
            changed: self.entries.keys().copied().collect(),
            is_history_changed: self.history.is_some(),
            groups: self.groups.copy(),
            edits: 1,
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_that_never_had_entries_leaves_nothing() {
        let mut stream = Stream::default();
        stream.forget_history();
        let mut change = KeyChange::default();
        stream.take_change(&mut change);
        assert!(stream.is_empty() && change.put.is_empty());
    }

    const REGION: RegionId = RegionId(7);

    fn add(stream: &mut Stream, time: u64, region: RegionId) {
        stream.add(EntryId::new(time, 0), &["f".into(), "v".into()], region);
    }

    /// What the store has after the changes of these streams.
    fn reloaded(streams: impl IntoIterator<Item = Stream>) -> Stream {
        let mut stored = Stream::default();
        for mut stream in streams {
            let mut change = KeyChange::default();
            stream.take_change(&mut change);
            for (element, value) in change.put {
                stored.load(&element, Some(ElementValue::Bytes(value)));
            }
            for element in change.remove {
                stored.load(&element, None);
            }
        }
        stored
    }

    #[test]
    fn the_last_id_outlives_the_entries() {
        let mut stream = Stream::default();
        for time in 1..=3 {
            add(&mut stream, time, REGION);
        }
        stream.delete(EntryId::new(2, 0));
        stream.trim(Trim {
            kept: TrimStrategy::Last(0),
            is_exact: true,
            limit: usize::MAX,
        });
        let history = History {
            last: EntryId::new(3, 0),
            added: 3,
            deleted: EntryId::new(2, 0),
        };
        assert_eq!(stream.history(), history);
        let stream = reloaded([stream]);
        assert_eq!((stream.len(), stream.history()), (0, history));
    }

    /// Otherwise they would all be in one block, which may be too large to trim.
    #[test]
    fn entries_keep_their_numbers_when_they_get_an_origin() {
        let mut stream = Stream::default();
        for region in [UNKNOWN_ORIGIN, REGION] {
            (1..=3).for_each(|time| add(&mut stream, time, region));
        }
        let numbers: Vec<u64> = stream.entries.values().map(number).collect();
        assert_eq!(numbers, [1, 2, 3]);
    }

    #[test]
    fn entries_of_two_regions_with_the_same_id_both_stay() {
        let (mut here, mut there) = (Stream::default(), Stream::default());
        add(&mut here, 1, REGION);
        add(&mut there, 1, RegionId(8));
        let mut both = reloaded([here, there]);
        assert_eq!(both.len(), 2);
        assert_eq!(both.range(EntryId::ZERO, EntryId::MAX).count(), 2);
        assert_eq!(both.delete(EntryId::new(1, 0)), 2);
    }
}
