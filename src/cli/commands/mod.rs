//! The commands that use running clusters: one module for each.

pub(crate) mod bench;
pub(crate) mod lab;
pub(crate) mod topology;
pub(crate) mod topology_change;
pub(crate) mod topology_lost;
pub(crate) mod topology_plan;
pub(crate) mod topology_spread;
pub(crate) mod transfer;
