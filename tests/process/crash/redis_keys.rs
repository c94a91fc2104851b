//! Redis clients of three regions send random commands for a few keys while links are cut and nodes are killed. In the
//! end all regions must answer alike, also after a restart of all nodes.
//!
//! `STERNA_CHAOS_ROUNDS` sets the number of faults. The seed decides commands and faults, but not their timing.

use std::collections::BTreeSet;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use fastrand::Rng;
use sterna_redis_comparison::Contents;

use crate::harness::{
    MANY_NODES, ProcessCluster, REDIS_KEYSPACE, RedisClient, seeded_rng, setting, topology, until,
    with_ports,
};

const REGIONS: [&str; 3] = ["eu", "us", "ap"];
const NODES: [&str; 9] = [
    "eu-1", "eu-2", "eu-3", "us-1", "us-2", "us-3", "ap-1", "ap-2", "ap-3",
];
const ROUNDS: usize = 2;
/// The time between two requests of a client.
const PACE: Duration = Duration::from_millis(10);
/// Members that each running region adds between two steps of the test. A random request goes before each.
const MEMBERS: usize = 40;
/// No short time to live is longer, in milliseconds.
const SHORT_MAX: u64 = 1_500;

/// `KEY` is any key. The others are mostly those that have the command's type, so that it is not always refused.
const COMMANDS: [&str; 40] = [
    "SET KEY NUMBER",
    "SET string WORD PX SHORT",
    "SET string NUMBER EX LONG",
    "SET string NUMBER KEEPTTL",
    "SET KEY WORD NX PX SHORT",
    "APPEND string NUMBER",
    "INCR string",
    "INCRBY string NUMBER",
    "GETDEL string",
    "HSET hash WORD NUMBER",
    "HSET hash WORD NUMBER WORD NUMBER",
    "HINCRBY hash WORD NUMBER",
    "HDEL hash WORD",
    "SADD set WORD",
    "SADD set WORD WORD",
    "SREM set WORD",
    "SMOVE set set WORD",
    "SUNIONSTORE KEY set set",
    "ZADD zset NUMBER WORD",
    "ZADD zset XX NUMBER WORD",
    "ZINCRBY zset NUMBER WORD",
    "ZREM zset WORD",
    "ZUNIONSTORE KEY 1 zset",
    "RPUSH list WORD WORD",
    "LPUSH list WORD",
    "LPOP list",
    "LSET list 0 WORD",
    "LTRIM list 0 NUMBER",
    "LMOVE list list LEFT RIGHT",
    "XADD stream * WORD NUMBER",
    "XTRIM stream MAXLEN NUMBER",
    "PEXPIRE KEY SHORT",
    "PEXPIRE KEY SHORT NX",
    "EXPIRE KEY LONG",
    "EXPIRE KEY LONG GT",
    "PERSIST KEY",
    "DEL KEY",
    "RENAME KEY KEY",
    "RENAMENX KEY KEY",
    "COPY KEY KEY REPLACE",
];
const TYPES: [&str; 6] = ["string", "hash", "set", "zset", "list", "stream"];

fn command(rng: &mut Rng) -> String {
    let words = rng.choice(COMMANDS).unwrap().split(' ');
    let words = words.map(|word| match word {
        "WORD" => rng.char('a'..='d').to_string(),
        "NUMBER" => rng.u8(0..10).to_string(),
        "SHORT" => rng.u64(1..=SHORT_MAX).to_string(),
        "LONG" => rng.u64(1_000_000..2_000_000).to_string(),
        _ if word == "KEY" || TYPES.contains(&word) && rng.u8(0..4) == 0 => {
            rng.choice(TYPES).unwrap().to_owned()
        }
        _ => word.to_owned(),
    });
    words.collect::<Vec<_>>().join(" ")
}

/// A command or a transaction, in one of two databases.
pub(super) fn request(rng: &mut Rng) -> String {
    let select = format!("SELECT {}|", u8::from(rng.u8(0..4) == 0));
    if rng.u8(0..5) > 0 {
        return select + &command(rng);
    }
    let commands: String = (0..rng.u8(2..5)).map(|_| command(rng) + "|").collect();
    format!("{select}MULTI|{commands}EXEC")
}

/// One client for each node.
struct Clients {
    is_stopping: Arc<AtomicBool>,
    /// The acknowledged members of the set that nobody deletes. Each begins with the name of its node.
    members: Arc<Mutex<Vec<String>>>,
    threads: Vec<JoinHandle<()>>,
}

impl Clients {
    fn start(cluster: &ProcessCluster, rng: &mut Rng) -> Self {
        let is_stopping = Arc::<AtomicBool>::default();
        let members = Arc::<Mutex<Vec<String>>>::default();
        let threads = NODES.map(|node| {
            let (address, mut rng) = (cluster.redis_address(node), rng.fork());
            let (is_stopping, members) = (Arc::clone(&is_stopping), Arc::clone(&members));
            thread::spawn(move || {
                for number in (0_u64..).take_while(|_| !is_stopping.load(Ordering::Relaxed)) {
                    // Its node may be dead, and its keys may have any type.
                    drop(RedisClient::try_call(&address, &request(&mut rng)));
                    let member = format!("{node}:{number}");
                    let reply = RedisClient::try_call(&address, &format!("SADD members {member}"));
                    if reply.is_ok() {
                        members.lock().unwrap().push(member);
                    }
                    thread::park_timeout(PACE);
                }
            })
        });
        Self {
            is_stopping,
            members,
            threads: threads.into(),
        }
    }

