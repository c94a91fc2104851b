//! Redis keyspaces with several partitions, on real processes: through the ordinary ports, and through those for cluster clients.

use std::collections::BTreeSet;

use crate::harness::{ProcessCluster, RedisClient, topology_with, until, with_ports};

const KEYSPACES: &str = "[[keyspace]]\nname = \"slots\"\nmerge = \"redis\"\npartitions = 8\n\
    [[keyspace]]\nname = \"split\"\nmerge = \"redis\"\npartitions = 2\nsplit_transactions = true\n\
    [[keyspace]]\nname = \"whole\"\nmerge = \"redis\"\n";

async fn start(regions: &[(&str, usize)]) -> ProcessCluster {
    let text = topology_with("partitions", regions, "", KEYSPACES);
    ProcessCluster::launch(&with_ports(&text, &["redis", "redis_cluster"])).await
}

impl RedisClient {
    /// All keys, by `SCAN`.
    fn scan(&mut self) -> Vec<String> {
        let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
        loop {
            let page = self.call(&format!("SCAN {cursor} COUNT 7"));
            let mut words = page.split_whitespace().map(str::to_owned);
            cursor = words.next().unwrap();
            assert!(
                cursor.parse::<u64>().unwrap() < 1 << 53,
                "JavaScript cannot hold {cursor}"
            );
            keys.extend(words);
            if cursor == "0" {
                return keys;
            }
        }
    }
}

fn names(count: usize) -> Vec<String> {
    let names: BTreeSet<String> = (0..count).map(|number| format!("k{number}")).collect();
    names.into_iter().collect()
}

/// Gives each key its name as its value.
fn mset(keys: &[String]) -> String {
    keys.iter().fold("MSET".to_owned(), |command, key| {
        format!("{command} {key} {key}")
    })
}

