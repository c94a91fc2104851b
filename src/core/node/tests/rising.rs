//! What a partition does while it is below the lowest cluster version, and what must not keep it from rising.

use sterna_consensus::{Entry, LogStart, Membership, Payload, Persist, Position};

use super::old_data::OldLog;
use super::*;
use crate::growth::{Copier, Step};
use crate::{Command, KeyspaceKind, NO_CLUSTER_VERSION};

/// A cluster version that no node runs at.
const OLD_VERSION: u16 = 7;

/// A cluster of which no node runs, after a change of its topology.
fn stopped(nodes: &[NodeId]) -> Cluster {
    let mut cluster = Cluster::down(nodes);
    cluster.layout.cluster_version = CLUSTER_VERSION_MIN;
    cluster.layout.epoch = 1;
    cluster
}

/// A log that ends with a write of `old` to the key `k`, and the index of that entry.
fn old_log(cluster: &Cluster, region: RegionId) -> (OldLog, usize) {
    let mut log = cluster.old_log(region, OLD_VERSION);
    let end = log.write(put("k", "old"));
    (log, end)
}

/// Starts these nodes with that log, which they have applied.
fn start_old(cluster: &mut Cluster, region: RegionId, nodes: &[NodeId]) {
    let (log, end) = old_log(cluster, region);
    for &id in nodes {
        cluster.start_old(id, log.store(end, end));
    }
}

fn read_locally(cluster: &mut Cluster, id: NodeId) -> RequestId {
    cluster.consistency = Some(Consistency::Eventual);
    let request = cluster.request(id, get("k"));
    cluster.consistency = None;
    request
}

/// The value that a read has returned.
fn found(cluster: &Cluster, request: RequestId) -> Option<Bytes> {
    let Some(Outcome::Read(Data::Value(value), _)) = cluster.outcome(request) else {
        panic!("{:?}", cluster.outcome(request));
    };
    value.live.into_iter().next().map(|entry| entry.value)
}

/// The commands in the log of a node, after an index.
fn commands_after(cluster: &Cluster, id: NodeId, index: usize) -> Vec<Bytes> {
    let log = cluster.machines[&id]
        .store
        .log(cluster.partition())
        .unwrap();
    let commands = log.entries[index..].iter().filter_map(|entry| {
        let Payload::Command(command) = &entry.payload else {
            return None;
        };
        Some(command.clone())
    });
    commands.collect()
}

fn raise(cluster_version: u16) -> Bytes {
    encode(&Command::Raise { cluster_version })
}

#[test]
fn a_leader_proposes_only_the_rise_and_requests_wait_for_it() {
    let mut cluster = stopped(&[A, B, C]);
    let (_, end) = old_log(&cluster, US);
    start_old(&mut cluster, US, &[A, B, C]);
    for id in [A, B, C] {
        cluster.pause_writer(id);
    }
    cluster.advance(2 * SECOND);

    let reads = [A, B].map(|id| cluster.request(id, get("k")));
    let writes = [A, B].map(|id| cluster.put(id, "other", "new"));
    cluster.advance(2 * SECOND);
    assert_eq!(cluster.outcomes, BTreeMap::new());
    assert_eq!(
        commands_after(&cluster, A, end),
        [raise(CLUSTER_VERSION_MIN)]
    );

    for id in [A, B, C] {
        cluster.apply(id);
    }
    cluster.advance(SECOND);
    for read in reads {
        assert_eq!(found(&cluster, read), Some("old".into()));
    }
    for write in writes {
        assert!(matches!(cluster.outcome(write), Some(Outcome::Written(_))));
    }
}

#[test]
fn a_leader_evaluates_nothing_before_it_has_risen() {
    let mut cluster = stopped(&[A]);
    let keyspace = cluster.layout.keyspaces.get_mut(&PARTITION.keyspace);
    let regions = BTreeMap::from([(US, vec![A])]);
    keyspace.unwrap().replicas = BTreeMap::from([(PartitionId::ONLY, regions)]);

    start_old(&mut cluster, US, &[A]);
    cluster.pause_writer(A);
    cluster.machine(A).runs_jobs = true;
    cluster.send_batch(A);
    cluster.advance(2 * SECOND);
    assert!(cluster.machine(A).rounds.is_empty());

    cluster.apply(A);
    cluster.advance(200 * MILLISECOND);
    let (_, round) = cluster.machine(A).rounds.front().unwrap();
    assert_eq!(round.cluster_version, CLUSTER_VERSION_MIN);
}

