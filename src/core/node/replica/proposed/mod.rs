//! What a leader has begun. It outlives the leadership: a later leader may commit these entries, and this replica then applies them, and
//! answers their requests.

mod rounds;
mod writes;

pub(super) use rounds::{OpenRound, Rounds};
pub(super) use writes::ProposedWrites;
