//! Copies on disks that run short of space.

use super::*;
use crate::KeyspaceKind;
use crate::growth::{Copier, Step};
use crate::state::ReplicaWipe;

const MIB: u64 = 1 << 20;
const LOW_BYTES: u64 = 1_024 * MIB;
const SCARCE_BYTES: u64 = 640 * MIB;

fn set_space(cluster: &mut Cluster, id: NodeId, space: DiskSpace) {
    cluster.input(id, Input::Disk(space));
}

fn set_free(cluster: &mut Cluster, id: NodeId, free_bytes: u64) {
    let room = RoomReading {
        free_bytes,
        low_bytes: LOW_BYTES,
        scarce_bytes: SCARCE_BYTES,
    };
    cluster.input(id, Input::Room(room));
}

fn shown(cluster: &Cluster, id: NodeId) -> CatchUpView {
    cluster.view_of(id).catching_up[&PARTITION]
}

/// Whether the copy of a node is deleted, if it is paused.
fn is_deleted(cluster: &Cluster, id: NodeId) -> Option<bool> {
    let view = cluster.view_of(id);
    Some(view.catching_up.get(&PARTITION)?.pause?.is_deleted)
}

fn has_data(cluster: &Cluster, id: NodeId) -> bool {
    ReplicaWipe::is_needed(PARTITION, &cluster.machines[&id].store).unwrap()
}

fn log_end(cluster: &Cluster, id: NodeId) -> u64 {
    let raft = cluster.machines[&id].node.replicas[&PARTITION].raft();
    raft.map_or(0, |it| it.last().index)
}

fn is_voter(cluster: &Cluster, id: NodeId) -> bool {
    cluster.view_of(id).votes.get(&PARTITION) == Some(&true)
}

fn hold_chunks(cluster: &mut Cluster) {
    cluster.is_held = |message| matches!(message, Message::Snapshot { .. });
}

/// Delivers five of about twenty chunks. The sixth is on its way.
fn deliver_five_chunks(cluster: &mut Cluster) {
    for _ in 0..5 {
        let (from, to, chunk) = cluster.held.pop_front().expect("a chunk of a snapshot");
        cluster.input(to, Input::Message(from, chunk));
        cluster.deliver_messages();
    }
}

/// C is dead, and D, which replaces it, has a quarter of the snapshot.
fn amid_a_snapshot() -> Cluster {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.overflow_logs(A);
    cluster.stop(C);

    hold_chunks(&mut cluster);
    cluster.place(US, &[A, B, D]);
    cluster.announce();
    cluster.start(D);
    while cluster.held.is_empty() {
        cluster.advance(100 * MILLISECOND);
    }

    // By then the sender has said how large the snapshot is.
    cluster.advance(500 * MILLISECOND);
    deliver_five_chunks(&mut cluster);
    cluster
}

/// D has the whole log, and stays a learner because E, which joins with it, has no room.
fn with_a_learner() -> Cluster {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");

    cluster.place(US, &[A, D, E]);
    cluster.announce();
    cluster.start_all(&[D, E]);
    set_space(&mut cluster, E, DiskSpace::Low);
    cluster.advance(5 * SECOND);

    assert!(has_data(&cluster, D) && !is_voter(&cluster, D));
    cluster
}

#[test]
fn a_snapshot_pauses_on_a_low_disk_and_goes_on_where_it_was() {
    let mut cluster = amid_a_snapshot();
    set_space(&mut cluster, D, DiskSpace::Low);
    cluster.release();
    cluster.advance(20 * SECOND);

    assert_eq!(shown(&cluster, D).copied_bytes / 1_000_000, 6);
    assert_eq!(is_deleted(&cluster, D), Some(false));
    cluster.must_put(A, "k", "meanwhile");

    // It holds up no other copy, at either end.
    assert_eq!(cluster.machine(A).node.services.moves(), 0);
    assert_eq!(cluster.machine(D).node.services.near_copies, 0);

    set_space(&mut cluster, D, DiskSpace::Enough);
    cluster.advance(8 * SECOND);
    assert!(is_voter(&cluster, D) && cluster.is_equal());

    let is_restart = |it: &Report| matches!(it, Report::SnapshotRestarted(..));
    assert_eq!(cluster.count(is_restart), 0);
    assert_eq!(cluster.count(|it| matches!(it, Report::CopyPaused(..))), 2);
}

