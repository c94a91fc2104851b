//! Decides when the partitions of a node *close time*, that is, make a new [`Watermark`](crate::Watermark).
//!
//! A session's timestamps count for all partitions, also for idle ones. So once an answer has given a client a new timestamp, all
//! partitions of the region close it: those of the same keyspace at once, the others within a second. Otherwise nothing happens.

use std::collections::BTreeMap;

use crate::node::event::{ClockReading, Output};
use crate::node::layout::{Layout, METADATA};
use crate::node::message::Message;
use crate::node::services::StepContext;
use crate::node::{Node, TICK};
use crate::{Duration, Feature, KeyspaceId, Observation, PartitionId, Time, Timestamp};

/// A keyspace closes the timestamps of other keyspaces this often.
const IDLE_EVERY: Duration = Duration::from_secs(1);

/// Which timestamps the clients of a node have got, and which are closed.
#[derive(Debug, Default)]
pub(super) struct Closing {
    keyspaces: BTreeMap<KeyspaceId, Progress>,
    /// Whether any keyspace has closed time since all last did.
    are_others_due: bool,
    others_closed_at: Time,
    /// For each partition: a time by which this node had all the changes that it shows.
    changed_at: BTreeMap<PartitionId, Timestamp>,
}

#[derive(Debug, Default)]
struct Progress {
    wanted: Timestamp,
    closed: Timestamp,
    closed_at: Time,
}

impl Closing {
    pub(super) fn follow_layout(&mut self, layout: &Layout) {
        self.keyspaces
            .retain(|id, _| layout.keyspaces.contains_key(id));
        self.changed_at.retain(|id, _| layout.is_own(*id));
    }
}

impl Layout {
    /// Whether sessions rely on watermarks for what they see in a keyspace.
    pub(super) fn has_watermarks(&self, keyspace: KeyspaceId) -> bool {
        Feature::Watermarks.is_in(self.cluster_version)
            && keyspace != METADATA
            && self.nodes.values().any(|region| *region != self.region)
            && !self.is_strong(keyspace)
    }
}

impl StepContext<'_> {
    /// A partition shows more changes than before.
    pub(super) fn on_partition_changed(&mut self, partition: PartitionId) {
        let now = self.timestamp();
        self.services.closing.changed_at.insert(partition, now);
    }

    /// Adds to an answer where and when it was read, and has its timestamps closed.
    pub(super) fn add_visit(&mut self, partition: PartitionId, observation: &mut Observation) {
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

    /// A session has got a timestamp of this region.
    pub(super) fn close_soon(&mut self, keyspace: KeyspaceId, timestamp: Timestamp) {
        if self.layout().has_watermarks(keyspace) {
            let progress = self.services.closing.keyspaces.entry(keyspace).or_default();
            progress.wanted = progress.wanted.max(timestamp);
        }
    }
}

impl Node {
    /// Closes time, on all nodes of the region, in the keyspaces whose clients have new timestamps.
    pub(super) fn close_used_keyspaces(&mut self, clocks: ClockReading) {
        let mut due = Vec::new();
        for (&keyspace, progress) in &mut self.services.closing.keyspaces {
            if progress.wanted > progress.closed && clocks.time.since(progress.closed_at) >= TICK {
                due.push((keyspace, std::mem::take(&mut progress.wanted)));
            }
        }

        for (keyspace, wanted) in due {
            self.services.see_timestamp(clocks, wanted);
            let timestamp = self.services.timestamp(clocks);
            for to in self.context.config.layout.neighbours() {
                let message = Message::CloseTime(keyspace, timestamp);
                self.services.outputs.push(Output::Send(to, message));
            }
            self.on_close_time(clocks, keyspace, timestamp);
        }
    }

    pub(super) fn on_close_time(
        &mut self,
        clocks: ClockReading,
        keyspace: KeyspaceId,
        timestamp: Timestamp,
    ) {
        self.services.see_timestamp(clocks, timestamp);

        let closing = &mut self.services.closing;
        closing.are_others_due = true;
        let progress = closing.keyspaces.entry(keyspace).or_default();
        progress.closed = timestamp;
        progress.closed_at = clocks.time;

        for (partition, replica) in &mut self.replicas {
            if partition.keyspace == keyspace && replica.is_leader() {
                replica.request_watermark();
                self.dirty.insert(*partition);
            }
        }
    }

    /// Closes time in all keyspaces, together with the statuses of idle partitions.
    pub(super) fn close_other_keyspaces(&mut self, clocks: ClockReading) {
        let now = clocks.time;
        let closing = &mut self.services.closing;
        if now < closing.others_closed_at.next_multiple_of(IDLE_EVERY) {
            return;
        }
        closing.others_closed_at = now;

        if std::mem::take(&mut closing.are_others_due) {
            for replica in self.replicas.values_mut() {
                replica.request_watermark();
            }
        }

        // After a clock was set back, new timestamps are below the closed ones.
        let timestamp = self.services.timestamp(clocks);
        self.services
            .closing
            .keyspaces
            .retain(|_, it| it.closed <= timestamp);
    }
}
