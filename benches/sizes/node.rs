//! A cluster of one node, whose data can be saved and put back.

use std::fs::{self, File};
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::client::Client;

const START_MAX: Duration = Duration::from_mins(2);
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The process ends, and the files are deleted, when this is dropped.
pub(crate) struct Node {
    program: PathBuf,
    dir: TempDir,
    process: Option<Child>,
    /// For Redis clients.
    pub(crate) address: String,
}

impl Node {
    /// Starts a node without data, on free ports.
    pub(crate) fn new(program: &Path) -> io::Result<Self> {
        let any = "127.0.0.1:0";
        let free = (TcpListener::bind(any)?, TcpListener::bind(any)?);
        let (http, redis) = (free.0.local_addr()?, free.1.local_addr()?);
        let peer = UdpSocket::bind(any)?.local_addr()?;
        drop(free);
        let topology = include_str!("../../regions/single.toml")
            .replace("127.0.0.1:7101", &http.to_string())
            .replace("127.0.0.1:7151", &peer.to_string())
            .replace("127.0.0.1:7111", &redis.to_string())
            .replace("redis_cluster = \"127.0.0.1:7161\"\n", "");
        // Earlier releases, which are measured for comparison, do not know the options of the last keyspace.
        let topology = topology.split("\n# A cache").next().unwrap_or_default();
        let mut node = Self {
            program: program.to_owned(),
            dir: TempDir::with_prefix("sterna-sizes-")?,
            process: None,
            address: redis.to_string(),
        };
        fs::write(node.path("topology.toml"), topology)?;
        node.start()?;
        Ok(node)
    }

    pub(crate) fn restart(&mut self) -> io::Result<()> {
        self.stop()?;
        self.start()
    }

    /// Restarts, and keeps a copy of the data.
    pub(crate) fn save(&mut self) -> io::Result<()> {
        self.stop()?;
        copy(&self.path("data"), &self.path("saved"))?;
        self.start()
    }

    /// Restarts with the data that was saved.
    pub(crate) fn restore(&mut self) -> io::Result<()> {
        self.kill()?;
        fs::remove_dir_all(self.path("data"))?;
        copy(&self.path("saved"), &self.path("data"))?;
        self.start()
    }

    fn start(&mut self) -> io::Result<()> {
        let log = File::create(self.path("log"))?;
        let started = Command::new(&self.program)
            .args(["dev", "--plain", "--topology"])
            .arg(self.path("topology.toml"))
            .arg("--data")
            .arg(self.path("data"))
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn();
        let program = self.program.display();
        let failed = |error| io::Error::other(format!("cannot start {program}: {error}"));
        let process = self.process.insert(started.map_err(failed)?);
        let began = Instant::now();
        while process.try_wait()?.is_none() && began.elapsed() < START_MAX {
            let client = Client::open(&self.address);
            if (client.and_then(|mut client| client.require(&["SET small 1"]))).is_ok() {
                return Ok(());
            }
            std::thread::park_timeout(LOOK_EVERY);
        }
        let log = fs::read_to_string(self.path("log"))?;
        Err(io::Error::other(format!(
            "the node does not get ready:\n{log}"
        )))
    }

    fn stop(&mut self) -> io::Result<()> {
        if let Some(mut process) = self.process.take() {
            kill_process(Pid::from_child(&process), Signal::TERM)?;
            process.wait()?;
        }
        Ok(())
    }

    fn kill(&mut self) -> io::Result<()> {
        if let Some(mut process) = self.process.take() {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // It may have ended.
        drop(self.kill());
    }
}

/// Copies a directory. It syncs the files, because otherwise the node's first syncs would wait for them.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), &target)?;
            File::open(target)?.sync_all()?;
        }
    }
    Ok(())
}
