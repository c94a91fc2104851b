//! The command batches that the evaluator has deferred, each with what it waits for. They have had no effect.
//!
//! Each evaluation lists the jobs that are left, and a command batch resumes when its job is not among them. So it also resumes if the
//! evaluator has forgotten that job.

use crate::evaluation::{Awaited, Job};
use crate::node::requests::{Effect, Ticket};

/// The parked command batches of a partition, in the order in which they came.
#[derive(Debug, Default)]
pub(super) struct Parked {
    tasks: Vec<(Awaited, Ticket)>,
    /// The loads of command batches that have timed out.
    abandoned: Vec<Job>,
}

impl Parked {
    pub(super) fn push(&mut self, awaited: Awaited, batch: Ticket) {
        self.tasks.push((awaited, batch));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(super) fn awaiting(&self, awaited: Awaited) -> impl Iterator<Item = &Ticket> + Clone {
        let found = self.tasks.iter().filter(move |(own, _)| *own == awaited);
        found.map(|(_, batch)| batch)
    }

    /// Takes the command batches whose wait is over.
    pub(super) fn release(&mut self, is_over: impl Fn(Awaited) -> bool) -> Vec<Ticket> {
        let released = self.tasks.extract_if(.., |(awaited, _)| is_over(*awaited));
        released.map(|(_, batch)| batch).collect()
    }

    pub(super) fn retain_requests(&mut self, keep: &mut impl FnMut(Ticket, Effect) -> bool) {
        let is_gone = |(_, batch): &mut (_, Ticket)| !keep(*batch, Effect::None);
        for (awaited, _) in self.tasks.extract_if(.., is_gone) {
            if let Awaited::Job(load @ Job::Load(_)) = awaited {
                self.abandoned.push(load);
            }
        }
    }

    /// The loads that have lost their last command batch since the last call.
    pub(super) fn take_cancelled(&mut self) -> Vec<Job> {
        let mut loads = std::mem::take(&mut self.abandoned);
        loads.retain(|load| self.awaiting(Awaited::Job(*load)).next().is_none());
        loads
    }
}
