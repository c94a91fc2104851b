//! Replicas that have lost their state, and have kept their log and their vote.

use super::*;
use crate::{Read as _, Store as _};

fn is_snapshot(message: &Message) -> bool {
    matches!(message, Message::Snapshot { .. })
}

fn is_missing(report: &Report) -> bool {
    matches!(report, Report::Missing(partitions) if !partitions.is_empty())
}

impl Cluster {
    /// Three nodes whose logs no longer begin with the first entry.
    fn with_compacted_logs() -> Self {
        let mut cluster = Self::new(&[A, B, C]);
        cluster.must_put(A, "old", "v");
        cluster.fill(A);
        cluster.advance(SECOND);
        cluster
    }

    /// Stops a node, and returns its disk without the database.
    fn damage(&mut self, id: NodeId) -> (DiskId, Memory) {
        let (disk, mut store) = self.stop(id);
        store.clear_values();
        (disk, store)
    }

    fn restart_damaged(&mut self, id: NodeId) {
        let (disk, store) = self.damage(id);
        self.start_on(id, disk, store);
    }

    fn replica(&self, id: NodeId) -> &Replica {
        &self.machines[&id].node.replicas[&PARTITION]
    }
}

#[test]
fn the_only_log_with_an_acknowledged_write_reaches_a_replica_with_a_state() {
    let mut cluster = Cluster::with_compacted_logs();
    let (disk, store) = cluster.stop(B);
    cluster.must_put(A, "last", "v");

    cluster.stop(C);
    cluster.restart_damaged(A);
    cluster.start_on(B, disk, store);
    cluster.start_on(C, DiskId(33), Memory::default());

    // The region serves before any copy has ended.
    cluster.is_held = is_snapshot;
    cluster.advance(3 * SECOND);
    assert!(cluster.replica(A).lacks_state());
    assert_eq!(cluster.leader(), Some(B));
    assert_eq!(cluster.value(A, "last"), Some("v".into()));
    cluster.must_put(A, "new", "v");

    cluster.release();
    cluster.advance(10 * SECOND);
    assert!(cluster.is_equal());
    assert_eq!(cluster.leader(), Some(A));
    assert_eq!(cluster.value(A, "old"), Some("v".into()));
}

#[test]
fn a_replica_that_restarts_with_half_a_state_copies_it_again() {
    let mut cluster = Cluster::with_compacted_logs();
    cluster.is_held = is_snapshot;
    cluster.restart_damaged(C);
    cluster.advance(SECOND);

    let (from, to, first_chunk) = cluster.held.pop_front().expect("a chunk");
    cluster.input(to, Input::Message(from, first_chunk));
    cluster.restart(C);
    assert!(cluster.replica(C).lacks_state());

    cluster.release();
    cluster.advance(5 * SECOND);
    assert!(cluster.is_equal());
}

#[test]
fn a_long_copy_limits_the_log_and_ends_beyond_it() {
    let mut cluster = Cluster::with_compacted_logs();
    cluster.is_held = |it| matches!(it, Message::FetchSnapshot { .. });
    cluster.restart_damaged(C);
    cluster.advance(SECOND);

    (0..3).for_each(|_| cluster.fill(A));
    let log_bytes = |cluster: &Cluster| cluster.replica(C).raft().unwrap().log_bytes();
    let full = log_bytes(&cluster);
    (0..2).for_each(|_| cluster.fill(A));
    assert_eq!(log_bytes(&cluster), full);

    cluster.release();
    cluster.advance(5 * SECOND);
    assert!(cluster.is_equal());
}

#[test]
fn the_state_is_not_complete_before_the_log_reaches_it() {
    let mut cluster = Cluster::with_compacted_logs();
    let (disk, store) = cluster.damage(C);
    cluster.must_put(A, "later", "v");

    cluster.start_on(C, disk, store);
    cluster.machine(C).is_hung = true;
    cluster.advance(3 * SECOND);
    assert_eq!(cluster.replica(C).applied().state.last_applied.index, 0);

    cluster.machine(C).is_hung = false;
    cluster.advance(SECOND);
    assert!(cluster.is_equal());
}

#[test]
fn two_damaged_replicas_copy_from_the_third() {
    let mut cluster = Cluster::with_compacted_logs();
    cluster.restart_damaged(A);
    cluster.restart_damaged(B);

    cluster.advance(15 * SECOND);
    assert!(cluster.is_equal());
    assert_eq!(cluster.value(B, "old"), Some("v".into()));
    assert_eq!(cluster.count(is_missing), 0);
}

#[test]
fn a_partition_without_any_state_waits_and_says_so() {
    let mut cluster = Cluster::with_compacted_logs();
    for id in [A, B, C] {
        cluster.restart_damaged(id);
    }

    let read = cluster.request(A, get("old"));
    cluster.advance(15 * SECOND);
    assert_eq!(cluster.outcome(read), None);
    assert_eq!(cluster.count(is_missing), 3);
    for id in [A, B, C] {
        assert!(cluster.view_of(id).out_of_service.contains(&PARTITION));
    }
}

