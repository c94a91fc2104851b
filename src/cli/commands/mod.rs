//! The commands that use running clusters: one module for each.

pub(crate) mod transfer;
