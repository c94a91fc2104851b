//! Proposes the [merges](crate::node::services) whose turn it is, and whose partitions can take them.

use std::collections::BTreeSet;

use crate::node::Node;
use crate::node::protocol::ClockReading;
use crate::node::replica::Replica;
use crate::node::services::Proposal;

impl Node {
    /// Returns whether a merge waits for the [beat](crate::node::services::Beat).
    pub(crate) fn propose_merges(&mut self, clocks: ClockReading) -> bool {
        let now = clocks.time;
        let merges = &mut self.services.merges;
        merges.forget_applied(now, |partition, index| {
            let replica = self.replicas.get(&partition);
            replica
                .is_some_and(|it| it.is_leader() && it.applied().state.last_applied.index < index)
        });
        let window = self.context.config.regions.merge_window;
        let admission = &mut self.services.admission;
        let room = &self.services.room;

        // Clients wait for each step of a reveal. On a slow disk, further batches would make these steps take several times as long.
        let mut revealing = BTreeSet::new();
        if self.context.disk_meter.delay.is_slow() {
            let replicas = self.replicas.values();
            let replicas = replicas.filter(|it| it.is_in_fresh_reveal(now));
            revealing.extend(replicas.map(|it| it.partition().keyspace));
        }

        let has_backlog = merges.waiting_bytes() >= window;
        if has_backlog || !self.services.beat.holds_back_merges() {
            merges.make_due();
        }
        let mut is_held_back = false;

        merges.propose(now, window, |waiting| {
            let (partition, merge) = (waiting.partition, &waiting.merge);
            if !waiting.is_due {
                let leader = self.replicas.get(&partition).and_then(Replica::as_leader);
                if leader.is_some_and(|it| !it.is_in_a_hurry(partition)) {
                    is_held_back = true;
                    return Proposal::Later;
                }
            }

            let has_room = admission.admits_backlog(partition.keyspace)
                && !revealing.contains(&partition.keyspace);
            if !merge.is_step() && !has_room {
                return Proposal::Later;
            }
            self.dirty.insert(partition);

            let has_turn = |it: &Replica| {
                let leader = it.as_leader();
                it.partition().keyspace == partition.keyspace
                    && leader.is_some_and(|leader| leader.has_turn_to_reveal(&it.applied().state))
            };
            let is_turn_taken = merge.is_step() && self.replicas.values().any(has_turn);

            let Some(replica) = self.replicas.get_mut(&partition) else {
                return Proposal::Rejected;
            };
            if is_turn_taken && !has_turn(replica) {
                return Proposal::Later;
            }

            // The filling of a region is a copy, too. Its sender pauses when enough merges wait here.
            let is_paused =
                merge.brings_records() && replica.is_filling_paused(&self.context, room);

            let Some(mut leading) = replica.leading() else {
                return Proposal::Rejected;
            };
            if is_paused || leading.awaits_numbering_for(merge) || leading.must_wait(merge) {
                return Proposal::Later;
            }

            let index = leading.propose(merge);
            admission.on_backlog_proposed(partition, replica.load(&self.context));

            let layout = &self.context.config.layout;
            let colocation = &mut self.services.colocation;
            colocation.on_merged(partition, merge.merged_changes(), layout);
            index.map_or(Proposal::Rejected, Proposal::At)
        });

        if is_held_back {
            self.services.beat.schedule(clocks);
        }
        is_held_back
    }
}
