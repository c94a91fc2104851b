//! Starts, kills and stops nodes that run as processes.

use std::fs;
use std::process::{Child, Command, ExitStatus};

use super::process::ProcessCluster;
use super::wait::until;

impl ProcessCluster {
    /// Starts a node, but does not wait until it is ready.
    pub(crate) fn start(&mut self, node: &str) {
        let command = self.serve(node, &self.file(), &self.path("certs"));
        self.spawn(node, command);
    }

    /// Starts nodes, and waits until they are ready and connected to each other.
    pub(crate) async fn start_all(&mut self, nodes: &[&str]) {
        for node in nodes {
            self.start(node);
        }
        self.ready_all(nodes).await;
    }

    /// The output of a process so far.
    pub(crate) fn log(&self, name: &str) -> String {
        fs::read_to_string(self.log_path(name)).unwrap()
    }

    /// Kills processes at the same time.
    pub(crate) fn kill(&mut self, names: &[&str]) {
        let mut children: Vec<Child> = names
            .iter()
            .map(|name| self.running.remove(*name).unwrap())
            .collect();
        for child in &mut children {
            child.kill().unwrap();
        }
        for mut child in children {
            child.wait().unwrap();
        }
    }

    /// Sends SIGTERM to a process, and waits for its end.
    pub(crate) async fn terminate(&mut self, name: &str) -> ExitStatus {
        let id = self.running[name].id();
        let asked = Command::new("sh")
            .args(["-c", &format!("kill -TERM {id}")])
            .status()
            .unwrap();
        assert!(asked.success());
        self.ended(name).await
    }

    /// Waits for the end of a process.
    pub(crate) async fn ended(&mut self, name: &str) -> ExitStatus {
        let mut child = self.running.remove(name).unwrap();
        let mut status = None;
        until(&format!("{name} ends"), async || {
            status = child.try_wait().unwrap();
            status.is_some()
        })
        .await;
        status.unwrap()
    }
}