#[test]
fn a_replica_without_a_majority_answers_eventual_reads_before_it_rises() {
    let mut cluster = stopped(&[A, B, C]);
    start_old(&mut cluster, US, &[C]);
    cluster.advance(2 * SECOND);

    let read = read_locally(&mut cluster, C);
    assert_eq!(found(&cluster, read), Some("old".into()));
    assert!(cluster.version_of(C) < CLUSTER_VERSION_MIN);

    // One node stays down.
    start_old(&mut cluster, US, &[B]);
    cluster.advance(3 * SECOND);
    assert_eq!(cluster.version_of(C), CLUSTER_VERSION_MIN);
}

#[test]
fn a_region_that_accepts_no_writes_rises() {
    let mut cluster = stopped(&[A]);
    let keyspace = cluster.layout.keyspaces.get_mut(&PARTITION.keyspace);
    keyspace.unwrap().closing.insert(US);

    start_old(&mut cluster, US, &[A]);
    cluster.advance(2 * SECOND);
    assert_eq!(cluster.value(A, "k"), Some("old".into()));
}

#[test]
fn backlogs_cross_only_after_the_rise() {
    let mut cluster = stopped(&[A]);
    cluster.place(EU, &[D]);
    for (region, id, step) in [(US, A, 1), (EU, D, 10)] {
        let mut log = cluster.old_log(region, OLD_VERSION);
        let end = log.write(Write::new("n".into(), WriteOp::Add(step)));
        cluster.start_old(id, log.store(end, end));
    }
    cluster.pause_writer(A);
    cluster.connect(A, D);

    cluster.is_held = |message| {
        matches!(
            message,
            Message::Region { from: US, .. } | Message::Link(LinkMessage::Segment(..))
        )
    };
    cluster.advance(5 * SECOND);
    assert!(cluster.held.iter().all(|(from, ..)| *from != A));

    cluster.release();
    cluster.apply(A);
    cluster.advance(5 * SECOND);
    assert_eq!([A, D].map(|id| cluster.counter(id)), [11, 11]);
}

/// The previous leader may have proposed an earlier version, the same one, or the newest.
#[test]
fn a_rise_that_a_crash_has_left_uncommitted_does_no_harm() {
    for cluster_version in OLD_VERSION + 1..=CLUSTER_VERSION {
        let mut cluster = stopped(&[A, B, C]);
        cluster.layout.cluster_version = cluster_version.max(CLUSTER_VERSION_MIN);

        let (mut log, applied) = old_log(&cluster, US);
        log.push(&Command::Raise { cluster_version });
        let end = log.write(put("k", "after"));
        cluster.start_old(A, log.store(end, applied));
        cluster.start_old(B, log.store(applied, applied));
        cluster.advance(3 * SECOND);

        assert_eq!(cluster.value(B, "k"), Some("after".into()));
        assert_eq!(cluster.version_of(B), cluster.layout.cluster_version);
        assert!(cluster.is_equal());
    }
}

#[test]
fn the_replica_that_makes_the_majority_gets_a_snapshot_of_the_old_state() {
    let mut cluster = stopped(&[A, B, C]);
    let (mut log, first) = old_log(&cluster, US);
    let end = log.write(put("k", "compacted"));

    let log_start = LogStart {
        position: Position {
            term: 1,
            index: end as u64,
        },
        membership: Membership::of([A, B, C].map(|id| replica_id(id, DiskId(id.0)))),
    };
    let compaction = Persist {
        log_start: Some(log_start),
        ..Persist::default()
    };
    let mut compacted = log.store(end, end);
    compacted.write_log(PARTITION, compaction);

    cluster.start_old(A, compacted);
    cluster.start_old(B, log.store(first, first));
    cluster.advance(4 * SECOND);

    let copies = cluster.count(|it| matches!(it, Report::FetchingSnapshot(..)));
    assert_eq!(copies, 1);
    assert_eq!(cluster.value(B, "k"), Some("compacted".into()));
    assert_eq!(cluster.version_of(B), CLUSTER_VERSION_MIN);
    assert!(cluster.is_equal());
}

#[test]
fn nodes_with_full_disks_rise_and_answer_eventual_reads() {
    let mut cluster = stopped(&[A, B, C]);
    start_old(&mut cluster, US, &[A, B, C]);
    for id in [A, B, C] {
        cluster.input(id, Input::Disk(DiskSpace::Full));
    }
    cluster.advance(4 * SECOND);

    for id in [A, B, C] {
        assert_eq!(cluster.version_of(id), CLUSTER_VERSION_MIN);
        let read = read_locally(&mut cluster, id);
        assert_eq!(found(&cluster, read), Some("old".into()));
    }

    // Then they leave the consensus, as any full node does.
    assert_eq!(cluster.leader(), None);
}

