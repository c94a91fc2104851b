//! An in-memory cluster for the unit tests of commands.
#![expect(missing_docs, reason = "only tests use this")]

mod cluster;
mod command_line;
mod setup;

pub use cluster::{Fake, State};
pub use command_line::{CommandLine, Output, assert_contains, capture, run, run_to_exit};
pub use setup::{LINES, Setup, utf16};
