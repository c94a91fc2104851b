//! Notices that a connection between regions has fallen silent, well before its idle timeout.

use quinn::{Connection, VarInt};
use sterna_core::Duration;
use tokio::time::{Instant, sleep};

use super::transport::Distance;

/// How often the connection is checked in each keep-alive interval. quinn has no event for a received packet.
const CHECKS_PER_KEEP_ALIVE: u32 = 5;
/// The least time to wait for an answer. It covers delayed acknowledgements and a busy peer.
const ANSWER_TIMEOUT_MIN: Duration = Duration::from_millis(200);
/// The pause between pings. There are several, because the link may lose some.
const PING_INTERVAL: Duration = Duration::from_millis(20);

/// A time in which nothing arrives on a connection.
#[derive(Debug)]
pub(super) struct Silence<'a> {
    connection: &'a Connection,
    keep_alive: Duration,
    since: Instant,
    /// The datagrams that had arrived before.
    received: u64,
}

impl<'a> Silence<'a> {
    /// Waits until the answer to a keep-alive is overdue.
    pub(super) async fn wait_for(connection: &'a Connection, keep_alive: Duration) -> Self {
        loop {
            let silence = Self {
                connection,
                keep_alive,
                since: Instant::now(),
                received: connection.stats().udp_rx.datagrams,
            };
            while silence.lasts() {
                if silence.since.elapsed() >= keep_alive + silence.answer_timeout() {
                    return silence;
                }
                sleep(keep_alive / CHECKS_PER_KEEP_ALIVE).await;
            }
        }
    }

    /// The time within which the peer answers if it can be reached.
    pub(super) fn answer_timeout(&self) -> Duration {
        (2 * self.connection.rtt()).max(ANSWER_TIMEOUT_MIN)
    }

    /// Pings the peer until something arrives. After a cut, a healthy connection would stay silent until one of its timers expires.
    pub(super) async fn ping_until_ended(&self) {
        while self.lasts() {
            self.ping();
            sleep(PING_INTERVAL).await;
        }
    }

    /// quinn has no call for a ping. But it announces a window that has grown, and the peer must acknowledge that.
    fn ping(&self) {
        let window = Distance::Remote.connection_window();
        for bytes in [window - 1, window] {
            self.connection.set_receive_window(VarInt::from_u32(bytes));
        }
    }

    /// Whether still nothing has arrived.
    pub(super) fn lasts(&self) -> bool {
        self.connection.stats().udp_rx.datagrams == self.received
    }

    /// Waits until something arrives.
    pub(super) async fn ended(self) {
        while self.lasts() {
            sleep(self.keep_alive / CHECKS_PER_KEEP_ALIVE).await;
        }
    }
}
