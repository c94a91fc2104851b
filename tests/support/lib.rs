//! What several test packages share.

#[cfg(feature = "history")]
pub mod history;
pub mod mutation;
pub mod programs;
#[cfg(feature = "tables")]
pub mod tables;
