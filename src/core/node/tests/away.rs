//! What an operator learns about a region that is away, and about disks that are lost.

use super::*;

/// A new leader has never heard of the region.
#[test]
fn the_lag_of_a_region_that_is_away_survives_new_leaders() {
    let mut cluster = Cluster::in_two_regions(&[A, B, C], &[D]);
    cluster.must_put(D, "k", "v");
    cluster.advance(SECOND);
    cluster.stop(D);
    let mut known = Duration::ZERO;
    for id in [A, B, C] {
        cluster.advance(10 * SECOND);
        let (disk, store) = cluster.stop(id);
        cluster.advance(SECOND);
        cluster.start_on(id, disk, store);
        cluster.advance(10 * SECOND);
        let leader = cluster.leader().expect("a leader");
        let present = present(cluster.now, 0);
        let view = cluster.machine(leader).node.view(present);
        let lag = view.regions[&EU].lag.expect("a lag");
        assert!(lag > known + Duration::from_secs(20), "{lag:?}");
        known = lag;
    }
}

/// The operator has to decide whether the lost disks may return.
#[test]
fn a_partition_without_a_majority_of_its_disks_is_reported() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    let count = |cluster: &Cluster| {
        let reports = cluster.reports.iter();
        let counts = reports.filter_map(|(id, report)| {
            let Report::WithoutQuorum(count) = report else {
                return None;
            };
            Some((*id, *count))
        });
        counts.collect::<Vec<_>>()
    };
    cluster.stop(B);
    cluster.stop(C);
    cluster.advance(70 * SECOND);
    // The nodes may return with their data.
    assert_eq!(count(&cluster), []);
    cluster.start_on(B, DiskId(100), Memory::default());
    cluster.start_on(C, DiskId(101), Memory::default());
    cluster.advance(60 * SECOND);
    assert_eq!(count(&cluster), [(A, 1)]);
    cluster.recovers_without_quorum = true;
    cluster.restart(A);
    cluster.advance(30 * SECOND);
    assert!(cluster.leader().is_some());
}
