//! The log of one replica: its entries in memory, and how much of it is on disk.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::{Entry, Error, LogIndex, Membership, Payload, Position, ReplicaId, Term, WriteId};

/// The approximate size of an entry without its command, in bytes.
const ENTRY_OVERHEAD: u64 = 96;

/// Where a log begins. The state machine has applied everything up to here.
///
/// Compaction and snapshots move it forward (§7).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogStart {
    /// The last entry that was compacted.
    pub position: Position,
    /// The members at that position.
    pub membership: Membership,
}

/// A change of the log on disk: delete the entries from `after + 1` to `delete_to`, then append `entries`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogWrite {
    /// The last entry that stays.
    pub after: LogIndex,
    /// The last entry that may be on disk. If it is not greater than `after`, there is nothing to delete.
    pub delete_to: LogIndex,
    /// The new entries.
    pub entries: Vec<Entry>,
}

/// The log in memory. The terms of entries never decrease.
#[derive(Debug, Default)]
pub(crate) struct Log {
    start: LogStart,
    entries: VecDeque<SizedEntry>,
    /// The membership entries with their indexes, ascending.
    memberships: Vec<(LogIndex, Membership)>,
    durable: LogIndex,
    /// Writes that are not synced yet, in order.
    writes: VecDeque<PendingWrite>,
    /// The first entry that no [`LogWrite`] contained yet.
    first_unwritten: LogIndex,
    /// The last entry that may be on disk.
    disk_end: LogIndex,
    start_is_unwritten: bool,
    /// See [`Raft::set_archive_start`](crate::Raft::set_archive_start).
    pub(crate) archive_start: Option<LogIndex>,
}

#[derive(Debug)]
struct SizedEntry {
    entry: Entry,
    /// The size of all entries up to this one. The size of a range is a difference.
    cumulative_bytes: u64,
}

#[derive(Debug)]
struct PendingWrite {
    id: WriteId,
    /// The tick at which the disk started this write.
    since: u64,
    /// Once the write is synced, the log is durable up to this index.
    end: LogIndex,
}

impl Log {
    /// Creates the log from its entries on disk.
    pub(crate) fn new(start: LogStart, entries: Vec<Entry>) -> Self {
        let mut log = Self {
            start,
            ..Self::default()
        };
        for entry in entries {
            log.append(entry);
        }
        log.durable = log.last().index;
        log.disk_end = log.durable;
        log.first_unwritten = log.durable + 1;
        log
    }

    /// The position of the last entry that was compacted.
    pub(crate) fn start_position(&self) -> Position {
        self.start.position
    }

    /// The last entry that is neither in memory nor in the archive.
    pub(crate) fn available_after(&self) -> LogIndex {
        let start = self.start.position.index;
        self.archive_start.map_or(start, |after| after.min(start))
    }

    pub(crate) fn last(&self) -> Position {
        Position {
            term: self
                .entries
                .back()
                .map_or(self.start.position.term, |last| last.entry.term),
            index: self.start_position().index + self.entries.len() as u64,
        }
    }

    /// The last entry that is synced to disk.
    pub(crate) fn durable(&self) -> LogIndex {
        self.durable
    }

