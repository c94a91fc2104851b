//! A cache shows a whole value or a miss: the guarantees K11 and K12.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fastrand::Rng;
use tokio::time::Instant;

use super::{NODES, OPTIONS, start};
use crate::harness::{NIL, RedisClient, seeded_rng, setting, until};

/// There are so many keys of each type. Half of the commands are for the first few.
const KEYS: u32 = 300;
const HOT_KEYS: u32 = 2;
/// A hash or list has so many elements when it is filled. The larger ones are deleted by a clear.
const ELEMENTS: [u64; 2] = [3, 12];
/// A counter begins with its number times this.
const COUNTER_BASE: u64 = 1_000_000;
/// A slow machine goes on for this many fills, so that the cache must evict.
const FILLS_MIN: u64 = 1_000;
/// The clocks of two nodes on one machine differ by less.
const CLOCK_ERROR: Duration = Duration::from_millis(2);

/// What all clients know. Each fill has a number, which is in all of its elements.
#[derive(Default)]
struct Shared {
    last_fill: AtomicU64,
    /// When each fill was acknowledged.
    filled: Mutex<HashMap<u64, Instant>>,
    /// When the last `DEL` of each key was sent that all regions have.
    invalidated: Mutex<HashMap<String, Instant>>,
    /// How often each type was found.
    hits: Mutex<HashMap<char, u64>>,
}

/// The words of a hash or list after a fill.
fn elements(kind: char, fill: u64) -> String {
    let padding = "x".repeat(100);
    let count = ELEMENTS[usize::from(fill.is_multiple_of(2))];
    let element = |index| match kind {
        'h' => format!("f{index:02} {fill}:{padding}"),
        _ => format!("{fill}:{index}:{padding}"),
    };
    (0..count).map(element).collect::<Vec<_>>().join(" ")
}

impl Shared {
    fn fill(&self, client: &mut RedisClient, kind: char, key: &str, rng: &mut Rng) {
        let fill = self.last_fill.fetch_add(1, Ordering::Relaxed) + 1;
        let write = match kind {
            'h' => format!("HSET {key} {}", elements(kind, fill)),
            'l' => format!("RPUSH {key} {}", elements(kind, fill)),
            _ => format!("INCRBY {key} {}", fill * COUNTER_BASE),
        };
        let ttl = rng.choice([100, 1_000, 100_000]).unwrap();
        let transaction = format!("MULTI|DEL {key}|{write}|PEXPIRE {key} {ttl}|EXEC");
        let replies = client.call(&transaction);
        assert!(replies.ends_with(" 1"), "{replies}");
        self.filled.lock().unwrap().insert(fill, Instant::now());
    }

    /// Changes a key only if it exists, as applications do.
    fn update(client: &mut RedisClient, kind: char, key: &str) {
        let write = match kind {
            'h' => "'HSET', KEYS[1], 'seen', 'updated'",
            'l' => "'RPUSH', KEYS[1], 'updated'",
            _ => "'INCR', KEYS[1]",
        };
        let script = format!(
            "if redis.call('EXISTS', KEYS[1]) == 1 then redis.call({write}) redis.call('PEXPIRE', KEYS[1], 2000) end return 1"
        );
        assert_eq!(client.call(&format!("EVAL \"{script}\" 1 {key}")), "1");
    }

    fn invalidate(&self, client: &mut RedisClient, key: String) {
        let sent = Instant::now();
        client.call(&format!("DEL {key}")).parse::<u8>().unwrap();
        assert_eq!(client.call("STERNA.WAIT 0"), "2");
        let mut invalidated = self.invalidated.lock().unwrap();
        let last = invalidated.entry(key).or_insert(sent);
        *last = sent.max(*last);
    }

    /// Returns whether the key was found.
    fn read(&self, client: &mut RedisClient, kind: char, key: &str) -> bool {
        let invalidated = self.invalidated.lock().unwrap().get(key).copied();
        let found = client.call(&match kind {
            'h' => format!("HGETALL {key}"),
            'l' => format!("LRANGE {key} 0 -1"),
            _ => format!("GET {key}"),
        });
        if found.is_empty() || found == NIL {
            return false;
        }
        let fill = if kind == 'c' {
            found.parse::<u64>().unwrap() / COUNTER_BASE
        } else {
            let first = found.split(' ').find_map(|word| word.split_once(':'));
            let fill = first.map_or(0, |(fill, _)| fill.parse().unwrap());
            let mut own: Vec<&str> = found.split(' ').collect();
            own.retain(|word| !["seen", "updated"].contains(word));
            let whole = elements(kind, fill);
            let mut whole: Vec<&str> = whole.split(' ').collect();
            if kind == 'h' {
                own.sort_unstable();
                whole.sort_unstable();
            }
            assert_eq!(own, whole, "{key} is not whole");
            fill
        };
        let last = self.last_fill.load(Ordering::Relaxed);
        assert!((1..=last).contains(&fill), "{key} is {found}");
        let filled = self.filled.lock().unwrap().get(&fill).copied();
        let is_stale = filled.is_some_and(|at| Some(at + CLOCK_ERROR) < invalidated);
        assert!(!is_stale, "{key} outlives its invalidation: {found}");
        *self.hits.lock().unwrap().entry(kind).or_default() += 1;
        true
    }

