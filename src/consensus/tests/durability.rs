//! Replicas promise only what is on disk.

use super::*;
use crate::{ElectionPhase, Entry, Error, Payload};

/// A leader's message with `count` entries of its term after `prev`.
fn append(prev: Position, term: u64, count: usize) -> Message {
    let payload = Payload::Noop;
    let body = Body::AppendEntries {
        prev,
        entries: vec![Entry { term, payload }; count],
        commit: 0,
        round: 0,
        acknowledged: 0,
    };
    message(term, body)
}

/// After a crash, a replica could vote again in the same term: two leaders.
#[test]
fn a_vote_leaves_after_its_sync() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    let phase = ElectionPhase::Vote;
    let last = cluster.replica(B).last();
    cluster.receive(B, C, message(5, Body::RequestVote { phase, last }));
    assert!(cluster.take(B).is_empty());
    cluster.sync(B);
    let vote = message(5, Body::VoteGranted { phase });
    assert_eq!(cluster.take(B), [(C, vote)]);
}

/// Otherwise an entry could be committed that a crash takes away.
#[test]
fn an_entry_is_acknowledged_after_its_sync() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    let position = cluster.propose(A);
    cluster.take(A);
    cluster.deliver();
    assert_eq!(acknowledged(&cluster.take(B)), None);
    cluster.sync(B);
    assert_eq!(acknowledged(&cluster.take(B)), Some(position.index));
}

/// The leader sends entries while its own disk is busy. One copy on another disk is no majority.
#[test]
fn the_leaders_copy_counts_after_its_sync() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster.hung.insert(A);
    cluster.deaf.insert(C);
    let position = cluster.propose(A);
    cluster.settle();
    assert!(cluster.committed(A) < position.index);
    cluster.hung.clear();
    cluster.settle();
    assert_eq!(cluster.committed(A), position.index);
}

/// A single voter must not commit at once: a power cut could take the entry away.
#[test]
fn a_single_voter_commits_after_its_sync() {
    let mut cluster = Cluster::new(&[A], &[]);
    let position = cluster.propose(A);
    assert!(cluster.replica(A).take_ready().committed < position.index);
    cluster.replica(A).on_synced(WriteId::MAX);
    assert_eq!(cluster.committed(A), position.index);
}

/// Both followers have the entry on disk, but the leader does not. If the leader committed it and then lost power, its state
/// machine would be ahead of its log.
#[test]
fn a_leader_announces_nothing_that_its_disk_lacks() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster.hung.insert(A);
    let position = cluster.propose(A);
    cluster.settle();
    for id in [A, B, C] {
        assert!(cluster.committed(id) < position.index);
    }
}

/// The second message replaces the entries of the first before they were written to disk.
#[test]
fn two_messages_before_one_write() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    let prev = cluster.replica(B).last();
    cluster.receive(B, A, append(prev, prev.term, 3));
    cluster.receive(B, C, append(prev, prev.term + 1, 1));
    let persist = cluster.replica(B).take_ready().persist;
    let write = persist.and_then(|persist| persist.log).expect("a write");
    assert_eq!(write.after, prev.index);
    let terms: Vec<_> = write.entries.iter().map(|entry| entry.term).collect();
    assert_eq!(terms, [prev.term + 1]);
    cluster.replica(B).on_synced(WriteId::MAX);
    assert_eq!(acknowledged(&cluster.take(B)), Some(prev.index + 1));
}

/// The sync of replaced entries does not make the new ones durable.
#[test]
fn a_write_that_was_overtaken_acknowledges_nothing() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    let prev = cluster.replica(B).last();
    cluster.receive(B, A, append(prev, prev.term, 3));
    cluster.take(B);
    let old_write = cluster.unsynced[&B];
    cluster.receive(B, C, append(prev, prev.term + 1, 3));
    cluster.take(B);
    cluster.replica(B).on_synced(old_write);
    assert_eq!(acknowledged(&cluster.take(B)), None);
    cluster.sync(B);
    assert_eq!(acknowledged(&cluster.take(B)), Some(prev.index + 3));
}

/// If the replica continued, it could vote for a leader that lacks entries which this replica had acknowledged.
#[test]
fn an_old_copy_of_a_disk_is_recognised() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    let replica = cluster.replica(B);
    let entries = (1..=replica.last().index).filter_map(|index| replica.entry(index).cloned());
    let mut old = Saved {
        entries: entries.collect(),
        ..Saved::default()
    };
    old.hard_state.term = replica.term();
    cluster.propose(A);
    cluster.settle();
    let restored = Raft::new(B, config(), old).expect("a valid state");
    cluster.replicas.insert(B, restored);
    cluster.replica(A).on_disconnected(B);
    cluster.replica(A).tick();
    cluster.replica(A).tick();
    let messages = cluster.take(A);
    let (_, message) = messages.into_iter().find(|(to, _)| *to == B).expect("one");
    let result = cluster.replica(B).on_message(A, message);
    assert!(matches!(result, Err(Error::Damaged(_))), "{result:?}");
}

