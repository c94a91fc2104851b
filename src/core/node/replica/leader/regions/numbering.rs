//! Keeps a region that starts on old copies of all its disks from using its change numbers again. Other regions would ignore those changes.
//!
//! No node of the region can tell such a start from an ordinary one. So each replica begins with its numbering *in doubt*, and a follower
//! is sure as soon as its leader is. A leader that is in doubt thus shows that all voters have restarted. It makes no change until all
//! other regions have confirmed its numbers. If one of them is silent, it begins a new incarnation instead.
//!
//! An incarnation stays in all version vectors, ends the shards of streams, and aborts a growth or the fill of a table. So the leader
//! begins one only when a change waits. Any Redis command counts as one, because even a read may delete an expired key.

use crate::node::replica::leader::Leading;
use crate::node::services::StepContext;
use crate::state::Command;
use crate::{Duration, Feature, Origin, Time};

/// A new leader gives the other regions this long to confirm its numbers.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(1);

/// What a leader in doubt has done about it.
#[derive(Debug, Default)]
pub(crate) struct Renumbering {
    /// When this leader had first applied its whole log, and the origin then.
    since: Option<(Time, Origin)>,
    /// Whether a change waits for the end of the doubt.
    is_wanted: bool,
    is_proposed: bool,
}

impl Renumbering {
    pub(crate) fn want(&mut self) {
        self.is_wanted = true;
    }
}

/// Whether applying a command may take change numbers of this region. The steps of a reveal may, too, but no incarnation can begin
/// between them.
fn takes_numbers(command: &Command) -> bool {
    command.is_merge() && !command.is_step()
        || matches!(command, Command::Sweep | Command::Erase(_))
}

impl Leading<'_> {
    /// Whether a change must wait because the numbering is in doubt. The leader then ends the doubt soon.
    pub(crate) fn awaits_numbering(&mut self) -> bool {
        if *self.is_numbering_in_doubt {
            self.leader.renumbering.want();
        }
        *self.is_numbering_in_doubt
    }

    /// [`Self::awaits_numbering`] for a command.
    pub(crate) fn awaits_numbering_for(&mut self, command: &Command) -> bool {
        takes_numbers(command) && self.awaits_numbering()
    }

    /// Ends the doubt if it can, or begins a new incarnation if it must.
    pub(crate) fn confirm_numbering(&mut self, step: &StepContext<'_>) {
        if !*self.is_numbering_in_doubt {
            return;
        }
        let (now, state) = (step.clocks.time, &self.applied.state);
        let Some(replicator) = &self.leader.replicator else {
            return;
        };

        // A cache that is being emptied has just begun an incarnation, and hears no other region until it is empty.
        let has_no_risk = replicator.regions().next().is_none() || state.cache.is_emptying();
        if has_no_risk || !Feature::DiskPositions.is_in(step.layout().cluster_version) {
            *self.is_numbering_in_doubt = false;
            return;
        }

        let has_applied_log = state.last_applied.term == self.leader.term;
        let Some(origin) = state.origin.filter(|_| has_applied_log) else {
            return;
        };
        let renumbering = &mut self.leader.renumbering;
        let (since, first_origin) = *renumbering.since.get_or_insert((now, origin));
        if origin != first_origin || replicator.is_numbering_confirmed(state, origin) {
            *self.is_numbering_in_doubt = false;
            return;
        }

        let is_due = renumbering.is_wanted && now.since(since) >= CONFIRMATION_WAIT;
        if is_due && !renumbering.is_proposed && state.staging.may_discard() {
            let origin = replicator.next_origin(state, step.clocks.wall);
            let index = self.propose(&Command::StartIncarnation { origin });
            self.leader.renumbering.is_proposed = index.is_some();
        }
    }
}
