//! Notices that a connection between regions has fallen silent, well before its idle timeout.
//!
//! Only acknowledgements count. If a NAT gives this node's packets a new port, the peer drops them, but its own packets may still
//! arrive at the forwarded port.

use quinn::{Connection, VarInt};
use sterna_core::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::congestion::acknowledged_at;
use super::transport::Distance;

/// How often a silent connection is checked. quinn has no event for an acknowledgement.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Covers a delayed acknowledgement and late timers.
const MARGIN: Duration = Duration::from_millis(50);
/// The least time to wait for an answer. It covers delayed acknowledgements and a busy peer.
const ANSWER_TIMEOUT_MIN: Duration = Duration::from_millis(200);
/// The pause between pings. There are several, because the link may lose some.
const PING_INTERVAL: Duration = Duration::from_millis(20);

/// A time in which the peer acknowledges nothing.
#[derive(Debug)]
pub(super) struct Silence<'a> {
    connection: &'a Connection,
    /// The time of the last acknowledgement.
    since: Instant,
}

impl<'a> Silence<'a> {
    /// Pings an idle connection, and waits until an answer is overdue. `None` if the connection is not set up for another region.
    pub(super) async fn wait_for(connection: &'a Connection, keep_alive: Duration) -> Option<Self> {
        loop {
            let since = acknowledged_at(connection)?;
            let silence = Self { connection, since };
            let answer_time = connection.rtt() + MARGIN;

            // The ping arrives just before the peer would send a keep-alive, and so takes its place.
            sleep_until(since + keep_alive.saturating_sub(answer_time)).await;
            if !silence.lasts() {
                continue;
            }
            silence.ping();
            sleep(answer_time).await;

            // That ping or its answer may have been lost.
            _ = timeout(connection.rtt(), silence.ping_until_ended()).await;
            if silence.lasts() {
                return Some(silence);
            }
        }
    }

    /// The time within which the peer answers if it can be reached.
    pub(super) fn answer_timeout(&self) -> Duration {
        (2 * self.connection.rtt()).max(ANSWER_TIMEOUT_MIN)
    }

    /// Pings the peer until it answers. After a cut, a healthy connection would stay silent until one of its timers expires.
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

    /// Whether the peer has still not answered.
    pub(super) fn lasts(&self) -> bool {
        acknowledged_at(self.connection) == Some(self.since)
    }

    /// Waits until the peer answers.
    pub(super) async fn ended(self) {
        while self.lasts() {
            sleep(CHECK_INTERVAL).await;
        }
    }
}
