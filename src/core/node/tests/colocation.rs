//! Leaders that gather on one node under many small writes.

use super::*;
use crate::KeyspaceKind;
use crate::node::ColocationChange;
use crate::node::cluster::Colocation;

/// The tests write so many entries in a second that counts as full.
const ENTRIES: u64 = 10;
const SPREAD: [NodeId; 3] = [A, B, C];
const COLOCATED: [NodeId; 3] = [A, A, A];

/// Three keyspaces of one partition, each with another leader. `edit` changes the layout before the start.
fn start(edit: impl Fn(&mut Layout)) -> Cluster {
    let mut cluster = Cluster::down(&[A, B, C]);
    let layout = &mut cluster.layout;
    for (id, nodes) in [(2, [B, C, A]), (3, [C, A, B])] {
        let mut keyspace = layout.keyspaces[&PARTITION.keyspace].clone();
        keyspace.replicas = [(0, [(US, nodes.to_vec())].into())].into();
        layout.keyspaces.insert(KeyspaceId(id), keyspace);
    }
    edit(layout);

    for id in Vec::from_iter(cluster.layout.nodes.keys().copied()) {
        cluster.start(id);
        cluster
            .machine(id)
            .node
            .context
            .config
            .colocation_entries_min = ENTRIES;

        for other in Vec::from_iter(cluster.machines.range(..id).map(|(other, _)| *other)) {
            cluster.connect(id, other);
        }
    }
    cluster.advance(4 * SECOND);
    assert_eq!(leaders(&cluster), SPREAD);
    cluster
}

/// The leader of each partition, with its term.
fn terms(cluster: &Cluster) -> Vec<(NodeId, u64)> {
    let mut found = BTreeMap::new();
    for (id, machine) in cluster.machines.range(..=C) {
        for (partition, replica) in &machine.node.replicas {
            if let Some(raft) = replica.raft().filter(|it| it.is_leader()) {
                found.insert(*partition, (*id, raft.term()));
            }
        }
    }
    found.into_values().collect()
}

fn leaders(cluster: &Cluster) -> Vec<NodeId> {
    terms(cluster).into_iter().map(|(id, _)| id).collect()
}

/// Lets a second pass with so many writes to each keyspace, which must all succeed. Then all nodes have this utilisation.
fn second(cluster: &mut Cluster, writes: u64, percent: u8) {
    let mut requests = Vec::new();
    for tenth in 0..10 {
        for keyspace in (1..=3).filter(|_| tenth < writes) {
            cluster.keyspace = KeyspaceId(keyspace);
            requests.push(cluster.put(B, "key", "value"));
        }
        cluster.advance(100 * MILLISECOND);
    }

    for request in requests {
        let outcome = cluster.outcome(request);
        assert!(matches!(outcome, Some(Outcome::Written(_))), "{outcome:?}");
    }
    for id in Vec::from_iter(cluster.machines.keys().copied()) {
        cluster.input(id, Input::Utilisation(percent));
    }
}

/// Returns the leaders after four such seconds.
fn load(cluster: &mut Cluster, writes: u64, percent: u8) -> Vec<NodeId> {
    (0..4).for_each(|_| second(cluster, writes, percent));
    leaders(cluster)
}

#[test]
fn leaders_gather_only_under_many_writes_and_with_time_to_spare() {
    let cluster = &mut start(|_| {});
    assert_eq!(load(cluster, ENTRIES - 1, 0), SPREAD);

    // The smoothed readings lag behind a sudden overload.
    second(cluster, ENTRIES, 30);
    second(cluster, ENTRIES, 60);
    assert_eq!(load(cluster, ENTRIES, 61), SPREAD);
    assert_eq!(load(cluster, ENTRIES, 60), COLOCATED);

    cluster.advance(299 * SECOND);
    assert_eq!(leaders(cluster), COLOCATED);
    cluster.advance(4 * SECOND);
    assert_eq!(leaders(cluster), SPREAD);

    load(cluster, 0, 0);
    cluster
        .reports
        .retain(|(_, it)| matches!(it, Report::Colocation(_)));
    let changes = [ColocationChange::Began, ColocationChange::Idle];
    assert_eq!(
        cluster.reports,
        changes.map(|it| (A, Report::Colocation(it)))
    );
}

