//! Lists.
//!
//! Each item has a position, which is the name of its record. Positions sort like bytes. None is used twice: otherwise a region
//! that changes an old item could replace the new one at its position.
//!
//! A push counts on from the item at its end. The items of concurrent pushes would alternate then, so with several regions, it first
//! chooses a [run](run_at_end) by its time and region, and counts within that.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::{BufMut as _, Bytes, BytesMut};
use sterna_core::evaluation::EvalRound;
use sterna_core::state::{ElementValue, KeyType};
use sterna_core::{Element, Feature, Filter, KeyChange, RegionId, TrimRange, Wall};

use super::sequence::Sequence;
use super::value::{Kind, Value, element_bytes};

/// What an item costs in memory besides its value, in bytes.
const ITEM_BYTES: usize = 112;
/// A position consists of segments, each an 8-byte number and the 4-byte region that chose it. So no position has the length of a stream's
/// positions, which are stored in the same way.
const SEGMENT_BYTES: usize = 12;
/// The number of the first item.
const MIDDLE: u64 = 1 << 63;

/// The items of a list, with their positions.
#[derive(Clone, Debug, Default)]
pub(crate) struct List {
    items: Sequence<(Bytes, Bytes)>,
    changed: BTreeSet<Bytes>,
    bytes: usize,
    written: usize,
    edits: u64,
}

/// An end of a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    Left,
    Right,
}

/// Identifies the region and round that insert an item. It is the last segment of the item's position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InsertId {
    region: RegionId,
    /// Unique for each round of the region. It increases, unless the clock was set back.
    round: u64,
    /// The time of the round, if pushes are ordered by it.
    time: Option<Wall>,
}

impl InsertId {
    pub(crate) fn new(round: &EvalRound, number: u64) -> Self {
        let now = round.time.now;

        // A run makes each position longer, and only concurrent pushes gain from it.
        let needs_runs = if Feature::OrderedLists.is_in(round.cluster_version) {
            !round.is_single_region
        } else {
            round.has_ordered_lists
        };

        Self {
            region: round.region,
            // Many rounds have the same millisecond, and the next leader numbers its rounds anew.
            round: (now.0 / 1000) << 20 | number & 0xf_ffff,
            time: needs_runs.then_some(now),
        }
    }
}

/// The number in a segment.
fn number(segment: &[u8]) -> u64 {
    segment
        .first_chunk()
        .map_or(MIDDLE, |number| u64::from_be_bytes(*number))
}

/// The first segment for an item that a region pushes at a time. `outermost` is the position at that end, or empty.
///
/// The items with the same first segment are a *run*. Only one region pushes into it, so no push of another region can come between its
/// items. The later a run begins, the further it lies from the middle, so concurrent pushes end in the order in which one server would have
/// run them.
///
/// The outermost item may be from this very time, or from a clock that is ahead. The new item must still go beyond it: into the same run if
/// that is the region's own, and otherwise into the next.
fn run_at_end(end: End, outermost: &[u8], region: RegionId, time: Wall) -> [u8; SEGMENT_BYTES] {
    let by_time = match end {
        End::Left => MIDDLE.saturating_sub(time.0),
        End::Right => MIDDLE.saturating_add(time.0),
    };

    let region = region.0.to_be_bytes();
    let step = u64::from(outermost.get(8..SEGMENT_BYTES) != Some(&region));
    let number = match end {
        End::Left => by_time.min(number(outermost).saturating_sub(step)),
        End::Right => by_time.max(number(outermost).saturating_add(step)),
    };

    let mut run = [0; SEGMENT_BYTES];
    let mut rest = run.as_mut_slice();
    rest.put_u64(number);
    rest.put_slice(&region);
    run
}

/// A position that is `prefix`, followed by segments between `before` and `after`. These are empty if there is no bound on their side.
///
/// Repeated insertions at the same place do not make positions longer: they count up or down.
fn between(prefix: &[u8], before: &[u8], after: &[u8], author: InsertId) -> Bytes {
    let (mut left, mut right) = (before.chunks(SEGMENT_BYTES), after.chunks(SEGMENT_BYTES));
    let mut position = BytesMut::with_capacity(prefix.len() + before.len() + 2 * SEGMENT_BYTES);
    position.put_slice(prefix);
    let number = loop {
        match (left.next(), right.next()) {
            (Some(segment), Some(other)) if segment == other => position.put_slice(segment),
            (Some(segment), Some(other)) if number(other).saturating_sub(number(segment)) < 2 => {
                // No number is free in this segment: continue after `before`.
                position.put_slice(segment);
                right = [].chunks(SEGMENT_BYTES);
            }
            (Some(segment), _) => break number(segment).saturating_add(1),
            (None, Some(other)) => break number(other).saturating_sub(1),
            (None, None) => break MIDDLE,
        }
    };
    position.put_u64(number);
    position.put_u32(author.region.0);
    position.put_u64(author.round);
    position.put_u32(author.region.0);
    position.freeze()
}

