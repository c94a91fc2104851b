//! Lanes: a stream for each kind of message, with a bounded send queue.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;

use sterna_core::Feature;
use sterna_core::node::Message;
use sterna_core::replicate::RegionMessage;

use super::frame::{DropReason, FrameBuffer};

/// A kind of message. Each lane has its own stream, so a lane does not wait for the others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Lane {
    /// Small messages about nodes, such as [`Message::Hello`].
    Control,
    /// Raft messages.
    Consensus,
    /// Forwarded requests and their responses. Also invalidations of tracked keys, which responses must not overtake.
    Requests,
    /// Changes for other regions.
    Changes,
    /// Snapshots.
    Bulk,
    /// Pub/sub messages, subscriber counts, and the inquiries that clients cause. The event loop handles none of these.
    Published,
    /// Statuses and receipts between regions, which must not wait behind the changes.
    Feedback,
    /// The inquiries by which nodes look after the cluster. Clients cannot fill it, so a busy node does not seem dead.
    Questions,
}

impl Lane {
    /// All lanes, the most urgent first.
    pub const ALL: [Self; 8] = [
        Self::Control,
        Self::Consensus,
        Self::Requests,
        Self::Feedback,
        Self::Questions,
        Self::Changes,
        Self::Published,
        Self::Bulk,
    ];

    /// Whether a connection of this cluster version has the lane.
    pub(super) fn is_in(self, cluster_version: u16) -> bool {
        self != Self::Questions || Feature::QuestionLane.is_in(cluster_version)
    }

    /// The priority of the lane's stream. Lanes of equal priority take turns packet by packet, so none starves another: a backlog may
    /// last for hours, and so may the snapshot that a strong keyspace needs for its quorum.
    pub(super) fn priority(self) -> i32 {
        let like = match self {
            Self::Control | Self::Consensus | Self::Requests => self,
            Self::Feedback | Self::Questions | Self::Changes | Self::Published | Self::Bulk => {
                Self::Changes
            }
        };
        -(like as i32)
    }

    /// The lane of a message. Only the sender of an inquiry knows whether it belongs in [`Self::Questions`] instead.
    pub fn of(message: &Message) -> Self {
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
                // Clients may wait for the eviction, so it must not wait behind changes.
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

/// The encoded messages that wait to be written to the stream of a lane.
#[derive(Debug)]
pub(super) struct LaneQueue {
    queue: Mutex<QueueState>,
    filled: Notify,
    bytes_max: usize,
    messages_max: usize,
}

#[derive(Debug, Default)]
struct QueueState {
    is_connected: bool,
    frames: FrameBuffer,
    messages: usize,
}

impl LaneQueue {
    pub(super) fn new(bytes_max: usize, messages_max: usize) -> Self {
        Self {
            queue: Mutex::default(),
            filled: Notify::new(),
            bytes_max,
            messages_max,
        }
    }

    /// Queues a message; never blocks.
    pub(super) fn push(&self, message: &Message) -> Result<(), DropReason> {
        let mut queue = self.lock();
        if !queue.is_connected {
            return Err(DropReason::NotConnected);
        }

        if queue.messages >= self.messages_max || queue.frames.len() >= self.bytes_max {
            return Err(DropReason::QueueFull);
        }
        queue.frames.push(message, self.bytes_max)?;
        queue.messages += 1;
        let was_empty = queue.messages == 1;
        drop(queue);
        if was_empty {
            self.filled.notify_one();
        }
        Ok(())
    }

    /// Waits for messages and takes all of them. Only one task may call this at a time.
    pub(super) async fn take(&self) -> Bytes {
        loop {
            {
                let mut queue = self.lock();
                if queue.messages > 0 {
                    queue.messages = 0;
                    return queue.frames.take();
                }
            }
            self.filled.notified().await;
        }
    }

    /// Starts with an empty queue, for a new connection.
    pub(super) fn open(&self) {
        *self.lock() = QueueState {
            is_connected: true,
            ..QueueState::default()
        };
    }

    /// Drops the queued messages and all later ones.
    pub(super) fn close(&self) {
        *self.lock() = QueueState::default();
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use sterna_core::node::ConsensusMessages;

    use super::*;

    fn message() -> Message {
        Message::Consensus(ConsensusMessages::default())
    }

    #[tokio::test]
    async fn queue_is_bounded_and_closes() {
        let queue = LaneQueue::new(1 << 20, 2);
        assert_eq!(queue.push(&message()), Err(DropReason::NotConnected));
        queue.open();
        assert_eq!(queue.push(&message()), Ok(()));
        assert_eq!(queue.push(&message()), Ok(()));
        assert_eq!(queue.push(&message()), Err(DropReason::QueueFull));
        assert!(!queue.take().await.is_empty());
        assert_eq!(queue.push(&message()), Ok(()));
        queue.close();
        assert_eq!(queue.push(&message()), Err(DropReason::NotConnected));
    }
}
