//! Replaces the replicas of dead nodes without an operator, and says whether a node may stop. See `docs/internals/healing.md`.
//!
//! A node is *down* while its region does not hear it, and *out* once the placement leaves it out. Each node keeps an [`Observer`], and
//! tells what that has seen in a [`Testimony`]. A [`Census`] puts the testimonies together, and answers all questions. The leader of the
//! topology in the home region carries out its [`Step`]s, each as a new revision. A [`StopQueue`] decides which of several nodes stops first.

mod census;
mod decide;
mod met_regions;
mod observer;
mod step;
mod stop;
mod stop_queue;
#[cfg(test)]
mod tests;

pub use crate::revision::records::{HEALING_AUTHOR, HOLD_MAX, NodeRecord};
pub use census::{Census, Group, GroupId};
pub use decide::{Obstacle, Step};
pub use met_regions::{FileIdentity, MetRegions, NOTE_EVERY};
pub use observer::{Contact, OBSERVE_EVERY, Observer, Testimony};
pub use stop::{Need, Refusal};
pub use stop_queue::{RESERVED_FOR, StopQueue, StopTickets, StopVerdict};
