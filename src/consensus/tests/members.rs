//! Snapshots and membership changes.

use super::*;
use crate::{LogStart, ProgressState, Refused};

/// Adds a learner after the leader has compacted its log.
fn with_late_learner() -> Cluster {
    let mut cluster = Cluster::new(&[A, B, C], &[D]);
    cluster.propose(A);
    cluster.settle();
    let applied = cluster.committed(A);
    cluster.replica(A).compact(applied);
    cluster
        .replica(A)
        .change_membership(voters(&[A, B, C]), voters(&[D]))
        .expect("a change");
    cluster.settle();
    cluster
}

#[test]
fn a_replica_that_is_too_late_asks_for_a_snapshot() {
    let mut cluster = with_late_learner();
    let is_waiting = cluster
        .replica(A)
        .followers()
        .any(|(id, progress)| id == D && progress.state == ProgressState::Snapshot);
    assert!(is_waiting);
    cluster.replica(A).tick();
    cluster.replica(A).tick();
    cluster.take(A);
    cluster.deliver();
    assert_eq!(cluster.replica(D).take_ready().snapshot_from, Some(A));
    let applied = cluster.committed(A);
    let snapshot = cluster
        .replica(A)
        .snapshot_at(applied)
        .expect("an applied entry");
    let term = cluster.replica(A).term();
    assert!(cluster.replica(D).install_snapshot(snapshot, term));
    let position = cluster.propose(A);
    cluster.tick(4);
    assert_eq!(cluster.committed(D), position.index);
}

/// The leader dies before the snapshot is on disk.
#[test]
fn an_election_while_a_snapshot_is_written() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster.deaf.insert(C);
    for _ in 0..5 {
        cluster.propose(A);
    }
    cluster.settle();
    let applied = cluster.committed(A);
    let snapshot = cluster
        .replica(A)
        .snapshot_at(applied)
        .expect("an applied entry");
    cluster.deaf.clear();
    let term = cluster.replica(A).term();
    assert!(cluster.replica(C).install_snapshot(snapshot.clone(), term));
    cluster.hung.insert(C);
    cluster.replicas.remove(&A);
    cluster.tick(30);
    cluster.hung.clear();
    cluster.tick(30);
    let leader = cluster.leader().expect("a leader");
    let position = cluster.propose(leader);
    cluster.settle();
    assert_eq!(cluster.committed(leader), position.index);
    assert!(
        !cluster.replica(C).install_snapshot(snapshot, term),
        "it is old now"
    );
}

/// A leader that installed a snapshot would lose entries that its followers need.
#[test]
fn a_leader_installs_no_snapshot() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster.deaf.extend([B, C]);
    cluster.propose(A);
    cluster.settle();
    let leader = cluster.replica(A);
    let snapshot = LogStart {
        position: leader.last(),
        membership: leader.membership().clone(),
    };
    let term = leader.term();
    assert!(!leader.install_snapshot(snapshot, term));
}

/// The group continues without its removed leader at once. It does not wait for a timeout.
#[test]
fn a_removed_leader_hands_over() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster
        .replica(A)
        .change_membership(voters(&[B, C]), BTreeSet::new())
        .expect("a change");
    cluster.settle();
    assert!(matches!(cluster.leader(), Some(B | C)));
    cluster.tick(100);
    assert!(!cluster.replica(A).is_leader());
    assert_eq!(cluster.replica(B).membership(), &Membership::of([B, C]));
}

/// A removed replica that does not know of its removal keeps asking for votes.
#[test]
fn a_removed_replica_does_not_disturb() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster.deaf.insert(C);
    cluster
        .replica(A)
        .change_membership(voters(&[A, B]), BTreeSet::new())
        .expect("a change");
    assert!(!cluster.replica(A).is_removed(C), "not committed yet");
    cluster.settle();
    assert!(cluster.replica(A).is_removed(C));
    cluster.deaf.clear();
    let term = cluster.replica(A).term();
    cluster.tick(100);
    assert_eq!(
        (cluster.leader(), cluster.replica(A).term()),
        (Some(A), term)
    );
}

/// The leader A replaces itself with B and C. It loses its leadership before the last step is committed. Nobody else has the
/// whole log, so A has to lead once more.
#[test]
fn a_voter_leads_until_its_removal_is_committed() {
    let mut cluster = Cluster::new(&[A], &[B, C]);
    cluster
        .replica(A)
        .change_membership(voters(&[B, C]), BTreeSet::new())
        .expect("a change");
    while !cluster.replica(A).last().index.eq(&4) {
        cluster.take(A);
        cluster.sync(A);
        cluster.deliver();
        for id in [B, C] {
            cluster.take(id);
            cluster.sync(id);
            cluster.take(id);
        }
        cluster.deliver();
    }
    // Only A's log has the last step, and A loses its leadership.
    assert!(!cluster.replica(A).membership().is_voter(A));
    cluster.take(A);
    cluster.sync(A);
    cluster.sent.clear();
    cluster.deaf.extend([A, B, C]);
    cluster.tick(12);
    assert_eq!(cluster.leader(), None);
    cluster.deaf.clear();
    cluster.tick(60);
    let leader = cluster.leader().expect("a leader");
    assert_eq!(
        cluster.replica(leader).membership(),
        &Membership::of([B, C])
    );
    assert_ne!(leader, A);
}

#[test]
fn impossible_memberships_are_refused() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    let many: BTreeSet<ReplicaId> = (0..33).map(ReplicaId).collect();
    for (voters, learners) in [
        (voters(&[]), voters(&[A])),
        (many, voters(&[])),
        (voters(&[A]), voters(&[A])),
    ] {
        let result = cluster.replica(A).change_membership(voters, learners);
        assert_eq!(result, Err(Refused::InvalidMembership));
    }
    cluster
        .replica(A)
        .change_membership(voters(&[A, B]), BTreeSet::new())
        .expect("a change");
    let second = cluster
        .replica(A)
        .change_membership(voters(&[A]), BTreeSet::new());
    assert_eq!(second, Err(Refused::ChangeInProgress));
}
