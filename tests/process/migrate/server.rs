//! Runs Redis or Valkey.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::{env, fs, io, thread};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::harness::{RedisClient, free_port, lacks, send_signal, until};

/// The servers to test with.
pub(crate) fn programs() -> Vec<String> {
    let more = env::var("STERNA_REDIS_SERVERS").unwrap_or_default();
    let mut all = Vec::from_iter(more.split_terminator(':').map(str::to_owned));
    if !lacks("redis-server") {
        all.insert(0, "redis-server".to_owned());
    }
    all
}

/// A running server, which is killed when this is dropped.
pub(crate) struct Server {
    process: Child,
    dir: TempDir,
    pub(crate) port: u16,
    /// The first number of its version.
    pub(crate) major: u32,
}

impl Server {
    /// Starts a server, perhaps from a snapshot, and waits until it is ready.
    pub(crate) fn start(program: &str, options: &[&str], snapshot: Option<&Path>) -> Self {
        Self::start_at(free_port(), program, options, snapshot)
    }

    /// Whether it is Redis 7.4 or later. Valkey has another encoding for such fields.
    pub(crate) fn has_field_deadlines(&self) -> bool {
        self.major >= 8
            || self
                .client()
                .call("INFO server")
                .contains("redis_version:7.4")
    }

    /// Kills the server, and starts an empty one at its port.
    pub(crate) fn restart(self, program: &str) -> Self {
        let port = self.port;
        drop(self);
        Self::start_at(port, program, &[], None)
    }

    /// Starts a Redis Cluster: three primaries, which have the keys `b`, `c` and `a`, and then a replica of the first.
    pub(crate) async fn cluster(program: &str) -> [Self; 4] {
        Self::cluster_with(program, |_| String::new()).await
    }

    /// Like [`Self::cluster`], with more options for the node with each index.
    pub(crate) async fn cluster_with(program: &str, more: impl Fn(usize) -> String) -> [Self; 4] {
        let buses = [(); 4].map(|()| free_port());
        let nodes = [0, 1, 2, 3].map(|n| {
            let options = format!(
                "--cluster-enabled yes --cluster-port {} {}",
                buses[n],
                more(n)
            );
            Self::start(program, &Vec::from_iter(options.split_whitespace()), None)
        });
        for (node, (epoch, slots)) in
            nodes
                .iter()
                .zip([(1, "0 5000"), (2, "5001 10000"), (3, "10001 16383")])
        {
            node.client().ok(&format!(
                "CLUSTER SET-CONFIG-EPOCH {epoch}|CLUSTER ADDSLOTSRANGE {slots}"
            ));
        }
        for (count, (node, bus)) in nodes.iter().zip(&buses).enumerate() {
            for other in &nodes[..count] {
                other
                    .client()
                    .ok(&format!("CLUSTER MEET 127.0.0.1 {} {bus}", node.port));
            }
        }
        for node in &nodes {
            node.wait_for("CLUSTER INFO", "cluster_state:ok").await;
        }
        nodes[3]
            .client()
            .ok(&format!("CLUSTER REPLICATE {}", nodes[0].id()));
        nodes[3].wait_for("INFO", "master_link_status:up").await;
        nodes
    }

    /// Its id in its cluster.
    pub(crate) fn id(&self) -> String {
        self.client().call("CLUSTER MYID")
    }

    /// Waits until the reply to a command contains a text.
    pub(crate) async fn wait_for(&self, command: &str, text: &str) {
        until(text, async || self.client().call(command).contains(text)).await;
    }

    pub(crate) fn signal(&self, signal: Signal) {
        send_signal(&self.process, signal);
    }

    fn start_at(port: u16, program: &str, options: &[&str], snapshot: Option<&Path>) -> Self {
        println!("starting {program}");
        let dir = tempfile::tempdir().unwrap();
        if let Some(snapshot) = snapshot {
            fs::copy(snapshot, dir.path().join("dump.rdb")).unwrap();
        }
        let mut command = Command::new(program);
        command.args([
            "--bind",
            "127.0.0.1",
            "--save",
            "",
            "--port",
            &port.to_string(),
        ]);
        command
            .args(["--repl-diskless-sync-delay", "0"])
            .args(options);
        let mut server = Self {
            process: (command.current_dir(&dir).stdout(Stdio::piped()).spawn()).unwrap(),
            dir,
            port,
            major: 0,
        };
        let mut log = BufReader::new(server.process.stdout.take().unwrap());
        let mut text = String::new();
        while !text.contains("Ready to accept connections") {
            assert_ne!(log.read_line(&mut text).unwrap(), 0, "{text}");
        }
        thread::spawn(move || io::copy(&mut log, &mut io::sink()));
        let version = text.split_once(" version=").unwrap().1;
        server.major = version.split('.').next().unwrap().parse().unwrap();
        server
    }

    pub(crate) fn client(&self) -> RedisClient {
        RedisClient::connect(&format!("127.0.0.1:{}", self.port))
    }

    pub(crate) fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Saves a snapshot, and returns its path.
    pub(crate) fn save(&self) -> String {
        self.client().ok("SAVE");
        self.dir.path().join("dump.rdb").display().to_string()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}
