//! Regions all of whose clocks are wrong.

use super::*;

const AP: RegionId = RegionId(3);

/// How far the clocks of a region are ahead, and the time that it goes by, both in seconds.
fn check(clock: &mut RegionClock, layout: &Layout, own: i64, others: &[(RegionId, i64)]) -> i64 {
    let now = Time(1_000 * SECOND);
    let wall = |ahead: i64| Wall((5_000 * SECOND).saturating_add_signed(ahead * 1_000_000));
    clock.on_node(now, layout.me, wall(own), layout);
    for &(region, ahead) in others {
        clock.on_region(now, region, wall(ahead), layout);
    }
    let ahead = clock.region_time(now).0.cast_signed() - wall(0).0.cast_signed();
    ahead / 1_000_000
}

/// A node of a region that has no other nodes.
fn single_node(regions: &[RegionId]) -> (RegionClock, Layout) {
    let mut layout = Cluster::down(&[A]).layout;
    let others = regions.iter().zip(10..);
    layout
        .nodes
        .extend(others.map(|(region, id)| (NodeId(id), *region)));
    (RegionClock::new(Time(0), Wall(0)), layout)
}

#[test]
fn a_region_goes_on_with_its_time_while_its_clocks_agree_with_no_other_region() {
    let (mut clock, layout) = single_node(&[EU]);
    assert_eq!(check(&mut clock, &layout, 0, &[(EU, 0)]), 0);
    assert_eq!(check(&mut clock, &layout, 120, &[(EU, 0)]), 0);
    assert_eq!(check(&mut clock, &layout, -120, &[]), 0);
    assert_eq!(check(&mut clock, &layout, 3, &[(EU, 3)]), 3);
}

#[test]
fn wrong_clocks_of_another_region_change_nothing() {
    let (mut clock, layout) = single_node(&[EU, AP]);
    assert_eq!(check(&mut clock, &layout, 0, &[(EU, 0), (AP, 0)]), 0);
    for wrong in [-3_600, 3_600] {
        assert_eq!(check(&mut clock, &layout, 0, &[(EU, wrong)]), 0);
        assert_eq!(check(&mut clock, &layout, 0, &[(AP, wrong)]), 0);
        check(&mut clock, &layout, 0, &[(EU, 0), (AP, 0)]);
    }
}

/// All machines were suspended, or a time server that all regions use was put right.
#[test]
fn regions_whose_clocks_change_together_follow_them() {
    let (mut clock, layout) = single_node(&[EU, AP]);
    check(&mut clock, &layout, 0, &[(EU, 0), (AP, 0)]);
    assert_eq!(check(&mut clock, &layout, 300, &[]), 0);
    assert_eq!(check(&mut clock, &layout, 300, &[(EU, 300)]), 300);
}

#[test]
fn a_node_that_has_just_started_goes_by_the_majority_of_the_regions() {
    let (mut clock, layout) = single_node(&[EU, AP]);
    assert_eq!(check(&mut clock, &layout, 120, &[(EU, 0)]), 120);
    assert_eq!(check(&mut clock, &layout, 120, &[(AP, 0)]), 0);
    // With two regions, nobody knows which one is right.
    let (mut clock, layout) = single_node(&[EU]);
    assert_eq!(check(&mut clock, &layout, 120, &[(EU, 0)]), 120);
}

#[test]
fn the_last_region_follows_its_clocks() {
    let (mut clock, mut layout) = single_node(&[EU]);
    check(&mut clock, &layout, 0, &[(EU, 0)]);
    assert_eq!(check(&mut clock, &layout, 120, &[]), 0);
    layout.nodes.retain(|_, region| *region == US);
    clock.follow_layout(&layout);
    assert_eq!(check(&mut clock, &layout, 120, &[]), 120);
}

fn set_clocks(cluster: &mut Cluster, nodes: &[NodeId], skew: i64) {
    for id in nodes {
        cluster.machine(*id).skew = skew;
    }
}

/// Timestamps never go back. So without the other regions' clocks, later changes would arrive two minutes late.
#[test]
fn changes_arrive_soon_after_all_clocks_of_a_region_were_wrong() {
    let mut cluster = Cluster::in_two_regions(&[A, B, C], &[D, E, F]);
    set_clocks(&mut cluster, &[A, B, C], 120_000_000);
    cluster.advance(SECOND);
    cluster.must_put(A, "k", "while they are wrong");
    cluster.advance(4 * SECOND);
    assert_eq!(
        cluster.value(D, "k"),
        Some(Bytes::from("while they are wrong"))
    );
    set_clocks(&mut cluster, &[A, B, C], 0);
    cluster.must_put(A, "k", "after");
    cluster.advance(2 * SECOND);
    assert_eq!(cluster.value(D, "k"), Some(Bytes::from("after")));
}