#[test]
fn a_node_with_a_full_disk_takes_no_large_backlog() {
    let mut cluster = stopped(&[A, B, C]);
    let (mut log, first) = old_log(&cluster, US);
    let large = (0..40).map(|_| log.write(put("large", vec![0; 1_000_000])));
    let end = large.max().unwrap();

    cluster.start_old(A, log.store(end, first));
    cluster.start_old(C, log.store(first, first));
    cluster.input(C, Input::Disk(DiskSpace::Full));
    cluster.advance(3 * SECOND);
    assert!((1..=16 << 20).contains(&cluster.machine(C).log_bytes));
    assert_eq!(cluster.version_of(C), OLD_VERSION);

    cluster.input(C, Input::Disk(DiskSpace::Enough));
    cluster.advance(3 * SECOND);
    assert_eq!(cluster.version_of(C), CLUSTER_VERSION_MIN);
}

#[test]
fn repeated_entries_take_no_further_space_on_a_full_disk() {
    let mut cluster = stopped(&[A, B, C]);
    let (mut log, first) = old_log(&cluster, US);
    let large = (0..4).map(|_| log.write(put("large", vec![0; 1_000_000])));
    let end = large.max().unwrap();

    cluster.start_old(A, log.store(end, first));
    cluster.start_old(C, log.store(first, first));
    cluster.input(C, Input::Disk(DiskSpace::Full));

    cluster.is_held = |message| matches!(message, Message::Consensus(_));
    for _ in 0..300 {
        cluster.advance(10 * MILLISECOND);
        while let Some((from, to, message)) = cluster.held.pop_front() {
            let copies = if to == C { 40 } else { 1 };
            for _ in 0..copies {
                cluster.input(to, Input::Message(from, message.clone()));
            }
        }
    }
    assert_eq!(cluster.version_of(C), CLUSTER_VERSION_MIN);
}

/// The newest version waits until that region has stored it.
#[test]
fn a_strong_partition_rises_while_a_region_is_down() {
    let mut cluster = stopped(&[A]);
    cluster.layout.cluster_version = CLUSTER_VERSION;
    cluster.layout.nodes.extend([(D, EU), (F, RegionId(3))]);
    let keyspace = cluster.layout.keyspaces.get_mut(&PARTITION.keyspace);
    let members = BTreeMap::from([(RegionId::ALL, vec![A, D, F])]);
    keyspace.unwrap().replicas = BTreeMap::from([(0, members)]);

    start_old(&mut cluster, RegionId::ALL, &[A, D]);
    cluster.advance(10 * SECOND);
    assert_eq!(cluster.value(D, "k"), Some("old".into()));
    assert_eq!(cluster.version_of(D), CLUSTER_VERSION_MIN);
}

/// A node may have to read the topology to learn the cluster version.
#[test]
fn the_metadata_rises_on_nodes_without_a_cluster_version() {
    let mut cluster = Cluster::down(&[A, B, C]);
    let keyspace = cluster.layout.keyspaces[&PARTITION.keyspace].clone();
    cluster.layout.keyspaces.insert(METADATA, keyspace);
    cluster.layout.cluster_version = NO_CLUSTER_VERSION;
    cluster.start_all(&[A, B, C]);
    cluster.advance(4 * SECOND);

    let held = cluster.put(B, "k", "v");
    cluster.keyspace = METADATA;
    cluster.must_put(B, "topology", "first");
    assert_eq!(cluster.value(C, "topology"), Some("first".into()));

    assert_eq!(cluster.outcome(held), None);
    assert_eq!(cluster.version_of(A), CLUSTER_VERSION_MIN);
}

#[test]
fn a_move_goes_on() {
    let mut cluster = stopped(&[A, B, C]);
    let (log, end) = old_log(&cluster, US);
    cluster.place(US, &[A, B, D]);

    for id in [A, B] {
        cluster.start_old(id, log.store(end, end));
    }
    cluster.start(D);
    cluster.advance(5 * SECOND);

    cluster.stop(A);
    cluster.advance(3 * SECOND);
    assert_eq!(cluster.value(D, "k"), Some("old".into()));
}

