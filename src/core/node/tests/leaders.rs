//! Leaders that must not go on leading.

use super::*;

/// Has the leader hand over to a node, whether that is fit or not.
fn elect(cluster: &mut Cluster, id: NodeId) {
    let leader = cluster.leader().unwrap();
    let raft = cluster.machine(id).node.replicas[&PARTITION].raft();
    let (term, body) = (raft.unwrap().term(), Body::TimeoutNow);
    let messages = vec![(PARTITION, sterna_consensus::Message { term, body })];
    let clock = Timestamp::ZERO;
    let handover = Message::Consensus(ConsensusMessages { clock, messages });

    cluster.input(id, Input::Message(leader, handover));
    cluster.deliver_messages();
    assert_eq!(cluster.leader(), Some(id));
}

#[test]
fn a_node_that_is_elected_with_a_low_disk_or_while_it_stops_hands_over() {
    for input in [Input::Disk(DiskSpace::Low), Input::Stopping] {
        let mut cluster = Cluster::new(&[A, B, C]);
        cluster.input(A, input);
        cluster.advance(SECOND);

        elect(&mut cluster, A);
        cluster.advance(SECOND);
        assert_ne!(cluster.leader(), Some(A));
        cluster.must_put(B, "k", "v");
    }
}

#[test]
fn a_leader_with_a_low_disk_stays_until_a_follower_has_room() {
    let mut cluster = Cluster::new(&[A, B, C]);
    for id in [A, B, C] {
        cluster.input(id, Input::Disk(DiskSpace::Low));
    }
    cluster.advance(5 * SECOND);

    let leader = cluster.leader();
    for _ in 0..50 {
        cluster.advance(100 * MILLISECOND);
        assert_eq!(cluster.leader(), leader);
    }

    // The layout prefers neither of these.
    let follower = if leader == Some(B) { C } else { B };
    cluster.input(follower, Input::Disk(DiskSpace::Enough));
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.leader(), Some(follower));
}

#[test]
fn the_only_survivor_counts_as_a_leader_only_if_it_is_the_only_replica() {
    for (replicas, leading) in [(&[A, B, C][..], 0), (&[A], 1)] {
        let mut cluster = Cluster::down(&[A, B, C]);
        cluster.place(US, replicas);
        cluster.start_all(&[A, B, C]);
        cluster.advance(4 * SECOND);
        assert_eq!(cluster.view_of(A).leading, 1);

        cluster.stop(B);
        cluster.stop(C);
        cluster.advance(3 * SECOND);
        assert_eq!(cluster.view_of(A).leading, leading, "{replicas:?}");
    }
}
