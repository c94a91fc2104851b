//! Sockets in memory, for tests. They use only tokio's clock, so with that clock paused, the speed of the machine does not matter.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use futures_util::stream::{self, BoxStream, StreamExt as _};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use sterna_core::RegionId;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::{Delivery, Wan};

/// More datagrams than flow control lets a connection have in flight.
const IN_FLIGHT_MAX: usize = 1 << 20;

struct SimulatedSocket {
    wan: Wan,
    local: (SocketAddr, RegionId),
    remote: (SocketAddr, RegionId),
    outgoing: mpsc::Sender<(Instant, Vec<u8>)>,
    incoming: Mutex<BoxStream<'static, Vec<u8>>>,
}

impl Wan {
    /// Two sockets that send to each other over the link between their regions. Datagrams are never reordered.
    pub(crate) fn simulated_sockets(
        &self,
        ends: [(SocketAddr, RegionId); 2],
    ) -> [Arc<dyn AsyncUdpSocket>; 2] {
        let [a, b] = ends;
        let [(to_a, at_a), (to_b, at_b)] = ends.map(|_| mpsc::channel(IN_FLIGHT_MAX));
        [(a, b, to_b, at_a), (b, a, to_a, at_b)].map(|(local, remote, outgoing, queue)| {
            let incoming = stream::unfold(queue, |mut queue| async move {
                let (due, datagram) = queue.recv().await?;
                sleep_until(due).await;
                Some((datagram, queue))
            });
            Arc::new(SimulatedSocket {
                wan: self.clone(),
                local,
                remote,
                outgoing,
                incoming: Mutex::new(incoming.fuse().boxed()),
            }) as Arc<dyn AsyncUdpSocket>
        })
    }
}

impl fmt::Debug for SimulatedSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedSocket").finish_non_exhaustive()
    }
}

impl AsyncUdpSocket for SimulatedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let (from, to, datagram) = (self.local.1, self.remote.1, transmit.contents);
        if let Delivery::At(due) = self.wan.pass(Instant::now(), from, to, datagram.len()) {
            // The other socket may be gone.
            _ = self.outgoing.try_send((due, datagram.to_vec()));
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let Poll::Ready(Some(datagram)) = self.incoming.lock().unwrap().poll_next_unpin(cx) else {
            return Poll::Pending;
        };
        let length = datagram.len();
        bufs[0][..length].copy_from_slice(&datagram);
        (meta[0].addr, meta[0].len, meta[0].stride) = (self.remote.0, length, length);
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local.0)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
