//! What large keys and long names cost, in records that are read and in rounds.

use bytes::Bytes;
use sterna_core::Eviction;
use sterna_core::evaluation::{Awaited, Evaluated, Job, Reply, TaskOutcome};
use sterna_evaluator::Sizes;

use crate::region::{Region, Regions, batch, pipeline, shown, transaction, words};

pub(crate) const NOW: u64 = 1_000_000_000_000;
const ELEMENTS: usize = 20_000;
/// Far fewer than [`ELEMENTS`].
const FEW_READS: usize = 1_200;

/// Repeats the arguments of a command, with a number for each `#`.
pub(crate) fn fill(region: &mut Region, command: &str, arguments: &str, count: usize) {
    let numbers: Vec<usize> = (0..count).collect();
    for some in numbers.chunks(5_000) {
        let numbered = |number: &usize| arguments.replace('#', &number.to_string());
        let arguments: Vec<String> = some.iter().map(numbered).collect();
        region.run(NOW, &format!("{command} {}", arguments.join(" ")));
    }
}

/// A region with the hash `h`, the set `s`, the sorted set `z` and the list `l`.
fn large_keys(sizes: Sizes) -> Region {
    with_large_keys(Region::new("us-east", sizes))
}

fn with_large_keys(mut region: Region) -> Region {
    fill(&mut region, "HSET h", "m# #", ELEMENTS);
    fill(&mut region, "SADD s", "m#", ELEMENTS);
    fill(&mut region, "ZADD z", "# m#", ELEMENTS);
    fill(&mut region, "RPUSH l", "#", ELEMENTS);
    region
}

/// Like [`large_keys`], in a cache. That removes the members of sorted sets by name, unless a transaction would be too large.
fn large_keys_in_cache() -> Region {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    region.eviction = Eviction::AllKeys;
    with_large_keys(region)
}

/// The reply to a command, and how many records were read for it.
fn reads(region: &mut Region, command: &str) -> (String, usize) {
    region.reads.set(0);
    (region.run(NOW, command), region.reads.get())
}

#[test]
fn small_answers_read_little_of_a_large_key() {
    let mut region = large_keys(Sizes::DEFAULT);
    region.run(NOW, "SADD small m5 other");
    region.run(NOW, "XGROUP CREATE x workers 0 MKSTREAM");
    let entries = (1..=ELEMENTS).map(|id| words(&format!("XADD x {id} f v")));
    region.finish(NOW, &pipeline(entries));
    for (command, expected) in [
        ("HLEN h", "20000"),
        ("SCARD s", "20000"),
        ("ZCARD z", "20000"),
        ("XADD x 20000-* f v", "20000-1"),
        ("XLEN x", "20001"),
        ("XADD x MAXLEN 20000 20001 f v", "20001-0"),
        ("XTRIM x MAXLEN ~ 19850", "98"),
        ("XTRIM x MINID ~ 250", "100"),
        ("XRANGE x - + COUNT 1", "201-0 f v"),
        ("XREVRANGE x + - COUNT 1", "20001-0 f v"),
        ("XREAD STREAMS x 20000-1", "x 20001-0 f v"),
        ("OBJECT ENCODING h", "hashtable"),
        ("LRANGE l 1 2", "1 2"),
        ("LINDEX l -2", "19998"),
        ("LPOP l", "0"),
        ("RPOP l 2", "19999 19998"),
        ("RPUSH l last", "19998"),
        ("LPUSH l first", "19999"),
        ("LMOVE l l RIGHT LEFT", "last"),
        ("BLPOP l 0", "l last"),
        ("LLEN l", "19998"),
        ("LTRIM l 1 19990", "OK"),
        ("LRANGE l -2 -1", "19989 19990"),
        ("EXISTS l", "1"),
        ("TYPE z", "zset"),
        ("EXPIRE z 100", "1"),
        ("TTL z", "100"),
        ("MGET h", "(nil)"),
        ("HGET h m9999", "9999"),
        ("HINCRBY h m9999 1", "10000"),
        ("HDEL h m9998 other", "1"),
        ("SADD s m7 new", "1"),
        ("ZINCRBY z 1 m9999", "10000"),
        ("ZSCORE z m9999", "10000"),
        ("SINTER s small", "m5"),
        ("SDIFF small s", "other"),
        ("RENAMENX h s", "0"),
        ("UNLINK h", "1"),
        ("SET l text", "OK"),
    ] {
        region.restart();
        let (reply, reads) = reads(&mut region, command);
        assert_eq!(reply, expected, "{command}");
        assert!(reads < 2 * FEW_READS, "{command} has read {reads} records");
    }
}

