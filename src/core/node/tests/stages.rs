//! Where the time of a write goes. The tests hold up each stage for a time of its own.

use super::evaluations::{adds, reads, start};
use super::*;

impl Cluster {
    /// The stages that a node has counted since the last call: their writes and milliseconds.
    fn take_stages(&mut self, id: NodeId) -> Vec<(&'static str, u64, u64)> {
        let stages = std::mem::take(&mut self.machine(id).node.services.view.stages);
        let counted = stages.iter().filter(|(_, it)| it.count > 0);
        let row = |(stage, it): (Stage, &StageHistogram)| {
            (stage.name(), it.count, it.micros / MILLISECOND)
        };
        counted.map(row).collect()
    }

    /// The milliseconds of the one write that a node has counted, in the stages before its reply.
    fn take_write(&mut self, id: NodeId) -> Vec<u64> {
        let stages = self.take_stages(id);
        assert!(stages.iter().all(|(_, count, _)| *count == 1), "{stages:?}");
        stages.iter().map(|(.., millis)| *millis).collect()
    }

    /// Lets time pass in which nothing happens.
    fn pause(&mut self, millis: u64) {
        self.now += millis * MILLISECOND;
    }
}

#[test]
fn the_stages_of_a_forwarded_write_add_up_at_the_node_of_its_client() {
    let mut cluster = Cluster::down(&[A, B, C]);
    cluster.start_all(&[A, B, C]);
    cluster.advance(5 * SECOND);
    cluster.machine(A).is_hung = true;
    cluster.pause_writer(A);
    cluster.is_held = |message| matches!(message, Message::Consensus(_));
    let request = cluster.put(B, "k", "v");
    cluster.pause(1);
    cluster.deliver_messages();
    cluster.pause(2);
    let synced = std::mem::take(&mut cluster.machine(A).unsynced);
    cluster.input(A, Input::LogSynced(synced));
    cluster.pause(4);
    cluster.release();
    cluster.pause(8);
    cluster.apply(A);
    cluster.pause(16);
    cluster.deliver_messages();
    assert!(matches!(cluster.outcomes[&request], Outcome::Written(_)));
    assert_eq!(cluster.take_write(B), [0, 1 + 16, 0, 2, 4, 8]);
    assert_eq!(cluster.take_stages(A), []);
}

#[test]
fn a_command_round_waits_for_the_one_before_and_counts_if_it_writes() {
    let mut cluster = start(&[A], &[]);
    cluster.send_batch(A);
    cluster.pause(1);
    cluster.send_batch(A);
    cluster.pause(2);
    cluster.evaluate(A, reads(1));
    assert_eq!(cluster.take_stages(A), []);
    cluster.pause(4);
    cluster.machine(A).is_hung = true;
    cluster.evaluate(A, adds(1));
    cluster.pause(8);
    let synced = std::mem::take(&mut cluster.machine(A).unsynced);
    cluster.input(A, Input::LogSynced(synced));
    assert_eq!(cluster.take_write(A), [2, 0, 4, 8, 0, 0]);
}

#[test]
fn a_change_waits_for_a_cut_link_crosses_it_and_is_merged() {
    let mut cluster = Cluster::in_two_regions(&[A], &[D]);
    cluster.delay = 30 * MILLISECOND;
    cluster.advance(2 * SECOND);
    cluster.pause_writer(D);
    cluster.put(A, "a", "v");
    cluster.put(A, "b", "v");
    cluster.advance(80 * MILLISECOND);
    cluster.apply(D);
    assert_eq!(cluster.take_stages(A).last(), Some(&("sending", 2, 0)));
    let far = [("crossing", 2, 2 * 30), ("merging", 2, 2 * 50)];
    assert_eq!(cluster.take_stages(D), far);

    cluster.cut(A, &[D]);
    cluster.advance(5 * SECOND);
    for key in ["a", "b"] {
        cluster.put(A, key, "v");
        cluster.advance(SECOND);
    }
    cluster.take_stages(A);
    cluster.cuts.clear();
    // The leader sends when the other region has heard of it again, and asks for its changes.
    let (waited, sent) = (1..=300)
        .find_map(|step| {
            cluster.advance(10 * MILLISECOND);
            Some((step * 10, cluster.take_stages(A).pop()?))
        })
        .expect("the changes are sent");
    assert_eq!(sent, ("sending", 2, 2_000 + 1_000 + 2 * waited));
}
