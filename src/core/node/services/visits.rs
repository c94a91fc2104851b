//! Notes the timestamps in answers, so that the node [closes](super::closing) them.

use crate::model::time::micros;
use crate::node::services::StepContext;
use crate::{KeyspaceId, Observation, PartitionId, Timestamp, Wall};

impl StepContext<'_> {
    /// A partition shows more changes than before.
    pub(crate) fn on_partition_changed(&mut self, partition: PartitionId) {
        let now = self.timestamp();
        self.services.closing.changed_at.insert(partition, now);
    }

    /// Adds to an answer where and when it was read, and has its timestamps closed.
    pub(crate) fn add_visit(&mut self, partition: PartitionId, observation: &mut Observation) {
        if !self.layout().has_watermarks(partition.keyspace) {
            return;
        }

        let now = self.timestamp();
        let time = *self
            .services
            .closing
            .changed_at
            .entry(partition)
            .or_insert(now);
        observation.visit = Some((self.layout().region, time));
        self.close_soon(partition.keyspace, time);
    }

    /// A time before the creation of a keyspace, by any right clock. `None` if it is unknown, or still in the future.
    pub(crate) fn empty_until(&self, keyspace: KeyspaceId) -> Option<Timestamp> {
        let created_at = self.layout().created_at.get(&keyspace)?;
        let tolerance = 2 * micros(self.layout().limits.max_offset);
        let earliest = Wall(created_at.0.saturating_sub(tolerance));
        (earliest <= self.clocks.wall).then(|| Timestamp::at(earliest))
    }

    /// A session has got a timestamp of this region.
    pub(crate) fn close_soon(&mut self, keyspace: KeyspaceId, timestamp: Timestamp) {
        if self.layout().has_watermarks(keyspace) {
            let progress = self.services.closing.keyspaces.entry(keyspace).or_default();
            progress.wanted = progress.wanted.max(timestamp);
        }
    }
}