impl List {
    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    pub(crate) fn get(&self, index: usize) -> Option<&Bytes> {
        self.items.get(index).map(|(_, value)| value)
    }

    /// The items, from left to right.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Bytes> {
        self.items.iter().map(|(_, value)| value)
    }

    pub(crate) fn positions(&self) -> impl DoubleEndedIterator<Item = &Bytes> {
        self.items.iter().map(|(position, _)| position)
    }

    /// The items with these indexes. They must exist.
    pub(crate) fn range(&self, indexes: Range<usize>) -> impl DoubleEndedIterator<Item = &Bytes> {
        self.items.range(indexes).map(|(_, value)| value)
    }

    /// The item at an end.
    pub(crate) fn last(&self, end: End) -> Option<&Bytes> {
        let last = match end {
            End::Left => self.items.first(),
            End::Right => self.items.last(),
        };
        last.map(|(_, value)| value)
    }

    pub(crate) fn push(&mut self, end: End, value: Bytes, author: InsertId) {
        let index = match end {
            End::Left => 0,
            End::Right => self.len(),
        };
        let Some(time) = author.time else {
            return self.insert(index, value, author);
        };

        let outermost = match end {
            End::Left => self.items.first(),
            End::Right => self.items.last(),
        };
        let outermost = outermost.map_or(&[][..], |(position, _)| position);
        let run = run_at_end(end, outermost, author.region, time);

        let within_run = outermost.strip_prefix(&run).unwrap_or_default();
        let position = match end {
            End::Left => between(&run, &[], within_run, author),
            End::Right => between(&run, within_run, &[], author),
        };
        self.insert_at(index, position, value);
    }

    pub(crate) fn pop(&mut self, end: End) -> Option<Bytes> {
        let index = match end {
            End::Left => 0,
            End::Right => self.len().checked_sub(1)?,
        };
        let (position, value) = self.remove(index)?;
        self.note(position, 0);
        Some(value)
    }

    /// The positions of all items before and after these indexes.
    pub(crate) fn ends_around(
        &self,
        kept: &Range<usize>,
    ) -> impl Iterator<Item = TrimRange> + use<> {
        let position = |index| self.items.get(index).map(|(position, _)| position.clone());
        let left = kept.start.checked_sub(1).and_then(position);
        let right = position(kept.end).map(TrimRange::ItemsFrom);
        left.map(TrimRange::ItemsUpTo).into_iter().chain(right)
    }

    /// The filter for the items with these sorted indexes, if there is one. They must be equal, and differ from all between them.
    pub(crate) fn filter(&self, indexes: &[usize]) -> Option<Filter> {
        let (first, value) = self.items.get(*indexes.first()?)?.clone();
        let (last, _) = self.items.get(*indexes.last()?)?.clone();
        (!value.is_empty()).then_some(Filter::Items { first, last, value })
    }

    /// Removes items; each index applies after the earlier removals. Returns their elements, which [`Kind::take_change`] may not report.
    pub(crate) fn cut(&mut self, indexes: impl Iterator<Item = usize>) -> Vec<Element> {
        let removed = indexes.filter_map(|index| self.remove(index));
        removed
            .map(|(position, _)| Element::Item(position))
            .collect()
    }

    fn remove(&mut self, index: usize) -> Option<(Bytes, Bytes)> {
        let (position, value) = self.items.remove(index)?;
        self.bytes = self.bytes.saturating_sub(value.len() + ITEM_BYTES);
        self.edits += 1;
        Some((position, value))
    }

    /// Records that the item at a position was removed, or has a new value of `bytes` bytes.
    fn note(&mut self, position: Bytes, bytes: usize) {
        self.written += element_bytes(position.len() + bytes);
        self.edits += 1;
        self.changed.insert(position);
    }

    /// Replaces an item, if it exists.
    pub(crate) fn set(&mut self, index: usize, value: Bytes) {
        if let Some((position, item)) = self.items.get_mut(index) {
            self.bytes = (self.bytes + value.len()).saturating_sub(item.len());
            let (position, bytes) = (position.clone(), value.len());
            *item = value;
            self.note(position, bytes);
        }
    }

    /// Inserts an item before the one with this index, or at the end.
    pub(crate) fn insert(&mut self, index: usize, value: Bytes, author: InsertId) {
        let position = |index: Option<usize>| {
            let item = index.and_then(|index| self.items.get(index));
            item.map_or(&[][..], |(position, _)| position)
        };
        let position = between(
            &[],
            position(index.checked_sub(1)),
            position(Some(index)),
            author,
        );
        self.insert_at(index, position, value);
    }

    fn insert_at(&mut self, index: usize, position: Bytes, value: Bytes) {
        self.bytes += value.len() + ITEM_BYTES;
        self.note(position.clone(), value.len());
        self.items.insert(index, (position, value));
    }

    /// Replaces the item at a position, or inserts it there. Without a value, removes it.
    pub(crate) fn place(&mut self, position: Bytes, value: Option<Bytes>) {
        let element = Element::Item(position.clone());
        self.note(position, value.as_ref().map_or(0, Bytes::len));
        self.load(&element, value.map(ElementValue::Bytes));
    }

    /// The item at a position.
    pub(crate) fn at(&self, position: &Bytes) -> Option<&Bytes> {
        Some(&self.items.get(self.find(position).ok()?)?.1)
    }

    /// Whether items can have this position.
    pub(crate) fn is_position(position: &[u8]) -> bool {
        !position.is_empty() && position.len().is_multiple_of(SEGMENT_BYTES)
    }

    /// The index that an item at this position has, or would get.
    fn find(&self, position: &Bytes) -> Result<usize, usize> {
        // Items are loaded in order.
        if self.items.last().is_none_or(|(last, _)| last < position) {
            return Err(self.len());
        }
        let index = self.items.partition_point(|(other, _)| other < position);
        match self.items.get(index) {
            Some((found, _)) if found == position => Ok(index),
            Some(_) | None => Err(index),
        }
    }
}

