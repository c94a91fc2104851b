//! The Rust client of Sterna, a multi-region key-value store.
//!
//! [`Client`] reads and writes through the HTTP API of one node, and [`FailoverClient`] through that of several regions.
//! [`RedisConnection`] sends single Redis commands. All need a Tokio runtime. `sterna dev` starts a cluster for this example:
//!
//! ```no_run
//! use sterna_client::{Bytes, Client, Error};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Error> {
//!     let client = Client::new("http://127.0.0.1:7101")?;
//!     client.put("default", b"greeting", Bytes::from("hello")).await?;
//!     if let Some(stored) = client.get("default", b"greeting").await? {
//!         println!("{:?}, written in {}", stored.value, stored.metadata.region);
//!     }
//!     Ok(())
//! }
//! ```
//!
//! `cargo run -p sterna-client --example tour` also shows sessions, conditional writes and safe retries.
//!
//! # Errors and unknown outcomes
//!
//! A [`Client`] neither retries nor fails over to another node. [`Error::outcome`] tells you whether a retry is safe.
//!
//! [`Outcome::Unknown`] means that a write may have been applied, or may still be. A read does not settle that, because the write can
//! be applied after the read. To make a write safe to retry, send the same header with every attempt, using [`Client::with_header`]:
//!
//! - `if-match` or `if-none-match` for [`Client::put`] and [`Client::delete`], so that only one attempt can succeed;
//! - `idempotency-key` for [`Client::add`], so that the addition counts once.
//!
//! Retry in the same region, unless the keyspace is strong.

mod failover;
mod http;
mod redis;

pub use bytes::Bytes;
pub use sterna_core::Consistency;
pub use sterna_core::evaluation::Reply;
pub use sterna_wire::json::{ScrubState, Status};

pub use failover::{FailoverClient, Session};
pub use http::{Client, Credentials, Error, Metadata, Outcome, StoredValue};
pub use redis::RedisConnection;

/// Items for Sterna's own command line. They may change in any release, and so may the hidden methods of [`Client`].
#[doc(hidden)]
pub mod internal {
    pub use crate::http::{
        Access, Failure, ItemResult, JsonReply, Page, ReadResult, Sibling, key_path, keyspace_path,
        parse_endpoint, segment,
    };
    pub use crate::redis::connection as redis;
}
