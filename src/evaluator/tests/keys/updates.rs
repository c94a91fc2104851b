//! Updates beside a concurrent deletion, and writes after a deadline that another region has changed: in both regions, after a restart,
//! from a backup, when large, and at the previous cluster version.

use sterna_core::state::LARGE_VALUE_BYTES;
use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN, Command};
use sterna_evaluator::Sizes;

use crate::large::NOW;
use crate::nothing_lost::check;
use crate::region::{Region, Regions, SIZED, pipeline, words};

const SECOND: u64 = 1_000_000;

/// So many arguments that a key with them is deleted by a clear. `#` stands for a number.
fn many(argument: &str) -> String {
    let arguments = (0..30).map(|n| format!(" {}", argument.replace('#', &n.to_string())));
    arguments.collect()
}

/// Runs commands, between which `, ` stands.
fn run_all(region: &mut Region, now: u64, commands: &str) {
    for command in commands.split(", ") {
        region.run(now, command);
    }
}

#[test]
fn no_update_undoes_a_deletion() {
    let large = "x".repeat(10 * LARGE_VALUE_BYTES);
    let histories = [
        ("SET k x".to_owned(), "SET k y XX".to_owned()),
        ("SET k x".to_owned(), "APPEND k y".to_owned()),
        ("SET k x".to_owned(), "SET k y KEEPTTL".to_owned()),
        ("SET k x EX 900".to_owned(), "SETEX k 900 y".to_owned()),
        (format!("SET k {large}"), format!("SET k {large}y XX")),
        (format!("SET k {large}"), "SET k y XX".to_owned()),
        ("ZADD k 1 f".to_owned(), "ZADD k XX 2 f".to_owned()),
        (
            format!("ZADD k 1 f{}", many("1 #")),
            "ZADD k XX 2 f".to_owned(),
        ),
        ("RPUSH k x".to_owned(), "LSET k 0 y".to_owned()),
        (format!("RPUSH k{}", many("#")), "LSET k 0 y".to_owned()),
        (
            "HSET k f x".to_owned(),
            "HSETEX k FXX EX 900 FIELDS 1 f y".to_owned(),
        ),
        (
            "HSET k f x; a: EXPIRE k 900".to_owned(),
            "HSET k f y".to_owned(),
        ),
        (
            format!("HSET k f x{}; a: EXPIRE k 900", many("# v")),
            "HSET k f y".to_owned(),
        ),
    ];

    for (creation, update) in histories {
        for race in [
            format!("a: DEL k; b: {update}; b: {update}"),
            format!("b: {update}; a: DEL k"),
        ] {
            check(&format!(
                "a: {creation}; sync; {race}; settle; all: EXISTS k → 0"
            ));
        }
    }
}

#[test]
fn a_new_element_outlives_a_deletion_and_can_be_updated() {
    for others in [String::new(), many("# v")] {
        check(&format!(
            "a: HSET k f x{others}; a: EXPIRE k 900; sync; a: DEL k; b: HSET k f y g y; b: HSET k g z; settle; all: HGETALL k → g z; \
             a: HSET k g 1; b: HSET k f 2; settle; all: HMGET k f g → 2 1"
        ));
    }
}

#[test]
fn a_key_that_is_deleted_and_made_anew_in_one_round_can_be_updated() {
    for others in [String::new(), many("1 #")] {
        let Regions { mut a, mut b, now } = Regions::new(Sizes::DEFAULT);
        a.run(now, &format!("ZADD k 1 f{others}"));
        a.finish(now, &pipeline(["DEL k", "ZADD k 2 f"].map(words)));
        b.merge(&a);

        b.run(now, "ZADD k XX 3 f");
        a.merge(&b);

        assert_eq!(a.run(now, "ZRANGE k 0 -1 WITHSCORES"), "f 3");
    }
}

#[test]
fn the_removal_of_all_members_spares_their_updates() {
    for others in [String::new(), many("1 #")] {
        check(&format!(
            "a: ZADD k 1 f{others}; a: EXPIRE k 900; sync; a: ZREMRANGEBYSCORE k 0 5; b: ZADD k 9 f; settle; all: ZRANGE k 0 -1 → f"
        ));
    }
}

#[test]
fn of_the_writes_of_one_round_only_the_dependent_ones_are_updates() {
    for (creation, round, read, left) in [
        ("SET k x", "SET k y, SET k z XX", "GET k", "z"),
        ("SET k x", "SET k y XX, SET k z", "GET k", "z"),
        ("SET k x", "SET k y XX, APPEND k z", "GET k", "(nil)"),
        ("ZADD k 1 f", "ZADD k 2 f, ZADD k XX 3 f", "ZSCORE k f", "3"),
        ("ZADD k 1 f", "ZADD k XX 2 f, ZADD k 3 f", "ZSCORE k f", "3"),
        ("ZADD k 1 f", "ZADD k XX 2 f, ZADD k XX 3 f", "ZCARD k", "0"),
        (
            "HSET k f x",
            "HSET k f y, HSETEX k FXX FIELDS 1 f z",
            "HGET k f",
            "z",
        ),
        (
            "HSET k f x",
            "HSETEX k FXX FIELDS 1 f y, HSET k f z",
            "HGET k f",
            "z",
        ),
        (
            "ZADD k 1 f 1 g",
            "ZADD k 2 f, ZADD k XX 2 g",
            "ZRANGE k 0 -1",
            "f",
        ),
    ] {
        let mut both = Regions::new(Sizes::DEFAULT);
        both.a.run(both.now, creation);
        both.exchange();

        both.a.run(both.now + 1_000, "DEL k");
        let round = pipeline(round.split(", ").map(words));
        both.b.finish(both.now + 2_000, &round);
        both.exchange();

        assert_eq!(both.a.run(both.now + 3_000, read), left, "{round:?}");
    }
}

