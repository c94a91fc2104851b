//! Encodes values from the replies of the commands that read them, and writes the framing of files and `DUMP` payloads.

use std::io::{self, BufRead};

use bytes::{BufMut as _, Bytes};
use sterna_core::evaluation::Reply;

use super::{CHECKSUM, parse};

/// The first bytes of a file.
pub const FILE_START: &[u8] = b"REDIS0010";
/// The last byte before the checksum of a file.
pub const FILE_END: u8 = 255;
pub(super) const DATABASE: u8 = 254;
pub(super) const EXPIRES: u8 = 252;
/// The RDB version of Redis 7.0, as in [`FILE_START`].
const VERSION: u16 = 10;
/// No server writes a later version.
const VERSION_MAX: u16 = 99;

/// The type of a value, with the number of the encoding in which it is written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the types of Redis")]
pub enum Kind {
    String = 0,
    List = 1,
    Set = 2,
    Hash = 4,
    SortedSet = 5,
    Stream = 19,
}

impl Kind {
    /// Parses a reply to `TYPE`. `None` if the key does not exist.
    pub fn of(reply: &Reply) -> Option<Self> {
        Some(match string(reply)?.as_ref() {
            b"string" => Self::String,
            b"list" => Self::List,
            b"set" => Self::Set,
            b"hash" => Self::Hash,
            b"zset" => Self::SortedSet,
            b"stream" => Self::Stream,
            _ => return None,
        })
    }

    /// Appends the elements in a reply, and returns their count, which the caller writes before a collection. A stream needs a
    /// [`StreamWriter`](super::StreamWriter). `None` if the reply is malformed.
    pub fn put_elements(self, reply: &Reply, out: &mut Vec<u8>) -> Option<u64> {
        let mut leaves = Vec::new();
        flatten(reply, &mut leaves);
        let width = 1 + usize::from(matches!(self, Self::Hash | Self::SortedSet));
        for element in leaves.chunks(width) {
            put_string(string(element.first()?)?, out);
            match (self, element.get(1)) {
                (Self::Hash, value) => put_string(string(value?)?, out),
                (Self::SortedSet, Some(Reply::Double(score))) => out.put_f64_le(*score),
                (Self::SortedSet, score) => out.put_f64_le(parse(string(score?)?)?),
                (Self::String | Self::List | Self::Set | Self::Stream, _) => {}
            }
        }
        Some((leaves.len() / width) as u64)
    }
}

/// Builds the reply to `DUMP`, for a value with `count` elements or blocks.
pub fn payload(kind: Kind, count: u64, elements: &[u8]) -> Bytes {
    let mut out = vec![kind as u8];
    if kind != Kind::String {
        put_length(count, &mut out);
    }
    out.put_slice(elements);
    seal(out, VERSION)
}

/// Ends a payload with its version and its checksum.
pub(super) fn seal(mut out: Vec<u8>, version: u16) -> Bytes {
    out.put_u16_le(version);
    out.put_u64_le(CHECKSUM.checksum(&out));
    out.into()
}

/// Splits a payload into type number, value and version. `None` if its version or checksum is wrong.
pub fn split_payload(payload: &[u8]) -> Option<(u8, &[u8], u16)> {
    let (checked, checksum) = payload.split_last_chunk()?;
    let (typed, version) = checked.split_last_chunk()?;
    let (version, (kind, value)) = (u16::from_le_bytes(*version), typed.split_first()?);
    let is_valid = version <= VERSION_MAX && CHECKSUM.checksum(checked).to_le_bytes() == *checksum;
    is_valid.then_some((*kind, value, version))
}

/// Appends the opcode that selects a database.
pub fn put_database(database: u64, out: &mut Vec<u8>) {
    out.put_u8(DATABASE);
    put_length(database, out);
}

/// Appends the header of a value: expiry time, type number and key.
pub fn put_key(kind: u8, name: &[u8], expires: Option<u64>, out: &mut Vec<u8>) {
    if let Some(expires) = expires {
        out.put_u8(EXPIRES);
        out.put_u64_le(expires);
    }
    out.put_u8(kind);
    put_string(name, out);
}

/// The checksum that ends a file with this content.
///
/// # Errors
/// The content cannot be read.
pub fn file_checksum(content: &mut dyn BufRead) -> io::Result<[u8; 8]> {
    let mut digest = CHECKSUM.digest();
    while let chunk @ [_, ..] = content.fill_buf()? {
        digest.update(chunk);
        let count = chunk.len();
        content.consume(count);
    }
    Ok(digest.finalize().to_le_bytes())
}

/// Encodes a length in the widest form, so that any other length can overwrite it.
pub fn long_length(length: u64) -> [u8; 9] {
    let [a, b, c, d, e, f, g, h] = length.to_be_bytes();
    [0x81, a, b, c, d, e, f, g, h]
}

pub(super) fn put_length(length: u64, out: &mut Vec<u8>) {
    match length {
        0..0x40 => out.put_uint(length, 1),
        0x40..0x4000 => out.put_uint(0x4000 | length, 2),
        0x4000..=0xffff_ffff => out.put_uint(0x80 << 32 | length, 5),
        _ => out.put_slice(&long_length(length)),
    }
}

pub(super) fn put_string(value: &[u8], out: &mut Vec<u8>) {
    put_length(value.len() as u64, out);
    out.put_slice(value);
}

/// Looks up a field in a map reply of RESP2 or RESP3.
pub fn field<'a>(reply: &'a Reply, name: &str) -> Option<&'a Reply> {
    let is_name = |key: &Reply| string(key).is_some_and(|key| key == name);
    if let Reply::Map(pairs) = reply {
        return pairs.iter().find(|it| is_name(&it.0)).map(|it| &it.1);
    }
    let mut pairs = array(reply)?.chunks(2);
    pairs.find(|it| it.first().is_some_and(is_name))?.get(1)
}

pub(super) fn array(reply: &Reply) -> Option<&[Reply]> {
    let (Reply::Array(items) | Reply::Set(items)) = reply else {
        return None;
    };
    Some(items)
}

pub(super) fn string(reply: &Reply) -> Option<&Bytes> {
    let (Reply::Bulk(text) | Reply::Status(text)) = reply else {
        return None;
    };
    Some(text)
}

fn flatten<'a>(reply: &'a Reply, leaves: &mut Vec<&'a Reply>) {
    if let Reply::Map(pairs) = reply {
        leaves.extend(pairs.iter().flat_map(|(name, value)| [name, value]));
    } else if let Some(items) = array(reply) {
        for item in items {
            flatten(item, leaves);
        }
    } else {
        leaves.push(reply);
    }
}
