//! The replies to commands.

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The reply to a command.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// A status such as `OK`.
    Status(Bytes),
    /// An error: a code such as `WRONGTYPE`, followed by a message.
    Error(Bytes),
    /// An integer.
    Integer(i64),
    /// A string.
    Bulk(Bytes),
    /// A null in place of a string.
    Null,
    /// A null in place of an array.
    NullArray,
    /// A list of replies.
    Array(Vec<Self>),
    /// Key-value pairs. In RESP2, an array with twice as many elements.
    Map(Vec<(Self, Self)>),
    /// A set. In RESP2, an array.
    Set(Vec<Self>),
    /// A floating-point number. In RESP2, a string.
    Double(f64),
    /// A boolean. In RESP2, 1 or 0.
    Boolean(bool),
    /// The digits of an integer of any size. In RESP2, a string.
    BigNumber(Bytes),
    /// A text, prefixed by a three-letter format and a colon. In RESP2, a string without the prefix.
    Verbatim(Bytes),
}

impl Reply {
    /// The length of the shortest reply.
    pub const SIZE_MIN: usize = 3;
    /// The maximum nesting depth of a reply.
    pub const DEPTH_MAX: usize = 1_024;
    /// `OK`.
    pub const OK: Self = Self::Status(Bytes::from_static(b"OK"));
    /// The integer 0.
    pub const ZERO: Self = Self::Integer(0);
    /// The integer 1.
    pub const ONE: Self = Self::Integer(1);

    /// A number of elements.
    pub fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// A bulk string, or [`Reply::Null`].
    pub fn bulk_or_null(value: Option<Bytes>) -> Self {
        value.map_or(Self::Null, Self::Bulk)
    }

    /// An array of strings.
    pub fn bulks(values: impl IntoIterator<Item = Bytes>) -> Self {
        Self::Array(values.into_iter().map(Self::Bulk).collect())
    }

    /// Whether this is an error with the given code.
    pub fn is_error(&self, code: &str) -> bool {
        matches!(self, Self::Error(text) if text.split(|byte| *byte == b' ').next() == Some(code.as_bytes()))
    }

    /// The approximate encoded size, in bytes. It may far exceed the memory used, because strings are shared.
    pub fn size(&self) -> usize {
        let content = match self {
            Self::Status(text)
            | Self::Error(text)
            | Self::Bulk(text)
            | Self::BigNumber(text)
            | Self::Verbatim(text) => text.len(),
            Self::Array(items) | Self::Set(items) => items.iter().map(Self::size).sum(),
            Self::Map(pairs) => pairs
                .iter()
                .map(|(key, value)| key.size() + value.size())
                .sum(),
            Self::Integer(value) => value.unsigned_abs().checked_ilog(128).unwrap_or(0) as usize,
            Self::Double(_) => size_of::<f64>(),
            Self::Null | Self::NullArray | Self::Boolean(_) => 0,
        };
        content + Self::SIZE_MIN
    }
}

/// Replies in a message are a flat list of these, so that a decoder can limit their depth. Each count is followed by the elements.
#[derive(Serialize, Deserialize)]
enum Token {
    Status(Bytes),
    Error(Bytes),
    Integer(i64),
    Bulk(Bytes),
    Null,
    NullArray,
    Array(usize),
    Map(usize),
    Set(usize),
    Double(f64),
    Boolean(bool),
    BigNumber(Bytes),
    Verbatim(Bytes),
}

fn flatten(reply: &Reply, tokens: &mut Vec<Token>) {
    tokens.push(match reply {
        Reply::Status(text) => Token::Status(text.clone()),
        Reply::Error(text) => Token::Error(text.clone()),
        Reply::Integer(value) => Token::Integer(*value),
        Reply::Bulk(text) => Token::Bulk(text.clone()),
        Reply::Null => Token::Null,
        Reply::NullArray => Token::NullArray,
        Reply::Array(items) => Token::Array(items.len()),
        Reply::Map(pairs) => Token::Map(pairs.len()),
        Reply::Set(items) => Token::Set(items.len()),
        Reply::Double(value) => Token::Double(*value),
        Reply::Boolean(value) => Token::Boolean(*value),
        Reply::BigNumber(digits) => Token::BigNumber(digits.clone()),
        Reply::Verbatim(text) => Token::Verbatim(text.clone()),
    });
    if let Reply::Array(items) | Reply::Set(items) = reply {
        items.iter().for_each(|item| flatten(item, tokens));
    } else if let Reply::Map(pairs) = reply {
        let items = pairs.iter().flat_map(|(key, value)| [key, value]);
        items.for_each(|item| flatten(item, tokens));
    }
}

fn unflatten(tokens: &mut impl Iterator<Item = Token>, depth: usize) -> Option<Reply> {
    let token = tokens.next().filter(|_| depth <= Reply::DEPTH_MAX)?;
    let mut next = || unflatten(tokens, depth + 1);
    Some(match token {
        Token::Status(text) => Reply::Status(text),
        Token::Error(text) => Reply::Error(text),
        Token::Integer(value) => Reply::Integer(value),
        Token::Bulk(text) => Reply::Bulk(text),
        Token::Null => Reply::Null,
        Token::NullArray => Reply::NullArray,
        Token::Array(count) => Reply::Array((0..count).map(|_| next()).collect::<Option<_>>()?),
        Token::Set(count) => Reply::Set((0..count).map(|_| next()).collect::<Option<_>>()?),
        Token::Map(count) => {
            let pairs = (0..count).map(|_| next().zip(next()));
            Reply::Map(pairs.collect::<Option<_>>()?)
        }
        Token::Double(value) => Reply::Double(value),
        Token::Boolean(value) => Reply::Boolean(value),
        Token::BigNumber(digits) => Reply::BigNumber(digits),
        Token::Verbatim(text) => Reply::Verbatim(text),
    })
}

pub(super) fn serialize<S: Serializer>(replies: &[Reply], to: S) -> Result<S::Ok, S::Error> {
    let mut tokens = Vec::with_capacity(replies.len());
    replies.iter().for_each(|one| flatten(one, &mut tokens));
    tokens.serialize(to)
}

pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Vec<Reply>, D::Error> {
    let mut tokens = Vec::<Token>::deserialize(from)?.into_iter();
    let next = || (tokens.len() > 0).then(|| unflatten(&mut tokens, 0));
    let replies: Option<Vec<Reply>> = std::iter::from_fn(next).collect();
    replies.ok_or_else(|| D::Error::custom("replies are incomplete, or nested too deeply"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evaluation::TaskOutcome;
    use crate::model::codec::{decode, encode};

    #[test]
    fn replies_arrive_as_they_were_sent_unless_they_are_too_deep() {
        let sent = |replies| {
            let outcome = TaskOutcome::Replies(replies);
            let received = decode::<TaskOutcome>(1, &encode(1, &outcome));
            received.is_ok_and(|received| received == outcome)
        };
        let pair = (
            Reply::Bulk("a".into()),
            Reply::Set(vec![Reply::Double(0.5)]),
        );
        assert!(sent(vec![
            Reply::OK,
            Reply::Map(vec![pair]),
            Reply::Array(vec![]),
            Reply::Null
        ]));
        let nested = |depth| (0..depth).fold(Reply::ONE, |inner, _| Reply::Array(vec![inner]));
        assert!(sent(vec![nested(Reply::DEPTH_MAX)]));
        assert!(!sent(vec![nested(Reply::DEPTH_MAX + 1)]));
    }
}
