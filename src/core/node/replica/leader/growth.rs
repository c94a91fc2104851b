//! What the leader of a parent or a child does for a [growth](crate::growth).

use sterna_consensus::LogIndex;

use crate::node::context::Context;
use crate::node::services::StepContext;
use crate::state::growth::GrowthRequest;
use crate::{Command, Operation, Request, Unavailable};

use super::Leading;
use super::regions::has_incarnation;

impl Leading<'_> {
    /// Proposes the command that a request needs. The request is then a read that waits for this log entry.
    pub(super) fn prepare_growth(
        &mut self,
        request: &GrowthRequest,
        step: &StepContext<'_>,
    ) -> Result<LogIndex, Unavailable> {
        let context = step.context;
        let layout = &context.config.layout;
        let command = match request {
            GrowthRequest::Survey => return Ok(0),
            GrowthRequest::Drain(stage) => {
                let is_drained = layout.growth.is_some_and(|it| it.stage == *stage)
                    && self.all_voters_know_layout(context)
                    && !self.has_writes(step)
                    && !self.leader.evaluations.is_removing(self.rounds);
                return is_drained.then_some(0).ok_or(Unavailable::Growing);
            }
            GrowthRequest::Export(query) => Command::Journal {
                epoch: query.stage,
                after: query.from.journal.or(Some(0)),
            },
            GrowthRequest::Import(_)
                if !layout.is_copy(self.partition)
                    && has_incarnation(self.raft, &self.applied.state) =>
            {
                return Err(Unavailable::Growing);
            }
            GrowthRequest::Import(_)
                if context.lacks_room_for(self.partition)
                    || step.services.room.is_any_lacking(self.partition) =>
            {
                return Err(Unavailable::DiskFull);
            }
            GrowthRequest::Import(page) => Command::Import(page.clone()),
        };
        self.propose(&command).ok_or(Unavailable::NoLeader)
    }

    /// Whether a leader without a replicator serves a request: it is stranded, or a child that waits for a stranded parent.
    pub(super) fn copies_stranded(&self, request: &Request, context: &Context) -> bool {
        let Operation::Growth(_, request) = &request.operation else {
            return false;
        };
        match **request {
            GrowthRequest::Survey | GrowthRequest::Import(_) => {
                context.may_have_stranded(self.partition)
            }
            GrowthRequest::Drain(_) => false,
            GrowthRequest::Export(_) => {
                context.config.layout.stranded.contains_key(&self.partition)
                    && context.has_region_joined()
            }
        }
    }

    /// Deletes the journal of a growth that was aborted.
    pub(super) fn end_journal(&mut self, context: &Context) {
        let (layout, journal) = (&context.config.layout, self.applied.journal);
        let is_parent = layout
            .growth
            .is_some_and(|it| it.source == self.partition.keyspace);
        if journal.is_used()
            && !is_parent
            && journal.epoch() <= layout.epoch
            && self.leader.replicator.is_some()
        {
            self.propose(&Command::Journal {
                epoch: layout.epoch,
                after: None,
            });
        }
    }
}
