//! How many entries a group has read, and how many it has not.

use std::cell::OnceCell;

use sterna_core::RegionId;

use crate::types::entry_id::EntryId;
use crate::types::groups::Progress;
use crate::types::stream::Stream;

/// Computes the lags of all groups of a stream, with at most one pass over its entries.
pub(super) struct Lags<'a> {
    stream: &'a Stream,
    /// The ids of each region that some group has not read.
    unread: OnceCell<Vec<(RegionId, Vec<EntryId>)>>,
}

impl<'a> Lags<'a> {
    pub(super) fn of(stream: &'a Stream) -> Self {
        Self {
            stream,
            unread: OnceCell::new(),
        }
    }

    /// `entries-read` and `lag`, as far as they are known.
    pub(super) fn read_and_lag(&self, progress: &Progress) -> (Option<i64>, Option<i64>) {
        let (stream, counts) = (self.stream, Counts::of(self.stream, self.stream.len()));
        let mut origins =
            (stream.origins().map(|(origin, _)| origin)).chain(progress.origins.keys().copied());
        let first = origins.next();
        if origins.any(|origin| Some(origin) != first) {
            // Regions do not count their entries together.
            let lag = integer(self.count_unread(progress));
            return (Some(counts.added.max(counts.len) - lag), Some(lag));
        }
        let read = match progress.read {
            _ if counts.added == 0 => Some(0),
            _ if counts.len == 0 || progress.last.max(counts.deleted) < counts.first => {
                Some(counts.added - counts.len)
            }
            Some(read) if !counts.has_gap_from(progress.last) => Some(read),
            Some(_) | None => counts.up_to(progress.last),
        };
        (progress.read, read.map(|read| counts.added - read))
    }

    fn count_unread(&self, progress: &Progress) -> usize {
        let stream = self.stream;
        let ids_of = |(origin, last)| {
            let positions = stream.groups.iter().map(|(_, it)| it.progress().of(origin));
            let ids = stream.ids_after(origin, positions.min().unwrap_or(last));
            (origin, ids.collect())
        };
        let unread = self
            .unread
            .get_or_init(|| stream.origins().map(ids_of).collect());
        let counts = unread
            .iter()
            .map(|(origin, ids)| ids.len() - ids.partition_point(|id| *id <= progress.of(*origin)));
        counts.sum()
    }
}

/// The stream statistics from which `entries-read` is estimated.
pub(super) struct Counts {
    added: i64,
    len: i64,
    first: EntryId,
    last: EntryId,
    deleted: EntryId,
}

impl Counts {
    /// The stream may lack its middle, so `len` is the number of all its entries.
    pub(super) fn of(stream: &Stream, len: usize) -> Self {
        let history = stream.history();
        let first = stream.range(EntryId::ZERO, EntryId::MAX).next();
        Self {
            added: integer(history.added),
            len: integer(len),
            first: first.map_or(EntryId::ZERO, |(id, _)| id),
            last: history.last,
            deleted: history.deleted,
        }
    }

    /// The `entries-read` of a group after it reads `id`.
    pub(super) fn with(&self, id: EntryId, before: &Progress) -> Option<i64> {
        match before.read {
            Some(read) if before.last >= self.first && !self.has_gap_from(before.last) => {
                Some(read.saturating_add(1))
            }
            Some(_) | None if self.added > 0 => self.up_to(id),
            Some(_) | None => before.read,
        }
    }

    /// Whether an entry between others was deleted.
    fn has_gap(&self) -> bool {
        self.len > 0 && self.deleted != EntryId::ZERO && self.deleted >= self.first
    }

    fn has_gap_from(&self, id: EntryId) -> bool {
        self.len > 0 && self.deleted != EntryId::ZERO && id <= self.deleted
    }

    fn up_to(&self, id: EntryId) -> Option<i64> {
        if id == self.last || self.len == 0 && id < self.last {
            return Some(self.added);
        }
        if id != EntryId::ZERO && id < self.deleted {
            return None;
        }
        let is_known = id < self.last && id <= self.first && !self.has_gap();
        is_known.then(|| self.added - self.len + i64::from(id == self.first))
    }
}

pub(super) fn integer(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}
