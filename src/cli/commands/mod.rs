//! The commands that use running clusters: one module for each.

pub(crate) mod bench;
pub(crate) mod lab;
pub(crate) mod link;
pub(crate) mod scrub;
pub(crate) mod status;
pub(crate) mod token;
pub(crate) mod topology;
pub(crate) mod topology_change;
pub(crate) mod topology_lost;
pub(crate) mod topology_plan;
pub(crate) mod topology_spread;
pub(crate) mod transfer;
pub(crate) mod upgrade;
pub(crate) mod verify;