/// It computes times to live for its clients.
#[test]
fn a_node_that_leads_nothing_knows_the_time_of_other_regions() {
    let mut cluster = Cluster::in_two_regions(&[A, B, C], &[D]);
    cluster.advance(3 * SECOND);
    set_clocks(&mut cluster, &[A, B, C], 120_000_000);
    cluster.advance(SECOND);
    let node = &cluster.machine(C).node;
    assert!(!node.replicas[&PARTITION].is_leader());
    let offset = node.region_offset();
    assert!(offset.abs() < 1_000_000, "{offset}");
}

fn differences(cluster: &Cluster, id: NodeId) -> Vec<&ClockDifferences> {
    let reports = cluster.reports.iter();
    reports
        .filter_map(|(from, report)| {
            let Report::WrongClocks(differences) = report else {
                return None;
            };
            (*from == id).then_some(differences)
        })
        .collect()
}

#[test]
fn a_wrong_clock_of_a_node_is_reported_once() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.machine(B).skew = -600_000_000;
    cluster.advance(60 * SECOND);
    let wrong = ClockDifferences {
        nodes: BTreeMap::from([(B, -600_000)]),
        ..ClockDifferences::default()
    };
    assert_eq!(differences(&cluster, A), [&wrong]);
    cluster.machine(B).skew = 0;
    cluster.advance(20 * SECOND);
    assert_eq!(
        differences(&cluster, A),
        [&wrong, &ClockDifferences::default()]
    );
}

#[test]
fn wrong_clocks_of_a_region_are_reported_once_in_each_region() {
    let mut cluster = Cluster::in_two_regions(&[A, B, C], &[D]);
    cluster.advance(20 * SECOND);
    assert_eq!(differences(&cluster, A), differences(&cluster, B));
    assert!(differences(&cluster, A).is_empty());
    set_clocks(&mut cluster, &[A, B, C], 120_000_000);
    cluster.advance(30 * SECOND);
    let own = ClockDifferences {
        own: Some(120_000),
        ..ClockDifferences::default()
    };
    let other = ClockDifferences {
        others: BTreeMap::from([(US, 120_000)]),
        ..ClockDifferences::default()
    };
    assert_eq!(differences(&cluster, A), [&own]);
    assert_eq!(differences(&cluster, D), [&other]);
    set_clocks(&mut cluster, &[A, B, C], 0);
    cluster.advance(20 * SECOND);
    let none = ClockDifferences::default();
    assert_eq!(differences(&cluster, A), [&own, &none]);
    assert_eq!(differences(&cluster, D), [&other, &none]);
}

/// The region started with wrong clocks, so nobody knew which region was right.
#[test]
fn changes_that_wait_are_reported() {
    let mut cluster = Cluster::down(&[A]);
    cluster.place(EU, &[D]);
    cluster.start(D);
    cluster.start(A);
    set_clocks(&mut cluster, &[A], 120_000_000);
    cluster.advance(5 * SECOND);
    cluster.must_put(A, "k", "v");
    set_clocks(&mut cluster, &[A], 0);
    cluster.advance(15 * SECOND);
    let last = differences(&cluster, D).last().copied().cloned();
    let last = last.expect("a report");
    assert!(last.others.is_empty());
    assert!((90_000..=120_000).contains(&last.waiting[&US]), "{last:?}");
}

#[test]
fn a_write_after_the_clocks_were_set_back_is_above_the_watermarks() {
    for has_new_leader in [false, true] {
        let mut cluster = Cluster::in_two_regions(&[A, B, C], &[D]);
        cluster.advance(4 * SECOND);
        set_clocks(&mut cluster, &[A, B, C], 400_000);
        cluster.advance(SECOND);

        // A session of another partition has the time closed.
        let now = Timestamp::at(present(cluster.now, 400_000).wall);
        for (to, from) in [(A, B), (B, C), (C, B)] {
            let close = Message::CloseTime(PARTITION.keyspace, now);
            cluster.input(to, Input::Message(from, close));
        }
        cluster.advance(100 * MILLISECOND);

        set_clocks(&mut cluster, &[A, B, C, D], -2_500_000);
        cluster.advance(1_200 * MILLISECOND);
        if has_new_leader {
            cluster.stop(A);
            cluster.advance(700 * MILLISECOND);
        }
        assert!(cluster.must_put(B, "k", "v").timestamp > now);
        assert_eq!(cluster.value(D, "k"), Some(Bytes::from("v")));

        cluster.advance(15 * SECOND);
        let offset = cluster.machine(B).node.region_offset();
        assert!(offset < -2_400_000, "{offset}");
    }
}