/// One of the two replicas has lost data. Continuing would spread the loss.
#[test]
fn a_committed_entry_is_never_replaced() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster.propose(A);
    cluster.settle();
    cluster.tick(2);
    let Position { term, index } = cluster.replica(B).last();
    let prev = Position {
        term,
        index: index - 1,
    };
    let result = cluster.replica(B).on_message(C, append(prev, term + 1, 1));
    assert_eq!(result, Err(Error::Diverged { index }));
    assert_eq!(cluster.replica(B).last(), Position { term, index });
}

/// A faulty message must not use up all terms, or make the leader count entries that do not exist.
#[test]
fn impossible_numbers_are_refused() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    let term = cluster.replica(A).term();
    let answer = Body::Accepted {
        accepted: u64::MAX,
        durable: u64::MAX,
        round: u64::MAX,
    };
    let rejection = Body::Rejected {
        prev: u64::MAX,
        retry_prev: u64::MAX,
        round: 0,
    };
    for (from, message) in [
        (B, message(u64::MAX, Body::TimeoutNow)),
        (B, message(term, answer)),
        (B, message(term, rejection)),
        (A, message(term, Body::TimeoutNow)),
    ] {
        let result = cluster.replica(A).on_message(from, message);
        assert!(matches!(result, Err(Error::Invalid(_))), "{result:?}");
    }
    cluster.propose(A);
    cluster.settle();
    assert_eq!(cluster.replica(A).term(), term);
}

/// Figure 8 of the paper. A follower has the first entry of the leader's term, but the leader's own disk does not have it yet.
/// So the entry of an earlier term before it is not committed either: another leader could still replace it.
#[test]
fn an_entry_of_an_earlier_term_waits_for_one_of_the_own_term() {
    let mut saved = Saved::bootstrap([A, B, C]);
    saved.entries.push(Entry {
        term: 1,
        payload: Payload::Noop,
    });
    saved.hard_state.term = 2;
    let mut leader = Raft::new(A, config(), saved).expect("a valid state");
    while leader.take_ready().messages.is_empty() {
        leader.tick();
    }
    let vote = |term, phase| message(term, Body::VoteGranted { phase });
    leader
        .on_message(B, vote(2, ElectionPhase::PreVote))
        .expect("a valid message");
    let write_id = leader.take_ready().persist.expect("a vote to write").id;
    leader.on_synced(write_id);
    leader
        .on_message(B, vote(3, ElectionPhase::Vote))
        .expect("a valid message");
    assert!(leader.is_leader());
    let own_entry = leader.take_ready().persist.expect("an entry to write").id;
    let accepted = Body::Accepted {
        accepted: 3,
        durable: 3,
        round: 1,
    };
    leader
        .on_message(B, message(3, accepted))
        .expect("a valid message");
    assert_eq!(leader.take_ready().committed, 0);
    leader.on_synced(own_entry);
    assert_eq!(leader.take_ready().committed, 3);
}

/// A disk with a queue of writes is busy, not hung.
#[test]
fn a_write_that_waits_for_another_does_not_hang() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster.hung.insert(A);
    cluster.propose(A);
    cluster.settle();
    let first = cluster.unsynced[&A];
    cluster.tick(6);
    cluster.propose(A);
    cluster.settle();
    cluster.tick(3);
    cluster.replica(A).on_synced(first);
    cluster.tick(8);
    assert!(cluster.replica(A).is_leader());
    cluster.tick(3);
    assert!(!cluster.replica(A).is_leader(), "now it does");
}

/// Entries that it had acknowledged may be committed, though it has deleted its log.
#[test]
fn a_replica_that_fetches_a_snapshot_votes_as_if_it_had_its_log() {
    let mut cluster = Cluster::new(&[A, B, C], &[]);
    cluster.deaf.insert(C);
    cluster.propose(A);
    cluster.settle();
    cluster.deaf.clear();
    let forgotten = cluster.replica(B).forget_log();
    cluster.replica(B).on_synced(forgotten.id);
    cluster.replicas.remove(&A);
    cluster.tick(50);
    assert_eq!(cluster.leader(), None);
}

/// The log needs several messages, so the follower has only a part of the acknowledged entries in between.
#[test]
fn a_leader_refills_a_follower_that_has_deleted_acknowledged_entries() {
    for is_busy in [false, true] {
        let mut cluster = Cluster::new(&[A, B, C], &[]);
        for _ in 0..200 {
            cluster.propose(A);
        }
        cluster.settle();
        cluster.tick(2);

        let forgotten = cluster.replica(B).forget_log();
        cluster.replica(B).on_synced(forgotten.id);
        if is_busy {
            cluster.propose(A);
        }
        cluster.tick(10);

        let last = cluster.replica(A).last();
        assert_eq!(cluster.leader(), Some(A));
        assert_eq!(cluster.replica(B).last(), last);
    }
}
