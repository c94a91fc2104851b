//! Keyspaces that are created while a node is down, or before the nodes know the cluster version.

use super::*;
use crate::NO_CLUSTER_VERSION;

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

/// Three nodes that are down, and have no cluster version. With the newest defaults, `A` has the only replica in `group`.
fn without_version(group: RegionId) -> Cluster {
    let mut cluster = Cluster::down(&[A, B, C]);
    cluster.layout.cluster_version = NO_CLUSTER_VERSION;
    place_only_replica(&mut cluster, group, A);
    cluster
}

fn place_only_replica(cluster: &mut Cluster, group: RegionId, id: NodeId) {
    let keyspace = cluster.layout.keyspaces.get_mut(&PARTITION.keyspace);
    keyspace.unwrap().replicas = BTreeMap::from([(0, BTreeMap::from([(group, vec![id])]))]);
}

fn start_with_roster(cluster: &mut Cluster, roster: &[NodeId]) {
    cluster.start_all(&[A, B, C]);
    for id in [A, B, C] {
        let node = &mut cluster.machine(id).node;
        node.await_roster(roster.iter().copied());
    }
    for (one, other) in [(A, B), (A, C), (B, C)] {
        cluster.connect(one, other);
    }
    cluster.advance(4 * SECOND);
}

#[test]
fn a_group_whose_members_depend_on_the_cluster_version_waits_for_it() {
    // With `--start-empty`, a node has no roster.
    for (group, roster) in [(US, &[A, B, C][..]), (RegionId::ALL, &[A, B, C]), (US, &[])] {
        let mut cluster = without_version(group);
        start_with_roster(&mut cluster, roster);
        assert_eq!(cluster.leader(), None, "{group:?} {roster:?}");

        cluster.layout.cluster_version = CLUSTER_VERSION_MIN;
        place_only_replica(&mut cluster, group, B);
        for id in [A, B, C] {
            cluster.input(id, Input::Layout(Box::new(cluster.layout_of(id))));
        }
        cluster.advance(4 * SECOND);
        assert_eq!(cluster.leader(), Some(B));
        cluster.must_put(C, "k", "v");
    }
}

#[test]
fn a_region_that_begins_alone_does_not_wait_for_the_cluster_version() {
    let mut cluster = without_version(US);
    cluster.place(EU, &[D]);
    start_with_roster(&mut cluster, &[]);
    assert_eq!(cluster.leader(), Some(A));
}

#[test]
fn the_metadata_does_not_wait_for_the_cluster_version() {
    let mut cluster = without_version(US);
    let keyspace = cluster.layout.keyspaces[&PARTITION.keyspace].clone();
    cluster.layout.keyspaces.insert(METADATA, keyspace);
    start_with_roster(&mut cluster, &[A, B, C]);

    cluster.keyspace = METADATA;
    cluster.must_put(B, "topology", "first");
}
