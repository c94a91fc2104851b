//! What two regions see that write at the same time: the tables of `docs/reference/redis-merging.md` and `docs/reference/cache-rules.md`.
//!
//! Both regions run the commands of a row before they exchange their changes. A text such as "after 11 s" before a command lets time
//! pass, and `→` stands before the reply that is expected, written as `redis-cli` does it.

use sterna_core::Eviction;
use sterna_core::evaluation::{CommandBatch, Evaluated, TaskOutcome};
use sterna_evaluator::Sizes;

use crate::region::{Region, Regions, SIZED, batch};

const MANUAL: &str = include_str!("../../../../docs/reference/redis-merging.md");
const RULES: &str = include_str!("../../../../docs/internals/key-life.md");
const FIELD_RULES: &str = include_str!("../../../../docs/internals/field-expiry.md");
const CACHE_MANUAL: &str = include_str!("../../../../docs/reference/cache-rules.md");

impl Regions {
    /// Runs the commands of a cell in some regions, and returns an error for each reply that is not as expected.
    fn run_cell(&mut self, cell: &str, (in_a, in_b): (bool, bool)) -> Vec<String> {
        let mut errors = Vec::new();
        let mut last = (String::new(), Vec::new());
        let mut pieces = cell.split('`');
        while let (Some(text), Some(code)) = (pieces.next(), pieces.next()) {
            let seconds = text.split(' ').find_map(|word| word.parse::<u64>().ok());
            self.now += 1_000 + seconds.unwrap_or(0) * 1_000_000;
            if text.contains('→') {
                let (command, replies) = &last;
                let wrong = replies.iter().filter(|reply| *reply != code);
                errors.extend(wrong.map(|reply| format!("{command} → {reply}, not {code}")));
                continue;
            }
            let mut replies = Vec::new();
            if in_a {
                replies.push(self.a.run(self.now, code));
            }
            if in_b {
                replies.push(self.b.run(self.now, code));
            }
            last = (code.to_owned(), replies);
        }
        errors
    }
}

/// The rows of the tables: what both regions have, what each of them does, and what both see in the end.
fn rows(manual: &'static str) -> impl Iterator<Item = [&'static str; 4]> {
    let (_, section) = manual.split_once("\n## Concurrent writes\n").unwrap();
    let section = section.split("\n## ").next().unwrap();
    section.lines().filter_map(|line| {
        let cells: Vec<&str> = line.trim_matches('|').split(" | ").collect();
        let row = <[&str; 4]>::try_from(cells).ok()?;
        row[3].contains('`').then_some(row)
    })
}

fn check(row: [&str; 4], forgets: bool, mut regions: Regions) -> Vec<String> {
    let [before, a, b, after] = row;
    let mut errors = regions.run_cell(before, (true, false));
    regions.exchange();
    errors.extend(regions.run_cell(a, (true, false)));
    errors.extend(regions.run_cell(b, (false, true)));
    regions.exchange();
    if forgets {
        regions.a.restart();
        regions.b.restart();
    }
    errors.extend(regions.run_cell(after, (true, true)));
    // That expired keys are deleted shows nowhere.
    regions.now += 1_000;
    for region in [&mut regions.a, &mut regions.b] {
        region.evaluate(regions.now, Vec::new(), true);
    }
    regions.exchange();
    let last = after.rsplit(';').next().unwrap_or_default();
    errors.extend(regions.run_cell(last, (true, true)));
    errors
}

/// Returns the number of rows.
fn check_rows(manual: &'static str, regions: fn(Sizes) -> Regions) -> usize {
    let mut wrong = String::new();
    let mut count = 0;
    for row in rows(manual) {
        count += 1;
        let mut errors = check(row, false, regions(Sizes::DEFAULT));
        errors.extend(check(row, true, regions(Sizes::DEFAULT)));
        errors.extend(check(row, false, regions(Sizes::TINY)));
        errors.sort_unstable();
        errors.dedup();
        if !errors.is_empty() {
            wrong += &format!("\n|{}\n  {}", row.join(" | "), errors.join("\n  "));
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
    count
}

#[test]
fn regions_see_what_the_manual_says() {
    assert!(check_rows(MANUAL, Regions::new) > 40);
    assert!(check_rows(RULES, Regions::new) > 5);
    assert!(check_rows(FIELD_RULES, Regions::new) > 5);
}

#[test]
fn also_in_a_cache() {
    let cache = |sizes| {
        let mut regions = Regions::of(SIZED, sizes);
        (regions.a.eviction, regions.b.eviction) = (Eviction::AllKeys, Eviction::AllKeys);
        regions
    };
    assert!(check_rows(CACHE_MANUAL, cache) > 10);
}

#[test]
fn a_key_that_cannot_be_renamed_stays() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    region.run(1, "SET k v");
    let long = "x".repeat(101);
    let refused = region.run(2, &format!("RENAME k {long}"));
    assert!(refused.contains("too long"), "{refused}");
    assert_eq!(region.run(3, "GET k"), "v");
}

#[test]
fn a_flush_ends_beside_a_large_database_and_misses_nothing_written_meanwhile() {
    let Regions { mut a, mut b, now } = Regions::new(Sizes::DEFAULT);
    let set = |region: &mut Region, database, name: &str, count| {
        let pairs: String = (0..count).map(|n| format!(" {name}{n} v")).collect();
        region.evaluate(now, vec![batch(database, &format!("MSET{pairs}"))], false);
    };
    set(&mut a, 1, "kept", 11_000);
    set(&mut a, 0, "old", 1_000);
    let flush = CommandBatch {
        may_wait: true,
        ..batch(0, "FLUSHDB")
    };
    let mut pages = 1;
    while matches!(
        a.evaluate(now, vec![flush.clone()], false).results[..],
        [Evaluated::Done(TaskOutcome::SendAgain)]
    ) {
        pages += 1;
        assert!(pages <= 3);
        set(&mut a, 0, "here", 20);
        set(&mut b, 0, "there", 20);
        a.merge(&b);
    }
    assert_eq!(a.finish(now, &batch(1, "DBSIZE")), ":11000\r\n");
    assert_eq!((pages, a.run(now, "DBSIZE").as_str()), (3, "0"));
}
