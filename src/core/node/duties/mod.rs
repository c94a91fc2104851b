//! What a node does besides routing requests, at each tick or on a message. Each file has one duty, as methods of [`Node`](super::Node).

mod archives;
mod close_time;
mod layout_change;
mod links;
mod merging;
mod neighbours;
mod observe;
mod old_copies;
mod purge;
mod witnessing;
