//! Data moves from Redis into Sterna and back: as a file, live, and key by key. The servers make the files.
//!
//! The tests use `redis-server`, and each program in `STERNA_REDIS_SERVERS`, a list like `PATH`.

pub(crate) mod data;
mod files;
mod fuzz;
mod live;
mod omissions;
mod server;
mod user_names;

use std::fs;

use data::{assert_same, fill, fill_with};
use server::{Server, programs};
use sterna_core::evaluation::Reply;

use crate::harness::{ProcessCluster, RedisClient, assert_has, topology, with_ports};

const NODE: &str = "us-1";
const KEYSPACES: &str = "[[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\n\
    [[keyspace]]\nname = \"strong\"\nmerge = \"redis\"\nstrong = true\nregions = [\"us\"]\n";
const PARTITIONED: &str = "[[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\npartitions = 4\n";

/// A cluster of one node.
struct Sterna {
    cluster: ProcessCluster,
}

impl Sterna {
    async fn start() -> Self {
        Self::with(KEYSPACES).await
    }

    async fn with(keyspaces: &str) -> Self {
        let text = topology("move", &[("us", 1)]) + keyspaces;
        let cluster = ProcessCluster::launch(&with_ports(&text, &["redis", "redis_cluster"])).await;
        Self { cluster }
    }

    fn client(&self) -> RedisClient {
        self.cluster.redis(NODE)
    }

    /// Runs a command that must end with this code. Returns what it has printed.
    fn run(&self, code: i32, line: &str) -> String {
        self.cluster.expect(code, NODE, line)
    }
}

#[tokio::test]
async fn a_snapshot_moves_in_and_back() {
    let sterna = Sterna::start().await;
    let back = sterna.cluster.path("back.rdb");
    for program in programs() {
        let source = Server::start(&program, &[], None);
        let mut theirs = source.client();
        fill(&mut theirs);
        // The servers write this length in different ways, and do not read each other's.
        theirs.script("redis.call('xadd', 'odd', 1, 'f', ('y'):rep(16378))");
        let file = source.save();
        // The second import replaces the keys of the first.
        sterna.run(0, &format!("import {file} --flush"));
        sterna.run(0, &format!("import {file}"));
        let refusal = sterna.run(2, &format!("import {file} --flush --keyspace default"));
        assert_has(&refusal, &["`default`"]);
        assert_same(&mut theirs, &mut sterna.client());
        theirs.ok("DEL odd");
        sterna.client().ok("DEL odd");
        sterna.run(0, "export back.rdb");
        let reader = if source.major >= 7 {
            &program
        } else {
            "redis-server"
        };
        let again = Server::start(reader, &["--sanitize-dump-payload", "yes"], Some(&back));
        assert_same(&mut theirs, &mut again.client());
    }
}

#[tokio::test]
async fn a_snapshot_moves_into_several_partitions_and_back() {
    let Some(program) = programs().into_iter().next() else {
        return;
    };
    let (sterna, source) = (
        Sterna::with(PARTITIONED).await,
        Server::start(&program, &[], None),
    );
    let mut theirs = source.client();
    fill_with(&mut theirs, 200);
    sterna.client().ok("MSET a 1 b 2 c 3");
    sterna.run(0, &format!("import {} --flush", source.save()));
    sterna.run(0, "export back.rdb");
    let again = Server::start(&program, &[], Some(&sterna.cluster.path("back.rdb")));
    assert_same(&mut theirs, &mut again.client());

    let export = "export back.rdb --redis-endpoint";
    let export = |code, address| sterna.run(code, &format!("{export} {address}"));
    export(0, sterna.cluster.redis_address(NODE));
    let refusal = export(2, sterna.cluster.redis_cluster_address(NODE));
    assert_has(&refusal, &["clients of Redis Cluster"]);
}

