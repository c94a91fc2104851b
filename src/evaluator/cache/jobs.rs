//! The queue of background jobs. They take turns, and each round does a slice of one. So however many there are, other clients wait
//! for one slice at most, and only the keys of one load may exceed the memory of the cache.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use sterna_core::evaluation::{Awaited, EvalRound, Job, Jobs};
use sterna_core::state::Deadline;
use sterna_core::{Element, KeyChange, StoreError};

use super::ObjectCache;
use crate::error::{Error, Result};
use crate::object::{Need, Source};
use crate::types::value::removal_bytes;

/// While an older load runs, a key gets slices until it takes this element of the cache.
const SMALL_LOAD_DIVISOR: usize = 64;
/// The keys in a slice of a sweep. The writer needs a few milliseconds for them.
const SWEPT_KEYS: usize = 256;

/// A job and its progress.
#[derive(Debug)]
enum Work {
    Load(Load),
    Removal(Removal),
    /// With the last expired key that it has looked at.
    Sweep(Option<Deadline>),
}

/// A key that a deferred command batch needs.
#[derive(Debug)]
struct Load {
    number: u64,
    key: Bytes,
    need: Need,
    /// The keys of its command or transaction. They stay in memory, or one with several large keys might never have all.
    pinned: BTreeSet<Bytes>,
}

/// Elements of a key that are gone in memory, and not yet in the log. Until they are, nobody may use the key.
#[derive(Debug)]
struct Removal {
    key: Bytes,
    elements: VecDeque<Element>,
    /// The number of the round that has left them.
    round: u64,
}

impl Work {
    fn job(&self) -> Job {
        match self {
            Self::Load(load) => Job::Load(load.number),
            Self::Removal(removal) => Job::Removal(removal.round),
            Self::Sweep(_) => Job::Sweep,
        }
    }
}

/// The jobs of a partition.
#[derive(Debug, Default)]
pub(crate) struct JobQueue {
    /// The one that has had the last slice is at the back.
    queue: VecDeque<Work>,
    /// The job whose slice the current round does.
    turn: Option<Job>,
    /// The last round with a slice that writes. The next one follows when that is applied, or clients would wait for many.
    written_at: u64,
    /// The number of the last load.
    loads: u64,
    /// The load that the current round has finished.
    loaded: Option<Load>,
    /// Removals join the queue when their round ends, because that may be undone.
    new_removals: Vec<Removal>,
    /// The keys that clients have written since the sweep last went on.
    written_keys: usize,
}

impl JobQueue {
    /// Forgets all jobs. Their numbers are not used again.
    pub(super) fn clear(&mut self) {
        *self = Self {
            loads: self.loads,
            ..Self::default()
        };
    }

    /// The jobs that are left.
    pub(crate) fn unfinished(&self) -> Jobs {
        Jobs(self.queue.iter().map(Work::job).collect())
    }

    fn take(&mut self, job: Job) -> Option<Work> {
        self.queue
            .remove(self.queue.iter().position(|work| work.job() == job)?)
    }

    fn loads(&self) -> impl Iterator<Item = &Load> {
        self.queue.iter().filter_map(|work| match work {
            Work::Load(load) => Some(load),
            Work::Removal(_) | Work::Sweep(_) => None,
        })
    }

    fn oldest_load(&self) -> Option<&Load> {
        self.loads().min_by_key(|load| load.number)
    }

    fn removals(&self) -> impl Iterator<Item = &Removal> {
        self.queue.iter().filter_map(|work| match work {
            Work::Removal(removal) => Some(removal),
            Work::Load(_) | Work::Sweep(_) => None,
        })
    }

    /// The keys with removals of earlier rounds.
    pub(crate) fn locked(&self) -> impl Iterator<Item = &Bytes> {
        self.removals().map(|removal| &removal.key)
    }

    /// Defers a command while a key that it uses is locked.
    pub(crate) fn check_unlocked(&self, is_used: impl Fn(&Bytes) -> bool) -> Result<()> {
        match self.removals().find(|removal| is_used(&removal.key)) {
            Some(removal) => Err(Error::Deferred(Awaited::Job(Job::Removal(removal.round)))),
            None => Ok(()),
        }
    }

    /// The keys that must stay in memory.
    pub(super) fn pinned(&self) -> BTreeSet<&Bytes> {
        let loads = self.oldest_load().into_iter().chain(&self.loaded);
        loads
            .flat_map(|load| &load.pinned)
            .chain(self.locked())
            .collect()
    }

    /// Has a key loaded for a command that also uses these keys.
    pub(super) fn add_load(
        &mut self,
        key: &Bytes,
        need: Need,
        used: impl Iterator<Item = Bytes>,
    ) -> Job {
        for work in &mut self.queue {
            if let Work::Load(load) = work
                && load.key == key
                && load.need == need
            {
                load.pinned.extend(used);
                return work.job();
            }
        }
        self.loads += 1;
        self.queue.push_back(Work::Load(Load {
            number: self.loads,
            key: Bytes::copy_from_slice(key),
            need,
            pinned: used.collect(),
        }));
        Job::Load(self.loads)
    }

    /// Has elements removed that the round with this number has cut from a key.
    pub(crate) fn add_removal(&mut self, round: u64, key: Bytes, elements: Vec<Element>) {
        assert!(
            self.locked().all(|locked| *locked != key),
            "nobody uses a key that is being trimmed"
        );
        let elements = elements.into();
        self.new_removals.push(Removal {
            key,
            elements,
            round,
        });
    }

    /// Whether the current round has called [`JobQueue::add_removal`].
    pub(crate) fn has_new_removals(&self) -> bool {
        !self.new_removals.is_empty()
    }

