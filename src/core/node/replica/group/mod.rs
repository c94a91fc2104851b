//! The Raft group of a replica: its members, its preferred leader, and how a replica leaves it.

pub(crate) mod leadership;
pub(crate) mod leaving;
mod members;
