//! Sends messages between nodes: QUIC with mutual TLS, one connection for each pair of nodes, one stream for each [`Lane`].
//!
//! Any message may be dropped because a lane is full or the connection is lost. No message is repeated. Messages on the same lane of
//! the same connection keep their order.
//!
//! Invariants:
//! - All messages of a connection come between its [`NetEvent::Connected`] and [`NetEvent::Disconnected`]. Connections with the same
//!   peer do not overlap.
//! - No lane opens before the [`Greeter`] has accepted the peer.
//! - A full or slow lane does not block another one, because each has its own flow control window.

mod accept;
mod certs;
mod compression;
mod config;
mod congestion;
mod connection;
mod connector;
mod dial;
mod frame;
mod greeting;
mod https;
mod identity;
mod lane;
mod liveness;
mod network;
mod peer;
mod probe;
mod silence;
mod tls;
mod transport;
pub mod wan;

#[cfg(test)]
mod tests;

pub use certs::{CertError, Pem, Subject, make_ca, make_certificate, make_node, read_certificate};
pub use config::{NetConfig, NetEvent, NetStats, PeerInfo, ReceivePermit};
pub use greeting::{Greeter, GreetingError};
pub use https::{AdminCertificate, AdminError, HttpTls, Sni};
pub use identity::{Expiries, Identity, IdentityError, PeerName};
pub use lane::Lane;
pub use network::{Network, NetworkError};
pub use probe::{ClockOffset, Inbound, PathQuality, PeerStatus, Probe, Prober, Reply, Tcp};
pub use transport::{bind, direct, small_buffers};
