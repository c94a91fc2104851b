//! Links between regions that have a rate and a queue, and the QUIC connections that share them.
//!
//! Each lane of a connection is a reliable, ordered stream. The connections of a link take turns packet by packet, and each sends from its
//! most urgent lane. The lanes from `Changes` on take turns. Congestion control is ideal: it keeps the router's queue full, and loses
//! nothing. Nothing is compressed.

use std::collections::{BTreeMap, VecDeque};

use sterna_core::node::Message;
use sterna_core::replicate::RegionMessage;
use sterna_core::{NodeId, RegionId, codec};
use sterna_test_support::history::SimResult;

use crate::simulation::{MILLISECOND, SECOND};

const PACKET_BYTES: u64 = 1_200;
/// How long a packet waits in the router of a full link. Not even an urgent message overtakes it there.
const ROUTER_QUEUE: u64 = 20 * MILLISECOND;
/// A lane drops messages beyond this. `net` queues 16 MiB, and its writer holds as much again.
const LANE_BYTES_MAX: u64 = 32 << 20;

/// The lanes of `net`, the most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Lane {
    Control,
    Consensus,
    Requests,
    Feedback,
    Changes,
    Published,
    Bulk,
}

impl Lane {
    pub(crate) fn of(message: &Message) -> Self {
        match message {
            Message::Hello { .. }
            | Message::Greeting(..)
            | Message::IsMember { .. }
            | Message::Removed(_)
            | Message::Leading(_)
            | Message::Inventory(_)
            | Message::CloseTime(..)
            | Message::Report(_)
            | Message::LogPositions(_)
            | Message::DiskDelay(_)
            | Message::Unheard
            | Message::Handicaps(_)
            | Message::Colocate
            | Message::ClusterVersion(_) => Self::Control,
            Message::Consensus(_) => Self::Consensus,
            Message::Request { .. }
            | Message::Response { .. }
            | Message::Goodbye { .. }
            | Message::Forward(_)
            | Message::Traceable(..)
            | Message::ClientStatuses(_)
            | Message::ProcessEnds { .. }
            | Message::Tracking(_) => Self::Requests,
            Message::Link(_) if message.is_feedback() => Self::Feedback,
            Message::Link(_) => Self::Changes,
            Message::Region { message, .. } => match **message {
                RegionMessage::StreamStatus(..)
                | RegionMessage::Pinned { .. }
                | RegionMessage::Watermark(_)
                | RegionMessage::WantWatermarks { .. } => Self::Feedback,
                RegionMessage::Stream(_)
                | RegionMessage::Status(_)
                | RegionMessage::Page(_)
                | RegionMessage::Truncated(_) => Self::Changes,
                RegionMessage::DigestRequest(_) | RegionMessage::DigestResponse(_) => Self::Bulk,
                RegionMessage::IdleRequest { .. } | RegionMessage::IdleResponse { .. } => {
                    Self::Requests
                }
            },
            Message::FetchSnapshot { .. }
            | Message::Snapshot { .. }
            | Message::SnapshotGone { .. } => Self::Bulk,
            Message::Published(_)
            | Message::Subscribers(_)
            | Message::Inquiry(_)
            | Message::Parcel(_)
            | Message::Connections(_) => Self::Published,
        }
    }
}

/// A message on its way.
pub(crate) struct Envelope {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) lane: Lane,
    pub(crate) message: Message,
}

/// The speed of a link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) bytes_per_second: u64,
    /// One way, in microseconds.
    pub(crate) delay: u64,
}

/// Whether a link carries packets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LinkState {
    Up,
    /// It is cut, but its connections have not timed out yet. Messages wait.
    Stalled,
    /// It has no connections. Messages are dropped.
    Down,
}

/// All links that have a rate, by the sending and the receiving region.
#[derive(Default)]
pub(crate) struct Links {
    links: BTreeMap<(RegionId, RegionId), Link>,
    /// When the first router has room for packets that wait.
    next_at: Option<u64>,
}

/// One direction between two regions.
struct Link {
    shape: Shape,
    state: LinkState,
    /// The connections that have something to send, in the order of their turns.
    turns: VecDeque<Connection>,
    /// When the router has sent all packets that it has now.
    busy_until: u64,
    sent_bytes: u64,
}