#[test]
fn few_large_elements_are_scanned_in_pages() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    let long = "x".repeat(1 << 20);
    for (add, scan, words_each) in [
        (format!("HSET h # {long}"), "HSCAN h", 2),
        (format!("SADD s #{long}"), "SSCAN s", 1),
        (format!("ZADD z 1 #{long}"), "ZSCAN z", 2),
    ] {
        for number in 0..16 {
            region.run(NOW, &add.replace('#', &number.to_string()));
        }
        let (mut cursor, mut words) = (0, 0);
        loop {
            let reply = region.run(NOW, &format!("{scan} {cursor} COUNT 100"));
            let mut elements = reply.split(' ');
            cursor = elements.next().unwrap().parse::<u64>().unwrap();
            words += elements.count();
            if cursor == 0 {
                break;
            }
        }
        assert_eq!(words, 16 * words_each, "{scan}");
    }
}

#[test]
fn only_the_clients_of_a_large_key_wait_while_it_is_loaded() {
    let mut region = large_keys(Sizes::DEFAULT);
    region.restart();
    let both = vec![batch(0, "ZCOUNT z -inf +inf"), batch(0, "INCR n")];
    let mut evaluation = region.evaluate(NOW, both, false);
    let one = Evaluated::Done(TaskOutcome::Replies(vec![Reply::ONE]));
    assert_eq!(
        evaluation.results,
        [Evaluated::Deferred(Awaited::Job(Job::Load(1))), one]
    );
    while evaluation.jobs.has_load() {
        region.reads.set(0);
        evaluation = region.evaluate(NOW, vec![batch(0, "ZREM z m9999")], false);
        assert!(matches!(evaluation.results[..], [Evaluated::Done(_)]));
        assert!(region.reads.get() < 2 * FEW_READS);
    }
    assert_eq!(
        reads(&mut region, "ZCOUNT z -inf +inf"),
        ("19999".to_owned(), 0)
    );
}

#[test]
fn a_key_is_loaded_once() {
    // Each key is larger than the cache.
    let mut region = large_keys(Sizes::DEFAULT.with_cache(1 << 20));
    let mut other = Region::new("eu-west", Sizes::DEFAULT);
    region.run(NOW, "ZCOUNT z -inf +inf");
    region.run(NOW, "SINTERCARD 1 s");
    fill(&mut other, "SADD s", "other#", 500);
    fill(&mut other, "ZADD z", "# other#", 1);
    other.run(NOW, "EXPIRE z 100");
    region.merge(&other);
    let refused = format!(
        "redis.call('DEL','s')redis.call('ZREM','z','m1')redis.call('GET','{}')",
        "k".repeat(sterna_core::Limits::KEY_BYTES_MAX + 1)
    );
    assert!(
        region
            .run(NOW, &format!("EVAL {refused} 0"))
            .contains("too long")
    );
    for (command, expected) in [
        ("ZCOUNT z -inf +inf", "20001"),
        ("SINTERCARD 1 s", "20500"),
        ("TTL z", "100"),
    ] {
        let (reply, reads) = reads(&mut region, command);
        assert_eq!(reply, expected);
        assert!(reads < FEW_READS, "{command} has read {reads} records");
    }
}

