//! The configuration of QUIC (flow control, timeouts, congestion control, datagram sizes) and the UDP socket.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use aws_lc_rs::hmac;
use quinn::congestion::CubicConfig;
use quinn::{
    AckFrequencyConfig, AsyncUdpSocket, IdleTimeout, MtuDiscoveryConfig, Runtime, TokioRuntime,
    TransportConfig, VarInt,
};
use quinn_proto::HashedConnectionIdGenerator;
use socket2::{Domain, Protocol, Socket, Type};
use sterna_core::Duration;

use super::Identity;
use super::congestion::{INITIAL_WINDOW, REORDERING_SHARE, RemoteCongestion};
use super::lane::Lane;

/// The flow control window of a lane within a region, in bytes.
const REGION_STREAM_WINDOW: u32 = 8 << 20;
/// The same between regions: enough for 220 MB/s with a round-trip time of 150 ms. Only unacknowledged or unread data takes memory.
const REMOTE_STREAM_WINDOW: u32 = 32 << 20;
/// One for each lane, and one for the greetings.
#[expect(clippy::cast_possible_truncation, reason = "there are only a few")]
const STREAMS: u32 = Lane::ALL.len() as u32 + 1;
/// The UDP socket buffers, in bytes. They must hold the bursts of fast links with high latency.
const SOCKET_BUFFER: usize = 4 << 20;
/// Longest datagram within a region. QUIC passes up to ten datagrams at once to the kernel, which accepts 64 KiB.
const REGION_DATAGRAM_MAX: u16 = 6500;
/// Keep-alives per idle timeout. QUIC soon retransmits a lost one.
const KEEP_ALIVES_PER_IDLE: u32 = 3;
/// The same between regions, where keep-alives also reveal that a NAT has changed a port.
const REMOTE_KEEP_ALIVES_PER_IDLE: u32 = 6;
/// Between regions, a packet is lost when so many have overtaken it, because quinn would drop it on arrival. QUIC's usual three are
/// less than a millisecond on a fast link.
const REORDERING_PACKETS: u32 = 128;

/// Close codes. The other side logs the reason that is sent with them.
pub(super) const CLOSE_STOPPING: VarInt = VarInt::from_u32(0);
pub(super) const CLOSE_REPLACED: VarInt = VarInt::from_u32(1);
pub(super) const CLOSE_PROTOCOL_ERROR: VarInt = VarInt::from_u32(2);
/// The other side is no longer a node of the cluster.
pub(super) const CLOSE_REMOVED: VarInt = VarInt::from_u32(3);
/// The greetings do not allow the connection.
pub(super) const CLOSE_REFUSED: VarInt = VarInt::from_u32(4);

/// How far away a peer is. This determines the settings of QUIC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Distance {
    /// On this machine and in this region. Long datagrams work from the start.
    SameMachine,
    /// In this region.
    SameRegion,
    /// In another region. The link has a high latency.
    Remote,
}

impl Distance {
    pub(super) fn of(address: SocketAddr, is_remote: bool) -> Self {
        if is_remote {
            Self::Remote
        } else if address.ip().to_canonical().is_loopback() {
            Self::SameMachine
        } else {
            Self::SameRegion
        }
    }

    /// After this time without traffic, a connection sends a keep-alive.
    pub(super) fn keep_alive(self, idle_timeout: Duration) -> Duration {
        match self {
            Self::SameMachine | Self::SameRegion => idle_timeout / KEEP_ALIVES_PER_IDLE,
            Self::Remote => idle_timeout / REMOTE_KEEP_ALIVES_PER_IDLE,
        }
    }

    /// The flow control window of a connection, in bytes. It covers all lanes, so that a full lane does not block the others.
    pub(super) fn connection_window(self) -> u32 {
        self.stream_window() * STREAMS
    }

    fn stream_window(self) -> u32 {
        match self {
            Self::SameMachine | Self::SameRegion => REGION_STREAM_WINDOW,
            Self::Remote => REMOTE_STREAM_WINDOW,
        }
    }
}

/// The settings for a connection.
pub(super) fn transport(distance: Distance, idle_timeout: Duration) -> TransportConfig {
    let connection_window = distance.connection_window();
    let mut config = TransportConfig::default();
    config
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(STREAMS))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(VarInt::from_u32(distance.stream_window()))
        .receive_window(VarInt::from_u32(connection_window))
        .send_window(u64::from(connection_window))
        .max_idle_timeout(IdleTimeout::try_from(idle_timeout).ok())
        .keep_alive_interval(Some(distance.keep_alive(idle_timeout)));
    let mut discovery = MtuDiscoveryConfig::default();
    match distance {
        Distance::SameMachine => {
            config
                .initial_mtu(REGION_DATAGRAM_MAX)
                .initial_rtt(Duration::from_millis(20))
                .mtu_discovery_config(None)
                .ack_frequency_config(region_acknowledgements())
                .congestion_controller_factory(cubic());
        }
        Distance::SameRegion => {
            discovery.upper_bound(REGION_DATAGRAM_MAX);
            config
                .initial_rtt(Duration::from_millis(20))
                .mtu_discovery_config(Some(discovery))
                .ack_frequency_config(region_acknowledgements())
                .congestion_controller_factory(cubic());
        }
        Distance::Remote => {
            config
                .initial_rtt(Duration::from_millis(150))
                .mtu_discovery_config(Some(discovery))
                .packet_threshold(REORDERING_PACKETS)
                .time_threshold(1.0 + REORDERING_SHARE)
                .congestion_controller_factory(Arc::new(RemoteCongestion));
        }
    }
    config
}

