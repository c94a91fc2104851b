//! A trim by id beside entries that arrive after a group has passed their ids.

use std::collections::BTreeSet;

use fastrand::Rng;
use sterna_evaluator::Sizes;

use crate::large::NOW;
use crate::nothing_lost::check;
use crate::random::with_seeds;
use crate::region::{Region, Regions, pipeline, transaction, words};

const READ: &str = "XREADGROUP GROUP g c STREAMS k >";
/// In a cut, b adds an entry, and the group in a passes its id.
const PASSED: &str = "a: XGROUP CREATE k g $ MKSTREAM; sync; b: XADD k 1-1 f late; a: XADD k 1-2 f read; a: XADD k 2-1 f last; \
                      a: XREADGROUP GROUP g c STREAMS k >";

#[test]
fn a_trim_by_id_spares_a_late_entry_until_it_is_delivered() {
    for region in ["a", "b"] {
        check(&format!(
            "{PASSED}; sync; {region}: XTRIM k MINID 2-1 → 1; sync; all: XRANGE k - + → 1-1 f late 2-1 f last; \
             all: {READ} → k 1-1 f late; sync; {region}: XTRIM k MINID 2-1 → 1; sync; all: XRANGE k - + → 2-1 f last"
        ));
    }
}

#[test]
fn so_does_the_trim_of_an_addition() {
    check(&format!(
        "{PASSED}; sync; a: XADD k MINID 3 3-1 f new; sync; all: XRANGE k - + → 1-1 f late 3-1 f new"
    ));
}

#[test]
fn a_trim_spares_an_entry_that_is_still_travelling() {
    check(&format!(
        "{PASSED}; a: XTRIM k MINID 2-1 → 1; sync; all: {READ} → k 1-1 f late"
    ));
}

#[test]
fn an_entry_stays_until_each_group_that_has_passed_it_has_got_it() {
    check(&format!(
        "{PASSED}; a: XGROUP CREATE k h $; sync; a: {READ} → k 1-1 f late; a: XTRIM k MINID 2-1 → 1; \
         a: XGROUP DESTROY k h; a: XTRIM k MINID 2-1 → 1"
    ));
}

#[test]
fn other_trims_remove_unread_entries_as_in_redis() {
    check(&format!("{PASSED}; sync; a: XTRIM k MAXLEN 1 → 2"));
    check(&format!(
        "{PASSED}; b: XADD k 3-1 f unread; sync; a: XTRIM k MINID 4 → 3; sync; all: XRANGE k - + → 1-1 f late"
    ));
    check(&format!(
        "{PASSED}; sync; a: XGROUP SETID k g 2-1; a: XTRIM k MINID 2-1 → 2"
    ));
}

/// So many entries would otherwise go by one record for their whole range.
#[test]
fn a_large_trim_spares_a_large_backlog() {
    const COUNT: usize = 3_000;
    let trims = [
        (pipeline([words("XTRIM k MINID 9000")]), 0),
        (pipeline([words("XTRIM k MINID ~ 9000")]), 100),
        (
            transaction(Vec::new(), vec![words("XTRIM k MINID 9000")]),
            0,
        ),
    ];
    for (trim, left_max) in trims {
        let mut regions = Regions::new(Sizes::DEFAULT);
        regions.a.run(NOW, "XGROUP CREATE k g $ MKSTREAM");
        regions.exchange();

        let entries = |name| (1..=COUNT).map(move |id| words(&format!("XADD k {id} f {name}")));
        regions.b.finish(NOW, &pipeline(entries("late")));
        regions.a.finish(NOW, &pipeline(entries("read")));
        regions.a.run(NOW, "XREADGROUP GROUP g c NOACK STREAMS k >");
        regions.exchange();
        regions.a.restart();
        regions.a.finish(NOW, &trim);
        regions.exchange();

        let left = regions.b.run(NOW, "XRANGE k - +");
        assert!(left.matches("read").count() <= left_max);
        assert_eq!(regions.b.run(NOW, READ).matches("late").count(), COUNT);
    }
}

