//! What several test packages share.

#[cfg(feature = "tables")]
pub mod bank;
#[cfg(feature = "history")]
pub mod history;
pub mod mutation;
pub mod programs;
#[cfg(feature = "tables")]
pub mod tables;
