//! Replies, and their form in the two versions of the protocol.

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::number::format_float;

/// The length of the shortest reply.
pub(crate) const SIZE_MIN: usize = 3;

/// The reply to a command.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// A status such as `OK`.
    Status(Bytes),
    /// An error: a word that programs know, and a text.
    Error(Bytes),
    /// An integer.
    Integer(i64),
    /// A string.
    Bulk(Bytes),
    /// Nothing, instead of a string.
    Null,
    /// Nothing, instead of an array.
    NullArray,
    /// A list of replies.
    Array(Vec<Self>),
    /// Pairs. Before version 3, an array with twice as many elements.
    Map(Vec<(Self, Self)>),
    /// A set. Before version 3, an array.
    Set(Vec<Self>),
    /// A number. Before version 3, a string.
    Double(f64),
    /// Before version 3, 1 or 0.
    Boolean(bool),
    /// The digits of an integer of any size. Before version 3, a string.
    BigNumber(Bytes),
    /// A text after the three letters of its format and a colon. Before version 3, a string without these.
    Verbatim(Bytes),
}

impl Reply {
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

    /// A string, or nothing.
    pub fn bulk_or_null(value: Option<Bytes>) -> Self {
        value.map_or(Self::Null, Self::Bulk)
    }

    /// An array of strings.
    pub fn bulks(values: impl IntoIterator<Item = Bytes>) -> Self {
        Self::Array(values.into_iter().map(Self::Bulk).collect())
    }

    /// Its encoded length is at least this. It may be far more than its memory, because its strings are shared.
    pub(crate) fn size(&self) -> usize {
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
            Self::Integer(_)
            | Self::Null
            | Self::NullArray
            | Self::Double(_)
            | Self::Boolean(_) => 0,
        };
        content + SIZE_MIN
    }

    /// Appends it in the form of the protocol's version 2 or 3.
    pub fn encode(&self, protocol: u8, out: &mut BytesMut) {
        let is_new = protocol >= 3;
        match self {
            Self::Status(text) => line(b'+', text, out),
            Self::Error(text) => {
                out.put_u8(b'-');
                // A line break would end the reply.
                let printable = |byte: &u8| {
                    if matches!(byte, b'\r' | b'\n') {
                        b' '
                    } else {
                        *byte
                    }
                };
                out.extend(text.iter().map(printable));
                out.put_slice(b"\r\n");
            }
            Self::Integer(value) => line(b':', value.to_string().as_bytes(), out),
            Self::Bulk(value) => bulk(value, out),
            Self::Null if is_new => out.put_slice(b"_\r\n"),
            Self::NullArray if is_new => out.put_slice(b"_\r\n"),
            Self::Null => out.put_slice(b"$-1\r\n"),
            Self::NullArray => out.put_slice(b"*-1\r\n"),
            Self::Array(items) => array(b'*', items, protocol, out),
            Self::Set(items) => array(if is_new { b'~' } else { b'*' }, items, protocol, out),
            Self::Map(pairs) => {
                let (kind, count) = if is_new {
                    (b'%', pairs.len())
                } else {
                    (b'*', pairs.len() * 2)
                };
                line(kind, count.to_string().as_bytes(), out);
                for (key, value) in pairs {
                    key.encode(protocol, out);
                    value.encode(protocol, out);
                }
            }
            Self::Double(value) if is_new => line(b',', format_float(*value).as_bytes(), out),
            Self::Double(value) => bulk(format_float(*value).as_bytes(), out),
            Self::Boolean(value) if is_new => line(b'#', if *value { b"t" } else { b"f" }, out),
            Self::Boolean(value) => line(b':', if *value { b"1" } else { b"0" }, out),
            Self::BigNumber(digits) if is_new => line(b'(', digits, out),
            Self::BigNumber(digits) => bulk(digits, out),
            Self::Verbatim(text) if is_new => {
                line(b'=', text.len().to_string().as_bytes(), out);
                out.put_slice(text);
                out.put_slice(b"\r\n");
            }
            Self::Verbatim(text) => bulk(text.get(4..).unwrap_or_default(), out),
        }
    }
}

fn line(kind: u8, text: &[u8], out: &mut BytesMut) {
    out.put_u8(kind);
    out.put_slice(text);
    out.put_slice(b"\r\n");
}

fn bulk(value: &[u8], out: &mut BytesMut) {
    line(b'$', value.len().to_string().as_bytes(), out);
    out.put_slice(value);
    out.put_slice(b"\r\n");
}

fn array(kind: u8, items: &[Reply], protocol: u8, out: &mut BytesMut) {
    line(kind, items.len().to_string().as_bytes(), out);
    for item in items {
        item.encode(protocol, out);
    }
}