#[test]
fn the_pause_of_a_busy_host_doubles_up_to_a_day() {
    let layout = start(|_| {}).layout_of(A);
    let mut colocation = Colocation::default();
    let mut now = Time(0);

    for minutes in [10, 20, 40, 80, 160, 320, 640, 1_280, 1_440, 1_440] {
        let pause = Duration::from_mins(minutes);
        let changes =
            [0, 0, 0, 100].map(|percent| colocation.on_utilisation(now, percent, 0, &layout));

        assert_eq!(changes[2], Some(ColocationChange::Began));
        assert_eq!(changes[3], Some(ColocationChange::Busy(pause)));
        now = now.after(pause);
    }
}

#[test]
fn leaders_spread_when_the_syncs_of_the_host_get_slow() {
    for (host_millis, expected) in [(99, COLOCATED), (100, SPREAD)] {
        let cluster = &mut start(|_| {});
        assert_eq!(load(cluster, ENTRIES, 10), COLOCATED);

        // The other disks are not clearly faster, which would move all leaders anyway.
        for syncs in 1..=10 {
            for (id, millis) in [(C, 50), (B, 50), (A, host_millis)] {
                let reading = DiskReading {
                    syncs,
                    sync_time: Duration::from_millis(syncs * millis),
                    ..DiskReading::default()
                };
                cluster.input(id, Input::DiskReading(reading));
            }
            second(cluster, ENTRIES, 10);
        }
        assert_eq!(load(cluster, ENTRIES, 10), expected);
    }
}

#[test]
fn a_busy_host_gives_each_leader_back_once_and_backs_off() {
    let cluster = &mut start(|_| {});
    let before = terms(cluster);
    assert_eq!(load(cluster, ENTRIES, 10), COLOCATED);
    assert_eq!(load(cluster, ENTRIES, 84), COLOCATED);
    assert_eq!(load(cluster, ENTRIES, 85), SPREAD);

    cluster.advance(590 * SECOND);
    assert_eq!(load(cluster, ENTRIES, 10), SPREAD);
    let elections = before
        .iter()
        .zip(terms(cluster))
        .map(|(old, new)| new.1 - old.1);
    assert_eq!(Vec::from_iter(elections), [0, 2, 2]);

    cluster.advance(4 * SECOND);
    assert_eq!(load(cluster, ENTRIES, 10), COLOCATED);

    // The second pause is longer.
    assert_eq!(load(cluster, ENTRIES, 85), SPREAD);
    cluster.advance(600 * SECOND);
    assert_eq!(load(cluster, ENTRIES, 10), SPREAD);
}

#[test]
fn the_others_take_over_from_a_host_that_has_crashed_or_has_a_full_disk() {
    let faults: [fn(&mut Cluster); 2] = [
        |cluster| drop(cluster.stop(A)),
        |cluster| cluster.input(A, Input::Disk(DiskSpace::Full)),
    ];
    for fault in faults {
        let cluster = &mut start(|_| {});
        assert_eq!(load(cluster, ENTRIES, 10), COLOCATED);

        fault(cluster);
        cluster.advance(300 * MILLISECOND);
        assert_eq!(load(cluster, ENTRIES, 10)[1..], [B, C]);
    }
}

#[test]
fn late_invitations_move_the_leaders_only_for_a_moment() {
    let cluster = &mut start(|_| {});
    cluster.is_held = |it| matches!(it, Message::Colocate);
    assert_eq!(load(cluster, ENTRIES, 10), SPREAD);
    assert_eq!(load(cluster, ENTRIES, 100), SPREAD);

    cluster.release();
    assert_eq!(load(cluster, ENTRIES, 10), SPREAD);
}

#[test]
fn a_keyspace_with_its_own_partitions_keeps_its_leaders() {
    let cluster = &mut start(|layout| {
        let replicas = &mut layout.keyspaces.get_mut(&KeyspaceId(3)).unwrap().replicas;
        let index = *PartitionId::indexes(KeyspaceKind::Http, 1).start();
        *replicas = [(index, replicas[&0].clone())].into();
    });
    assert_eq!(load(cluster, ENTRIES, 10), [A, A, C]);
}

/// Lets another region hold the third keyspace, too.
fn add_region(layout: &mut Layout) {
    layout.nodes.insert(D, EU);
    let keyspace = layout.keyspaces.get_mut(&KeyspaceId(3)).unwrap();
    keyspace.replicas.get_mut(&0).unwrap().insert(EU, vec![D]);
}

