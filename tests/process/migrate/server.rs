//! Runs Redis or Valkey.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::{env, fs, io, thread};

use tempfile::TempDir;

use crate::harness::{RedisClient, free_port, lacks};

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
        println!("starting {program}");
        let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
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
