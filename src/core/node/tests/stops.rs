//! Nodes that stop, restart, or are lost for good.

use super::evaluations::has_body;
use super::*;

fn is_recovered(report: &Report) -> bool {
    matches!(report, Report::Recovered(_))
}

fn origin(cluster: &Cluster, id: NodeId) -> crate::Origin {
    let applied = cluster.machines[&id].node.applied(PARTITION);
    applied
        .and_then(|applied| applied.state.origin)
        .expect("a bootstrapped group")
}

/// No request waits for an election or is lost.
#[test]
fn a_node_that_stops_hands_over() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(B, "k", "1");
    cluster.input(A, Input::Stopping);
    cluster.is_held = is_forward;
    let late = cluster.put(B, "k", "2");
    cluster.deliver_messages();
    cluster.is_held = |_| false;
    cluster.advance(100 * MILLISECOND);
    let leader = cluster.leader();
    assert!(leader.is_some_and(|leader| leader != A), "{leader:?}");
    assert!(!cluster.machine(A).node.is_needed());
    cluster.machine(A).node.say_goodbye();
    cluster.input(A, Input::Tick);
    cluster.deliver_messages();
    cluster.stop(A);
    cluster.advance(100 * MILLISECOND);
    // The stopped node never handled this request.
    let outcome = cluster.outcomes.get(&late);
    assert!(matches!(outcome, Some(Outcome::Written(_))), "{outcome:?}");
}

#[test]
fn a_node_that_stops_right_after_the_version_has_risen_leaves_no_write_in_doubt() {
    let mut cluster = Cluster::before_upgrade(&[A, B, C]);
    cluster.layout.cluster_version = CLUSTER_VERSION;
    cluster.announce();
    cluster.deliver_messages();
    cluster.put(B, "k", "1");
    cluster.deliver_messages();
    cluster.is_held = is_forward;
    let late = cluster.put(B, "k", "2");
    cluster.deliver_messages();
    cluster.is_held = |_| false;
    cluster.machine(A).node.say_goodbye();
    cluster.input(A, Input::Stopping);
    cluster.deliver_messages();
    cluster.stop(A);
    cluster.advance(SECOND);
    let outcome = cluster.outcomes.get(&late);
    assert!(matches!(outcome, Some(Outcome::Written(_))), "{outcome:?}");
}

#[test]
fn a_node_that_stops_before_the_first_request_of_another_leaves_no_write_in_doubt() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.is_held = is_forward;
    let first = cluster.put(B, "k", "v");
    cluster.deliver_messages();
    cluster.is_held = |_| false;

    cluster.machine(A).node.say_goodbye();
    cluster.input(A, Input::Stopping);
    cluster.deliver_messages();
    cluster.stop(A);
    cluster.advance(SECOND);

    let outcome = cluster.outcomes.get(&first);
    assert!(matches!(outcome, Some(Outcome::Written(_))), "{outcome:?}");
}

/// The longest time in milliseconds until a client of B succeeds that repeats its write, whenever the fault happens between two
/// heartbeats.
fn longest_wait(inject: fn(&mut Cluster)) -> u64 {
    let mut longest = 0;
    for since_heartbeat in (0..200 * MILLISECOND).step_by(10_000) {
        let mut cluster = Cluster::new(&[A, B, C]);
        cluster.must_put(B, "k", "before");
        cluster.advance(since_heartbeat);
        inject(&mut cluster);
        let began = cluster.now;
        let mut write = cluster.put(B, "k", "after");
        while !matches!(cluster.outcomes.get(&write), Some(Outcome::Written(_))) {
            if cluster.outcomes.contains_key(&write) {
                write = cluster.put(B, "k", "after");
            }
            cluster.advance(10 * MILLISECOND);
            assert!(cluster.now < began + 60 * SECOND, "no write succeeds");
        }
        longest = longest.max((cluster.now - began) / MILLISECOND);
    }
    longest
}

