//! Compacted log entries that are kept for a member which is away.

use super::*;
use crate::ArchiveOp;

const MB: u64 = 1_000_000;

fn copies(cluster: &Cluster) -> usize {
    cluster.count(|report| matches!(report, Report::FetchingSnapshot(..)))
}

fn stored_bytes(cluster: &Cluster, id: NodeId) -> u64 {
    let segments = cluster.machines[&id].store.segments();
    segments.iter().map(|it| it.bytes).sum()
}

/// Three nodes, and the disk of the third, which has missed 20 MB.
fn with_absent_node() -> (Cluster, (DiskId, Memory)) {
    let mut cluster = Cluster::new(&[A, B, C]);
    let absent = cluster.stop(C);
    cluster.fill(A);
    assert!(stored_bytes(&cluster, A) > 5 * MB);
    (cluster, absent)
}

fn come_back(cluster: &mut Cluster, (disk, store): (DiskId, Memory)) {
    cluster.start_on(C, disk, store);
    cluster.advance(2 * SECOND);
    assert!(cluster.is_equal());
}

#[test]
fn a_node_gets_what_it_has_missed_from_any_leader_also_after_restarts() {
    let (mut cluster, absent) = with_absent_node();
    cluster.restart(A);
    cluster.restart(B);
    cluster.stall_store(A);
    cluster.advance(40 * SECOND);
    cluster.stall_store(A);
    cluster.advance(SECOND);
    assert_eq!(cluster.leader(), Some(B));

    come_back(&mut cluster, absent);
    assert_eq!(copies(&cluster), 0);
    assert_eq!([A, B, C].map(|id| stored_bytes(&cluster, id)), [0; 3]);
}

#[test]
fn a_removed_replica_keeps_nothing_for_the_members_that_it_knew() {
    let (mut cluster, _absent) = with_absent_node();
    cluster.place(US, &[A, C, D]);
    cluster.announce();
    cluster.start(D);
    cluster.advance(10 * SECOND);

    assert!(cluster.machines[&B].node.replicas[&PARTITION].is_removed());
    assert_eq!(stored_bytes(&cluster, B), 0);
    assert!(stored_bytes(&cluster, A) > 0);
}

#[test]
fn a_purge_deletes_the_archive_of_a_node_only_if_it_goes_on_without_that_node() {
    let (mut cluster, absent) = with_absent_node();
    let mut kept_without = |missing| {
        for id in [A, B] {
            let node = &mut cluster.machine(id).node;
            node.abandon_archives_for(&[missing].into());
        }
        cluster.advance(SECOND);
        [A, B].map(|id| stored_bytes(&cluster, id) > 0)
    };
    assert_eq!(kept_without(D), [true; 2]);
    assert_eq!(kept_without(C), [false; 2]);

    come_back(&mut cluster, absent);
    assert_eq!(copies(&cluster), 1);
}

/// A new member would get the archived entries, and so the deleted data.
#[test]
fn a_replica_is_not_purged_while_it_has_earlier_entries_in_its_archive() {
    let (mut cluster, _absent) = with_absent_node();
    let raft = cluster.machine(A).node.replicas[&PARTITION].raft().unwrap();
    let index = raft.log_start().index;
    let is_purged = |cluster: &mut Cluster| {
        cluster.purge_logs(A, &[(PARTITION, index)]);
        cluster.advance(SECOND);
        cluster.purge_logs(A, &[(PARTITION, index)]).behind == 0
    };
    assert!(!is_purged(&mut cluster));

    // The deletions have not reached the disk, as the next start would find.
    let store = &cluster.machine(A).store;
    let segments = store.segments().into_iter();
    let segments =
        Vec::from_iter(segments.map(|id| ArchiveOp::Add(id, store.segment(id).unwrap())));
    cluster.machine(A).node.abandon_archives_for(&[C].into());
    cluster.advance(SECOND);
    for segment in segments {
        cluster.machine(A).store.change_archive(segment);
    }

    assert!(is_purged(&mut cluster));
    assert_eq!(stored_bytes(&cluster, A), 0);
}

#[test]
fn a_replica_with_data_holds_up_a_purge_that_has_left_its_partition_out() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");

    assert_eq!(cluster.purge_logs(A, &[]).behind, 1);
}

#[test]
fn nothing_is_archived_while_all_members_follow() {
    let mut cluster = Cluster::new(&[A, B, C]);
    for _ in 0..20 {
        cluster.put(A, "k", vec![0; 1_000_000]);
        cluster.deliver_messages();
        assert_eq!([A, B, C].map(|id| stored_bytes(&cluster, id)), [0; 3]);
        cluster.advance(100 * MILLISECOND);
    }
}

#[test]
fn an_archive_goes_when_a_copy_is_cheaper() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let absent = cluster.stop(C);
    for _ in 0..40 {
        cluster.must_put(A, "k", vec![0; 1_000_000]);
    }

    cluster.advance(30 * SECOND);
    assert_eq!([A, B].map(|id| stored_bytes(&cluster, id)), [0; 2]);

    come_back(&mut cluster, absent);
    assert_eq!(copies(&cluster), 1);
}

#[test]
fn an_archive_lasts_exactly_as_far_as_its_budget() {
    for (lacking, wanted_copies) in [(0, 0), (1, 1)] {
        let (mut cluster, absent) = with_absent_node();
        let budget = stored_bytes(&cluster, A) - lacking;
        cluster.limit_archives(budget);
        cluster.advance(200 * MILLISECOND);
        assert!(stored_bytes(&cluster, A) <= budget);

        come_back(&mut cluster, absent);
        assert_eq!(copies(&cluster), wanted_copies);
    }
}

#[test]
fn a_missing_segment_costs_a_copy() {
    for is_restarted in [false, true] {
        let (mut cluster, absent) = with_absent_node();
        for id in [A, B] {
            let store = &mut cluster.machine(id).store;
            store.change_archive(ArchiveOp::Delete(store.segments()[1]));
            if is_restarted {
                cluster.restart(id);
            }
        }

        come_back(&mut cluster, absent);
        assert_eq!(copies(&cluster), 1);
        assert_eq!(stored_bytes(&cluster, A), 0);
    }
}

/// A rolling restart waits for readiness before it stops the next node.
#[test]
fn a_node_is_ready_only_when_it_has_applied_what_it_has_missed() {
    let (mut cluster, (disk, store)) = with_absent_node();
    cluster.start_on(C, disk, store);
    cluster.pause_writer(C);

    for (seconds, is_stuck) in [(5, false), (30, true)] {
        cluster.advance(seconds * SECOND);
        let view = cluster.view_of(C);
        let shown = view.catching_up[&PARTITION];
        assert!(!view.is_available());
        assert!(shown.entries_behind >= 20, "{shown:?}");
        assert_eq!(
            (shown.stage, shown.is_stuck),
            (CatchUpStage::Replaying, is_stuck)
        );
    }

    cluster.apply(C);
    cluster.advance(SECOND);
    let view = cluster.view_of(C);
    assert!(view.is_available() && view.catching_up.is_empty());
}
