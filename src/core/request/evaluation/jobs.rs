//! Work that the evaluator spreads over many rounds, and why a command batch must wait.

use std::collections::BTreeSet;

use crate::state::Bucket;

/// Background work of the evaluator. Each round does a slice of one job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Job {
    /// Reads a large key. Later loads have greater numbers.
    Load(u64),
    /// Removes the elements that the round with this number has cut from a key. Meanwhile the key is locked, and nothing is merged.
    Removal(u64),
    /// Deletes the expired keys.
    Sweep,
}

/// The jobs that are not finished.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Jobs(pub BTreeSet<Job>);

impl Jobs {
    /// Whether `job` is unfinished.
    pub fn contains(&self, job: Job) -> bool {
        self.0.contains(&job)
    }

    /// Whether a [`Job::Load`] is unfinished.
    pub fn has_load(&self) -> bool {
        self.0.iter().any(|job| matches!(job, Job::Load(_)))
    }

    /// Whether a [`Job::Removal`] is unfinished.
    pub fn has_removal(&self) -> bool {
        self.0.iter().any(|job| matches!(job, Job::Removal(_)))
    }
}

/// What a command batch waits for before it is evaluated again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Awaited {
    /// The end of a job.
    Job(Job),
    /// [`WriteBudget`](super::WriteBudget) in a full cache.
    WriteBudget,
    /// Rows that the store reads from its disk. It reports them with this number, in [`Input::Prefetched`](crate::node::Input::Prefetched).
    Prefetch(u64),
    /// The merge of a key's backlog, in a reveal.
    Bucket(Bucket),
    /// The end of a reveal.
    Reveal,
}