/// `a`, `b` and `c` are in three partitions of eight. `b` and `f` are in the same, but in two slots.
#[tokio::test]
async fn ordinary_clients_use_all_partitions_in_all_regions() {
    let mut cluster = start(&[("us", 1), ("eu", 1)]).await;
    let mut us = cluster.redis("us-1");
    let script = "\"return redis.call('incr', KEYS[1])\"";
    let sha = sterna_evaluator::ScriptTexts::default().sha(script.trim_matches('"').as_bytes());
    let sha = str::from_utf8(&sha).unwrap();
    for (commands, expected) in [
        (
            "MSET a 1 b 2 c 3 a 4|INCR b|MGET c x a b a|EXISTS a b x a",
            "OK|3|3 nil 4 3 4|3",
        ),
        ("DEL a x c|DBSIZE|RANDOMKEY|KEYS *|SCAN 0", "2|1|b|b|0 b"),
        (
            "MSET a 1 b|RENAME b f|MSETNX a 1 c 2|BLPOP b f 1|WATCH b f",
            "ERR|CROSSSLOT|CROSSSLOT|CROSSSLOT|CROSSSLOT",
        ),
        (
            "RENAME b {b}.2|RPUSH {b}.l 2|SORT {b}.l GET {b}.*|SORT {b}.l GET f*",
            "OK|1|3|CROSSSLOT",
        ),
        (
            "MULTI|SET b 1|SET f 1|EXEC|EXISTS b f",
            "OK|QUEUED|QUEUED|CROSSSLOT|0",
        ),
        (
            "WATCH a|MULTI|SET b 1|EXEC|MULTI|MGET a b|EXEC",
            "OK|OK|QUEUED|CROSSSLOT|OK|CROSSSLOT|EXECABORT",
        ),
        (
            "WATCH b|MULTI|SET b 1|INCR {b}.2|EXEC",
            "OK|OK|QUEUED|QUEUED|OK 4",
        ),
        ("MULTI|FLUSHDB|EXEC|EXISTS b", "OK|QUEUED|EXECABORT|1"),
        (
            &format!("EVAL {script} 1 a|EVALSHA {sha} 1 c|SCRIPT EXISTS {sha} 0"),
            "1|1|1 0",
        ),
        (
            "EVAL \"redis.call('set','f',1)\" 1 b|EVAL \"redis.call('get','f')\" 0|EVAL \"return 5\" 0",
            "CROSSSLOT|CROSSSLOT|5",
        ),
        (
            "EVAL \"#!lua flags=no-cluster\\nreturn 5\" 0|EVAL \"#!lua flags=no-writes\\nreturn 5\" 0",
            "5|5",
        ),
        (
            "EVAL \"#!lua flags=no-cluster\\nreturn redis.call('get',KEYS[1])\" 1 b",
            "1",
        ),
        (
            "EVAL \"#!lua flags=no-cluster\\nredis.call('incr','b') redis.call('get','f')\" 1 b|GET b",
            "CROSSSLOT|1",
        ),
        (
            "SELECT 3|SET a 3|COPY a {a}2 DB 0|FLUSHDB|SELECT 0|MGET a {a}2|FLUSHALL|DBSIZE",
            "OK|OK|1|OK|OK|1 3|OK|0",
        ),
        // What Django sends for `set_many`.
        (
            "AUTH split x|MULTI|MSET a 1 b 2|EXPIRE a 99|EXPIRE b 99|MGET b a|PING|EXEC",
            "OK|OK|QUEUED|QUEUED|QUEUED|QUEUED|QUEUED|OK 1 1 2 1 PONG",
        ),
        (
            "WATCH a|MULTI|SET b 3|EXEC|MULTI|SELECT 1|DEL a b|EXEC|MGET a b",
            "OK|OK|QUEUED|CROSSSLOT|OK|QUEUED|QUEUED|CROSSSLOT|1 2",
        ),
        (
            "MULTI|SET b 5|SET a 5|DBSIZE|EXEC|MGET a b",
            "OK|QUEUED|QUEUED|QUEUED|CROSSSLOT|1 2",
        ),
        (
            "AUTH whole x|MSETNX a 1 b 2|CLUSTER SLOTS|AUTH slots x|CLUSTER KEYSLOT foo",
            "OK|1|ERR|OK|12182",
        ),
    ] {
        assert_eq!(us.call_brief(commands), expected, "{commands}");
    }

    let token = cluster.token("--name t --write --read --prefix a --keyspace slots");
    let mut limited = cluster.redis("us-1");
    until("the token works", async || {
        limited.call(&format!("AUTH t {token}")) == "OK"
    })
    .await;
    assert_eq!(limited.call_brief("MSET a 1 b 2|EXISTS a"), "NOPERM|0");

    // Leaders answer such a pipeline in parts.
    let large = ["a", "b", "c"].map(|key| format!("SETRANGE {key} 700000 {key}"));
    us.call(&large.join("|"));
    let values = us.call("GET a|GET a|GET a|GET b|GET c|GET b|GET b|GETDEL a|GET a|DEL b c");
    assert_eq!(values.replace('\0', ""), "a|a|a|b|c|b|b|a|nil|2");

    let mut subscriber = cluster.redis("us-1");
    subscriber.call("CONFIG SET notify-keyspace-events E$|SUBSCRIBE __keyevent@0__:set");
    let keys = names(200);
    assert_eq!(us.call(&mset(&keys)), "OK");
    let events: BTreeSet<String> = keys.iter().map(|_| subscriber.receive()).collect();
    assert_eq!(events.len(), keys.len());

    let (token, mget) = (
        us.call("STERNA.SESSION"),
        format!("MGET {}", keys.join(" ")),
    );
    let mut eu = cluster.redis("eu-1");
    assert_eq!(
        eu.call(&format!("STERNA.SESSION {token} 30000|{mget}")),
        format!("OK|{}", keys.join(" "))
    );
    cluster.kill(&["eu-1"]);
    cluster.start("eu-1");
    cluster.ready("eu-1", 1).await;
    let mut scanned = cluster.redis("eu-1").scan();
    scanned.sort();
    assert_eq!(scanned, keys);
    cluster.succeed("us-1", "verify");
}

