//! Runs Redis or Valkey, and talks to it or to Sterna.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::{env, fs, io, thread};

use bytes::Bytes;
use sterna_core::evaluation::Reply;
use sterna_wire::resp;
use tempfile::TempDir;

use crate::harness::topology::free_port;

/// The servers to test with.
pub(crate) fn programs() -> Vec<String> {
    let more = env::var("STERNA_REDIS_SERVERS").unwrap_or_default();
    let mut all = Vec::from_iter(more.split_terminator(':').map(str::to_owned));
    match Command::new("redis-server").arg("--version").output() {
        Ok(_) => all.insert(0, "redis-server".to_owned()),
        Err(_) => println!("not tested: there is no program redis-server"),
    }
    all
}

/// It stops when this is dropped.
pub(crate) struct Server {
    process: Child,
    dir: TempDir,
    pub(crate) port: u16,
    /// The first number of its version.
    pub(crate) major: u32,
}

impl Server {
    /// Starts it, perhaps from a snapshot, and waits until it is ready.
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

    pub(crate) fn client(&self) -> Client {
        Client::connect(self.port)
    }

    pub(crate) fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Has it write a snapshot, and returns the path of that.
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

pub(crate) struct Client(TcpStream);

impl Client {
    pub(crate) fn connect(port: u16) -> Self {
        Self(TcpStream::connect(("127.0.0.1", port)).unwrap())
    }

    pub(crate) fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Reply {
        let words = words
            .iter()
            .map(|word| Bytes::copy_from_slice(word.as_ref()));
        let command = resp::encode_all(&[Reply::bulks(words)], 2);
        self.0.write_all(&command).unwrap();
        let (mut received, mut chunk) = (Vec::new(), vec![0; 1 << 20]);
        loop {
            let count = self.0.read(&mut chunk).unwrap();
            assert_ne!(count, 0, "the connection has ended");
            received.extend_from_slice(&chunk[..count]);
            if received.ends_with(b"\n")
                && let Some(reply) = resp::decode(&mut Bytes::copy_from_slice(&received))
            {
                return reply;
            }
        }
    }

    /// Sends commands, between which stands `|`, and which must succeed. Returns the last reply.
    pub(crate) fn ok(&mut self, lines: &str) -> Reply {
        let mut reply = Reply::Null;
        for line in lines.split('|') {
            reply = self.call(&Vec::from_iter(line.split(' ')));
            assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        }
        reply
    }

    pub(crate) fn script(&mut self, text: &str) {
        assert_eq!(self.call(&["EVAL", text, "0"]), Reply::Null);
    }

    /// The strings in the reply to a command.
    pub(crate) fn strings(&mut self, line: &str) -> Vec<Bytes> {
        leaves(&self.ok(line))
    }
}

/// The strings and numbers in a reply, however deep.
pub(crate) fn leaves(reply: &Reply) -> Vec<Bytes> {
    if let Reply::Array(items) = reply {
        items.iter().flat_map(leaves).collect()
    } else if let Reply::Bulk(text) | Reply::Status(text) = reply {
        vec![text.clone()]
    } else {
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
        vec![format!("{reply:?}").into()]
    }
}