/// Within a region, most datagrams are soon followed by one in the other direction, which can carry the acknowledgement.
fn region_acknowledgements() -> Option<AckFrequencyConfig> {
    let mut config = AckFrequencyConfig::default();
    config.ack_eliciting_threshold(VarInt::from_u32(10));
    config.max_ack_delay(Some(Duration::from_millis(5)));
    Some(config)
}

fn cubic() -> Arc<CubicConfig> {
    let mut cubic = CubicConfig::default();
    cubic.initial_window(INITIAL_WINDOW.into());
    Arc::new(cubic)
}

/// The settings of the endpoint: the longest datagram, and the keys for stateless resets.
///
/// After a crash, peers still use the connections of the old process. A stateless reset ends these at once, but only if it is signed
/// with the same key as before (RFC 9000, section 10.3). So the key is derived from the node's private key.
pub(super) fn endpoint(identity: &Identity) -> quinn::EndpointConfig {
    let secret = hmac::Key::new(hmac::HMAC_SHA256, identity.key.secret_der());
    let derive = |purpose: &[u8]| hmac::sign(&secret, purpose);
    let resets = hmac::Key::new(
        hmac::HMAC_SHA256,
        derive(b"sterna: stateless resets").as_ref(),
    );
    let mut config = quinn::EndpointConfig::new(Arc::new(resets));
    // Only packets with connection ids of this node are answered with a reset.
    let tag = derive(b"sterna: connection ids");
    let key = u64::from_be_bytes(*tag.as_ref().first_chunk().unwrap_or(&[0; 8]));
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(key)));
    if let Err(error) = config.max_udp_payload_size(REGION_DATAGRAM_MAX) {
        tracing::warn!(%error, "cannot use long datagrams");
    }

    // quinn skips packet numbers at random, which would make simulated tests differ from run to run.
    #[cfg(test)]
    config.rng_seed(Some([1; 32]));
    config
}

/// Binds a UDP socket with large buffers for [`super::Network::start`]. Port 0 selects a free port.
pub fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::DGRAM,
        Some(Protocol::UDP),
    )?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    enlarge_buffers(&socket);
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Linux silently uses smaller buffers than those that it is asked for. Other systems refuse.
fn enlarge_buffers(socket: &Socket) {
    for (what, result) in [
        ("receive", socket.set_recv_buffer_size(SOCKET_BUFFER)),
        ("send", socket.set_send_buffer_size(SOCKET_BUFFER)),
    ] {
        if let Err(error) = result {
            tracing::debug!(%error, what, "cannot enlarge the buffer of the UDP socket");
        }
    }
}

/// What to change if this machine does not allow large buffers for UDP sockets.
pub fn small_buffers() -> Option<String> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP)).ok()?;
    enlarge_buffers(&socket);
    let sizes = [socket.recv_buffer_size(), socket.send_buffer_size()];
    let smallest = sizes.into_iter().filter_map(Result::ok).min()?;
    buffer_advice(smallest).filter(|_| cfg!(target_os = "linux"))
}

/// `size` is twice the usable size, because Linux adds the same again for its own data.
fn buffer_advice(size: usize) -> Option<String> {
    let usable = size / 2;
    (usable < SOCKET_BUFFER).then(|| {
        format!(
            "Linux limits the buffers of UDP sockets to {} KiB, so that packets are lost in bursts: run \
             `sysctl -w net.core.rmem_max={SOCKET_BUFFER} net.core.wmem_max={SOCKET_BUFFER}`, add both settings to \
             /etc/sysctl.d, and restart the node",
            usable >> 10
        )
    })
}

/// Wraps a UDP socket without emulating a link. Must be called in a tokio runtime.
pub fn direct(socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    TokioRuntime.wrap_udp_socket(socket)
}

/// Converts an IPv4-mapped IPv6 address, as dual-stack sockets report it, to IPv4.
pub(super) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_buffers_are_reported_with_the_setting_to_change() {
        // Twice the default of net.core.rmem_max.
        let advice = buffer_advice(425_984).unwrap();
        assert!(
            advice.contains("208 KiB") && advice.contains("net.core.rmem_max=4194304"),
            "{advice}"
        );
        assert_eq!(buffer_advice(2 * SOCKET_BUFFER), None);
    }
}
