//! What the replica of a parent or a child does for a [growth](crate::growth).

use sterna_consensus::LogIndex;

use crate::growth::GrowthRequest;
use crate::node::context::Context;
use crate::node::event::DiskSpace;
use crate::{Command, Feature, Unavailable};

use super::Replica;

impl Replica {
    /// Proposes the command that a request needs. The request is then a read that waits for this log entry.
    pub(super) fn prepare_growth(
        &mut self,
        request: &GrowthRequest,
        context: &Context,
    ) -> Result<LogIndex, Unavailable> {
        let layout = &context.config.layout;
        let command = match request {
            GrowthRequest::Survey => return Ok(0),
            GrowthRequest::Drain(stage) => {
                let is_drained = layout.growth.is_some_and(|it| it.stage == *stage)
                    && self.all_voters_know_layout(context)
                    && !self.has_writes()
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
            GrowthRequest::Import(_) if !layout.is_copy(self.partition) => {
                return Err(Unavailable::Growing);
            }
            GrowthRequest::Import(_) if context.disk_space > DiskSpace::Enough => {
                return Err(Unavailable::DiskFull);
            }
            GrowthRequest::Import(page) => Command::Import(page.clone()),
        };
        self.propose(&command).ok_or(Unavailable::NoLeader)
    }

    /// Whether this may be a child that is not sealed yet: the switch waits only for a majority. The seal brings the version vector.
    pub(super) fn may_lack_copy(&self, context: &Context) -> bool {
        let first_ids = &context.config.layout.first_ids;
        self.applied.state.coverage.applied.is_empty()
            && first_ids.contains_key(&self.partition.keyspace)
    }

    /// Deletes the journal of a growth that was aborted.
    pub(super) fn end_journal(&mut self, context: &Context) {
        let (layout, journal) = (&context.config.layout, self.applied.journal);
        let is_parent = layout
            .growth
            .is_some_and(|it| it.source == self.partition.keyspace);
        if journal.is_used()
            && !is_parent
            && journal.epoch <= layout.epoch
            && self.replicator.is_some()
        {
            self.propose(&Command::Journal {
                epoch: layout.epoch,
                after: None,
            });
        }
    }
}