#[test]
fn a_later_creation_shows_a_hidden_update_in_any_order_of_arrival() {
    let large = "x".repeat(10 * LARGE_VALUE_BYTES);
    for (created, updated) in [("y", "z"), (&*large, "z"), ("y", &*large)] {
        let [mut a, mut b, mut c] = Region::three();
        a.run(NOW, "SET k x");
        b.merge(&a);
        c.merge(&a);

        a.run(NOW + SECOND, "DEL k");
        b.run(NOW + 2 * SECOND, &format!("SET k {created}"));
        c.run(NOW + 3 * SECOND, &format!("SET k {updated} XX"));

        for (region, others) in [
            (&a, [&c, &b]),
            (&b, [&a, &c]),
            (&c, [&a, &b]),
            (&c, [&b, &a]),
        ] {
            let mut region = region.copy();
            for other in others {
                region.merge(other);
            }
            assert_eq!(region.run(NOW + 4 * SECOND, "GET k"), updated);
        }
    }
}

#[test]
fn a_hidden_update_is_collected() {
    let mut both = Regions::of(SIZED, Sizes::DEFAULT);
    both.a.run(both.now, "SET k x");
    both.exchange();
    both.a.run(both.now + 1_000, "DEL k");
    both.b.run(both.now + 2_000, "SET k y XX");
    both.exchange();

    both.a.collect(both.now + 100 * SECOND);

    let empty = Region::of(SIZED, "us-east", Sizes::DEFAULT);
    assert_eq!(both.a.machine.digest(), empty.machine.digest());
}

#[test]
fn a_renewal_in_time_keeps_what_another_region_has_seen_expire() {
    for others in [String::new(), many("# v")] {
        let race = format!(
            "a: HSET k pen 1{others}; a: EXPIRE k 5; sync; a: EXPIRE k 900; wait; b: HSET k cup 1; b: EXPIRE k 900; b: HLEN k → 1"
        );

        check(&format!("{race}; settle; all: HMGET k pen cup → 1 1"));
        check(&format!(
            "{race}; b: HDEL k cup; settle; all: HMGET k pen cup → 1 (nil)"
        ));
        check(&format!(
            "{race}; b: HDEL k cup; b: DEL k → 0; settle; all: EXISTS k → 0"
        ));
    }
}

#[test]
fn a_renewal_adds_no_expired_increments_to_a_new_value() {
    for (add, set, read) in [
        ("HINCRBY k f 5", "HSET k g 0; b: HSET k f 1", "HGET k f"),
        ("ZINCRBY k 5 f", "ZADD k 1 f", "ZSCORE k f"),
        ("INCRBY k 5", "SET k 1", "GET k"),
    ] {
        check(&format!(
            "a: {add}; a: EXPIRE k 5; sync; a: EXPIRE k 900; wait; b: {set}; settle; all: {read} → 1"
        ));
    }
}

#[test]
fn a_key_that_is_made_anew_again_and_again_does_not_grow() {
    for write in ["SADD k #", "INCR k"] {
        let mut region = Region::of(SIZED, "us-east", Sizes::DEFAULT);
        let mut greatest = 0;

        for number in 0..100 {
            let write = write.replace('#', &number.to_string());
            let now = NOW + number * 2 * SECOND;
            run_all(&mut region, now, &format!("{write}, EXPIRE k 1"));
            region.sweep_cleared();
            greatest = greatest.max(region.audited_size().bytes);
        }

        assert!(greatest < 500, "{write}: {greatest}");
    }
}

#[test]
fn the_previous_cluster_version_keeps_its_rules_and_its_data_keeps_its_meaning() {
    for (before, first, second, read, replies) in [
        ("SET k x", "DEL k", "SET k y XX", "GET k", ["y", "(nil)"]),
        (
            "ZADD k 1 f",
            "DEL k",
            "ZADD k XX 2 f",
            "ZCARD k",
            ["1", "0"],
        ),
        ("INCR k", "EXPIRE k 5", "INCR k", "GET k", ["1", "(nil)"]),
        (
            "SADD k x, EXPIRE k 5",
            "EXPIRE k 900",
            "SADD k y",
            "SMEMBERS k",
            ["y", "x y"],
        ),
        (
            "DEL k",
            "HSETEX k EX 900 FIELDS 1 f x",
            "HSETEX k EX 90 FIELDS 1 f y",
            "HGET k f",
            ["x", "y"],
        ),
    ] {
        for (version, expected) in [CLUSTER_VERSION_MIN, CLUSTER_VERSION]
            .into_iter()
            .zip(replies)
        {
            let mut both = Regions::with_version(CLUSTER_VERSION_MIN);
            let raise = |both: &mut Regions, cluster_version| {
                both.a.apply(&Command::Raise { cluster_version });
                both.b.apply(&Command::Raise { cluster_version });
            };
            run_all(&mut both.a, both.now, before);
            both.exchange();

            raise(&mut both, version);
            both.a.run(both.now + SECOND, first);
            both.b.run(both.now + 10 * SECOND, second);
            both.exchange();

            raise(&mut both, CLUSTER_VERSION);
            let found = both.a.run(both.now + 11 * SECOND, read);
            assert_eq!(found, expected, "{second} at version {version}");
        }
    }
}
