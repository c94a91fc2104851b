//! Lets consumer groups work on a stream whose middle is not in memory.
//!
//! The records of the groups come before all entries, so a stream that has its ends has them, too. Commands load the entries that they
//! deliver. But a group takes each region's entries in an order of their own, so its position does not tell where the next one is: it may
//! have arrived late. A stream that leaves the cache therefore notes a [`Frontier`] for each group.

use std::ops::{Bound, RangeBounds as _};

use bytes::Bytes;
use sterna_core::Element;
use sterna_core::state::{ElementRange, ElementValue, Records, VisibleElement, is_stream_entry};

use super::Object;
use super::load::UnreadRange;
use crate::error::Result;
use crate::types::entry_id::EntryId;
use crate::types::groups::{Group, Progress};
use crate::types::stream::{EntryKey, Stream, place, places, position};
use crate::types::value::{Kind as _, Value};

/// A group reads at least so many entries ahead, which costs little more than one.
const READ_AHEAD: usize = 16;

/// Up to `place`, the stream has all entries in memory, except those that `delivered` has passed.
///
/// That stays true, because the stream also loads each entry that another region adds.
#[derive(Clone, Debug)]
pub(super) struct Frontier {
    delivered: Progress,
    place: EntryKey,
}

impl Object {
    fn stream(&self) -> Option<&Stream> {
        self.value().and_then(Stream::of)
    }

    /// Drops all but `kept` entries at each end of a stream, if it has groups. Any other stream is as quickly read again.
    pub(super) fn shrink_stream(&mut self, kept: usize) -> Option<UnreadRange> {
        let stream = self
            .stream()
            .filter(|it| it.len() > 4 * kept && !it.groups.is_empty())?;
        let (after, before) = self.bounds_of_middle(kept)?;

        let frontier = |(_, group): (_, &Group)| {
            let delivered = group.progress().clone();
            let place = stream.last_delivered_in_a_row(&delivered, after);
            Frontier {
                place: self
                    .frontier_of(&delivered)
                    .map_or(place, |known| known.min(place)),
                delivered,
            }
        };
        let frontiers = stream.groups.iter().map(frontier).collect();

        let unread_before = self.unread.as_ref().map_or(Some(0), |it| it.elements);
        let Some(Value::Stream(stream)) = &mut self.value else {
            return None;
        };
        let old = stream.rebuild_without(after, before);
        let unread = unread_before.map(|count| count + old.len() - stream.len());
        self.discarded = Some(Box::new(Value::Stream(old)));

        let range = ElementRange {
            start: Bound::Excluded(Element::Item(position(after))),
            end: Some(Element::Item(position(before))),
        };
        Some(UnreadRange::of_stream(range, unread, frontiers))
    }

    /// The last entry of the first end that stays, and the first of the other end. What is unread already lies between them.
    fn bounds_of_middle(&self, kept: usize) -> Option<(EntryKey, EntryKey)> {
        // Commands that use the ends need one entry more.
        let stream = self.stream()?;
        let all = || stream.after(*places(EntryId::ZERO).start());
        let (after, before) = (*all().nth(kept)?.0, *all().nth_back(kept)?.0);

        let Some(unread) = &self.unread else {
            return Some((after, before));
        };
        let (Bound::Excluded(start), Some(end)) = (&unread.range.start, &unread.range.end) else {
            return None;
        };

        let entry_at =
            |bound: &Element| place(bound.name()).filter(|_| is_stream_entry(bound.name()));
        Some((after.min(entry_at(start)?), before.max(entry_at(end)?)))
    }

    /// How far the best frontier for a group is. `None` if the stream is whole.
    fn frontier_of(&self, progress: &Progress) -> Option<EntryKey> {
        let frontiers = self.unread.as_ref()?.frontiers.iter();
        let valid = frontiers.filter(|it| progress.includes(&it.delivered));

        let best = valid.map(|it| it.place).max();
        Some(best.unwrap_or(*places(EntryId::ZERO).end()))
    }

    /// Loads the next `count` entries for a group. Returns false if it cannot tell them from up to `budget` records.
    pub(crate) fn load_undelivered(
        &mut self,
        group: &Bytes,
        count: usize,
        mut budget: usize,
        store: &Records<'_>,
    ) -> Result<bool> {
        let progress = self.stream().and_then(|it| it.groups.get(group));
        let Some(progress) = progress.map(|it| it.progress().clone()) else {
            return Ok(true);
        };
        let end = *places(EntryId::MAX).end();

        loop {
            let Some(frontier) = self.frontier_of(&progress) else {
                return Ok(true);
            };
            let loaded = self
                .stream()
                .map_or(0, |it| it.count_undelivered(&progress, frontier, count));
            if loaded == count || frontier == end {
                return Ok(true);
            }

            let page = (count - loaded).max(READ_AHEAD).min(budget);
            if page == 0 {
                return Ok(false);
            }
            budget -= page;

            let entries = self.unread_entries(frontier, end, page, store)?;
            let last = entries.last().filter(|_| entries.len() == page);
            let reached = last.map_or(end, |(place, _)| *place);

            self.load_entries(entries);
            self.advance_frontier(&progress, frontier, reached);
        }
    }

    /// The entries from the frontier at `from` up to `to` have been loaded.
    fn advance_frontier(&mut self, progress: &Progress, from: EntryKey, to: EntryKey) {
        let Some(UnreadRange { frontiers, .. }) = self.unread.as_deref_mut() else {
            return;
        };

        let is_used = |it: &&mut Frontier| it.place == from && progress.includes(&it.delivered);
        match frontiers.iter_mut().find(is_used) {
            Some(frontier) => frontier.place = to,
            None => frontiers.push(Frontier {
                delivered: Progress::default(),
                place: to,
            }),
        }
    }

    /// Loads the entry at a place. Returns whether there is one.
    pub(crate) fn load_entry(&mut self, place: EntryKey, store: &Records<'_>) -> Result<bool> {
        if self.stream().is_some_and(|it| it.get(place).is_some()) {
            return Ok(true);
        }

        // Outside the unread range, the store may still have an entry that a command has removed.
        let element = Element::Item(position(place));
        let view = self.unread.as_ref().and_then(|unread| {
            let ElementRange { start, end } = &unread.range;
            let end = end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            unread
                .view
                .as_ref()
                .filter(|_| (start.as_ref(), end).contains(&element))
        });
        let Some(view) = view else { return Ok(false) };

        let VisibleElement { value, .. } = view.element(element, store)?;
        let Some(ElementValue::Bytes(entry)) = value else {
            return Ok(false);
        };
        self.load_entries([(place, entry)]);
        Ok(true)
    }

    fn load_entries(&mut self, entries: impl IntoIterator<Item = (EntryKey, Bytes)>) {
        let Some(Value::Stream(stream)) = &mut self.value else {
            return;
        };

        let before = stream.len();
        for (place, entry) in entries {
            stream.load(
                &Element::Item(position(place)),
                Some(ElementValue::Bytes(entry)),
            );
        }
        self.count_read(before);
    }
}
