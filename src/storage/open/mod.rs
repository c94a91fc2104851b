//! Opens the store of a data directory, checks that it is this node's and complete, and replaces it if it is damaged.
//!
//! [`recover::open`] takes [`StoreOptions`], and returns the [`StoreFiles`] on which the workers then run.

mod aside;
mod files;
mod foreign;
mod identity;
mod kept_log;
mod lost;
mod options;
pub(crate) mod recover;

pub(crate) use aside::unused_directories;
pub use files::StoreFiles;
pub(crate) use foreign::foreign_files;
pub(crate) use identity::StoreIdent;
pub use lost::remember_strong;
pub use options::{StoreOptions, WhenDamaged};

#[cfg(test)]
pub(crate) use identity::IDENTITY;
