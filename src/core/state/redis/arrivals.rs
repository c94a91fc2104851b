//! The order in which the entries of a stream have arrived in this region. `XREAD` goes by it, so that a reader misses none.
//!
//! Most entries arrive in the order of their ids, and need no note. An entry is *late* if the stream has had a greater id before. It gets
//! a [`Turn`] behind that id, in two rows: one finds the turn of an entry, and one the entries after a turn. Each region has its own rows,
//! and they go with their entry.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, RangeInclusive};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::element::{STREAM_POSITION_BYTES, is_stream_entry, stored_key};
use crate::model::record::{Record, Version};
use crate::model::store::{
    ColumnFamily, Order, Span, Store, StoreError, continue_if, decode_value, load, save,
};
use crate::state::partition::PartitionData;
use crate::state::{names, read_record};
use crate::{Element, PartitionId, Read, RecordKey, Wall};

use super::view::{ElementRange, KeyTime, KeyView, VisibleElement};

const SPACE: ColumnFamily = ColumnFamily::Meta;

/// A place in the order of arrival.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Turn {
    /// The greatest id that the stream had by then.
    pub id: u128,
    /// 0 for the entry with that id. The late entries behind it count from 1.
    pub number: u64,
}

impl Turn {
    /// No turn is later.
    pub const MAX: Self = Self::last_of(u128::MAX);

    /// That of an entry which is not late.
    pub fn of(id: u128) -> Self {
        Self { id, number: 0 }
    }

    /// The last one before the next id.
    const fn last_of(id: u128) -> Self {
        Self {
            id,
            number: u64::MAX,
        }
    }

    /// The one after it.
    #[must_use]
    pub fn next(self) -> Self {
        Self {
            number: self.number.saturating_add(1),
            ..self
        }
    }

    /// The one before that of a late entry.
    #[must_use]
    pub fn previous(self) -> Self {
        Self {
            number: self.number.saturating_sub(1),
            ..self
        }
    }

    fn stored(self) -> Vec<u8> {
        [&self.id.to_be_bytes()[..], &self.number.to_be_bytes()].concat()
    }
}

/// The late entries of one stream.
#[derive(Clone, Debug)]
pub struct LateEntries {
    partition: PartitionId,
    /// The stored form of its key.
    key: Vec<u8>,
}

impl LateEntries {
    /// Those of a stored key.
    pub fn of(partition: PartitionId, key: &[u8]) -> Self {
        let key = stored_key(partition.records(), key);
        Self { partition, key }
    }

    /// `None` unless the entry with this position is late.
    pub fn turn_of(
        &self,
        position: &[u8],
        store: &(impl Read + ?Sized),
    ) -> Result<Option<Turn>, StoreError> {
        load(store, SPACE, &self.row_of_entry(position))
    }

    /// The turns and positions of the first late entries within some turns, at most `limit`. That must not be 0.
    pub fn within(
        &self,
        turns: &RangeInclusive<Turn>,
        order: Order,
        limit: usize,
        store: &(impl Read + ?Sized),
    ) -> Result<Vec<(Turn, Bytes)>, StoreError> {
        let span = Span {
            from: self.row_of_turn(*turns.start()),
            to: Span::prefix(&self.row_of_turn(*turns.end())).to,
        };
        if span.is_empty() {
            return Ok(Vec::new());
        }

        let mut found = Vec::new();
        store.scan(SPACE, &span, order, &mut |name, stored| {
            found.push(decode_value(SPACE, name, stored));
            continue_if(found.len() < limit)
        })?;
        found.into_iter().collect()
    }

    /// Gives an entry a turn, in place of any that it has.
    pub(in crate::state) fn note(
        &self,
        position: &Bytes,
        turn: Turn,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        self.forget(position, store)?;

        save(store, SPACE, self.row_of_entry(position), &turn);
        save(store, SPACE, self.row_of_turn(turn), &(turn, position));
        Ok(())
    }

    /// Deletes the rows of an entry, if it has any.
    fn forget(&self, position: &[u8], store: &mut impl Store) -> Result<(), StoreError> {
        let Some(turn) = self.turn_of(position, store)? else {
            return Ok(());
        };
        store.set(SPACE, self.row_of_entry(position), None);

        // The child of a growth may get the next owner of a turn before it learns that this entry is gone.
        let owner: Option<(Turn, Bytes)> = load(store, SPACE, &self.row_of_turn(turn))?;
        if owner.is_some_and(|(_, it)| it == position) {
            store.set(SPACE, self.row_of_turn(turn), None);
        }
        Ok(())
    }

    fn row_of_entry(&self, position: &[u8]) -> Vec<u8> {
        names::turn_of_entry(self.partition, &self.key, position)
    }

    fn row_of_turn(&self, turn: Turn) -> Vec<u8> {
        names::entry_of_turn(self.partition, &self.key, &turn.stored())
    }
}

/// Gives turns to the late entries of one batch, or of one piece of it.
#[derive(Default)]
pub(in crate::state) struct Arrivals {
    /// The streams as they were before the batch. No client looks within a batch, so the order of its records does not matter.
    streams: BTreeMap<Bytes, StreamEnd>,
}

