//! Runs nodes as processes of the real program, with their files in a temporary directory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use sterna_client::Client;
use sterna_placement::Topology;
use tempfile::TempDir;

use super::{PATIENCE_VARIABLE, expect_exit, patience, sterna, until};

/// A directory with a topology file, certificates, data and logs, and the running processes.
pub(crate) struct ProcessCluster {
    pub(crate) topology: Topology,
    dir: TempDir,
    pub(crate) running: BTreeMap<String, Child>,
    /// Further options of `sterna serve`, for all nodes.
    pub(crate) options: &'static str,
    /// The value of [`PATIENCE_VARIABLE`] for all nodes.
    pub(super) patience: u32,
}

impl ProcessCluster {
    /// Writes the topology file and makes certificates.
    pub(crate) fn new(text: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Self {
            topology: Topology::parse("topology.toml", text).unwrap(),
            dir,
            running: BTreeMap::new(),
            options: "",
            patience: patience(),
        };
        cluster.write("topology.toml", text);
        cluster.certify("topology.toml", "certs");
        cluster
    }

    /// A path in the directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    pub(crate) fn write(&self, name: &str, contents: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), contents).unwrap();
    }

    /// Replaces the topology file, but does not apply it.
    pub(crate) fn set_topology(&mut self, text: &str) {
        self.write("topology.toml", text);
        self.topology = Topology::parse("topology.toml", text).unwrap();
    }

    /// The names of all nodes in the topology.
    pub(crate) fn nodes(&self) -> Vec<String> {
        Vec::from_iter(self.topology.nodes().map(|node| node.name.clone()))
    }

    /// A command in the directory. Spaces separate its arguments.
    pub(crate) fn sterna(&self, line: &str) -> Command {
        let mut command = sterna();
        command.args(line.split_whitespace()).current_dir(&self.dir);
        command.env(PATIENCE_VARIABLE, self.patience.to_string());
        command
    }

    /// Makes certificates for all nodes of a topology file, and a CA if there is none.
    pub(crate) fn certify(&self, file: &str, certs: &str) {
        let cert = |line: &str| expect_exit(0, self.sterna(line).args(["--certs", certs]));
        let init = format!("cert init --cluster {}", self.topology.cluster);
        if !self.path(certs).join("ca.pem").exists() {
            cert(&init);
        }
        cert(&format!("cert node --topology {file}"));
    }

    /// The command that runs a node.
    pub(crate) fn serve(&self, node: &str) -> Command {
        self.serve_with(node, "topology.toml", "certs")
    }

    /// The command that runs a node with another topology file, or other certificates.
    pub(crate) fn serve_with(&self, node: &str, file: &str, certs: &str) -> Command {
        let files = format!("--topology {file} --certs {certs} --data data-{node}");
        self.sterna(&format!("serve --node {node} {files} {}", self.options))
    }

    /// Starts a process. Its output is appended to a log.
    pub(crate) fn spawn(&mut self, name: &str, mut command: Command) {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path(name))
            .unwrap();
        let child = command
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let before = self.running.insert(name.to_owned(), child);
        assert!(before.is_none(), "{name} runs already");
    }

    pub(crate) fn log_path(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.log"))
    }

    /// `host:port` of a node's HTTP endpoint.
    pub(crate) fn endpoint(&self, node: &str) -> String {
        self.topology.node_named(node).unwrap().http.clone()
    }

    /// A client whose requests may take longer than by default, because the machine may be busy.
    pub(crate) fn client(&self, node: &str) -> Client {
        let client = Client::new(&self.endpoint(node)).unwrap();
        client.with_timeout(Some(Duration::from_secs(20)))
    }

    /// A client with the node's default timeout, for loops that try again, and for timed tests in which a stalled request must be an error.
    pub(crate) fn strict_client(&self, node: &str) -> Client {
        Client::new(&self.endpoint(node)).unwrap()
    }

    /// Waits until a node is ready and connected to this many others.
    pub(crate) async fn ready(&self, node: &str, peers: usize) {
        let client = self.client(node);
        until(&format!("{node} is ready"), async || {
            client.status().await.is_ok_and(|status| {
                status.ready && status.peers.iter().filter(|peer| peer.up).count() == peers
            })
        })
        .await;
    }

    /// Waits until these nodes are ready and connected to each other. There are no others.
    pub(crate) async fn ready_all(&self, nodes: &[impl AsRef<str>]) {
        for node in nodes {
            self.ready(node.as_ref(), nodes.len() - 1).await;
        }
    }
}

impl Drop for ProcessCluster {
    fn drop(&mut self) {
        for (name, mut child) in std::mem::take(&mut self.running) {
            if child.kill().is_ok() {
                drop(child.wait());
            }
            if std::thread::panicking() {
                let log = fs::read_to_string(self.log_path(&name));
                println!("-- {name}:\n{}", log.unwrap_or_default());
            }
        }
    }
}
