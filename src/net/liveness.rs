//! Detects at once that the process of a peer has died.
//!
//! QUIC detects it only by a timeout. But the kernel closes the TCP connections of a process that ends, for whatever reason. So each
//! node keeps an idle TCP connection to the QUIC port of every other node in its region. When the connection closes, the node
//! connects again. If that is refused, the process is dead, and the node closes the QUIC connection. If TCP is blocked, only the
//! timeout remains.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use socket2::{SockRef, TcpKeepalive};
use sterna_core::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::peer::Peer;

/// Connections that are accepted at one time. Others stay in the kernel's backlog, which has the same effect.
const CONNECTIONS_MAX: usize = 256;
/// The system probes a silent connection after this time, and then at this interval.
const KEEPALIVE: Duration = Duration::from_secs(5);
/// The first pause after a connection has closed. The process may need some time to end.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// The pause between attempts to connect to a peer that is down.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Accepts connections and keeps them open until the node stops.
pub(super) async fn listen(address: SocketAddr, stop: CancellationToken) {
    let listener = match TcpListener::bind(address).await {
        Ok(listener) => listener,
        Err(error) => {
            tracing::warn!(%address, %error, "cannot listen on TCP: if this process dies, other nodes detect it later");
            return;
        }
    };
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => _ = connections.spawn(closed(stream)),
                // For example, too many open files.
                Err(_) => tokio::time::sleep(PAUSE_MAX).await,
            },
        }
    }
}

/// Closes the QUIC connection to a peer whenever its process has died.
pub(super) async fn watch(peer: Arc<Peer>) {
    let mut addresses = peer.last_address.subscribe();
    loop {
        let address = *addresses.borrow_and_update();
        let ended = async {
            match address {
                Some(address) => process_end(address).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = peer.stop.cancelled() => return,
            Ok(()) = addresses.changed() => {}
            () = ended => {
                tracing::debug!(node = peer.own_name, peer = peer.name, "its process has ended");
                peer.disconnect("the process is gone");
            }
        }
    }
}

/// Waits until a process has listened on this address and then ended.
async fn process_end(address: SocketAddr) {
    let mut was_up = false;
    let mut pause = PAUSE_MIN;
    loop {
        let started_at = Instant::now();
        match TcpStream::connect(address).await {
            Ok(stream) => {
                was_up = true;
                closed(stream).await;
            }
            Err(error) if was_up && error.kind() == io::ErrorKind::ConnectionRefused => return,
            Err(_) => pause = PAUSE_MAX,
        }
        // Back off, because a proxy may accept connections and close them at once.
        pause = if started_at.elapsed() < PAUSE_MAX {
            (pause * 2).min(PAUSE_MAX)
        } else {
            PAUSE_MIN
        };
        tokio::time::sleep(pause).await;
    }
}

/// Waits until the peer closes the connection, or its machine no longer answers. Peers send no data on it.
async fn closed(mut stream: TcpStream) {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE);
    if let Err(error) = SockRef::from(&stream).set_tcp_keepalive(&keepalive) {
        tracing::debug!(%error, "cannot enable TCP keepalive");
    }
    _ = stream.read(&mut [0]).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn death_is_told_from_a_lost_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let process = async {
            // The first connection is lost, but the process lives.
            drop(listener.accept().await.unwrap());
            drop(listener.accept().await.unwrap());
            drop(listener);
        };
        tokio::join!(process_end(address), process);
    }
}
