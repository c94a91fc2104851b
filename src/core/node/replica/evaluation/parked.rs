//! The command batches that a leader has parked, each with its reason.
//!
//! Each evaluation lists the jobs that are left, and a command batch resumes when its job is not among them. So it also resumes if the
//! evaluator has forgotten that job.

use crate::evaluation::{Awaited, Job, Jobs, TaskOutcome};
use crate::node::requests::{Effect, Ticket};
use crate::node::services::StepContext;
use crate::request::Outcome;

/// Why a command batch is parked.
#[derive(PartialEq, Debug)]
pub(super) enum Parking {
    /// The batch has had no effect yet.
    Deferred(Awaited),
    /// The reply is held until the [`Job::Removal`] of its round is finished.
    Removing { round: u64, reply: TaskOutcome },
}

/// The parked command batches of a partition, in the order in which they came.
#[derive(Debug, Default)]
pub(super) struct Parked {
    tasks: Vec<(Parking, Ticket)>,
    /// The loads of command batches that have timed out.
    abandoned: Vec<Job>,
}

impl Parked {
    pub(super) fn push(&mut self, reason: Parking, batch: Ticket) {
        self.tasks.push((reason, batch));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(super) fn has_removals(&self) -> bool {
        self.tasks
            .iter()
            .any(|(reason, _)| matches!(reason, Parking::Removing { .. }))
    }

    pub(super) fn awaiting(&self, awaited: Awaited) -> impl Iterator<Item = &Ticket> + Clone {
        let found = self
            .tasks
            .iter()
            .filter(move |(reason, _)| *reason == Parking::Deferred(awaited));
        found.map(|(_, batch)| batch)
    }

    /// Takes the deferred command batches whose wait is over.
    pub(super) fn release(&mut self, is_over: impl Fn(Awaited) -> bool) -> Vec<Ticket> {
        let is_free = |(reason, _): &mut (Parking, Ticket)| matches!(reason, Parking::Deferred(it) if is_over(*it));
        self.tasks
            .extract_if(.., is_free)
            .map(|(_, batch)| batch)
            .collect()
    }

    /// Answers the command batches whose removals are not among the jobs that an applied round has left.
    pub(super) fn finish_removals(&mut self, left: &Jobs, step: &mut StepContext<'_>) {
        for (reason, batch) in self.take_removals(|round| !left.contains(Job::Removal(round))) {
            if let Parking::Removing { reply, .. } = reason {
                step.reply(batch, Outcome::Evaluated(reply));
            }
        }
    }

    /// Gives up the removals of rounds before `before`: the evaluator has forgotten them, and each may be partly done.
    pub(super) fn forget_removals(&mut self, before: u64, step: &mut StepContext<'_>) {
        for (_, batch) in self.take_removals(|round| round < before) {
            step.give_up(batch);
        }
    }

    fn take_removals(
        &mut self,
        is_taken: impl Fn(u64) -> bool,
    ) -> impl Iterator<Item = (Parking, Ticket)> {
        self.tasks.extract_if(
            ..,
            move |(reason, _)| matches!(reason, Parking::Removing { round, .. } if is_taken(*round)),
        )
    }

    pub(super) fn retain_requests(&mut self, keep: &mut impl FnMut(Ticket, Effect) -> bool) {
        self.tasks.retain(|(reason, batch)| {
            let Parking::Deferred(awaited) = *reason else {
                return keep(*batch, Effect::Possible);
            };
            let is_kept = keep(*batch, Effect::None);
            if !is_kept && let Awaited::Job(load @ Job::Load(_)) = awaited {
                self.abandoned.push(load);
            }
            is_kept
        });
    }

    /// The loads that have lost their last command batch since the last call.
    pub(super) fn take_cancelled(&mut self) -> Vec<Job> {
        let mut loads = std::mem::take(&mut self.abandoned);
        loads.retain(|load| self.awaiting(Awaited::Job(*load)).next().is_none());
        loads
    }
}
