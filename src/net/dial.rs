//! Connects to one peer, at whichever of its addresses it answers.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quinn::{ClientConfig, ConnectError, Connection, ConnectionError, Endpoint};
use tokio::time::{Instant, timeout_at};

use sterna_core::Duration;

use super::config::NetConfig;
use super::peer::Peer;
use super::tls::Tls;
use super::transport::{Distance, transport};

/// If an address does not answer within this time, the next one is tried as well. Longer than most round trips.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(400);
/// The same if there is no time to wait for an answer. The pause lets one handshake end first, so that the others are cancelled.
const URGENT_NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(10);
/// QUIC doubles the pauses between its first packets. With a further handshake after this time, one leaves about every second.
const NEXT_HANDSHAKE_AFTER: Duration = Duration::from_secs(2);
/// Addresses of one name that are tried.
const ADDRESSES_MAX: usize = 8;
/// The server name in the TLS handshake. It has no meaning: peers are identified by their certificates, not by host names.
pub(super) const SERVER_NAME: &str = "sterna";

#[derive(Debug)]
pub(super) struct Dialer {
    pub(super) config: Arc<NetConfig>,
    pub(super) endpoint: Endpoint,
    pub(super) tls: Arc<Tls>,
    pub(super) peer: Arc<Peer>,
}

/// Why a peer could not be reached.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("look up {name}: {error}")]
    Name { name: String, error: io::Error },
    #[error("{0}")]
    Tls(#[from] rustls::Error),
    #[error("{0}")]
    Connect(#[from] ConnectError),
    #[error("{address}: {error}")]
    Connection {
        address: SocketAddr,
        error: ConnectionError,
    },
    #[error("{address}: no answer within {timeout:?}")]
    Timeout {
        address: SocketAddr,
        timeout: Duration,
    },
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    All(Vec<Self>),
}

impl DialError {
    /// Whether an address has not answered at all.
    pub(super) fn is_silence(&self) -> bool {
        match self {
            Self::Timeout { .. } => true,
            Self::Connection { error, .. } => *error == ConnectionError::TimedOut,
            Self::All(errors) => errors.iter().any(Self::is_silence),
            Self::Name { .. } | Self::Tls(_) | Self::Connect(_) => false,
        }
    }
}

impl Dialer {
    /// Connects to the address that answers first. The address of the last connection gets a head start.
    pub(super) async fn connect(&self) -> Result<Connection, DialError> {
        self.connect_to_any(NEXT_ADDRESS_AFTER).await
    }

    /// Tries all addresses nearly at once. That of the last connection may belong to a NAT, which lets no other connection in there.
    pub(super) async fn connect_urgently(&self) -> Result<Connection, DialError> {
        self.connect_to_any(URGENT_NEXT_ADDRESS_AFTER).await
    }

    async fn connect_to_any(&self, pause: Duration) -> Result<Connection, DialError> {
        let last = *self.peer.last_address.borrow();
        let mut names = self.peer.addresses.borrow().clone();
        if let Some(last) = last {
            let last = last.to_string();
            names.retain(|name| *name != last);
            names.insert(0, last);
        }

        let attempts = names.into_iter().map(|it| self.connect_to_name(it, pause));
        first_success(attempts, pause).await
    }

    async fn connect_to_name(
        &self,
        name: String,
        pause: Duration,
    ) -> Result<Connection, DialError> {
        let found = look_up(&name, self.config.handshake_timeout).await;
        let addresses = found
            .map_err(|error| DialError::Name { name, error })?
            .into_iter();
        first_success(addresses.map(|it| self.connect_to_address(it)), pause).await
    }

    async fn connect_to_address(&self, address: SocketAddr) -> Result<Connection, DialError> {
        let mut config = ClientConfig::new(self.tls.client(self.peer.node)?);
        let distance = Distance::of(address, self.peer.is_remote);
        config.transport_config(Arc::new(transport(distance, self.config.idle_timeout)));

        let timeout = self.config.handshake_timeout;
        let deadline = Instant::now() + timeout;
        let mut handshakes = FuturesUnordered::new();
        while Instant::now() < deadline {
            handshakes.push(
                self.endpoint
                    .connect_with(config.clone(), address, SERVER_NAME)?,
            );

            let next_at = deadline.min(Instant::now() + NEXT_HANDSHAKE_AFTER);
            if let Ok(Some(connected)) = timeout_at(next_at, handshakes.next()).await {
                return connected.map_err(|error| DialError::Connection { address, error });
            }
        }
        Err(DialError::Timeout { address, timeout })
    }
}

/// Resolves host:port to at most [`ADDRESSES_MAX`] addresses.
pub(super) async fn look_up(name: &str, timeout: Duration) -> io::Result<Vec<SocketAddr>> {
    let addresses = tokio::time::timeout(timeout, tokio::net::lookup_host(name)).await??;
    Ok(addresses.take(ADDRESSES_MAX).collect())
}

/// Starts the attempts `pause` apart, and cancels the others when one succeeds.
async fn first_success<T>(
    attempts: impl Iterator<Item = impl Future<Output = Result<T, DialError>>>,
    pause: Duration,
) -> Result<T, DialError> {
    let attempts = attempts.zip(0..).map(|(attempt, before)| async move {
        tokio::time::sleep(pause * before).await;
        attempt.await
    });
    let mut attempts: FuturesUnordered<_> = attempts.collect();
    let mut errors = Vec::new();
    while let Some(ended) = attempts.next().await {
        match ended {
            Ok(success) => return Ok(success),
            Err(error) => errors.push(error),
        }
    }
    Err(DialError::All(errors))
}
