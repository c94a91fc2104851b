//! Accepts connections within limits, and closes them so that the last reply arrives.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use socket2::TcpKeepalive;
use sterna_net::{AdminCertificate, HttpTls, Sni};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::metrics::Metrics;

/// Time limit of a TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// The first byte of a client that speaks TLS.
const TLS_HANDSHAKE: u8 = 22;
/// The idle time before the first TCP keepalive probe.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// The interval of keepalive probes. Several fit into [`Protocol::STALL_MAX`], so one lost probe ends no connection.
const PROBE_EVERY: Duration = Duration::from_secs(5);
/// Without [`Protocol::STALL_MAX`], a connection ends after this many unanswered probes: two minutes in all.
const PROBES_MAX: u32 = 21;
/// After the last reply, a connection is read for this long and this many bytes. Closing it with unread bytes would
/// reset it, and the client might lose the reply.
const LINGER_MAX: Duration = Duration::from_secs(30);
const LINGER_BYTES_MAX: usize = 256 << 20;
/// A client that sends nothing for this long has received its reply. Also the time limit for a refused connection.
const LINGER_SILENCE_MAX: Duration = Duration::from_secs(1);
/// Time limit of a connection beyond the limit, and of its handshake or the head of its request.
const SPARE_MAX: Duration = Duration::from_secs(10);
pub(crate) const SPARE_STEP_MAX: Duration = Duration::from_secs(1);
/// Connections beyond the limit that get a refusal, or the answer to a probe, at one time. Further ones are closed without a reply.
pub const REFUSALS_MAX: usize = 64;
/// When this many connections are beyond the limit, each new one closes the oldest, to leave room for probes.
const REFUSALS_KEPT: usize = 48;
/// A stopping server still takes requests for this long, so that those on their way are answered.
const LAST_REQUESTS: Duration = Duration::from_secs(1);
/// Pause after an error of `accept`, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The limit of open client connections. All servers of a process share it, as they share the limit of open files.
#[derive(Clone, Debug)]
pub struct Connections {
    free: Arc<Semaphore>,
    refusals: Arc<Semaphore>,
    /// These end the connections beyond the limit, the oldest first.
    evictions: Arc<Mutex<VecDeque<CancellationToken>>>,
}

impl Connections {
    /// Allows `max` connections. Further ones are refused and closed.
    pub fn new(max: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(max)),
            refusals: Arc::new(Semaphore::new(REFUSALS_MAX)),
            evictions: Arc::default(),
        }
    }

    /// Lets a connection beyond the limit run until too many newer ones have come.
    fn until_evicted<F: Future>(&self, work: F) -> impl Future<Output = ()> + use<F> {
        let mut evictions = self
            .evictions
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        evictions.retain(|it| !it.is_cancelled());
        if evictions.len() >= REFUSALS_KEPT
            && let Some(oldest) = evictions.pop_front()
        {
            oldest.cancel();
        }

        let eviction = CancellationToken::new();
        evictions.push_back(eviction.clone());
        async move {
            eviction.run_until_cancelled(work).await;
            eviction.cancel();
        }
    }
}

impl Default for Connections {
    fn default() -> Self {
        Self::new(10_000)
    }
}

/// The other side of a connection.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) address: SocketAddr,
    /// The client's certificate, if it is an administrator's.
    pub(crate) admin: Option<Box<AdminCertificate>>,
    /// The connection is beyond the limit, and may only send one probe.
    pub(crate) is_spare: bool,
}

/// Why a connection is closed before its first request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rejection {
    TooManyConnections,
    /// The client does not speak TLS.
    NeedsTls,
}

/// Serves connections.
pub(crate) trait Protocol: Send + Sync + 'static {
    /// TCP user timeout: a client that reads nothing for this long is disconnected, so that its reply does not stay in memory.
    const STALL_MAX: Option<Duration> = Some(Duration::from_secs(30));

    /// Whether [`Self::serve`] also gets the connections beyond the limit.
    const HAS_PROBES: bool = false;

    /// Decides which certificate a client gets if it names no server.
    fn sni(&self) -> Sni {
        Sni::Optional
    }

    /// Serves a connection until it ends, and returns it unless it can be closed at once. After `close`, it takes no further requests.
    fn serve<S>(
        &self,
        stream: S,
        client: Client,
        close: &CancellationToken,
    ) -> impl Future<Output = Option<S>> + Send
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    /// The bytes to send before closing a rejected connection.
    fn reject(&self, why: Rejection) -> Vec<u8>;
}