struct StreamEnd {
    view: KeyView,
    /// The last turn behind the greatest id. Its number is 0 until an entry needs it.
    last: Turn,
}

impl Arrivals {
    /// Call it before a record is merged. Returns whether it would bring a late entry.
    pub(super) fn is_late(
        &mut self,
        data: &PartitionData,
        key: &RecordKey,
        theirs: Option<&Record>,
        store: &impl Read,
    ) -> Result<bool, StoreError> {
        // The history counts, too, because its merge may raise the greatest id.
        let Some(id) = id_of(&key.element) else {
            return Ok(false);
        };

        let end = match self.streams.entry(key.key.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => unknown.insert(StreamEnd::read(data, key, theirs, store)?),
        };

        // The history may have brought the greatest id ahead of its entry, and late entries may stand behind it already.
        if id == 0 || id > end.last.id || versions_of(theirs).is_empty() {
            return Ok(false);
        }

        let ours = end.view.element(key.element.clone(), store)?;
        Ok(ours.value.is_none())
    }

    /// Gives the next turn to an entry that [is late](Self::is_late).
    pub(super) fn note(
        &mut self,
        partition: PartitionId,
        key: &RecordKey,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let end = self.streams.get_mut(&key.key);
        let (Some(StreamEnd { last, .. }), Some(position)) = (end, entry_position(&key.element))
        else {
            return Ok(());
        };
        let late = LateEntries::of(partition, &key.key);

        // Earlier batches may have brought late entries behind the same id.
        if last.number == 0 {
            let behind = *last..=Turn::last_of(last.id);
            let found = late.within(&behind, Order::Descending, 1, store)?;
            *last = found.first().map_or(*last, |(turn, _)| *turn);
        }

        *last = last.next();
        late.note(position, *last, store)
    }
}

impl StreamEnd {
    /// Finds the greatest id that the stream has had. What is left of an earlier stream with its key does not count.
    fn read(
        data: &PartitionData,
        key: &RecordKey,
        theirs: Option<&Record>,
        store: &impl Read,
    ) -> Result<Self, StoreError> {
        let keyspace = data.id().records();

        // An idle region's closed timestamp may be from before the expiry of that earlier stream.
        let written = versions_of(theirs).iter().map(|it| it.timestamp);
        let now = written.fold(data.state().closed_timestamp, Ord::max);
        let time = KeyTime::at(Wall(now.micros), data.state());
        let view = KeyView::open(keyspace, &key.key, time, store)?;

        // The history keeps the last id when its entry is removed. Its value has a byte for its format, and then that id.
        let history = RecordKey::new(key.key.clone(), item(&[0; STREAM_POSITION_BYTES]));
        let history = read_record(keyspace, &history, store)?;
        let versions = versions_of(history.as_ref()).iter();
        let values = versions.filter(|it| !view.hides(it));
        let ids = values.filter_map(|it| it.value.as_ref()?.get(1..)?.first_chunk());
        let mut greatest = ids.map(|it| u128::from_be_bytes(*it)).max().unwrap_or(0);

        // Beginning at that id keeps the scan away from removed entries.
        let later = ElementRange {
            start: Bound::Included(item(&greatest.to_be_bytes())),
            end: None,
        };
        let visit = &mut |_, element: Element, content: VisibleElement| {
            let id = content.value.and(id_of(&element));
            greatest = greatest.max(id.unwrap_or(0));
            continue_if(id.is_none())
        };
        let mut budget = usize::MAX;
        view.page(&later, Order::Descending, &mut budget, store, visit)?;

        let last = Turn::of(greatest);
        Ok(Self { view, last })
    }
}

/// Deletes the rows of an entry if its record changes from `before` to `after`, and so is removed or added anew.
pub(in crate::state) fn forget_if_replaced(
    partition: PartitionId,
    key: &RecordKey,
    before: &Bytes,
    after: Option<&Record>,
    store: &mut impl Store,
) -> Result<(), StoreError> {
    let Some(position) = entry_position(&key.element) else {
        return Ok(());
    };

    let after = versions_of(after);
    if !after.is_empty() {
        let name = key.stored(partition.records());
        let before = decode_value(ColumnFamily::Records, &name, before)?;

        let stays = |old: &Version| after.iter().any(|it| it.dot == old.dot);
        if versions_of(Some(&before)).iter().any(stays) {
            return Ok(());
        }
    }
    LateEntries::of(partition, &key.key).forget(position, store)
}

/// The position of an element, if it is an entry of a stream.
pub(in crate::state) fn entry_position(element: &Element) -> Option<&Bytes> {
    let Element::Item(position) = element else {
        return None;
    };
    is_stream_entry(position).then_some(position)
}

fn item(position: &[u8]) -> Element {
    Element::Item(Bytes::copy_from_slice(position))
}

fn versions_of(record: Option<&Record>) -> &[Version] {
    match record {
        Some(Record::Siblings(siblings)) => &siblings.versions,
        Some(_) | None => &[],
    }
}

/// The id of an entry, or 0 for the history of its stream.
fn id_of(element: &Element) -> Option<u128> {
    let Element::Item(position) = element else {
        return None;
    };
    let id = position.first_chunk().map(|it| u128::from_be_bytes(*it));
    id.filter(|_| position.len() == STREAM_POSITION_BYTES)
}