#[test]
fn a_snapshot_that_must_begin_again_after_a_pause_does_not_count_as_stuck() {
    let mut cluster = amid_a_snapshot();
    set_space(&mut cluster, D, DiskSpace::Low);
    cluster.release();
    cluster.advance(2 * SECOND);
    cluster.fill(A);

    hold_chunks(&mut cluster);
    set_space(&mut cluster, D, DiskSpace::Enough);
    cluster.advance(8 * SECOND);
    assert!(!shown(&cluster, D).is_stuck);

    cluster.release();
    cluster.advance(2 * SECOND);
    assert!(is_voter(&cluster, D) && cluster.is_equal());
}

/// Without it, the group could not even commit the deletions that would free space.
#[test]
fn a_voter_gets_its_snapshot_while_all_disks_are_low() {
    for case in ["behind", "restarted", "damaged", "deleted once"] {
        let mut cluster = Cluster::new(&[A, B, C]);
        let (mut disk, mut store) = cluster.stop(C);
        cluster.overflow_logs(A);
        if case == "damaged" {
            cluster.start_on(C, disk, store);
            cluster.advance(2 * SECOND);
            (disk, store) = cluster.stop(C);
            store.clear_values();
        }

        let set_low = |cluster: &mut Cluster, id| {
            set_free(cluster, id, LOW_BYTES - 1);
            set_space(cluster, id, DiskSpace::Low);
        };
        hold_chunks(&mut cluster);
        cluster.stop(B);
        cluster.start_on(C, disk, store);
        set_low(&mut cluster, A);
        set_low(&mut cluster, C);
        cluster.advance(2 * SECOND);
        deliver_five_chunks(&mut cluster);

        if case == "restarted" {
            cluster.restart(C);
        } else if case == "deleted once" {
            set_space(&mut cluster, C, DiskSpace::Scarce);
            cluster.advance(SECOND);
            assert_eq!(is_deleted(&cluster, C), Some(true));
        }
        set_low(&mut cluster, C);
        cluster.release();
        cluster.advance(10 * SECOND);

        let delete = Write::new(Bytes::from("large-0"), WriteOp::Delete { context: None });
        let request = cluster.request(A, Operation::Write(Box::new(delete)));
        cluster.advance(2 * SECOND);
        assert!(
            matches!(cluster.outcome(request), Some(Outcome::Written(_))),
            "{case}"
        );
        assert!(cluster.is_equal(), "{case}");
    }
}

#[test]
fn a_deleted_snapshot_begins_again_only_when_all_of_it_fits() {
    let mut cluster = amid_a_snapshot();
    set_space(&mut cluster, D, DiskSpace::Scarce);
    cluster.release();
    cluster.advance(SECOND);
    assert_eq!(is_deleted(&cluster, D), Some(true));

    // The deletion has freed some space.
    set_free(&mut cluster, D, LOW_BYTES);
    let needed = shown(&cluster, D).pause.unwrap().needed_bytes;
    assert!(needed > LOW_BYTES + 48 * MIB, "{needed}");
    set_free(&mut cluster, D, needed - 1);
    set_space(&mut cluster, D, DiskSpace::Enough);
    cluster.advance(30 * SECOND);
    assert!(!has_data(&cluster, D));
    cluster.must_put(A, "k", "meanwhile");

    set_free(&mut cluster, D, needed);
    cluster.advance(8 * SECOND);
    assert!(is_voter(&cluster, D) && cluster.is_equal());
}

#[test]
fn a_node_that_restarts_on_a_full_disk_deletes_its_snapshot_and_begins_no_other() {
    let mut cluster = amid_a_snapshot();
    cluster.restart(D);
    set_space(&mut cluster, D, DiskSpace::Full);
    cluster.release();
    cluster.advance(5 * SECOND);

    assert!(!has_data(&cluster, D));
    assert!(shown(&cluster, D).pause.is_some());

    set_space(&mut cluster, D, DiskSpace::Enough);
    cluster.advance(8 * SECOND);
    assert!(is_voter(&cluster, D) && cluster.is_equal());
}

