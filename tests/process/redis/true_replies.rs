//! The rules for replies in `docs/reliability.md`, while single links lose all packets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::block_in_place;

use crate::harness::lossy_links::LossyLinks;
use crate::harness::{ProcessCluster, RedisClient, seeded_rng, topology, until, with_ports};

const KEYSPACES: &str = "[[keyspace]]\nname = \"ordinary\"\nmerge = \"redis\"\n\
    [[keyspace]]\nname = \"strong\"\nmerge = \"redis\"\nstrong = true\nregions = [\"us\"]\nconfined = false\n";

/// Starts nodes behind relays. Also returns the ports at which they listen.
async fn start(regions: &[(&str, usize)]) -> (ProcessCluster, LossyLinks, BTreeMap<String, u16>) {
    let text = topology("replies", regions) + KEYSPACES;
    let text = with_ports(&text, &["peer_listen", "redis", "redis_cluster"]);
    let mut cluster = ProcessCluster::new(&text);
    let (mut links, mut ports) = (LossyLinks::default(), BTreeMap::new());
    let port = |address: &str| address.rsplit_once(':').unwrap().1.parse::<u16>().unwrap();
    for node in cluster.topology.nodes() {
        let listening = port(node.peer_listen());
        links.relay(port(&node.peer), listening).await;
        ports.insert(node.name.clone(), listening);
    }
    cluster.rejoin(&cluster.nodes()).await;
    (cluster, links, ports)
}

/// `Some(true)` if a command was done, `Some(false)` if it never will be.
fn is_done(reply: &str) -> Option<bool> {
    let has_failed = ["ERR", "LOADING", "TRYAGAIN"]
        .iter()
        .any(|word| reply.contains(word));
    (!reply.contains("UNKNOWN")).then_some(!has_failed)
}

/// A client that alone uses its database, and never repeats a command. So it knows what it may find there.
struct Model<'a> {
    client: RedisClient,
    /// The possible values of the keys `a` and `b`, which only transactions change.
    values: BTreeSet<Option<u64>>,
    /// Items that are perhaps in its queue; true if their push was acknowledged.
    items: BTreeMap<u64, bool>,
    unknown_pops: usize,
    /// The unknown outcomes of all clients.
    unknown: &'a AtomicUsize,
    database: usize,
}

