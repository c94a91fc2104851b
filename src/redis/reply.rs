//! Builds common replies, and translates API errors for Redis clients.

use bytes::{BufMut as _, Bytes, BytesMut};
use sterna_dispatch::{Failure, FailureKind};
use sterna_evaluator::Reply;
use sterna_wire::resp::encode;

use crate::api::{Error, ErrorKind};

pub(crate) fn encoded(reply: &Reply, protocol: u8) -> Bytes {
    let mut out = BytesMut::new();
    encode(reply, protocol, &mut out);
    out.freeze()
}

/// An error reply. `text` begins with an error code, such as `ERR`.
pub(crate) fn error(text: impl Into<Bytes>) -> Reply {
    Reply::Error(text.into())
}

/// The error reply for an API error.
pub(crate) fn error_text(why: &Error) -> String {
    failure(why).text()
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

/// Human-readable text: a verbatim string in RESP3, a bulk string in RESP2.
pub(crate) fn text(text: &str, protocol: u8) -> Bytes {
    let mut out = BytesMut::new();
    let (kind, mark) = if protocol >= 3 {
        ('=', "txt:")
    } else {
        ('$', "")
    };
    let length = mark.len() + text.len();
    out.put_slice(format!("{kind}{length}\r\n{mark}{text}\r\n").as_bytes());
    out.freeze()
}