#[test]
fn writes_wait_only_briefly_when_the_leader_is_lost() {
    let ends = longest_wait(|cluster| _ = cluster.stop(A));
    assert!(ends <= 300, "{ends} ms after its process has ended");
    let hangs = longest_wait(|cluster| cluster.cuts.extend([(A, B), (B, A), (A, C), (C, A)]));
    assert!(hangs <= 700, "{hangs} ms after its process hangs");
    let is_cut_off = longest_wait(|cluster| cluster.cuts.extend([(A, B), (B, A)]));
    assert!(
        is_cut_off <= 1_000,
        "{is_cut_off} ms after the link to it drops everything"
    );
}

/// A node without a replica finds another way to the leader when their link drops everything.
#[test]
fn a_silent_link_to_the_leader_is_avoided() {
    let mut cluster = Cluster::down(&[A, B, C]);
    cluster.layout.nodes.insert(D, US);
    cluster.start_all(&[A, B, C, D]);
    cluster.advance(4 * SECOND);
    cluster.must_put(D, "k", "before");
    cluster.cuts.extend([(A, D), (D, A)]);
    cluster.advance(SECOND);
    cluster.must_put(D, "k", "after");
}

/// No request waits for the next tick.
#[test]
fn a_planned_transfer_of_leadership_delays_nothing() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.stall_store(A);
    let write = cluster.put(B, "k", "v");
    cluster.deliver_messages();
    assert_ne!(cluster.leader(), Some(A));
    let outcome = cluster.outcomes.get(&write);
    assert!(matches!(outcome, Some(Outcome::Written(_))), "{outcome:?}");
}

/// The client's node cannot hear the new leader, and still believes in the old one.
#[test]
fn a_request_does_not_return_to_a_node_that_has_refused_it() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.cut(B, &[C]);
    cluster.stall_store(A);
    let write = cluster.put(B, "k", "v");
    cluster.deliver_messages();
    cluster.advance(2 * SECOND);
    let outcome = cluster.outcomes.get(&write);
    assert!(matches!(outcome, Some(Outcome::Written(_))), "{outcome:?}");
}

/// The replica has acknowledged a write that only one other replica has. If it could vote with an empty log, the write
/// could be lost.
#[test]
fn a_wiped_replica_has_no_vote() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.cut(C, &[A, B]);
    cluster.must_put(A, "k", "v");
    cluster.stop(B);
    let (disk, store) = cluster.stop(A);
    cluster.cuts.clear();
    cluster.start_on(B, DiskId(99), Memory::default());
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.leader(), None);
    cluster.start_on(A, disk, store);
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.value(B, "k"), Some(Bytes::from("v")));
}

/// A replica whose disk was restored from an old copy must not vote either.
#[test]
fn a_replica_with_an_old_copy_of_its_disk_has_no_vote() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "old");
    let (disk, backup) = cluster.stop(C);
    cluster.start_on(C, disk, backup.clone());
    cluster.cut(B, &[A, C]);
    cluster.advance(SECOND);
    cluster.must_put(A, "k", "new");
    cluster.stop(C);
    cluster.start_on(C, disk, backup);
    cluster.advance(SECOND);
    assert_eq!(cluster.count(|it| *it == Report::OldCopy(A)), 1);
    let (disk, store) = cluster.stop(A);
    cluster.cuts.clear();
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.leader(), None);
    cluster.start_on(A, disk, store);
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.value(B, "k"), Some(Bytes::from("new")));
}

/// Otherwise a replica could vote, crash, and vote again.
#[test]
fn a_group_is_founded_once_that_is_on_disk() {
    let mut cluster = Cluster::down(&[A, B, C]);
    for id in [A, B, C] {
        cluster.start(id);
        cluster.machine(id).is_hung = true;
    }
    cluster.advance(3 * SECOND);
    assert_eq!(cluster.leader(), None);
    for id in [A, B, C] {
        cluster.machine(id).is_hung = false;
    }
    cluster.advance(3 * SECOND);
    cluster.must_put(A, "k", "v");
}

