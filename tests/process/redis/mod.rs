//! The Redis endpoint of real processes: compared with the real server, with subscribers, and behind a load balancer.

mod after_a_cut;
mod causal;
mod contention;
mod failover;
mod field_deadlines;
mod hang_ups;
mod key_life;
mod load_balancer;
mod many_elements;
mod notifications;
mod partitioned;
mod partitions;
mod region;
mod sessions;
mod subscribers;
mod tracking;
mod true_replies;
mod whole_states;

use std::ops::Range;

use sterna_evaluator::ScriptTexts;
use sterna_redis_comparison::{COMMANDS_PER_SEED, Comparison, RedisServer, Servers};
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use crate::harness::{ProcessCluster, REDIS_KEYSPACE, RedisClient, skip, topology, with_ports};

/// Enough to favour each section of `commands.txt` once. `sterna-redis-comparison` compares others.
const SEEDS: Range<u64> = 0..22;

/// A cluster with these nodes, and their addresses for Redis clients.
async fn start<const N: usize>(
    regions: &[(&str, usize)],
    nodes: [&str; N],
) -> (ProcessCluster, [String; N]) {
    let text = topology("redis", regions) + REDIS_KEYSPACE;
    let cluster = ProcessCluster::launch(&with_ports(&text, &["redis"])).await;
    let addresses = nodes.map(|node| cluster.redis_address(node));
    (cluster, addresses)
}

#[tokio::test]
async fn scripts_stay_known_to_a_connection_when_the_leader_changes() {
    let nodes = ["us-1", "us-2", "us-3"];
    let (mut cluster, addresses) = start(&[("us", 3)], nodes).await;
    let connect = |at: usize| RedisClient::connect(&addresses[at]);
    let [loaded, run, foreign] = ["return(1)", "return(2)", "return(3)"]
        .map(|text| ScriptTexts::default().add(text.as_bytes()));
    let [loaded, run, foreign] = [&loaded, &run, &foreign].map(|sha| str::from_utf8(sha).unwrap());
    // At most one of these two nodes leads.
    for at in 0..2 {
        let mut client = connect(at);
        client.call_raw("SCRIPT FLUSH");
        connect(2).call_raw("SCRIPT LOAD return(3)");
        let first = format!("SCRIPT LOAD return(1)|EVAL return(2) 0|EVALSHA {foreign} 0");
        assert_eq!(client.call_raw(&first), format!("$40|{loaded}|:2|:3|"));
        let others = [nodes[1 - at], nodes[2]];
        cluster.kill(&others);
        cluster.start_each(&others);
        cluster.ready_all(&nodes).await;
        // Whoever leads now forgets the scripts, too.
        assert_eq!(connect(2).call_raw("SCRIPT FLUSH"), "+OK|");
        let all = format!("MULTI|EVALSHA {loaded} 0|EVALSHA {run} 0|EVALSHA {foreign} 0|EXEC");
        assert!(client.call_raw(&all).ends_with("*3|:1|:2|:3|"));
        let exists = format!("SCRIPT EXISTS {loaded}");
        let flush = format!("{exists}|SCRIPT FLUSH|{exists}");
        assert_eq!(client.call_raw(&flush), "*1|:1|+OK|*1|:0|");
        assert_eq!(client.call_raw(&exists), "*1|:0|");
    }
}

#[tokio::test]
async fn a_keyspace_keeps_its_scripts_when_another_flushes() {
    let other = "[[keyspace]]\nname = \"other\"\nmerge = \"redis\"\n";
    let text = topology("redis", &[("us", 1)]) + REDIS_KEYSPACE + other;
    let cluster = ProcessCluster::launch(&with_ports(&text, &["redis"])).await;
    let [mut ours, mut theirs] = ["redis", "other"].map(|name| cluster.log_in("us-1", name));
    let sha = ours.call("SCRIPT LOAD return(1)");
    theirs.ok("SCRIPT FLUSH");
    assert_eq!(ours.call_raw(&format!("EVALSHA {sha} 0")), ":1|");
}

/// Without limits, each of these would overflow a stack.
#[tokio::test]
async fn scripts_do_not_crash_the_node() {
    let (_cluster, [address]) = start(&[("us", 1)], ["us-1"]).await;
    let mut client = RedisClient::connect(&address);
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
        let reply = client.call(&format!("EVAL \"{script}\" 0"));
        assert!(reply.contains(reason), "{script}: {reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_endpoint_replies_as_redis_does() {
    let Some(redis) = RedisServer::start().unwrap() else {
        return skip(RedisServer::PROGRAM);
    };
    let nodes = ["us-1", "eu-1"];
    let (mut cluster, [ours, second]) = start(&[("us", 1), ("eu", 1)], nodes).await;
    // Only so does a leader lose all of its cache.
    let mut restart = || {
        cluster.kill(&nodes[..1]);
        cluster.start(nodes[0]);
        block_in_place(|| Handle::current().block_on(cluster.ready_all(&nodes)));
    };
    let servers = Servers {
        ours,
        theirs: redis.address.clone(),
        second_region: Some(second),
    };
    let comparison = Comparison::new(servers, &[]).unwrap();
    assert!(comparison.unknown.is_empty(), "{:?}", comparison.unknown);
    for seed in SEEDS {
        println!("seed {seed}");
        let found = comparison.run_with_restart(seed, COMMANDS_PER_SEED, &mut restart);
        if let Some(mismatch) = found.unwrap() {
            panic!("{mismatch}");
        }
        if let Some(mismatch) = comparison.run_notified(seed, COMMANDS_PER_SEED).unwrap() {
            panic!("{mismatch}");
        }
    }
}

/// Both servers must get each command before a time to live ends, and blocking commands in the order in which they were sent.
#[tokio::test(flavor = "multi_thread")]
async fn timed_keys_expire_and_clients_wake_as_in_redis() {
    let Some(redis) = RedisServer::start().unwrap() else {
        return skip(RedisServer::PROGRAM);
    };
    let (_cluster, [ours, second]) = start(&[("us", 1), ("eu", 1)], ["us-1", "eu-1"]).await;
    let servers = Servers {
        ours,
        theirs: redis.address.clone(),
        second_region: Some(second),
    };

    let comparison = Comparison::new(servers, &[]).unwrap();
    if let Some(mismatch) = comparison.run_timed().unwrap() {
        panic!("{mismatch}");
    }
}
