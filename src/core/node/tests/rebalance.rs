//! Changes of the layout.

use sterna_consensus::{HardState, Persist};

use super::*;
use crate::state::ReplicaWipe;
use crate::{Read as _, Store as _};

impl Cluster {
    /// Gives the partition other replicas, and tells the running nodes.
    fn move_to(&mut self, nodes: &[NodeId]) {
        self.place(US, nodes);
        self.announce();
    }

    fn has_partition(&self, id: NodeId) -> bool {
        self.machines[&id].node.replicas.contains_key(&PARTITION)
    }
}

#[test]
fn a_partition_moves_to_other_nodes() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    cluster.move_to(&[D, E, F]);
    cluster.start_all(&[D, E, F]);
    cluster.advance(10 * SECOND);
    assert_eq!(cluster.leader(), Some(D));
    assert_eq!(cluster.value(A, "k"), Some(Bytes::from("v")));

    // The old replicas are not deleted yet, but do not answer any more.
    cluster.must_put(D, "k", "new");
    cluster.consistency = Some(Consistency::Eventual);
    assert_eq!(cluster.value(A, "k"), Some(Bytes::from("new")));
    cluster.consistency = None;

    // A node restarts before it has deleted its data.
    cluster.restart(B);
    cluster.advance(5 * SECOND);
    assert!(cluster.has_partition(B));
    cluster.now += u64::try_from(DELETE_AFTER.as_micros()).unwrap();
    cluster.advance(5 * SECOND);
    for id in [A, B, C] {
        assert!(!cluster.has_partition(id), "{id:?}");
        assert_eq!(cluster.value(id, "k"), Some(Bytes::from("new")));
    }
    // And it starts without the partition.
    cluster.restart(B);
    assert!(!cluster.has_partition(B));
}

#[test]
fn a_removed_replica_that_is_added_again_stays_although_its_node_has_an_old_layout() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    cluster.move_to(&[B, C, D]);
    cluster.start(D);
    cluster.advance(10 * SECOND);

    cluster.place(US, &[B, C, A]);
    cluster.layout.epoch += 1;
    for id in [B, C, D] {
        cluster.announce_to(id);
    }
    cluster.advance(10 * SECOND);
    cluster.must_put(B, "k", "new");

    cluster.now += u64::try_from(DELETE_AFTER.as_micros()).unwrap();
    cluster.advance(5 * SECOND);
    assert!(cluster.has_partition(A));
    assert!(!cluster.has_partition(D));

    cluster.announce_to(A);
    cluster.stop(B);
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.value(A, "k"), Some(Bytes::from("new")));
}

#[test]
fn a_purge_deletes_a_moved_replica_early_unless_it_leaves_its_partition_out() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    cluster.move_to(&[B, C, D]);
    cluster.start(D);
    cluster.advance(10 * SECOND);

    cluster.purge_logs(A, &[]);
    cluster.advance(SECOND);
    assert_eq!(cluster.purge_logs(A, &[(PARTITION, 1)]).leaving, 1);

    cluster.advance(SECOND);
    assert_eq!(cluster.purge_logs(A, &[(PARTITION, 1)]).leaving, 0);
    assert!(!cluster.has_partition(A));
    assert_eq!(cluster.value(A, "k"), Some(Bytes::from("v")));
}

#[test]
fn a_purge_keeps_a_replica_that_is_still_needed_or_was_dropped() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    let outlasts_a_purge = |cluster: &mut Cluster| {
        cluster.advance(10 * SECOND);
        cluster.purge_logs(A, &[(PARTITION, 1)]);
        cluster.advance(SECOND);
        cluster.has_partition(A)
    };

    // The new node is down, so the move cannot begin.
    cluster.move_to(&[B, C, D]);
    assert!(outlasts_a_purge(&mut cluster));

    cluster.layout.keyspaces.remove(&PARTITION.keyspace);
    cluster.announce();
    assert!(outlasts_a_purge(&mut cluster));
}