/// The parent is old, and its children are new.
#[test]
fn a_growth_goes_on() {
    const COPY: KeyspaceId = KeyspaceId(2);

    let mut cluster = stopped(&[A]);
    let (log, end) = old_log(&cluster, US);
    let mut copy = cluster.layout.keyspaces[&PARTITION.keyspace].clone();
    copy.replicas = PartitionId::indexes(KeyspaceKind::Http, 2)
        .map(|index| (index, BTreeMap::from([(US, vec![A])])))
        .collect();
    cluster.layout.keyspaces.insert(COPY, copy);
    cluster.layout.growth = Some(Growth {
        source: PARTITION.keyspace,
        copy: COPY,
        stage: 1,
        is_closed: true,
    });
    cluster.start_old(A, log.store(end, end));

    let mut copier = Copier::new(&cluster.layout_of(A), PARTITION, 100).unwrap();
    let mut outcomes = Vec::new();
    for _ in 0..20 {
        outcomes = match copier.next(outcomes) {
            Step::Send(requests) => requests.into_iter().map(|it| cluster.call(A, it)).collect(),
            Step::Pause => Vec::new(),
            Step::Abort(reason) => panic!("{reason}"),
        };
    }

    cluster.layout.growth = None;
    cluster.layout.keyspaces.remove(&PARTITION.keyspace);
    cluster.keyspace = COPY;
    cluster.announce();
    cluster.advance(SECOND);
    assert_eq!(cluster.value(A, "k"), Some("old".into()));
}

/// Its region has begun alone, and has restarted before it knew the cluster version.
#[test]
fn a_leader_that_learns_the_version_before_it_has_risen_waits_for_the_other_regions() {
    let mut cluster = Cluster::down(&[A]);
    cluster.place(EU, &[D]);
    cluster.layout.cluster_version = NO_CLUSTER_VERSION;

    let log = cluster.old_log(US, crate::FIRST_CLUSTER_VERSION);
    cluster.start_old(A, log.store(3, 3));
    cluster.pause_writer(A);
    cluster.advance(4 * SECOND);

    cluster.layout.cluster_version = CLUSTER_VERSION_MIN;
    cluster.is_held = |message| matches!(message, Message::Region { .. } | Message::Link(_));
    start_old(&mut cluster, EU, &[D]);
    cluster.connect(A, D);
    cluster.input(A, Input::Layout(Box::new(cluster.layout_of(A))));
    cluster.apply(A);

    let read = cluster.request(A, get("k"));
    cluster.advance(500 * MILLISECOND);
    cluster.release();
    cluster.advance(5 * SECOND);
    assert_eq!(found(&cluster, read), Some("old".into()));
}

/// Founders of 0.6.0 write these entries, and Raft would not notice if others differed.
#[test]
fn named_founders_begin_a_strong_partition_with_version_11() {
    let mut cluster = Cluster::down(&[A, B, C]);
    let keyspace = cluster.layout.keyspaces.get_mut(&PARTITION.keyspace);
    let members = BTreeMap::from([(RegionId::ALL, vec![A, B, C])]);
    keyspace.unwrap().replicas = BTreeMap::from([(0, members)]);

    let disks = [A, B, C].map(|id| (id, DiskId(id.0)));
    let founders = &mut cluster.layout.founders;
    founders.insert(PARTITION.keyspace, disks.into());
    cluster.start(A);
    cluster.advance(SECOND);

    let voters = Membership::of(disks.map(|(id, disk)| replica_id(id, disk)));
    let payloads = [Payload::Membership(voters), Payload::Command(raise(11))];
    let log = cluster.machine(A).store.log(PARTITION).unwrap();
    assert_eq!(
        log.entries,
        payloads.map(|payload| Entry { term: 0, payload })
    );
}

/// A node of 0.6.0 sends these messages until it knows the cluster version.
#[test]
fn a_request_without_a_fence_is_served_and_a_goodbye_ends_a_neighbour() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");

    let request = Request::new(PARTITION.keyspace, get("k"), Consistency::Regional);
    let request = Message::Request {
        id: 7,
        may_forward: false,
        timeout_micros: SECOND,
        request: Box::new(request),
    };
    cluster.is_held = |message| matches!(message, Message::Response { id: 7, .. });
    cluster.input(A, Input::Message(B, request));
    cluster.deliver_messages();

    let Some((A, B, Message::Response { answer, .. })) = cluster.held.pop_front() else {
        panic!("no response");
    };
    assert!(matches!(
        *answer,
        Answer::Done(Outcome::Read(..)) | Answer::Unconfirmed(Outcome::Read(..), _)
    ));

    cluster.input(A, Input::Message(B, Message::Goodbye { last: 7 }));
    assert!(cluster.view_of(A).silent.contains(&B));
}
