//! The first stream of a connection carries greetings, by which two nodes find out whether they belong to the same cluster. The lanes open
//! only then. The stream stays open, because the answer may change.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf as _, BytesMut};
use quinn::{Connection, RecvStream, SendStream};
use sterna_placement::membership::{Member, Verdict};
use tokio::sync::watch;

use sterna_core::{CLUSTER_VERSION_MIN, Duration};

use super::connection::PeerError;
use super::dial::Dialer;
use super::tls::common_version;
use super::transport::CLOSE_PROTOCOL_ERROR;

/// Enough for the largest revision, with each byte escaped.
const GREETING_BYTES_MAX: usize = 16 << 20;

static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

/// Why a greeting is refused. Both nodes log this.
#[derive(Debug, thiserror::Error)]
pub enum GreetingError {
    /// It is too long, or no greeting.
    #[error("the peer's greeting cannot be read: {0}")]
    Unreadable(String),
    /// The previous release supports the lowest version, so TLS accepts it. Only its greeting shows that it runs below that.
    #[error(
        "node `{node}` runs at cluster version {cluster_version}, and the new release needs at least {CLUSTER_VERSION_MIN}: stop all nodes \
         that run an older release, and start the new one there. Never start an older release where the new one has run. See docs/upgrading.md"
    )]
    Outdated {
        /// The peer.
        node: String,
        /// The version at which it runs.
        cluster_version: u16,
    },
}

/// Decides with whom a node replicates. Each connection has a number of its own.
pub trait Greeter: fmt::Debug + Send + Sync {
    /// A greeting has arrived.
    ///
    /// # Errors
    /// The greeting is refused.
    fn on_greeting(
        &self,
        connection: u64,
        from: &Member,
        greeting: &[u8],
    ) -> Result<(), GreetingError>;

    /// A connection has ended.
    fn on_closed(&self, connection: u64);

    /// What this node says on a connection, and what happens there.
    fn answer(&self, connection: u64) -> (Vec<u8>, Verdict);

    /// Notifies when an answer may have changed.
    fn changes(&self) -> watch::Receiver<()>;

    /// What to tell a doctor if this node has met another cluster.
    fn split(&self) -> Option<String> {
        None
    }

    /// What to tell a doctor if this node is empty, and waits for others.
    fn waiting(&self) -> Option<String> {
        None
    }
}

/// The greetings of one connection.
#[derive(Debug)]
pub(super) struct Greetings {
    greeter: Arc<dyn Greeter>,
    changes: watch::Receiver<()>,
    number: u64,
    peer: Member,
    streams: Streams,
}

#[derive(Debug)]
struct Streams {
    sender: SendStream,
    last_sent: Vec<u8>,
    receiver: RecvStream,
    received: BytesMut,
    has_peer_ended: bool,
}

impl Greetings {
    /// Exchanges greetings until the two nodes may replicate.
    pub(super) async fn exchange(
        greeter: &Arc<dyn Greeter>,
        connection: &Connection,
        peer: Member,
        timeout: Duration,
    ) -> Result<Self, PeerError> {
        let exchanged = tokio::time::timeout(timeout, Self::begin(greeter, connection, peer)).await;
        let greetings = exchanged.map_err(|_elapsed| PeerError::Handshake(timeout))?;

        if let Err(PeerError::Greeting(refusal)) = &greetings {
            connection.close(CLOSE_PROTOCOL_ERROR, refusal.to_string().as_bytes());
        }
        greetings
    }

    /// Goes on with the greetings, and fails when the nodes may no longer replicate.
    pub(super) async fn keep_up(mut self) -> Result<(), PeerError> {
        let verdict = self.talk_while(Verdict::Replicate).await?;
        Err(refusal(verdict))
    }

    async fn begin(
        greeter: &Arc<dyn Greeter>,
        connection: &Connection,
        peer: Member,
    ) -> Result<Self, PeerError> {
        let changes = greeter.changes();
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let (greeting, _) = greeter.answer(number);
        let streams = Streams::open(connection, greeting).await?;

        let mut greetings = Self {
            greeter: Arc::clone(greeter),
            changes,
            number,
            peer,
            streams,
        };
        let verdict = greetings.talk_while(Verdict::Wait).await?;
        if verdict == Verdict::Replicate {
            return Ok(greetings);
        }

        greetings.streams.end(connection).await;
        Err(refusal(verdict))
    }