#[test]
fn the_cache_keeps_to_its_size() {
    let mut region = Region::new("us-east", Sizes::DEFAULT.with_cache(100_000));
    for number in 0..2_000 {
        region.run(NOW, &format!("SET k{number} value"));
        assert!(region.evaluator.cached_bytes() <= 100_000);
    }
    assert_eq!(reads(&mut region, "GET k1990"), ("value".to_owned(), 0));
    assert_eq!(region.run(NOW, "GET k0"), "value");
}

#[test]
fn only_a_change_makes_a_watch_fail() {
    let mut regions = Regions::new(Sizes::DEFAULT.with_cache(10_000));
    let mut succeeds = |between: &dyn Fn(&mut Regions)| {
        let now = regions.now;
        regions.a.run(now, "SET a 1 PX 1000");
        regions.exchange();
        let key = regions.a.watch(now, "a");
        between(&mut regions);
        let exec = transaction(vec![key], vec![words("PING")]);
        shown("", &regions.a.finish(regions.now, &exec)) == "PONG"
    };
    assert!(succeeds(&|regions| {
        for number in 0..100 {
            regions.a.run(regions.now, &format!("SET k{number} value"));
        }
        let refused = format!(
            "redis.call('INCR','a')redis.call('GET','{}')",
            "k".repeat(sterna_core::Limits::KEY_BYTES_MAX + 1)
        );
        regions.a.run(regions.now, &format!("EVAL {refused} 0"));
    }));
    assert!(!succeeds(&|regions| drop(
        regions.a.run(regions.now, "INCR a")
    )));
    assert!(!succeeds(&|regions| regions.now += 1_000_000));
    assert!(!succeeds(&|regions| {
        regions.b.run(regions.now, "INCR a");
        regions.exchange();
    }));
}

#[test]
fn large_removals_are_written_in_slices_while_their_key_is_locked() {
    let mut region = large_keys_in_cache();
    // Too much of the list stays for a trim by one record.
    fill(&mut region, "RPUSH l", &"x".repeat(250), ELEMENTS + 1);
    for (trim, count, left) in [
        ("LTRIM l 20000 -1", "LLEN l", "20001"),
        ("ZREMRANGEBYSCORE z 100 +inf", "ZCARD z", "100"),
    ] {
        let mut evaluation = region.evaluate(NOW, vec![batch(0, trim)], false);
        assert!(matches!(evaluation.results[..], [Evaluated::Removing(_)]));
        let mut slices = 0;
        while evaluation.jobs.has_removal() {
            let both = vec![batch(0, count), batch(0, "GET other")];
            evaluation = region.evaluate(NOW, both, false);
            assert!(matches!(
                evaluation.results[..],
                [Evaluated::Deferred(_), Evaluated::Done(_)]
            ));
            slices += 1;
        }
        assert_eq!(slices, 10);
        assert_eq!(region.copy().run(NOW, count), left);
    }
}

#[test]
fn a_transaction_removes_at_once_what_fits_into_its_change_or_does_nothing() {
    let mut region = large_keys_in_cache();
    // A trim does not cover increments, so these members must be removed by name.
    let padding = "x".repeat(2_000);
    let increments = (1..=10_000).map(|n| words(&format!("ZINCRBY jobs {n} {n}{padding}")));
    region.finish(NOW, &pipeline(increments));

    let exec = |command| transaction(Vec::new(), vec![words(command)]);
    assert!(
        !region
            .evaluate(NOW, vec![exec("ZREMRANGEBYRANK z 1 -1")], false)
            .jobs
            .has_removal()
    );
    let (count, trim) = ("INCR done", "ZREMRANGEBYRANK jobs 1 -1");
    let script = "redis.call('incr','done');redis.call('zremrangebyrank','jobs',1,-1)";
    for whole in [
        transaction(Vec::new(), vec![words(count), words(trim)]),
        batch(0, &format!("EVAL {script} 0")),
    ] {
        let reply = shown("", &region.finish(NOW, &whole));
        assert!(reply.contains("too much at once"), "{reply}");
        assert_eq!(region.copy().run(NOW, "EXISTS done"), "0");
        assert_eq!(region.run(NOW, "ZCARD jobs"), "10000");
    }
    assert_eq!(region.run(NOW, trim), "9999");
    assert_eq!(region.copy().run(NOW, "ZCARD jobs"), "1");
}

