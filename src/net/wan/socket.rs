//! The socket between QUIC and UDP, and the queue in which datagrams wait for their delivery time.

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use quinn::udp::{EcnCodepoint, RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::time::Instant;

use sterna_core::RegionId;

use super::{Delivery, Wan};

/// The capacity of a [`DelayQueue`] in bytes, enough for 200 MB/s with a one-way latency of 150 ms.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// A UDP socket whose datagrams to other regions pass the emulated links.
#[derive(Debug)]
pub(super) struct WanSocket {
    pub(super) inner: Arc<dyn AsyncUdpSocket>,
    pub(super) wan: Wan,
    pub(super) own_region: RegionId,
    pub(super) queue: Arc<DelayQueue>,
}

impl WanSocket {
    fn pass(&self, now: Instant, to: RegionId, transmit: &Transmit<'_>, contents: &[u8]) -> bool {
        match self.wan.pass(now, self.own_region, to, contents.len()) {
            Delivery::Immediate => return false,
            Delivery::Lost => {}
            Delivery::At(due) => {
                let datagram = Datagram {
                    destination: transmit.destination,
                    ecn: transmit.ecn,
                    src_ip: transmit.src_ip,
                    contents: contents.into(),
                };
                if !self.queue.push(due, datagram) {
                    self.wan.count_lost(self.own_region, to);
                }
            }
        }
        true
    }
}

impl Drop for WanSocket {
    fn drop(&mut self) {
        self.queue.close();
    }
}

impl AsyncUdpSocket for WanSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.inner).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let region = self.wan.region_of(transmit.destination);
        let Some(to) = region.filter(|region| *region != self.own_region) else {
            return self.inner.try_send(transmit);
        };
        let now = Instant::now();
        let whole = transmit.contents.len().max(1);
        let segment = transmit.segment_size.unwrap_or(whole).max(1);
        for contents in transmit.contents.chunks(segment) {
            if !self.pass(now, to, transmit, contents) {
                return self.inner.try_send(transmit);
            }
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.inner.poll_recv(cx, bufs, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}

#[derive(Debug)]
struct Datagram {
    destination: SocketAddr,
    ecn: Option<EcnCodepoint>,
    src_ip: Option<IpAddr>,
    contents: Box<[u8]>,
}

/// The delayed datagrams of one socket.
#[derive(Debug, Default)]
pub(super) struct DelayQueue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct QueueState {
    /// By delivery time, then by order of sending.
    datagrams: BTreeMap<(Instant, u64), Datagram>,
    pushed: u64,
    bytes: usize,
    is_closed: bool,
}

impl DelayQueue {
    /// Adds a datagram. Returns false if the queue is full.
    fn push(&self, due: Instant, datagram: Datagram) -> bool {
        let mut state = self.lock();
        if state.bytes + datagram.contents.len() > QUEUE_BYTES_MAX {
            return false;
        }
        let first = state.datagrams.first_key_value();
        let is_first = first.is_none_or(|((first, _), _)| due < *first);
        state.bytes += datagram.contents.len();
        state.pushed += 1;
        let number = state.pushed;
        state.datagrams.insert((due, number), datagram);
        drop(state);
        if is_first {
            self.changed.notify_one();
        }
        true
    }

    fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// Sends the datagrams when they are due, until the socket is dropped. Runs in a thread of its own, because tokio's timers are
    /// up to two milliseconds late.
    pub(super) fn deliver(&self, socket: &dyn AsyncUdpSocket) {
        let mut state = self.lock();
        while !state.is_closed {
            let now = Instant::now();
            let Some(first) = state.datagrams.first_entry() else {
                state = wait(self.changed.wait(state));
                continue;
            };
            let due = first.key().0;
            if due > now {
                (state, _) = wait(self.changed.wait_timeout(state, due - now));
                continue;
            }
            let datagram = first.remove();
            state.bytes -= datagram.contents.len();
            drop(state);
            send(socket, &datagram);
            state = self.lock();
        }
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn wait<T>(woken: Result<T, PoisonError<T>>) -> T {
    woken.unwrap_or_else(PoisonError::into_inner)
}

fn send(socket: &dyn AsyncUdpSocket, datagram: &Datagram) {
    let transmit = Transmit {
        destination: datagram.destination,
        ecn: datagram.ecn,
        contents: &datagram.contents,
        segment_size: None,
        src_ip: datagram.src_ip,
    };
    if let Err(error) = socket.try_send(&transmit) {
        // Datagrams may be lost: QUIC retransmits.
        tracing::debug!(%error, "datagram not sent");
    }
}
