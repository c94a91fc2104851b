//! Strong keyspaces: one Raft group for several regions, 100 ms apart.

use super::*;
use crate::{Condition, Denied, IdempotencyKey, Limits, Refusal};

const AP: RegionId = RegionId(3);
/// An ordinary keyspace. With its statuses, the regions learn each other's time.
const REGIONAL: KeyspaceId = KeyspaceId(2);
const HOUR: i64 = 3_600 * SECOND.cast_signed();

/// A cluster of these nodes, of which none runs. `members` have the strong partition.
fn down(nodes: &[(NodeId, RegionId)], members: &[NodeId]) -> Cluster {
    let mut cluster = Cluster::down(&[]);
    cluster.delay = 50 * MILLISECOND;
    let layout = &mut cluster.layout;
    layout.nodes = nodes.iter().copied().collect();
    layout.limits.value_bytes_max = Limits::VALUE_BYTES_MAX;
    let first = nodes
        .iter()
        .rev()
        .map(|(node, region)| (*region, vec![*node]));
    let regional = Keyspace {
        replicas: BTreeMap::from([(0, first.collect())]),
        ..layout.keyspaces[&PARTITION.keyspace].clone()
    };
    layout.keyspaces.insert(REGIONAL, regional);
    set_members(&mut cluster, members);
    cluster
}

fn set_members(cluster: &mut Cluster, members: &[NodeId]) {
    let keyspace = cluster.layout.keyspaces.get_mut(&PARTITION.keyspace);
    let regions = BTreeMap::from([(RegionId::ALL, members.to_vec())]);
    keyspace.unwrap().replicas = BTreeMap::from([(0, regions)]);
}

fn running(nodes: &[(NodeId, RegionId)], members: &[NodeId]) -> Cluster {
    let mut cluster = down(nodes, members);
    nodes.iter().for_each(|(node, _)| cluster.start(*node));
    cluster.advance(8 * SECOND);
    assert_eq!(cluster.leader(), Some(members[0]));
    cluster
}

fn three_regions() -> Cluster {
    running(&[(A, US), (B, EU), (C, AP)], &[A, B, C])
}

/// Waits for the outcome of a request, and returns it with the milliseconds that it took.
fn finish(cluster: &mut Cluster, request: RequestId) -> (Outcome, u64) {
    let began = cluster.now;
    cluster.deliver_messages();
    loop {
        if let Some(outcome) = cluster.outcomes.remove(&request) {
            return (outcome, (cluster.now - began) / MILLISECOND);
        }
        cluster.advance(1);
    }
}

/// Writes, and returns the milliseconds that it took.
fn timed_put(cluster: &mut Cluster, node: NodeId) -> u64 {
    let request = cluster.put(node, "key", "value");
    let (outcome, took) = finish(cluster, request);
    assert!(matches!(outcome, Outcome::Written(_)), "{outcome:?}");
    took
}

/// Tries to take a lock for ten seconds.
fn lock(cluster: &mut Cluster, node: NodeId) -> Outcome {
    let write = Write {
        condition: Some(Condition::Absent),
        ..put("lock", "mine")
    };
    let operation = Operation::WriteWithTtl(Box::new(write), Duration::from_secs(10));
    let request = cluster.request(node, operation);
    finish(cluster, request).0
}

fn is_taken(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Denied(Denied::Condition(Some(_))))
}

/// Writes 200 log entries in each round trip.
fn load(cluster: &mut Cluster, seconds: u64) {
    for _ in 0..seconds * 100 {
        for _ in 0..20 {
            cluster.put(cluster.leader().unwrap_or(A), "key", "value");
        }
        cluster.advance(1);
    }
}

fn term(cluster: &Cluster, node: NodeId) -> u64 {
    let replica = &cluster.machines[&node].node.replicas[&PARTITION];
    replica.raft().unwrap().term()
}

#[test]
fn all_regions_have_the_name_of_a_star() {
    assert_eq!(RegionId::ALL, RegionId::of("*"));
}

#[test]
fn a_write_takes_one_round_trip_at_the_leader_and_two_elsewhere() {
    let mut cluster = running(&[(A, US), (B, EU), (C, AP), (D, RegionId(4))], &[A, B, C]);

    // A node without a replica learns the leader's term from the refusal of its first fence.
    assert_eq!(timed_put(&mut cluster, D), 300);

    let took = [A, B, D].map(|node| timed_put(&mut cluster, node));
    assert_eq!(took, [100, 200, 200]);
}

