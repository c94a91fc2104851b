//! `max_bytes`, `eviction` and `ttl_s`, with whole nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use fastrand::Rng;
use sterna_core::evaluation::{CommandBatch, Reply};
use sterna_core::node::{Input, Report};
use sterna_core::{CacheOptions, Capacity, Duration, Eviction, RegionId};

use crate::nodes::Nodes;
use crate::region::{SIZED, pipeline, transaction, words};

/// What a key of [`set`] counts, in bytes.
const KEY_BYTES: u64 = 200;
/// The limit has room for this many of them.
const KEYS: u64 = 1_000;
const LIMIT: u64 = KEYS * KEY_BYTES;

fn limit(bytes_max: u64, eviction: Eviction) -> CacheOptions {
    CacheOptions {
        capacity: Some(Capacity {
            bytes_max,
            eviction,
        }),
        ..CacheOptions::default()
    }
}

fn set(key: u64) -> String {
    format!("SET k{key:07} {}", "v".repeat(128))
}

fn get(key: u64) -> String {
    format!("GET k{key:07}")
}

/// A hash that is deleted by a clear.
fn hash(key: u64) -> String {
    let fields = (0..10).map(|field| format!(" f{field} v"));
    format!("HSET h{key}{}", fields.collect::<String>())
}

fn each(keys: impl IntoIterator<Item = u64>, command: impl Fn(u64) -> String) -> CommandBatch {
    pipeline(keys.into_iter().map(|key| words(&command(key))))
}

impl Nodes {
    /// Each of these regions writes keys of its own as fast as it may, in pipelines of 50. Nothing may be refused.
    fn flood(&mut self, regions: &[u32], keys: Range<u64>, command: impl Fn(u64) -> String) {
        for first in keys.step_by(50) {
            let batches = regions.iter().map(|region| {
                let first = first + 1_000_000 * u64::from(*region);
                (*region, each(first..first + 50, &command))
            });
            for reply in self.call_all(batches.collect()).concat() {
                assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
            }
        }
    }

    /// How many of these keys a region finds.
    fn found(&mut self, region: u32, keys: Range<u64>) -> u64 {
        let replies = self.call_all(vec![(region, each(keys, get))]).concat();
        replies.iter().filter(|it| **it != Reply::Null).count() as u64
    }

    /// Checks the greatest size so far, and that in the end, in percent of the limit.
    #[track_caller]
    fn check_sizes(&mut self, peak_max: u64, end_min: u64) {
        let end = self.settle() * 100 / LIMIT;
        let peak = self.peak_bytes * 100 / LIMIT;
        println!("at most {peak} %, in the end {end} %");
        assert!(peak < peak_max && (end_min..=100).contains(&end));
    }
}

#[test]
fn clients_that_write_as_fast_as_they_can_are_slowed_down_and_never_refused() {
    let cache = limit(LIMIT, Eviction::AllKeys);
    for mut nodes in [
        Nodes::new(1, cache),
        Nodes::new(3, cache),
        Nodes::strong(cache),
    ] {
        nodes.flood(&[0], 0..5 * KEYS, set);
        nodes.check_sizes(110, 95);
        let evicted: u64 = nodes.regions().iter().map(|it| nodes.evicted(*it)).sum();
        assert!(evicted >= 4 * KEYS, "{evicted}");
    }
}

#[test]
fn regions_that_evict_at_the_same_time_evict_little_more_than_one() {
    let mut nodes = Nodes::new(3, limit(LIMIT, Eviction::AllKeys));
    // Each writes 5 % of the limit at once, and a page of changes is merged as a whole.
    nodes.flood(&[0, 1, 2], 0..3 * KEYS, set);
    nodes.check_sizes(125, 85);
}

#[test]
fn collections_are_evicted_and_count_no_longer() {
    let mut nodes = Nodes::new(2, limit(LIMIT, Eviction::AllKeys));
    nodes.flood(&[0], 0..KEYS, hash);
    nodes.check_sizes(110, 90);
}