    /// Takes back the removals of the current round.
    pub(super) fn undo(&mut self, key: &Bytes) -> Vec<Element> {
        let undone = self.new_removals.extract_if(.., |it| it.key == key);
        undone.flat_map(|removal| removal.elements).collect()
    }

    /// The current round writes a key. An element that it has written again must be removed before that, and not later.
    pub(super) fn on_written(&mut self, key: &Bytes, change: &mut KeyChange) {
        self.written_keys += 1;
        for removal in self.new_removals.iter_mut().filter(|it| it.key == key) {
            let put = change.put.iter().map(|(element, _)| element);
            let added = change.add.iter().map(|(element, _)| element);
            let written: BTreeSet<&Element> = put.chain(added).collect();
            let elements = std::mem::take(&mut removal.elements).into_iter();
            let now: VecDeque<Element>;
            (now, removal.elements) = elements.partition(|element| written.contains(element));
            change.remove.extend(now);
        }
    }

    /// The next elements to remove, if it is the turn of a removal.
    pub(super) fn removal_slice(&mut self, limit: usize) -> Option<(Bytes, Vec<Element>)> {
        let job = self.turn.filter(|job| matches!(job, Job::Removal(_)))?;
        let Work::Removal(mut removal) = self.take(job)? else {
            return None;
        };
        let (mut elements, mut cost) = (Vec::new(), 0);
        // The elements of a member stand together, and go together.
        let is_same_member = |elements: &[Element], next: &Element| {
            elements
                .last()
                .is_some_and(|last| last.name() == next.name())
        };
        while removal
            .elements
            .front()
            .is_some_and(|next| cost < limit || is_same_member(&elements, next))
            && let Some(element) = removal.elements.pop_front()
        {
            cost += 1 + removal_bytes(&element) / 1024;
            elements.push(element);
        }
        let key = removal.key.clone();
        if !removal.elements.is_empty() {
            self.queue.push_back(Work::Removal(removal));
        }
        Some((key, elements))
    }

    fn sweep_cursor(&mut self) -> Option<&mut Option<Deadline>> {
        self.queue.iter_mut().find_map(|work| match work {
            Work::Sweep(after) => Some(after),
            Work::Load(_) | Work::Removal(_) => None,
        })
    }

    /// After which key the current round looks for expired ones, and for how many. Beside its slices, a sweep deletes as many keys as
    /// clients write, so that expired keys go as fast as they come.
    pub(crate) fn sweep_slice(&mut self) -> (Option<Deadline>, usize) {
        let slice = if self.turn == Some(Job::Sweep) {
            SWEPT_KEYS
        } else {
            0
        };
        let after = self.sweep_cursor().and_then(|after| after.clone());
        (after, slice + std::mem::take(&mut self.written_keys))
    }

    /// The sweep will go on after this key.
    pub(crate) fn pause_sweep(&mut self, after: Deadline) {
        if let Some(cursor) = self.sweep_cursor() {
            *cursor = Some(after);
        }
    }

    pub(crate) fn end_sweep(&mut self) {
        self.take(Job::Sweep);
    }

    /// From now on, the keys with new removals are locked.
    pub(super) fn end_round(&mut self) {
        self.queue
            .extend(self.new_removals.drain(..).map(Work::Removal));
        if let Some(loaded) = &self.loaded {
            // Its command batch may need a second key, which must not wait behind later loads. So those end, and their command batches ask again.
            self.queue
                .retain(|work| !matches!(work, Work::Load(load) if load.number > loaded.number));
        }
    }
}

impl ObjectCache {
    /// Chooses the job whose turn it is. If that is a load, reads its slice.
    pub(crate) fn schedule(
        &mut self,
        round: &EvalRound,
        source: &Source<'_>,
    ) -> std::result::Result<(), StoreError> {
        let jobs = &mut self.jobs;
        jobs.loaded = None;
        jobs.queue
            .retain(|work| !round.cancelled.contains(&work.job()));
        if round.sweep.is_none() {
            jobs.end_sweep();
        } else if jobs.sweep_cursor().is_none() {
            jobs.queue.push_back(Work::Sweep(None));
            jobs.written_keys = 0;
        }
        self.jobs.turn = self.next_job(source.sizes.cache_bytes / SMALL_LOAD_DIVISOR);
        match self.jobs.turn.and_then(|job| self.jobs.take(job)) {
            Some(Work::Load(load)) => {
                match self.prepare(&load.key, load.need, source.sizes.slice, source) {
                    Err(Error::Store(error)) => return Err(error),
                    Ok(false) => self.jobs.queue.push_back(Work::Load(load)),
                    // Its command batches will get the error.
                    Ok(true) | Err(_) => self.jobs.loaded = Some(load),
                }
            }
            Some(work) => {
                self.jobs.written_at = self.number;
                self.jobs.queue.push_back(work);
            }
            None => {}
        }
        Ok(())
    }

    /// The first job that may go on. Beside the oldest load, one that is still small may, so that small keys need not wait for a huge one.
    fn next_job(&self, small_bytes: usize) -> Option<Job> {
        let oldest = self.jobs.oldest_load().map(|load| load.number);
        let is_small = |load: &&Load| {
            Some(load.number) != oldest
                && self
                    .entries
                    .get(&load.key)
                    .is_none_or(|entry| entry.bytes < small_bytes)
        };
        let small = self
            .jobs
            .loads()
            .filter(is_small)
            .map(|load| load.number)
            .min();
        self.jobs.queue.iter().map(Work::job).find(|job| match job {
            Job::Load(number) => [oldest, small].contains(&Some(*number)),
            Job::Removal(_) | Job::Sweep => !self.unapplied.contains_key(&self.jobs.written_at),
        })
    }
}