#[test]
fn the_next_region_leads_while_the_first_is_away() {
    let mut cluster = running(&[(A, US), (B, EU), (C, AP)], &[A, C, B]);
    assert!(matches!(lock(&mut cluster, B), Outcome::Written(_)));
    let (disk, store) = cluster.stop(A);
    assert!(timed_put(&mut cluster, B) < 2_000);
    assert!(is_taken(&lock(&mut cluster, C)));
    cluster.advance(4 * SECOND);
    assert_eq!(cluster.leader(), Some(C));
    cluster.start_on(A, disk, store);
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.leader(), Some(A));
    cluster.input(A, Input::Stopping);
    cluster.advance(300 * MILLISECOND);
    assert_eq!(cluster.leader(), Some(C));
}

#[test]
fn a_group_is_founded_only_when_all_nodes_have_answered() {
    let mut cluster = down(&[(A, US), (B, EU)], &[A]);
    cluster.start(A);
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.leader(), None);
    cluster.start(B);
    cluster.advance(SECOND);
    assert_eq!(cluster.leader(), Some(A));
}

#[test]
fn a_keyspace_that_comes_back_in_another_region_has_its_data() {
    let mut cluster = running(&[(A, US), (B, EU)], &[A]);
    cluster.must_put(A, "key", "before");
    let keyspace = cluster.layout.keyspaces.remove(&PARTITION.keyspace);
    cluster.announce();
    cluster.advance(SECOND);
    cluster
        .layout
        .keyspaces
        .insert(PARTITION.keyspace, keyspace.unwrap());
    set_members(&mut cluster, &[B]);
    let (disk, store) = cluster.stop(B);
    cluster.announce();
    cluster.advance(SECOND);
    // The old replica stays as long as the new one is away.
    cluster.now += u64::try_from(DELETE_AFTER.as_micros()).unwrap();
    cluster.advance(SECOND);
    cluster.start_on(B, disk, store);
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.leader(), Some(B));
    assert_eq!(cluster.value(B, "key").unwrap(), "before");
}

#[test]
fn nodes_of_other_regions_do_not_count_for_the_time_of_a_region() {
    let nodes = [(A, US), (B, EU), (C, EU), (D, EU)];
    let mut cluster = running(&nodes, &[A]);
    let before = cluster.machine(A).node.region_offset();
    for node in [B, C, D] {
        cluster.machine(node).skew = 300_000;
    }
    cluster.advance(2 * SECOND);
    assert_eq!(cluster.machine(A).node.region_offset(), before);
}

#[test]
fn a_region_whose_clock_is_ahead_has_no_vote() {
    let mut cluster = three_regions();
    assert!(matches!(lock(&mut cluster, B), Outcome::Written(_)));
    let (disk, store) = cluster.stop(A);
    // It cannot learn the time.
    cluster.is_held = |message| matches!(message, Message::Region { .. });
    cluster.start_with_skew(A, disk, store, HOUR);
    cluster.advance(8 * SECOND);
    assert!(is_taken(&lock(&mut cluster, A)));
    cluster.advance(8 * SECOND);
    assert_eq!(cluster.leader(), Some(B));
    let is_reported = |report: &Report| matches!(report, Report::WrongClocks(found) if found.dropped.contains_key(&US));
    assert!(cluster.count(is_reported) > 0);
}

#[test]
fn the_only_region_learns_the_time_before_it_serves() {
    let mut cluster = running(&[(A, US), (B, EU), (C, AP)], &[A]);
    assert!(matches!(lock(&mut cluster, B), Outcome::Written(_)));
    let (disk, store) = cluster.stop(A);
    cluster.is_held = |message| matches!(message, Message::Region { .. });
    cluster.start_with_skew(A, disk, store, HOUR);
    cluster.advance(SECOND);
    cluster.is_held = |_| false;
    for _ in 0..5 {
        assert!(is_taken(&lock(&mut cluster, A)));
        cluster.advance(SECOND);
    }
}

#[test]
fn a_time_to_live_runs_by_the_clock_of_the_leader() {
    let mut cluster = three_regions();
    let (disk, store) = cluster.stop(C);
    cluster.is_held = |message| matches!(message, Message::Region { .. });
    cluster.start_with_skew(C, disk, store, -100 * SECOND.cast_signed());
    cluster.advance(SECOND);
    assert!(matches!(lock(&mut cluster, C), Outcome::Written(_)));
    cluster.advance(9 * SECOND);
    assert!(is_taken(&lock(&mut cluster, A)));
    cluster.advance(SECOND);
    assert!(matches!(lock(&mut cluster, A), Outcome::Written(_)));
}

