//! The command batches that a leader has parked, each with its reason.
//!
//! Each evaluation lists the jobs that are left, and a command batch resumes when its job is not among them. So it also resumes if the
//! evaluator has forgotten that job.

use crate::evaluation::{Awaited, Job, Jobs, TaskOutcome};
use crate::node::protocol::Output;
use crate::node::requests::Pending;
use crate::request::{Outcome, Unavailable};

/// Why a command batch is parked.
#[derive(PartialEq, Debug)]
pub(super) enum Reason {
    /// The batch has had no effect yet.
    Deferred(Awaited),
    /// The reply is held until the [`Job::Removal`] of its round is finished.
    Removing { round: u64, reply: TaskOutcome },
}

/// The parked command batches of a partition, in the order in which they came.
#[derive(Debug, Default)]
pub(super) struct Parked {
    tasks: Vec<(Reason, Pending)>,
    /// The loads of command batches that have timed out.
    abandoned: Vec<Job>,
}

impl Parked {
    pub(super) fn push(&mut self, reason: Reason, batch: Pending) {
        self.tasks.push((reason, batch));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(super) fn has_removals(&self) -> bool {
        self.tasks
            .iter()
            .any(|(reason, _)| matches!(reason, Reason::Removing { .. }))
    }

    pub(super) fn awaiting(&self, awaited: Awaited) -> impl Iterator<Item = &Pending> {
        let found = self
            .tasks
            .iter()
            .filter(move |(reason, _)| *reason == Reason::Deferred(awaited));
        found.map(|(_, batch)| batch)
    }

    /// Takes the deferred command batches whose wait is over.
    pub(super) fn release(&mut self, is_over: impl Fn(Awaited) -> bool) -> Vec<Pending> {
        let is_free = |(reason, _): &mut (Reason, Pending)| matches!(reason, Reason::Deferred(it) if is_over(*it));
        self.tasks
            .extract_if(.., is_free)
            .map(|(_, batch)| batch)
            .collect()
    }

    /// Answers the command batches whose removals are not among the jobs that an applied round has left.
    pub(super) fn finish_removals(&mut self, left: &Jobs, outputs: &mut Vec<Output>) {
        for (reason, batch) in self.take_removals(|round| !left.contains(Job::Removal(round))) {
            if let Reason::Removing { reply, .. } = reason {
                batch.reply(Outcome::Evaluated(reply), outputs);
            }
        }
    }

    /// Answers the removals of rounds before `before` as unknown: the evaluator has forgotten them, and each may be partly done.
    pub(super) fn forget_removals(&mut self, before: u64, outputs: &mut Vec<Output>) {
        for (_, batch) in self.take_removals(|round| round < before) {
            batch.reply_unknown(outputs);
        }
    }

    fn take_removals(
        &mut self,
        is_taken: impl Fn(u64) -> bool,
    ) -> impl Iterator<Item = (Reason, Pending)> {
        self.tasks.extract_if(
            ..,
            move |(reason, _)| matches!(reason, Reason::Removing { round, .. } if is_taken(*round)),
        )
    }

    /// Answers the command batches that are late.
    pub(super) fn expire(&mut self, is_late: impl Fn(&Pending) -> bool, outputs: &mut Vec<Output>) {
        for (reason, batch) in self.tasks.extract_if(.., |(_, batch)| is_late(batch)) {
            if let Reason::Deferred(Awaited::Job(load @ Job::Load(_))) = reason {
                self.abandoned.push(load);
            }
            match reason {
                Reason::Deferred(_) => batch.fail(Unavailable::Overloaded, outputs),
                Reason::Removing { .. } => batch.reply_unknown(outputs),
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
