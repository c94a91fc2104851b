//! Sockets in memory, for tests. They use only tokio's clock, so with that clock paused, the speed of the machine does not matter.

use std::fmt;
use std::future::ready;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use futures_util::stream::{self, BoxStream, StreamExt as _};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use sterna_core::{Duration, RegionId};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::{Delivery, Wan};

/// More datagrams than flow control lets a connection have in flight.
const IN_FLIGHT_MAX: usize = 1 << 20;

/// The address at which others see a socket, as if it were behind a NAT.
#[derive(Clone, Debug)]
pub(crate) struct PublicAddress(Arc<Mutex<SocketAddr>>);

impl PublicAddress {
    /// Gives the socket another port. Datagrams to the old one are lost.
    pub(crate) fn rebind(&self) {
        let mut address = self.0.lock().unwrap();
        let port = address.port() - 1;
        address.set_port(port);
    }

    fn get(&self) -> SocketAddr {
        *self.0.lock().unwrap()
    }
}

struct Datagram {
    due: Instant,
    source: SocketAddr,
    destination: SocketAddr,
    contents: Vec<u8>,
}

pub(crate) struct SimulatedSocket {
    wan: Wan,
    local: (SocketAddr, RegionId),
    remote_region: RegionId,
    pub(crate) public: PublicAddress,
    outgoing: mpsc::Sender<Datagram>,
    incoming: Mutex<BoxStream<'static, Datagram>>,
}

impl Wan {
    /// Two sockets that send to each other over the link between their regions. Datagrams are never reordered.
    pub(crate) fn simulated_sockets(
        &self,
        ends: [(SocketAddr, RegionId); 2],
    ) -> [Arc<SimulatedSocket>; 2] {
        let [a, b] = ends;
        let [(to_a, at_a), (to_b, at_b)] = ends.map(|_| mpsc::channel::<Datagram>(IN_FLIGHT_MAX));
        [(a, b, to_b, at_a), (b, a, to_a, at_b)].map(|(local, remote, outgoing, queue)| {
            let arriving = stream::unfold(queue, |mut queue| async move {
                let datagram = queue.recv().await?;
                sleep_until(datagram.due).await;
                Some((datagram, queue))
            });

            let public = PublicAddress(Arc::new(Mutex::new(local.0)));
            let own = public.clone();
            let incoming = arriving.filter(move |it| ready(it.destination == own.get()));
            Arc::new(SimulatedSocket {
                wan: self.clone(),
                local,
                remote_region: remote.1,
                public,
                outgoing,
                incoming: Mutex::new(incoming.fuse().boxed()),
            })
        })
    }

    /// Sets the buffers of all links, as the time to send their content.
    pub(crate) fn set_buffers(&self, buffer: Duration) {
        for link in self.lock().links.values_mut() {
            link.buffer = Some(buffer);
        }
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
        let (from, to, datagram) = (self.local.1, self.remote_region, transmit.contents);
        if let Delivery::At(due) = self.wan.pass(Instant::now(), from, to, datagram.len()) {
            // The other socket may be gone.
            _ = self.outgoing.try_send(Datagram {
                due,
                source: self.public.get(),
                destination: transmit.destination,
                contents: datagram.to_vec(),
            });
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
        let length = datagram.contents.len();
        bufs[0][..length].copy_from_slice(&datagram.contents);
        (meta[0].addr, meta[0].len, meta[0].stride) = (datagram.source, length, length);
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