#[test]
fn a_learner_gets_no_entries_on_a_low_disk_and_is_deleted_on_a_scarce_one() {
    let mut cluster = with_a_learner();
    assert_eq!(log_end(&cluster, E), 0);
    assert_eq!(is_deleted(&cluster, E), Some(false));

    set_space(&mut cluster, D, DiskSpace::Low);
    cluster.advance(SECOND);
    let paused_at = log_end(&cluster, D);
    cluster.must_put(A, "k", "meanwhile");
    cluster.advance(10 * SECOND);
    assert_eq!(log_end(&cluster, D), paused_at);
    assert_eq!(is_deleted(&cluster, D), Some(false));
    assert_eq!(cluster.machine(A).node.services.moves(), 0);

    set_space(&mut cluster, D, DiskSpace::Scarce);
    cluster.advance(2 * SECOND);
    assert!(!has_data(&cluster, D));
    assert_eq!(is_deleted(&cluster, D), Some(true));

    set_space(&mut cluster, D, DiskSpace::Enough);
    set_space(&mut cluster, E, DiskSpace::Enough);
    cluster.advance(15 * SECOND);
    assert!(is_voter(&cluster, D) && is_voter(&cluster, E));

    cluster.consistency = Some(Consistency::Eventual);
    assert_eq!(cluster.value(D, "k"), Some("meanwhile".into()));
}

/// It cannot know whether it has become a voter, or has the last copy.
#[test]
fn a_learner_that_no_leader_answers_keeps_its_data() {
    let mut cluster = with_a_learner();
    cluster.cut(D, &[A, B, C]);
    set_space(&mut cluster, D, DiskSpace::Full);

    cluster.advance(10 * SECOND);
    assert!(has_data(&cluster, D));
}

#[test]
fn a_learner_keeps_the_data_that_its_node_has_started_with() {
    let mut cluster = with_a_learner();
    cluster.restart(D);
    set_space(&mut cluster, D, DiskSpace::Scarce);

    cluster.advance(10 * SECOND);
    assert!(has_data(&cluster, D));
    assert_eq!(is_deleted(&cluster, D), Some(false));
}

#[test]
fn a_learner_that_has_become_a_voter_unawares_is_not_deleted() {
    let mut cluster = with_a_learner();

    // On a full disk, D takes no entry. The leader makes it a voter before it hears that.
    cluster.is_held = |message| matches!(message, Message::IsMember { .. });
    set_space(&mut cluster, D, DiskSpace::Full);
    cluster.place(US, &[A, B, D]);
    cluster.announce();
    cluster.advance(SECOND);

    let voters = &cluster.view_of(A).groups[&PARTITION].voters;
    assert!(voters.iter().flatten().any(|it| it.node == D));

    cluster.release();
    cluster.advance(10 * SECOND);
    assert!(has_data(&cluster, D));
}

#[test]
fn a_voter_on_a_scarce_disk_still_makes_the_majority() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let (disk, store) = cluster.stop(C);
    cluster.must_put(A, "k", "missed");

    cluster.stop(B);
    cluster.start_on(C, disk, store);
    set_space(&mut cluster, C, DiskSpace::Scarce);
    cluster.advance(10 * SECOND);

    cluster.must_put(A, "k", "v");
    assert_eq!(is_deleted(&cluster, C), None);
}

#[test]
fn a_voter_without_a_state_keeps_its_log_when_its_snapshot_is_deleted() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.overflow_logs(A);
    cluster.advance(SECOND);

    let (disk, mut store) = cluster.stop(C);
    store.clear_values();
    hold_chunks(&mut cluster);
    cluster.start_on(C, disk, store);
    while cluster.held.is_empty() {
        cluster.advance(100 * MILLISECOND);
    }
    deliver_five_chunks(&mut cluster);

    set_space(&mut cluster, C, DiskSpace::Scarce);
    cluster.release();
    cluster.stop(B);
    cluster.advance(5 * SECOND);
    assert!(!has_data(&cluster, C));
    cluster.must_put(A, "k", "v");

    set_space(&mut cluster, C, DiskSpace::Enough);
    cluster.advance(5 * SECOND);
    assert!(cluster.is_equal());
}

