//! Commands whose work is small in Redis must read little here, too.

use std::collections::BTreeSet;

use sterna_evaluator::Sizes;

use crate::large::{NOW, fill};
use crate::region::{Region, Regions, batch, shown, transaction, words};

const MEMBERS: usize = 20_000;
const BOARDS: usize = 12;

/// The reply to a command, and how many records were read for it.
fn reads(region: &mut Region, command: &str) -> (String, usize) {
    region.reads.set(0);
    (region.run(NOW, command), region.reads.get())
}

/// Leaderboards from `z0` on, of which the cache holds only the last few.
fn evicted_boards() -> Regions {
    let mut regions = Regions::new(Sizes::DEFAULT.with_cache(20 << 20));
    for board in 0..BOARDS {
        fill(&mut regions.a, &format!("ZADD z{board}"), "# m#", MEMBERS);
    }
    regions
}

#[test]
fn the_ends_of_evicted_sorted_sets_are_read_from_memory() {
    let mut regions = evicted_boards();

    for (command, expected) in [
        ("ZREVRANGE K 0 1 WITHSCORES", "m19999 19999 m19998 19998"),
        ("ZRANGE K 0 1", "m0 m1"),
        ("ZRANGE K -2 -1", "m19998 m19999"),
        ("ZRANGEBYSCORE K -inf 10000 LIMIT 1 2", "m1 m2"),
        ("ZREVRANGEBYSCORE K +inf -inf LIMIT 0 1", "m19999"),
        ("ZRANGEBYSCORE K (19998 +inf", "m19999"),
        ("ZCOUNT K 19990 +inf", "10"),
        ("ZREVRANK K m19990", "9"),
        ("ZRANK K m9", "9"),
        ("ZRANK K nobody", "(nil)"),
        ("ZINCRBY K 50000 m7000", "57000"),
        ("ZADD K 9000.5 m19999", "0"),
        ("ZREM K m19998", "1"),
        ("ZREVRANGE K 0 1", "m7000 m19997"),
    ] {
        for board in 0..BOARDS {
            let command = command.replace(" K", &format!(" z{board}"));
            let (reply, reads) = reads(&mut regions.a, &command);
            assert_eq!(reply, expected, "{command}");
            assert!(reads < 30, "{command} has read {reads} records");
        }
    }
    assert!(regions.a.evaluator.cached_bytes() <= 20 << 20);
}

#[test]
fn what_needs_the_middle_of_an_evicted_sorted_set_loads_it() {
    for (command, expected) in [
        ("ZRANGE z0 255 256", "m255 m256"),
        ("ZREVRANGE z0 255 256", "m19744 m19743"),
        ("ZRANGEBYSCORE z0 -inf +inf LIMIT 256 1", "m256"),
        ("ZRANGEBYSCORE z0 10000 +inf LIMIT 0 1", "m10000"),
        ("ZCOUNT z0 0 256", "257"),
        ("ZRANK z0 m19999", "19999"),
        ("ZREVRANK z0 m10000", "9999"),
    ] {
        let (reply, reads) = reads(&mut evicted_boards().a, command);
        assert_eq!(reply, expected, "{command}");
        assert!(reads > MEMBERS / 2, "{command} has read {reads} records");
    }
}

#[test]
fn the_ends_of_an_evicted_sorted_set_follow_another_region() {
    let mut regions = evicted_boards();
    regions.exchange();

    // An increment alone would put the first member at the bottom, and the second in the middle.
    regions.b.run(NOW, "ZINCRBY z0 -1 m10000");
    regions.b.run(NOW, "ZINCRBY z0 15000 m10001");
    regions.b.run(NOW, "ZREM z0 m0");
    regions.exchange();

    let (reply, reads) = reads(&mut regions.a, "ZREVRANGE z0 0 0 WITHSCORES");
    assert_eq!(reply, "m10001 25001");
    assert!(reads < 30, "{reads}");
    assert_eq!(regions.a.run(NOW, "ZRANGE z0 0 0"), "m1");
}

#[test]
fn an_eviction_is_no_change_for_watch() {
    let mut regions = Regions::new(Sizes::DEFAULT.with_cache(20 << 20));
    fill(&mut regions.a, "ZADD watched", "# m#", MEMBERS);
    let key = regions.a.watch(NOW, "watched");

    for board in 0..BOARDS {
        fill(&mut regions.a, &format!("ZADD z{board}"), "# m#", MEMBERS);
    }
    regions.a.run(NOW, "ZREM watched nobody");

    let exec = transaction(vec![key], vec![words("PING")]);
    assert_eq!(&regions.a.finish(NOW, &exec)[..], b"*1\r\n+PONG\r\n");
}

