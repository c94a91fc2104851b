//! Tells the replicas and the other nodes of the region when to close time (`services/closing.rs`).

use crate::node::Node;
use crate::node::protocol::{ClockReading, Message};
use crate::node::replica::Replica;
use crate::node::timing::TICK;
use crate::{Duration, KeyspaceId, Timestamp};

/// A keyspace closes the timestamps of other keyspaces this often.
const IDLE_EVERY: Duration = Duration::from_secs(1);
/// A node that leads more partitions of a keyspace closes its time less often, because each of them sends a message.
const WATERMARKS_PER_TICK: u32 = 128;

impl Node {
    /// Closes time, on all nodes of the region, in the keyspaces whose clients have new timestamps.
    pub(crate) fn close_used_keyspaces(&mut self, clocks: ClockReading) {
        let mut due = Vec::new();
        for (&keyspace, progress) in &mut self.services.closing.keyspaces {
            if progress.wanted > progress.closed && clocks.time >= progress.pauses_until {
                due.push((keyspace, std::mem::take(&mut progress.wanted)));
            }
        }

        for (keyspace, wanted) in due {
            self.services.see_timestamp(clocks, wanted);
            let timestamp = self.services.timestamp(clocks);
            for to in self.context.config.layout.neighbours() {
                let message = Message::CloseTime(keyspace, timestamp);
                self.services.send(to, message);
            }
            self.on_close_time(clocks, keyspace, timestamp);
        }
    }

    pub(crate) fn on_close_time(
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

        let mut led: u32 = 0;
        for (partition, replica) in &mut self.replicas {
            if partition.keyspace == keyspace
                && let Some(mut leading) = replica.leading()
            {
                leading.request_watermark();
                self.dirty.insert(*partition);
                led += 1;
            }
        }

        let pause = TICK * led.div_ceil(WATERMARKS_PER_TICK);
        progress.pauses_until = clocks.time.after(pause.clamp(TICK, IDLE_EVERY));
    }

    /// Closes time in all keyspaces, together with the statuses of idle partitions.
    pub(crate) fn close_other_keyspaces(&mut self, clocks: ClockReading) {
        let now = clocks.time;
        let closing = &mut self.services.closing;
        if now < closing.others_closed_at.next_multiple_of(IDLE_EVERY) {
            return;
        }
        closing.others_closed_at = now;

        if std::mem::take(&mut closing.are_others_due) {
            for mut leading in self.replicas.values_mut().filter_map(Replica::leading) {
                leading.request_watermark();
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