/// What a [`Listener`] needs beside its protocol.
#[derive(Debug)]
pub(crate) struct ListenOptions {
    /// `None` is plain TCP.
    pub(crate) tls: Option<Arc<HttpTls>>,
    pub(crate) connections: Connections,
    pub(crate) metrics: Arc<Metrics>,
    /// Time that a stopping server gives to its last requests before it closes their connections.
    pub(crate) stop_max: Duration,
}

/// Accepts connections and serves each in a task of its own.
pub(crate) struct Listener<P> {
    protocol: Arc<P>,
    options: ListenOptions,
    tasks: TaskTracker,
    stop: CancellationToken,
    /// Once cancelled, connections take no further requests.
    close: CancellationToken,
    /// Once cancelled, connections end at once.
    abort: CancellationToken,
}

impl<P: Protocol> Listener<P> {
    pub(crate) fn new(protocol: P, options: ListenOptions, stop: CancellationToken) -> Self {
        Self {
            protocol: Arc::new(protocol),
            options,
            tasks: TaskTracker::new(),
            stop,
            close: CancellationToken::new(),
            abort: CancellationToken::new(),
        }
    }

    /// Accepts connections until `stop`, then answers the last requests, within [`ListenOptions::stop_max`].
    pub(crate) async fn run(self, listener: TcpListener) {
        let mut ends = pin!(async {
            self.stop.cancelled().await;
            // The grace period ends early if no connection is left.
            self.tasks.close();
            _ = tokio::time::timeout(LAST_REQUESTS, self.tasks.wait()).await;
        });
        loop {
            let accepted = tokio::select! {
                biased;
                () = &mut ends => break,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, address)) => self.accept(stream, address),
                Err(error) => {
                    tracing::warn!(%error, "accept connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        self.accept_last(listener);
        self.close.cancel();
        let stopped = tokio::time::timeout(self.options.stop_max, self.tasks.wait());
        if stopped.await.is_err() {
            self.abort.cancel();
            self.tasks.wait().await;
        }
    }

    /// Accepts the connections in the listen backlog, which may already have sent a request.
    fn accept_last(&self, listener: TcpListener) {
        let Ok(listener) = listener.into_std() else {
            return;
        };
        while let Ok((stream, address)) = listener.accept() {
            let stream = stream
                .set_nonblocking(true)
                .and_then(|()| TcpStream::from_std(stream));
            if let Ok(stream) = stream {
                self.accept(stream, address);
            }
        }
    }

    fn accept(&self, stream: TcpStream, address: SocketAddr) {
        let connections = &self.options.connections;
        let Connections { free, refusals, .. } = connections;
        if let Ok(permit) = Arc::clone(free).try_acquire_owned() {
            self.options.metrics.connections.inc();
            return self.spawn(self.connection(permit, false).run(stream, address));
        }

        match Arc::clone(refusals).try_acquire_owned() {
            Ok(permit) if P::HAS_PROBES => {
                let served = self.connection(permit, true).run(stream, address);
                let served = Box::pin(tokio::time::timeout(SPARE_MAX, served));
                return self.spawn(connections.until_evicted(served));
            }
            // A client that speaks TLS would not understand the answer.
            Ok(permit) if self.options.tls.is_none() => {
                let reply = self.protocol.reject(Rejection::TooManyConnections);
                self.spawn(connections.until_evicted(async move {
                    refuse(stream, reply).await;
                    drop(permit);
                }));
            }
            Ok(_) | Err(_) => {}
        }
        self.options.metrics.connections_refused.inc();
    }

    fn connection(&self, permit: OwnedSemaphorePermit, is_spare: bool) -> Connection<P> {
        Connection {
            protocol: Arc::clone(&self.protocol),
            tls: self.options.tls.clone(),
            metrics: Arc::clone(&self.options.metrics),
            close: self.close.clone(),
            is_spare,
            _permit: permit,
        }
    }

    fn spawn(&self, work: impl Future + Send + 'static) {
        let abort = self.abort.clone();

        // Without the box, the task would have room for several copies of it.
        let work = Box::pin(work);
        self.tasks.spawn(async move {
            abort.run_until_cancelled(work).await;
        });
    }
}

struct Connection<P> {
    protocol: Arc<P>,
    tls: Option<Arc<HttpTls>>,
    metrics: Arc<Metrics>,
    close: CancellationToken,
    is_spare: bool,
    _permit: OwnedSemaphorePermit,
}

impl<P: Protocol> Connection<P> {
    async fn run(self, stream: TcpStream, address: SocketAddr) {
        if let Err(error) = configure::<P>(&stream) {
            tracing::debug!(%error, "configure connection");
            return;
        }
        let Some(tls) = &self.tls else {
            let client = Client {
                address,
                admin: None,
                is_spare: self.is_spare,
            };
            return self.serve(stream, client).await;
        };
        let mut first = [0];
        let peeked = tokio::time::timeout(self.limit(HANDSHAKE_MAX), stream.peek(&mut first)).await;
        if matches!(peeked, Ok(Ok(1))) && first != [TLS_HANDSHAKE] {
            return refuse(stream, self.protocol.reject(Rejection::NeedsTls)).await;
        }
        match tokio::time::timeout(
            self.limit(HANDSHAKE_MAX),
            tls.accept(stream, self.protocol.sni()),
        )
        .await
        {
            Ok(Ok((stream, admin))) => {
                let client = Client {
                    address,
                    admin,
                    is_spare: self.is_spare,
                };
                Box::pin(self.serve(stream, client)).await;
            }
            Ok(Err(error)) => tracing::debug!(%error, %address, "TLS handshake"),
            Err(_too_slow) => {}
        }
    }

    async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        client: Client,
    ) {
        if let Some(stream) = self.protocol.serve(stream, client, &self.close).await {
            linger(stream, self.limit(LINGER_MAX)).await;
        }
    }

    /// A spare connection must soon make room for the next.
    fn limit(&self, usual: Duration) -> Duration {
        if self.is_spare { SPARE_STEP_MAX } else { usual }
    }
}

impl<P> Drop for Connection<P> {
    fn drop(&mut self) {
        if !self.is_spare {
            self.metrics.connections.dec();
        }
    }
}

fn configure<P: Protocol>(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(stream);
    // A client that has vanished must not keep its connection.
    let probes = TcpKeepalive::new()
        .with_time(SILENCE_MAX)
        .with_interval(PROBE_EVERY);
    socket.set_tcp_keepalive(&probes.with_retries(PROBES_MAX))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(P::STALL_MAX)?;
    Ok(())
}

/// Closes a connection after the client has received the last reply.
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin, max: Duration) {
    let drained = async {
        stream.shutdown().await?;
        let mut buffer = vec![0; 16 << 10];
        let mut drained = 0;
        while drained < LINGER_BYTES_MAX {
            match tokio::time::timeout(LINGER_SILENCE_MAX, stream.read(&mut buffer)).await {
                Err(_) | Ok(Ok(0)) => break,
                Ok(bytes) => drained += bytes?,
            }
        }
        Ok::<_, std::io::Error>(())
    };
    if let Ok(Err(error)) = tokio::time::timeout(max, drained).await {
        tracing::trace!(%error, "close connection");
    }
}

/// Sends `reply` without reading the request, and closes the connection.
async fn refuse(mut stream: TcpStream, reply: Vec<u8>) {
    match tokio::time::timeout(LINGER_SILENCE_MAX, stream.write_all(&reply)).await {
        Ok(Ok(())) => linger(stream, LINGER_SILENCE_MAX).await,
        Ok(Err(error)) => tracing::trace!(%error, "refuse connection"),
        Err(_too_slow) => {}
    }
}
