//! A region of three nodes whose disks can fail, with a supervisor and a ledger of acknowledged writes.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use bytes::Bytes;
use fastrand::Rng;

use crate::harness::{KEYSPACE, ProcessCluster, expect_exit, topology_with, until};
use crate::upgrade::with_redis;

pub(super) const NODES: [&str; 3] = ["eu-1", "eu-2", "eu-3"];
/// With this scale, a few megabytes make a store with tables and merges.
const STORE_SCALE: &str = "32";
const LARGE_BYTES: usize = 900 << 10;
/// So many large values make a Raft log compact.
const LARGE_VALUES_PER_LOG: usize = 20;

pub(super) struct Region {
    pub(super) cluster: ProcessCluster,
    /// The keys from `key-0` up to this number were acknowledged, each with its name as its value.
    acknowledged: usize,
}

impl Region {
    pub(super) async fn launch() -> Self {
        let limits = "scrub_bytes_per_second = 1000000000\n";
        let text = with_redis(&topology_with("faults", &[("eu", 3)], limits, ""));
        let cluster = ProcessCluster::new(&text);

        cluster.write("hang.c", include_str!("hang.c"));
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o", "hang.so", "hang.c"]);
        expect_exit(0, compiler.current_dir(cluster.path("")));

        let mut region = Self {
            cluster,
            acknowledged: 0,
        };
        NODES.iter().for_each(|node| region.start(node));
        region.await_all().await;
        region
    }

    pub(super) fn data(&self, node: &str) -> PathBuf {
        self.cluster.path(&format!("data-{node}"))
    }

    /// The folder that controls `hang.c`.
    pub(super) fn hanging_calls(&self, node: &str) -> PathBuf {
        self.cluster.path(&format!("hanging-{node}"))
    }

    pub(super) fn start(&mut self, node: &str) {
        fs::create_dir_all(self.hanging_calls(node)).unwrap();

        let mut command = self.cluster.serve(node);
        command.args(["--cache-mib", "64"]);
        command.env("STERNA_TEST_STORE_SCALE", STORE_SCALE);
        command.env("LD_PRELOAD", self.cluster.path("hang.so"));
        command.env("HANGING_CALLS", self.hanging_calls(node));
        self.cluster.spawn(node, command);
    }

    /// Gives a node a new disk.
    pub(super) fn replace_disk(&mut self, node: &str) {
        self.cluster.kill(&[node]);
        self.cluster.wipe(node);
        self.start(node);
    }

    /// Waits for a condition. Meanwhile it starts the nodes again that end, as systemd does.
    pub(super) async fn supervise(
        &mut self,
        what: &str,
        mut condition: impl AsyncFnMut(&ProcessCluster) -> bool,
    ) {
        until(what, async || {
            for node in NODES {
                let process = self.cluster.running.get_mut(node);
                if process.is_some_and(|it| it.try_wait().unwrap().is_some()) {
                    self.cluster.running.remove(node);
                    self.start(node);
                }
            }
            condition(&self.cluster).await
        })
        .await;
    }

    /// Waits until all nodes are ready.
    pub(super) async fn await_all(&mut self) {
        for node in NODES {
            self.supervise(&format!("{node} is ready"), async |cluster| {
                cluster.client(node).status().await.is_ok_and(|it| it.ready)
            })
            .await;
        }
    }

    /// Lets a node read all its data, and come back if it finds damage.
    pub(super) async fn scrub(&mut self, node: &str) {
        self.supervise(&format!("{node} has read all"), async |cluster| {
            let client = cluster.client(node);
            let _is_started = client.scrub().await;

            let status = client.status().await;
            status.is_ok_and(|it| it.counters.get("scrub_passes_total") >= Some(&1))
        })
        .await;
    }

    async fn put(&mut self, node: &str, key: &str, value: Bytes) {
        let client = self.cluster.strict_client(node);
        self.supervise(&format!("{key} is written"), async |_| {
            let written = client.put(KEYSPACE, key.as_bytes(), value.clone()).await;
            written.is_ok()
        })
        .await;
    }

    /// Writes further keys of the ledger.
    pub(super) async fn write(&mut self, node: &str, count: usize) {
        for _ in 0..count {
            let key = format!("key-{}", self.acknowledged);
            self.put(node, &key, key.clone().into()).await;
            self.acknowledged += 1;
        }
    }

    /// Writes a large value that cannot be compressed.
    pub(super) async fn write_large(&mut self, node: &str, rng: &mut Rng) {
        self.put(node, "large", large_value(rng).into()).await;
    }

    /// Writes until one partition can no longer be rebuilt from its log.
    pub(super) async fn compact_a_log(&mut self, node: &str, rng: &mut Rng) {
        for _ in 0..LARGE_VALUES_PER_LOG {
            self.write_large(node, rng).await;
        }
    }

    /// Waits until the region takes writes, and checks that no acknowledged one is lost.
    pub(super) async fn check(&mut self, node: &str) {
        self.write(node, 8).await;

        let client = self.cluster.strict_client(node);
        for key in (0..self.acknowledged).map(|number| format!("key-{number}")) {
            self.supervise(&format!("{key} is read"), async |_| {
                let Ok(found) = client.get(KEYSPACE, key.as_bytes()).await else {
                    return false;
                };
                assert_eq!(found.map(|it| it.value), Some(key.clone().into()));
                true
            })
            .await;
        }
    }
}

pub(super) fn large_value(rng: &mut Rng) -> Vec<u8> {
    let mut value = vec![0; LARGE_BYTES];
    rng.fill(&mut value);
    value
}
