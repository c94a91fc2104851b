//! Nodes that had the data of a partition and have lost it, and replicas that are being filled.

use super::*;

fn is_missing(report: &Report) -> bool {
    matches!(report, Report::Missing(_))
}

/// All stores of a region were set aside at once, perhaps by mistake. Their data must not be replaced by an empty group.
#[test]
fn a_region_that_has_lost_all_stores_does_not_begin_empty() {
    let mut cluster = Cluster::down(&[A, B, C]);
    cluster.lost = BTreeSet::from([PARTITION]);
    cluster.start_all(&[A, B, C]);
    cluster.advance(30 * SECOND);
    assert_eq!(cluster.leader(), None);
    assert_eq!(cluster.count(is_missing), 3);
    // The operator decides to begin without the data.
    cluster.lost.clear();
    for id in [A, B, C] {
        cluster.stop(id);
    }
    cluster.start_all(&[A, B, C]);
    cluster.advance(4 * SECOND);
    cluster.must_put(A, "k", "v");
}

/// Two nodes have new disks. The third one had the data, so the group existed.
#[test]
fn a_single_node_that_has_lost_its_data_is_enough_to_wait() {
    let mut cluster = Cluster::down(&[A, B, C]);
    cluster.start(A);
    cluster.start(B);
    cluster.lost = BTreeSet::from([PARTITION]);
    cluster.start(C);
    cluster.advance(30 * SECOND);
    assert_eq!(cluster.leader(), None);
    assert!(cluster.count(is_missing) > 0);
}

#[test]
fn a_node_that_has_lost_its_data_gets_it_from_the_others() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    cluster.stop(C);
    cluster.lost = BTreeSet::from([PARTITION]);
    cluster.start_on(C, DiskId(100), Memory::default());
    cluster.advance(20 * SECOND);
    assert_eq!(cluster.count(is_missing), 0);
    assert!(cluster.is_equal());
}

/// A new replica has the whole log long before it has applied it.
#[test]
fn a_replica_that_is_being_filled_answers_no_reads() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    cluster.stop(C);
    cluster.start_on(C, DiskId(100), Memory::default());
    cluster.pause_writer(C);
    cluster.consistency = Some(Consistency::Eventual);
    for _ in 0..40 {
        cluster.advance(100 * MILLISECOND);
        assert_eq!(cluster.value(C, "k"), Some(Bytes::from("v")));
    }
    let raft = cluster.machine(C).node.replicas[&PARTITION].raft();
    let members = raft.expect("a replica").membership().clone();
    assert!(members.is_voter(replica_id(C, DiskId(100))));
}
