//! Translates API errors for Redis clients.

use bytes::Bytes;
use sterna_dispatch::{Failure, FailureKind};
use sterna_evaluator::Reply;

use crate::api::{Error, ErrorKind};

/// The error reply for an API error.
pub(crate) fn api_error(why: &Error) -> Reply {
    Reply::Error(failure(why).text().into())
}

/// Whether the request had no effect, and a retry may succeed.
pub(crate) fn is_retryable(why: &Error) -> bool {
    failure(why).kind.is_retryable()
}

/// Classifies an API error for the dispatcher.
pub(crate) fn failure(why: &Error) -> Failure {
    let kind = match why.kind {
        ErrorKind::UnknownOutcome => FailureKind::Unknown,
        ErrorKind::Unavailable => FailureKind::Unavailable,
        ErrorKind::Switching => FailureKind::Switching,
        ErrorKind::Overloaded => FailureKind::Overloaded,
        ErrorKind::NotYet => FailureKind::NotYet,
        ErrorKind::Unauthorized => FailureKind::Refused("NOAUTH"),
        ErrorKind::Forbidden => FailureKind::Refused("NOPERM"),
        ErrorKind::NoKeyspace
        | ErrorKind::KeyspaceElsewhere
        | ErrorKind::KeyEmpty
        | ErrorKind::KeySize
        | ErrorKind::ValueSize
        | ErrorKind::BadLevel
        | ErrorKind::BadCursor
        | ErrorKind::BadSession
        | ErrorKind::ConditionFailed
        | ErrorKind::TooManySiblings
        | ErrorKind::CounterRange
        | ErrorKind::StillWritten
        | ErrorKind::IdempotencyKeyReused
        | ErrorKind::TooManyParts
        | ErrorKind::WrongType
        | ErrorKind::PositionLost
        | ErrorKind::Unsupported
        | ErrorKind::Internal => FailureKind::Refused("ERR"),
    };
    let message = why.message.clone();
    Failure { kind, message }
}

pub(crate) fn wrong_arity(name: &str) -> Bytes {
    format!("ERR wrong number of arguments for '{name}' command").into()
}
