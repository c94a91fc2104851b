//! Which concurrent commands count as a sign that their keys need a strong keyspace.

use sterna_core::node::Harm::{self, Overwritten, TakenTwice, WonTwice};
use sterna_evaluator::Sizes;

use crate::region::Regions;

/// Runs a command in each region, with a number of its own for `#`, and returns the harmful collisions.
fn collisions(setup: &str, command: &str, is_concurrent: bool) -> Vec<Harm> {
    let Regions { mut a, mut b, now } = Regions::new(Sizes::DEFAULT);
    for line in setup.split('|') {
        a.run(now, line);
    }
    let mut total = b.merge_and_count(&a);

    a.run(now + 5_000_000, &command.replace('#', "2"));
    if !is_concurrent {
        total.extend(b.merge_and_count(&a));
    }
    b.run(now + 6_000_000, &command.replace('#', "3"));

    // A batch that comes twice counts once.
    for _ in 0..2 {
        total.extend(a.merge_and_count(&b));
        total.extend(b.merge_and_count(&a));
    }
    total
}

#[test]
fn overwrites_and_pops_count_only_if_they_are_concurrent() {
    for (setup, command, expected) in [
        ("SET k 1", "SET k #", Overwritten),
        (
            "ZADD other 1 x|ZUNIONSTORE k 1 other",
            "ZADD k # x",
            Overwritten,
        ),
        ("SET other 1", "SET k # NX EX 9", WonTwice),
        ("SET other 1", "SET k 1 NX", WonTwice),
        ("SET other 1", "SETNX k 1", WonTwice),
        ("SET other 1", "MSETNX k 1", WonTwice),
        ("HSET k g 1", "HSETNX k f 1", WonTwice),
        ("HSET k g 1", "HSETEX k FNX EX 9 FIELDS 1 f 1", WonTwice),
        ("ZADD k 1 y", "ZADD k 1 x", WonTwice),
        ("ZADD k 1 y", "ZADD k NX # x", WonTwice),
        ("ZADD k 1 x 2 y", "ZREM k x", TakenTwice),
        ("HSET k f 1", "HSET k f #", Overwritten),
        ("RPUSH k x y z", "LPOP k", TakenTwice),
        ("RPUSH k x", "RPOP k", TakenTwice),
        ("RPUSH k x y", "RPOPLPUSH k active", TakenTwice),
        ("ZADD k 1 x 2 y", "ZPOPMIN k", TakenTwice),
        ("SADD k x", "SPOP k", TakenTwice),
    ] {
        assert_eq!(collisions(setup, command, true), [expected], "{command}");
        assert_eq!(collisions(setup, command, false), [], "{command}");
    }
}

#[test]
fn two_jobs_with_one_number_count_as_created_twice() {
    assert_eq!(collisions("SET other 1", "HSET jobs 7 #", true), [WonTwice]);
    assert_eq!(collisions("SET other 1", "HSET jobs 7 1", true), []);
    assert_eq!(collisions("SET other 1", "HSET jobs 7 #", false), []);
}

#[test]
fn writes_that_merge_and_keys_that_expire_do_not_count() {
    for (setup, command) in [
        ("SET k 1", "INCR k"),
        ("SET k 1", "DEL k"),
        ("SET k 1", "SET k 2"),
        ("HSET k f 1", "HSET k f 2"),
        ("ZADD k 1 y", "ZADD k GT # x"),
        ("LPUSH k x y z", "LTRIM k 0 1"),
        ("ZADD k 1 x 2 y", "ZREMRANGEBYRANK k 0 0"),
        ("HSET k f 1", "HINCRBY k f 1"),
        ("SADD k x", "SADD k y"),
        ("RPUSH k x", "RPUSH k y"),
        ("XADD k 1 f v|XADD k 2 f v", "XTRIM k MAXLEN 1"),
        (
            "XADD k 1 f v|XGROUP CREATE k g 0|XREADGROUP GROUP g c STREAMS k >",
            "XACK k g 1",
        ),
        ("RPUSH k x|EXPIRE k 1", "RPUSH k y"),
        ("SADD k x|EXPIRE k 1", "SADD k y"),
    ] {
        assert_eq!(collisions(setup, command, true), [], "{setup}: {command}");
    }
}