#[tokio::test]
async fn keys_that_are_too_large_for_a_reply_move_in_and_back() {
    let Some(program) = programs().into_iter().next() else {
        return;
    };
    let (sterna, source) = (Sterna::start().await, Server::start(&program, &[], None));
    let mut theirs = source.client();
    theirs.script(
        "local long = ('x'):rep(25000) for i = 1, 620 do
            redis.call('rpush', 'list', long .. i) redis.call('hset', 'hash', i, long)
            redis.call('sadd', 'set', long .. i) redis.call('zadd', 'zset', i / 3, long .. i)
            redis.call('xadd', 'stream', i, 'f', long) end
        for i = 1, 3 do redis.call('hset', 'few', i, long:rep(200)) end",
    );
    theirs.ok(
        "XGROUP CREATE stream g 0|XREADGROUP GROUP g c COUNT 5 STREAMS stream >|EXPIRE list 9000",
    );
    sterna.run(0, &format!("import {}", source.save()));
    sterna.run(0, "export back.rdb");
    let again = Server::start(&program, &[], Some(&sterna.cluster.path("back.rdb")));
    assert_same(&mut theirs, &mut again.client());
}

#[tokio::test]
async fn what_does_not_fit_is_named_before_anything_is_written() {
    let sterna = Sterna::start().await;
    for program in programs() {
        let source = Server::start(&program, &["--databases", "20"], None);
        let (mut theirs, mut ours) = (source.client(), sterna.client());
        ours.ok("FLUSHALL|AUTH strong any|FLUSHALL");
        let long = "k".repeat(9_000);
        theirs.ok(&format!("SET fits 1|SET {long} 1|SETRANGE three 3000000 x"));
        theirs.ok("SETRANGE nine 9000000 x|SETRANGE huge 70000000 x|HSET hash a 1 b 2");
        theirs.ok("SELECT 17|SET far 1|SELECT 0");
        let mut named = vec![
            "key_bytes_max",
            "\"nine\"",
            "\"huge\"",
            "\"far\" in database 17",
        ];
        let library = "#!lua name=shop\nredis.register_function('f', function() end)";
        for (command, name) in [
            (&["FUNCTION", "LOAD", library][..], "name=shop"),
            (&["ARSET", "array", "3", "a", "1", "1.5"], "\"array\""),
        ] {
            if !matches!(theirs.call_args(command), Reply::Error(_)) {
                named.push(name);
            }
        }
        let (file, url) = (source.save(), source.url());
        for (source, option) in [(&file, "--check"), (&file, ""), (&url, "--check")] {
            let printed = sterna.run(1, &format!("import {source} {option}"));
            assert_has(&printed, &named);
            assert_has(&printed, &[&format!("{} problems", named.len())]);
        }
        assert_eq!(sterna.client().ok("DBSIZE"), Reply::Integer(0));
        let printed = sterna.run(1, &format!("import {file} --partial -k strong"));
        assert_has(&printed, &["\"three\"", "2 MiB", "2 keys written"]);
        assert_eq!(ours.ok("HLEN hash"), Reply::Integer(2));
    }
}

#[tokio::test]
async fn a_damaged_file_is_refused_with_its_place() {
    let sterna = Sterna::start().await;
    for program in programs() {
        let source = Server::start(&program, &[], None);
        source.client().ok("SET only a-value-of-some-length");
        let whole = fs::read(source.save()).unwrap();
        let in_value = whole.len() - 15;
        let mut changed = whole.clone();
        changed[in_value] ^= 1;
        let cut = format!("at byte {in_value}, in or after the key \"only\": it is cut off");
        for (bytes, message) in [
            (whole[..in_value].to_vec(), cut.as_str()),
            (changed, "the checksum is wrong"),
            (
                [&whole[..], b"*1\r\n$4\r\nPING\r\n"].concat(),
                "append-only file",
            ),
            (b"*2\r\n$6\r\nSELECT\r\n".to_vec(), "it is no RDB file"),
        ] {
            sterna.cluster.write("bad.rdb", bytes);
            let printed = sterna.run(2, "import bad.rdb");
            assert_has(&printed, &[message, "Nothing was written"]);
        }
        assert_eq!(sterna.client().ok("DBSIZE"), Reply::Integer(0));
    }
}

