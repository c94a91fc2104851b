//! Runs the real server.

use std::io::{self, BufRead, BufReader};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::connection::Connection;

/// A redis-server that stores no data, on a free port. It stops when this is dropped.
#[derive(Debug)]
pub struct RedisServer {
    process: Child,
    /// Where a node of Redis Cluster keeps its slots.
    cluster_file: Option<PathBuf>,
    /// `host:port`.
    pub address: String,
}

impl RedisServer {
    /// What must be installed. Other versions differ in many details.
    pub const PROGRAM: &str = "version 7.4 of the program redis-server";

    /// Starts one, and waits until it is ready. Without [`Self::PROGRAM`] there is `None`.
    pub fn start() -> io::Result<Option<Self>> {
        Self::start_with(&[])
    }

    /// Starts a Redis Cluster whose only node has all slots.
    #[expect(
        clippy::disallowed_methods,
        reason = "Redis does not tell clients when its cluster is up"
    )]
    pub fn start_cluster() -> io::Result<Option<Self>> {
        let bus = TcpListener::bind("127.0.0.1:0")?
            .local_addr()?
            .port()
            .to_string();
        let file = std::env::temp_dir().join(format!("redis-{}-{bus}.conf", std::process::id()));
        let options = [
            "--cluster-enabled",
            "yes",
            "--cluster-port",
            &bus,
            "--cluster-config-file",
            &file.to_string_lossy(),
        ];
        let Some(mut server) = Self::start_with(&options)? else {
            return Ok(None);
        };
        server.cluster_file = Some(file);
        let mut connection = Connection::open(&server.address)?;
        connection.call("CLUSTER ADDSLOTSRANGE 0 16383")?;
        for _ in 0..300 {
            if connection
                .call("CLUSTER INFO")?
                .starts_with("cluster_state:ok")
            {
                return Ok(Some(server));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Err(io::Error::other("the cluster of redis-server stays down"))
    }

    fn start_with(options: &[&str]) -> io::Result<Option<Self>> {
        let free = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let started = Command::new("redis-server")
            .args(["--bind", "127.0.0.1", "--save", ""])
            .args(["--port", &free.port().to_string()])
            .args(options)
            .stdout(Stdio::piped())
            .spawn();
        let mut process = match started {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            started => started?,
        };
        let log = process.stdout.take();
        let server = Self {
            process,
            cluster_file: None,
            address: free.to_string(),
        };
        for line in log.into_iter().flat_map(|log| BufReader::new(log).lines()) {
            let line = line?;
            if line.contains(" version=") && !line.contains("Redis version=7.4.") {
                return Ok(None);
            }
            if line.contains("Ready to accept connections") {
                return Ok(Some(server));
            }
        }
        Err(io::Error::other("redis-server ended at once"))
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        // It may have ended.
        if self.process.kill().is_ok() {
            drop(self.process.wait());
        }
        drop(self.cluster_file.take().map(std::fs::remove_file));
    }
}