#[test]
fn a_region_that_is_away_for_ten_times_the_limit_does_not_empty_the_cache() {
    let mut nodes = Nodes::new(3, limit(LIMIT, Eviction::AllKeys));
    nodes.cut_off = Some(2);
    nodes.flood(&[0, 2], 0..10 * KEYS, set);
    nodes.advance(Duration::from_secs(2));
    for region in nodes.regions() {
        assert!((95..=100).contains(&(nodes.bytes(region) * 100 / LIMIT)));
    }
    assert!(nodes.peak_bytes < LIMIT * 110 / 100);
    assert!(nodes.found(1, 10 * KEYS - 100..10 * KEYS) > 90);
    // Here, a single page brings all that the other side has.
    nodes.check_sizes(205, 70);
    assert!(
        nodes.stored_records(0) as u64 <= KEYS,
        "tombstones are left"
    );
}

#[test]
fn keys_that_only_another_region_reads_stay() {
    let mut nodes = Nodes::new(3, limit(LIMIT, Eviction::AllKeys));
    nodes.flood(&[0], 0..100, set);
    nodes.advance(Duration::from_secs(1));
    for first in (100..4 * KEYS).step_by(50) {
        assert_eq!(nodes.found(2, 0..100), 100);
        nodes.flood(&[0], first..first + 50, set);
    }
    assert_eq!(nodes.found(2, 100..KEYS), 0);
}

#[test]
fn they_also_stay_far_above_the_limit() {
    for reader in 0..3 {
        let mut nodes = Nodes::new(3, limit(2 * LIMIT, Eviction::AllKeys));
        nodes.flood(&[0], 0..50, set);
        nodes.advance(Duration::from_secs(1));
        nodes.flood(&[0], 50..KEYS * 3 / 2, set);
        nodes.advance(Duration::from_secs(1));
        assert_eq!(nodes.found(reader, 0..50), 50);
        nodes.configure(limit(LIMIT, Eviction::AllKeys));
        assert!(nodes.settle() <= LIMIT);
        assert_eq!(nodes.found(reader, 0..50), 50, "read in region {reader}");
    }
}

/// Clients read keys with Zipf's distribution, half of them only in their region, and write those that are missing.
#[test]
fn hits_are_as_many_as_with_an_exact_lru() {
    let mut nodes = Nodes::new(3, limit(LIMIT, Eviction::AllKeys));
    let mut rng = Rng::with_seed(57);
    let (mut last_use, mut by_use) = (BTreeMap::new(), BTreeSet::new());
    let (mut reads, mut hits, mut exact_hits) = (0_u64, 0, 0);
    for _ in 0..1_200 {
        let keys = [1, 2, 3].map(|region| {
            let mut draw = || {
                let bits = rng.u32(..13);
                rng.u64(1 << bits..2 << bits) + 1_000_000 * region * rng.u64(..2)
            };
            [(); 8].map(|()| draw())
        });
        for key in keys.concat() {
            reads += 1;
            if let Some(before) = last_use.insert(key, reads) {
                exact_hits += u64::from(by_use.remove(&before));
            }
            by_use.insert(reads);
            if by_use.len() as u64 > KEYS {
                by_use.pop_first();
            }
        }
        let replies = nodes.call_all((0..).zip(keys.map(|keys| each(keys, get))).collect());
        let writes = keys.iter().zip(replies).map(|(keys, replies)| {
            let missing = keys
                .iter()
                .zip(replies)
                .filter(|(_, it)| *it == Reply::Null);
            let writes = each(missing.map(|(key, _)| *key), set);
            hits += (keys.len() - writes.statements.len()) as u64;
            writes
        });
        nodes.call_all((0..).zip(writes).collect());
    }
    println!("{hits} hits and {exact_hits} exact ones in {reads} reads");
    assert!(reads - hits > 10 * KEYS);
    assert!(hits + reads * 2 / 100 > exact_hits);
    nodes.check_sizes(110, 95);
}

