//! Internal to the Sterna server, without a stable interface: what the commands of `sterna` share.

pub mod backoff;
pub mod clock;
pub mod cluster_version;
pub mod current_topology;
mod endpoints;
mod error;
pub mod listing;
pub mod merge_policy;
pub mod options;
pub mod replicas;
pub mod signals;
pub mod table;
pub mod terminal;
pub mod text_file;
pub mod topology_file;

use std::pin::Pin;

pub use error::{CommandError, Exit, Result};

/// An event of the log with this target is printed as a note of the command. It is for code that does not have the stream of notes.
pub const NOTE_TARGET: &str = "sterna::note";

/// A command at work. Rust compiles an `async fn` in the package that awaits it, so each package boxes its own commands.
pub type RunningCommand<'a> = Pin<Box<dyn Future<Output = Result<Exit>> + 'a>>;
