//! Why a request failed: a stable kind for programs, and a message that says what to do.

use std::borrow::Cow;

use serde::Serialize;
use sterna_core::Etag;

/// The kinds of errors. A kind never changes its meaning or its name. `docs/reference/http-api.md` explains them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ErrorKind {
    Unauthorized,
    Forbidden,
    NoKeyspace,
    KeyspaceElsewhere,
    /// Shown as [`ErrorKind::KeySize`].
    #[serde(rename = "key_size")]
    KeyEmpty,
    KeySize,
    ValueSize,
    BadLevel,
    BadCursor,
    BadSession,
    ConditionFailed,
    TooManySiblings,
    CounterRange,
    IdempotencyKeyReused,
    TooManyParts,
    WrongType,
    PositionLost,
    /// Clients keep writing under the names of an erasure.
    StillWritten,
    Unsupported,
    NotYet,
    Overloaded,
    Unavailable,
    /// The keyspace switches to more partitions. Shown as [`ErrorKind::Unavailable`].
    #[serde(rename = "unavailable")]
    Switching,
    UnknownOutcome,
    #[serde(rename = "internal_error")]
    Internal,
}

/// Why a request failed, or why its outcome is unknown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Error {
    pub(crate) kind: ErrorKind,
    pub(crate) message: Cow<'static, str>,
    /// The ETag of the present value, if a condition failed.
    pub(crate) etag: Option<Etag>,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            kind,
            message: message.into(),
            etag: None,
        }
    }

    pub(crate) fn key_empty() -> Self {
        Self::new(
            ErrorKind::KeyEmpty,
            "the key is empty: use at least one byte",
        )
    }

    pub(crate) fn bad_cursor() -> Self {
        Self::new(
            ErrorKind::BadCursor,
            "the cursor is not from this listing, or its keyspace has grown: use `next` of the previous page, or none",
        )
    }

    /// The node's answer does not belong to the operation.
    pub(crate) fn wrong_answer() -> Self {
        Self::new(
            ErrorKind::Internal,
            "the node answered another operation: please report this bug",
        )
    }
}
