//! Compaction of Raft logs.

use super::*;

const IDLE: u64 = 31 * SECOND;

fn log_bytes(cluster: &Cluster) -> Vec<u64> {
    let machines = cluster.machines.values();
    let rafts = machines.map(|machine| machine.node.replicas[&PARTITION].raft());
    rafts
        .map(|raft| raft.expect("a replica").log_bytes())
        .collect()
}

#[test]
fn the_log_of_an_idle_partition_is_removed_unless_it_is_small() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "small", "v");
    cluster.advance(IDLE);
    assert!(log_bytes(&cluster).iter().all(|bytes| *bytes > 0));
    cluster.must_put(A, "large", vec![0; 100_000]);
    assert!(log_bytes(&cluster).iter().all(|bytes| *bytes > 100_000));
    cluster.advance(IDLE);
    assert_eq!(log_bytes(&cluster), [0, 0, 0]);
    cluster.must_put(B, "small", "w");
    assert!(cluster.is_equal());
}

#[test]
fn a_node_that_was_away_still_gets_the_log() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let (disk, store) = cluster.stop(C);
    cluster.must_put(A, "large", vec![0; 100_000]);
    cluster.advance(2 * IDLE);
    cluster.start_on(C, disk, store);
    cluster.advance(SECOND);
    assert!(cluster.is_equal());
    assert_eq!(
        cluster.count(|report| matches!(report, Report::FetchingSnapshot(..))),
        0
    );
}

#[test]
fn logs_are_small_on_a_full_disk() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.fill(A);
    cluster.stop(C);
    for id in [A, B] {
        cluster.input(id, Input::Disk(DiskSpace::Low));
    }
    cluster.advance(SECOND);
    assert!(log_bytes(&cluster).iter().all(|bytes| *bytes < 2 << 20));
    cluster.advance(IDLE);
    assert_eq!(log_bytes(&cluster), [0, 0]);
}

#[test]
fn a_new_replica_applies_nothing_before_its_log_is_on_disk() {
    let mut cluster = Cluster::down(&[A, B, C]);
    cluster.start_all(&[A, B, C]);
    cluster.machine(C).is_hung = true;
    cluster.advance(4 * SECOND);
    cluster.must_put(A, "k", "v");
    cluster.advance(SECOND);
    assert_eq!(cluster.machine(C).applier.applied(PARTITION), 0);

    cluster.machine(C).is_hung = false;
    cluster.advance(SECOND);
    assert!(cluster.machine(C).applier.applied(PARTITION) > 0);
    assert!(cluster.is_equal());
}

#[test]
fn a_recovery_without_quorum_waits_for_earlier_syncs() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.recovers_without_quorum = true;
    cluster.restart(C);
    cluster.advance(SECOND);
    cluster.machine(C).is_hung = true;
    cluster.must_put(A, "k", "v");

    for id in [A, B] {
        cluster.stop(id);
        cluster.start_on(id, DiskId(100 + id.0), Memory::default());
    }
    cluster.advance(20 * SECOND);
    assert_eq!(cluster.count(|it| matches!(it, Report::Recovered(_))), 0);

    cluster.machine(C).is_hung = false;
    cluster.advance(20 * SECOND);
    assert_eq!(cluster.value(C, "k"), Some("v".into()));
}
