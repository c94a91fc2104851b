//! Replication between regions.

use super::*;

fn is_segment(message: &Message) -> bool {
    matches!(message, Message::Link(LinkMessage::Segment(..)))
}

/// In each region the node that usually leads is down, and nobody knows who leads in the other region.
#[test]
fn two_regions_find_each_others_leaders() {
    let mut cluster = Cluster::in_two_regions(&[A, B, C], &[D, E, F]);
    cluster.stop(A);
    cluster.stop(D);
    cluster.must_put(B, "k", "v");
    cluster.advance(10 * SECOND);
    assert_eq!(cluster.value(E, "k"), Some(Bytes::from("v")));
}

/// A region that catches up merges only as much as its disks can take. Otherwise its clients wait behind everything that it has missed.
#[test]
fn a_region_that_catches_up_still_serves_its_clients() {
    let mut cluster = Cluster::in_two_regions(&[A], &[D]);
    cluster.must_put(A, "k", "v");
    cluster.machine(D).is_hung = true;
    for number in 0..9 {
        cluster.put(A, &format!("large-{number}"), vec![0; 900_000]);
        cluster.deliver_messages();
    }
    // Eight batches wait until the first is merged.
    assert_eq!(cluster.machine(D).node.services.merges.counts(), (1, 8));

    let write = cluster.put(D, "own", "v");
    cluster.advance(10 * MILLISECOND);
    let synced = std::mem::take(&mut cluster.machine(D).unsynced);
    cluster.input(D, Input::LogSynced(synced));
    assert!(matches!(cluster.outcome(write), Some(Outcome::Written(_))));

    cluster.machine(D).is_hung = false;
    cluster.advance(3 * SECOND);
    assert!(cluster.value(D, "large-8").is_some());
}

/// After an outage, the backlog of the second of two partitions is held on the link. Returns its key and its last write, too.
fn after_an_outage() -> (Cluster, String, Written) {
    let mut cluster = Cluster::down(&[A]);
    cluster.layout.nodes.insert(D, EU);
    cluster.layout.partitions = 2;
    let regions = BTreeMap::from([(US, vec![A]), (EU, vec![D])]);
    let keyspace = cluster.layout.keyspaces.get_mut(&PARTITION.keyspace);
    keyspace.unwrap().replicas = BTreeMap::from([(0, regions.clone()), (1, regions)]);
    cluster.start(A);
    cluster.start(D);
    cluster.advance(3 * SECOND);
    let mut keys = (0..).map(|number| format!("k{number}"));
    let is_in_second = |key: &String| crate::Token::of(key.as_bytes()).partition_index(2) == 1;
    let key = keys.find(is_in_second).unwrap();
    cluster.cut(A, &[D]);
    let writes = [(); 200].map(|()| cluster.must_put(A, &key, "missed"));

    cluster.is_held = is_segment;
    cluster.connect(A, D);
    cluster.advance(1_500 * MILLISECOND);
    assert_eq!(cluster.value(D, &key), None);
    (cluster, key, writes[199])
}

#[test]
fn a_write_for_all_regions_waits_only_for_the_backlog() {
    let (mut cluster, key, _) = after_an_outage();
    cluster.consistency = Some(Consistency::AllRegions);
    let request = cluster.put(A, &key, "everywhere");
    cluster.deliver_messages();
    assert_eq!(cluster.outcome(request), None);

    cluster.release();
    cluster.advance(300 * MILLISECOND);
    assert!(matches!(cluster.outcomes[&request], Outcome::Written(_)));
}

#[test]
fn a_session_waits_only_for_the_backlog() {
    let (mut cluster, key, written) = after_an_outage();
    let mut session = Session::default();
    session.see(US, [(US, written.timestamp)]);
    let request = cluster.request_in_session(D, get(&key), session);
    cluster.deliver_messages();
    assert_eq!(cluster.outcome(request), None);

    cluster.release();
    cluster.advance(300 * MILLISECOND);
    assert!(matches!(cluster.outcomes[&request], Outcome::Read(..)));
}

