//! Sockets in memory, for tests. They use only tokio's clock, so with that clock paused, the speed of the machine does not matter.

use std::collections::BTreeMap;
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

/// The addresses at which others see a socket, as if it were behind a NAT.
#[derive(Clone, Debug)]
pub(crate) struct PublicAddress(Arc<Mutex<Nat>>);

#[derive(Debug)]
struct Nat {
    /// Anybody can reach the socket here.
    forwarded: SocketAddr,
    /// The address that was last given out.
    latest: SocketAddr,
    /// The public address for each remote one. `None` if all see `forwarded`.
    flows: Option<BTreeMap<SocketAddr, SocketAddr>>,
}

impl PublicAddress {
    /// From now on, each flow that the socket begins gets a port of its own, which only the other end of that flow can use.
    pub(crate) fn track_flows(&self) {
        self.0.lock().unwrap().flows = Some(BTreeMap::new());
    }

    /// Gives the socket or its flows other ports. Datagrams to the old ones are lost, but a NAT with flows keeps its forwarded port.
    pub(crate) fn rebind(&self) {
        let nat = &mut *self.0.lock().unwrap();
        match &mut nat.flows {
            Some(flows) => {
                for public in flows.values_mut() {
                    *public = next_port(&mut nat.latest);
                }
            }
            None => nat.forwarded = next_port(&mut nat.latest),
        }
    }

    fn source_for(&self, destination: SocketAddr) -> SocketAddr {
        let nat = &mut *self.0.lock().unwrap();
        let Some(flows) = &mut nat.flows else {
            return nat.forwarded;
        };

        let flow = flows.entry(destination);
        *flow.or_insert_with(|| next_port(&mut nat.latest))
    }

    fn admits(&self, datagram: &Datagram) -> bool {
        let nat = &mut *self.0.lock().unwrap();
        let is_forwarded = datagram.destination == nat.forwarded;
        let Some(flows) = &mut nat.flows else {
            return is_forwarded;
        };

        if is_forwarded {
            flows.entry(datagram.source).or_insert(nat.forwarded);
        }
        is_forwarded || flows.get(&datagram.source) == Some(&datagram.destination)
    }
}

fn next_port(address: &mut SocketAddr) -> SocketAddr {
    address.set_port(address.port() - 1);
    *address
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
    /// Two sockets that send to each other over the link between their regions. Datagrams keep their order, even when the link
    /// becomes shorter, unless it has reordering from the start.
    pub(crate) fn simulated_sockets(
        &self,
        ends: [(SocketAddr, RegionId); 2],
    ) -> [Arc<SimulatedSocket>; 2] {
        let has_reordering = self.links().iter().any(|link| link.shape.reorder > 0.0);
        let [a, b] = ends;
        let [(to_a, at_a), (to_b, at_b)] = ends.map(|_| mpsc::channel::<Datagram>(IN_FLIGHT_MAX));
        [(a, b, to_b, at_a), (b, a, to_a, at_b)].map(|(local, remote, outgoing, queue)| {
            let sent = stream::unfold(queue, |mut queue| async move {
                Some((queue.recv().await?, queue))
            });
            let arriving = if has_reordering {
                sent.map(arrive).buffer_unordered(IN_FLIGHT_MAX).boxed()
            } else {
                sent.then(arrive).boxed()
            };

            let public = PublicAddress(Arc::new(Mutex::new(Nat {
                forwarded: local.0,
                latest: local.0,
                flows: None,
            })));
            let own = public.clone();
            let incoming = arriving.filter(move |it| ready(own.admits(it)));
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

async fn arrive(datagram: Datagram) -> Datagram {
    sleep_until(datagram.due).await;
    datagram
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
                source: self.public.source_for(transmit.destination),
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
