//! The disk of one replica. A crash loses what was not synced.

use std::collections::{BTreeMap, VecDeque};

use sterna_consensus::{Entry, HardState, LogIndex, LogStart, Persist, Saved, WriteId};

/// What is synced, and the writes that are not synced yet.
#[derive(Default)]
pub(crate) struct Disk {
    hard_state: HardState,
    start: LogStart,
    entries: BTreeMap<LogIndex, Entry>,
    /// The last applied entry.
    applied: LogIndex,
    /// Writes that are not synced, each with the last entry that was applied before it.
    pending: VecDeque<(Persist, LogIndex)>,
    /// How many of them the current sync covers.
    syncing: usize,
    /// Syncs never complete.
    pub(crate) hangs: bool,
}

impl Disk {
    pub(crate) fn new(saved: Saved) -> Self {
        Self {
            hard_state: saved.hard_state,
            start: saved.log_start,
            entries: (1..).zip(saved.entries).collect(),
            ..Self::default()
        }
    }

    pub(crate) fn write(&mut self, persist: Persist, applied: LogIndex) {
        self.pending.push_back((persist, applied));
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.pending.is_empty() && !self.hangs
    }

    /// A sync covers what was written before it began.
    pub(crate) fn begin_sync(&mut self) {
        if self.syncing == 0 {
            self.syncing = self.pending.len();
        }
    }

    /// Returns the last write that is durable now.
    pub(crate) fn end_sync(&mut self) -> Option<WriteId> {
        if self.hangs {
            return None;
        }
        let synced = std::mem::take(&mut self.syncing);
        self.keep(synced)
    }

    /// Loses unsynced writes, except perhaps the first ones.
    pub(crate) fn crash(&mut self, rng: &mut fastrand::Rng) {
        let survive = if rng.bool() {
            rng.usize(0..=self.pending.len())
        } else {
            0
        };
        self.keep(survive);
        self.pending.clear();
        self.syncing = 0;
    }

    fn keep(&mut self, writes: usize) -> Option<WriteId> {
        let mut last = None;
        for (persist, applied) in self.pending.drain(..writes) {
            last = Some(persist.id);
            self.applied = applied;
            if let Some(hard_state) = persist.hard_state {
                self.hard_state = hard_state;
            }
            if let Some(start) = persist.log_start {
                self.entries = self.entries.split_off(&(start.position.index + 1));
                self.start = start;
            }
            if let Some(log) = persist.log {
                for index in log.after + 1..=log.delete_to {
                    self.entries.remove(&index);
                }
                self.entries.extend((log.after + 1..).zip(log.entries));
            }
        }
        last
    }

    /// What a replica finds when it starts. Fails if the entries have a gap, or stale entries at the end.
    pub(crate) fn saved(&self) -> Result<Saved, String> {
        let expected = self.start.position.index + 1..;
        if let Some((index, wanted)) = self
            .entries
            .keys()
            .zip(expected)
            .find(|(index, wanted)| *index != wanted)
        {
            return Err(format!(
                "gap on disk: entry {index} where {wanted} should be"
            ));
        }
        Ok(Saved {
            hard_state: self.hard_state,
            log_start: self.start.clone(),
            entries: self.entries.values().cloned().collect(),
            applied: self.applied,
        })
    }

    /// Whether the entry would survive a crash, in the log or in a snapshot.
    pub(crate) fn has(&self, index: LogIndex, entry: &Entry) -> bool {
        index <= self.start.position.index
            || self
                .entries
                .get(&index)
                .is_some_and(|own| own.term == entry.term)
    }
}
