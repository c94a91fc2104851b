//! A new leader knows what the old one knew: the replies to pops, and whether watched keys have changed.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread::{self, JoinHandle};

use crate::harness::{ProcessCluster, RedisClient, topology, until, with_ports};

const KEYSPACES: &str = "[[keyspace]]\nname = \"ordinary\"\nmerge = \"redis\"\n\
    [[keyspace]]\nname = \"strong\"\nmerge = \"redis\"\nstrong = true\nregions = [\"us\"]\n";

/// The ways in which workers take a job. `#` stands for the number of a job that nobody has asked for yet.
const POPS: [&str; 8] = [
    "BRPOP list 1",
    "BRPOP list 1",
    "LPOP list",
    "SPOP set",
    "BZPOPMIN sorted 1",
    "GETDEL job:#",
    "MULTI|LRANGE list 0 0|LTRIM list 1 -1|EXEC",
    "EVAL \"return redis.call('RPOP', KEYS[1])\" 1 list",
];
const WORKERS: usize = 2 * POPS.len();
/// Each of the four containers has the jobs from 0 up to this number.
const JOBS: usize = 3_000;

async fn start() -> ProcessCluster {
    let text = topology("failover", &[("us", 3)]) + KEYSPACES;
    ProcessCluster::launch(&with_ports(&text, &["redis"])).await
}

/// The leader of a keyspace, and another node.
async fn leader_and_survivor(cluster: &ProcessCluster, keyspace: &str) -> (String, String) {
    let mut leader = None;
    until("there is a leader", async || {
        let leaders = cluster.get("us-1", &format!("leaders/{keyspace}"));
        let leads = |node: &String| leaders["leaders"][0] == cluster.endpoint(node);
        leader = cluster.nodes().into_iter().find(leads);
        leader.is_some()
    })
    .await;

    let leader = leader.unwrap();
    let survivor = cluster.nodes().into_iter().find(|node| *node != leader);
    (leader, survivor.unwrap())
}

/// The jobs in some replies. Each is the first letter of its container, `-`, and its number.
fn jobs_in(replies: &str) -> impl Iterator<Item = String> {
    let is_job = |word: &&str| word.as_bytes().get(1) == Some(&b'-');
    replies.split([' ', '|']).filter(is_job).map(str::to_owned)
}

/// Fills the containers, and returns all jobs.
fn add_jobs(client: &mut RedisClient) -> Vec<String> {
    let mut all = Vec::new();
    for chunk in Vec::from_iter(0..JOBS).chunks(500) {
        for (command, each) in [
            ("RPUSH list", " l-#"),
            ("SADD set", " s-#"),
            ("ZADD sorted", " # z-#"),
            ("MSET", " job:# v-#"),
        ] {
            let arguments = chunk.iter().map(|it| each.replace('#', &it.to_string()));
            let arguments = String::from_iter(arguments);
            client.ok(&format!("{command}{arguments}"));
            all.extend(jobs_in(&arguments));
        }
    }
    all
}

fn remaining_jobs(client: &mut RedisClient) -> Vec<String> {
    let keys = String::from_iter((0..JOBS).map(|it| format!(" job:{it}")));
    let replies = client.call(&format!(
        "LRANGE list 0 -1|SMEMBERS set|ZRANGE sorted 0 -1|MGET{keys}"
    ));
    jobs_in(&replies).collect()
}

/// What the workers of a keyspace share.
#[derive(Default)]
struct Progress {
    next_key: AtomicUsize,
    /// How many replies each worker has got.
    replies: [AtomicUsize; WORKERS],
    must_stop: AtomicBool,
}

impl Progress {
    /// Starts a worker, which returns all its replies.
    fn spawn(self: &Arc<Self>, number: usize, mut client: RedisClient) -> JoinHandle<String> {
        let progress = Arc::clone(self);
        thread::spawn(move || {
            let mut replies = String::new();
            while !progress.must_stop.load(SeqCst) {
                let mut pop = POPS[number % POPS.len()].to_owned();
                if pop.contains('#') {
                    pop = pop.replace('#', &progress.next_key.fetch_add(1, SeqCst).to_string());
                }

                replies += &client.call(&pop);
                replies.push('|');
                progress.replies[number].fetch_add(1, SeqCst);
            }
            replies
        })
    }

    /// Waits until each worker has got a few further replies.
    async fn advance(&self) {
        let before = self.replies.each_ref().map(|it| it.load(SeqCst));
        until("all workers go on", async || {
            let mut counts = self.replies.iter().zip(before);
            counts.all(|(now, before)| now.load(SeqCst) >= before + 3)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_at_a_surviving_node_lose_no_job_when_leaders_are_killed() {
    let mut cluster = start().await;

    for keyspace in ["ordinary", "strong"] {
        let mut expected = add_jobs(&mut cluster.log_in("us-1", keyspace));
        let progress = Arc::new(Progress::default());
        let mut replies = String::new();

        for _ in 0..3 {
            let (leader, survivor) = leader_and_survivor(&cluster, keyspace).await;
            progress.must_stop.store(false, SeqCst);
            let spawn = |number| progress.spawn(number, cluster.log_in(&survivor, keyspace));
            let workers = Vec::from_iter((0..WORKERS).map(spawn));

            progress.advance().await;
            cluster.kill(&[&leader]);
            progress.advance().await;

            progress.must_stop.store(true, SeqCst);
            replies.extend(workers.into_iter().map(|it| it.join().unwrap()));
            cluster.rejoin(&[leader]).await;
        }

        let mut found = remaining_jobs(&mut cluster.log_in("us-1", keyspace));
        found.extend(jobs_in(&replies));
        found.sort_unstable();
        expected.sort_unstable();

        let lost = expected
            .iter()
            .filter(|it| found.binary_search(it).is_err());
        assert_eq!(Vec::from_iter(lost), [""; 0], "lost in {keyspace}");
        assert_eq!(found.len(), expected.len(), "taken twice in {keyspace}");
        assert_eq!(replies.matches("UNKNOWN").count(), 0, "in {keyspace}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_outlasts_a_planned_restart_and_a_failover() {
    let mut cluster = start().await;

    for keyspace in ["ordinary", "strong"] {
        for is_planned in [true, false] {
            let (leader, survivor) = leader_and_survivor(&cluster, keyspace).await;
            let mut other = cluster.log_in(&survivor, keyspace);
            other.ok("FLUSHALL|SET same 1|SET changed 1");

            let cases = [
                ("same absent", "OK"),
                ("same changed", "nil"),
                ("transient", "EXECABORT"),
            ];
            let watchers = cases.map(|(keys, expected)| {
                let mut client = cluster.log_in(&survivor, keyspace);
                client.ok(&format!("WATCH {keys}"));
                (client, expected)
            });
            other.ok("SET changed 2|SET transient 1|DEL transient");

            if is_planned {
                cluster.stop(&leader).await;
            } else {
                cluster.kill(&[&leader]);
            }
            until("another node leads", async || other.call("GET same") == "1").await;

            for (mut client, expected) in watchers {
                let replies = client.call_brief(&format!("MULTI|SET result {expected}|EXEC"));
                assert_eq!(replies, format!("OK|QUEUED|{expected}"), "in {keyspace}");
            }
            assert_eq!(other.call("GET result"), "OK");
            cluster.rejoin(&[leader]).await;
        }
    }
}