    async fn wait_for_writes(&self, regions: &[&str]) {
        let before = self.members.lock().unwrap().len();
        until(&format!("writes succeed in {regions:?}"), async || {
            let members = self.members.lock().unwrap();
            regions.iter().all(|region| {
                let new = members[before..].iter();
                new.filter(|member| member.starts_with(region)).count() >= MEMBERS
            })
        })
        .await;
    }

    fn stop(mut self) -> Vec<String> {
        self.is_stopping.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
        self.members.lock().unwrap().clone()
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }
}

/// Cuts one link or both of a region, and meanwhile kills one node or all of a region.
async fn inject(round: usize, cluster: &mut ProcessCluster, clients: &Clients, rng: &mut Rng) {
    let mut regions = REGIONS;
    rng.shuffle(&mut regions);
    let cut = regions[..rng.usize(1..=2)].to_vec();
    rng.shuffle(&mut regions);
    let mut killed = NODES.to_vec();
    killed.retain(|node| node.starts_with(regions[0]));
    let running = if round.is_multiple_of(2) {
        killed = vec![killed[rng.usize(0..killed.len())]];
        &regions[..]
    } else {
        &regions[1..]
    };
    println!("round {round}: cut {cut:?}, kill {killed:?}");
    cluster.link(&format!("cut {}", cut.join(" ")));
    clients.wait_for_writes(&REGIONS).await;
    cluster.kill(&killed);
    clients.wait_for_writes(running).await;
    cluster.link("heal");
    cluster.rejoin(&killed).await;
    clients.wait_for_writes(&REGIONS).await;
}

/// Waits until the regions have equal data, and all short times to live have ended in each.
pub(super) async fn settle(cluster: &ProcessCluster) {
    let set = format!("SET last v PX {SHORT_MAX}");
    let nodes = cluster.nodes();
    for node in nodes.iter().filter(|node| node.ends_with("-1")) {
        until("a key is set", async || {
            cluster.try_redis(node, &set).is_ok()
        })
        .await;
    }
    cluster.succeed(&nodes[0], "verify --wait 60s");
    for node in &nodes {
        until("the last short time to live ends", async || {
            cluster
                .try_redis(node, "EXISTS last")
                .is_ok_and(|reply| reply == "0")
        })
        .await;
    }
}

/// The first complete answer of a node.
pub(super) async fn contents(cluster: &ProcessCluster, node: &str) -> Contents {
    let mut found = None;
    until(&format!("{node} answers"), async || {
        let read = Contents::read(&cluster.redis_address(node));
        found = read.inspect_err(|error| println!("{node}: {error}")).ok();
        found.is_some()
    })
    .await;
    found.unwrap()
}

pub(super) async fn check(cluster: &ProcessCluster, expected: &Contents, when: &str) {
    for node in &cluster.nodes() {
        if let Some((found, expected)) = contents(cluster, node).await.difference(expected, 0) {
            panic!("{when}, {node} has\n{found}\ninstead of\n{expected}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_regions_answer_alike_after_faults_and_after_a_restart() {
    let _turn = MANY_NODES.lock().await;
    let mut rng = seeded_rng();
    let text = topology("keys", &REGIONS.map(|name| (name, 3))) + REDIS_KEYSPACE;
    let text = with_ports(&text, &["redis"]);
    let mut cluster = ProcessCluster::launch_with(&text, "--emulate-links").await;
    cluster.succeed(NODES[0], "upgrade finish");
    let clients = Clients::start(&cluster, &mut rng);
    clients.wait_for_writes(&REGIONS).await;
    for round in 0..setting("STERNA_CHAOS_ROUNDS").unwrap_or(ROUNDS) {
        inject(round, &mut cluster, &clients, &mut rng).await;
    }
    // What is written during the last cut is merged, and never overwritten.
    cluster.link(&format!("cut {}", REGIONS.join(" ")));
    clients.wait_for_writes(&REGIONS).await;
    let acknowledged = clients.stop();
    println!("{} members were acknowledged", acknowledged.len());
    cluster.link("heal");
    cluster.ready_all(&NODES).await;
    settle(&cluster).await;

    let expected = contents(&cluster, NODES[0]).await;
    let members = cluster.redis(NODES[0]).call("SMEMBERS members");
    let members = BTreeSet::from_iter(members.split(' ').map(str::to_owned));
    let lost = acknowledged.iter().filter(|one| !members.contains(*one));
    let lost: Vec<_> = lost.collect();
    assert!(lost.is_empty(), "lost: {lost:?}");
    check(&cluster, &expected, "before the restart").await;
    cluster.kill(&NODES);
    cluster.rejoin(&NODES).await;
    check(&cluster, &expected, "after the restart").await;
}
