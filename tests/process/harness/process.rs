//! Runs nodes as processes of the real program, with their files in a temporary directory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use sterna::placement::Topology;
use sterna_client::Client;
use tempfile::TempDir;

use super::wait::until;

/// The program under test. `STERNA_BIN` names another build.
pub(crate) fn sterna() -> Command {
    let other = std::env::var_os("STERNA_BIN");
    let mut command = Command::new(other.unwrap_or(env!("CARGO_BIN_EXE_sterna").into()));
    command
        .env_remove("STERNA_ENDPOINT")
        .env_remove("STERNA_LOG");
    command
}

/// Everything that a command has printed.
pub(crate) fn words(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    format!("{}\n{}", text(&output.stdout), text(&output.stderr))
}

/// A directory with a topology file, certificates, data and logs, and the running processes.
pub(crate) struct ProcessCluster {
    pub(crate) topology: Topology,
    dir: TempDir,
    pub(crate) running: BTreeMap<String, Child>,
}

impl ProcessCluster {
    /// Writes the topology file and makes certificates.
    pub(crate) fn new(text: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Self {
            topology: Topology::parse("topology.toml", text).unwrap(),
            dir,
            running: BTreeMap::new(),
        };
        fs::write(cluster.file(), text).unwrap();
        cluster.certify(&cluster.file(), &cluster.path("certs"));
        cluster
    }

    /// A path in the directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The topology file.
    pub(crate) fn file(&self) -> PathBuf {
        self.path("topology.toml")
    }

    /// Makes certificates for all nodes of a topology file, and a CA if there is none.
    pub(crate) fn certify(&self, file: &Path, certs: &Path) {
        let mut init = sterna();
        init.args(["cert", "init", "--cluster", &self.topology.cluster])
            .arg("--certs")
            .arg(certs);
        let mut nodes = sterna();
        nodes
            .args(["cert", "node", "--certs"])
            .arg(certs)
            .arg("--topology")
            .arg(file);
        let is_new = !certs.join("ca.pem").exists();
        for command in is_new.then_some(&mut init).into_iter().chain([&mut nodes]) {
            let output = command.output().unwrap();
            assert!(output.status.success(), "{}", words(&output));
        }
    }

    /// The command that runs a node.
    pub(crate) fn serve(&self, node: &str, file: &Path, certs: &Path) -> Command {
        let mut command = sterna();
        command
            .args(["serve", "--node", node, "--topology"])
            .arg(file)
            .arg("--certs")
            .arg(certs)
            .arg("--data")
            .arg(self.path(&format!("data-{node}")));
        command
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

    pub(crate) fn client(&self, node: &str) -> Client {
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
