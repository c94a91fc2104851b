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
