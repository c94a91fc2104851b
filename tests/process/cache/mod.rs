//! `max_bytes`, `eviction` and `ttl_s` with real processes. `src/evaluator/tests/keys/eviction.rs` tests the rules.

mod whole_keys;

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::ops::Range;
use std::time::Duration;

use crate::harness::process::{ProcessCluster, words};
use crate::harness::topology::{free_port, topology};
use crate::harness::wait::until;

const NODES: [&str; 2] = ["us-1", "eu-1"];
/// What a key of [`Client::fill`] counts, in bytes.
const KEY_BYTES: u64 = 1_000;
const LIMIT: u64 = 1_000 * KEY_BYTES;
const OPTIONS: &str = "max_bytes = 1000000\neviction = \"allkeys-lru\"\n";
const TIMEOUT: Duration = Duration::from_secs(60);

struct Client(BufReader<TcpStream>);

impl Client {
    fn new(address: &str) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self(BufReader::new(stream))
    }

    fn call(&mut self, command: &str) -> String {
        write!(self.0.get_mut(), "{command}\r\n").unwrap();
        self.receive()
    }

    /// The words of the next reply.
    fn receive(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        let (kind, text) = line.trim_end().split_at(1);
        match (kind, text.parse::<usize>()) {
            ("*", Ok(count)) => {
                let items: Vec<String> = (0..count).map(|_| self.receive()).collect();
                items.join(" ")
            }
            ("$", Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                self.0.read_exact(&mut bytes).unwrap();
                String::from_utf8_lossy(&bytes[..length]).into_owned()
            }
            _ => text.to_owned(),
        }
    }

    /// Writes keys in one pipeline.
    fn fill(&mut self, keys: Range<u64>) {
        let value = "v".repeat(928);
        let commands = keys.clone().map(|key| format!("SET k{key:07} {value}\r\n"));
        let commands: String = commands.collect();
        self.0.get_mut().write_all(commands.as_bytes()).unwrap();
        keys.for_each(|_| assert_eq!(self.receive(), "OK"));
    }

    /// How many of these keys exist. That is a use.
    fn found(&mut self, keys: Range<u64>) -> u64 {
        let keys: Vec<String> = keys.map(|key| format!("k{key:07}")).collect();
        let found = self.call(&format!("TOUCH {}", keys.join(" ")));
        found.parse().unwrap()
    }

    fn info(&mut self, name: &str) -> u64 {
        figure(&self.call("INFO memory stats"), &format!("{name}:"))
    }

    /// The body of a page of a node's HTTP endpoint.
    fn get(endpoint: &str, path: &str) -> String {
        let (Self(mut stream), mut response) = (Self::new(endpoint), String::new());
        let request = format!("GET {path} HTTP/1.0\r\nHost: {endpoint}\r\n\r\n");
        stream.get_mut().write_all(request.as_bytes()).unwrap();
        stream.read_to_string(&mut response).unwrap();
        response.split_once("\r\n\r\n").unwrap().1.to_owned()
    }
}

/// The number on the line that begins like this.
fn figure(text: &str, start: &str) -> u64 {
    let found = text.lines().find_map(|line| line.strip_prefix(start));
    let found = found.unwrap_or_else(|| panic!("no {start} in\n{text}"));
    found.trim().parse().unwrap()
}

/// A cluster with one node in each region, and their addresses for Redis clients. `options` follow the keyspace `cache`.
/// With a round trip of 0, links are not emulated.
async fn start<const N: usize>(
    nodes: [&str; N],
    options: &str,
    rtt_ms: u32,
) -> (ProcessCluster, [String; N]) {
    let addresses = nodes.map(|_| format!("127.0.0.1:{}", free_port()));
    let keyspace =
        format!("[[keyspace]]\nname = \"cache\"\nmerge = \"redis\"\npartitions = 2\n{options}");
    let regions = nodes.map(|node| (node.trim_end_matches("-1"), 1));
    let text = topology("cache", &regions, "", &keyspace);
    let text = text.replace("rtt_ms = 4", &format!("rtt_ms = {}", rtt_ms.max(4)));
    let mut lines = addresses.iter().map(|one| format!("redis = \"{one}\"\n"));
    let parts = text.split_inclusive('\n').map(|line| {
        let added = line.starts_with("peer = ").then(|| lines.next().unwrap());
        added.unwrap_or_default() + line
    });
    let mut cluster = ProcessCluster::new(&parts.collect::<String>());
    for node in nodes {
        let mut command = cluster.serve(node, &cluster.file(), &cluster.path("certs"));
        command.args((rtt_ms > 0).then_some("--emulate-links"));
        cluster.spawn(node, command);
    }
    cluster.ready_all(&nodes).await;
    (cluster, addresses)
}