/// The move does not begin while a new node is missing, so none of the new replicas hears from the leader.
#[test]
fn a_partition_that_waits_to_leave_all_its_nodes_serves_everywhere() {
    let mut cluster = Cluster::in_two_regions(&[A, B], &[C]);
    cluster.move_to(&[D, E, F]);
    cluster.start_all(&[D, E]);
    cluster.advance(5 * SECOND);

    for id in [A, B, D, E, C] {
        let value = format!("from {id:?}");
        cluster.must_put(id, "k", value.clone());
        cluster.advance(3 * SECOND);

        for reader in [A, B, D, C] {
            let found = cluster.value(reader, "k");
            assert_eq!(found, Some(Bytes::from(value.clone())), "at {reader:?}");
        }
    }
}

/// The replica has a log from an earlier change, but is no member any more.
#[test]
fn so_it_does_at_a_node_that_has_had_the_partition_before() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.move_to(&[A, B, D]);
    cluster.start(D);
    cluster.advance(10 * SECOND);
    cluster.move_to(&[A, B, C]);
    cluster.advance(10 * SECOND);

    cluster.move_to(&[D, E, F]);
    cluster.start(E);
    cluster.advance(5 * SECOND);

    cluster.must_put(D, "k", "v");
    assert_eq!(cluster.value(D, "k"), Some(Bytes::from("v")));
}

#[test]
fn a_deletion_goes_on_after_a_restart() {
    let rows_of = |store: &Memory| ReplicaWipe::new(PARTITION, 1).next_rows(store).unwrap();
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    cluster.move_to(&[D, E, F]);
    cluster.start_all(&[D, E, F]);
    cluster.advance(10 * SECOND);

    let whole = cluster.machine(B).store.clone();
    cluster.now += u64::try_from(DELETE_AFTER.as_micros()).unwrap();
    cluster.advance(5 * SECOND);

    // The node stops when its log is deleted, and some of the rows.
    let rows = rows_of(&whole);
    for deleted in 0..rows.len() {
        let (disk, mut store) = cluster.stop(B);
        for (space, name) in &rows[deleted..] {
            store.set(*space, name.clone(), whole.get(*space, name).unwrap());
        }

        cluster.start_on(B, disk, store);
        cluster.advance(5 * SECOND);

        assert_eq!(rows_of(&cluster.machine(B).store), [], "after {deleted}");
        assert!(!cluster.has_partition(B));
    }
    assert!(rows.len() > 2);
    assert_eq!(cluster.value(B, "k"), Some(Bytes::from("v")));
}

/// The leader is among those that are removed. It learns nothing about entries after its removal.
#[test]
fn the_outcome_of_every_write_is_known_while_a_partition_moves() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    cluster.move_to(&[D, E, F]);
    cluster.start_all(&[D, E, F]);
    let (mut delivered, mut writes) = (0, Vec::new());
    for _ in 0..500 {
        cluster.now += 10 * MILLISECOND;
        for id in [A, B, C, D, E, F] {
            cluster.input(id, Input::Tick);
            while let Some((from, to, message)) = cluster.sent.pop_front() {
                cluster.input(to, Input::Message(from, message));
                delivered += 1;
                if delivered % 100 == 0 {
                    writes.push(cluster.put(A, "k", "v"));
                }
            }
        }
    }
    assert_eq!(cluster.leader(), Some(D));
    cluster.advance(SECOND);
    for write in writes {
        let outcome = cluster.outcomes.get(&write);
        assert!(matches!(outcome, Some(Outcome::Written(_))), "{outcome:?}");
    }
}

/// The new nodes start while they cannot reach the others.
#[test]
fn a_group_that_moves_is_not_created_again() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    for (old, new) in [A, B, C]
        .into_iter()
        .flat_map(|old| [D, E, F].map(|new| (old, new)))
    {
        cluster.cuts.extend([(old, new), (new, old)]);
    }
    cluster.move_to(&[D, E, F]);
    cluster.start_all(&[D, E, F]);
    cluster.advance(5 * SECOND);
    assert!(cluster.machine(D).node.replicas[&PARTITION].is_uninitialized());
    cluster.cuts.clear();
    cluster.advance(10 * SECOND);
    assert_eq!(cluster.value(D, "k"), Some(Bytes::from("v")));
}

