//! What all tests of processes share.

pub(crate) mod command;
pub(crate) mod in_process;
pub(crate) mod lifecycle;
pub(crate) mod lossy_links;
pub(crate) mod process;
pub(crate) mod programs;
pub(crate) mod topology;
pub(crate) mod wait;
