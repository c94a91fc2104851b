//! The requests that a node has not answered yet, and the limits that decide which of them may begin.

mod admission;
mod hang_ups;
mod pending;
mod shedding;
mod table;

pub(super) use admission::Admission;
#[cfg(test)]
pub(super) use hang_ups::HANG_UPS_MIN;
pub(super) use pending::{Pending, ReplyTo, SEND_AGAIN};
pub(super) use table::{Doubt, Forwarded, Requests};
