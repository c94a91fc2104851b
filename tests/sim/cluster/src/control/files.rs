//! The last stage of a purge on a simulated disk. That has no old files, so its state and its logs must be clean by themselves.

use std::collections::BTreeSet;

use sterna_core::state::purge::{PurgeStep, SetAside};
use sterna_core::{Disk as _, NodeId, SegmentId};
use sterna_test_support::history::SimResult;

use super::World;
use super::operator::Stage;

/// The purge that the store of one process works on.
#[derive(Default)]
pub(super) struct Files {
    id: u64,
    phase: Phase,
}

#[derive(Default)]
enum Phase {
    /// There is no order, or it was cancelled.
    #[default]
    Idle,
    Ordered,
    /// It waits until the archived segments that it had at its beginning are gone.
    Rewriting(BTreeSet<SegmentId>),
    /// Each store has one that was set aside. It has asked at this time whether it may delete that.
    Asking(u64),
    Answered(u64, SetAside),
    Done,
}

impl Files {
    pub(super) fn order(&mut self, id: u64) -> PurgeStep {
        if self.id != id {
            (self.id, self.phase) = (id, Phase::Ordered);
        }

        match self.phase {
            Phase::Idle | Phase::Ordered => PurgeStep::Logs,
            Phase::Rewriting(_) | Phase::Asking(_) | Phase::Answered(..) => {
                PurgeStep::AwaitsReaders
            }
            Phase::Done => PurgeStep::Done,
        }
    }

    pub(super) fn awaits_confirmation(&self, id: u64) -> bool {
        self.id == id && matches!(self.phase, Phase::Asking(_))
    }

    pub(super) fn confirm(&mut self, id: u64, verdict: SetAside) {
        if self.id == id
            && let Phase::Asking(since) = self.phase
        {
            self.phase = Phase::Answered(since, verdict);
        }
    }

    pub(super) fn cancel(&mut self, last_id: u64) {
        if self.id <= last_id && !matches!(self.phase, Phase::Done) {
            self.phase = Phase::Idle;
        }
    }
}

impl World {
    /// Lets the store of a node take the next step of its purge.
    pub(super) fn replace_files(&mut self, node: NodeId) -> SimResult {
        let server = self.server(node)?;
        let mut facts = server.facts();
        let Files { id, phase } = &mut facts.files;

        let disk = &self.simulation.machine(node)?.disk;
        match phase {
            Phase::Ordered => {
                *phase = Phase::Rewriting(disk.segments().into_iter().collect());
                self.on_stage(Stage::PurgingFiles);
            }
            Phase::Rewriting(old) if disk.segments().iter().all(|it| !old.contains(it)) => {
                *phase = Phase::Asking(self.simulation.now);
            }
            Phase::Answered(asked_at, verdict) => {
                if *verdict == SetAside::Delete && self.purges.was_cancelled_before(*id, *asked_at)
                {
                    return Err(format!(
                        "{} deletes a store after a cancel",
                        self.name(node)
                    ));
                }

                *phase = Phase::Done;
                self.check_no_secrets(node, *id)?;
            }
            Phase::Idle | Phase::Rewriting(_) | Phase::Asking(_) | Phase::Done => {}
        }
        Ok(())
    }
}
