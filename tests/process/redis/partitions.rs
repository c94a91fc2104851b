//! Redis keyspaces with several partitions, on real processes: through the ordinary ports, and through those for cluster clients.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use crate::harness::process::ProcessCluster;
use crate::harness::topology::{free_port, topology};
use crate::harness::wait::until;
use bytes::Bytes;
use sterna_core::evaluation::Reply;

const KEYSPACES: &str = "[[keyspace]]\nname = \"slots\"\nmerge = \"redis\"\npartitions = 8\n\
    [[keyspace]]\nname = \"split\"\nmerge = \"redis\"\npartitions = 2\nsplit_transactions = true\n\
    [[keyspace]]\nname = \"whole\"\nmerge = \"redis\"\n";

async fn start(regions: &[(&str, usize)]) -> ProcessCluster {
    let text = topology("partitions", regions, "", KEYSPACES);
    let lines = text.split_inclusive('\n').map(|line| {
        let port = |name| format!("{name} = \"127.0.0.1:{}\"\n", free_port());
        let added = line
            .starts_with("peer = ")
            .then(|| port("redis") + &port("redis_cluster"));
        added.unwrap_or_default() + line
    });
    let mut cluster = ProcessCluster::new(&lines.collect::<String>());
    let nodes: Vec<String> = cluster.topology.nodes().map(|it| it.name.clone()).collect();
    cluster
        .start_all(&nodes.iter().map(String::as_str).collect::<Vec<_>>())
        .await;
    cluster
}

pub(super) struct Client(TcpStream, Bytes);

