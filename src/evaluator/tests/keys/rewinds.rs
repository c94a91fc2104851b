//! `XGROUP SETID` beside other starts of the same group.

use sterna_evaluator::Sizes;

use crate::large::NOW;
use crate::region::{Region, Regions, SIZED};

const CREATE: &str = "XGROUP CREATE k g $";
const CREATE_AT_0: &str = "XGROUP CREATE k g 0";
const DESTROY: &str = "XGROUP DESTROY k g";
const SKIP: &str = "XGROUP SETID k g $";
const REWIND: &str = "XGROUP SETID k g 0";
const READ: &str = "XREADGROUP GROUP g c STREAMS k >";

/// Runs what both regions have, and then the concurrent commands of each.
fn race([before, first, second]: [&[&str]; 3]) -> Regions {
    let [mut a, mut b] = ["us-east", "eu-west"].map(|name| Region::of(SIZED, name, Sizes::DEFAULT));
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
        let Regions { mut a, mut b, now } = race(history);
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
    let Regions { mut b, now, .. } = race([&[], &[CREATE], &[CREATE_AT_0]]);
    assert_eq!(b.run(now, READ), "(nil)");
}

/// Up to cluster version 8, `SETID` stored a start like that of a creation, and up to version 7 without a generation.
#[test]
fn an_old_start_does_not_rewind_a_group() {
    for generation in ["", "/5"] {
        let start = |time: u8, id: &str| {
            format!("PLACE k GROUP g start/{time}/{time}{generation} last {id} floor {id} read -1")
        };
        let Regions { b, now, .. } = race([&[], &[&start(1, "1-0")], &[&start(2, "0-0")]]);
        assert_eq!(b.copy().run(now, READ), "(nil)");
    }
}

#[test]
fn a_start_keeps_its_stored_form() {
    let Regions { mut b, now, .. } = race([&[CREATE], &[], &[]]);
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
        let Regions { a, b, now } = race(history);
        for mut region in [b.copy(), b.restored(now), a, b] {
            let pending = region.run(now, "XPENDING k g");
            assert_eq!(pending, format!("1 {id}-0 {id}-0 c 1"), "{history:?}");
            assert_eq!(region.run(now, READ), "(nil)");

            region.run(now, REWIND);
            assert!(region.run(now, READ).starts_with("k 1-0"));
        }
    }
}
