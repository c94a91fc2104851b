//! A connection to a peer: opens its lanes, sends and receives messages, and closes it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::select_all;
use quinn::{Connection, ConnectionError, ReadError, RecvStream, SendStream, WriteError};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use sterna_core::node::Message;
use sterna_core::{Duration, NodeId};

use super::compression::Compressor;
use super::config::{NetEvent, ReceivePermit};
use super::frame::{FrameError, FrameReader, compress};
use super::greeting::{GreetingError, Greetings};
use super::lane::Lane;
use super::peer::{Peer, add};
use super::tls::common_version;
use super::transport::{CLOSE_PROTOCOL_ERROR, CLOSE_REPLACED, CLOSE_STOPPING};

/// Chunks of a stream that are read at once.
const CHUNKS_MAX: usize = 32;
/// When received messages have this size, they are delivered before the next frame is decoded.
const EVENT_BYTES_FULL: usize = 256 << 10;
/// The size that one permit of [`EventSender`] stands for.
const PERMIT_BYTES: usize = 1 << 10;
/// When compression has saved this many bytes of changes, that is reported at once. Small writes cause no event.
const REPORT_SAVED_BYTES: u64 = 16 << 10;

/// Delivers events to the event loop, and limits the memory of received messages.
#[derive(Clone, Debug)]
pub(super) struct EventSender {
    events: mpsc::Sender<NetEvent>,
    permits: Arc<Semaphore>,
    /// For [`Lane::Published`], so that many published messages do not hold up the others.
    published_permits: Arc<Semaphore>,
    permits_max: u32,
}

impl EventSender {
    pub(super) fn new(events: mpsc::Sender<NetEvent>, bytes_max: usize) -> Self {
        let permits = (bytes_max / PERMIT_BYTES).clamp(1, Semaphore::MAX_PERMITS);
        Self {
            events,
            permits: Arc::new(Semaphore::new(permits)),
            published_permits: Arc::new(Semaphore::new(permits)),
            permits_max: u32::try_from(permits).unwrap_or(u32::MAX),
        }
    }

    async fn send(&self, event: NetEvent) -> Result<(), PeerError> {
        let sent = self.events.send(event).await;
        sent.map_err(|_closed| PeerError::ReceiverClosed)
    }

    /// Counts what compression has saved. If the queue of events is full, a later report includes it.
    fn report_saved(&self, peer: &Peer, bytes: usize) {
        let saved_bytes = &peer.counters.saved_bytes;
        add(saved_bytes, bytes);

        if saved_bytes.load(Ordering::Relaxed) >= REPORT_SAVED_BYTES
            && let Ok(slot) = self.events.try_reserve()
        {
            slot.send(NetEvent::Report {
                peer: peer.node,
                report: peer.take_report(),
            });
        }
    }