impl Model<'_> {
    fn call(&mut self, commands: &str) -> (String, Option<bool>) {
        let replies = self.client.call_brief(commands);
        let done = is_done(&replies);
        self.unknown
            .fetch_add(usize::from(done.is_none()), Ordering::Relaxed);
        (replies.rsplit('|').next().unwrap().to_owned(), done)
    }

    fn change(&mut self, commands: &str, change: impl Fn(Option<u64>) -> Option<u64>) {
        let mut changed = self.values.iter().copied().map(change).collect();
        match self.call(commands).1 {
            Some(true) => self.values = changed,
            Some(false) => {}
            None => self.values.append(&mut changed),
        }
    }

    fn read(&mut self) {
        if let (reply, Some(true)) = self.call("MGET a b") {
            let found: Vec<u64> = reply.split(' ').filter_map(|it| it.parse().ok()).collect();
            assert!(
                found.is_empty() || found == [found[0]; 2],
                "half a transaction: {reply}"
            );
            let found = found.first().copied();
            assert!(
                self.values.contains(&found),
                "late or twice: {found:?}, not {:?}",
                self.values
            );
            self.values = [found].into();
        }
    }

    /// Queues are in database 0, which nobody flushes.
    fn on_queue(&mut self, command: &str) -> (String, Option<bool>) {
        assert_eq!(self.client.call("SELECT 0"), "OK");
        let result = self.call(&command.replace('#', &self.database.to_string()));
        assert_eq!(self.client.call(&format!("SELECT {}", self.database)), "OK");
        result
    }

    fn take(&mut self, reply: &str) {
        for item in reply.split(' ').filter_map(|it| it.parse::<u64>().ok()) {
            assert!(
                self.items.remove(&item).is_some(),
                "{item} came twice, or its push had failed"
            );
        }
    }

    fn step(&mut self, unique: u64, rng: &mut fastrand::Rng) {
        match rng.u8(0..8) {
            0 => self.change("FLUSHDB", |_| None),
            1 => self.change(&format!("MSET a {unique}000 b {unique}000"), |_| {
                Some(unique * 1000)
            }),
            2 => self.change("MULTI|INCR a|INCR b|EXEC", |it| Some(it.unwrap_or(0) + 1)),
            3..6 => {
                let (_, done) = self.on_queue(&format!("RPUSH jobs:# {unique}"));
                if done != Some(false) {
                    self.items.insert(unique, done.is_some());
                }
            }
            _ if self.items.len() <= self.unknown_pops => {}
            _ => {
                let command =
                    ["BLPOP jobs:# 3", "BLMOVE jobs:# taken:# LEFT RIGHT 3"][rng.usize(..2)];
                match self.on_queue(command) {
                    (reply, Some(true)) => self.take(&reply),
                    (_, done) => self.unknown_pops += usize::from(done.is_none()),
                }
            }
        }
        // Not always, so that a write may also follow an unknown one.
        if rng.bool() {
            self.read();
        }
    }

    /// Works until `is_over`, and checks what is left.
    fn run(mut self, is_over: &AtomicBool, mut rng: fastrand::Rng) {
        assert_eq!(self.client.call(&format!("SELECT {}", self.database)), "OK");
        for unique in (1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            self.step(unique, &mut rng);
        }
        let mut reads = std::iter::repeat_with(|| self.on_queue("LRANGE jobs:# 0 -1")).take(10);
        let (left, _) = reads
            .find(|(_, done)| *done == Some(true))
            .expect("a healthy cluster");
        self.take(&left);
        self.read();
        self.items.retain(|_, is_pushed| *is_pushed);
        assert!(
            self.items.len() <= self.unknown_pops,
            "lost: {:?}",
            self.items
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replies_are_true_while_single_links_lose_all_packets() {
    let mut rng = seeded_rng();
    let (cluster, links, ports) = start(&[("us", 3), ("eu", 1)]).await;
    let is_over = AtomicBool::new(false);
    let nodes = Vec::from_iter(ports.keys());
    let mut all: Vec<(u16, u16)> = Vec::new();
    for (index, one) in nodes.iter().enumerate() {
        all.extend(
            nodes[..index]
                .iter()
                .map(|other| (ports[*one], ports[*other])),
        );
    }
    rng.shuffle(&mut all);

    let unknown = AtomicUsize::new(0);
    block_in_place(|| {
        std::thread::scope(|scope| {
            for (index, node) in nodes.iter().cycle().take(3 * nodes.len()).enumerate() {
                for keyspace in ["ordinary", "strong"] {
                    let model = Model {
                        client: cluster.log_in(node, keyspace),
                        values: [None].into(),
                        items: BTreeMap::new(),
                        unknown_pops: 0,
                        unknown: &unknown,
                        database: index + 1,
                    };
                    let (rng, is_over) = (rng.fork(), &is_over);
                    scope.spawn(move || model.run(is_over, rng));
                }
            }
            Handle::current().block_on(async {
                // The faults are times, and so is the rest in which late messages arrive.
                let cut = async |link, millis| {
                    links.cut([link]);
                    tokio::time::sleep(Duration::from_millis(millis)).await;
                    links.cut([]);
                    tokio::time::sleep(Duration::from_millis(1_500)).await;
                };
                for link in &all {
                    cut(*link, rng.u64(500..=4_000)).await;
                }

                // Commands outwait a short cut, and the links of the leaders may have drawn only such.
                let are_all_known = || unknown.load(Ordering::Relaxed) == 0;
                for link in all.iter().take_while(|_| are_all_known()) {
                    cut(*link, 6_000).await;
                }
            });
            is_over.store(true, Ordering::Relaxed);
        });
    });

    let unknown = unknown.into_inner();
    println!("{unknown} unknown outcomes");
    assert!(unknown > 0, "no command was under way on a link");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_tells_cluster_clients_to_ask_another() {
    let (cluster, links, ports) = start(&[("us", 3)]).await;
    let mut lonely = RedisClient::connect(&cluster.redis_cluster_address("us-1"));
    links.cut(["us-2", "us-3"].map(|other| (ports["us-1"], ports[other])));
    until("it knows", async || {
        lonely.call("CLUSTER INFO").contains("cluster_state:fail")
    })
    .await;
    for command in ["GET k", "SET k v", "CLUSTER SLOTS", "CLUSTER SHARDS"] {
        assert!(lonely.call(command).contains("CLUSTERDOWN"), "{command}");
    }
    assert!(!lonely.call("CLUSTER NODES").contains("16383"));
    links.cut([]);
    until("it is back", async || {
        lonely.call("CLUSTER INFO").contains("cluster_state:ok")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_strong_keyspace_without_its_disks_waits_for_an_operator_and_each_node_warns() {
    let (mut cluster, _links, _) = start(&[("us", 1), ("eu", 1)]).await;
    let count = |cluster: &ProcessCluster| {
        block_in_place(|| cluster.log_in("us-1", "strong").call("INCR fence"))
    };
    until("it counts", async || count(&cluster) == "1").await;
    let warns = async |cluster: &ProcessCluster| {
        let status = cluster.client("eu-1").status().await.unwrap();
        status
            .warnings
            .iter()
            .any(|it| it.contains("strong keyspaces") && it.contains("us-1"))
    };
    until("nothing is missing", async || !warns(&cluster).await).await;
    until("the other node has noted it", async || {
        cluster.path("data-eu-1/lost").exists()
    })
    .await;
    cluster.kill(&["us-1", "eu-1"]);
    cluster.wipe("us-1");
    cluster.start("eu-1");
    cluster.start("us-1");
    cluster.wait_for_log("us-1", "lost all its disks").await;
    assert!(count(&cluster).contains("LOADING") && warns(&cluster).await);
    cluster.kill(&["us-1"]);
    let mut command = cluster.serve("us-1");
    command.arg("--start-empty");
    cluster.spawn("us-1", command);
    cluster.ready("us-1", 1).await;
    until("it begins again", async || count(&cluster) == "1").await;
}
