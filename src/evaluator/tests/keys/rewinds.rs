//! `XGROUP SETID` beside other starts of the same group.

use sterna_core::Wall;
use sterna_evaluator::{Sizes, commands_of};

use crate::large::NOW;
use crate::region::{Region, Regions, SIZED, pipeline};

const CREATE: &str = "XGROUP CREATE k g $";
const CREATE_AT_0: &str = "XGROUP CREATE k g 0";
const DESTROY: &str = "XGROUP DESTROY k g";
const SKIP: &str = "XGROUP SETID k g $";
const REWIND: &str = "XGROUP SETID k g 0";
const READ: &str = "XREADGROUP GROUP g c STREAMS k >";

/// Runs what both regions have, and then the concurrent commands of each.
fn race(cluster_version: u16, [before, first, second]: [&[&str]; 3]) -> Regions {
    let [mut a, mut b] = ["us-east", "eu-west"]
        .map(|name| Region::with_version(SIZED, name, Sizes::DEFAULT, cluster_version));
    let mut now = NOW;
    let mut run = |region: &mut Region, commands: &[&str]| {
        for command in commands {
            now += 10_000;
            region.run(now, command);
        }
    };

    run(&mut a, &["XADD k 1 f x"]);
    run(&mut a, before);
    b.merge(&a);
    run(&mut a, first);
    run(&mut b, second);

    let mut regions = Regions { a, b, now };
    regions.exchange();
    regions
}

#[test]
fn a_rewind_delivers_the_entries_once_more() {
    let histories: [[&[&str]; 3]; 4] = [
        [&[CREATE], &[SKIP], &[REWIND]],
        [&[CREATE], &[REWIND], &[SKIP]],
        [&[CREATE], &[REWIND, READ], &[REWIND]],
        [&[], &[CREATE], &[CREATE, REWIND]],
    ];
    for history in histories {
        let Regions { mut a, mut b, now } = race(9, history);
        for region in [&mut b.copy(), &mut b.restored(now), &mut a] {
            assert_eq!(region.run(now, READ), "k 1-0 f x", "{history:?}");
        }

        b.merge(&a);
        assert_eq!(b.run(now, READ), "(nil)");
        assert_eq!(b.run(now, "XPENDING k g"), "1 1-0 1-0 c 1");
    }
}

#[test]
fn a_later_creation_is_no_rewind() {
    let Regions { mut b, now, .. } = race(9, [&[], &[CREATE], &[CREATE_AT_0]]);
    assert_eq!(b.run(now, READ), "(nil)");
}

#[test]
fn an_upgrade_does_not_rewind_a_group() {
    let Regions { b, now, .. } = race(8, [&[CREATE], &[SKIP], &[REWIND]]);
    assert_eq!(b.copy().run(now, READ), "(nil)");
}

#[test]
fn a_start_keeps_its_stored_form() {
    let Regions { mut b, now, .. } = race(9, [&[CREATE], &[], &[]]);
    b.run(now, REWIND);

    let elements = b.inspect(now, "k").elements.into_iter();
    let values = elements.filter_map(|it| it.version?.value);
    let texts = values.map(|it| String::from_utf8_lossy(&it).replace(char::is_control, ""));
    assert_eq!(
        texts
            .filter(|it| it == "last0-0floor0-0read-1bysetid")
            .count(),
        1
    );
}

#[test]
fn the_group_that_counts_keeps_its_pending_entries() {
    let histories: [([&[&str]; 3], u8); 5] = [
        (
            [
                &[CREATE],
                &[DESTROY, CREATE, "XADD k 2 f y", READ],
                &[REWIND],
            ],
            2,
        ),
        ([&[CREATE], &[SKIP], &[DESTROY, CREATE_AT_0, READ]], 1),
        (
            [&[CREATE], &[DESTROY, CREATE_AT_0, READ, SKIP], &[REWIND]],
            1,
        ),
        ([&[], &[CREATE_AT_0, READ, SKIP], &[CREATE]], 1),
        ([&[], &[CREATE_AT_0, READ, SKIP], &[CREATE, SKIP]], 1),
    ];
    for (history, id) in histories {
        let Regions { a, b, now } = race(9, history);
        for mut region in [b.copy(), b.restored(now), a, b] {
            let pending = region.run(now, "XPENDING k g");
            assert_eq!(pending, format!("1 {id}-0 {id}-0 c 1"), "{history:?}");
            assert_eq!(region.run(now, READ), "(nil)");

            region.run(now, REWIND);
            assert!(region.run(now, READ).starts_with("k 1-0"));
        }
    }
}

#[test]
fn a_restore_at_cluster_version_8_keeps_the_id_that_was_set() {
    let Regions { b, now, .. } = race(9, [&[CREATE_AT_0, SKIP], &[], &[]]);
    let lines = b.scan(now, 3).0.into_iter();
    let commands = lines.flat_map(|line| commands_of(&line, Wall(now)).unwrap());

    let mut restored = Region::with_version(SIZED, "us-east", Sizes::DEFAULT, 8);
    restored.finish(now, &pipeline(commands));
    assert_eq!(restored.run(now, READ), "(nil)");
}