    /// Sends and receives greetings, and returns the first other verdict.
    async fn talk_while(&mut self, present: Verdict) -> Result<Verdict, PeerError> {
        loop {
            let (greeting, verdict) = self.greeter.answer(self.number);
            self.streams.send_if_new(greeting).await?;
            if verdict != present {
                return Ok(verdict);
            }

            tokio::select! {
                changed = self.changes.changed() => changed.map_err(|_closed| PeerError::ReceiverClosed)?,
                greeting = self.streams.receive() => self.greeter.on_greeting(self.number, &self.peer, &greeting?)?,
            }
        }
    }
}

impl Drop for Greetings {
    fn drop(&mut self) {
        self.greeter.on_closed(self.number);
    }
}

/// Lets two nodes hear of each other, without opening lanes.
pub(super) async fn greet_once(dialer: Dialer, greeter: Arc<dyn Greeter>) {
    if let Ok(connection) = dialer.connect().await
        && common_version(&connection) >= CLUSTER_VERSION_MIN
    {
        let peer = Member {
            node: dialer.peer.name.clone(),
            region: dialer.peer.region.clone(),
        };

        // The greeter remembers what it has heard, whatever the verdict.
        _ = Greetings::exchange(&greeter, &connection, peer, dialer.config.handshake_timeout).await;
    }
}

fn refusal(verdict: Verdict) -> PeerError {
    if verdict == Verdict::Apart {
        PeerError::Apart
    } else {
        PeerError::NotJoined
    }
}

impl Streams {
    async fn open(connection: &Connection, greeting: Vec<u8>) -> Result<Self, PeerError> {
        let mut sender = connection.open_uni().await?;
        send(&mut sender, &greeting).await?;

        Ok(Self {
            sender,
            last_sent: greeting,
            receiver: connection.accept_uni().await?,
            received: BytesMut::new(),
            has_peer_ended: false,
        })
    }

    async fn send_if_new(&mut self, greeting: Vec<u8>) -> Result<(), PeerError> {
        if greeting != self.last_sent {
            send(&mut self.sender, &greeting).await?;
            self.last_sent = greeting;
        }
        Ok(())
    }

    /// The next greeting. Nothing is lost if this is cancelled.
    async fn receive(&mut self) -> Result<BytesMut, PeerError> {
        loop {
            if let Some((length, rest)) = self.received.split_first_chunk() {
                let length = u32::from_be_bytes(*length) as usize;
                if length > GREETING_BYTES_MAX {
                    return Err(GreetingError::Unreadable(format!("it has {length} bytes")).into());
                }
                if rest.len() >= length {
                    self.received.advance(size_of::<u32>());
                    return Ok(self.received.split_to(length));
                }
            }

            // The peer has refused. This node still needs its own verdict, to tell the operator.
            if self.has_peer_ended {
                return std::future::pending().await;
            }
            match self.receiver.read_chunk(usize::MAX, true).await? {
                Some(chunk) => self.received.extend_from_slice(&chunk.bytes),
                None => self.has_peer_ended = true,
            }
        }
    }

    /// Waits until the peer has refused, too. Closing the connection before that could drop the greeting that tells it why.
    async fn end(&mut self, connection: &Connection) {
        // These calls fail only if the stream has ended already.
        _ = self.sender.finish();
        if connection.side().is_client() {
            // The other side closes, and may give a reason of its own.
            connection.closed().await;
        } else if !self.has_peer_ended {
            _ = self.receiver.read_to_end(GREETING_BYTES_MAX).await;
        }
    }
}

async fn send(stream: &mut SendStream, greeting: &[u8]) -> Result<(), PeerError> {
    let length = u32::try_from(greeting.len()).unwrap_or(u32::MAX);
    let framed = [&length.to_be_bytes(), greeting].concat();
    Ok(stream.write_all(&framed).await?)
}