#[test]
fn a_late_entry_does_not_make_a_large_trim_too_large_for_a_transaction() {
    const COUNT: usize = 3_000;
    let mut regions = Regions::new(Sizes::DEFAULT);
    regions.a.run(NOW, "XGROUP CREATE k g $ MKSTREAM");
    regions.exchange();

    let entries = (1..=COUNT).map(|id| words(&format!("XADD k {id} f read")));
    regions.b.run(NOW, "XADD k 1500 f late");
    regions.a.finish(NOW, &pipeline(entries));
    regions.a.run(NOW, "XREADGROUP GROUP g c NOACK STREAMS k >");
    regions.a.merge(&regions.b);

    // The names of the entries need much more than this.
    regions.a.effects_bytes_max = 4_000;
    regions.b.run(NOW, "XADD k 1600 f travelling");
    let trim = transaction(Vec::new(), vec![words("XTRIM k MINID 9000")]);
    assert_eq!(regions.a.finish(NOW, &trim), "*1\r\n:3000\r\n");

    let Regions { mut a, mut b, .. } = regions;
    a.merge(&b);
    b.merge(&a);
    for mut region in [a.copy(), a.restored(NOW), a, b] {
        let left = region.run(NOW, "XRANGE k - +");
        assert_eq!(left, "1500-0 f late 1600-0 f travelling");
    }
}

/// The lowest `last-delivered-id` of the groups, which programs take as safe to trim to.
fn safe_id(region: &mut Region, now: u64) -> String {
    let groups = region.run(now, "XINFO GROUPS k");
    let words: Vec<&str> = groups.split(' ').collect();
    let ids = words.windows(2).filter(|it| it[0] == "last-delivered-id");
    let numbers = |id: &&str| {
        let (time, number) = id.split_once('-').unwrap();
        (time.parse::<u64>().unwrap(), number.parse::<u64>().unwrap())
    };
    ids.map(|it| it[1]).min_by_key(numbers).unwrap().to_owned()
}

/// Two regions add, read, trim and merge at random. Each of two groups must get each entry.
fn run(seed: u64) {
    println!("seed {seed}");
    let mut rng = Rng::with_seed(seed);
    let sizes = *rng
        .choice(&[Sizes::TINY, Sizes::EAGER_TRIMS, Sizes::DEFAULT])
        .unwrap();
    let mut regions = Regions::new(sizes);
    let mut unread = ["g", "h"].map(|group| (group, BTreeSet::new()));
    for (group, _) in &unread {
        let create = format!("XGROUP CREATE k {group} $ MKSTREAM");
        regions.a.run(regions.now, &create);
    }
    regions.exchange();

    let read = |region: &mut Region, now, (group, unread): &mut (&str, BTreeSet<String>), count| {
        let read = format!("XREADGROUP GROUP {group} c COUNT {count} NOACK STREAMS k >");
        for word in region.run(now, &read).split(' ') {
            unread.remove(word);
        }
    };
    for step in 0..300 {
        regions.now += rng.u64(..1_500);
        let Regions { a, b, now } = &mut regions;
        let (region, other) = if rng.bool() { (a, &*b) } else { (b, &*a) };
        let text = format!("v{step}");
        let mode = if rng.u8(..4) == 0 { '~' } else { '=' };
        let trim = format!("MINID {mode} {}", safe_id(region, *now));

        match rng.u8(..20) {
            0 => region.merge(other),
            1 => region.restart(),
            2 => region.lag(),
            3..6 => drop(region.run(*now, &format!("XTRIM k {trim}"))),
            6..13 => read(region, *now, &mut unread[rng.usize(..2)], rng.u8(1..9)),
            kind => {
                let trim = if kind == 13 { &trim } else { "NOMKSTREAM" };
                region.run(*now, &format!("XADD k {trim} * f {text}"));
                for (_, unread) in &mut unread {
                    unread.insert(text.clone());
                }
            }
        }
    }

    // Digests may differ until the tombstones of large trims are collected, which these regions never do.
    let Regions { mut a, mut b, now } = regions;
    a.merge(&b);
    b.merge(&a);
    for command in ["XRANGE k - +", "XINFO GROUPS k"] {
        assert_eq!(a.run(now, command), b.run(now, command));
    }

    for group in &mut unread {
        read(&mut a, now, group, 0);
        assert!(group.1.is_empty(), "never delivered: {group:?}");
    }

    // Nothing is spared for good.
    a.run(now, "XTRIM k MINID 18446744073709551615");
    assert_eq!(a.run(now, "XLEN k"), "0");
}

#[test]
fn no_history_trims_an_entry_that_a_group_has_yet_to_get() {
    with_seeds(run);
}