#[test]
fn an_eventual_read_stays_in_its_region_if_that_has_what_the_session_has_seen() {
    let mut cluster = running(&[(A, US), (B, EU), (C, AP), (D, AP)], &[A, B, C]);
    let request = cluster.put(A, "key", "value");
    let (Outcome::Written(written), _) = finish(&mut cluster, request) else {
        panic!("not written")
    };
    let mut session = Session::default();
    session.see(US, [(RegionId::ALL, written.timestamp)]);
    cluster.consistency = Some(Consistency::Eventual);
    let mut read = |node| {
        let request = cluster.request_in_session(node, get("key"), session.clone());
        let (Outcome::Read(Data::Value(value), _), took) = finish(&mut cluster, request) else {
            panic!("not read")
        };
        (value.live.len(), took)
    };
    assert_eq!([C, C, D].map(&mut read), [(1, 100), (1, 0), (1, 0)]);
}

#[test]
fn other_writes_do_not_wait_for_other_regions() {
    let mut cluster = three_regions();
    let strong = cluster.put(A, "key", "value");
    let request = Request {
        region: None,
        keyspace: REGIONAL,
        operation: Operation::Write(Box::new(Write::new("key".into(), WriteOp::Add(1)))),
        consistency: None,
        session: Session::default(),
        fresh_as_of: None,
        wait: Duration::ZERO,
        when_behind: WhenBehind::Refuse,
    };
    let (id, deadline) = (RequestId(0), Time(cluster.now + SECOND));
    cluster.input(
        A,
        Input::Request {
            id,
            request: Box::new(request),
            arrived: Time(cluster.now),
            deadline,
        },
    );
    assert!(matches!(
        cluster.outcomes.get(&id),
        Some(Outcome::Written(_))
    ));
    assert!(!cluster.outcomes.contains_key(&strong));
}

#[test]
fn a_write_that_would_hold_up_heartbeats_is_refused() {
    let mut cluster = three_regions();
    let request = cluster.put(B, "key", vec![0; Limits::STRONG_WRITE_BYTES_MAX]);
    assert_eq!(
        finish(&mut cluster, request).0,
        Outcome::Refused(Refusal::ValueSize)
    );
}

#[test]
fn a_region_that_is_cut_off_is_available_for_its_own_keyspaces() {
    let mut cluster = three_regions();
    cluster.cut(C, &[A, B]);
    cluster.advance(2 * SECOND);
    let present = present(cluster.now, 0);
    let view = cluster.machine(C).node.view(present);
    assert!(view.is_available() && view.strong_unavailable == 1);
    assert_eq!(view.silent, BTreeSet::from([A, B]));
}

#[test]
fn a_far_replica_catches_up_from_the_log_under_load_and_takes_over() {
    let mut cluster = three_regions();
    let (disk, store) = cluster.stop(A);
    cluster.advance(6 * SECOND);
    load(&mut cluster, LOG_ENTRIES_MAX / 1_000);
    cluster.start_on(A, disk, store);
    load(&mut cluster, 5);
    assert_eq!(cluster.leader(), Some(A));
    let is_snapshot = |report: &Report| matches!(report, Report::FetchingSnapshot(..));
    assert_eq!(cluster.count(is_snapshot), 0);
}

#[test]
fn a_slow_chunk_of_a_snapshot_does_not_begin_it_again() {
    let mut cluster = three_regions();
    let (disk, store) = cluster.stop(C);
    cluster.limit_archives(0);
    cluster.fill(A);
    cluster.advance(SECOND);
    cluster.is_held = |message| matches!(message, Message::Snapshot { .. });
    cluster.start_on(C, disk, store);
    cluster.advance(6 * SECOND);
    assert_eq!(cluster.held.len(), 1);
    cluster.is_held = |_| false;
    cluster.sent.append(&mut cluster.held);
    cluster.advance(5 * SECOND);
    assert!(cluster.is_equal());
}