/// Two of three disks are lost. The last replica recovers the group only after they were replaced, and takes a new
/// incarnation.
#[test]
fn a_lost_majority_is_given_up_only_when_it_was_replaced() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    let first = origin(&cluster, A);
    cluster.stop(B);
    cluster.stop(C);
    let (disk, backup) = cluster.stop(A);
    cluster.recovers_without_quorum = true;
    let mut origins = vec![first];
    // The second time from the same backup.
    for round in 0..2 {
        cluster.start_on(A, disk, backup.clone());
        cluster.advance(20 * SECOND);
        assert_eq!(
            cluster.count(is_recovered),
            round,
            "the others are only down"
        );
        cluster.start_on(B, DiskId(100), Memory::default());
        cluster.start_on(C, DiskId(101), Memory::default());
        cluster.advance(20 * SECOND);
        assert_eq!(cluster.count(is_recovered), round + 1);
        assert_eq!(cluster.value(C, "k"), Some(Bytes::from("v")));
        assert!(cluster.is_equal());
        origins.push(origin(&cluster, C));
        for id in [A, B, C] {
            cluster.stop(id);
        }
    }
    assert!(origins.is_sorted_by(|a, b| a < b), "{origins:?}");
}

/// Skipping a command that this release does not know would make the replicas differ.
#[test]
fn an_unknown_command_stops_a_replica() {
    let mut cluster = Cluster::new(&[A]);
    let entry = sterna_consensus::Entry {
        term: 1,
        payload: sterna_consensus::Payload::Command(Bytes::from_static(&[0; 20])),
    };
    let ops = vec![StoreOp::Apply(PARTITION, 100, vec![entry])];
    let machine = cluster.machine(A);
    assert!(machine.applier.stage(ops, &mut machine.store).is_err());
}

#[test]
fn the_preferred_leader_wins_the_first_election() {
    for nodes in [[A, B, C], [B, C, A], [C, A, B]] {
        let mut cluster = Cluster::down(&nodes);
        nodes.iter().for_each(|id| cluster.start(*id));
        cluster.advance(2 * SECOND);
        assert_eq!(cluster.leader(), Some(nodes[0]));
    }
}

#[test]
fn eventual_reads_after_a_crash_have_what_was_not_in_the_checkpoint() {
    for (is_cut_off, wanted) in [(false, "new"), (true, "old")] {
        let mut cluster = Cluster::new(&[A, B, C]);
        cluster.must_put(A, "k", "old");
        cluster.pause_writer(C);
        cluster.must_put(A, "k", "new");
        cluster.restart(C);
        // Opening the store takes time.
        cluster.now += 2 * SECOND;
        if is_cut_off {
            cluster.cut(C, &[A, B]);
            cluster.advance(SECOND);
        }
        cluster.consistency = Some(Consistency::Eventual);
        assert_eq!(cluster.value(C, "k"), Some(Bytes::from(wanted)));
    }
}

#[test]
fn a_former_leader_sends_a_request_back_only_when_it_can_name_its_successor() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    let is_response = |message: &Message| matches!(message, Message::Response { .. });
    let is_from_leader =
        |message: &Message| has_body(message, |it| matches!(it, Body::AppendEntries { .. }));

    // The write arrives during the transfer, so it stays in the queue. Then A votes, but does not hear who has won.
    let clocks = present(cluster.now, 0);
    cluster.is_held = |message| matches!(message, Message::Consensus(_));
    cluster.input(A, Input::Stopping);
    let write = cluster.put(C, "k", "w");
    while cluster.machine(A).node.leads(PARTITION) {
        cluster.deliver_messages();
        let (from, to, message) = cluster.held.pop_front().unwrap();
        assert!(to != A || !is_from_leader(&message));
        cluster.input(to, Input::Message(from, message));
    }
    assert!(
        !cluster
            .sent
            .iter()
            .any(|(_, _, message)| is_response(message))
    );
    assert_eq!(cluster.machine(A).node.view(clocks).requests, 1);

    cluster.release();
    assert!(matches!(cluster.outcome(write), Some(Outcome::Written(_))));
}