#[test]
fn the_limit_of_a_change_counts_what_is_written() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    fill(&mut region, "ZADD z", "# member:#", 70_000);
    let megabyte = "x".repeat(1 << 20);
    region.run(NOW, &format!("SET bits {megabyte}"));
    let setbits = (0..13).map(|bit| words(&format!("SETBIT bits {bit} 1")));
    let replies = region.finish(NOW, &transaction(Vec::new(), setbits.collect()));
    assert!(replies.starts_with(b"*13"), "{replies:?}");
    let mset =
        |count| (0..count).fold("MSET".to_owned(), |all, n| format!("{all} k{n} {megabyte}"));
    assert_eq!(region.run(NOW, &mset(11)), "OK");
    assert!(region.run(NOW, &mset(13)).contains("too much at once"));
    for _ in 0..14 {
        region.run(NOW, &format!("RPUSH list {megabyte}"));
        region.run(NOW, &format!("RPUSH expires {megabyte}"));
    }
    region.run(NOW, "PEXPIRE expires 1");
    assert_eq!(region.run(NOW, "SET list text"), "OK");
    assert_eq!(region.run(NOW + 1_000, "RPUSH expires item"), "1");
    assert_eq!(region.run(NOW + 1_000, "RENAME z renamed"), "OK");
    assert_eq!(region.copy().run(NOW + 1_000, "ZCARD renamed"), "70000");
}

#[test]
fn members_and_fields_may_be_as_long_as_values() {
    let mut regions = Regions::new(Sizes::DEFAULT);
    let long = "j".repeat(100_000);
    let run = |region: &mut Region, command: &str| {
        let reply = region.run(NOW, &command.replace("LONG", &long));
        reply.replace(&long, "LONG")
    };
    for command in [
        "ZADD z 1 LONG 2 k",
        "ZINCRBY z 2 LONG",
        "SADD s LONG k",
        "HSET h LONG 1 k 2",
        "HINCRBY h LONG 4",
    ] {
        run(&mut regions.a, command);
    }
    regions.exchange();
    assert_eq!(
        run(&mut regions.b, "ZRANGE z 0 -1 WITHSCORES"),
        "k 2 LONG 3"
    );
    assert_eq!(run(&mut regions.b, "SMEMBERS s"), "LONG k");
    assert_eq!(run(&mut regions.b, "HGET h LONG"), "5");
    for command in ["ZREM z LONG", "SREM s LONG", "HDEL h LONG"] {
        assert_eq!(run(&mut regions.b, command), "1");
    }
    regions.exchange();
    for command in ["ZRANGE z 0 -1", "SMEMBERS s", "HKEYS h"] {
        assert_eq!(run(&mut regions.a, command), "k");
    }
    let too_long = pipeline([vec![
        "SADD".into(),
        "s".into(),
        Bytes::from(vec![0; 3 << 20]),
    ]]);
    assert!(shown("", &regions.a.finish(NOW, &too_long)).contains("value_bytes_max"));
}

#[test]
fn a_pipeline_is_divided_and_never_refused() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    let megabyte = "x".repeat(1 << 20);
    let sets = pipeline((0..20).map(|n| words(&format!("SET k{n} {megabyte}"))));
    assert_eq!(region.finish(NOW, &sets), "+OK\r\n".repeat(20));
    let gets = pipeline((0..20).map(|n| words(&format!("GET k{n}"))));
    let expected = format!("$1048576\r\n{megabyte}\r\n").repeat(20);
    assert!(region.finish(NOW, &gets) == expected);
}

