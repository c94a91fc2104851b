//! A limit of the topology file never keeps its own correction from working.

use super::*;

const METADATA_PARTITION: PartitionId = PartitionId {
    keyspace: METADATA,
    index: 0,
};

/// Three nodes that also have the metadata keyspace.
fn with_metadata() -> Cluster {
    let mut cluster = Cluster::down(&[A, B, C]);
    let keyspace = cluster.layout.keyspaces[&PARTITION.keyspace].clone();
    cluster.layout.keyspaces.insert(METADATA, keyspace);

    for id in [A, B, C] {
        cluster.start(id);
    }
    cluster.advance(4 * SECOND);
    cluster
}

fn has_all_metadata(cluster: &Cluster, id: NodeId) -> bool {
    let root = |id| {
        let applied = cluster.machines[&id].node.applied(METADATA_PARTITION);
        applied.map(|applied| applied.root)
    };
    root(id) == root(A)
}

/// Lets C miss so many writes to these keyspaces that it must copy them.
fn leave_behind(cluster: &mut Cluster, keyspaces: &[KeyspaceId]) {
    let (disk, store) = cluster.stop(C);
    for keyspace in keyspaces {
        cluster.keyspace = *keyspace;
        cluster.overflow_logs(A);
    }
    cluster.start_on(C, disk, store);
}

#[test]
fn full_nodes_change_their_metadata_and_nothing_else() {
    let mut cluster = with_metadata();
    for id in [A, B, C] {
        cluster.input(id, Input::Disk(DiskSpace::Full));
    }

    // They must also elect a leader.
    cluster.restart(A);
    cluster.input(A, Input::Disk(DiskSpace::Full));
    cluster.advance(5 * SECOND);

    let data = cluster.put(B, "k", "v");
    cluster.keyspace = METADATA;
    cluster.must_put(B, "topology", "corrected");

    assert_eq!(cluster.value(A, "topology"), Some("corrected".into()));
    assert!(!matches!(cluster.outcome(data), Some(Outcome::Written(_))));
}

#[test]
fn a_node_that_only_exports_leads_the_topology_only_if_no_other_can() {
    let mut cluster = with_metadata();
    let leader =
        |cluster: &Cluster| cluster.machines[&B].node.replicas[&METADATA_PARTITION].leader();
    assert_eq!(leader(&cluster), Some(A));

    // A is the preferred leader, so the others would hand back to it. In the end, C has nobody to hand over to.
    for exporters in [&[A, B][..], &[C]] {
        for id in exporters {
            cluster.machine(*id).node.set_export_only();
        }
        cluster.advance(5 * SECOND);

        for _ in 0..30 {
            cluster.advance(SECOND);
            assert_eq!(leader(&cluster), Some(C));
        }
    }
}

#[test]
fn full_nodes_copy_their_metadata() {
    let mut cluster = with_metadata();
    leave_behind(&mut cluster, &[METADATA]);
    for id in [A, B, C] {
        cluster.input(id, Input::Disk(DiskSpace::Full));
    }

    // Ticks pass between the chunks, and each of them would drop another snapshot on a full disk.
    cluster.is_held = |message| matches!(message, Message::Snapshot { .. });
    for _ in 0..60 {
        cluster.advance(200 * MILLISECOND);
        if let Some((from, to, chunk)) = cluster.held.pop_front() {
            cluster.input(to, Input::Message(from, chunk));
        }
    }

    assert!(has_all_metadata(&cluster, C));
}

#[test]
fn a_copy_goes_on_when_its_rate_is_corrected() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.layout.limits.copy_bytes_per_second = 50;
    cluster.announce();
    leave_behind(&mut cluster, &[PARTITION.keyspace]);

    cluster.advance(10 * SECOND);
    assert!(!cluster.is_equal());

    cluster.layout.limits.copy_bytes_per_second = 64 << 20;
    cluster.announce();
    cluster.advance(3 * SECOND);
    assert!(cluster.is_equal());
}

#[test]
fn the_rate_of_copies_does_not_hold_up_the_metadata() {
    let mut cluster = with_metadata();
    cluster.layout.limits.copy_bytes_per_second = 50;
    cluster.announce();
    leave_behind(&mut cluster, &[PARTITION.keyspace, METADATA]);

    cluster.advance(5 * SECOND);

    assert!(has_all_metadata(&cluster, C));
    assert!(!cluster.is_equal());
}

#[test]
fn a_key_that_was_stored_under_a_higher_limit_is_read_and_deleted() {
    let mut cluster = Cluster::new(&[A]);
    cluster.must_put(A, "long", "v");
    cluster.layout.limits.key_bytes_max = 3;
    cluster.announce();

    let refused = cluster.put(A, "long", "w");
    assert_eq!(cluster.value(A, "long"), Some("v".into()));
    assert_eq!(
        cluster.outcome(refused),
        Some(Outcome::Refused(crate::Refusal::KeySize))
    );

    let delete = Write::new(Bytes::from("long"), WriteOp::Delete { context: None });
    cluster.request(A, Operation::Write(Box::new(delete)));
    cluster.advance(300 * MILLISECOND);
    assert_eq!(cluster.value(A, "long"), None);
}

#[test]
fn the_clock_of_a_running_node_follows_max_offset() {
    let mut cluster = Cluster::new(&[A]);

    for (max_offset_ms, follows) in [(5_000, true), (100, false)] {
        cluster.layout.limits.max_offset = Duration::from_millis(max_offset_ms);
        cluster.announce();

        let clocks = present(cluster.now, 0);
        let ahead = Timestamp::at(Wall(cluster.now + 2 * SECOND));
        let services = &mut cluster.machine(A).node.services;
        services.see_timestamp(clocks, ahead);
        assert_eq!(services.timestamp(clocks) > ahead, follows);
    }
}

#[test]
fn a_node_that_has_left_for_good_exports_what_it_had_not_stored_before_a_crash() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.pause_writer(B);
    cluster.must_put(A, "k", "v");

    cluster.stop(A);
    cluster.stop(C);
    cluster.restart(B);
    cluster.advance(30 * SECOND);
    cluster.consistency = Some(Consistency::Eventual);
    assert_eq!(cluster.value(B, "k"), None);

    cluster.machine(B).node.apply_whole_logs();
    cluster.advance(SECOND);

    assert_eq!(cluster.value(B, "k"), Some("v".into()));
}
