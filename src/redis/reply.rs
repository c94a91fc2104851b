//! The bytes of replies.

use bytes::{BufMut as _, Bytes, BytesMut};
use sterna_evaluator::{Reply, parse_integer};

use crate::api::{Error, ErrorKind};

/// The bytes of a reply.
pub(super) fn encoded(reply: &Reply, protocol: u8) -> Bytes {
    let mut out = BytesMut::new();
    reply.encode(protocol, &mut out);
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

/// The length of the first reply in these bytes.
pub(super) fn length(bytes: &[u8]) -> Option<usize> {
    let (mut at, mut missing) = (0, 1_usize);
    while missing > 0 {
        let rest = bytes.get(at..)?;
        let end = rest.iter().position(|byte| *byte == b'\r')?;
        at += end + 2;
        missing -= 1;
        let (kind, number) = rest.get(..end)?.split_first()?;
        // A negative length stands for nothing.
        let count = || Some(usize::try_from(parse_integer(number)?).unwrap_or(0));
        match kind {
            b'*' | b'~' | b'>' => missing += count()?,
            b'%' => missing += 2 * count()?,
            b'|' => missing += 2 * count()? + 1,
            b'$' | b'=' | b'!' if number != b"-1" => at += count()? + 2,
            _ => {}
        }
    }
    (at <= bytes.len()).then_some(at)
}

/// The integers in an array.
pub(super) fn integers(bytes: &[u8]) -> Vec<u64> {
    let lines = bytes.split(|byte| *byte == b'\n');
    let numbers = lines.filter_map(|line| line.trim_ascii().strip_prefix(b":"));
    let numbers = numbers.filter_map(parse_integer);
    numbers
        .filter_map(|number| u64::try_from(number).ok())
        .collect()
}

/// Whether the last of some replies is an array: not an error, and not null.
pub(super) fn ends_with_array(mut replies: &[u8]) -> bool {
    while let Some(rest) = length(replies).and_then(|end| replies.get(end..))
        && !rest.is_empty()
    {
        replies = rest;
    }
    replies.starts_with(b"*") && !replies.starts_with(b"*-1")
}
