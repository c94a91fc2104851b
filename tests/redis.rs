//! Compares the Redis endpoint with the real server.
#![cfg(test)]

#[path = "harness/command.rs"]
mod command;
#[expect(dead_code, reason = "other tests use the rest")]
#[path = "harness/lifecycle.rs"]
mod lifecycle;
#[path = "harness/process.rs"]
mod process;
#[path = "harness/topology.rs"]
mod topology;
#[path = "harness/wait.rs"]
mod wait;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::ops::Range;

use process::ProcessCluster;
use sterna_redis_comparison::{COMMANDS_PER_SEED, Comparison, RedisServer, Servers};
use topology::{free_port, topology};

/// `sterna-redis-comparison` compares others.
const SEEDS: Range<u64> = 0..20;

const KEYSPACE: &str = "[[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\n";

/// A cluster of one node, and its address for Redis clients.
async fn start() -> (ProcessCluster, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let text = topology("redis", &[("us", 1)], "", KEYSPACE);
    let text = text.replacen("\npeer = ", &format!("\nredis = \"{address}\"\npeer = "), 1);
    let mut cluster = ProcessCluster::new(&text);
    cluster.start_all(&["us-1"]).await;
    cluster.succeed("us-1", &["upgrade", "finish"]);
    (cluster, address)
}

/// Without limits, each of these would overflow a stack.
#[tokio::test]
async fn scripts_do_not_crash_the_node() {
    let (_cluster, address) = start().await;
    let mut client = BufReader::new(TcpStream::connect(address).unwrap());
    for (script, reason) in [
        ("return unpack({1}, 0, 2147483647)", "too many results"),
        (
            "return unpack({1}, 4294967296, 6442450943)",
            "too many results",
        ),
        (
            "return (''):find(('a*'):rep(5000000))",
            "pattern too complex",
        ),
        (
            "return string.gfind('', ('a-'):rep(5000000))()",
            "pattern too complex",
        ),
        (
            "cjson.encode_max_depth(1e9) local t = {} t[1] = t return cjson.encode(t)",
            "excessive nesting",
        ),
        (
            "local function f() return (('a'):gsub('a', f)) end return f()",
            "stack overflow",
        ),
    ] {
        writeln!(client.get_mut(), "EVAL \"{script}\" 0").unwrap();
        let mut reply = String::new();
        client.read_line(&mut reply).unwrap();
        assert!(reply.contains(reason), "{script}: {reply}");
    }
}

#[tokio::test]
async fn the_endpoint_replies_as_redis_does() {
    let Some(redis) = RedisServer::start().unwrap() else {
        println!("not tested: there is no program redis-server");
        return;
    };
    let (_cluster, ours) = start().await;
    let servers = Servers {
        ours,
        theirs: redis.address.clone(),
    };
    let comparison = Comparison::new(servers, &[]).unwrap();
    assert!(comparison.unknown.is_empty(), "{:?}", comparison.unknown);
    if let Some(mismatch) = comparison.run_timed().unwrap() {
        panic!("{mismatch}");
    }
    for seed in SEEDS {
        println!("seed {seed}");
        if let Some(mismatch) = comparison.run(seed, COMMANDS_PER_SEED).unwrap() {
            panic!("{mismatch}");
        }
    }
}
