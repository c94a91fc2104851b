//! Raft groups of one partition that were bootstrapped separately.

use sterna_consensus::{HardState, Persist};

use super::*;

type Volumes = BTreeMap<NodeId, (DiskId, Memory)>;

/// Bootstraps a region twice, with logs of the same length. Returns the disks of the first time.
fn without_volumes(first_disk: u32) -> (Cluster, Volumes) {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "old");
    let volumes = Volumes::from([C, B, A].map(|id| (id, cluster.stop(id))));

    for id in [A, B, C] {
        cluster.start_on(id, DiskId(first_disk + id.0), Memory::default());
    }
    cluster.advance(4 * SECOND);
    cluster.must_put(A, "k", "new");

    (cluster, volumes)
}

fn mount(cluster: &mut Cluster, id: NodeId, volumes: &Volumes) {
    let (disk, store) = volumes[&id].clone();
    cluster.stop(id);
    cluster.start_on(id, disk, store);
    cluster.advance(12 * SECOND);
}

fn warnings(cluster: &Cluster) -> Vec<(NodeId, bool)> {
    let reports = cluster.reports.iter();
    reports
        .filter_map(|(id, report)| {
            let Report::ForeignGroup(is_heard) = report else {
                return None;
            };
            Some((*id, *is_heard))
        })
        .collect()
}

fn term(cluster: &Cluster, id: NodeId) -> u64 {
    let replica = &cluster.machines[&id].node.replicas[&PARTITION];
    replica.raft().unwrap().term()
}

#[test]
fn an_old_volume_takes_nothing_from_a_new_group() {
    let mut orders = BTreeSet::new();

    for first_disk in (10..200).step_by(10) {
        let (mut cluster, volumes) = without_volumes(first_disk);
        let new_term = term(&cluster, A);
        mount(&mut cluster, C, &volumes);
        cluster.must_put(A, "later", "v");

        let log = cluster.machine(C).store.log(PARTITION);
        assert_eq!(log, volumes[&C].1.log(PARTITION));
        assert_eq!(term(&cluster, A), new_term);
        assert_eq!(warnings(&cluster), [(C, true)]);
        assert_eq!(
            cluster.count(|it| matches!(it, Report::WithoutQuorum(_))),
            0
        );
        orders.insert(new_term.cmp(&term(&cluster, C)));
    }

    assert_eq!(orders.len(), 2, "either group may have the higher term");
}

#[test]
fn the_old_group_resumes_when_its_volumes_return_one_at_a_time() {
    let (mut cluster, volumes) = without_volumes(10);
    // Now the new group would send a snapshot.
    cluster.fill(A);

    mount(&mut cluster, A, &volumes);
    mount(&mut cluster, B, &volumes);
    assert_eq!(warnings(&cluster), [(A, true), (C, true), (A, false)]);

    mount(&mut cluster, C, &volumes);
    assert_eq!(cluster.value(C, "k"), Some(Bytes::from("old")));
    assert!(cluster.is_equal());
}

#[test]
fn an_empty_replica_joins_whatever_its_term() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");

    let hard_state = HardState {
        term: 1 << 36,
        ..HardState::default()
    };
    let write = Persist {
        hard_state: Some(hard_state),
        ..Persist::default()
    };
    let mut store = Memory::default();
    store.write_log(PARTITION, write);

    cluster.stop(C);
    cluster.start_on(C, DiskId(100), store);
    cluster.advance(12 * SECOND);
    assert!(cluster.is_equal());
    assert_eq!(warnings(&cluster), []);
}