    fn sized_entry(&self, index: LogIndex) -> Option<&SizedEntry> {
        let offset = index.checked_sub(self.start_position().index + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    pub(crate) fn get(&self, index: LogIndex) -> Option<&Entry> {
        self.sized_entry(index).map(|sized| &sized.entry)
    }

    pub(crate) fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.start_position().index {
            return Some(self.start.position.term);
        }
        self.get(index).map(|entry| entry.term)
    }

    /// The size of the entries from `after + 1` to `to`, in bytes.
    pub(crate) fn bytes_between(&self, after: LogIndex, to: LogIndex) -> u64 {
        if after == to {
            return 0;
        }

        let bytes_before = self
            .entries
            .front()
            .map_or(0, |first| first.cumulative_bytes - size(&first.entry));
        let bytes_to = |index| {
            self.sized_entry(index)
                .map_or(bytes_before, |sized| sized.cumulative_bytes)
        };
        bytes_to(to).saturating_sub(bytes_to(after))
    }

    /// Entries from `first` on, up to this many bytes. Returns at least one if there is one.
    pub(crate) fn slice(&self, first: LogIndex, max_bytes: u64) -> Vec<Entry> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for index in first.. {
            let Some(entry) = self.get(index) else { break };
            bytes += size(entry);
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        entries
    }

    /// The latest membership in the log, committed or not, and the index of its entry (§6).
    pub(crate) fn membership(&self) -> (LogIndex, &Membership) {
        match self.memberships.last() {
            Some((index, membership)) => (*index, membership),
            None => (self.start_position().index, &self.start.membership),
        }
    }

    /// Whether a replica may lead: it must be a voter in the latest committed membership, or in a later one. So a voter may
    /// lead until its removal is committed. Perhaps nobody else can (dissertation, §4.2.2).
    pub(crate) fn may_lead(&self, id: ReplicaId, commit: LogIndex) -> bool {
        for (since, membership) in self.memberships.iter().rev() {
            if membership.is_voter(id) {
                return true;
            }
            if *since <= commit {
                return false;
            }
        }
        self.start.membership.is_voter(id)
    }

    /// The start of this log if it were compacted up to this index.
    pub(crate) fn start_at(&self, index: LogIndex) -> Option<LogStart> {
        let term = self.term_at(index)?;
        let latest = self
            .memberships
            .iter()
            .rev()
            .find(|(since, _)| *since <= index);
        Some(LogStart {
            position: Position { term, index },
            membership: latest
                .map_or(&self.start.membership, |(_, membership)| membership)
                .clone(),
        })
    }

    /// Appends an entry. Returns its position.
    pub(crate) fn append(&mut self, entry: Entry) -> Position {
        debug_assert!(self.last().term <= entry.term, "terms never decrease");
        let bytes_before = self.entries.back().map_or(0, |last| last.cumulative_bytes);
        if let Payload::Membership(membership) = &entry.payload {
            self.memberships
                .push((self.last().index + 1, membership.clone()));
        }
        self.entries.push_back(SizedEntry {
            cumulative_bytes: bytes_before + size(&entry),
            entry,
        });
        self.last()
    }

    /// Appends a leader's entries, and replaces those that differ (§5.3). Returns the index up to which both logs are now
    /// equal, or `None` if this log lacks `prev`.
    pub(crate) fn accept(
        &mut self,
        prev: Position,
        mut entries: Vec<Entry>,
        commit: LogIndex,
    ) -> Result<Option<LogIndex>, Error> {
        let start = self.start_position();
        let (mut term, mut after) = (prev.term, prev.index);
        if after < start.index {
            // Compacted entries are committed, so the leader has the same ones. Skip them.
            let compacted = usize::try_from(start.index - after).unwrap_or(usize::MAX);
            if entries.len() < compacted {
                return Ok(Some(start.index));
            }
            term = entries
                .drain(..compacted)
                .last()
                .map_or(term, |last| last.term);
            after = start.index;
        }
        if self.term_at(after) != Some(term) {
            return if after <= commit {
                Err(Error::Diverged { index: after })
            } else {
                Ok(None)
            };
        }
        let end = after + entries.len() as u64;
        let is_known =
            |(index, entry): &(LogIndex, &Entry)| self.term_at(*index) == Some(entry.term);
        let known = (after + 1..).zip(&entries).take_while(is_known).count();
        entries.drain(..known);
        after += known as u64;
        if !entries.is_empty() {
            if after < commit {
                return Err(Error::Diverged { index: after + 1 });
            }
            self.truncate(after);
            for entry in entries {
                self.append(entry);
            }
        }
        Ok(Some(end))
    }

    /// The `prev` that a leader should try next if this log lacks the rejected one (the optimization at the end of §5.3). If
    /// this log has an entry of another term there, the leader skips that whole term. Otherwise it tries the end of this log.
    pub(crate) fn retry_prev(&self, prev: LogIndex) -> LogIndex {
        match self.term_at(prev) {
            Some(term) => {
                self.start_position().index
                    + self
                        .entries
                        .partition_point(|sized| sized.entry.term < term)
                        as u64
            }
            None => self.last().index,
        }
    }

    fn truncate(&mut self, last: LogIndex) {
        let length =
            usize::try_from(last.saturating_sub(self.start_position().index)).unwrap_or(usize::MAX);
        self.entries.truncate(length);
        self.memberships.retain(|(index, _)| *index <= last);
        self.durable = self.durable.min(last);
        self.first_unwritten = self.first_unwritten.min(last + 1);
        // Unsynced writes may contain the truncated entries. Their sync does not make the new ones durable.
        for write in &mut self.writes {
            write.end = write.end.min(last);
        }
    }

    /// Lets the log begin after `start`. Keeps the entries after it if the log has an entry at that position (§7).
    pub(crate) fn move_start(&mut self, start: LogStart) {
        let Position { term, index } = start.position;
        if self.term_at(index) == Some(term) {
            let compacted =
                usize::try_from(index - self.start_position().index).unwrap_or(usize::MAX);
            self.entries.drain(..compacted);
            self.memberships.retain(|(since, _)| *since > index);
        } else {
            self.truncate(0);
        }
        self.start = start;
        self.start_is_unwritten = true;
        self.first_unwritten = self.first_unwritten.max(index + 1);
    }

    /// Deletes the log from the disk.
    pub(crate) fn delete(&self) -> LogWrite {
        let delete_to = self.disk_end;
        LogWrite {
            delete_to,
            ..LogWrite::default()
        }
    }

    /// Returns the changes that are not on disk yet. They are durable once the write with this id is synced.
    pub(crate) fn take_write(
        &mut self,
        id: WriteId,
        now: u64,
    ) -> (Option<LogStart>, Option<LogWrite>) {
        let start = self.start_is_unwritten.then(|| self.start.clone());
        self.start_is_unwritten = false;
        let last = self.last().index;
        let write = LogWrite {
            after: self.first_unwritten - 1,
            delete_to: self.disk_end,
            entries: self.slice(self.first_unwritten, u64::MAX),
        };
        let is_changed = !write.entries.is_empty() || write.delete_to > last;
        if is_changed || start.is_some() {
            self.writes.push_back(PendingWrite {
                id,
                since: now,
                end: last,
            });
        }
        self.first_unwritten = last + 1;
        self.disk_end = last;
        (start, is_changed.then_some(write))
    }

    /// The tick at which the disk started the oldest unsynced write.
    pub(crate) fn writing_since(&self) -> Option<u64> {
        self.writes.front().map(|write| write.since)
    }

    /// Marks all writes up to `id` as synced, and starts the timer of the next one.
    pub(crate) fn on_synced(&mut self, id: WriteId, now: u64) {
        while let Some(write) = self.writes.front()
            && write.id <= id
        {
            self.durable = write.end;
            self.writes.pop_front();
        }
        if let Some(next) = self.writes.front_mut() {
            next.since = now;
        }
    }
}

fn size(entry: &Entry) -> u64 {
    let command = match &entry.payload {
        Payload::Command(command) => command.len() as u64,
        Payload::Noop | Payload::Membership(_) => 0,
    };
    command + ENTRY_OVERHEAD
}
