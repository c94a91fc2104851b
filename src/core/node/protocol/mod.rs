//! What enters and leaves a node: its inputs and outputs, and the messages between nodes.

mod changed_keys;
mod client_status;
mod confinement;
mod event;
mod fence;
mod message;
mod outbox;
mod parcel;

pub use changed_keys::{Changed, Invalidation, MessageNumber, TrackingMessage};
pub use client_status::ClientStatus;
pub use event::{ClockReading, DiskSpace, Input, Output, Report, RequestId, RoomReading};
pub use fence::{Attempt, Fence, Fenced, ProcessId};
pub use message::{
    Answer, ConsensusMessages, Forward, Hello, Inquiry, InquiryBody, LogPosition, Message,
    NodeReport, ReadClaim, Recollection, SnapshotChunk, VersionReport,
};
pub use parcel::{Parcel, Publication, Topic, TopicKind};

pub(super) use fence::{OwnFences, SeenFences};
pub(super) use outbox::Outbox;
pub(super) use parcel::{Bundle, Changes, Content};
