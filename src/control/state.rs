//! What this package remembers in one process. None of it is needed after a restart: the jobs store their state in the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use sterna_core::{Time, Wall};
use sterna_placement::ForcedRemoval;
use sterna_placement::healing::{Observer, Refusal, StopQueue};
use sterna_wire::purge::PurgeStage;

use crate::wait::{Job, Wait};

/// The state of one node.
#[derive(Debug, Default)]
pub struct State {
    observer: Mutex<Observer>,
    stops: Mutex<Stops>,
    /// When the last survey for a stop hook began, and its answer. It stays locked during a survey, so that callers share that.
    pub(crate) last_stop_survey: futures_util::lock::Mutex<Option<(Time, Option<Refusal>)>>,
    board: Mutex<Board>,
    unstored_removal: Mutex<Option<ForcedRemoval>>,
    purged_until: Mutex<Option<Wall>>,
    pub(crate) is_outdated: AtomicBool,
    pub(crate) stranded_copied_in: AtomicU64,
}

/// The stop hooks that ask at this node.
#[derive(Debug, Default)]
pub(crate) struct Stops {
    pub(crate) queue: StopQueue,
    /// How many are waiting for an answer.
    pub(crate) callers: usize,
}

/// What the jobs tell the controller and each other. It is empty unless this node runs the controller.
#[derive(Debug, Default)]
pub(crate) struct Board {
    /// What each job waits for, and the epoch in which it has said so.
    waits: BTreeMap<Job, (u64, BTreeSet<Wait>)>,
    pub(crate) purge: Option<PurgePosition>,
}

/// How far the running purge is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PurgePosition {
    pub(crate) id: u64,
    pub(crate) stage: PurgeStage,
    pub(crate) percent: u64,
}

impl State {
    /// What this node has seen of its neighbours.
    pub fn observer(&self) -> MutexGuard<'_, Observer> {
        lock(&self.observer)
    }

    /// What a job waits for, directly or through other jobs. Only the node that runs the controller knows.
    pub fn waits_of(&self, job: Job) -> BTreeSet<Wait> {
        self.board().waits_of(job)
    }

    /// When the last complete purge began, or the first one if none is complete.
    pub fn purged_until(&self) -> Option<Wall> {
        *lock(&self.purged_until)
    }

    /// Whether the cluster has a later topology that this node cannot use.
    pub fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::Relaxed)
    }

    /// The last epoch in which no child waited for a [stranded](sterna_core::node::Layout::stranded) partition any more.
    pub fn stranded_copied_in(&self) -> u64 {
        self.stranded_copied_in.load(Ordering::Relaxed)
    }

    pub(crate) fn set_purged_until(&self, time: Option<Wall>) {
        *lock(&self.purged_until) = time;
    }

    pub(crate) fn stops(&self) -> MutexGuard<'_, Stops> {
        lock(&self.stops)
    }

    pub(crate) fn board(&self) -> MutexGuard<'_, Board> {
        lock(&self.board)
    }

    /// The forced removal that this node was asked for, while the cluster version is too low to store it.
    pub(crate) fn unstored_removal(&self) -> MutexGuard<'_, Option<ForcedRemoval>> {
        lock(&self.unstored_removal)
    }
}

impl Board {
    pub(crate) fn note_waits(
        &mut self,
        job: Job,
        epoch: u64,
        waits: impl IntoIterator<Item = Wait>,
    ) {
        self.waits.insert(job, (epoch, waits.into_iter().collect()));
    }

    /// A wait for an earlier job brings those of that job along, because they are the real cause.
    fn waits_of(&self, job: Job) -> BTreeSet<Wait> {
        let (_, own) = self.waits.get(&job).cloned().unwrap_or_default();

        let mut all = own.clone();
        for wait in own {
            if let Wait::Job(other, _) = wait
                && other < job
            {
                all.extend(self.waits_of(other));
            }
        }
        all
    }

    /// Removes a wait of a job for a later one. Returns the later job, the epoch of the wait, and the reason.
    pub(crate) fn take_wait_for_later_job(&mut self) -> Option<(Job, u64, String)> {
        self.waits.iter_mut().find_map(|(job, (epoch, waits))| {
            let is_later = |it: &Wait| matches!(it, Wait::Job(other, _) if other > job);
            let Wait::Job(later, why) = waits.extract_if(.., is_later).next()? else {
                return None;
            };
            Some((later, *epoch, why))
        })
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use sterna_core::NodeId;

    use super::*;

    #[test]
    fn a_purge_names_the_node_that_a_growth_waits_for_and_only_healing_ends_that_growth() {
        let for_growth = |why: &str| Wait::Job(Job::Growth, why.to_owned());
        let for_node = Wait::Node(NodeId(1), "away".to_owned());

        let mut board = Board::default();
        board.note_waits(Job::Growth, 4, [for_node.clone()]);
        board.note_waits(Job::Purge, 4, [for_growth("growing")]);
        let purge_waits = BTreeSet::from([for_growth("growing"), for_node]);
        assert_eq!(board.waits_of(Job::Purge), purge_waits);
        assert_eq!(board.take_wait_for_later_job(), None);

        board.note_waits(Job::Healing, 5, [for_growth("dead")]);
        let cancelled = board.take_wait_for_later_job();
        assert_eq!(cancelled, Some((Job::Growth, 5, "dead".to_owned())));
        assert_eq!(board.take_wait_for_later_job(), None);
    }
}
