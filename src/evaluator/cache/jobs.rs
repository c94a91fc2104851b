//! The queue of background jobs. They take turns, and each round does a slice of one. So however many there are, other clients wait
//! for one slice at most, and only the keys of one load may exceed the memory of the cache.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use sterna_core::evaluation::{Awaited, EvalRound, Job, Jobs};
use sterna_core::state::Deadline;
use sterna_core::{Element, KeyChange, StoreError};

use super::ObjectCache;
use crate::error::{Error, Result};
use crate::object::{LoadScope, Source};
use crate::types::value::removal_bytes;

/// While an older load runs, a key gets slices only until it fills the cache size divided by this.
const SMALL_LOAD_DIVISOR: usize = 64;
/// The keys in a slice of a sweep. The writer needs a few milliseconds for them.
const SWEPT_KEYS: usize = 256;

/// A job and its progress.
#[derive(Debug)]
enum Work {
    Load(Load),
    Removal(Removal),
    /// Holds the last expired key that the sweep examined.
    Sweep(Option<Deadline>),
}

/// A key that a deferred command batch needs.
#[derive(Debug)]
struct Load {
    number: u64,
    key: Bytes,
    scope: LoadScope,
    /// The keys of the deferred statement. They stay in memory, or a statement with several large keys might never have all at once.
    pinned: BTreeSet<Bytes>,
}

/// Elements that are removed in memory, but not yet in the log. Their key is locked until the log has the whole removal.
#[derive(Debug)]
struct Removal {
    key: Bytes,
    elements: VecDeque<Element>,
    /// The round that created this job.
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
    /// The job that ran last is at the back.
    queue: VecDeque<Work>,
    /// The job whose slice the current round does.
    turn: Option<Job>,
    /// The last round whose slice wrote. The next such slice waits until that round is applied, so that clients never wait for several.
    last_write_round: u64,
    /// The number of the last load.
    loads: u64,
    /// The load that the current round has finished.
    loaded: Option<Load>,
    /// Removals join the queue only when their round ends, because the round may be undone.
    new_removals: Vec<Removal>,
    /// How many keys and deadlines of fields clients have written since the sweep last ran.
    sweep_credit: usize,
}

impl JobQueue {
    /// Forgets all jobs. Their numbers are not used again.
    pub(super) fn clear(&mut self) {
        *self = Self {
            loads: self.loads,
            ..Self::default()
        };
    }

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

    /// The keys that are locked by removals from earlier rounds.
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

    /// Queues a load of `key`, and pins the other keys that its statement has `used`.
    pub(super) fn add_load(
        &mut self,
        key: &Bytes,
        scope: LoadScope,
        used: impl Iterator<Item = Bytes>,
    ) -> Job {
        for work in &mut self.queue {
            if let Work::Load(load) = work
                && load.key == key
                && load.scope == scope
            {
                load.pinned.extend(used);
                return work.job();
            }
        }
        self.loads += 1;
        self.queue.push_back(Work::Load(Load {
            number: self.loads,
            key: Bytes::copy_from_slice(key),
            scope,
            pinned: used.collect(),
        }));
        Job::Load(self.loads)
    }

    /// Queues the removal of elements that `round` has cut from a key.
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

    /// Cancels the current round's removals from a key, and returns their elements.
    pub(super) fn undo(&mut self, key: &Bytes) -> Vec<Element> {
        let undone = self.new_removals.extract_if(.., |it| it.key == key);
        undone.flat_map(|removal| removal.elements).collect()
    }

    /// Records a write to a key. If it rewrites an element that awaits removal, the removal moves into `change`, so that it comes first.
    pub(super) fn on_written(&mut self, key: &Bytes, change: &mut KeyChange) {
        let deadlines = change
            .put
            .iter()
            .filter(|(it, _)| matches!(it, Element::FieldDeadline(_)));
        self.sweep_credit += 1 + deadlines.count();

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
        // The elements of one member are adjacent, and must be removed in the same slice.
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

    /// The sweep's cursor, and how many keys it may examine in this round. In addition to its slices, the sweep deletes as many keys as
    /// clients write, so that it keeps up with them.
    pub(crate) fn sweep_slice(&mut self) -> (Option<Deadline>, usize) {
        let slice = if self.turn == Some(Job::Sweep) {
            SWEPT_KEYS
        } else {
            0
        };
        let after = self.sweep_cursor().and_then(|after| after.clone());
        (after, slice + std::mem::take(&mut self.sweep_credit))
    }

    /// Saves the cursor at which the sweep resumes.
    pub(crate) fn pause_sweep(&mut self, after: Deadline) {
        if let Some(cursor) = self.sweep_cursor() {
            *cursor = Some(after);
        }
    }

    pub(crate) fn end_sweep(&mut self) {
        self.take(Job::Sweep);
    }

    /// Queues the new removals, which locks their keys.
    pub(super) fn end_round(&mut self) {
        self.queue
            .extend(self.new_removals.drain(..).map(Work::Removal));
        if let Some(loaded) = &self.loaded {
            // The deferred batch may need a second key, which must not wait behind later loads. Cancel those: their batches will retry.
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
            jobs.sweep_credit = 0;
        }
        self.jobs.turn = self.next_job(source.sizes.cache_bytes / SMALL_LOAD_DIVISOR);
        match self.jobs.turn.and_then(|job| self.jobs.take(job)) {
            Some(Work::Load(load)) => {
                match self.prepare(&load.key, load.scope, source.sizes.slice, source) {
                    Err(Error::Store(error)) => return Err(error),
                    Ok(false) => self.jobs.queue.push_back(Work::Load(load)),
                    // The waiting command batches will get the error when they retry.
                    Ok(true) | Err(_) => self.jobs.loaded = Some(load),
                }
            }
            Some(work) => {
                self.jobs.last_write_round = self.number;
                self.jobs.queue.push_back(work);
            }
            None => {}
        }
        Ok(())
    }

    /// The first job that may run. Besides the oldest load, one small load may, so that small keys need not wait for a huge one.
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
            Job::Removal(_) | Job::Sweep => {
                !self.unapplied.contains_key(&self.jobs.last_write_round)
            }
        })
    }
}