struct Connection {
    from: NodeId,
    to: NodeId,
    /// None of them is empty.
    streams: BTreeMap<Lane, Stream>,
    packets: u64,
}

#[derive(Default)]
struct Stream {
    /// Each with its unsent bytes.
    messages: VecDeque<(u64, Envelope)>,
    unsent_bytes: u64,
    /// The number of its last packet in the connection.
    last_packet: u64,
}

impl Links {
    /// Sets the speed of both directions between two regions.
    pub(crate) fn set_shape(&mut self, one: RegionId, other: RegionId, shape: Shape) {
        for route in [(one, other), (other, one)] {
            let link = self.links.entry(route).or_insert(Link {
                shape,
                state: LinkState::Up,
                turns: VecDeque::new(),
                busy_until: 0,
                sent_bytes: 0,
            });
            link.shape = shape;
        }
    }

    /// Sets the state of both directions between two regions.
    pub(crate) fn set_state(&mut self, one: RegionId, other: RegionId, state: LinkState) {
        for route in [(one, other), (other, one)] {
            if let Some(link) = self.links.get_mut(&route) {
                link.state = state;
                if state == LinkState::Down {
                    link.turns.clear();
                }
            }
        }
        self.plan();
    }

    /// `None` if no link with a rate joins the regions.
    pub(crate) fn state(&self, route: (RegionId, RegionId)) -> Option<LinkState> {
        self.links.get(&route).map(|link| link.state)
    }

    /// Queues a message.
    pub(crate) fn push(&mut self, route: (RegionId, RegionId), envelope: Envelope) -> SimResult {
        let link = self.links.get_mut(&route).ok_or("there is no such link")?;
        if link.state != LinkState::Down {
            link.push(codec::size(&envelope.message) as u64, envelope);
            self.plan();
        }
        Ok(())
    }

    /// Drops what waits in the connections for whose sender and receiver `is_closed` holds.
    pub(crate) fn close(&mut self, is_closed: impl Fn(NodeId, NodeId) -> bool) {
        for link in self.links.values_mut() {
            link.turns.retain(|it| !is_closed(it.from, it.to));
        }
    }

    /// When [`Self::transmit`] is due. That may be in the past.
    pub(crate) fn next_at(&self) -> u64 {
        self.next_at.unwrap_or(u64::MAX)
    }

    /// Fills the queues of the routers. Returns the messages whose last packet is among these, each with the time of its arrival.
    pub(crate) fn transmit(&mut self, now: u64) -> Vec<(u64, Envelope)> {
        let mut arrivals = Vec::new();
        for link in self.links.values_mut() {
            while link.has_packets() && link.busy_until < now + ROUTER_QUEUE {
                arrivals.extend(link.send_packet(now));
            }
        }
        self.plan();
        arrivals
    }

    /// The bytes that one region has sent to another.
    pub(crate) fn sent_bytes(&self, from: RegionId, to: RegionId) -> u64 {
        self.links
            .get(&(from, to))
            .map_or(0, |link| link.sent_bytes)
    }

    /// The bytes that all links have carried.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.links.values().map(|link| link.sent_bytes).sum()
    }

    /// The bytes that wait in the memory of all senders.
    pub(crate) fn queued_bytes(&self) -> u64 {
        let connections = self.links.values().flat_map(|link| &link.turns);
        let streams = connections.flat_map(|connection| connection.streams.values());
        streams.map(|stream| stream.unsent_bytes).sum()
    }

    fn plan(&mut self) {
        let waiting = self.links.values().filter(|link| link.has_packets());
        let first_idle = waiting.map(|link| link.busy_until).min();
        self.next_at = first_idle.map(|at| at.saturating_sub(ROUTER_QUEUE / 2));
    }
}

impl Link {
    fn has_packets(&self) -> bool {
        self.state == LinkState::Up && !self.turns.is_empty()
    }

    fn push(&mut self, bytes: u64, envelope: Envelope) {
        let Envelope { from, to, .. } = envelope;
        let mut turns = self.turns.iter_mut();
        if let Some(connection) = turns.find(|it| it.from == from && it.to == to) {
            return connection.push(bytes, envelope);
        }

        let mut connection = Connection {
            from,
            to,
            streams: BTreeMap::new(),
            packets: 0,
        };
        connection.push(bytes, envelope);
        self.turns.push_back(connection);
    }