#[test]
fn a_small_removal_does_not_wait_for_a_large_one() {
    let mut region = large_keys_in_cache();
    fill(&mut region, "RPUSH l", "same", ELEMENTS);
    region.evaluate(NOW, vec![batch(0, "LREM l 0 same")], false);
    region.evaluate(NOW, vec![batch(0, "ZREMRANGEBYRANK z 0 10999")], false);
    let small = region.rounds;
    let mut slices = std::iter::repeat_with(|| region.evaluate(NOW, Vec::new(), false));
    let last = slices.find(|slice| !slice.jobs.contains(Job::Removal(small)));
    assert!(last.unwrap().jobs.contains(Job::Removal(small - 1)));
}

#[test]
fn a_script_that_is_loaded_again_waits_at_the_leader() {
    let mut region = large_keys(Sizes::DEFAULT);
    region.restart();
    let script = "return(redis.call('lindex','l',9999))";
    let statements = [format!("SCRIPT LOAD {script}"), format!("EVAL {script} 0")];
    assert_eq!(
        region.attempt(NOW, &pipeline(statements.map(|it| words(&it)))),
        None
    );
}

#[test]
fn a_transaction_that_creates_many_deleted_keys_again_is_finished() {
    let mut region = Region::new("us-east", Sizes::TINY);
    let pushes = || (0..12).map(|key| format!("RPUSH k{key} a b c d e"));
    for (key, push) in pushes().enumerate() {
        region.run(NOW, &push);
        region.run(NOW, &format!("DEL k{key}"));
    }
    region.restart();
    let exec = transaction(Vec::new(), pushes().map(|push| words(&push)).collect());
    assert_eq!(shown("", &region.finish(NOW, &exec)), ["5"; 12].join(" "));
}

#[test]
fn a_flush_is_no_change_of_a_watched_key_that_was_deleted() {
    let mut region = Region::new("us-east", Sizes::TINY);
    region.run(NOW, "RPUSH gone a b c d e");
    region.run(NOW, "DEL gone");
    let key = region.watch(NOW, "gone");
    for number in 0..20 {
        region.run(NOW, &format!("SET k{number} value"));
    }
    region.run(NOW, "FLUSHALL");
    let exec = transaction(vec![key], vec![words("PING")]);
    assert_eq!(shown("", &region.finish(NOW, &exec)), "PONG");
}

#[test]
fn an_interrupted_removal_leaves_no_half_member() {
    let mut region = Region::new("us-east", Sizes::TINY);
    region.run(NOW, "ZADD z 0 a 1 b 1 c 1 d 9 last");
    for member in ["b", "c", "d"] {
        region.run(NOW, &format!("ZINCRBY z 1 {member}"));
    }
    region.run(NOW, "ZCOUNT z 0 9");
    region.evaluate(NOW, vec![batch(0, "ZREMRANGEBYSCORE z 0 2")], false);
    assert!(region.evaluate(NOW, Vec::new(), false).jobs.has_removal());
    region.restart();
    assert_eq!(region.run(NOW, "ZRANGEBYSCORE z 0 2"), "c d");
    assert_eq!(region.run(NOW, "ZCOUNT z 2 2"), "2");
}

/// A queue through which many items have passed from `a` to `b`. Nobody collects their tombstones, as while a region is away.
fn worn_queue(left: usize) -> Regions {
    let mut regions = Regions::new(Sizes::DEFAULT);
    fill(&mut regions.a, "RPUSH q", "#", ELEMENTS + left);
    regions.exchange();
    for _ in 0..ELEMENTS / 100 {
        regions.b.run(NOW, "LPOP q 100");
    }
    regions.exchange();
    regions
}

