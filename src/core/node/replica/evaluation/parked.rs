//! The programs that a leader has put aside, each with its reason.
//!
//! Each evaluation lists the jobs that are left, and a program goes on when its job is not among them. So it also does if the
//! evaluator has forgotten that job.

use crate::evaluation::{Awaited, Job, Jobs, ProgramOutcome};
use crate::node::event::Output;
use crate::node::pending::Pending;
use crate::request::{Outcome, Unavailable};

/// Why a program is parked.
#[derive(PartialEq, Debug)]
pub(super) enum Reason {
    /// It has had no effect yet.
    Deferred(Awaited),
    /// Its reply holds when the [`Job::Removal`] of its round is finished.
    Removing { round: u64, reply: ProgramOutcome },
}

/// The parked programs of a partition, in the order in which they came.
#[derive(Debug, Default)]
pub(super) struct Parked {
    programs: Vec<(Reason, Pending)>,
    /// The loads of programs that have timed out.
    abandoned: Vec<Job>,
}

impl Parked {
    pub(super) fn push(&mut self, reason: Reason, program: Pending) {
        self.programs.push((reason, program));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.programs.is_empty()
    }

    pub(super) fn has_removals(&self) -> bool {
        self.programs
            .iter()
            .any(|(reason, _)| matches!(reason, Reason::Removing { .. }))
    }

    /// The programs that wait for this.
    pub(super) fn awaiting(&self, awaited: Awaited) -> impl Iterator<Item = &Pending> {
        let found = self
            .programs
            .iter()
            .filter(move |(reason, _)| *reason == Reason::Deferred(awaited));
        found.map(|(_, program)| program)
    }

    /// Takes the deferred programs whose wait is over.
    pub(super) fn release(&mut self, is_over: impl Fn(Awaited) -> bool) -> Vec<Pending> {
        let is_free = |(reason, _): &mut (Reason, Pending)| matches!(reason, Reason::Deferred(it) if is_over(*it));
        self.programs
            .extract_if(.., is_free)
            .map(|(_, program)| program)
            .collect()
    }

    /// Answers the programs whose removals are not among the jobs that an applied round has left.
    pub(super) fn finish_removals(&mut self, left: &Jobs, outputs: &mut Vec<Output>) {
        for (reason, program) in self.take_removals(|round| !left.contains(Job::Removal(round))) {
            if let Reason::Removing { reply, .. } = reason {
                program.reply(Outcome::Evaluated(reply), outputs);
            }
        }
    }

    /// The evaluator has forgotten the removals of all rounds before this one. A part of each may be done.
    pub(super) fn forget_removals(&mut self, before: u64, outputs: &mut Vec<Output>) {
        for (_, program) in self.take_removals(|round| round < before) {
            program.reply_unknown(outputs);
        }
    }

    fn take_removals(
        &mut self,
        is_taken: impl Fn(u64) -> bool,
    ) -> impl Iterator<Item = (Reason, Pending)> {
        self.programs.extract_if(
            ..,
            move |(reason, _)| matches!(reason, Reason::Removing { round, .. } if is_taken(*round)),
        )
    }

    /// Answers the programs that are late.
    pub(super) fn expire(&mut self, is_late: impl Fn(&Pending) -> bool, outputs: &mut Vec<Output>) {
        for (reason, program) in self
            .programs
            .extract_if(.., |(_, program)| is_late(program))
        {
            if let Reason::Deferred(Awaited::Job(load @ Job::Load(_))) = reason {
                self.abandoned.push(load);
            }
            match reason {
                Reason::Deferred(_) => program.fail(Unavailable::Overloaded, outputs),
                Reason::Removing { .. } => program.reply_unknown(outputs),
            }
        }
    }

    /// The loads that have lost their last program since the last call.
    pub(super) fn take_cancelled(&mut self) -> Vec<Job> {
        let mut loads = std::mem::take(&mut self.abandoned);
        loads.retain(|load| self.awaiting(Awaited::Job(*load)).next().is_none());
        loads
    }
}