#[test]
fn a_full_keyspace_refuses_writes_until_something_may_be_evicted() {
    let mut nodes = Nodes::new(1, limit(LIMIT, Eviction::Never));
    nodes.flood(&[0], 0..KEYS, set);
    nodes.restart(0);
    assert_eq!(nodes.bytes(0), LIMIT);
    let refusal = nodes.run(0, "SET one more");
    assert!(
        refusal.starts_with("-OOM") && refusal.contains("--max-size"),
        "{refusal}"
    );
    assert_eq!(nodes.run(0, "DEL k0000000"), "1");
    assert_eq!(
        nodes.run(0, &format!("SET large {}", "v".repeat(6_000))),
        "OK"
    );
    assert!(nodes.run(0, "SADD a set").starts_with("-OOM"));

    // The only deadline is that of a deleted key.
    nodes.configure(limit(LIMIT, Eviction::Volatile));
    nodes.run(0, "EXPIRE k0000001 100");
    nodes.run(0, "DEL k0000001");
    assert!(
        nodes
            .run(0, "SET one more")
            .contains("only keys that expire")
    );
    assert_eq!(nodes.run(0, "EXPIRE large 100"), "1");
    nodes.call_all(vec![(
        0,
        each(2..200, |key| format!("EXPIRE k{key:07} 100")),
    )]);
    nodes.advance(Duration::from_secs(2));
    nodes.flood(&[0], KEYS..3 * KEYS, |key| set(key) + " EX 100");
    assert_eq!(nodes.found(0, 0..KEYS), KEYS - 200);

    nodes.configure(CacheOptions::default());
    nodes.flood(&[0], 3 * KEYS..4 * KEYS, set);
    assert!(nodes.settle() > LIMIT * 19 / 10);
}

#[test]
fn a_lower_limit_is_reached_while_clients_write() {
    let mut nodes = Nodes::new(3, CacheOptions::default());
    nodes.flood(&[0], 0..5 * KEYS, set);
    nodes.settle();
    nodes.configure(limit(LIMIT, Eviction::AllKeys));
    // This is more than any room.
    let commands = (5 * KEYS..5 * KEYS + 100).map(|key| words(&set(key)));
    let replies = nodes.call_all(vec![(1, transaction(Vec::new(), commands.collect()))]);
    assert_eq!(replies, [[Reply::Array(vec![Reply::OK; 100])]]);
    nodes.check_sizes(520, 70);
}

#[test]
fn expired_keys_go_first_and_evicted_ones_leave_no_expiry() {
    let mut nodes = Nodes::new(2, limit(LIMIT, Eviction::AllKeys));
    nodes.flood(&[0], 0..KEYS / 2, |key| set(key) + " EX 100000");
    nodes.flood(&[0], KEYS / 2..KEYS, |key| set(key) + " EX 1");
    nodes.advance(Duration::from_secs(2));
    nodes.flood(&[0], KEYS..KEYS + 100, set);
    assert_eq!(nodes.found(0, 0..KEYS / 2), KEYS / 2);
    nodes.flood(&[0], 2 * KEYS..5 * KEYS, set);
    nodes.advance(Duration::from_mins(1));
    nodes.settle();
    assert!(nodes.stored_records(1) as u64 <= KEYS + 10);
}

#[test]
fn a_list_that_is_larger_than_the_share_goes_alone() {
    let mut nodes = Nodes::new(2, limit(LIMIT, Eviction::AllKeys));
    nodes.flood(&[0], 0..KEYS / 2, set);
    nodes.advance(Duration::from_secs(1));
    nodes.run(0, &format!("RPUSH large{}", " v".repeat(3_000)));
    nodes.settle();
    assert_eq!(nodes.run(1, "EXISTS large"), "0");
    assert_eq!(nodes.found(1, 0..KEYS / 2), KEYS / 2);
}

