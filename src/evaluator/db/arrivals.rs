//! Reads the entries of a stream in the order in which they have arrived in this region; see [`LateEntries`].
//!
//! Late entries may be anywhere in a large stream, so these reads load no more of it than its ends.

use std::ops::RangeInclusive;

use bytes::Bytes;
use sterna_core::Order;
use sterna_core::state::{LateEntries, Records, Turn};

use super::Db;
use crate::error::Result;
use crate::object::Object;
use crate::types::entry_id::EntryId;
use crate::types::stream::{EntryKey, Stream, place, places, position};

/// So many rows or entries are read at a time, at most.
const PAGE: usize = 256;

/// An entry with its turn.
struct Arrived {
    turn: Turn,
    id: EntryId,
    value: Bytes,
}

/// A stream with the turns of its entries.
struct ArrivalOrder<'a> {
    stream: &'a Object,
    late: LateEntries,
    store: &'a Records<'a>,
}

impl ArrivalOrder<'_> {
    /// The first entries after a turn, at most `limit`.
    fn after(&self, mut turn: Turn, limit: usize) -> Result<Vec<Arrived>> {
        let mut found = Vec::new();

        while found.len() < limit && turn < Turn::MAX {
            let missing = limit - found.len();
            let page = missing.min(PAGE);

            let rows = self.rows(&(turn.next()..=Turn::MAX), Order::Ascending, page)?;
            let until = match rows.last() {
                Some((last, _)) if rows.len() == page => *last,
                Some(_) | None => Turn::MAX,
            };

            let mut entries = self.timely(turn, until, missing)?;
            for row in rows {
                entries.extend(self.entry_of(row)?);
            }
            entries.sort_by_key(|it| it.turn);

            found.extend(entries.into_iter().take(missing));
            turn = until;
        }
        Ok(found)
    }

    /// The last late entry behind an id.
    fn last_behind(&self, id: EntryId) -> Result<Option<Arrived>> {
        let mut until = Turn::MAX;

        // Usually the first row is the one, but entries that were just removed may still have theirs.
        loop {
            let rows = self.rows(&(Turn::of(id.0)..=until), Order::Descending, 1)?;
            let Some(&(turn, key)) = rows.first() else {
                return Ok(None);
            };

            if let Some(entry) = self.entry_of((turn, key))? {
                return Ok(Some(entry));
            }
            until = turn.previous();
        }
    }

    /// The first entries that are not late, after one turn and up to another, at most `limit`.
    fn timely(&self, after: Turn, until: Turn, limit: usize) -> Result<Vec<Arrived>> {
        let mut found = Vec::new();
        let mut passed = *places(EntryId(after.id)).end();
        let last = *places(EntryId(until.id)).end();

        while found.len() < limit {
            let page = PAGE.min(limit - found.len());
            let entries = self.stream.entries_after(passed, last, page, self.store)?;
            let is_last_page = entries.len() < page;

            for (key @ (id, _), value) in entries {
                passed = key;

                let turn = Turn::of(id.0);
                if self.noted_turn(key)?.is_none() || self.turn_of(id)? == turn {
                    found.push(Arrived { turn, id, value });
                }
            }
            if is_last_page {
                break;
            }
        }
        Ok(found)
    }

    /// The rows of late entries, which the stream may no longer have.
    fn rows(
        &self,
        turns: &RangeInclusive<Turn>,
        order: Order,
        limit: usize,
    ) -> Result<Vec<(Turn, EntryKey)>> {
        let rows = self.late.within(turns, order, limit, self.store)?;
        let with_key = |(turn, position): (Turn, Bytes)| Some((turn, place(&position)?));
        Ok(rows.into_iter().filter_map(with_key).collect())
    }

    /// The entry of a row, if it is still late.
    fn entry_of(&self, (turn, key): (Turn, EntryKey)) -> Result<Option<Arrived>> {
        let only = self.only_entry(key.0)?.filter(|(found, _)| *found == key);
        Ok(only.map(|((id, _), value)| Arrived { turn, id, value }))
    }

    fn turn_of(&self, id: EntryId) -> Result<Turn> {
        let noted = match self.only_entry(id)? {
            Some((key, _)) => self.noted_turn(key)?,
            None => None,
        };
        Ok(noted.unwrap_or(Turn::of(id.0)))
    }

    fn noted_turn(&self, key: EntryKey) -> Result<Option<Turn>> {
        Ok(self.late.turn_of(&position(key), self.store)?)
    }

    /// The entry with an id, unless several share it. None of those counts as late, because a reader could not say which it has got.
    fn only_entry(&self, id: EntryId) -> Result<Option<(EntryKey, Bytes)>> {
        let Some(before) = id.previous() else {
            return Ok(None);
        };

        let (after, last) = (*places(before).end(), *places(id).end());
        let mut entries = self.stream.entries_after(after, last, 2, self.store)?;
        Ok(entries.pop().filter(|_| entries.is_empty()))
    }
}

impl Db<'_> {
    /// The first entries that have arrived after the one with this id, at most `limit`. `None` if they are simply those with greater ids.
    pub(crate) fn entries_by_arrival(
        &mut self,
        key: &Bytes,
        after: EntryId,
        limit: usize,
    ) -> Result<Option<Vec<(EntryId, Bytes)>>> {
        let Some(order) = self.arrival_order(key)? else {
            return Ok(None);
        };

        // If the id is that of a late entry, this finds its own row.
        let since = Turn::of(after.0)..=Turn::MAX;
        if order.rows(&since, Order::Ascending, 1)?.is_empty() {
            return Ok(None);
        }

        let found = order.after(order.turn_of(after)?, limit)?;
        Ok(Some(
            found.into_iter().map(|it| (it.id, it.value)).collect(),
        ))
    }

    /// The entry that has arrived last.
    pub(crate) fn last_arrived(&mut self, key: &Bytes) -> Result<Option<(EntryId, Bytes)>> {
        let greatest = self.read_ends::<Stream>(key, 0)?.and_then(Stream::last);
        let greatest = greatest.map(|(id, entry)| (id, entry.clone()));
        let (Some((id, _)), Some(order)) = (&greatest, self.arrival_order(key)?) else {
            return Ok(greatest);
        };

        let late = order.last_behind(*id)?;
        Ok(late.map(|it| (it.id, it.value)).or(greatest))
    }

    /// `None` if the key has no stream, or no entry can be late.
    fn arrival_order(&mut self, key: &Bytes) -> Result<Option<ArrivalOrder<'_>>> {
        if self.life.is_single_region || self.read_ends::<Stream>(key, 0)?.is_none() {
            return Ok(None);
        }

        let late = LateEntries::of(self.partition, &self.stored(key));
        let store = self.source.store;
        let stream = self.object(key, self.need_at_ends::<Stream>(0))?;
        Ok(Some(ArrivalOrder {
            stream,
            late,
            store,
        }))
    }
}
