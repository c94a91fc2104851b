//! Connects the streams of a partition to the [links](crate::node::link) of its node.

use crate::node::cluster::METADATA;
use crate::node::replica::leader::{Leader, Leading};
use crate::node::replica::queries::QueryPurpose;
use crate::node::services::StepContext;
use crate::node::store::Query;
use crate::replicate::{Replicator, StreamMessage};
use crate::{NodeId, PartitionId, RegionId, Time};

/// While the leader of a region is not known, its replicas forward a stream in turns of this many seconds. One of them may be cut off.
const FORWARDER_SECONDS: u64 = 5;

impl Leading<'_> {
    /// Sends the statuses that should not wait for a tick, and tells the links for which regions there is something to read.
    pub(crate) fn offer_to_links(&mut self, step: &mut StepContext<'_>) {
        // A rejection makes a status due, and replicating proposes the command again. So only a tick may try that.
        let replicator = self.leader.replicator();
        if !self.leader.has_rejected && replicator.is_some_and(Replicator::has_status_due) {
            self.replicate(step);
        }
        if self.is_resting(step.clocks.time) {
            return;
        }

        let Some(replicator) = &self.leader.replicator else {
            return;
        };
        let may_wait =
            step.services.beat.holds_back_sending() && !self.leader.is_in_a_hurry(self.partition);

        for &region in replicator.regions() {
            let demand = replicator.demand(step.clocks.time, region, &self.applied.state);
            let Some(bytes) = demand else { continue };
            let Some(to) = self.stream_target(region, step) else {
                continue;
            };

            // A full batch gains nothing by waiting.
            let is_full = replicator.has_backlog_for(region)
                || bytes >= step.services.links.batch_bytes(region, to);
            if may_wait && !is_full {
                step.services.beat.send_later(self.partition, step.clocks);
            } else {
                step.services.links.offer(region, to, self.partition);
            }
        }
    }

    /// Reads the next batch for a region. Returns the number of the query, and about how many bytes wait.
    pub(crate) fn pull(
        &mut self,
        region: RegionId,
        bytes_max: usize,
        step: &mut StepContext<'_>,
    ) -> Option<(u64, usize)> {
        let replicator = self.leader.replicator.as_mut()?;
        let state = &self.applied.state;
        let waiting = replicator.demand(step.clocks.time, region, state)?;
        let query = replicator.pull(step.clocks.time, region, bytes_max, state)?;

        let number = self
            .queries
            .send(QueryPurpose::Stream(region), Query::Stream(query), step);
        Some((number, waiting))
    }

    /// What was under way to this node on an earlier connection is lost.
    pub(crate) fn on_new_connection(&mut self, node: NodeId) {
        let mut leaders = self.leader.region_leaders.iter();
        if let Some((region, _)) = leaders.find(|(_, leader)| **leader == node)
            && let Some(replicator) = &mut self.leader.replicator
        {
            replicator.on_new_path(*region);
            self.request_watermark();
        }
    }

    pub(crate) fn on_undecodable(&mut self, from: RegionId, now: Time) {
        if let Some(replicator) = &mut self.leader.replicator {
            replicator.on_undecodable(now, from);
        }
    }

    pub(super) fn push_to_link(
        &self,
        region: RegionId,
        message: StreamMessage,
        step: &mut StepContext<'_>,
    ) {
        if let Some(to) = self.stream_target(region, step) {
            step.services
                .links
                .push(region, to, self.partition, message);
        }
    }

    /// The leader in a region, or else a replica that can forward to it.
    fn stream_target(&self, region: RegionId, step: &StepContext<'_>) -> Option<NodeId> {
        if let Some(leader) = self.leader.region_leaders.get(&region) {
            return Some(*leader);
        }

        // The stream goes back when the leader becomes known, which usually takes a round trip.
        let replicator = self.leader.replicator()?;
        if !replicator.is_steadily_reachable(step.clocks.time, region) {
            return None;
        }

        let mut replicas = step.layout().replicas(self.partition, region).to_vec();
        replicas.retain(|node| step.context.connected.contains(node));
        let turn = usize::try_from(step.clocks.time.0 / 1_000_000 / FORWARDER_SECONDS).ok()?;
        replicas.get(turn.checked_rem(replicas.len())?).copied()
    }
}

impl Leader {
    /// Whether somebody waits until the changes of this partition are exchanged, here or in another region.
    pub(crate) fn is_in_a_hurry(&self, partition: PartitionId) -> bool {
        partition.keyspace == METADATA
            || !self.region_waits.is_empty()
            || self.replicator().is_some_and(Replicator::is_waited_for)
    }

    /// Whether the batch in this message of a stream is still worth sending.
    pub(crate) fn is_awaited(&self, region: RegionId, number: u64) -> bool {
        // A forwarded stream may go back with each new forwarder. If that ended its batches, a large one would never arrive.
        let is_forwarded = !self.region_leaders.contains_key(&region);
        self.replicator()
            .is_some_and(|it| is_forwarded || it.is_awaited(region, number))
    }
}