#[test]
fn a_new_leader_knows_when_the_end_of_a_long_list_was_written() {
    let mut nodes = Nodes::new(1, limit(LIMIT, Eviction::AllKeys));
    nodes.run(0, &format!("RPUSH long{}", " v".repeat(1_100)));
    nodes.advance(Duration::from_secs(1));
    nodes.flood(&[0], 0..KEYS / 2, set);
    nodes.advance(Duration::from_secs(1));
    nodes.run(0, "RPUSH long newest");
    nodes.restart(0);
    nodes.advance(Duration::from_secs(2));
    nodes.flood(&[0], KEYS..KEYS + KEYS * 35 / 100, set);
    nodes.settle();
    assert_eq!(nodes.run(0, "LLEN long"), "1101");
    assert!(nodes.found(0, 0..KEYS / 2) < KEYS / 2);
}

#[test]
fn misses_and_monitors_keep_no_key_in_the_cache() {
    let mut nodes = Nodes::new(1, limit(LIMIT, Eviction::AllKeys));
    nodes.flood(&[0], 0..KEYS, set);
    for first in (KEYS..KEYS * 3 / 2).step_by(50) {
        assert_eq!(nodes.found(0, 0..300), 300);
        nodes.advance(Duration::from_millis(100));
        for look in ["TTL", "TYPE", "EXISTS", "OBJECT ENCODING"] {
            let monitor = each(300..KEYS, |key| format!("{look} k{key:07}"));
            nodes.call_all(vec![(0, monitor)]);
        }
        assert_eq!(nodes.found(0, first * 1_000..first * 1_000 + 20_000), 0);
        nodes.flood(&[0], first..first + 50, set);
    }
    assert_eq!(nodes.found(0, 0..300), 300);
}

#[test]
fn expired_keys_fill_no_keyspace_while_a_region_is_away() {
    let mut nodes = Nodes::new(2, limit(LIMIT, Eviction::Never));
    nodes.cut_off = Some(1);
    nodes.flood(&[0], 0..KEYS, |key| set(key) + " EX 5");
    assert!(nodes.run(0, "SET one more").starts_with("-OOM"));
    nodes.advance(Duration::from_secs(10));
    nodes.flood(&[0], KEYS..2 * KEYS - 100, set);
    nodes.settle();
    assert_eq!(nodes.found(1, 0..2 * KEYS), KEYS - 100);
}

#[test]
fn a_region_that_stays_away_is_given_up_and_filled_anew() {
    let mut nodes = Nodes::new(3, limit(LIMIT, Eviction::AllKeys));
    // The floor is not collected yet when the link is cut.
    nodes.run(0, "DEL changed");
    nodes.run(0, "MSET stale old changed old");
    nodes.advance(Duration::from_millis(200));
    assert_eq!(nodes.run(2, "GET changed"), "old");
    nodes.cut_off = Some(2);
    nodes.run(0, "DEL stale");
    nodes.run(2, "STERNA.NOTIFY Ee");
    nodes.run(2, "SET changed new");
    nodes.advance(Duration::from_secs(11));
    let mut peak = 0;
    for first in (0..60 * KEYS).step_by(2_000) {
        nodes.run(0, "GET changed");
        nodes.flood(&[0], first..first + 2_000, set);
        peak = peak.max(nodes.stored_records(0));
    }
    // Each eviction leaves two tombstones, and 4 MiB have room for 30,000.
    assert!(peak < 40_000, "{peak}");
    // The region learns of this before it hears that it was given up.
    nodes.configure(limit(LIMIT, Eviction::Volatile));
    assert!(nodes.settle() > LIMIT * 9 / 10);
    assert_eq!(nodes.run(2, "STERNA.NOTIFY"), "eE");
    for region in [0, 2] {
        let report = Report::GivenUp(SIZED, RegionId(2));
        assert!(nodes.reports.contains(&(region, report)));
    }
    for region in nodes.regions() {
        assert_eq!(nodes.run(region, "EXISTS stale changed"), "0");
        assert!(nodes.found(region, 60 * KEYS - 100..60 * KEYS) > 90);
    }
    nodes.configure(limit(LIMIT, Eviction::AllKeys));
    assert_eq!(nodes.run(2, "SET later value"), "OK");
    nodes.settle();
    assert_eq!(nodes.run(0, "GET later"), "value");
}