#[test]
fn a_read_for_all_regions_is_answered_when_the_connection_is_back() {
    let mut cluster = Cluster::in_two_regions(&[A], &[D]);
    cluster.cut(A, &[D]);
    cluster.consistency = Some(Consistency::AllRegions);
    let request = cluster.request(A, get("k"));
    cluster.advance(100 * MILLISECOND);
    cluster.connect(A, D);
    cluster.advance(200 * MILLISECOND);
    assert!(matches!(cluster.outcomes[&request], Outcome::Read(..)));
}

/// It does not learn whether the other regions have the write.
#[test]
fn a_leader_that_resigns_does_not_acknowledge_for_all_regions() {
    let mut cluster = Cluster::in_two_regions(&[A, B, C], &[D]);
    cluster.advance(4 * SECOND);
    cluster.consistency = Some(Consistency::AllRegions);
    cluster.pause_writer(A);
    let request = cluster.put(A, "k", "v");
    cluster.deliver_messages();
    cluster.input(A, Input::Stopping);
    cluster.advance(SECOND);
    assert!(!cluster.machine(A).node.replicas[&PARTITION].is_leader());
    cluster.apply(A);
    assert_eq!(cluster.outcomes.get(&request), Some(&Outcome::Unknown));
}

#[test]
fn changes_flow_at_once_after_both_regions_have_changed_their_leaders() {
    // Whichever replica a leader would guess in this second.
    for seconds in 3..6 {
        let mut cluster = Cluster::in_two_regions(&[A, B, C], &[D, E, F]);
        cluster.advance(seconds * SECOND);
        for id in [A, D] {
            cluster.input(id, Input::Stopping);
            cluster.deliver_messages();
            cluster.stop(id);
        }
        cluster.must_put(B, "k", "v");
        assert_eq!(cluster.value(E, "k"), Some(Bytes::from("v")), "{seconds}");
    }
}

#[test]
fn small_changes_do_not_wait_for_the_acknowledgement_of_earlier_ones() {
    let mut cluster = Cluster::in_two_regions(&[A], &[D]);
    cluster.must_put(A, "k", "v");
    cluster.is_held = is_segment;
    for _ in 0..100 {
        cluster.put(A, "k", "v");
        cluster.deliver_messages();
    }
    assert_eq!(cluster.held.len(), 100);
}

#[test]
fn a_region_that_cannot_merge_pauses_its_sender() {
    let mut cluster = Cluster::in_two_regions(&[A], &[D]);
    cluster.advance(SECOND);

    cluster.machine(D).is_hung = true;
    for number in 0..40 {
        cluster.put(A, &format!("large-{number}"), vec![0; 900_000]);
        cluster.deliver_messages();
    }
    // The tenth batch that waits exceeds 8 MiB.
    assert_eq!(cluster.machine(D).node.services.merges.counts(), (1, 10));

    cluster.machine(D).is_hung = false;
    cluster.advance(3 * SECOND);
    assert!(cluster.value(D, "large-39").is_some());
}

/// Otherwise each event would bring statuses, proposals and queries, whose answers are further events.
#[test]
fn a_leader_whose_proposals_are_rejected_tries_again_at_the_next_tick() {
    let mut cluster = Cluster::in_two_regions(&[A, B, C], &[D]);
    cluster.must_put(A, "k", "v");
    let clocks = present(cluster.now, 0);
    let node = &mut cluster.machine(A).node;
    node.step(clocks, Input::Disk(DiskSpace::Full));
    node.flush(clocks);

    let proposed = node.with_replica(PARTITION, clocks, |replica, _| {
        replica.leading().unwrap().propose(&crate::Command::Sweep)
    });
    assert_eq!(proposed, Some(None));
    assert!(
        !node
            .flush(clocks)
            .iter()
            .any(|output| matches!(output, Output::Send(D, _)))
    );
}

#[test]
fn a_new_partition_rises_to_the_version_of_its_region_while_a_node_is_away() {
    let mut cluster = Cluster::down(&[A, B, C]);
    cluster.is_held = |message| matches!(message, Message::Consensus(_));
    cluster.start_all(&[A, B, C]);
    cluster.advance(SECOND);

    cluster.stop(C);
    cluster.announce();
    cluster.release();
    cluster.advance(5 * SECOND);
    cluster.must_put(A, "k", "v");
    assert_eq!(cluster.version_of(A), CLUSTER_VERSION);
}
