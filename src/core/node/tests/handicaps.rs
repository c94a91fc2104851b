//! What leaders tell the health checks of their region.

use super::*;

fn start() -> Cluster {
    let mut cluster = Cluster::down(&[A, B, C]);
    cluster.place(EU, &[D]);
    cluster.start_all(&[A, B, C, D]);
    connect(&mut cluster);
    cluster.advance(15 * SECOND);
    cluster
}

fn connect(cluster: &mut Cluster) {
    [A, B, C].into_iter().for_each(|id| cluster.connect(id, D));
}

#[track_caller]
fn assert_handicap_in_us(cluster: &Cluster, expected: Option<Handicap>) {
    let found = [A, B, C, D].map(|id| cluster.view_of(id).handicaps.into_values().next());
    assert_eq!(found, [expected, expected, expected, None]);
}

#[test]
fn a_region_has_no_space_only_when_its_leader_has_none() {
    let mut cluster = start();
    for (id, space, expected) in [
        (A, DiskSpace::Low, None),
        (B, DiskSpace::Low, None),
        (C, DiskSpace::Low, Some(Handicap::NoSpace)),
        (A, DiskSpace::Enough, None),
    ] {
        cluster.input(id, Input::Disk(space));
        cluster.advance(6 * SECOND);
        assert_handicap_in_us(&cluster, expected);
    }
}

#[test]
fn a_lag_counts_only_after_an_absence_of_the_whole_region() {
    for was_away in [true, false] {
        let mut cluster = start();
        cluster.is_held = |it| matches!(it, Message::Link(_)) && !it.is_feedback();
        if was_away {
            cluster.cut(D, &[A, B, C]);
        } else {
            cluster.restart(A);
            connect(&mut cluster);
        }

        cluster.must_put(B, "us", "v");
        for key in 0..30 {
            cluster.must_put(D, &key.to_string(), "v");
        }
        connect(&mut cluster);
        cluster.advance(15 * SECOND);
        assert_handicap_in_us(&cluster, was_away.then_some(Handicap::Behind));

        cluster.release();
        cluster.advance(10 * SECOND);
        assert_handicap_in_us(&cluster, None);
    }
}

#[test]
fn a_long_pause_of_a_region_counts_as_an_absence() {
    for (seconds, expected) in [(4, None), (6, Some(Handicap::Behind))] {
        let mut cluster = start();
        cluster.is_held = |it| matches!(it, Message::Link(_)) && !it.is_feedback();
        for key in 0..30 {
            cluster.must_put(D, &key.to_string(), "v");
        }

        cluster.now += seconds * SECOND;
        cluster.advance(15 * SECOND);
        assert_handicap_in_us(&cluster, expected);
    }
}
