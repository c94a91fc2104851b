//! What every client protocol needs: who may do what, limits, defaults, sessions, memory, rates, audit and metrics.
//!
//! A protocol finds out who sends a request ([`Caller`]), checks what that caller may do, turns its options into a
//! [`RequestContext`], and calls a method of [`Api`]. It gets a result, or an [`Error`] with a stable kind and a message.
//! This module reads no request from a socket, and messages name options as [`OptionNames`] says. It does build Redis commands, to
//! write change records. [`commands`] has what the Redis commands of clients need.

mod access;
mod audit;
mod batch;
mod budget;
mod client_write;
pub(crate) mod commands;
mod digests;
mod erasure;
mod error;
mod evaluate;
#[cfg(test)]
pub(crate) mod fake;
mod feed;
mod followers;
mod growth;
mod identity;
mod inspect;
mod item_name;
mod last_backup;
mod listen;
mod listing;
mod node_handle;
mod objects;
mod operations;
mod outcome;
mod rates;
mod request;
mod reservation;
mod secrets;
mod serving;
mod session_token;
mod sizes;
mod slow_commands;
mod table_conflicts;
mod tables;
mod token_uses;
mod wait;

pub(crate) use access::{Caller, Privilege};
pub use audit::AuditLog;
pub(crate) use audit::Entry;
pub(crate) use budget::Budget;
pub(crate) use client_write::ClientWrite;
pub use digests::NodeDigests;
pub(crate) use erasure::ErasureQuestion;
pub(crate) use error::{Error, ErrorKind};
pub(crate) use feed::{ChangesPage, ChangesQuery, MissingExpiry, Progress};
pub(crate) use identity::identified;
pub(crate) use inspect::{KeyCopy, Preview, type_name};
pub(crate) use item_name::ItemName;
pub(crate) use last_backup::LastBackup;
pub(crate) use listen::{Client, ListenOptions, Listener, Protocol, Rejection, SPARE_STEP_MAX};
pub use listen::{Connections, REFUSALS_MAX};
pub(crate) use listing::{After, Cursor, Listing, ListingQuery};
pub(crate) use node_handle::NodeHandle;
pub(crate) use operations::Api;
pub(crate) use outcome::region_name;
pub(crate) use request::{
    DURATION_MAX, OptionNames, RequestContext, RequestOptions, TIMEOUT_MAX, micros, millis,
};
pub(crate) use reservation::{NO_MEMORY, Reservation};
pub use secrets::hide_tokens;
pub(crate) use session_token::SessionTokens;
pub(crate) use sizes::{check_sizes, check_stored_key, too_many_elements};
pub(crate) use slow_commands::{SLOW_ARGUMENT_BYTES_MAX, SlowCommand, SlowCommands};
