//! Work on large keys that is spread over many batches, so that only the clients of these keys wait for it.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use sterna_core::{KeyChange, Part, StoreError};

use super::Cache;
use crate::error::{Error, Result};
use crate::object::{Need, Source};
use crate::value::removal_bytes;

/// While another key is loaded, a key gets slices until it takes this part of the cache.
const SMALL_LOAD_DIVISOR: usize = 64;

/// A key that a deferred program needs.
#[derive(Debug)]
struct Load {
    key: Bytes,
    need: Need,
    /// The keys of its command or transaction. They stay in memory, or one with several large keys might never have all.
    beside: Vec<Bytes>,
}

/// Parts of a key that are gone in memory, and not yet in the log. Until they are, nobody may use the key.
#[derive(Debug)]
struct Removal {
    key: Bytes,
    parts: VecDeque<Part>,
    /// The number of the batch that has left them.
    batch: u64,
}

/// The loads and removals that are under way.
#[derive(Debug, Default)]
pub(super) struct Aside {
    /// In the order in which they were wanted. Only the keys of the first one may exceed the memory of the cache.
    loads: VecDeque<Load>,
    /// Whether the first load has had the last slice.
    was_first: bool,
    /// Those that this batch has finished.
    loaded: Vec<Load>,
    /// They take turns.
    removals: VecDeque<Removal>,
    /// The number of the batch with the last slice of a removal.
    sliced_at: u64,
    /// The number of the batch whose removals the current one has finished.
    removed: Option<u64>,
    /// Those of the current batch.
    new_removals: Vec<Removal>,
    /// Whether something was finished since deferred programs were last tried.
    has_finished: bool,
}

impl Aside {
    /// The keys with removals of earlier batches.
    pub(super) fn locked(&self) -> impl Iterator<Item = &Bytes> {
        self.removals.iter().map(|removal| &removal.key)
    }

    /// The keys that must stay in memory.
    pub(super) fn pinned(&self) -> BTreeSet<&Bytes> {
        let loads = self.loads.iter().take(1).chain(&self.loaded);
        let needed = loads.flat_map(|load| &load.beside);
        needed.chain(self.locked()).collect()
    }

    /// Takes back the removals of the current batch.
    pub(super) fn undo(&mut self, key: &Bytes) -> Vec<Part> {
        let undone = self.new_removals.extract_if(.., |it| it.key == key);
        undone.flat_map(|removal| removal.parts).collect()
    }

    /// A part that the current batch has written again must be removed before that, and not later.
    pub(super) fn order_before(&mut self, key: &Bytes, change: &mut KeyChange) {
        for removal in self.new_removals.iter_mut().filter(|it| it.key == key) {
            let put = change.put.iter().map(|(part, _)| part);
            let added = change.add.iter().map(|(part, _)| part);
            let written: BTreeSet<&Part> = put.chain(added).collect();
            let parts = std::mem::take(&mut removal.parts).into_iter();
            let now: VecDeque<Part>;
            (now, removal.parts) = parts.partition(|part| written.contains(part));
            change.remove.extend(now);
        }
    }

    /// From now on, the keys with new removals are locked.
    pub(super) fn end_batch(&mut self) {
        self.removals.extend(self.new_removals.drain(..));
    }
}

impl Cache {
    /// Has a key loaded for a program that is deferred.
    pub(super) fn load_aside(&mut self, key: &Bytes, need: Need) {
        let used = self.entries.iter().rev();
        let used = used.take_while(|(_, entry)| entry.step == self.step);
        let beside = used.map(|(key, _)| key.clone()).collect();
        let loads = &mut self.aside.loads;
        match loads.iter_mut().find(|it| it.key == key && it.need == need) {
            Some(load) => {
                load.beside.extend::<Vec<Bytes>>(beside);
                load.beside.sort_unstable();
                load.beside.dedup();
            }
            None => loads.push_back(Load {
                key: Bytes::copy_from_slice(key),
                need,
                beside,
            }),
        }
    }