/// The change is undone before the data is deleted.
#[test]
fn a_replica_that_is_leaving_can_return() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "old");
    cluster.move_to(&[A, B, D]);
    cluster.start(D);
    cluster.advance(5 * SECOND);
    cluster.must_put(A, "k", "new");
    cluster.move_to(&[A, B, C]);
    cluster.advance(5 * SECOND);
    cluster.stop(B);
    assert_eq!(cluster.value(C, "k"), Some(Bytes::from("new")));
    assert!(cluster.count(|report| matches!(report, Report::FetchingSnapshot(..))) <= 1);
}

/// Otherwise the node would change no other partition after a few keyspaces were dropped.
#[test]
fn a_partition_that_nobody_wants_is_not_moving() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    cluster.move_to(&[]);
    cluster.advance(5 * SECOND);
    for machine in cluster.machines.values() {
        assert_eq!(machine.node.services.moves(), 0);
    }
}

/// A node has voted for a leader and crashed before it had a log. Then its partition moved. The group still needs its vote.
#[test]
fn a_voter_without_a_log_stays_until_it_is_replaced() {
    let mut cluster = Cluster::down(&[A, C]);
    cluster.layout.nodes.insert(B, US);
    let vote = Persist {
        id: 0,
        hard_state: Some(HardState {
            term: 1,
            ..HardState::default()
        }),
        log_start: None,
        log: None,
    };
    let mut store = Memory::default();
    store.write_log(PARTITION, vote);
    cluster.start_on(B, DiskId(2), store);
    assert!(cluster.has_partition(B));
}

#[test]
fn a_new_replica_is_not_needed_for_a_majority_before_it_has_caught_up() {
    let mut cluster = Cluster::new(&[A, B, C]);
    for number in 0..150 {
        cluster.must_put(A, "k", number.to_string());
    }

    cluster.move_to(&[A, B, D]);
    cluster.start(D);
    cluster.machine(D).is_hung = true;
    cluster.advance(2 * SECOND);

    cluster.stop(B);
    cluster.must_put(A, "k", "with A and C");
}

#[test]
fn a_region_leaves_only_when_the_others_have_its_changes() {
    let is_settled = |cluster: &Cluster| cluster.view_of(D).settled.partitions.contains(&PARTITION);
    let mut cluster = Cluster::in_two_regions(&[A], &[D]);
    cluster.cut(A, &[D]);
    cluster.must_put(D, "k", "v");

    let keyspace = cluster.layout.keyspaces.get_mut(&PARTITION.keyspace);
    keyspace.unwrap().closing.insert(EU);
    cluster.announce();
    cluster.advance(3 * SECOND);
    assert!(!is_settled(&cluster));

    cluster.connect(A, D);
    cluster.advance(3 * SECOND);
    assert!(is_settled(&cluster));
    assert_eq!(cluster.value(A, "k"), Some(Bytes::from("v")));
}

/// C returns with the old voters. With the vote of the new, empty replica on B, it would lead without the last write.
#[test]
fn a_replica_that_is_made_again_remembers_the_log_that_it_has_deleted() {
    for is_restarted in [false, true] {
        let mut cluster = Cluster::new(&[A, B, C]);
        let (disk, store) = cluster.stop(C);
        cluster.must_put(A, "k", "v");
        cluster.move_to(&[A, D, E]);
        cluster.start_all(&[D, E]);
        cluster.advance(10 * SECOND);

        cluster.now += u64::try_from(DELETE_AFTER.as_micros()).unwrap();
        cluster.advance(5 * SECOND);
        assert!(!cluster.has_partition(B));
        if is_restarted {
            cluster.restart(B);
        }

        // Only B and C hear of the way back.
        let others = [A, D, E].map(|id| (id, cluster.stop(id)));
        cluster.move_to(&[A, B, C]);
        cluster.start_on(C, disk, store);
        cluster.advance(5 * SECOND);
        assert_eq!(cluster.leader(), None);

        for (id, (disk, store)) in others {
            cluster.start_on(id, disk, store);
        }
        cluster.advance(15 * SECOND);
        assert_eq!(cluster.value(C, "k"), Some(Bytes::from("v")));
    }
}
