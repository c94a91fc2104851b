//! Keeps batches of other regions out of sight until they add up to a state that has existed. Since cluster version 9.
//!
//! A batch has the current versions of its records, which may come from later changes, or from those of another origin. It *needs* these
//! changes. If the region lacks any, the batch is *staged* in a [`Queue`]. A *cut* through the queues is *closed* if it includes all that
//! its batches need. Such a cut is *revealed*: merged while no client looks.

mod invariants;
mod needs;
mod parts;
mod queues;
mod receive;
mod reveal;
mod rows;

pub(crate) use needs::needs_of_repair;
pub use queues::{Queue, Staging};
pub use receive::{Inbound, StagingLimits, StagingMode};
pub use reveal::Step;