    /// Returns the message that the packet completes, with the time of its arrival.
    fn send_packet(&mut self, now: u64) -> Option<(u64, Envelope)> {
        let mut connection = self.turns.pop_front()?;
        let (bytes, completed) = connection.take_packet()?;
        if !connection.streams.is_empty() {
            self.turns.push_back(connection);
        }

        let took = (bytes * SECOND).div_ceil(self.shape.bytes_per_second);
        self.busy_until = self.busy_until.max(now) + took;
        self.sent_bytes += bytes;
        Some((self.busy_until + self.shape.delay, completed?))
    }
}

impl Connection {
    fn push(&mut self, bytes: u64, envelope: Envelope) {
        let stream = self.streams.entry(envelope.lane).or_default();
        if stream.unsent_bytes < LANE_BYTES_MAX {
            stream.unsent_bytes += bytes;
            stream.messages.push_back((bytes, envelope));
        }
    }

    /// Returns the size of the next packet, and the message that it completes.
    fn take_packet(&mut self) -> Option<(u64, Option<Envelope>)> {
        let streams = self.streams.iter_mut();
        let (&lane, stream) =
            streams.min_by_key(|(lane, stream)| (Lane::Changes.min(**lane), stream.last_packet))?;
        self.packets += 1;
        stream.last_packet = self.packets;

        let (unsent, _) = stream.messages.front_mut()?;
        let bytes = PACKET_BYTES.min(*unsent);
        *unsent -= bytes;
        stream.unsent_bytes -= bytes;
        if *unsent > 0 {
            return Some((bytes, None));
        }

        let (_, envelope) = stream.messages.pop_front()?;
        if stream.messages.is_empty() {
            self.streams.remove(&lane);
        }
        Some((bytes, Some(envelope)))
    }
}

#[cfg(test)]
mod tests {
    use sterna_core::node::{Inquiry, InquiryBody};

    use super::*;

    /// Sends messages, each with its sender, lane and size, over a link of 1 MB/s. Returns their arrivals, in tenths of a second.
    fn arrivals<const N: usize>(messages: [(u32, Lane, usize); N]) -> [u64; N] {
        let route = (RegionId(1), RegionId(2));
        let mut links = Links::default();
        links.set_shape(
            route.0,
            route.1,
            Shape {
                bytes_per_second: 1_000_000,
                delay: 150 * MILLISECOND,
            },
        );

        let mut arrived = Vec::new();
        for (id, (from, lane, bytes)) in (0..).zip(messages) {
            let from = NodeId(from);
            let to = NodeId(9);
            let body = InquiryBody::Question(vec![0; bytes].into());
            let message = Message::Inquiry(Box::new(Inquiry {
                keyspace: None,
                id,
                asker: from,
                target: to,
                body,
            }));
            links
                .push(
                    route,
                    Envelope {
                        from,
                        to,
                        lane,
                        message,
                    },
                )
                .unwrap();
            arrived.extend(links.transmit(0));
        }
        while let Some(now) = links.next_at {
            arrived.extend(links.transmit(now));
        }

        let mut times = [0; N];
        for (at, envelope) in arrived {
            if let Message::Inquiry(inquiry) = envelope.message {
                times[usize::try_from(inquiry.id).unwrap()] = at / (SECOND / 10);
            }
        }
        times
    }

    #[test]
    fn a_large_message_delays_its_lane_but_no_more_urgent_one() {
        let messages = [
            (1, Lane::Changes, 8_000_000),
            (1, Lane::Changes, 10),
            (1, Lane::Feedback, 10),
        ];
        assert_eq!(arrivals(messages), [81, 81, 1]);
    }

    #[test]
    fn changes_and_snapshots_share_a_connection_evenly() {
        let messages = [(1, Lane::Changes, 3_000_000), (1, Lane::Bulk, 1_000_000)];
        assert_eq!(arrivals(messages), [41, 21]);
    }

    #[test]
    fn connections_share_a_link_evenly() {
        let messages = [(1, Lane::Changes, 3_000_000), (2, Lane::Bulk, 1_000_000)];
        assert_eq!(arrivals(messages), [41, 21]);
    }
}