/// A region with these nodes has been joining for 15 seconds.
fn with_a_new_region(nodes: &[NodeId], low: &[NodeId]) -> Cluster {
    let mut cluster = Cluster::new(&[A]);
    cluster.must_put(A, "k", vec![0; 500_000]);

    cluster.place(EU, nodes);
    let keyspace = cluster.layout.keyspaces.get_mut(&PARTITION.keyspace);
    keyspace.unwrap().joining.insert(EU);
    cluster.announce();
    cluster.start_all(nodes);
    for id in low {
        set_space(&mut cluster, *id, DiskSpace::Low);
    }

    cluster.advance(15 * SECOND);
    cluster
}

#[test]
fn a_new_region_is_not_filled_while_no_majority_has_room() {
    for (nodes, low) in [(&[D][..], &[D][..]), (&[D, E, F], &[E, F])] {
        let mut cluster = with_a_new_region(nodes, low);
        assert!(cluster.machine(low[0]).log_bytes < 500_000);
        assert_eq!(is_deleted(&cluster, low[0]), Some(false));

        set_space(&mut cluster, low[0], DiskSpace::Enough);
        cluster.advance(10 * SECOND);
        assert_eq!(cluster.value(D, "k").map(|it| it.len()), Some(500_000));
        assert!(low.iter().all(|id| is_deleted(&cluster, *id).is_none()));
    }
}

#[test]
fn one_low_disk_of_three_does_not_keep_a_new_region_from_serving() {
    for low in [D, F] {
        let mut cluster = with_a_new_region(&[D, E, F], &[low]);
        assert_eq!(cluster.value(E, "k").map(|it| it.len()), Some(500_000));
        assert_eq!(is_deleted(&cluster, low), None);
    }
}

const GROWN: KeyspaceId = KeyspaceId(2);

/// A cluster whose keyspace has just begun to grow into [`GROWN`].
fn growing() -> Cluster {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");

    let layout = &mut cluster.layout;
    let mut copy = layout.keyspaces[&PARTITION.keyspace].clone();
    copy.replicas = PartitionId::indexes(KeyspaceKind::Http, 2)
        .map(|index| (index, BTreeMap::from([(US, vec![A, B, C])])))
        .collect();
    layout.keyspaces.insert(GROWN, copy);
    layout.growth = Some(Growth {
        source: PARTITION.keyspace,
        copy: GROWN,
        stage: 1,
        is_closed: false,
    });
    cluster.announce();
    cluster
}

#[test]
fn the_copy_of_a_growth_that_is_aborted_before_its_switch_is_deleted_at_once() {
    let mut cluster = growing();
    let has_copy = |cluster: &mut Cluster| {
        let mut partitions = cluster.machine(A).node.replicas.keys();
        partitions.any(|it| it.keyspace == GROWN)
    };
    cluster.advance(5 * SECOND);
    assert!(has_copy(&mut cluster));

    cluster.layout.keyspaces.remove(&GROWN);
    cluster.layout.growth = None;
    cluster.announce();
    cluster.advance(5 * SECOND);
    assert!(!has_copy(&mut cluster));
}

#[test]
fn a_growth_is_aborted_if_only_a_follower_lacks_room() {
    let mut cluster = growing();
    set_space(&mut cluster, C, DiskSpace::Borrowed);
    cluster.advance(5 * SECOND);

    let mut copier = Copier::new(&cluster.layout_of(A), PARTITION, 100).unwrap();
    let mut step = copier.next(Vec::new());
    while let Step::Send(requests) = step {
        step = copier.next(requests.into_iter().map(|it| cluster.call(A, it)).collect());
    }
    assert_eq!(step, Step::Abort("a disk is nearly full"));
}