    async fn deliver(
        &self,
        from: NodeId,
        lane: Lane,
        messages: Vec<Message>,
        bytes: usize,
    ) -> Result<(), PeerError> {
        debug_assert!(!messages.is_empty(), "the event promises a message");
        let count = u32::try_from(bytes.div_ceil(PERMIT_BYTES)).unwrap_or(u32::MAX);
        let permits = if lane == Lane::Published {
            &self.published_permits
        } else {
            &self.permits
        };
        let permit = Arc::clone(permits)
            .acquire_many_owned(count.min(self.permits_max))
            .await
            .map_err(|_closed| PeerError::ReceiverClosed)?;
        let event = NetEvent::Messages {
            from,
            lane,
            messages,
            permit: ReceivePermit { _permit: permit },
        };
        // The event loop ends before the network. The connection must stay until the peer has its last responses.
        _ = self.send(event).await;
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    #[error("{0}")]
    Connection(#[from] ConnectionError),
    #[error("read: {0}")]
    Read(#[from] ReadError),
    #[error("write: {0}")]
    Write(#[from] WriteError),
    #[error("the peer ended a stream")]
    Ended,
    #[error(
        "the peer opened an unknown or a second lane: it may be of a later release, see `sterna upgrade status`"
    )]
    Lane,
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("the handshake took longer than {0:?}")]
    Handshake(Duration),
    #[error("{0}")]
    Greeting(#[from] GreetingError),
    #[error("the two nodes have the data of different clusters: see `sterna status`")]
    Apart,
    #[error("one of the two nodes has not joined the cluster yet")]
    NotJoined,
    #[error("zstd: {0}")]
    Zstd(#[from] io::Error),
    #[error("the event loop has ended")]
    ReceiverClosed,
    #[error("a task of the connection failed: {0}")]
    Task(#[from] JoinError),
}

impl PeerError {
    /// Whether the peer violated the protocol.
    pub(super) fn is_protocol_error(&self) -> bool {
        matches!(
            self,
            Self::Ended | Self::Lane | Self::Frame(_) | Self::Greeting(_)
        )
    }
}

/// A connection with all its lanes open in both directions.
#[derive(Debug)]
pub(super) struct PeerConnection {
    pub(super) connection: Connection,
    /// When this node began to dial, or the first packet of the peer arrived.
    pub(super) began_at: Instant,
    /// When all lanes were open.
    pub(super) opened_at: Instant,
    greetings: Box<Greetings>,
    senders: Vec<(Lane, SendStream)>,
    receivers: Vec<(Lane, RecvStream)>,
}

#[derive(Debug)]
pub(super) enum ConnectionEnd {
    /// The network stops.
    Stopped,
    /// There is a new connection with the peer.
    Replaced(PeerConnection),
    /// The connection was closed or lost.
    Lost(PeerError),
}

impl PeerConnection {
    /// Opens our lanes and waits for the peer's. When they are open, the peer has accepted this node.
    pub(super) async fn establish(
        connection: Connection,
        greetings: Greetings,
        began_at: Instant,
        timeout: Duration,
    ) -> Result<Self, PeerError> {
        let opened =
            tokio::time::timeout(timeout, Self::open_lanes(&connection, greetings, began_at));
        match opened.await {
            Ok(Ok(established)) => Ok(established),
            Ok(Err(error)) => {
                if error.is_protocol_error() {
                    connection.close(CLOSE_PROTOCOL_ERROR, error.to_string().as_bytes());
                }
                Err(error)
            }
            Err(_elapsed) => {
                connection.close(CLOSE_PROTOCOL_ERROR, b"no lanes in time");
                Err(PeerError::Handshake(timeout))
            }
        }
    }

    /// The accepting node opens its last lane only after it has all lanes of the dialing node. So the connection is established there
    /// first, which `Origin::replaces` relies on.
    async fn open_lanes(
        connection: &Connection,
        greetings: Greetings,
        began_at: Instant,
    ) -> Result<Self, PeerError> {
        let [first @ .., last] = Lane::ALL;
        let version = common_version(connection);

        let mut senders = Vec::with_capacity(Lane::ALL.len());
        for lane in first.into_iter().filter(|it| it.is_in(version)) {
            senders.push(open_lane(connection, lane).await?);
        }
        let receivers;
        if connection.side().is_server() {
            receivers = accept_lanes(connection).await?;
            senders.push(open_lane(connection, last).await?);
        } else {
            senders.push(open_lane(connection, last).await?);
            receivers = accept_lanes(connection).await?;
        }
        Ok(Self {
            connection: connection.clone(),
            began_at,
            opened_at: Instant::now(),
            greetings: Box::new(greetings),
            senders,
            receivers,
        })
    }

    /// Closes a connection that is not needed.
    pub(super) fn close(self) {
        let reason = b"there is another connection";
        self.connection.close(CLOSE_REPLACED, reason);
    }

    /// Sends and receives messages until the connection ends, the network stops, or another connection replaces this one.
    pub(super) async fn run(
        self,
        peer: &Arc<Peer>,
        events: &EventSender,
        replaced: impl Future<Output = Self>,
    ) -> ConnectionEnd {
        let (connection, stop) = (self.connection.clone(), &peer.stop);
        peer.open(&connection);
        let connected = events.send(NetEvent::Connected { peer: peer.node });
        if !matches!(stop.run_until_cancelled(connected).await, Some(Ok(()))) {
            connection.close(CLOSE_STOPPING, b"the node stops");
            peer.close();
            return ConnectionEnd::Stopped;
        }
        let address = connection.remote_address();
        tracing::debug!(node = peer.own_name, peer = peer.name, %address, "connected");
        let mut tasks = self.start(peer, events);
        let ended = tokio::select! {
            established = replaced => {
                connection.close(CLOSE_REPLACED, b"there is a new connection");
                ConnectionEnd::Replaced(established)
            }
            Some(ended) = tasks.join_next() => if stop.is_cancelled() {
                // The peer closes the connection after it has read everything.
                connection.closed().await;
                ConnectionEnd::Stopped
            } else {
                on_task_ended(&connection, ended.unwrap_or_else(|failed| Err(failed.into())))
            },
        };
        tasks.shutdown().await;
        peer.close();
        let disconnected = events.send(NetEvent::Disconnected { peer: peer.node });
        match stop.run_until_cancelled(disconnected).await {
            Some(Ok(())) => ended,
            Some(Err(_)) | None => ConnectionEnd::Stopped,
        }
    }

    fn start(self, peer: &Arc<Peer>, events: &EventSender) -> JoinSet<Result<(), PeerError>> {
        let mut tasks = JoinSet::new();
        tasks.spawn(self.greetings.keep_up());
        let writers = self.senders.into_iter().map(|(lane, stream)| {
            let (peer, events) = (Arc::clone(peer), events.clone());
            Box::pin(write_lane(peer, events, lane, stream))
        });
        // In one task, so that messages on several lanes share datagrams.
        let first_ended = select_all(writers);
        let connection = self.connection;
        tasks.spawn(async move {
            let (ended, _, _others) = first_ended.await;
            if ended.is_ok() {
                // The network is stopping. The peer closes the connection when it has read the lane `Requests`. The other lanes stay open
                // until then, because the end of any lane makes the peer close the connection.
                connection.closed().await;
            }
            ended
        });
        for (lane, stream) in self.receivers {
            tasks.spawn(read_lane(Arc::clone(peer), events.clone(), lane, stream));
        }
        tasks
    }
}

async fn open_lane(connection: &Connection, lane: Lane) -> Result<(Lane, SendStream), PeerError> {
    let mut stream = connection.open_uni().await?;
    // If the stream has ended, the write below fails.
    let _is_open = stream.set_priority(lane.priority()).is_ok();
    stream.write_all(&[lane as u8]).await?;
    Ok((lane, stream))
}

async fn accept_lanes(connection: &Connection) -> Result<Vec<(Lane, RecvStream)>, PeerError> {
    let version = common_version(connection);
    let mut lanes = Vec::from_iter(Lane::ALL.into_iter().filter(|it| it.is_in(version)));

    let mut receivers = Vec::with_capacity(lanes.len());
    while !lanes.is_empty() {
        let mut stream = connection.accept_uni().await?;
        let mut first = [0];
        stream.read(&mut first).await?.ok_or(PeerError::Ended)?;
        let [first] = first;
        let position = lanes.iter().position(|lane| *lane as u8 == first);
        let lane = lanes.remove(position.ok_or(PeerError::Lane)?);
        receivers.push((lane, stream));
    }
    Ok(receivers)
}

fn on_task_ended(connection: &Connection, result: Result<(), PeerError>) -> ConnectionEnd {
    let Err(error) = result else {
        connection.close(CLOSE_STOPPING, b"the peer stops");
        return ConnectionEnd::Lost(ConnectionError::LocallyClosed.into());
    };
    // The close reason of the connection says more than the error of one stream.
    let reason = connection.close_reason();
    connection.close(CLOSE_PROTOCOL_ERROR, error.to_string().as_bytes());
    if matches!(error, PeerError::ReceiverClosed) {
        ConnectionEnd::Stopped
    } else {
        ConnectionEnd::Lost(reason.map_or(error, PeerError::Connection))
    }
}

/// Writes the queue of a lane to its stream. Messages that arrive during a write are sent together in the next one. When the network
/// stops, only the lane `Requests` is flushed, so that the peer gets its responses.
async fn write_lane(
    peer: Arc<Peer>,
    events: EventSender,
    lane: Lane,
    mut stream: SendStream,
) -> Result<(), PeerError> {
    let mut compressor = Compressor::new(lane, peer.is_remote)?;
    loop {
        let mut frames = tokio::select! {
            biased;
            frames = peer.lane(lane).take() => frames,
            () = peer.stop.cancelled(), if lane == Lane::Requests => {
                // Fails only if the stream has already ended.
                _ = stream.finish();
                _ = stream.stopped().await;
                return Ok(());
            }
        };
        if peer.is_compressed.load(Ordering::Relaxed) {
            let plain_bytes = frames.len();
            frames = compress(frames, &mut compressor)?;
            if lane == Lane::Changes && peer.is_remote {
                events.report_saved(&peer, plain_bytes.saturating_sub(frames.len()));
            }
        }
        add(&peer.counters.sent_bytes, frames.len());
        stream.write_chunk(frames).await?;
    }
}

/// Reads a lane and delivers its messages. If the event loop is slow, this waits, and flow control slows the peer down.
async fn read_lane(
    peer: Arc<Peer>,
    events: EventSender,
    lane: Lane,
    mut stream: RecvStream,
) -> Result<(), PeerError> {
    let mut reader = FrameReader::new(lane)?;
    let mut chunks = [const { Bytes::new() }; CHUNKS_MAX];
    loop {
        let count = stream.read_chunks(&mut chunks).await?;
        // The peer has ended the stream because it stops.
        let Some(count) = count else { return Ok(()) };
        for chunk in chunks.iter_mut().take(count) {
            let chunk = std::mem::take(chunk);
            add(&peer.counters.received_bytes, chunk.len());
            reader.extend(&chunk);
        }
        deliver_frames(&peer, &events, lane, &mut reader).await?;
    }
}

async fn deliver_frames(
    peer: &Peer,
    events: &EventSender,
    lane: Lane,
    reader: &mut FrameReader,
) -> Result<(), PeerError> {
    let mut messages = Vec::new();
    let mut bytes = 0;
    loop {
        let read = reader.next(&mut messages)?;
        bytes += read.unwrap_or(0);
        if !messages.is_empty() && (read.is_none() || bytes >= EVENT_BYTES_FULL) {
            add(&peer.counters.received_messages, messages.len());
            events
                .deliver(peer.node, lane, std::mem::take(&mut messages), bytes)
                .await?;
            bytes = 0;
        }
        if read.is_none() {
            return Ok(());
        }
    }
}
