//! Three nodes of one region, each in its own process.

use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::ops::Range;
use std::process::{Child, Command};

use futures_util::future::try_join_all;
use tempfile::TempDir;
use tokio::time::{Duration, Instant, sleep};

use crate::Arguments;
use crate::client::Client;

pub(crate) const NODES: u16 = 3;
const START_MAX: Duration = Duration::from_mins(2);

/// The processes end, and the files are deleted, when this is dropped.
pub(crate) struct Cluster {
    ports: Range<u16>,
    nodes: Vec<Child>,
    dir: TempDir,
}

impl Cluster {
    pub(crate) async fn start(arguments: &Arguments, port: u16) -> io::Result<Self> {
        let mut cluster = Self {
            ports: port..port + NODES,
            nodes: Vec::new(),
            dir: TempDir::with_prefix("sterna-tables-")?,
        };
        let (program, dir) = (std::path::absolute(&arguments.sterna)?, cluster.dir.path());
        let topology = topology(cluster.ports.clone(), arguments.partitions);
        fs::write(dir.join("topology.toml"), topology)?;
        let log = File::create(dir.join("log"))?;
        let spawn = |words: &str| {
            let mut command = Command::new(&program);
            command.args(words.split(' ')).current_dir(dir);
            command.env("STERNA_ENDPOINT", format!("http://127.0.0.1:{port}"));
            let started = command
                .stdout(log.try_clone()?)
                .stderr(log.try_clone()?)
                .spawn();
            started.map_err(|error| {
                io::Error::other(format!("cannot start {}: {error}", program.display()))
            })
        };
        let files = "--certs certs --topology topology.toml";
        spawn("cert init --certs certs --cluster bench")?.wait()?;
        spawn(&format!("cert node {files}"))?.wait()?;
        for port in cluster.ports.clone() {
            // Otherwise the load would go to whatever listens there.
            TcpListener::bind(("127.0.0.1", port)).map_err(|error| {
                io::Error::other(format!("port {port}: {error}; choose another --port"))
            })?;
            cluster.nodes.push(spawn(&format!(
                "serve {files} --node n{port} --data n{port} --cache-mib {}",
                arguments.cache_mib
            ))?);
        }
        let began = Instant::now();
        for words in ["status", "upgrade finish"] {
            while !spawn(words)?.wait()?.success() {
                if began.elapsed() > START_MAX
                    || cluster
                        .nodes
                        .iter_mut()
                        .any(|node| !matches!(node.try_wait(), Ok(None)))
                {
                    let log = fs::read_to_string(dir.join("log"))?;
                    return Err(io::Error::other(format!(
                        "the nodes do not get ready:\n{log}"
                    )));
                }
                sleep(Duration::from_millis(500)).await;
            }
        }
        Ok(cluster)
    }

    pub(crate) async fn client(&self) -> io::Result<Client> {
        Client::open(self.ports.start).await
    }

    /// Opens this many connections to each node.
    pub(crate) async fn clients(&self, each: usize) -> io::Result<Vec<Client>> {
        try_join_all((0..each).flat_map(|_| self.ports.clone()).map(Client::open)).await
    }

    /// The CPU time of all nodes so far.
    pub(crate) fn cpu_micros(&self) -> io::Result<u64> {
        // User and system time, in hundredths of a second.
        let ticks = [
            self.numbers("stat", ")", 11)?,
            self.numbers("stat", ")", 12)?,
        ];
        Ok(ticks.iter().flatten().sum::<u64>() * 10_000)
    }

    /// The resident memory of each node.
    pub(crate) fn memory_mib(&self) -> io::Result<Vec<u64>> {
        Ok(self
            .numbers("status", "VmRSS:", 0)?
            .iter()
            .map(|kib| kib >> 10)
            .collect())
    }

    /// For each node, the word with this index after a label in one of its files in `/proc`.
    fn numbers(&self, file: &str, label: &str, index: usize) -> io::Result<Vec<u64>> {
        let read = |node: &Child| {
            let text = fs::read_to_string(format!("/proc/{}/{file}", node.id()))?;
            let number = text
                .rsplit_once(label)
                .and_then(|(_, rest)| rest.split_whitespace().nth(index)?.parse().ok());
            number.ok_or_else(|| io::Error::other("a node has ended"))
        };
        self.nodes.iter().map(read).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // It may have ended.
            drop(node.kill().and_then(|()| node.wait()));
        }
    }
}

fn topology(ports: Range<u16>, partitions: u16) -> String {
    let mut text = "cluster = 'bench'\npartitions = 1\n[[region]]\nname = 'local'\n".to_owned();
    text.extend(ports.map(|port| {
        let peer = port + NODES;
        format!("[[region.node]]\nid = 'n{port}'\nzone = 'z{port}'\nhttp = '127.0.0.1:{port}'\npeer = '127.0.0.1:{peer}'\n")
    }));
    text.extend([("default", "lww"), ("tables", "tables")].map(|(name, merge)| {
        format!("[[keyspace]]\nname = '{name}'\nmerge = '{merge}'\nreplication = 3\npartitions = {partitions}\n")
    }));
    text
}