#[test]
fn a_count_of_common_members_stops_at_its_limit() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    fill(&mut region, "SADD small", "m#", 500);
    fill(&mut region, "SADD large", "m#", MEMBERS);
    fill(&mut region, "ZADD scored", "# m#", 700);

    for (command, expected) in [
        ("SINTERCARD 2 small large LIMIT 499", "499"),
        ("SINTERCARD 2 small large LIMIT 501", "500"),
        ("SINTERCARD 2 large missing LIMIT 1", "0"),
        ("ZINTERCARD 2 large scored LIMIT 3", "3"),
        ("ZINTERCARD 3 large scored small", "500"),
    ] {
        assert_eq!(region.run(NOW, command), expected, "{command}");
    }

    // Each member that is looked up in the large set is a read.
    region.restart();
    region.run(NOW, "SMEMBERS small");
    region.run(NOW, "SINTERCARD 2 missing large");
    let (reply, reads) = reads(&mut region, "SINTERCARD 2 small large LIMIT 3");
    assert_eq!(reply, "3");
    assert!(reads < 50, "{reads}");
}

#[test]
fn a_consumer_that_has_nothing_to_read_again_writes_once_a_second() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    region.run(NOW, "XGROUP CREATE s g 0 MKSTREAM");

    let writes = [0, 500_000, 999_000, 1_000_000].map(|later| {
        region.logged_bytes = 0;
        region.run(NOW + later, "XREADGROUP GROUP g me STREAMS s 0");
        region.logged_bytes > 0
    });
    assert_eq!(writes, [true, false, false, true]);
}

#[test]
fn a_random_key_lists_few_names_and_may_be_any() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    fill(&mut region, "MSET", "k# v", 100);

    let draws = (0..5_000).map(|later| region.run(NOW + later, "RANDOMKEY"));
    assert_eq!(draws.collect::<BTreeSet<_>>().len(), 100);

    let mut region = Region::new("us-east", Sizes::DEFAULT);
    fill(&mut region, "MSET", "k# v", 5_000);
    let (_, reads) = reads(&mut region, "RANDOMKEY");
    assert!(reads < 40, "{reads}");
}

#[test]
fn large_keys_that_are_used_in_turn_are_sometimes_in_the_cache_and_their_reloads_count() {
    let mut regions = evicted_boards();
    let turns = 5;

    let mut loads = 0;
    for board in (0..BOARDS).cycle().take(turns * BOARDS) {
        let (reply, reads) = reads(&mut regions.a, &format!("ZRANK z{board} m10000"));
        assert_eq!(reply, "10000");
        loads += u64::from(reads > MEMBERS / 2);
    }

    // In the order of their last use, each would have been evicted before its next turn.
    assert!(loads < (turns * BOARDS) as u64, "{loads}");
    assert_eq!(regions.a.take_reloads(), loads);
}

#[test]
fn a_small_database_is_listed_and_flushed_without_reading_a_large_one() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    fill(&mut region, "MSET", "k# v", MEMBERS);
    for command in ["MSET a 1 b 2", "HSET h f v", "DEL b"] {
        region.finish(NOW, &batch(3, command));
    }

    for (command, expected) in [
        ("KEYS a", "a"),
        ("SCAN 0 MATCH h", "0 h"),
        ("FLUSHDB", "OK"),
    ] {
        region.reads.set(0);
        let reply = region.finish(NOW, &batch(3, command));
        assert_eq!(shown(command, &reply), expected);
        assert!(
            region.reads.get() < 200,
            "{command}: {}",
            region.reads.get()
        );
    }

    assert_eq!(&region.finish(NOW, &batch(3, "DBSIZE"))[..], b":0\r\n");
    assert_eq!(region.run(NOW, "DBSIZE"), "20000");
    region.audited_size();
}

#[test]
fn a_trim_of_half_of_a_large_key_is_one_record() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    let padding = "x".repeat(300);
    fill(&mut region, "RPUSH l", &format!("{padding}#"), 30_002);
    fill(&mut region, "ZADD z", &format!("# {padding}#"), 30_002);

    for command in ["LTRIM l 15001 -1", "ZREMRANGEBYRANK z 0 15000"] {
        region.logged_bytes = 0;
        region.run(NOW, command);
        assert!(
            region.logged_bytes < 2_000,
            "{command}: {}",
            region.logged_bytes
        );
    }

    region.restart();
    assert_eq!(region.run(NOW, "LINDEX l 0"), format!("{padding}15001"));
    assert_eq!(region.run(NOW, "ZRANGE z 0 0"), format!("{padding}15001"));
}