#[test]
fn the_leaders_of_a_keyspace_with_other_regions_gather_too() {
    for version in [CLUSTER_VERSION_MIN, CLUSTER_VERSION] {
        let cluster = &mut start(|layout| {
            add_region(layout);
            layout.cluster_version = version;
        });
        assert_eq!(load(cluster, ENTRIES, 10), COLOCATED);
    }
}

/// Lets a second pass in which the third keyspace gets 50 writes at `all_regions`, from each node in turn. Returns their requests.
fn second_with_writes_to_all_regions(cluster: &mut Cluster) -> Vec<RequestId> {
    let usual = cluster.consistency.replace(Consistency::AllRegions);
    cluster.keyspace = KeyspaceId(3);

    let mut requests = Vec::new();
    for node in SPREAD.into_iter().cycle().take(50) {
        requests.push(cluster.put(node, "key", "everywhere"));
        cluster.advance(20 * MILLISECOND);
    }

    cluster.consistency = usual;
    requests
}

/// Lets these writes end, which must all succeed.
fn assert_written(cluster: &mut Cluster, requests: Vec<RequestId>) {
    cluster.advance(SECOND);

    for request in requests {
        let outcome = cluster.outcome(request);
        assert!(matches!(outcome, Some(Outcome::Written(_))), "{outcome:?}");
    }
}

#[test]
fn a_leader_joins_the_host_only_while_no_write_waits_for_other_regions() {
    let cluster = &mut start(add_region);
    cluster.delay = 100 * MILLISECOND;
    (0..2).for_each(|_| second(cluster, ENTRIES, 10));
    cluster.is_held = |it| matches!(it, Message::Colocate);
    second(cluster, ENTRIES, 10);

    let mut requests = second_with_writes_to_all_regions(cluster);
    cluster.release();
    requests.extend(second_with_writes_to_all_regions(cluster));
    assert_eq!(leaders(cluster), [A, A, C]);

    assert_written(cluster, requests);
    assert_eq!(leaders(cluster), COLOCATED);
}

#[test]
fn leaders_spread_under_steady_writes_to_all_regions_and_fail_none() {
    let cluster = &mut start(add_region);
    cluster.delay = 100 * MILLISECOND;
    assert_eq!(load(cluster, ENTRIES, 10), COLOCATED);

    let mut requests = second_with_writes_to_all_regions(cluster);
    cluster.input(A, Input::Utilisation(100));
    for _ in 0..4 {
        requests.extend(second_with_writes_to_all_regions(cluster));
    }

    assert_eq!(leaders(cluster), SPREAD);
    assert_written(cluster, requests);
}

#[test]
fn a_leader_stays_while_held_writes_would_run_out_of_time() {
    for (timeout, expected) in [(400 * MILLISECOND, [A, B, A]), (2 * SECOND, SPREAD)] {
        let cluster = &mut start(add_region);
        cluster.delay = 100 * MILLISECOND;
        assert_eq!(load(cluster, ENTRIES, 10), COLOCATED);

        cluster.timeout = timeout;
        let mut requests = second_with_writes_to_all_regions(cluster);
        cluster.input(A, Input::Utilisation(100));
        for _ in 0..4 {
            requests.extend(second_with_writes_to_all_regions(cluster));
        }
        assert_eq!(leaders(cluster), expected);

        assert_written(cluster, requests);
        assert_eq!(leaders(cluster), SPREAD);
    }
}

#[test]
fn leaders_stay_spread_in_a_larger_region() {
    let larger = &mut start(|layout| layout.nodes.extend([(D, US)]));
    assert_eq!(load(larger, ENTRIES, 10), SPREAD);
}

#[test]
fn the_writes_of_another_region_gather_the_leaders_too() {
    let mut cluster = start(|layout| {
        layout.nodes.insert(D, EU);
        for keyspace in layout.keyspaces.values_mut() {
            keyspace.replicas.get_mut(&0).unwrap().insert(EU, vec![D]);
        }
    });

    for _ in 0..4 {
        for _ in 0..ENTRIES {
            cluster.put(D, "key", "value");
        }
        cluster.advance(SECOND);
        cluster.input(A, Input::Utilisation(10));
    }
    cluster.advance(SECOND);
    assert_eq!(leaders(&cluster), COLOCATED);
}
