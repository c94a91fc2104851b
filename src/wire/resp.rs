//! Replies in RESP, the protocol of Redis.
//!
//! The Redis endpoint encodes them, and clients decode them.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use sterna_core::evaluation::Reply;

use crate::parse;

/// Appends a reply in RESP2 or RESP3.
pub fn encode(reply: &Reply, protocol: u8, out: &mut BytesMut) {
    let is_resp3 = protocol >= 3;
    match reply {
        Reply::Status(text) => line(b'+', text, out),
        Reply::Error(text) => {
            out.put_u8(b'-');
            // A line break would end the reply.
            out.extend(text.iter().map(|byte| match byte {
                b'\r' | b'\n' => b' ',
                other => *other,
            }));
            out.put_slice(b"\r\n");
        }
        Reply::Integer(value) => line(b':', value.to_string().as_bytes(), out),
        Reply::Bulk(value) => bulk(value, out),
        Reply::Null | Reply::NullArray if is_resp3 => out.put_slice(b"_\r\n"),
        Reply::Null => out.put_slice(b"$-1\r\n"),
        Reply::NullArray => out.put_slice(b"*-1\r\n"),
        Reply::Array(items) => array(b'*', items, protocol, out),
        Reply::Set(items) => array(if is_resp3 { b'~' } else { b'*' }, items, protocol, out),
        Reply::Map(pairs) => {
            let (kind, count) = if is_resp3 {
                (b'%', pairs.len())
            } else {
                (b'*', pairs.len() * 2)
            };
            line(kind, count.to_string().as_bytes(), out);
            for (key, value) in pairs {
                encode(key, protocol, out);
                encode(value, protocol, out);
            }
        }
        Reply::Double(value) if is_resp3 => line(b',', format_float(*value).as_bytes(), out),
        Reply::Double(value) => bulk(format_float(*value).as_bytes(), out),
        Reply::Boolean(value) if is_resp3 => line(b'#', if *value { b"t" } else { b"f" }, out),
        Reply::Boolean(value) => line(b':', if *value { b"1" } else { b"0" }, out),
        Reply::BigNumber(digits) if is_resp3 => line(b'(', digits, out),
        Reply::BigNumber(digits) => bulk(digits, out),
        Reply::Verbatim(text) if is_resp3 => {
            line(b'=', text.len().to_string().as_bytes(), out);
            out.put_slice(text);
            out.put_slice(b"\r\n");
        }
        Reply::Verbatim(text) => bulk(text.get(4..).unwrap_or_default(), out),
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
        encode(item, protocol, out);
    }
}

/// Writes a floating-point number with 17 significant digits, without zeros at the end.
pub fn format_float(value: f64) -> String {
    /// Smaller numbers are written with an exponent.
    const SMALLEST: f64 = 1e-4;
    /// This and larger numbers are written with an exponent.
    const LARGE: f64 = 1e17;
    let size = value.abs();
    if value.is_infinite() {
        return if value > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    if value.fract() == 0.0 && size < LARGE {
        return format!("{value:.0}");
    }
    let scientific = format!("{value:.16e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if (SMALLEST..LARGE).contains(&size) {
        let decimals = usize::try_from(16 - exponent).unwrap_or(0);
        let text = format!("{value:.decimals$}");
        return text.trim_end_matches('0').trim_end_matches('.').to_owned();
    }
    let digits = digits.trim_end_matches('0').trim_end_matches('.');
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}e{sign}{:02}", exponent.unsigned_abs())
}

/// Encodes a sequence of replies.
pub fn encode_all(replies: &[Reply], protocol: u8) -> Bytes {
    let mut out = BytesMut::new();
    for reply in replies {
        encode(reply, protocol, &mut out);
    }
    out.freeze()
}

/// Takes the first reply. If that is incomplete or malformed, returns `None` and consumes nothing. A push becomes an array.
pub fn decode(bytes: &mut Bytes) -> Option<Reply> {
    let mut rest = bytes.clone();
    let reply = take(&mut rest, 0)?;
    *bytes = rest;
    Some(reply)
}

fn take(bytes: &mut Bytes, depth: usize) -> Option<Reply> {
    let end = bytes.iter().position(|byte| *byte == b'\r')?;
    let mut line = take_line(bytes, end).filter(|_| depth <= Reply::DEPTH_MAX)?;
    let kind = line.try_get_u8().ok()?;
    let count = || parse::<usize>(&line);
    let mut next = || take(bytes, depth + 1);
    Some(match kind {
        b'+' => Reply::Status(line),
        b'-' => Reply::Error(line),
        b':' => Reply::Integer(parse(&line)?),
        b',' => Reply::Double(parse(&line)?),
        b'#' => Reply::Boolean(line == "t"),
        b'(' => Reply::BigNumber(line),
        b'_' => Reply::Null,
        b'$' if line == "-1" => Reply::Null,
        b'*' if line == "-1" => Reply::NullArray,
        b'*' | b'>' => Reply::Array((0..count()?).map(|_| next()).collect::<Option<_>>()?),
        b'~' => Reply::Set((0..count()?).map(|_| next()).collect::<Option<_>>()?),
        b'%' => {
            let pairs = (0..count()?).map(|_| next().zip(next()));
            Reply::Map(pairs.collect::<Option<_>>()?)
        }
        b'$' => Reply::Bulk(take_line(bytes, count()?)?),
        b'=' => Reply::Verbatim(take_line(bytes, count()?)?),
        _ => return None,
    })
}

/// Takes `length` bytes, and skips the CRLF after them.
fn take_line(bytes: &mut Bytes, length: usize) -> Option<Bytes> {
    if bytes.len() < length.checked_add(2)? {
        return None;
    }
    let line = bytes.split_to(length);
    bytes.advance(2);
    Some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_written_as_they_were_read() {
        let old = "+OK\r\n:-3\r\n$4\r\na\r\nb\r\n*4\r\n$-1\r\n*0\r\n*-1\r\n-ERR no\r\n";
        let new = "%1\r\n#t\r\n~3\r\n,0.10000000000000001\r\n,-inf\r\n_\r\n(12\r\n=5\r\ntxt:a\r\n";
        for (protocol, text) in [(2, old), (3, new)] {
            let mut bytes = Bytes::from(format!("{text}*2\r\n:1\r\n"));
            let mut out = BytesMut::new();
            while let Some(reply) = decode(&mut bytes) {
                encode(&reply, protocol, &mut out);
            }
            assert_eq!((out.freeze(), bytes), (text.into(), "*2\r\n:1\r\n".into()));
        }
    }
}