#[tokio::test]
async fn cluster_clients_are_sent_to_the_leaders() {
    let mut cluster = start(&[("us", 3)]).await;
    let (nodes, keys) = (["us-1", "us-2", "us-3"], names(40));
    let mut ordinary = cluster.redis("us-1");
    until("the keys are written", async || {
        ordinary.call(&mset(&keys)) == "OK"
    })
    .await;
    let gets = keys
        .iter()
        .map(|key| format!("GET {key}"))
        .collect::<Vec<_>>()
        .join("|");

    // Each node has the keys that it lists, and sends clients for the others to the node that lists them.
    let are_divided = |cluster: &ProcessCluster, nodes: &[&str]| {
        let ports = Vec::from_iter(nodes.iter().map(|it| cluster.redis_cluster_address(it)));
        let mut clients = Vec::from_iter(ports.iter().map(|it| RedisClient::connect(it)));
        let shares: Vec<Vec<String>> = clients.iter_mut().map(RedisClient::scan).collect();
        let is_right = |(client, own): (&mut RedisClient, &Vec<String>)| {
            let expected = keys.iter().map(|key| {
                let owner = shares.iter().position(|share| share.contains(key))?;
                let moved = format!(
                    "MOVED {} {}",
                    sterna_core::Slot::of(key.as_bytes()).0,
                    ports[owner]
                );
                Some(if own.contains(key) {
                    key.clone()
                } else {
                    moved
                })
            });
            let expected = expected
                .collect::<Option<Vec<_>>>()
                .map(|all| all.join("|"));
            !own.is_empty()
                && Some(client.call_brief(&gets)) == expected
                && client.call("DBSIZE") == own.len().to_string()
        };
        clients.iter_mut().zip(&shares).all(is_right)
    };
    until("the nodes agree", async || are_divided(&cluster, &nodes)).await;
    for node in nodes {
        let mut client = RedisClient::connect(&cluster.redis_cluster_address(node));
        assert_eq!(
            client.call_brief("MGET a b|MULTI|SET a 1|EXEC|READONLY"),
            "CROSSSLOT|OK|QUEUED|OK|OK"
        );
        let replies = client.call_brief("SET a 1|MULTI|INCR a|EXEC");
        let is_moved = replies.matches("MOVED").count() == 2 && replies.ends_with("EXECABORT");
        assert!(is_moved || replies == "OK|OK|QUEUED|2", "{replies}");
        assert!(client.call("INFO cluster").contains("cluster_enabled:1"));
    }
    assert_eq!(ordinary.call("DEL a"), "1");

    let lines = ordinary.call("CLUSTER NODES");
    let short_ids: BTreeSet<_> = lines.lines().map(|line| line.get(..8)).collect();
    assert_eq!(short_ids.len(), 3, "{lines}");
    cluster.kill(&["us-3"]);
    until("two nodes have all slots", async || {
        let lines = ordinary.call("CLUSTER NODES");
        lines
            .lines()
            .any(|line| line.ends_with("master,fail - 0 0 0 disconnected"))
            && ordinary.call("DBSIZE") == "40"
    })
    .await;
    until("they agree", async || are_divided(&cluster, &nodes[..2])).await;
    assert_eq!(
        RedisClient::connect(&cluster.redis_cluster_address("us-2")).call("FLUSHDB"),
        "OK"
    );
    assert_eq!(ordinary.call("DBSIZE"), "0");
}

/// The large value fills a round, so the last two commands are done before the second.
#[tokio::test(flavor = "multi_thread")]
async fn an_invalidation_follows_the_value_that_a_pipeline_has_read() {
    let cluster = start(&[("us", 1)]).await;
    let mut client = cluster.redis("us-1");
    client.call("SETRANGE {a}big 1100000 x|SET {a}small 1|SET b stale");
    client.call_raw("HELLO 3");
    assert_eq!(client.call("CLIENT TRACKING ON"), "OK");
    let pipeline = "GET {a}big|GET {a}small|GET b|SET b new";
    client.send(pipeline).unwrap();
    let mut received = String::new();
    while !received.contains("stale") || !received.contains("invalidate") {
        received += &client.read_until("|").replace('\0', "");
    }
    assert!(
        received.find("stale") < received.find("invalidate"),
        "{received}"
    );
}

#[tokio::test]
async fn commands_on_all_keys_go_through_several_pages() {
    let cluster = start(&[("us", 1)]).await;
    let mut client = cluster.log_in("us-1", "whole");
    for keys in names(21_000).chunks(3_000) {
        client.ok(&mset(keys));
    }

    // The first string is the cursor.
    let all = client.strings("SCAN 0 COUNT 1000000000");
    assert_eq!((&all[0][..], all.len()), (&b"0"[..], 21_001));
    assert_ne!(client.strings("SCAN 0 COUNT 10001")[0], "0");

    let chosen = BTreeSet::from_iter((0..20).map(|_| client.call("RANDOMKEY")));
    assert!(chosen.len() > 10, "{chosen:?}");
    assert_eq!(
        client.call("SELECT 1|RANDOMKEY|SET only 1|RANDOMKEY"),
        "OK|nil|OK|only"
    );

    // Also in a nearly empty database, it is not always the first key.
    client.ok(&mset(&names(10)));
    let chosen = BTreeSet::from_iter((0..60).map(|_| client.call("RANDOMKEY")));
    assert!(chosen.len() > 4, "{chosen:?}");
}