#[test]
fn a_wait_for_a_write_that_was_given_up_ends_when_the_old_value_is_gone() {
    let mut nodes = Nodes::new(2, limit(LIMIT, Eviction::AllKeys));
    nodes.run(0, "SET changed old");
    nodes.settle();
    nodes.cut_off = Some(1);
    nodes.run(1, "SET changed new");
    nodes.advance(Duration::from_secs(11));
    for first in (0..20 * KEYS).step_by(100) {
        assert_eq!(nodes.run(0, "GET changed"), "old");
        nodes.flood(&[0], first..first + 100, set);
    }
    nodes.when_emptying = Some(|nodes| nodes.await_replication(1, 0));
    nodes.cut_off = None;
    let mut statements = 0..4_000;
    while nodes.confirmed_waits == 0 {
        assert!(statements.next().is_some(), "the wait does not end");
        nodes.advance(Duration::from_millis(5));
    }
    assert_eq!(nodes.run(0, "GET changed"), "(nil)");
}

#[test]
fn subscribers_and_clients_that_cache_keys_hear_of_evictions() {
    let mut nodes = Nodes::new(1, limit(LIMIT, Eviction::AllKeys));
    nodes.input(0, Input::Tracked([SIZED.keyspace].into()));
    nodes.run(0, "STERNA.NOTIFY Ee");
    nodes.flood(&[0], 0..KEYS / 2, set);
    nodes.invalidations.clear();
    nodes.flood(&[0], KEYS..4 * KEYS, set);
    assert_eq!(nodes.published.len() as u64, nodes.evicted(0));
    let first = &nodes.published[0];
    assert_eq!(first.channel, "__keyevent@0__:evicted");
    let key = String::from_utf8(first.message.to_vec()).unwrap();
    assert!(key < format!("k{KEYS:07}") && format!("{:?}", nodes.invalidations).contains(&key));
    assert_eq!(
        nodes.run(0, "STERNA.NOTIFY"),
        "eE",
        "the setting is never evicted"
    );
}

#[test]
fn new_and_overwritten_keys_get_the_default_time_to_live() {
    let cache = CacheOptions {
        whole_sets: false,
        capacity: None,
        ttl: Some(Duration::from_secs(100)),
    };
    let mut nodes = Nodes::new(1, cache);
    for (commands, ttl) in [
        ("SET k v", "100"),
        ("SET k v EX 500", "500"),
        ("SET k v EX 500|SET k w", "100"),
        ("SET k v EX 500|SET k w KEEPTTL", "500"),
        ("SET k v KEEPTTL", "100"),
        ("MSET k v", "100"),
        ("INCR k", "100"),
        ("INCR k|EXPIRE k 7|INCR k", "7"),
        ("SET k v|PERSIST k", "-1"),
        ("SET k v|PERSIST k|APPEND k w|SET k x KEEPTTL", "-1"),
        ("SET k v|PERSIST k|SET k w NX", "-1"),
        ("SET k v|PERSIST k|SET k w", "100"),
        ("HSET k f v", "100"),
        ("HSET k f v|PERSIST k|HSET k g v", "-1"),
        ("RPUSH k a|PERSIST k|LPOP k|RPUSH k b", "100"),
        ("RPUSH k a|PERSIST k|LMOVE k k LEFT RIGHT", "-1"),
        ("XADD k * f v", "100"),
        ("PFADD k a", "100"),
        ("ZADD k XX 1 m", "-2"),
        ("SADD other m|SUNIONSTORE k other", "100"),
        ("SET other v EX 500|RENAME other k", "500"),
        ("SET other v|PERSIST other|RENAME other k", "100"),
        ("EVAL redis.call('set','k','v') 0", "100"),
    ] {
        nodes.run(0, "FLUSHALL");
        for command in commands.split('|') {
            assert!(!nodes.run(0, command).starts_with("-ERR"), "{command}");
        }
        assert_eq!(nodes.run(0, "TTL k"), ttl, "{commands}");
    }
    nodes.advance(Duration::from_secs(101));
    assert_eq!(nodes.settle(), 0);
}
