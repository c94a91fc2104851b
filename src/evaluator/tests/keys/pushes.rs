//! Concurrent pushes to a list.

use fastrand::Rng;
use sterna_core::CLUSTER_VERSION_MIN;
use sterna_evaluator::Sizes;

use crate::large::NOW;
use crate::random::with_seeds;
use crate::region::{Region, Regions};

const ALL: &str = "LRANGE l 0 -1";
const SECOND: u64 = 1_000_000;

#[test]
fn pushes_stay_whole_and_follow_time() {
    for (first, second, expected) in [
        ("RPUSH l q1 a1", "RPUSH l q2 a2", "q1 a1 q2 a2"),
        ("LPUSH l q1 a1", "LPUSH l q2 a2", "a2 q2 a1 q1"),
        ("RPUSH l q1 a1", "LPUSH l q2 a2", "a2 q2 q1 a1"),
    ] {
        for is_swapped in [false, true] {
            let mut regions = Regions::new(Sizes::DEFAULT);
            let Regions { a, b, now } = &mut regions;
            let (early, late) = if is_swapped { (b, a) } else { (a, b) };
            early.run(*now, first);
            late.run(*now + SECOND, second);
            regions.exchange();

            let Regions { a, b, now } = regions;
            for mut region in [b.copy(), b.restored(now), a, b] {
                assert_eq!(region.run(now + SECOND, ALL), expected);
            }
        }
    }
}

#[test]
fn before_the_upgrade_only_the_option_keeps_pushes_whole() {
    for (is_on, expected) in [(false, "q2 q1 a2 a1"), (true, "q1 a1 q2 a2")] {
        let mut regions = Regions::with_version(CLUSTER_VERSION_MIN);
        let Regions { a, b, now } = &mut regions;
        (a.has_ordered_lists, b.has_ordered_lists) = (is_on, is_on);

        a.run(*now, "RPUSH l q1 a1");
        b.run(*now + SECOND, "RPUSH l q2 a2");
        regions.exchange();
        assert_eq!(regions.a.run(regions.now + SECOND, ALL), expected);
    }
}

/// An upgrade, or a change of the keyspace's regions, switches between the two kinds of positions.
#[test]
fn a_list_may_have_items_with_runs_and_without() {
    let Regions { mut a, now, .. } = Regions::with_version(CLUSTER_VERSION_MIN);
    for (number, is_on) in [false, true, false, true].into_iter().enumerate() {
        a.has_ordered_lists = is_on;
        a.run(now, &format!("RPUSH l r{number}"));
        a.run(now, &format!("LPUSH l l{number}"));
    }
    a.run(now, "LINSERT l AFTER r1 x");

    assert_eq!(a.copy().run(now, ALL), "l3 l2 l1 l0 r0 r1 x r2 r3");
}

#[test]
fn a_clock_that_is_behind_pushes_to_the_end_and_keeps_positions_short() {
    let mut regions = Regions::new(Sizes::DEFAULT);
    regions.a.run(regions.now + 60 * SECOND, "RPUSH l ahead");
    regions.a.restart();

    for number in 0..200 {
        regions.exchange();
        let Regions { a, b, now } = &mut regions;
        let region = if number % 4 < 2 { b } else { a };
        region.run(*now + number, &format!("RPUSH l {number}"));
        assert_eq!(region.copy().run(*now, "LINDEX l -1"), number.to_string());
    }

    let elements = regions.a.inspect(regions.now + SECOND, "l").elements;
    let longest = elements.iter().map(|it| it.element.name().len()).max();
    assert_eq!(longest, Some(36));
}

/// Three regions push, pop and merge at random. With equal clocks, the list must end as on one server. With any clocks, each push must
/// stay whole, and must go to the end of what its region has.
fn run(seed: u64) {
    println!("seed {seed}");
    let mut rng = Rng::with_seed(seed);
    let mut regions = Region::three();

    let has_skews = rng.bool();
    let skews = [(); 3].map(|()| if has_skews { rng.u64(..20_000) } else { 0 });
    let (mut now, mut one_server) = (NOW, Vec::new());
    let mut pushes = Vec::new();
    for step in 0..120 {
        now += rng.u64(1..2_000);
        let (here, there) = (rng.usize(..3), rng.usize(..3));
        let clock = now + skews[here];
        let is_left = rng.bool();
        let end = if is_left { 'L' } else { 'R' };

        match rng.u8(..10) {
            0..3 if here != there => {
                let [region, other] = regions.get_disjoint_mut([here, there]).unwrap();
                region.merge(other);
            }
            3 => regions[here].restart(),
            4 => {
                let popped = regions[here].run(clock, &format!("{end}POP l"));
                one_server.retain(|item| *item != popped);
            }
            _ => {
                let mut items: Vec<String> =
                    (0..rng.u8(1..5)).map(|it| format!("{step}.{it}")).collect();
                regions[here].run(clock, &format!("{end}PUSH l {}", items.join(" ")));

                let outermost = format!("LINDEX l {}", if is_left { 0 } else { -1 });
                let stored = regions[here].copy().run(clock, &outermost);
                assert_eq!(Some(&stored), items.last());

                if is_left {
                    items.reverse();
                }
                let index = if is_left { 0 } else { one_server.len() };
                one_server.splice(index..index, items.clone());
                pushes.push(items);
            }
        }
    }

    for pair in [[0, 1], [0, 2], [1, 0], [1, 2], [2, 0], [2, 1]] {
        let [region, other] = regions.get_disjoint_mut(pair).unwrap();
        region.merge(other);
    }
    let [list, second, third] = regions.map(|mut it| it.run(now + SECOND, ALL));
    assert_eq!((&list, &list), (&second, &third));

    for mut items in pushes {
        items.retain(|item| one_server.contains(item));
        let whole = format!(" {} ", items.join(" "));
        assert!(
            items.is_empty() || format!(" {list} ").contains(&whole),
            "{items:?} is torn: {list}"
        );
    }
    if !has_skews {
        assert_eq!(list, one_server.join(" "));
    }
}

#[test]
fn no_history_tears_a_push() {
    with_seeds(run);
}
