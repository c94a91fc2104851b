//! What the evaluator remembers, reads in element or does aside never changes a result.
//!
//! Two regions take nearly all keys for large. Their writers lag, they merge each other's changes while they load, and clients leave. Each
//! command batch is also given to a new evaluator that reads whole keys. `STERNA_SEED` repeats a run; `STERNA_SEEDS` sets their number.

use bytes::Bytes;
use fastrand::Rng;
use sterna_core::CLUSTER_VERSION_MIN;
use sterna_core::evaluation::CommandBatch;
use sterna_core::state::LiveSize;
use sterna_evaluator::Sizes;

use crate::region::{
    PARTITION, REGIONS, Region, Regions, SIZED, batch_of, pipeline, transaction, words,
};

/// `K` stands for a key, which mostly has the type of the command, `M` for a member, `I` for an id, and `N` for a small number.
const COMMANDS: [(&str, &[&str]); 6] = [
    (
        "e",
        &[
            "HSET K M N M N M N",
            "HSETEX K PX 1N FIELDS 3 M N M N M N",
            "HSETEX K KEEPTTL FIELDS 1 M N",
            "HPEXPIRE K 1N FIELDS 3 M M M",
            "HPEXPIRE K 10N FIELDS 2 M M",
            "HPERSIST K FIELDS 2 M M",
            "HPTTL K FIELDS 3 M M M",
            "HGETDEL K FIELDS 2 M M",
            "HINCRBY K M N",
            "HMGET K M M M",
            "HLEN K",
        ],
    ),
    (
        "h",
        &[
            "HSET K M N M N M N",
            "HSET K M N",
            "HGET K M",
            "HDEL K M M",
            "HINCRBY K M N",
            "HMGET K M M M",
            "HSETNX K M N",
            "HLEN K",
        ],
    ),
    (
        "s",
        &[
            "SADD K M M M",
            "SADD K M",
            "SREM K M M",
            "SISMEMBER K M",
            "SMOVE K K M",
            "SINTER K K",
            "SDIFFSTORE K K K",
            "SCARD K",
        ],
    ),
    (
        "z",
        &[
            "ZADD K N M N M N M",
            "ZINCRBY K N M",
            "ZREM K M",
            "ZSCORE K M",
            "ZADD K XX N M",
            "ZREMRANGEBYSCORE K 0 N",
            "ZREVRANK K M",
            "ZRANK K M",
            "ZRANGE K 0 0",
            "ZREVRANGE K 0 N WITHSCORES",
            "ZRANGEBYSCORE K N +inf LIMIT 0 1",
            "ZREVRANGEBYSCORE K N -inf LIMIT 0 1",
            "ZCOUNT K N N",
            "ZADD K N m0 N m1 N m2 N m3 N m4 N m5",
            "ZCARD K",
        ],
    ),
    (
        "l",
        &[
            "RPUSH K N N N N",
            "LPUSH K N N",
            "RPUSH K N N N N N N N N N",
            "LPOP K",
            "RPOP K",
            "RPOP K 2",
            "LLEN K",
            "LTRIM K N -2",
            "LTRIM K 0 N",
            "LREM K 0 N",
            "LMOVE K K LEFT RIGHT",
            "LSET K 1 N",
            "LINDEX K N",
            "LINDEX K -2",
            "LRANGE K N N",
            "LRANGE K -2 -1",
        ],
    ),
    (
        "x",
        &[
            "XADD K * f N",
            "XADD K * f N",
            "XADD K * f N",
            "XTRIM K MAXLEN 1",
            "XLEN K",
            "XADD K * f N",
            "XADD K * f N",
            "XADD K MAXLEN 1N * f N",
            "XTRIM K MINID I",
            "XRANGE K I I",
            "XRANGE K I + COUNT 1",
            "XREVRANGE K I - COUNT N",
            "XREAD STREAMS K I",
            "XGROUP CREATE K M 0",
            "XGROUP CREATE K M $",
        ],
    ),
];
const ON_ANY_KEY: [&str; 12] = [
    "EXISTS K",
    "TYPE K",
    "PTTL K",
    "PEXPIRE K 1N",
    "PEXPIRE K 10N",
    "PERSIST K",
    "DEL K",
    "SET K N",
    "INCR K",
    "RENAME K K",
    "DBSIZE",
    "EXISTS K",
];
/// Calls the commands in its arguments, which `;` separates.
const SCRIPT: &str = "
local replies, command = {}, {}
for _, word in ipairs(ARGV) do
  if word ~= ';' then command[#command + 1] = word else
    replies[#replies + 1] = (#(command[2] or '') > 100 and redis.call or redis.pcall)(unpack(command))
    command = {}
  end
end
return replies";

fn keys() -> impl Iterator<Item = String> {
    COMMANDS
        .iter()
        .flat_map(|(kind, _)| [format!("{kind}0"), format!("{kind}1")])
}

fn command(rng: &mut Rng, kinds: &[usize]) -> Vec<Bytes> {
    let (kind, of_kind) = COMMANDS[*rng.choice(kinds).unwrap()];
    let all = if rng.u8(..5) == 0 {
        &ON_ANY_KEY
    } else {
        of_kind
    };
    let form = rng.choice(all).unwrap();
    let word = |word: &str| match word {
        "K" if rng.u8(..20) == 0 => format!("{}0", COMMANDS[*rng.choice(kinds).unwrap()].0),
        "K" => format!("{kind}{}", rng.u8(..3) / 2),
        "M" if rng.u8(..30) == 0 => rng.u8(..2).to_string().repeat(9_000),
        "I" => (1_000_000_000 + rng.u64(..600).pow(2) / 600).to_string(),
        "M" => format!("m{}", rng.u8(..12)),
        _ if word.trim_start_matches(['0', '1']) == "N" => {
            word.replace('N', &rng.u8(..8).to_string())
        }
        _ => word.to_owned(),
    };
    form.split(' ').map(word).map(Bytes::from).collect()
}

/// Commands alone, in a transaction, or in a script that may be refused in the end.
fn draw(rng: &mut Rng, kinds: &[usize]) -> CommandBatch {
    let count = if rng.bool() { 1 } else { rng.usize(2..6) };
    let mut commands: Vec<Vec<Bytes>> = (0..count).map(|_| command(rng, kinds)).collect();
    match rng.u8(..8) {
        0 => transaction(Vec::new(), commands),
        is_refused @ (1 | 2) => {
            if is_refused == 2 {
                commands.push(words(&format!("INCR {}", "k".repeat(101))));
            }
            let mut eval = vec!["EVAL".into(), SCRIPT.into(), "0".into()];
            for command in commands {
                eval.extend(command.into_iter().chain([";".into()]));
            }
            pipeline([eval])
        }
        _ => pipeline(commands),
    }
}

/// Everything that clients see in the store.
fn contents(region: &Region, now: u64) -> String {
    let reads = [
        "GET K",
        "HGETALL K",
        "HPTTL K FIELDS 6 m0 m1 m2 m3 m4 m5",
        "SMEMBERS K",
        "ZRANGE K 0 -1 WITHSCORES",
        "LRANGE K 0 -1",
        "XRANGE K - +",
        "PTTL K",
    ];
    let all =
        keys().flat_map(|key| reads.map(|read| words(&read.replacen(" K", &format!(" {key}"), 1))));
    short(&region.copy().finish(now, &pipeline(all)))
}

fn short(replies: &[u8]) -> String {
    let text = String::from_utf8_lossy(replies);
    let lines = text.lines().map(|line| line.get(..16).unwrap_or(line));
    lines.collect::<Vec<_>>().join(" ")
}

fn run(seed: u64) {
    println!("seed {seed}");
    let mut rng = Rng::with_seed(seed);
    let sizes = if rng.bool() {
        Sizes::TINY
    } else {
        Sizes::TINY.with_cache(1 << 20)
    };
    let kinds = [rng.usize(..COMMANDS.len()), rng.usize(..COMMANDS.len())];
    compare_with_whole_keys(rng, sizes, &kinds);
}

/// Only sorted sets, which evictions often shrink to their ends.
fn run_with_ends(seed: u64) {
    println!("seed {seed}");
    let sorted_sets = COMMANDS.iter().position(|(prefix, _)| *prefix == "z");

    compare_with_whole_keys(Rng::with_seed(seed), Sizes::TINY, &[sorted_sets.unwrap()]);
}

/// Compares the replies and effects of random commands with those of a region that loads each key at once.
fn compare_with_whole_keys(mut rng: Rng, sizes: Sizes, kinds: &[usize]) {
    let Regions {
        mut a,
        mut b,
        mut now,
    } = Regions::new(sizes);
    if rng.bool() {
        // Only at this version can several regions push without runs, as a single one always does.
        [a, b] =
            REGIONS.map(|name| Region::with_version(PARTITION, name, sizes, CLUSTER_VERSION_MIN));
        (a.has_ordered_lists, b.has_ordered_lists) = (rng.bool(), rng.bool());
    }
    for _ in 0..150 {
        let (region, other) = if rng.u8(..3) > 0 {
            (&mut a, &b)
        } else {
            (&mut b, &a)
        };
        if rng.bool() {
            // These keys fill a tiny cache.
            region.run(now, "MGET other1 other2 other3 other4");
        }

        let batch = draw(&mut rng, kinds);
        for attempt in 0.. {
            assert!(attempt < 1_000, "{batch:?} is deferred again and again");
            now += 1_000;
            match rng.u8(..60) {
                0 if attempt < 10 => region.restart(),
                1..6 => region.merge(other),
                6..12 => region.lag(),
                12..15 => region.catch_up(),
                15 => drop(region.evaluate(now, Vec::new(), true)),
                16..20 if attempt > 0 => break,
                20 if attempt == 0 => *region = region.replica(sizes),
                21..36 => region.convert(rng.usize(..40)),
                36..40 => region.machine.limit_heads(rng.usize(..400)),
                40..46 => region.sweep_cleared(),
                46..56 if attempt == 0 => region.check_counts(now),
                _ => {}
            }
            let mut whole = region.copy();
            if let Some((done, replies)) = region.attempt(now, &batch) {
                let batch = batch_of(batch.statements[..done].iter().cloned());
                let expected = whole.finish(now, &batch);
                assert_eq!(short(&replies), short(&expected), "{batch:?}");
                assert_eq!(contents(region, now), contents(&whole, now), "{batch:?}");
                break;
            }
        }
    }
}

/// Two regions write keys of all types, and merge. No tombstone is ever collected.
fn run_with_size(seed: u64) {
    println!("seed {seed}");
    let mut rng = Rng::with_seed(seed);
    let mut regions = Regions::of(SIZED, Sizes::DEFAULT);
    for _ in 0..300 {
        regions.now += 1_000;
        let Regions { a, b, now } = &mut regions;
        let (region, other) = if rng.bool() { (a, &*b) } else { (b, &*a) };
        match rng.u8(..30) {
            0..3 => region.merge(other),
            3 => region.sweep_cleared(),
            4 => drop(region.evaluate(*now, Vec::new(), true)),
            5 => drop(region.run(*now, &format!("PFADD s1 {}", rng.u8(..)))),
            6 => drop(region.run(*now, "INCRBYFLOAT h1 0.5")),
            _ => drop(region.finish(*now, &draw(&mut rng, &[0, 1, 2, 3, 4]))),
        }
        region.audited_size();
        region.check_counts(*now);
    }
    let sizes = |regions: &mut Regions| {
        regions.a.merge(&regions.b);
        regions.b.merge(&regions.a);
        [&mut regions.a, &mut regions.b].map(|region| {
            region.sweep_cleared();
            region.copy().audited_size()
        })
    };
    let [a, b] = sizes(&mut regions);
    assert_eq!(a, b);
    // Expired keys go, too.
    regions.now += 1_000_000;
    regions.a.evaluate(regions.now, Vec::new(), true);
    regions.a.run(regions.now, "FLUSHALL");
    assert_eq!(sizes(&mut regions), [LiveSize::default(); 2]);
    regions.b.run(regions.now, "SET key value EX 100");
    regions.b.run(regions.now, "HSET hash field value");
    let expected = LiveSize {
        bytes: (64 + 3 + 5) + (64 + 4 + 5 + 5),
        records: 2,
    };
    assert_eq!(sizes(&mut regions), [expected; 2]);
}

#[test]
fn large_keys_behave_like_small_ones() {
    with_seeds(run);
}

#[test]
fn sorted_sets_with_only_their_ends_behave_like_whole_ones() {
    with_seeds(run_with_ends);
}

#[test]
fn the_kept_size_is_that_of_the_live_records() {
    with_seeds(run_with_size);
}

pub(crate) fn with_seeds(run: fn(u64)) {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|text| text.parse::<u64>().unwrap())
    };
    match number("STERNA_SEED") {
        Some(seed) => run(seed),
        None => (0..number("STERNA_SEEDS").unwrap_or(20)).for_each(|_| run(fastrand::u64(..))),
    }
}
