//! The expiry of hash fields. The manual's tables have the merges, and `tests/oracle` compares the replies with those of Redis.

use bytes::Bytes;
use sterna_core::state::{FieldTtlChange, LiveSize};
use sterna_core::{VisibleValue, Wall, codec};
use sterna_evaluator::Sizes;
use sterna_wire::rdb::split_payload;
use sterna_wire::resp;

use crate::region::{Region, Regions, SIZED, batch, pipeline, transaction, words};

const SECOND: u64 = 1_000_000;
const NOW: u64 = 1_000 * SECOND;

/// Runs commands, between which `|` stands. After `→` comes the expected reply.
#[track_caller]
fn check(region: &mut Region, now: u64, script: &str) {
    for line in script.split('|') {
        let (command, expected) = line.split_once(" → ").unwrap_or((line, ""));
        let reply = region.run(now, command);
        assert!(!reply.starts_with("-ERR"), "{command:.80}: {reply}");
        assert!(
            expected.is_empty() || reply == expected,
            "{line:.80}: {reply:.80}"
        );
    }
}

fn region_with(script: &str) -> Region {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    check(&mut region, NOW, script);
    region
}

fn dump(region: &mut Region, key: &str) -> Bytes {
    let mut reply = region.finish(NOW, &batch(0, &format!("DUMP {key}")));
    let Some(sterna_evaluator::Reply::Bulk(payload)) = resp::decode(&mut reply) else {
        panic!("no payload");
    };
    payload
}

#[test]
fn the_commands_of_redis_8_read_and_write_with_deadlines() {
    region_with(
        "HSETEX k FXX FIELDS 1 a 1 → 0|HSETEX k FNX EX 10 FIELDS 2 a 1 b 2 → 1|HSETEX k FNX FIELDS 2 a 0 c 0 → 0|\
         HSETEX k KEEPTTL FIELDS 1 a 3|HSETEX k FIELDS 1 b 4|HTTL k FIELDS 3 a b c → 10 -1 -2|\
         HGETEX k FIELDS 2 b c PX 1500 → 4 (nil)|HGETEX k PERSIST FIELDS 1 a → 3|HTTL k FIELDS 2 a b → -1 2|\
         HGETDEL k FIELDS 2 a a → 3 (nil)|HGETEX k EXAT 1 FIELDS 1 b → 4|EXISTS k → 0",
    );
}

#[test]
fn deadlines_hold_after_a_restart_in_another_region_and_from_a_backup() {
    let long = "n".repeat(9_000);
    let mut first = region_with(&format!(
        "HSET k text x {long} 1 kept y|HINCRBY k sum 1|HEXPIRE k 10 FIELDS 3 text {long} sum|\
         HINCRBY k sum 1|HINCRBYFLOAT k sum 0.5|HINCRBY k {long} 1|COPY k copy|RENAME copy moved"
    ));
    let payload = dump(&mut first, "k");
    first.finish(
        NOW,
        &pipeline([[words("RESTORE restored 0"), vec![payload]].concat()]),
    );
    let mut other = Region::new("eu-west", Sizes::TINY);
    other.merge(&first);

    let fields = format!("text {long} sum kept");
    for mut region in [first.copy(), first.restored(NOW), other, first] {
        let before = format!("HMGET # {fields} → x 2 2.5 y|HTTL # FIELDS 4 {fields} → 10 10 10 -1");
        let after = "HLEN # → 1|HGETALL # → kept y|HINCRBY # sum 7 → 7|HTTL # FIELDS 1 sum → -1";
        for (now, script) in [(NOW, &*before), (NOW + 10 * SECOND, after)] {
            for key in ["k", "moved", "restored"] {
                check(&mut region, now, &script.replace('#', key));
            }
        }
        check(&mut region.copy(), NOW + 10 * SECOND, "HGET k sum → 7");
    }
}

/// Both regions have set a field, the first one with a deadline. Only the first one has both values.
fn regions_with_one_way_lag() -> (Region, Region) {
    let mut us = region_with("HSETEX k EX 10 FIELDS 1 f 1");
    let mut eu = Region::new("eu-west", Sizes::DEFAULT);
    eu.run(NOW + 1_000, "HSET k f 5");
    us.merge(&eu);
    (us, eu)
}

#[test]
fn an_increment_beside_a_lost_deadline_does_not_cancel_a_concurrent_one() {
    let (mut us, mut eu) = regions_with_one_way_lag();
    check(&mut us, NOW + SECOND, "HINCRBY k f 1 → 6");
    check(&mut eu, NOW + SECOND, "HEXPIRE k 100 FIELDS 1 f → 1");

    us.merge(&eu);
    check(
        &mut us,
        NOW + SECOND,
        "HGET k f → 6|HTTL k FIELDS 1 f → 100",
    );
}

#[test]
fn a_new_deadline_does_not_renew_an_expired_sibling() {
    let (mut us, mut eu) = regions_with_one_way_lag();
    let later = NOW + 11 * SECOND;
    check(&mut us, later, "HEXPIRE k 1000 FIELDS 1 f → 1");
    check(&mut eu, later, "HDEL k f → 1");

    us.merge(&eu);
    check(&mut us, later, "HGET k f → (nil)");
}

#[test]
fn only_a_hash_with_deadlines_needs_a_later_rdb_version() {
    let mut region = region_with("HSETEX k EX 10 FIELDS 1 f x");
    assert_eq!(split_payload(&dump(&mut region, "k")).unwrap().2, 12);
    region.run(NOW, "HPERSIST k FIELDS 1 f");
    assert_eq!(split_payload(&dump(&mut region, "k")).unwrap().2, 10);
}

