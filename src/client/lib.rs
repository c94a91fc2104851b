//! The Rust client of Sterna.

mod http;
mod redis;

pub use http::{Client, Credentials, Error, Metadata, Outcome, StoredValue};
pub use redis::RedisConnection;

/// What the command line of Sterna needs besides. It may change in any release, and so may the hidden methods of [`Client`].
#[doc(hidden)]
pub mod internal {
    pub use crate::http::{
        Access, ItemResult, Page, ReadResult, Reply, Sibling, key_path, keyspace_path, segment,
    };
}
