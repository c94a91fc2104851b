//! The bytes of replies.

use bytes::{BufMut as _, Bytes, BytesMut};
use sterna_dispatch::{Failure, FailureKind};
use sterna_evaluator::Reply;
use sterna_wire::resp::encode;

use crate::api::{Error, ErrorKind};

/// The bytes of a reply.
pub(crate) fn encoded(reply: &Reply, protocol: u8) -> Bytes {
    let mut out = BytesMut::new();
    encode(reply, protocol, &mut out);
    out.freeze()
}

/// An error: a word that command batches know, and a text.
pub(crate) fn error(text: impl Into<Bytes>) -> Reply {
    Reply::Error(text.into())
}

/// The text of an error: a word that command batches know, and what to do.
pub(crate) fn error_text(why: &Error) -> String {
    failure(why).text()
}

/// Whether nothing was done, and another attempt may succeed.
pub(crate) fn is_retryable(why: &Error) -> bool {
    failure(why).kind.is_retryable()
}

/// An error of the API, as Redis clients see it.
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

/// A text for people.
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