#[test]
fn a_hash_ends_with_its_last_field() {
    let first = region_with("HSETEX k EX 1 FIELDS 2 f x g y|EXPIRE k 100|SET other v");
    for mut region in [first.copy(), first] {
        let script = "DBSIZE → 1|KEYS * → other|TYPE k → none|HSET k h z|TTL k → -1|HLEN k → 1";
        check(&mut region, NOW + SECOND, script);
    }
}

#[test]
fn a_large_hash_is_read_by_field_and_leaves_the_disk_when_its_fields_expire() {
    let mut region = Regions::of(SIZED, Sizes::DEFAULT).a;
    let set = |n| words(&format!("HSETEX k EX {} FIELDS 1 f{n} x", 1 + n % 2));
    region.finish(NOW, &pipeline((0..6_000).map(set)));

    region.restart();
    region.reads.take();
    let script = "HMGET k f4000 f4001 → (nil) x|HEXPIRE k 2 FIELDS 2 f5000 f5001 → -2 1";
    check(&mut region, NOW + SECOND, script);
    assert!(region.reads.get() < 1_000, "{:?}", region.reads);
    check(&mut region, NOW + SECOND, "HLEN k → 3000");

    for _ in 0..100 {
        region.evaluate(NOW + 3 * SECOND, Vec::new(), true);
    }
    region.collect(NOW + 4 * SECOND);
    assert_eq!(region.audited_size(), LiveSize::default());
    assert_eq!(region.machine.earliest_expiry(), None);
    assert!(!region.has_garbage());
}

/// A command that sets 6,000 fields of a hash.
fn set_many(key: &str, seconds: u64) -> String {
    let pairs: String = (0..6_000).map(|n| format!(" f{n} x")).collect();
    format!("HSETEX {key} EX {seconds} FIELDS 6000{pairs}")
}

#[test]
fn the_sweep_keeps_up_with_commands_of_many_fields() {
    let mut region = region_with(&set_many("old", 1));
    region.evaluate(NOW + SECOND, vec![batch(0, &set_many("new", 99))], true);
    region.evaluate(NOW + SECOND, Vec::new(), true);

    assert_eq!(
        region.machine.earliest_expiry(),
        Some(Wall(NOW + 100 * SECOND))
    );
}

#[test]
fn fields_that_expire_together_are_swept_by_one_write() {
    let mut region = region_with(&set_many("k", 1));

    region.evaluate(NOW + SECOND, Vec::new(), true);
    assert_eq!(region.logged_writes, 1);
    assert!(region.logged_bytes > 1_000, "{}", region.logged_bytes);
}

#[test]
fn a_hash_is_loaded_anew_when_many_fields_expire_at_once() {
    let mut region = region_with(&format!("{}|HSET k kept y", set_many("k", 1)));
    region.reads.take();

    check(&mut region, NOW + SECOND, "HGETALL k → kept y");
    assert!(region.reads.get() >= 6_000, "{:?}", region.reads);
}

#[test]
fn xinfo_has_the_items_of_redis_7_4_only_in_resp3() {
    let mut region = region_with("XGROUP CREATE s g 0 MKSTREAM|XGROUP CREATECONSUMER s g c");
    for (protocol, is_expected) in [(2, false), (3, true)] {
        for command in ["XINFO CONSUMERS s g", "XINFO STREAM s FULL"] {
            let mut request = batch(0, command);
            request.protocol = protocol;

            let reply = region.finish(NOW, &request);
            assert_eq!(
                String::from_utf8_lossy(&reply).contains("active"),
                is_expected,
                "{reply:?}"
            );
        }
    }
}

#[test]
fn a_hash_that_always_has_unapplied_writes_is_swept() {
    let mut region = region_with("HSETEX k EX 1 FIELDS 2 old x renewed y");
    region.lag();
    region.run(NOW, "HEXPIRE k 100 FIELDS 1 renewed");
    region.evaluate(NOW + SECOND, Vec::new(), true);

    assert_eq!(
        region.machine.earliest_expiry(),
        Some(Wall(NOW + 100 * SECOND))
    );
    check(&mut region.copy(), NOW + SECOND, "HGETALL k → renewed y");
}

#[test]
fn watch_notices_the_expiry_of_a_field_that_was_never_read() {
    let first = region_with("HSET k a 1 b 2 c 3 d 4 e 5 z 6|HEXPIRE k 10 FIELDS 1 z");
    let mut region = first.replica(Sizes::TINY);
    let key = region.watch(NOW, "k");
    let exec = transaction(vec![key], Vec::new());

    assert_eq!(region.finish(NOW + 9 * SECOND, &exec), "*0\r\n");
    assert_eq!(region.finish(NOW + 10 * SECOND, &exec), "*-1\r\n");
}

#[test]
fn the_stored_and_sent_forms_stay() {
    let level_9 = include_str!("../../../../tests/fixtures/level-9-field-deadlines.txt");
    let level_12 = include_str!("../../../../tests/fixtures/level-12-field-deadlines.txt");

    assert_eq!(forms_at(11), level_9.trim_end());
    assert_eq!(forms_at(12), level_12.trim_end());
}

fn forms_at(cluster_version: u16) -> String {
    let mut region = Regions::with_version(cluster_version).a;
    region.run(NOW, "HSETEX k EX 10 FIELDS 1 f x");

    let at = Wall(NOW);
    let changes = [
        FieldTtlChange::Keep,
        FieldTtlChange::Until(at),
        FieldTtlChange::Persist,
    ];
    let in_feed = VisibleValue::ExpiringField {
        written: Some("x".into()),
        added: None,
        expires: None,
        field_expires: at,
    };

    let forms = (
        region.last_change().records,
        changes.map(FieldTtlChange::encode),
        in_feed,
    );
    data_encoding::HEXLOWER.encode(&codec::encode(0, &forms))
}
