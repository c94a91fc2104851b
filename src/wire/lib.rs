//! Internal to the Sterna server, without a stable interface: the formats that it shares with clients (`docs/reference/http-api.md`, `docs/redis.md`).
//!
//! The exceptions are [`json::Status`], [`json::ScrubState`] and the types inside them, which `sterna-client` exports.

mod blob;
pub mod change_record;
pub mod edit;
pub mod erasure;
pub mod feed;
pub mod header;
pub mod json;
pub mod json_tree;
pub mod purge;
mod raw_json;
pub mod rdb;
pub mod resp;
mod stages;
pub mod status;
pub mod text;
mod time;
pub mod wait;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;

pub use blob::Blob;
pub use raw_json::RawJson;
pub use stages::StageTotals;
pub use time::{InvalidTime, Utc, millis, parse_timestamp};

/// The hash of a token's text, as it is stored.
pub fn hash_token(token: &str) -> String {
    HEXLOWER.encode(digest(&SHA256, token.as_bytes()).as_ref())
}

fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