    fn use_cache(&self, address: &str, mut rng: Rng, until: Instant) {
        let mut client = RedisClient::connect(address);
        while Instant::now() < until || self.last_fill.load(Ordering::Relaxed) < FILLS_MIN {
            let kind = rng.choice(['h', 'l', 'c']).unwrap();
            let keys = if rng.bool() { HOT_KEYS } else { KEYS };
            let key = format!("{kind}{}", rng.u32(..keys));
            match rng.u8(..100) {
                0 => self.invalidate(&mut client, key),
                1..20 => Self::update(&mut client, kind, &key),
                _ if self.read(&mut client, kind, &key) => {}
                _ => self.fill(&mut client, kind, &key, &mut rng),
            }
        }
    }
}

/// `STERNA_CACHE_SECONDS` makes it longer.
#[tokio::test]
async fn no_read_shows_a_part_or_what_was_invalidated() {
    let seconds = setting("STERNA_CACHE_SECONDS").unwrap_or(10);
    let options = "max_bytes = 200000\neviction = \"allkeys-lru\"\n";
    let (cluster, addresses) = start(["us-1", "eu-1", "ap-1"], options, 80).await;
    let (shared, mut rng) = (Shared::default(), seeded_rng());
    let end = Instant::now() + Duration::from_secs(seconds);
    std::thread::scope(|scope| {
        for address in addresses.iter().cycle().take(9) {
            let (shared, rng) = (&shared, rng.fork());
            scope.spawn(move || shared.use_cache(address, rng, end));
        }
    });
    let evicted = addresses
        .iter()
        .map(|it| RedisClient::connect(it).info("evicted_keys"));
    let (evicted, fills) = (evicted.sum::<u64>(), shared.last_fill.into_inner());
    let hits = shared.hits.into_inner().unwrap();
    println!("{fills} fills, {evicted} evictions, hits: {hits:?}");
    assert!(evicted > 0 && hits.len() == 3);
    assert!(!shared.invalidated.into_inner().unwrap().is_empty());
    cluster.succeed("us-1", "verify --wait 60s");
}

/// How many of 16 hashes are whole. The others must be missing.
#[track_caller]
fn count_whole(client: &mut RedisClient) -> usize {
    let lengths = (0..16).map(|key| client.call(&format!("HLEN h{key}")));
    let lengths: Vec<String> = lengths.filter(|it| it != "0").collect();
    assert!(lengths.iter().all(|it| it == "2000"), "{lengths:?}");
    lengths.len()
}

#[tokio::test]
async fn a_restore_or_import_into_a_small_cache_leaves_no_part_of_a_key() {
    let plain = "[[keyspace]]\nname = \"plain\"\nmerge = \"redis\"\npartitions = 2\n";
    let volatile = plain.replace("plain", "volatile") + &OPTIONS.replace("allkeys", "volatile");
    let options = format!("{OPTIONS}{plain}{volatile}");
    let (cluster, [address]) = start([NODES[0]], &options, 0).await;
    let mut client = RedisClient::connect(&address);
    assert_eq!(client.call("AUTH plain any"), "OK");
    for key in 0..16 {
        for first in (0..2_000).step_by(500) {
            let fields: String = (first..first + 500).map(|it| format!(" f{it} v")).collect();
            assert_eq!(client.call(&format!("HSET h{key}{fields}")), "500");
        }
    }
    assert_eq!(client.call("AUTH cache any"), "OK");
    let succeed = |command: &str| cluster.succeed(NODES[0], command);
    let mut whole = 0;
    for (save, load, code) in [
        ("backup backups", "restore backups -k plain --as cache", 1),
        (
            "export all.ndjson --all -k plain",
            "import all.ndjson -k cache",
            1,
        ),
        ("export all.rdb -k plain", "import all.rdb -k cache", 0),
    ] {
        succeed(save);
        cluster.expect(code, NODES[0], load);
        whole += count_whole(&mut client);
        assert_eq!(client.call("FLUSHALL"), "OK");
        until("the cache is empty", async || {
            client.info("used_memory") == 0
        })
        .await;
    }
    assert!(whole > 0);

    // This cache can evict none of them, and refuses the last lines.
    let restore = "restore backups -k plain --as volatile";
    assert!(!cluster.run(NODES[0], restore).status.success());
    assert_eq!(client.call("AUTH volatile any"), "OK");
    count_whole(&mut client);
    assert_eq!(client.call("AUTH cache any"), "OK");

    // The lines of this key are refused, so it is not the import's to delete.
    assert_eq!(client.call("SADD h3 mine"), "1");
    assert_eq!(client.call("AUTH plain any"), "OK");
    assert_eq!(client.call("FLUSHALL"), "OK");
    assert_eq!(client.call("HSET h3 f v"), "1");
    succeed("export one.ndjson --all -k plain");
    cluster.run(NODES[0], "import one.ndjson -k cache");
    assert_eq!(client.call("AUTH cache any"), "OK");
    assert_eq!(client.call("EXISTS h3"), "1");
}
