//! The messages between the leaders of one partition in two regions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::codec::ExtendedOption;
use crate::state::ranges::{Finding, Summary};
use crate::state::{
    ChangeLogPosition, Part, ReplicationBatch, ScanBatch, ScanCursor, ScannedSlices,
};
use crate::{
    Coverage, Dot, Origin, Record, RecordKey, RegionId, Timestamp, Token, VersionVector, Wall,
    Watermark,
};

use super::{DigestRequest, DigestResponse};

/// What a leader reports to the leaders of other regions.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Status {
    /// The changes that the sender's region has.
    pub coverage: Coverage,
    /// Every later change of the sender's region gets a greater timestamp, like CockroachDB's closed timestamp.
    pub closed_timestamp: Timestamp,
    /// The root of the digest over all records.
    pub root: u128,
    /// The sender subscribes to changes of these origins.
    pub wants: Vec<Origin>,
    /// The median of the clocks of the sender's region.
    pub sent_at: Wall,
}

/// A message between the leaders of one partition in two regions.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum RegionMessage {
    /// Retired. The previous release sends it until a new partition has risen from the first cluster version, and a message that cannot
    /// be decoded would close the connection. So it is decoded, and dropped.
    Status(Status),
    /// Retired like [`RegionMessage::Status`].
    Page(ReplicationBatch),
    /// Retired like [`RegionMessage::Status`].
    Truncated(Dot),
    /// Retired like [`RegionMessage::Status`].
    DigestRequest(DigestRequest),
    /// Retired like [`RegionMessage::Status`].
    DigestResponse(DigestResponse),
    /// Asks when the receiver's clients last used some keys that the sender may evict.
    IdleRequest {
        /// The sender's number for the request.
        id: u64,
        /// The tokens, in the order in which the sender has read them.
        tokens: Vec<Token>,
    },
    /// The answer to a [`RegionMessage::IdleRequest`].
    IdleResponse {
        /// The receiver's number for the request.
        id: u64,
        /// For each token, the milliseconds since its last use. `u32::MAX` if none is known.
        idle_ms: Vec<u32>,
    },
    /// The sender's state. It may overtake the stream.
    StreamStatus(Status, Box<Subscription>),
    /// Records, or a request for them.
    Stream(StreamMessage),
    /// A watermark of the sender's region, or of a third one.
    Watermark(Watermark),
    /// Asks for watermarks.
    WantWatermarks {
        /// Their region.
        of: RegionId,
        /// The sender has them up to this timestamp.
        known: Timestamp,
        /// A session waits for one with at least this timestamp.
        needed: Timestamp,
    },
    /// The sender pins a snapshot for a third region, and the receiver should, too.
    Pinned {
        /// The region that has asked.
        asker: RegionId,
        /// Its [`Subscription::snapshot_round`].
        round: u64,
    },
}

/// What a status says about the streams between two regions.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Subscription {
    /// How far the sender has handled the stream.
    pub handled: Handled,
    /// Changes that it has accepted, but neither merged nor staged yet.
    pub merging: VersionVector,
    /// Changes that it has staged.
    pub staged: VersionVector,
    /// When this rises, the receiver shall take a snapshot, and send its backlog from that.
    pub snapshot_round: u64,
    /// The sender holds such a snapshot for the receiver.
    pub has_snapshot: bool,
    /// The scan that fills the sender's region.
    pub scan: Option<ScanStatus>,
    /// What scans have brought it beyond its version vector.
    pub scanned: ScannedSlices,
    /// Changes that the receiver lacks, and that the sender cannot send from its logs.
    pub truncated: VersionVector,
    /// The link from the sender to the receiver.
    pub load: LinkLoad,
    /// A client of the sender waits until the receiver has some changes. So it wants to hear of each merge at once.
    pub is_waiting: bool,
    /// Whether the sender has caught up.
    pub standing: Standing,
}

/// Whether a region has caught up with the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Standing {
    /// It has.
    #[default]
    Current,
    /// It is working off a backlog, which explains why its digest differs.
    Behind,
    /// It is new or has parts of transactions, so other regions avoid it as a source.
    Torn,
}

/// How far a region has handled a stream.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "SentHandled", into = "SentHandled")]
pub struct Handled {
    /// The number of the last [`StreamMessage`].
    pub message: Option<u64>,
    /// For each origin, the entry of which it has only the first parts.
    pub parts: BTreeMap<Origin, PartsStatus>,
}

type SentHandled = ExtendedOption<u64, BTreeMap<Origin, PartsStatus>>;

impl From<Handled> for SentHandled {
    fn from(Handled { message, parts }: Handled) -> Self {
        Self::of(message, (!parts.is_empty()).then_some(parts))
    }
}

impl From<SentHandled> for Handled {
    fn from(sent: SentHandled) -> Self {
        let (message, parts) = sent.split();
        let parts = parts.unwrap_or_default();
        Self { message, parts }
    }
}