#[test]
fn a_preferred_node_without_a_majority_does_not_depose_the_leader_again_and_again() {
    let nodes = [A, B, C, D, E];
    let mut cluster = running(&nodes.map(|node| (node, RegionId(node.0))), &nodes);
    cluster.cut(A, &[C, D, E]);
    cluster.advance(20 * SECOND);
    let before = term(&cluster, B);
    cluster.advance(30 * SECOND);
    assert_eq!((cluster.leader(), term(&cluster, B)), (Some(B), before));
}

#[test]
fn members_do_not_change_while_the_new_ones_have_no_majority() {
    let mut cluster = three_regions();
    cluster.stop(C);
    set_members(&mut cluster, &[A, C]);
    cluster.announce();
    cluster.advance(3 * SECOND);
    assert_eq!(timed_put(&mut cluster, A), 100);
}

#[test]
fn an_idempotency_key_is_remembered_by_the_clock_of_the_leader() {
    let mut cluster = three_regions();
    let write = Write {
        idempotency: Some(IdempotencyKey {
            id: 1,
            expires: Wall(0),
        }),
        ..Write::new("key".into(), WriteOp::Add(1))
    };
    for _ in 0..2 {
        let request = cluster.request(B, Operation::Write(Box::new(write.clone())));
        let outcome = finish(&mut cluster, request).0;
        assert!(matches!(
            outcome,
            Outcome::Written(Written {
                counter: Some(1),
                ..
            })
        ));
        cluster.advance(20 * SECOND);
    }
}

#[test]
fn the_last_replica_recovers_after_one_disk_was_replaced_and_one_node_removed() {
    let mut cluster = three_regions();
    cluster.put(A, "k", "v");
    cluster.advance(2 * SECOND);

    cluster.stop(C);
    cluster.stop(A);
    cluster.start_on(A, DiskId(100), Memory::default());
    cluster.advance(10 * SECOND);
    for id in [A, B] {
        let view = cluster.machines[&id].node.view(present(cluster.now, 0));
        assert!(view.strong_without_quorum.contains(&PARTITION.keyspace));
        assert!(view.out_of_service.contains(&PARTITION));
    }

    cluster.recovers_without_quorum = true;
    cluster.restart(B);
    cluster.advance(10 * SECOND);
    assert_eq!(cluster.leader(), None, "the third node may return");

    cluster.layout.nodes.remove(&C);
    let regional = cluster.layout.keyspaces.get_mut(&REGIONAL).unwrap();
    regional.replicas.get_mut(&0).unwrap().remove(&AP);
    set_members(&mut cluster, &[A, B]);
    cluster.announce();
    cluster.delay = 0;
    cluster.advance(20 * SECOND);
    assert_eq!(cluster.value(A, "k"), Some("v".into()));
}

/// Otherwise a region would wait to join the group of another one.
#[test]
fn other_regions_have_no_say_in_the_founding_of_an_ordinary_partition() {
    let mut cluster = down(&[(A, US), (D, US), (B, EU)], &[A, B]);
    cluster.start_all(&[A, B]);
    cluster.advance(3 * SECOND);
    cluster.start(D);
    cluster.advance(3 * SECOND);

    assert!(cluster.machine(A).node.leads(PartitionId {
        keyspace: REGIONAL,
        index: 0
    }));
}

/// Until then, the old members may be needed to elect a leader.
#[test]
fn a_change_is_complete_when_the_leader_has_committed_the_new_members() {
    let mut cluster = running(&[(A, US), (B, EU), (C, AP), (D, AP)], &[A, B, C]);
    set_members(&mut cluster, &[A, B, D]);
    cluster.announce();

    let has_new_members = |cluster: &Cluster| {
        let raft = cluster.machines[&A].node.replicas[&PARTITION].raft();
        let members = raft.unwrap().membership();
        !members.is_joint() && members.voters.iter().any(|it| node_of(*it) == D)
    };
    let is_complete = |cluster: &Cluster| {
        let reports = BTreeMap::from([(A, cluster.view_of(A).settled)]);
        !cluster
            .layout
            .unsettled(&reports)
            .contains_key(&RegionId::ALL)
    };

    let until = cluster.now + 10 * SECOND;
    while !has_new_members(&cluster) {
        assert!(cluster.now < until, "the members never change");
        cluster.advance(1);
    }
    cluster.is_held = |it| matches!(it, Message::Consensus(_));
    cluster.advance(300 * MILLISECOND);
    assert!(!is_complete(&cluster));

    cluster.release();
    cluster.advance(SECOND);
    assert!(is_complete(&cluster));
}
