//! How fast expired keys go, and what deleted and expired data costs a scan.

use sterna_core::evaluation::{CommandBatch, Job};
use sterna_core::{Element, RecordKey, Reply};
use sterna_evaluator::{Sizes, stored_key};

use crate::large::{NOW, fill};
use crate::region::{Region, Regions, batch, pipeline, shown, words};

const LATER: u64 = NOW + 2_000_000;

/// Sets keys that expire in the same millisecond, before [`LATER`].
fn expiring(prefix: &str, count: usize) -> CommandBatch {
    pipeline((0..count).map(|number| words(&format!("SET {prefix}{number} v PX 1000"))))
}

/// Scans all keys. Returns them, and the most records that a round has read.
fn scan(region: &mut Region) -> (Vec<String>, usize) {
    let (mut keys, mut cursor, mut limit) = (Vec::new(), "0".to_owned(), 0);
    loop {
        let reply = region.attempt(LATER, &batch(0, &format!("SCAN {cursor}")));
        limit = limit.max(region.reads.take());
        let Some(reply) = reply else { continue };
        let reply = shown("SCAN", &reply.1);
        let mut found = reply.split(' ').map(str::to_owned);
        cursor = found.next().unwrap();
        keys.extend(found);
        if cursor == "0" {
            keys.sort();
            return (keys, limit);
        }
    }
}

#[test]
fn expired_keys_go_in_short_statements_and_as_fast_as_keys_are_written() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    region.finish(NOW, &expiring("old", 3_000));
    // The writer lags, so that only the first round has a statement of its own.
    region.lag();
    for round in 0..3 {
        let batches = vec![expiring(&format!("new{round}-"), 1_000)];
        assert!(
            region
                .evaluate(LATER, batches, true)
                .jobs
                .contains(Job::Sweep)
        );
    }
    assert!(
        !region
            .evaluate(LATER, Vec::new(), true)
            .jobs
            .contains(Job::Sweep)
    );
    region.catch_up();
    assert_eq!(region.copy().run(NOW, "DBSIZE"), "3000", "only new ones");
    let mut statements = 1;
    while region
        .evaluate(2 * LATER, Vec::new(), true)
        .jobs
        .contains(Job::Sweep)
    {
        statements += 1;
    }
    assert_eq!(statements, 3_000_usize.div_ceil(256));
}

#[test]
fn a_cached_key_follows_the_store_when_only_its_expiry_is_swept() {
    for read_at in [NOW + 3_000, LATER] {
        let Regions { mut a, mut b, .. } = Regions::new(Sizes::DEFAULT);
        a.run(NOW, "HSET h unseen 1");
        b.run(NOW, "HSET h deleted 1");
        b.run(NOW + 1_000, "PEXPIRE h 1000");
        b.run(NOW + 2_000, "HDEL h deleted");
        a.merge(&b);
        a.run(read_at, "HGETALL h");

        // A real sweep would wait for the unseen field. The cache must not depend on that.
        b.evaluate(LATER, Vec::new(), true);
        a.merge(&b);

        assert_eq!(a.run(LATER, "HGETALL h"), a.copy().run(LATER, "HGETALL h"));
    }
}

#[test]
fn a_swept_expiry_is_a_change_only_if_it_arrives_before_the_removal_of_elements() {
    for (time, command, is_change) in [
        (NOW, "HSET h other 1", true),
        (NOW, "DEL h", false),
        (LATER, "HSET h new 1", false),
    ] {
        let Regions { mut a, mut b, .. } = Regions::new(Sizes::DEFAULT);
        b.run(NOW, "HSET h field 1");
        b.run(NOW, "PEXPIRE h 1000");
        b.run(time, command);
        a.merge(&b);
        b.evaluate(LATER, Vec::new(), true);

        let expiry = RecordKey::new(stored_key(0, &"h".into()), Element::Expiry);
        let Reply::Repaired { changed, .. } = a.repair_record(&b, expiry.clone()) else {
            panic!("the repair was not merged");
        };
        assert_eq!(changed.contains(&expiry), is_change, "{command}");
    }
}

#[test]
fn a_statement_of_a_scan_reads_little_of_what_has_gone() {
    const COUNT: usize = 20_000;
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    fill(&mut region, "MSET", "deleted# v", COUNT);
    fill(&mut region, "DEL", "deleted#", COUNT);
    region.finish(NOW, &expiring("expired", 5_000));
    for key in ["cleared", "expired", "again"] {
        fill(&mut region, &format!("SADD {key}"), "m#", COUNT);
    }
    for command in [
        "DEL cleared again",
        "PEXPIRE expired 1000",
        "SADD again z",
        "SET live v",
    ] {
        region.run(NOW, command);
    }
    region.restart();
    region.reads.set(0);
    let (keys, limit) = scan(&mut region);
    assert_eq!(keys, ["again", "live"]);
    assert!(limit < COUNT / 3, "{limit}");
    assert_eq!(region.run(LATER, "DBSIZE"), "2");
    region.restart();
    region.run(LATER, "FLUSHDB");
    assert_eq!(region.copy().run(LATER, "RANDOMKEY"), "(nil)");
}

#[test]
fn keys_are_counted_without_being_read() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    fill(&mut region, "MSET", "k# v", 120_000);
    fill(&mut region, "DEL", "k#", 1_000);
    fill(&mut region, "SADD cleared", "m#", 20);
    region.run(NOW, "DEL cleared");
    region.run(NOW, "MOVE k5000 3");
    region.finish(NOW, &expiring("brief", 10));
    // A queue with a clear, and tombstones at its start.
    fill(&mut region, "RPUSH queue", "#", 20);
    region.run(NOW, "DEL queue");
    region.sweep_cleared();
    fill(&mut region, "RPUSH queue", "#", 1_000);
    region.run(NOW, "LPOP queue 70");
    let mut replica = region.replica(Sizes::DEFAULT);
    replica.convert(usize::MAX);
    for mut leader in [region.copy(), replica, region] {
        leader.reads.set(0);
        assert_eq!(leader.run(NOW, "DBSIZE"), "119010");
        assert_eq!(leader.run(LATER, "DBSIZE"), "119000");
        assert_eq!(leader.finish(LATER, &batch(3, "DBSIZE")), ":1\r\n");
        assert!(leader.reads.get() < 50, "{:?}", leader.reads);
    }
}
