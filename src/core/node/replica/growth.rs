//! What the replica of a parent or a child does for a [growth](crate::growth).

use sterna_consensus::{LogIndex, Raft};

use crate::node::context::Context;
use crate::node::protocol::DiskSpace;
use crate::node::services::StepContext;
use crate::state::growth::GrowthRequest;
use crate::{Command, Duration, Feature, Operation, Request, Unavailable};

use super::Replica;
use super::regions::has_incarnation;

impl Replica {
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
                    && !self.evaluations.is_removing();
                return is_drained.then_some(0).ok_or(Unavailable::Growing);
            }
            _ if !Feature::Growth.is_in(self.applied.state.cluster_version) => {
                return Err(Unavailable::Growing);
            }
            GrowthRequest::Export(query) => Command::Journal {
                epoch: query.stage,
                after: query.from.journal.or(Some(0)),
            },
            GrowthRequest::Import(_) if !layout.is_copy(self.partition) && self.has_begun() => {
                return Err(Unavailable::Growing);
            }
            // The parent may already make its pages by the rules of the later version.
            GrowthRequest::Import(_)
                if Feature::SparsePages.is_in(layout.cluster_version)
                    && !Feature::SparsePages.is_in(self.applied.state.cluster_version) =>
            {
                return Err(Unavailable::Growing);
            }
            GrowthRequest::Import(_) if context.disk_space > DiskSpace::Enough => {
                return Err(Unavailable::DiskFull);
            }
            GrowthRequest::Import(page) => Command::Import(page.clone()),
        };
        self.propose(&command).ok_or(Unavailable::NoLeader)
    }

    /// Whether this partition has an incarnation, or is about to get one.
    fn has_begun(&self) -> bool {
        self.raft
            .as_ref()
            .is_some_and(|raft| has_incarnation(raft, &self.applied.state))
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

    /// Whether this replica has changes, or log entries of a leader that may have some.
    pub(in crate::node) fn may_have_changes(&self) -> bool {
        let state = &self.applied.state;
        let mut last = self.raft.iter().map(Raft::last);
        !state.coverage.applied.is_empty()
            || last.any(|it| it.term > 0 && it.index > state.last_applied.index)
    }

    /// Whether this may be a child that is not sealed yet: the switch waits only for a majority. The seal brings the version vector.
    pub(super) fn may_lack_copy(&self, context: &Context) -> bool {
        let first_ids = &context.config.layout.first_ids;
        self.applied.state.coverage.applied.is_empty()
            && first_ids.contains_key(&self.partition.keyspace)
    }

    /// How long the data stays after the replica has left. A copy without a seal has nothing that an operator could want back.
    pub(super) fn deletion_delay(&self, context: &Context) -> Duration {
        let is_unsealed_copy = self.past.was_copy && self.applied.state.coverage.applied.is_empty();

        if is_unsealed_copy && context.disk_space > DiskSpace::Enough {
            Duration::ZERO
        } else {
            context.config.delete_after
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
            && self.replicator.is_some()
        {
            self.propose(&Command::Journal {
                epoch: layout.epoch,
                after: None,
            });
        }
    }
}
