//! Holds common commands to their lookups, scans and rows, with the sweeps that follow. These do not depend on the machine.

use sterna_evaluator::Sizes;

use crate::counting::Cost;
use crate::large::NOW;
use crate::region::{Region, pipeline, words};

/// A command is sent for this many keys in one pipeline, so that what a round costs is rounded away.
const KEYS: usize = 200;
const NINE_FIELDS: &str = "HSET k# a 1 b 2 c 3 d 4 e 5 f 6 g 7 h 8 i 9";

/// Sends a command for each key, lets deadlines pass, and deletes all garbage. Returns the lookups, scans and rows for one key.
fn cost_of(region: &mut Region, now: u64, command: &str) -> [usize; 3] {
    region.cost.take();
    let commands = (0..KEYS).map(|key| words(&command.replace('#', &key.to_string())));
    region.finish(now, &pipeline(commands));
    region.sweep_cleared();
    region.evaluate(now + 2_000_000, Vec::new(), true);
    region.collect(now + 3_000_000);
    assert!(!region.has_garbage(), "{command}");
    let Cost {
        lookups,
        scans,
        rows,
        ..
    } = region.cost.take();
    [lookups, scans, rows].map(|all| (all + KEYS / 2) / KEYS)
}

#[test]
fn common_commands_keep_their_counts() {
    // Each changed key also writes a leaf of the digest. A new key is looked up by the evaluator, too.
    let cases = [
        ("SET k# v", "GET k#", [0, 0, 0]),
        ("PING", "GET k#", [1, 0, 0]),
        ("PING", "SET k# v", [2, 0, 2]),
        ("SET k# v", "SET k# w", [1, 0, 2]),
        ("INCR k#", "INCR k#", [1, 0, 2]),
        ("PING", "SET k# v EX 1", [6, 0, 12]),
        ("SET k# v", "DEL k#", [3, 0, 6]),
        ("PING", NINE_FIELDS, [2, 0, 2]),
        (NINE_FIELDS, "HSET k# e new", [1, 0, 2]),
        (NINE_FIELDS, "DEL k#", [6, 0, 12]),
        ("SADD k# a", "SADD k# a b", [1, 0, 2]),
        ("ZADD k# 1 m", "ZADD k# 2 m", [1, 0, 2]),
        ("LPUSH k# a", "LPUSH k# b", [1, 0, 2]),
        ("LPUSH k# a b", "RPOP k#", [3, 0, 6]),
        ("XADD k# * f v", "XADD k# * f v", [1, 0, 2]),
    ];
    let found = cases.map(|(before, command, _)| {
        let mut region = Region::new("us-east", Sizes::DEFAULT);
        cost_of(&mut region, NOW, before);
        (before, command, cost_of(&mut region, 2 * NOW, command))
    });
    assert_eq!(found, cases);
}

#[test]
fn a_new_leader_reads_a_small_key_with_one_lookup_also_after_a_snapshot() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    cost_of(&mut region, NOW, NINE_FIELDS);
    let mut replica = region.replica(Sizes::DEFAULT);
    while replica.machine.is_converting() {
        replica.convert(100);
    }
    for mut leader in [region.copy(), replica] {
        assert_eq!(cost_of(&mut leader, 2 * NOW, "HGETALL k#"), [1, 0, 0]);
    }
}

#[test]
fn a_scan_of_the_feed_reads_tombstones_only_a_few_times() {
    for (add, remove, left) in [
        ("RPUSH k #", "LPOP k", 1_000),
        ("SADD k #", "SREM k #", 1_000),
        ("XADD k # f v", "XDEL k #", 1_001),
    ] {
        let mut region = Region::new("us-east", Sizes::DEFAULT);
        // The first member or entry stays before the tombstones.
        for (command, numbers) in [(add, 1_000..3_000), (remove, 1_001..2_001)] {
            let commands = numbers.map(|n| words(&command.replace('#', &n.to_string())));
            region.finish(NOW, &pipeline(commands));
        }
        for region in [region.replica(Sizes::DEFAULT), region] {
            let (lines, reads) = region.scan(NOW, 50);
            assert_eq!(lines.len(), left, "{remove}");
            assert!(reads < 12_000, "{remove}: {reads}");
        }
    }
}

#[test]
fn a_scan_of_the_feed_reads_the_tombstones_of_an_expired_key_only_a_few_times() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    for (command, numbers) in [("SADD", 1_000..3_000), ("SREM", 1_001..2_999)] {
        let commands = numbers.map(|n| words(&format!("{command} k {n}")));
        region.finish(NOW, &pipeline(commands));
    }
    region.run(NOW, "EXPIRE k 1");
    let (lines, reads) = region.scan(2 * NOW, 50);
    assert_eq!(lines.len(), 2);
    assert!(reads < 30_000, "{reads}");
}

#[test]
fn sums_find_the_clear_of_their_key_in_its_head() {
    // The lookups of an addition, a merge and a read: for small keys, and for the fields of a large one.
    let cases = [("k# f", [1, 1, 1]), ("k #", [3, 3, 1])];
    let found = cases.map(|(field, _)| {
        let [mut a, mut b, _] = Region::three();
        let add = format!("HINCRBY {field} 1");
        cost_of(&mut a, NOW, &add);
        b.merge(&a);

        let [added, ..] = cost_of(&mut a, 2 * NOW, &add);
        b.cost.take();
        b.merge(&a);
        let merged = b.cost.take().lookups / KEYS;

        let [read, ..] = cost_of(&mut a.copy(), 3 * NOW, &format!("HGET {field}"));
        (field, [added, merged, read])
    });
    assert_eq!(found, cases);
}
