//! A running node: the event loop that connects core, store and network, and the [`Handle`] that sends requests to it.

mod account;
mod backlog;
mod client_status;
mod client_writes;
mod clock;
mod disk;
mod event_loop;
mod filling;
mod force;
mod founding;
mod growth;
mod handle;
mod inbox;
mod inquiry;
mod json_file;
mod latency;
mod membership;
mod metadata;
mod outage;
mod pubsub;
mod quota;
mod ready;
mod sizes;
mod start;
mod stranded;
mod subscriber;
mod tasks;
mod trackers;
mod utilisation;
mod watch;
mod witness;

pub(crate) use account::{Account, Dependency};
pub(crate) use client_status::SharedClientStatus;
pub use client_writes::ClientWrites;
pub use clock::Clock;
pub use founding::{has_no_version, store_revision, stored_revision};
pub use handle::{Handle, NodeStats, PartitionDigest};
pub use inbox::{InvalidationQueue, StaleKeys};
pub use inquiry::{IncomingQuestion, NoAnswer, PeerAnswer};
pub use latency::LatencySummary;
pub use membership::files::complete_joining;
pub use metadata::{MetadataChange, TopologyChangeError};
pub(crate) use outage::Outage;
pub(crate) use quota::{Permit, Quota};
pub use ready::{DiskShortage, NotReady};
pub use sizes::KeyspaceSizes;
pub use start::{RunningNode, StartError, StartMode, StartOptions};
pub use subscriber::{Delivery, Subscriber, TooSlow};
pub use tasks::Tasks;
pub use trackers::{TrackedCounts, Tracker, Trackers};
pub(crate) use utilisation::processor_time;
pub use watch::{ChangeProgress, was_removed};
pub(crate) use witness::lost_data_advice;

/// How long a task works for one client or keyspace before it yields its thread to others.
pub(crate) const TIME_SLICE: std::time::Duration = std::time::Duration::from_millis(1);