impl Kind for List {
    const TYPE: KeyType = KeyType::List;

    fn of(value: &Value) -> Option<&Self> {
        let Value::List(list) = value else {
            return None;
        };
        Some(list)
    }

    fn of_mut(value: &mut Value) -> Option<&mut Self> {
        let Value::List(list) = value else {
            return None;
        };
        Some(list)
    }

    fn into_value(self) -> Value {
        Value::List(self)
    }

    fn load(&mut self, element: &Element, value: Option<ElementValue>) {
        let Element::Item(position) = element else {
            return;
        };
        let found = self.find(position);
        if let Ok(index) = found
            && let Some((_, item)) = self.items.remove(index)
        {
            self.bytes = self.bytes.saturating_sub(item.len() + ITEM_BYTES);
        }
        if let (Some(ElementValue::Bytes(value)), Ok(index) | Err(index)) = (value, found) {
            self.bytes += value.len() + ITEM_BYTES;
            self.items.insert(index, (position.clone(), value));
        }
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn edits(&self) -> u64 {
        self.edits
    }

    fn size(&self) -> usize {
        self.bytes + 64
    }

    fn written(&self) -> usize {
        self.written
    }

    fn take_change(&mut self, change: &mut KeyChange) {
        self.written = 0;
        for position in std::mem::take(&mut self.changed) {
            let item = self
                .find(&position)
                .ok()
                .and_then(|index| self.items.get(index));
            match item {
                Some((_, value)) => change.put.push((Element::Item(position), value.clone())),
                None => change.remove.push(Element::Item(position)),
            }
        }
    }

    fn copy(&self, author: InsertId) -> Self {
        let mut copy = Self::default();
        for value in self.iter() {
            copy.push(End::Right, value.clone(), author);
        }
        copy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AUTHOR: InsertId = InsertId {
        region: RegionId(0),
        round: 1 << 20 | 1,
        time: None,
    };

    #[test]
    fn there_is_always_room_between_two_positions() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut list = List::default();
        for number in 0..2_000 {
            let index = if rng.bool() {
                0
            } else {
                rng.usize(0..=list.len().min(3))
            };
            list.insert(index, Bytes::from(number.to_string()), AUTHOR);
        }
        let positions: Vec<&Bytes> = list.items.iter().map(|(position, _)| position).collect();
        assert!(positions.is_sorted_by(|a, b| a < b));
        let is_in_list = |position: &&Bytes| {
            KeyType::of(&Element::Item((*position).clone())) == Some(KeyType::List)
        };
        assert!(positions.iter().all(is_in_list));
    }

    #[test]
    fn positions_stay_short_when_items_are_inserted_in_order() {
        let mut list = List::default();
        for value in ["a", "z"] {
            list.push(End::Right, Bytes::from(value), AUTHOR);
        }
        for _ in 0..1_000 {
            list.insert(list.len() - 1, Bytes::from("before z"), AUTHOR);
            list.insert(1, Bytes::from("after a"), AUTHOR);
        }
        let longest = list.items.iter().map(|(position, _)| position.len()).max();
        assert_eq!(longest, Some(4 * SEGMENT_BYTES));
    }
}