#[test]
fn tombstones_at_the_start_of_a_key_are_not_read() {
    for (left, first) in [(0, "new"), (1, "20000")] {
        let Regions { mut a, mut b, .. } = worn_queue(left);
        a.run(NOW, "RPUSH q new");
        b.merge(&a);
        for (command, expected) in [
            ("EXISTS q", "1"),
            ("SCAN 0", "0 q"),
            ("DBSIZE", "1"),
            ("LPOP q", first),
        ] {
            b.restart();
            let (reply, reads) = reads(&mut b, command);
            assert_eq!(reply, expected, "{command}");
            assert!(reads < 2 * FEW_READS, "{command} has read {reads} records");
        }
    }
}

#[test]
fn a_key_without_a_head_is_loaded_while_another_region_writes_to_it() {
    for (push, first) in [("RPUSH q new", "20000"), ("LPUSH q new", "new")] {
        let Regions { mut a, b, .. } = worn_queue(1);
        let mut b = b.replica(Sizes::DEFAULT);
        let popped = (0..20).find_map(|_| {
            a.run(NOW, push);
            b.merge(&a);
            b.attempt(NOW, &batch(0, "LPOP q"))
        });
        assert_eq!(shown("", &popped.expect("the load ends").1), first);
    }
}

/// The memory for the keys of [`many_large_keys`]. It has room for about five of them.
const CACHE_BYTES: usize = 4 << 20;

/// A new leader with 20 lists, and a command for each that needs all of it.
fn many_large_keys() -> (Region, Vec<Vec<Bytes>>) {
    let mut region = Region::new("us-east", Sizes::DEFAULT.with_cache(CACHE_BYTES));
    (0..20).for_each(|key| fill(&mut region, &format!("RPUSH l{key}"), "#", 7_000));
    region.restart();
    (
        region,
        (0..20)
            .map(|key| words(&format!("LINDEX l{key} 3500")))
            .collect(),
    )
}

#[test]
fn loads_keep_to_the_size_of_the_cache() {
    for pipelined in [1, 20] {
        let (mut region, commands) = many_large_keys();
        let mut queue: Vec<&[Vec<Bytes>]> = commands.chunks(pipelined).collect();
        let (mut deferred, mut replies) = (Vec::new(), Vec::new());
        while replies.len() < commands.len() {
            let batches = queue.iter().map(|it| pipeline(it.to_vec())).collect();
            let evaluation = region.evaluate(NOW, batches, false);
            for result in evaluation.results {
                let commands = queue.remove(0);
                if let Evaluated::Done(TaskOutcome::Replies(done)) = result {
                    queue.extend(Some(&commands[done.len()..]).filter(|rest| !rest.is_empty()));
                    replies.extend(done);
                } else if let Evaluated::Deferred(Awaited::Job(job)) = result {
                    deferred.push((job, commands));
                }
            }
            let released = deferred.extract_if(.., |(job, _)| !evaluation.jobs.contains(*job));
            queue.splice(..0, released.map(|(_, commands)| commands));
            assert!(region.evaluator.cached_bytes() <= CACHE_BYTES && region.rounds < 1_000);
        }
        assert_eq!(replies, vec![Reply::Bulk("3500".into()); 20]);
    }
}

#[test]
fn nothing_is_loaded_for_commands_that_were_given_up() {
    let (mut region, commands) = many_large_keys();
    let batches = commands.into_iter().map(|it| pipeline([it])).collect();
    region.cancelled = Vec::from_iter(region.evaluate(NOW, batches, false).jobs.0);
    assert!(region.cancelled.len() > 3);
    region.reads.set(0);
    assert!(!region.evaluate(NOW, Vec::new(), false).jobs.has_load());
    assert_eq!(region.reads.get(), 0);
}