/// The metrics and the console show what `INFO` does.
fn check_monitoring(cluster: &ProcessCluster, client: &mut Client) {
    let endpoint = cluster.endpoint(NODES[1]);
    let metrics = Client::get(&endpoint, "/metrics");
    let keyspaces = Client::get(&endpoint, "/v1/cluster/keyspaces");
    let keyspaces: serde_json::Value = serde_json::from_str(&keyspaces).unwrap();
    let mut keyspaces = keyspaces["keyspaces"].as_array().unwrap().iter();
    let keyspace = keyspaces.find(|it| it["name"] == "cache").unwrap();
    let mut regions = keyspace["regions"].as_array().unwrap().iter();
    let shown = &regions.find(|it| it["name"] == "eu").unwrap()["cache"];
    for (field, metric, in_console) in [
        ("maxmemory", "max_bytes", &keyspace["max_bytes"]),
        ("used_memory", "bytes", &shown["live_bytes"]),
        ("evicted_keys", "evicted_keys_total", &shown["evicted_keys"]),
        ("keyspace_hits", "hits_total", &shown["hits"]),
    ] {
        let value = client.info(field);
        let metric = format!("sterna_cache_{metric}{{keyspace=\"cache\"}}");
        assert!(value > 0, "{field}");
        assert_eq!(figure(&metrics, &metric), value, "{field}");
        assert_eq!(in_console.as_u64(), Some(value), "{field}");
    }
}

#[tokio::test]
async fn a_cache_keeps_its_limit_and_what_any_region_uses_and_takes_new_options() {
    let (mut cluster, addresses) = start(NODES, OPTIONS, 0).await;
    let [mut us, mut eu] = addresses.each_ref().map(|address| Client::new(address));
    assert_eq!(us.call("CONFIG GET maxmemory"), "maxmemory 1000000");
    assert_eq!(us.call("CONFIG SET maxmemory-policy allkeys-lru"), "OK");
    // No node has a port for cluster clients.
    assert_eq!(us.call("CLUSTER KEYSLOT foo"), "12182");
    assert!(us.call("CONFIG SET maxmemory 0").contains("`max_bytes`"));

    // One region writes five times the limit, and the other reads the first keys.
    us.fill(0..50);
    until("the keys arrive", async || eu.found(0..50) == 50).await;
    for first in (50..5_000).step_by(25) {
        us.fill(first..first + 25);
        assert_eq!(eu.found(0..50), 50, "after {first} keys");
        assert!(us.info("used_memory") <= LIMIT * 110 / 100);
    }
    // A few look like the busy ones to the leader.
    assert!(us.found(50..1_000) < 10);
    let mut size = 0;
    until("the evictions end", async || {
        cluster.succeed(NODES[0], &["verify"]);
        size = us.info("used_memory");
        size <= LIMIT && eu.info("used_memory") == size
    })
    .await;
    assert!(size >= LIMIT * 90 / 100, "{size}");
    assert_eq!(us.call("DBSIZE"), (size / KEY_BYTES).to_string());
    check_monitoring(&cluster, &mut eu);

    cluster.kill(&NODES[..1]);
    cluster.start(NODES[0]);
    cluster.ready_all(&NODES).await;
    us = Client::new(&addresses[0]);
    until("the size is back", async || us.info("used_memory") == size).await;

    let text = fs::read_to_string(cluster.file()).unwrap();
    let changed = text.replace(OPTIONS, "max_bytes = 500000\nttl_s = 1000\n");
    fs::write(cluster.file(), changed).unwrap();
    cluster.succeed(NODES[0], &["topology", "apply", "topology.toml"]);
    until("writes are refused", async || {
        us.call("SET new value").starts_with("OOM")
    })
    .await;
    let refusal = words(&cluster.run(NODES[0], &["put", "--keyspace", "cache", "new", "value"]));
    assert!(refusal.contains("its share of `max_bytes`"), "{refusal}");
    assert_eq!(us.found(0..50), 50);
    assert_eq!(us.call("FLUSHALL"), "OK");
    assert_eq!(us.call("SET new value"), "OK");
    let ttl: u64 = us.call("TTL new").parse().unwrap();
    assert!((900..=1_000).contains(&ttl), "{ttl}");
    cluster.succeed(NODES[0], &["verify"]);
}

#[tokio::test]
async fn large_writes_neither_empty_a_full_cache_nor_hang() {
    let (_cluster, addresses) = start(NODES, OPTIONS, 0).await;
    let mut us = Client::new(&addresses[0]);
    (0..1_000)
        .step_by(50)
        .for_each(|first| us.fill(first..first + 50));

    // A key that can never fit goes alone.
    us.call(&format!("SETRANGE large {LIMIT} x"));
    until("it is evicted", async || us.call("EXISTS large") == "0").await;
    // `INFO` shows the size of a moment ago.
    let left = us.found(0..1_000);
    assert!(left >= 800, "{left}");
    // These scripts lack room when they have changed something already.
    let script = "redis.call('DEL', KEYS[1]) return redis.call('SETRANGE', KEYS[1], 30000, 'x')";
    for key in 0..10 {
        assert_eq!(us.call(&format!("EVAL \"{script}\" 1 {{a}}{key}")), "30001");
    }
}
