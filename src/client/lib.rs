//! Talks to running clusters over HTTP: a client, the commands that use it, and a benchmark.

pub mod bench;
pub mod commands;
mod http;
mod redis;
pub mod workload;

use std::time::{SystemTime, UNIX_EPOCH};

use sterna_core::Wall;

pub use http::{Client, Credentials, Error, Metadata, Outcome, StoredValue};
pub use redis::RedisConnection;

#[expect(
    clippy::disallowed_methods,
    reason = "dates and names; nothing is timed by it"
)]
fn wall_clock() -> Wall {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let micros = since.unwrap_or_default().as_micros();
    Wall(u64::try_from(micros).unwrap_or(u64::MAX))
}