#[test]
fn a_load_a_removal_and_a_sweep_take_turns() {
    let mut region = large_keys_in_cache();
    region.finish(
        NOW,
        &pipeline((0..3_000).map(|key| words(&format!("SET k{key} v PX 1")))),
    );
    region.restart();
    region.run(NOW, "ZCOUNT z 0 1");
    let commands = ["LINDEX l 9999", "ZREMRANGEBYRANK z 1 -1"];
    region.evaluate(NOW, commands.map(|it| batch(0, it)).into(), false);
    let progress = |region: &Region| {
        (
            region.evaluator.expired_keys(),
            region.copy().run(NOW, "ZCARD z"),
        )
    };
    for turn in 0..9 {
        let before = progress(&region);
        region.reads.set(0);
        assert_eq!(region.evaluate(2 * NOW, Vec::new(), true).jobs.0.len(), 3);
        let after = progress(&region);
        let has_run = [
            region.reads.get() > FEW_READS,
            after.1 != before.1,
            after.0 != before.0,
        ];
        assert_eq!(has_run, [0, 1, 2].map(|job| job == turn % 3));
    }
}

#[test]
fn a_small_load_does_not_wait_for_a_large_one() {
    let mut region = large_keys(Sizes::DEFAULT);
    fill(&mut region, "RPUSH short", "#", 3_000);
    region.restart();
    let both = ["l", "short"].map(|key| batch(0, &format!("LINDEX {key} 1500")));
    region.evaluate(NOW, both.to_vec(), false);
    while region.evaluate(NOW, Vec::new(), false).jobs.0.len() == 2 {}
    let results = region.evaluate(NOW, both.into(), false).results;
    assert!(matches!(
        results[..],
        [Evaluated::Deferred(_), Evaluated::Done(_)]
    ));
}

#[test]
fn a_transaction_that_trims_a_list_statement_by_statement_is_deferred_only_once() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    fill(&mut region, "RPUSH l", &"x".repeat(2_000), 10_000);
    region.restart();
    region.run(NOW, "LINDEX l 1000");
    let trims = transaction(Vec::new(), vec![words("LTRIM l 1000 -1"); 8]);
    assert_eq!(region.attempt(NOW, &trims), None);
    while region.evaluate(NOW, Vec::new(), false).jobs.has_load() {}
    assert!(region.attempt(NOW, &trims).is_some());
    assert_eq!(region.copy().run(NOW, "LLEN l"), "2000");
}

#[test]
fn an_empty_database_reads_no_keys_of_a_full_one() {
    let Regions { mut a, now, .. } = Regions::new(Sizes::DEFAULT);
    let moved = (0..3_000).flat_map(|key| [format!("SET {key} v"), format!("MOVE {key} 1")]);
    a.finish(now, &pipeline(moved.map(|command| words(&command))));

    for (command, reply) in [
        ("RANDOMKEY", "(nil)"),
        ("KEYS *", "(empty array)"),
        ("FLUSHDB", "OK"),
    ] {
        a.reads.set(0);
        assert_eq!(a.run(now, command), reply);
        assert!(a.reads.get() < 10, "{command}: {}", a.reads.get());
    }

    // The census does not count this key yet.
    let replies = a.finish(
        now,
        &pipeline(["SET new v", "RANDOMKEY", "FLUSHDB", "EXISTS new"].map(words)),
    );
    assert_eq!(&replies[..], b"+OK\r\n$3\r\nnew\r\n+OK\r\n:0\r\n");
}

#[test]
fn a_flush_that_is_too_large_for_a_transaction_is_refused_before_it_has_read_all_keys() {
    let Regions { mut a, now, .. } = Regions::new(Sizes::DEFAULT);
    fill(&mut a, "MSET", "key# v", ELEMENTS);
    let flush = transaction(Vec::new(), vec![words("FLUSHDB")]);

    let usual_limit = std::mem::replace(&mut a.effects_bytes_max, 1_000);
    a.reads.set(0);
    let refusal = a.finish(now, &flush);
    assert!(String::from_utf8_lossy(&refusal).contains("too much at once"));
    assert!(a.reads.get() < ELEMENTS, "{}", a.reads.get());

    a.effects_bytes_max = usual_limit;
    assert_eq!(&a.finish(now, &flush)[..], b"*1\r\n+OK\r\n");
    assert_eq!(a.run(now, "RANDOMKEY"), "(nil)");
}