#[tokio::test]
async fn keys_move_by_migrate_and_back_by_dump() {
    let sterna = Sterna::start().await;
    for program in programs() {
        let source = Server::start(&program, &[], None);
        let (mut theirs, mut ours) = (source.client(), sterna.client());
        ours.ok("FLUSHALL");
        fill(&mut theirs);
        // MIGRATE sends the time that is left, not the deadline.
        theirs.script(
            "for _, key in ipairs(redis.call('keys', '*')) do redis.call('persist', key) end",
        );
        theirs.ok("SELECT 15|FLUSHDB|SELECT 0");
        let keys = theirs.strings("KEYS *");
        let target = sterna.cluster.redis_address(NODE).replace(':', " ");
        // The argument after the port is empty.
        let start = format!("MIGRATE {target}  0 60000 COPY REPLACE KEYS");
        let mut migrate = Vec::from_iter(start.split(' ').map(str::as_bytes));
        migrate.extend(keys.iter().map(|key| &key[..]));
        for _ in 0..2 {
            assert_eq!(theirs.call_args(&migrate), Reply::OK);
            assert_same(&mut theirs, &mut ours);
        }
        if source.major < 7 {
            continue;
        }
        for key in &keys {
            let Reply::Bulk(payload) = ours.call_args(&[b"DUMP", &key[..]]) else {
                panic!("no payload of {key:?}");
            };
            let restore = [b"RESTORE", &key[..], b"0", &payload, b"REPLACE"];
            assert_eq!(theirs.call_args(&restore), Reply::OK);
        }
        assert_same(&mut theirs, &mut ours);
    }
}

#[tokio::test]
async fn restore_has_the_options_and_errors_of_redis() {
    let Some(program) = programs().into_iter().next() else {
        return;
    };
    let (sterna, source) = (Sterna::start().await, Server::start(&program, &[], None));
    let (mut theirs, mut ours) = (source.client(), sterna.client());
    let Reply::Bulk(payload) = theirs.ok("RPUSH from a b|DUMP from") else {
        panic!("no payload");
    };
    for line in [
        "DUMP k",
        "RESTORE k 0 garbage",
        "RESTORE k -1 $",
        "RESTORE k x $",
        "RESTORE k 0 $ IDLETIME -1",
        "RESTORE k 0 $ FREQ 256",
        "RESTORE k 0 $ FREQ 1 IDLETIME 1",
        "RESTORE k 0 $ IDLETIME",
        "RESTORE k 900400 $ IDLETIME 5",
        "EXPIRE k 800 GT",
        "EXPIRE k 1000 LT",
        "RESTORE k 0 $",
        "RESTORE k 9000000000000 $ ABSTTL REPLACE FREQ 3",
        "PEXPIRETIME k",
        "RESTORE k 0 $ REPLACE",
        "TTL k",
        "RESTORE k 0 garbage REPLACE",
        "LRANGE k 0 -1",
        "RESTORE k 1 $ ABSTTL REPLACE",
        "EXISTS k",
    ] {
        let expected = theirs.call_with(line, &payload);
        assert_eq!(ours.call_with(line, &payload), expected, "{line}");
    }
    // It fails after its first elements were written.
    theirs.script("for i = 1, 3000 do redis.call('rpush', 'from', i) end redis.call('rpush', 'from', ('x'):rep(9e6))");
    let Reply::Bulk(payload) = theirs.ok("DUMP from") else {
        panic!("no payload");
    };
    ours.ok("SET k stays");
    let refused = ours.call_args(&[b"RESTORE", &b"k"[..], b"0", &payload, b"REPLACE"]);
    assert_has(&format!("{refused:?}"), &["value_bytes_max"]);
    assert_eq!(ours.ok("GET k"), Reply::Bulk("stays".into()));
}