    /// Loads a slice of a key. The first load takes turns with one that is still small, so that small keys need not wait for a huge one.
    pub(crate) fn load_slice(
        &mut self,
        source: &Source<'_>,
    ) -> std::result::Result<(), StoreError> {
        self.aside.loaded.clear();
        let is_small = |load: &Load| {
            let bytes = self.entries.get(&load.key).map_or(0, |entry| entry.bytes);
            bytes < source.sizes.cache_bytes / SMALL_LOAD_DIVISOR
        };
        let small = self.aside.loads.iter().skip(1).position(is_small);
        let index = small
            .filter(|_| self.aside.was_first)
            .map_or(0, |index| index + 1);
        let Some(load) = self.aside.loads.remove(index) else {
            return Ok(());
        };
        self.aside.was_first = index == 0;
        let prepared = self.prepare(&load.key, load.need, source.sizes.slice, source);
        match prepared {
            Err(Error::Store(error)) => return Err(error),
            Ok(false) => self.aside.loads.insert(index, load),
            // Its programs will get the error.
            Ok(true) | Err(_) => {
                self.aside.loaded.push(load);
                self.aside.has_finished = true;
            }
        }
        Ok(())
    }

    /// Has parts removed by the next batches.
    pub(crate) fn remove_aside(&mut self, key: Bytes, parts: Vec<Part>) {
        assert!(
            !self.is_locked(&key),
            "nobody uses a key that is being trimmed"
        );
        let (parts, batch) = (parts.into(), self.number);
        self.aside.new_removals.push(Removal { key, parts, batch });
    }

    /// Whether the current batch has called [`Cache::remove_aside`].
    pub(crate) fn has_new_removals(&self) -> bool {
        !self.aside.new_removals.is_empty()
    }

    /// Whether a key is being trimmed.
    pub(crate) fn is_locked(&self, key: &Bytes) -> bool {
        self.aside.locked().any(|locked| locked == key)
    }

    /// Defers a command on all keys while any is locked.
    pub(crate) fn check_unlocked(&self) -> Result<()> {
        if self.is_removing() {
            return Err(Error::Deferred);
        }
        Ok(())
    }

    /// The next parts to remove, once the store has the previous ones. Otherwise other clients would wait for many slices.
    pub(super) fn removal_slice(&mut self, most: usize) -> Option<(Bytes, Vec<Part>)> {
        if self.aside.sliced_at > self.applied {
            return None;
        }
        let mut removal = self.aside.removals.pop_front()?;
        self.aside.sliced_at = self.number;
        if let Some(entry) = self.entries.get_mut(&removal.key) {
            entry.written = self.number;
        }
        let (mut parts, mut cost) = (Vec::new(), 0);
        // The parts of a member stand together, and go together.
        let is_same_member = |parts: &[Part], next: &Part| {
            parts.last().is_some_and(|last| last.name() == next.name())
        };
        while removal
            .parts
            .front()
            .is_some_and(|next| cost < most || is_same_member(&parts, next))
            && let Some(part) = removal.parts.pop_front()
        {
            cost += 1 + removal_bytes(&part) / 1024;
            parts.push(part);
        }
        let key = removal.key.clone();
        if removal.parts.is_empty() {
            let has_others = self
                .aside
                .removals
                .iter()
                .any(|it| it.batch == removal.batch);
            self.aside.removed = (!has_others).then_some(removal.batch);
            self.aside.has_finished = true;
        } else {
            self.aside.removals.push_back(removal);
        }
        Some((key, parts))
    }

    /// The number of the batch whose removals the current one has finished.
    pub(crate) fn take_removed(&mut self) -> Option<u64> {
        self.aside.removed.take()
    }

    pub(crate) fn is_loading(&self) -> bool {
        !self.aside.loads.is_empty()
    }

    pub(crate) fn is_removing(&self) -> bool {
        !self.aside.removals.is_empty()
    }

    /// Whether something was finished since the last call, so that deferred programs should be tried again. Those that still wait
    /// ask for their keys again, so only a load that is under way goes on for nobody.
    pub(crate) fn take_retry(&mut self) -> bool {
        let aside = &mut self.aside;
        if aside.has_finished {
            let is_first_done = aside.was_first && !aside.loaded.is_empty();
            aside.loads.truncate(usize::from(!is_first_done));
        }
        std::mem::take(&mut aside.has_finished)
    }
}