impl Client {
    pub(super) fn new(address: &str) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_mins(1)))
            .unwrap();
        Self(stream, Bytes::new())
    }

    pub(super) fn ordinary(cluster: &ProcessCluster, node: &str) -> Self {
        Self::new(
            cluster
                .topology
                .node_named(node)
                .unwrap()
                .redis
                .as_ref()
                .unwrap(),
        )
    }

    pub(super) fn of_cluster(cluster: &ProcessCluster, node: &str) -> Self {
        Self::new(
            cluster
                .topology
                .node_named(node)
                .unwrap()
                .redis_cluster
                .as_ref()
                .unwrap(),
        )
    }

    /// Sends commands at once, between which stands `|`. So it does between their replies.
    pub(super) fn call(&mut self, commands: &str) -> String {
        self.0
            .write_all((commands.replace('|', "\r\n") + "\r\n").as_bytes())
            .unwrap();
        let replies: Vec<String> = commands.split('|').map(|_| self.receive()).collect();
        replies.join("|")
    }

    pub(super) fn receive(&mut self) -> String {
        loop {
            let mut rest = self.1.clone();
            if let Some(reply) = sterna_wire::resp::decode(&mut rest) {
                self.1 = rest;
                return words(&reply);
            }
            let mut buffer = vec![0; 1 << 20];
            let count = self.0.read(&mut buffer).unwrap();
            assert_ne!(count, 0, "closed");
            self.1 = [&self.1, &buffer[..count]].concat().into();
        }
    }

    /// All keys, by `SCAN`.
    pub(super) fn scan(&mut self) -> Vec<String> {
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

/// Of an error, only the first word, unless it is `MOVED`.
#[expect(clippy::wildcard_enum_match_arm, reason = "RESP2 has no others")]
fn words(reply: &Reply) -> String {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    match reply {
        Reply::Error(error) if !reply.is_error("MOVED") => {
            text(error).split(' ').next().unwrap().to_owned()
        }
        Reply::Status(bytes) | Reply::Bulk(bytes) | Reply::Error(bytes) => text(bytes),
        Reply::Integer(number) => number.to_string(),
        Reply::Array(items) => items.iter().map(words).collect::<Vec<_>>().join(" "),
        _ => "nil".to_owned(),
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
    let mut us = Client::ordinary(&cluster, "us-1");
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
            "ERR|5",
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
        assert_eq!(us.call(commands), expected, "{commands}");
    }

    let token = [
        "token",
        "create",
        "--name",
        "t",
        "--write",
        "--read",
        "--prefix",
        "a",
        "--keyspace",
        "slots",
    ];
    let token = String::from_utf8(cluster.run("us-1", &token).stdout).unwrap();
    let mut limited = Client::ordinary(&cluster, "us-1");
    until("the token works", async || {
        limited.call(&format!("AUTH t {}", token.trim())) == "OK"
    })
    .await;
    assert_eq!(limited.call("MSET a 1 b 2|EXISTS a"), "NOPERM|0");

    // Leaders answer such a pipeline in parts.
    let large = ["a", "b", "c"].map(|key| format!("SETRANGE {key} 700000 {key}"));
    us.call(&large.join("|"));
    let values = us.call("GET a|GET a|GET a|GET b|GET c|GET b|GET b|GETDEL a|GET a|DEL b c");
    assert_eq!(values.replace('\0', ""), "a|a|a|b|c|b|b|a|nil|2");

    let mut subscriber = Client::ordinary(&cluster, "us-1");
    subscriber.call("CONFIG SET notify-keyspace-events E$|SUBSCRIBE __keyevent@0__:set");
    let keys = names(200);
    assert_eq!(us.call(&mset(&keys)), "OK");
    let events: BTreeSet<String> = keys.iter().map(|_| subscriber.receive()).collect();
    assert_eq!(events.len(), keys.len());

    let (token, mget) = (
        us.call("STERNA.SESSION"),
        format!("MGET {}", keys.join(" ")),
    );
    let mut eu = Client::ordinary(&cluster, "eu-1");
    assert_eq!(
        eu.call(&format!("STERNA.SESSION {token} 30000|{mget}")),
        format!("OK|{}", keys.join(" "))
    );
    cluster.kill(&["eu-1"]);
    cluster.start("eu-1");
    cluster.ready("eu-1", 1).await;
    let mut scanned = Client::ordinary(&cluster, "eu-1").scan();
    scanned.sort();
    assert_eq!(scanned, keys);
    cluster.succeed("us-1", &["verify"]);
}

#[tokio::test]
async fn cluster_clients_are_sent_to_the_leaders() {
    let mut cluster = start(&[("us", 3)]).await;
    let (nodes, keys) = (["us-1", "us-2", "us-3"], names(40));
    let mut ordinary = Client::ordinary(&cluster, "us-1");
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
        let mut clients: Vec<Client> = nodes
            .iter()
            .map(|it| Client::of_cluster(cluster, it))
            .collect();
        let shares: Vec<Vec<String>> = clients.iter_mut().map(Client::scan).collect();
        let ports: Vec<String> = clients
            .iter()
            .map(|it| it.0.peer_addr().unwrap().to_string())
            .collect();
        let is_right = |(client, own): (&mut Client, &Vec<String>)| {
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
                && Some(client.call(&gets)) == expected
                && client.call("DBSIZE") == own.len().to_string()
        };
        clients.iter_mut().zip(&shares).all(is_right)
    };
    until("the nodes agree", async || are_divided(&cluster, &nodes)).await;
    for node in nodes {
        let mut client = Client::of_cluster(&cluster, node);
        assert_eq!(
            client.call("MGET a b|MULTI|SET a 1|EXEC|READONLY"),
            "CROSSSLOT|OK|QUEUED|OK|OK"
        );
        let replies = client.call("SET a 1|MULTI|INCR a|EXEC");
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
    assert_eq!(Client::of_cluster(&cluster, "us-2").call("FLUSHDB"), "OK");
    assert_eq!(ordinary.call("DBSIZE"), "0");
}

/// The large value fills a round, so the last two commands are done before the second.
#[tokio::test(flavor = "multi_thread")]
async fn an_invalidation_follows_the_value_that_a_pipeline_has_read() {
    let cluster = start(&[("us", 1)]).await;
    let mut client = Client::ordinary(&cluster, "us-1");
    client.call("SETRANGE {a}big 1100000 x|SET {a}small 1|SET b stale");
    client.call("HELLO 3");
    assert_eq!(client.call("CLIENT TRACKING ON"), "OK");
    let pipeline = b"GET {a}big\r\nGET {a}small\r\nGET b\r\nSET b new\r\n";
    client.0.write_all(pipeline).unwrap();
    let (mut received, mut buffer) = (String::new(), vec![0; 1 << 20]);
    while !received.contains("stale") || !received.contains("invalidate") {
        let count = client.0.read(&mut buffer).unwrap();
        assert_ne!(count, 0, "closed");
        received += &String::from_utf8_lossy(&buffer[..count]).replace('\0', "");
    }
    assert!(
        received.find("stale") < received.find("invalidate"),
        "{received}"
    );
}
