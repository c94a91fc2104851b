//! Log replication.

use super::*;

/// The number of entries in the messages to a follower.
fn entries(messages: &[(ReplicaId, Message)], to: ReplicaId) -> usize {
    let to_follower = messages.iter().filter(|(id, _)| *id == to);
    let sizes = to_follower.map(|(_, message)| match &message.body {
        Body::AppendEntries { entries, .. } => entries.len(),
        Body::RequestVote { .. }
        | Body::VoteGranted { .. }
        | Body::Accepted { .. }
        | Body::AcceptedPatiently { .. }
        | Body::Rejected { .. }
        | Body::SnapshotNeeded { .. }
        | Body::TimeoutNow
        | Body::NewerTerm => 0,
    });
    sizes.sum()
}

/// The new leader first sends its own entry, though the follower lacks the one before. It must then go back.
#[test]
fn a_new_leader_finds_where_the_followers_log_ends() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster.deaf.insert(C);
    cluster.propose(A);
    cluster.settle();
    cluster.deaf.clear();
    cluster.kill(A);
    assert_eq!(cluster.leader(), Some(B));
    let last = cluster.replica(B).last();
    assert_eq!(cluster.replica(C).last(), last);
    assert_eq!(cluster.committed(B), last.index);
}

/// The last message before a pause is lost. No later write reveals that.
#[test]
fn a_lost_message_is_sent_again_without_another_write() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    let position = cluster.propose(A);
    cluster.take(A);
    cluster.sent.clear();
    cluster.settle();
    assert!(cluster.committed(A) < position.index);
    cluster.tick(4);
    // The heartbeats also tell the followers that it is committed.
    for id in [A, B, C] {
        assert_eq!(cluster.committed(id), position.index);
    }
}

/// If replies to heartbeats waited for the disk, load would cause elections.
#[test]
fn heartbeats_are_answered_while_the_disk_is_busy() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster.hung.extend([B, C]);
    cluster.propose(A);
    cluster.tick(50);
    assert_eq!(cluster.leader(), Some(A));
}

/// Late acknowledgements must not make the leader send entries again.
#[test]
fn entries_in_flight_are_limited_and_sent_once() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster.hung.insert(B);
    let mut sent = 0;
    for _ in 0..500 {
        cluster.propose(A);
        sent += entries(&cluster.take(A), B);
        cluster.deliver();
        cluster.take(B);
        cluster.deliver();
    }
    let size = 7 + 96;
    assert!((4_000 / size..5_000 / size).contains(&sent), "{sent}");
    // A reply to a heartbeat does not either.
    cluster.replica(A).tick();
    cluster.replica(A).tick();
    assert_eq!(entries(&cluster.take(A), B), 0);
}

/// An old rejection arrives after the follower has caught up. The leader must not send acknowledged entries again.
#[test]
fn an_old_rejection_is_ignored() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster.propose(A);
    cluster.settle();
    let Position { term, index } = cluster.replica(A).last();
    let rejection = Body::Rejected {
        prev: index,
        retry_prev: 0,
        round: 0,
    };
    cluster.receive(A, B, message(term, rejection));
    assert_eq!(entries(&cluster.take(A), B), 0);
}

/// A follower that missed a message must not acknowledge later entries.
#[test]
fn a_gap_is_not_acknowledged() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    let before = cluster.replica(B).last();
    cluster.propose(A);
    cluster.take(A);
    cluster.sent.clear();
    cluster.propose(A);
    cluster.take(A);
    cluster.deliver();
    assert_eq!(cluster.replica(B).last(), before);
    assert_eq!(acknowledged(&cluster.take(B)), None);
}

#[test]
fn an_overloaded_group_refuses_commands() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster.deaf.extend([B, C]);
    let command = Bytes::from(vec![0; 1_000]);
    let accepted = (0..1_000)
        .take_while(|_| cluster.replica(A).propose(command.clone()).is_ok())
        .count();
    assert_eq!(accepted, 92);
    assert_eq!(
        cluster.replica(A).propose(command),
        Err(crate::Refused::Overloaded)
    );
}

/// Followers answer reads that may be a little stale.
#[test]
fn followers_learn_at_once_what_is_committed() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    let position = cluster.propose(A);
    cluster.settle();
    for id in [A, B, C] {
        assert_eq!(cluster.committed(id), position.index);
    }
}

#[test]
fn a_patient_follower_learns_of_a_commit_with_the_next_heartbeat() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster.replica(B).set_patient(true);
    cluster.tick(2);

    let index = cluster.propose(A).index;
    cluster.settle();
    assert_eq!(cluster.committed(C), index);
    assert_eq!(cluster.committed(B), index - 1);
    assert_eq!(cluster.replica(B).untold_commit(), Some(index));

    cluster.tick(2);
    assert_eq!(cluster.committed(B), index);
}

#[test]
fn a_follower_whose_patience_ends_learns_of_commits_at_once() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);

    // The leader learns of it in time, or only after the commit.
    for is_before_commit in [false, true] {
        cluster.replica(B).set_patient(true);
        cluster.tick(2);

        let index = cluster.propose(A).index;
        if !is_before_commit {
            cluster.settle();
        }
        cluster.replica(B).set_patient(false);
        cluster.settle();
        assert_eq!(cluster.committed(B), index);
    }
}
