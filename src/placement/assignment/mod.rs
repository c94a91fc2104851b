//! Which nodes of a topology have the replicas of each partition, and which losses that survives.

mod even;
pub(crate) mod replicas;
mod score;
pub(crate) mod spread;
pub(crate) mod strong;
