//! A server with a node in memory, and a client that sends exactly the given bytes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sterna_core::evaluation::TaskOutcome;
use sterna_core::{Limits, Outcome, Unavailable};
use sterna_placement::MetadataChange;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::api::fake::Fake;
use crate::api::{Api, AuditLog, Connections, NodeHandle as _};
use crate::redis::{Options, Port, serve};

pub(super) const SEND_AGAIN: Outcome = Outcome::Evaluated(TaskOutcome::SendAgain);
pub(super) const NO_LEADER: Outcome = Outcome::Unavailable(Unavailable::NoLeader);
pub(super) const OVERLOADED: Outcome = Outcome::Unavailable(Unavailable::Overloaded);

/// Starts a server, and connects a client to it.
pub(super) async fn connect() -> (Server, Client) {
    let server = Server::start().await;
    let client = server.client().await;
    (server, client)
}

pub(super) struct Server {
    pub(super) fake: Arc<Fake>,
    pub(super) address: SocketAddr,
    pub(super) stop: CancellationToken,
    pub(super) task: JoinHandle<()>,
}

impl Server {
    pub(super) async fn start() -> Self {
        Self::start_with(Connections::default(), false).await
    }

    pub(super) async fn start_with(connections: Connections, is_controlled: bool) -> Self {
        Self::start_with_audit(connections, is_controlled, None).await
    }

    pub(super) async fn start_with_audit(
        connections: Connections,
        is_controlled: bool,
        audit: Option<AuditLog>,
    ) -> Self {
        let fake = Fake::new(Limits::default());
        let api = Api::new(Arc::clone(&fake), 256 << 20, is_controlled, audit).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let options = Options {
            tls: None,
            connections,
            stop_max: Duration::from_secs(5),
        };
        let listeners = vec![(Port::Standalone, listener)];
        #[expect(
            clippy::disallowed_methods,
            reason = "the test waits for the server itself, by this handle"
        )]
        let task = tokio::spawn(serve(listeners, api, options, stop.clone()));
        Self {
            fake,
            address,
            stop,
            task,
        }
    }

    pub(super) async fn change(&self, change: MetadataChange) {
        let changed = self.fake.change_metadata(change, "test".to_owned(), false);
        changed.await.unwrap();
    }

    /// Blocks all calls to the node until [`Self::release`].
    pub(super) fn hold(&self) {
        self.fake.is_blocked.store(true, Ordering::SeqCst);
    }

    /// Waits until a call is held.
    pub(super) async fn held(&self) {
        self.fake.entered.acquire().await.unwrap().forget();
    }

    pub(super) fn release(&self) {
        self.fake.is_blocked.store(false, Ordering::SeqCst);
        self.fake.gate.add_permits(1);
    }

    pub(super) async fn client(&self) -> Client {
        Client {
            stream: TcpStream::connect(self.address).await.unwrap(),
            read: Vec::new(),
        }
    }
}

pub(super) struct Client {
    pub(super) stream: TcpStream,
    read: Vec<u8>,
}

/// The bytes of a command whose arguments are these words.
pub(super) fn command(words: &str) -> String {
    let words: Vec<&str> = words.split(' ').collect();
    let arguments = words
        .iter()
        .map(|word| format!("${}\r\n{word}\r\n", word.len()));
    format!("*{}\r\n{}", words.len(), arguments.collect::<String>())
}

/// Encodes commands that are separated by `|`.
pub(super) fn pipeline(commands: &str) -> String {
    commands.split('|').map(command).collect()
}

impl Client {
    pub(super) async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).await.unwrap();
    }

    /// Reads a reply, with line breaks as `|`.
    pub(super) async fn reply(&mut self) -> String {
        loop {
            let mut rest = bytes::Bytes::copy_from_slice(&self.read);
            if sterna_wire::resp::decode(&mut rest).is_some() {
                let length = self.read.len() - rest.len();
                let reply: Vec<u8> = self.read.drain(..length).collect();
                return String::from_utf8(reply).unwrap().replace("\r\n", "|");
            }
            let count = self.stream.read_buf(&mut self.read).await.unwrap();
            assert_ne!(count, 0, "closed after {:?}", self.read);
        }
    }

    /// Sends a command and reads its reply.
    pub(super) async fn call(&mut self, words: &str) -> String {
        self.send(command(words)).await;
        self.reply().await
    }

    /// Reads until the server closes the connection.
    pub(super) async fn rest(mut self) -> String {
        self.stream.read_to_end(&mut self.read).await.unwrap();
        String::from_utf8(self.read).unwrap().replace("\r\n", "|")
    }
}
