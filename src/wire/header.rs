//! Names of headers of requests and responses.
#![expect(
    missing_docs,
    reason = "docs/reference/http-api.md explains the headers"
)]

pub const CONSISTENCY: &str = "sterna-consistency";
pub const CONTEXT: &str = "sterna-context";
pub const EXPIRES: &str = "sterna-expires";
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
pub const MAX_STALENESS: &str = "sterna-max-staleness";
pub const PREFER: &str = "prefer";
pub const REGION: &str = "sterna-region";
pub const SESSION: &str = "sterna-session";
pub const TIMEOUT: &str = "sterna-timeout";
pub const TIMESTAMP: &str = "sterna-timestamp";
pub const TTL: &str = "sterna-ttl";
pub const WAIT: &str = "sterna-wait";
pub const WHEN_BEHIND: &str = "sterna-when-behind";

/// The value of [`PREFER`] with which a client demands the result of an addition.
pub const RETURN_REPRESENTATION: &str = "return=representation";
