//! Runs commands against a node.

use std::process::{Command, Output};

use super::process::{ProcessCluster, sterna, words};

impl ProcessCluster {
    /// A command against a node.
    pub(crate) fn command(&self, node: &str, args: &[&str]) -> Command {
        let endpoint = format!("http://{}", self.endpoint(node));
        let mut command = sterna();
        command.args(args).env("STERNA_ENDPOINT", endpoint);
        command.current_dir(self.path(""));
        command
    }

    /// Runs a command against a node, and waits for its end.
    pub(crate) fn run(&self, node: &str, args: &[&str]) -> Output {
        self.command(node, args).output().unwrap()
    }

    /// Runs a command that must succeed. Returns what it has printed.
    pub(crate) fn succeed(&self, node: &str, args: &[&str]) -> String {
        let output = self.run(node, args);
        assert!(output.status.success(), "{args:?}: {}", words(&output));
        words(&output)
    }
}
