//! Starts, kills and stops nodes that run as processes.

use std::fs;
use std::process::{Child, Command, ExitStatus};

use rustix::process::Signal;

use super::{ProcessCluster, expect_exit, patience, send_signal, until};

impl ProcessCluster {
    /// Starts a process for each node of a topology file, and waits until all are ready.
    pub(crate) async fn launch(text: &str) -> Self {
        Self::launch_with(text, "").await
    }

    /// Like [`Self::launch`], with further options of `sterna serve`.
    pub(crate) async fn launch_with(text: &str, options: &'static str) -> Self {
        Self::launch_with_patience(text, options, patience()).await
    }

    /// Like [`Self::launch_with`], for a test that limits the time of a failover. The nodes have the timeouts that users get.
    pub(crate) async fn launch_with_real_timeouts(text: &str, options: &'static str) -> Self {
        Self::launch_with_patience(text, options, 1).await
    }

    async fn launch_with_patience(text: &str, options: &'static str, patience: u32) -> Self {
        let mut cluster = Self::new(text);
        cluster.options = options;
        cluster.patience = patience;
        let nodes = cluster.nodes();
        cluster.start_each(&nodes);
        if options.contains("--secure") {
            let mut admin = cluster.sterna("cert client --certs certs --name ada --cluster");
            expect_exit(0, admin.arg(&cluster.topology.cluster));
            for node in &nodes {
                cluster.retry(node, "status").await;
            }
        } else {
            cluster.ready_all(&nodes).await;
        }
        cluster
    }

    /// Runs `sterna dev` with a topology file, and waits until all nodes are ready.
    pub(crate) async fn launch_dev(text: &str) -> Self {
        let mut cluster = Self::new(text);
        cluster.start_dev();
        cluster.ready_all(&cluster.nodes()).await;
        cluster
    }

    /// Starts all nodes in the process `dev`, but does not wait until they are ready.
    pub(crate) fn start_dev(&mut self) {
        self.spawn("dev", self.dev("--topology topology.toml --data data"));
    }

    /// The command that runs all nodes in one process.
    pub(crate) fn dev(&self, options: &str) -> Command {
        let mut dev = self.sterna(&format!("dev --plain {options}"));
        // On two cores, all nodes would share one thread. Beside other tests, that gets so little time that leaders lose their followers.
        dev.env("STERNA_TEST_CORES", "8");
        dev
    }

    /// Starts a node, but does not wait until it is ready.
    pub(crate) fn start(&mut self, node: &str) {
        self.spawn(node, self.serve(node));
    }

    /// Starts a node once with `--start-empty`, so that it does not wait for absent nodes although it has no data.
    pub(crate) fn start_empty(&mut self, node: &str) {
        let mut command = self.serve(node);
        command.arg("--start-empty");
        self.spawn(node, command);
    }

    /// Starts the empty nodes of a region without the other regions, and waits until they are ready.
    pub(crate) async fn begin_alone(&mut self, nodes: &[&str]) {
        for node in nodes {
            self.start_empty(node);
        }
        self.ready_all(nodes).await;
    }

    pub(crate) fn start_each(&mut self, nodes: &[impl AsRef<str>]) {
        nodes.iter().for_each(|node| self.start(node.as_ref()));
    }

    /// Starts the nodes that are down, and waits until the whole cluster is ready.
    pub(crate) async fn rejoin(&mut self, nodes: &[impl AsRef<str>]) {
        self.start_each(nodes);
        self.ready_all(&self.nodes()).await;
    }

    /// Starts nodes, and waits until they are ready and connected to each other.
    pub(crate) async fn start_all(&mut self, nodes: &[&str]) {
        self.start_each(nodes);
        self.ready_all(nodes).await;
    }

    /// The output of a process so far.
    pub(crate) fn log(&self, name: &str) -> String {
        fs::read_to_string(self.log_path(name)).unwrap()
    }

    /// Waits until a process has printed this text.
    pub(crate) async fn wait_for_log(&self, name: &str, text: &str) {
        until(text, async || self.log(name).contains(text)).await;
    }

    /// Kills processes at the same time.
    pub(crate) fn kill(&mut self, names: &[impl AsRef<str>]) {
        let mut children: Vec<Child> = names
            .iter()
            .map(|name| self.running.remove(name.as_ref()).unwrap())
            .collect();
        for child in &mut children {
            child.kill().unwrap();
        }
        for mut child in children {
            child.wait().unwrap();
        }
    }

    /// Sends SIGTERM to a process, which must then end without an error.
    pub(crate) async fn stop(&mut self, name: &str) {
        send_signal(&self.running[name], Signal::TERM);
        assert!(self.ended(name).await.success(), "{}", self.log(name));
    }

    /// Deletes the data directory of a stopped node.
    pub(crate) fn wipe(&self, node: &str) {
        fs::remove_dir_all(self.path(&format!("data-{node}"))).unwrap();
    }

    /// Waits for the end of a process.
    pub(crate) async fn ended(&mut self, name: &str) -> ExitStatus {
        let child = self.running.get_mut(name).unwrap();
        let has_ended = async || child.try_wait().unwrap().is_some();
        until(&format!("{name} ends"), has_ended).await;
        self.running.remove(name).unwrap().wait().unwrap()
    }
}
