//! What the leader does for purges and erasures. Their requests are reads, but some need a command first.

use sterna_consensus::LogIndex;

use crate::replicate::truncation_steps;
use crate::state::erase::{EraseStep, Remnant};
use crate::state::purge::PurgeRequest;
use crate::{Command, Operation};

use super::Leading;

impl Leading<'_> {
    /// Proposes the commands that a read needs, and returns the log entry that it must wait for. `None` if that is not possible now.
    ///
    /// All these commands may be applied twice, so their requests are repeated like any read.
    pub(super) fn prepare_removal(&mut self, operation: &Operation) -> Option<LogIndex> {
        let state = &self.applied.state;

        let mut commands = Vec::new();
        if let Operation::Purge(_, request) = operation {
            match &**request {
                PurgeRequest::DropStaleEntries(page) => {
                    commands.push(Command::DropStaleEntries(page.clone()));
                }
                PurgeRequest::TruncateLogs(changes) => commands = truncation_steps(state, changes),
                PurgeRequest::DropLastWrites => {
                    commands.push(Command::Erase(vec![Remnant::LastWrites]));
                }
                PurgeRequest::Survey
                | PurgeRequest::FindKeptItems(_)
                | PurgeRequest::FindStaleEntries(_) => {}
            }
        } else if let Operation::Erase(_, request) = operation
            && let EraseStep::Erase(remnants) = &**request
        {
            commands.push(Command::Erase(remnants.clone()));
        }

        commands.iter().try_fold(0, |_, it| self.propose(it))
    }
}