/// How much of an entry a region has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PartsStatus {
    /// See [`Part::source`].
    pub source: Origin,
    /// How far the parts are staged.
    pub staged: ChangeLogPosition,
    /// How far they are accepted.
    pub accepted: ChangeLogPosition,
}

/// The state of a scan, as the region that it fills reports it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ScanStatus {
    /// Whether the receiver shall send the batches.
    pub is_source: bool,
    /// How far batches are merged.
    pub merged: ScanCursor,
    /// How far they are accepted.
    pub accepted: ScanCursor,
    /// The changes that the scan will bring. The logs must keep those that follow.
    pub target: VersionVector,
}

/// What limits a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum LinkLoad {
    /// It has not been full lately.
    #[default]
    Spare,
    /// It has been full at this many bytes per second.
    Full(u64),
    /// An operator has set a cap.
    Capped,
}

/// A message in the stream from one leader to another.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct StreamMessage {
    /// It rises with each message. It only serves to notice losses: the items are safe in any order, and any number of times.
    pub number: u64,
    /// The content.
    pub item: StreamItem,
}

/// The content of a [`StreamMessage`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum StreamItem {
    /// Asks for a status. That shows whether the messages before it have arrived.
    Probe,
    /// Changes from a log, and the [outlines](Record::outline) of their records that an earlier batch has brought.
    Changes(
        #[serde(with = "crate::state::with_clears")] ReplicationBatch,
        Vec<(RecordKey, Record)>,
    ),
    /// Records for a region that is behind the log.
    Scan(Box<ScanBatch>),
    /// A request of anti-entropy.
    Compare(CompareRequest),
    /// Its answer.
    Compared(CompareResponse),
    /// Like [`StreamItem::Changes`], with a part of one entry.
    Part(
        #[serde(with = "crate::state::with_clears")] ReplicationBatch,
        Vec<(RecordKey, Record)>,
        Part,
    ),
}

impl StreamItem {
    /// Whether it is a batch of a log or a scan.
    pub fn is_batch(&self) -> bool {
        matches!(self, Self::Changes(..) | Self::Part(..) | Self::Scan(_))
    }
}

/// Asks where the receiver's records differ from these summaries. Requests are answered in order.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct CompareRequest {
    /// It comes back with the answer.
    pub id: u64,
    /// What the sender has.
    pub summaries: Vec<Summary>,
}

/// The answer to a [`CompareRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct CompareResponse {
    /// That of the request.
    pub id: u64,
    /// One for each of the first summaries.
    pub findings: Vec<Finding>,
    /// The changes that the sender has.
    pub sender: Coverage,
}

impl RegionMessage {
    /// Whether it belongs to the protocol that no node runs any more.
    pub(super) fn is_retired(&self) -> bool {
        matches!(
            self,
            Self::Status(_)
                | Self::Page(_)
                | Self::Truncated(_)
                | Self::DigestRequest(_)
                | Self::DigestResponse(_)
        )
    }

    /// The status, if this is one.
    pub fn status(&self) -> Option<&Status> {
        if let Self::StreamStatus(status, _) = self {
            return Some(status);
        }
        None
    }

    /// Its number, if it belongs to a stream.
    pub(super) fn number(&self) -> Option<u64> {
        if let Self::Stream(message) = self {
            return Some(message.number);
        }
        None
    }

    /// The changes, if this has some from a log.
    pub fn page(&self) -> Option<&ReplicationBatch> {
        if let Self::Stream(StreamMessage {
            item: StreamItem::Changes(page, _) | StreamItem::Part(page, ..),
            ..
        }) = self
        {
            return Some(page);
        }
        None
    }

    /// If this may bring records: visits them, and returns what their sender has.
    pub(super) fn visit_records(&self, mut visit: impl FnMut(&Record)) -> Option<&Coverage> {
        let mut visit_all = |records: &[(RecordKey, Option<Record>)]| {
            records.iter().flat_map(|(_, it)| it).for_each(&mut visit);
        };

        match self {
            Self::Stream(message) => match &message.item {
                StreamItem::Changes(page, _) | StreamItem::Part(page, ..) => {
                    visit_all(&page.records);
                    Some(&page.sender)
                }
                StreamItem::Scan(batch) => {
                    visit_all(&batch.records);
                    Some(&batch.sender)
                }
                StreamItem::Compared(answer) => {
                    answer.findings.iter().for_each(|it| visit_all(&it.records));
                    Some(&answer.sender)
                }
                StreamItem::Probe | StreamItem::Compare(_) => None,
            },
            Self::Status(_)
            | Self::Page(_)
            | Self::Truncated(_)
            | Self::DigestRequest(_)
            | Self::DigestResponse(_)
            | Self::StreamStatus(..)
            | Self::IdleRequest { .. }
            | Self::IdleResponse { .. }
            | Self::Watermark(_)
            | Self::WantWatermarks { .. }
            | Self::Pinned { .. } => None,
        }
    }
}