#[test]
fn the_report_of_a_missing_state_ends_when_an_old_store_is_moved_back() {
    let mut cluster = Cluster::with_compacted_logs();
    let (disk, old_store) = cluster.stop(C);
    cluster.start_on(C, disk, old_store.clone());
    for id in [A, B, C] {
        cluster.restart_damaged(id);
    }
    cluster.advance(15 * SECOND);
    assert_eq!(cluster.count(is_missing), 3);

    let (disk, mut store) = cluster.stop(C);
    store.restore_values(old_store);
    cluster.start_on(C, disk, store);
    cluster.advance(10 * SECOND);
    assert_eq!(cluster.value(A, "old"), Some("v".into()));
    assert_eq!(cluster.count(|it| *it == Report::Missing(Vec::new())), 2);
}

#[test]
fn an_operator_can_begin_empty_only_if_no_member_has_a_state() {
    let mut cluster = Cluster::with_compacted_logs();
    cluster.starts_empty = true;
    cluster.restart_damaged(A);
    cluster.restart_damaged(B);

    let away = cluster.stop(C);
    cluster.advance(15 * SECOND);
    cluster.start_on(C, away.0, away.1);
    cluster.advance(10 * SECOND);
    assert_eq!(cluster.value(A, "old"), Some("v".into()));

    cluster.starts_empty = false;
    for id in [A, B, C] {
        cluster.restart_damaged(id);
    }
    cluster.starts_empty = true;
    for id in [A, B, C] {
        cluster.advance(10 * SECOND);
        assert_eq!(cluster.leader(), None);
        cluster.restart(id);
    }

    cluster.advance(10 * SECOND);
    assert_eq!(cluster.value(A, "old"), None);
    assert_eq!(cluster.count(|it| *it == Report::Emptied(PARTITION)), 3);
    cluster.must_put(B, "new", "v");
}

#[test]
fn a_state_that_is_too_old_for_its_log_stays_until_a_better_one_is_offered() {
    let mut cluster = Cluster::with_compacted_logs();
    let old = cluster.machines[&C].store.clone();
    (0..2).for_each(|_| cluster.fill(A));

    let (disk, mut store) = cluster.damage(C);
    for space in crate::ColumnFamily::ALL {
        let mut copy = |name: &[u8], value: &Bytes| {
            store.set(space, name.to_vec(), Some(value.clone()));
            std::ops::ControlFlow::Continue(())
        };
        old.range(space, &crate::Span::prefix(&[]), &mut copy)
            .unwrap();
    }

    cluster.start_on(C, disk, store);
    cluster.cut(C, &[A, B]);
    cluster.advance(10 * SECOND);
    let stored = crate::state::State::load(PARTITION, &cluster.machines[&C].store);
    assert!(stored.unwrap().last_applied.index > 0);

    cluster.connect(C, A);
    cluster.connect(C, B);
    cluster.advance(5 * SECOND);
    assert!(cluster.is_equal());
}

#[test]
fn a_leader_without_a_state_prefers_a_successor_that_may_lead() {
    let mut cluster = Cluster::with_compacted_logs();
    cluster.is_held = is_snapshot;
    cluster.restart_damaged(A);
    cluster.advance(2 * SECOND);

    for (full, other) in [(B, C), (C, B)] {
        cluster.input(other, Input::Disk(DiskSpace::Enough));
        cluster.input(full, Input::Disk(DiskSpace::Low));
        cluster.advance(SECOND);

        // A transfer may choose the replica without a state.
        let term = cluster.replica(A).raft().unwrap().term();
        let body = Body::TimeoutNow;
        let messages = vec![(PARTITION, sterna_consensus::Message { term, body })];
        let clock = Timestamp::ZERO;
        let handover = Message::Consensus(ConsensusMessages { clock, messages });
        cluster.input(A, Input::Message(full, handover));

        cluster.advance(2 * SECOND);
        assert_eq!(cluster.leader(), Some(other));
    }
}

#[test]
fn a_replica_that_is_far_behind_keeps_its_state_while_the_leader_has_none() {
    let mut cluster = Cluster::with_compacted_logs();
    let late = cluster.stop(B);
    cluster.overflow_logs(A);

    let away = cluster.stop(C);
    cluster.restart_damaged(A);
    cluster.start_on(B, late.0, late.1);
    cluster.advance(5 * SECOND);
    assert!(cluster.replica(B).applied().state.last_applied.index > 0);

    cluster.start_on(C, away.0, away.1);
    cluster.advance(10 * SECOND);
    assert!(cluster.is_equal());
    assert_eq!(cluster.value(B, "old"), Some("v".into()));
}
