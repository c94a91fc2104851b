//! The way from a Redis connection to the leaders and back, without I/O. The server and the cluster simulator run the same code.
//!
//! [`Slots`] says which partition a command is for. A [`Call`] is a pipeline on its way, and the connection's [`Dispatcher`] decides what
//! happens to it next: which attempts to send, when to pause, and what the client is told. `docs/reliability.md` has the rules for replies.

mod blocking;
mod call;
mod circumstances;
mod dispatcher;
mod failure;
mod scatter_gather;
mod scripts;
mod slots;

pub use blocking::{BlockTimeout, patience};
pub use call::{Attempt, Call, TIMEOUT};
pub use circumstances::Circumstances;
pub use dispatcher::{Action, Dispatcher, PAUSE, UNSERVED_MAX};
pub use failure::{Failure, FailureKind, replies_of};
pub use scripts::Scripts;
pub use slots::{CLUSTER_DOWN, CROSS_SLOT, Port, Slots};

/// The longest command. Its parts must fit into one message between nodes.
pub const COMMAND_BYTES_MAX: usize = 16 << 20;
