//! The requests that a node has not answered yet, and the limits that decide which of them may begin.
//!
//! Read [`table`] and [`stage`] first. [`Pending::deadline`] says how long a request may wait.

mod admission;
mod hang_ups;
mod pending;
mod shedding;
mod stage;
mod table;

pub(super) use admission::Admission;
#[cfg(test)]
pub(super) use hang_ups::HANG_UPS_MIN;
pub(super) use pending::{Outlook, Pending, ReplyTo, SEND_AGAIN, Ticket};
pub(super) use stage::{Doubt, Effect, Forwarded, Hop, Reason, RequestStage};
pub(super) use table::Requests;
