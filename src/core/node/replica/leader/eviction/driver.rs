//! Keeps a partition within its share of `max_bytes`. [`Evictions`] decides, this carries it out.

use crate::node::replica::leader::{Leader, Leading};
use crate::node::replica::queries::QueryPurpose;
use crate::node::services::StepContext;
use crate::node::store::Query;
use crate::replicate::RegionMessage;
use crate::state::KeyTime;
use crate::{Eviction, RegionId, Wall};

use super::{Action, EvictionInput, Evictions};

impl Leader {
    /// How much of its limit the partition uses. `None` unless it has nothing to evict.
    pub(crate) fn fill_percent(&self) -> Option<u64> {
        self.evictions.fill_percent()
    }
}

impl Leading<'_> {
    /// Advances the eviction. Call it before each evaluation.
    pub(crate) fn enforce_capacity(&mut self, step: &mut StepContext<'_>) {
        let (layout, state) = (step.layout(), &self.applied.state);
        // A region that is about to lose the keyspace must write nothing more, and a new one has no clients yet.
        let may_write = || {
            !layout.is_closing(self.partition)
                && !layout.is_closed(self.partition)
                && !self.readiness.is_new()
        };
        let capacity = layout
            .cache(self.partition)
            .capacity
            .filter(|_| may_write());
        // A new leader sees earlier sizes until it has applied the log.
        let replicator = self.leader.replicator.as_ref();
        let replicator = replicator.filter(|it| it.term() == state.last_applied.term);
        let (Some(capacity), Some(replicator)) = (capacity, replicator) else {
            self.leader.evictions = Evictions::default();
            return;
        };

        // During a reveal, each region has all its own keys and only some of the others. So the regions would evict different keys, and
        // together far too many. Neither clients nor the reveal wait for space meanwhile.
        if capacity.eviction != Eviction::Never && state.staging.unmerged().is_some() {
            return self.leader.evictions.pause();
        }

        let now = step.clocks.time;
        let regions = replicator.regions().copied();
        // After an election or a change of the layout, no region has been heard yet.
        let reachable: Vec<RegionId> = regions
            .filter(|region| replicator.may_be_reachable(now, *region))
            .collect();
        // The regions take the partitions in turn.
        let own = layout.group(self.partition);
        let rank = reachable.iter().filter(|region| **region < own).count();
        let is_responsible = usize::from(self.partition.number()) % (reachable.len() + 1) == rank;
        let max_offset = layout.limits.max_offset;
        let evaluations = &self.leader.evaluations;
        let situation = EvictionInput {
            now,
            time: KeyTime::new(step.timestamp(), state, max_offset),
            capacity,
            live: state.live,
            waiting_bytes: evaluations.bytes_awaiting_budget(&step.services.requests),
            // Only the members of cleared collections can be swept without waiting for other regions.
            is_clearing: self.applied.garbage_at == Some(Wall(0)),
            earliest_expiry: self.applied.earliest_expiry,
            is_evicting: self.rounds.is_evicting(),
            reachable: &reachable,
            is_responsible,
        };
        match self.leader.evictions.advance(&situation) {
            Some(Action::Read(query)) => {
                let query = Query::Candidates(query);
                self.queries.send(QueryPurpose::Candidates, query, step);
            }
            Some(Action::Ask(id, tokens)) => {
                for region in reachable {
                    let tokens = tokens.clone();
                    self.send_to_region(region, RegionMessage::IdleRequest { id, tokens }, step);
                }
            }
            None => {}
        }
    }
}
