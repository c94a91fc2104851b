//! The phase of a replica: how much of its partition's data it has, and so what it can answer.
//!
//! The phase is computed, and not stored, because its causes overlap. A replica may be told to leave in the middle of a copy, and be
//! wanted again before that has ended. The first phase that applies counts.

use sterna_consensus::Raft;

use crate::node::cluster::replica_id;
use crate::node::context::Context;
use crate::node::timing::FIRST_LEADER_TICKS;
use crate::{RegionId, Request, Time};

use super::Replica;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The layout does not want it on this node.
    Leaving,
    /// Nothing of its Raft group is on this disk. It waits until it can join the group, or found it.
    Empty,
    /// It gets the state from another member, or its region gets the data from other regions.
    Copying,
    /// It has a whole state, but may show older data than clients have seen, or a part of what belongs together.
    Replaying,
    Serving,
}

impl Replica {
    fn phase(&self, context: &Context) -> Phase {
        let is_copying = self.snapshot_fetch.is_some()
            || self.disk.is_clearing()
            || !self.is_complete_voter(context);
        let is_region_filling = self.readiness.is_new()
            || context.has_lost_data(self.partition, &self.applied.state)
            || self.leader_serves(context) == Some(false);
        let is_behind =
            self.is_replaying(context) || self.is_returning() || self.may_lack_copy(context);

        let leading_term = self.leading_raft().map(Raft::term);
        let may_be_revealing =
            self.applied.state.staging.is_revealing() || self.applied.may_miss_reveal(leading_term);

        if !context.config.layout.is_own(self.partition) {
            Phase::Leaving
        } else if self.is_uninitialized {
            Phase::Empty
        } else if is_copying || is_region_filling {
            Phase::Copying
        } else if is_behind || may_be_revealing {
            Phase::Replaying
        } else {
            Phase::Serving
        }
    }

    /// Whether this replica can answer an `eventual` read without its leader.
    pub(crate) fn can_answer(&self, request: &Request, context: &Context) -> bool {
        let session = &request.session;
        let has_seen_all = if context.config.layout.is_strong(self.partition.keyspace) {
            let mut strong = session
                .dependencies()
                .filter(|seen| seen.origin == RegionId::ALL);
            strong.all(|seen| seen.timestamp <= self.applied.state.closed_timestamp)
        } else {
            session.is_empty()
        };
        has_seen_all && self.phase(context) == Phase::Serving
    }

    /// Whether this replica has all data of its region, up to some entry of the log.
    pub(crate) fn is_complete(&self, context: &Context) -> bool {
        matches!(self.phase(context), Phase::Replaying | Phase::Serving)
    }

    /// Whether all nodes of the region are up and none has the partition, but some had it. Their old stores may still have its
    /// data, so only an operator can decide to begin without it.
    pub(crate) fn is_missing(&self, now: Time, context: &Context) -> bool {
        match self.phase(context) {
            Phase::Empty => self.is_group_lost(context),
            Phase::Copying => self.is_state_lost(now, context),
            Phase::Leaving | Phase::Replaying | Phase::Serving => false,
        }
    }

    /// A replica on a new disk becomes a voter when it has the log, and is complete when it has applied that, too. It stays complete
    /// while other members come and go.
    pub(super) fn is_complete_voter(&self, context: &Context) -> bool {
        let me = replica_id(context.config.layout.me, context.config.disk);
        let applied = self.applied.state.last_applied.index;

        self.raft.as_ref().is_some_and(|raft| {
            raft.membership().is_voter(me)
                && (self.past.was_complete_voter || applied >= raft.membership_index())
        })
    }
    /// Whether this replica may show older data than before its node started. Without a leader it cannot catch up, and old data is
    /// better than none.
    fn is_replaying(&self, context: &Context) -> bool {
        let last = self.raft.as_ref().map_or(0, |raft| raft.last().index);
        self.applied.state.last_applied.index < last.min(self.recovered)
            && (self.leader().is_some() || context.ticks < FIRST_LEADER_TICKS)
    }
    /// Whether this may be a child that is not sealed yet: the switch waits only for a majority. The seal brings the version vector.
    fn may_lack_copy(&self, context: &Context) -> bool {
        let first_ids = &context.config.layout.first_ids;
        self.applied.state.coverage.applied.is_empty()
            && first_ids.contains_key(&self.partition.keyspace)
    }
    /// Whether another node, which leads, has the data of its region. `None` if there is no such node.
    pub(super) fn leader_serves(&self, context: &Context) -> Option<bool> {
        let leader = context.neighbours.get(&self.leader()?)?;
        Some(!leader.hello.leaderless.contains(&self.partition))
    }
}
