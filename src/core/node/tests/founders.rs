//! Keyspaces that are created while a node is down.

use super::*;

const NEW: KeyspaceId = KeyspaceId(2);

/// Three nodes, of which `C` is down. Also returns its disk.
fn without_c() -> (Cluster, DiskId, Memory) {
    let mut cluster = Cluster::new(&[A, B, C]);
    let (disk, store) = cluster.stop(C);
    (cluster, disk, store)
}

/// Creates a keyspace like the first one, names the disks of these nodes, and sends all further requests to it.
fn create(cluster: &mut Cluster, named: &[NodeId]) {
    let layout = &mut cluster.layout;
    let placed = layout.keyspaces[&PARTITION.keyspace].clone();
    layout.keyspaces.insert(NEW, placed);
    layout.created_at.insert(NEW, Wall(cluster.now));
    layout.creating.insert(NEW);

    let disks = named.iter().map(|node| (*node, DiskId(node.0)));
    layout.founders.insert(NEW, disks.collect());

    cluster.keyspace = NEW;
    cluster.announce();
    cluster.advance(3 * SECOND);
}

#[test]
fn a_majority_begins_a_keyspace_and_the_absent_member_joins() {
    for named in [&[A, B, C][..], &[A, B]] {
        let (mut cluster, disk, store) = without_c();
        create(&mut cluster, named);
        cluster.must_put(A, "k", "v");
        assert!(
            cluster
                .view_of(A)
                .settled
                .partitions
                .iter()
                .any(|it| it.keyspace == NEW)
        );

        cluster.start_on(C, disk, store);
        cluster.advance(4 * SECOND);
        cluster.stop(A);
        cluster.advance(3 * SECOND);
        assert_eq!(cluster.value(C, "k"), Some("v".into()), "{named:?}");
    }
}

#[test]
fn a_new_disk_founds_no_rival_group() {
    let (mut cluster, disk_of_c, store_of_c) = without_c();
    create(&mut cluster, &[A, B, C]);
    cluster.must_put(A, "k", "v");

    // Only `A` has the write now.
    let (disk_of_a, store_of_a) = cluster.stop(A);
    cluster.stop(B);
    cluster.start_on(B, DiskId(22), Memory::default());
    cluster.start_on(C, disk_of_c, store_of_c);
    cluster.advance(10 * SECOND);
    for id in [B, C] {
        assert_eq!(cluster.view_of(id).leaders, BTreeMap::new());
    }

    cluster.start_on(A, disk_of_a, store_of_a);
    cluster.advance(4 * SECOND);
    assert_eq!(cluster.value(B, "k"), Some("v".into()));
}

#[test]
fn without_founders_a_keyspace_waits_for_all_nodes_and_the_others_stay_ready() {
    let (mut cluster, disk, store) = without_c();
    create(&mut cluster, &[]);

    let view = cluster.view_of(A);
    assert!(view.is_ready() && !view.is_available());
    assert!(!view.begun.contains(&NEW));

    cluster.start_on(C, disk, store);
    cluster.advance(4 * SECOND);
    cluster.must_put(A, "k", "v");
    assert!(cluster.view_of(A).begun.contains(&NEW));
}

#[test]
fn wiped_nodes_are_not_ready_even_if_all_keyspaces_are_new() {
    let (mut cluster, ..) = without_c();
    create(&mut cluster, &[A, B, C]);
    cluster.layout.keyspaces.remove(&PARTITION.keyspace);

    for id in [A, B] {
        cluster.stop(id);
    }
    for id in [A, B] {
        cluster.start_on(id, DiskId(20 + id.0), Memory::default());
    }
    cluster.advance(10 * SECOND);
    assert!(!cluster.view_of(A).is_ready());
}
