//! The bytes of replies.

use bytes::{BufMut as _, Bytes, BytesMut};
use sterna_evaluator::Reply;
use sterna_wire::resp::encode;

use crate::api::{Error, ErrorKind};

/// The bytes of a reply.
pub(super) fn encoded(reply: &Reply, protocol: u8) -> Bytes {
    let mut out = BytesMut::new();
    encode(reply, protocol, &mut out);
    out.freeze()
}

/// An error: a word that programs know, and a text.
pub(super) fn error(text: impl Into<Bytes>) -> Reply {
    Reply::Error(text.into())
}

/// The text of an error: a word that programs know, and what to do.
pub(super) fn error_text(why: &Error) -> String {
    let word = match why.kind {
        ErrorKind::UnknownOutcome => {
            return "UNKNOWN the command may take effect later: read before you repeat it".into();
        }
        ErrorKind::Unauthorized => "NOAUTH",
        ErrorKind::Forbidden => "NOPERM",
        // Clients repeat a command by themselves after these.
        ErrorKind::Unavailable => "LOADING",
        ErrorKind::Overloaded | ErrorKind::NotYet => "TRYAGAIN",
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
        | ErrorKind::Internal => "ERR",
    };
    format!("{word} {}", why.message)
}

/// A text for people.
pub(super) fn text(text: &str, protocol: u8) -> Bytes {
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
