//! An incremental parser of RESP commands. Arguments are slices of the read buffer, not copies.

use std::ops::Range;

use bytes::{BufMut as _, Bytes, BytesMut};
use data_encoding::HEXLOWER_PERMISSIVE;
use sterna_dispatch::COMMAND_BYTES_MAX;
use sterna_evaluator::parse_integer;

/// The size limit of a length header or an inline command.
const LINE_BYTES_MAX: usize = 64 << 10;
/// The maximum number of arguments in a command or a transaction. Each takes 32 bytes of memory, and decoding a message between nodes
/// may allocate only 16 MiB more than the message's length.
pub(super) const ARGUMENTS_MAX: usize = 1 << 18;
/// The capacity for arguments that the parser keeps between commands.
const ARGUMENTS_IDLE: usize = 8;
/// The limits of the argument count and the argument size before authentication.
const UNAUTHENTICATED_MAX: (i64, i64) = (10, 16 << 10);

/// Why a connection must be closed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ProtocolError {
    /// The client gets this error reply.
    Reply(String),
    /// The client speaks HTTP, perhaps in a cross-protocol attack from a web page.
    Http,
}

impl From<&str> for ProtocolError {
    fn from(text: &str) -> Self {
        Self::Reply(format!("ERR Protocol error: {text}"))
    }
}

/// Keeps its position in an incomplete command, so that a long command is parsed only once.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    /// The offset of the first unparsed byte.
    offset: usize,
    /// The number of arguments still to come; 0 between commands.
    missing: usize,
    /// The length of the next argument, once its header is parsed.
    length: Option<usize>,
    arguments: Vec<Range<usize>>,
}

impl Parser {
    /// Takes the next complete command out of the buffer. The command is never empty.
    pub(crate) fn next(
        &mut self,
        buffer: &mut BytesMut,
        needs_auth: bool,
    ) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        loop {
            if self.missing == 0 {
                match buffer.first().copied() {
                    None => return Ok(None),
                    Some(b'*') => {
                        let Some(count) = self.number(buffer, "too big mbulk count string")? else {
                            return Ok(None);
                        };
                        match count {
                            Some(count) if needs_auth && count > UNAUTHENTICATED_MAX.0 => {
                                return Err("unauthenticated multibulk length".into());
                            }
                            // A negative count is an empty command.
                            Some(count) => self.missing = usize::try_from(count).unwrap_or(0),
                            None => return Err("invalid multibulk length".into()),
                        }
                        if self.missing > ARGUMENTS_MAX {
                            return Err("invalid multibulk length".into());
                        }
                        if self.missing == 0 {
                            self.take(buffer);
                        }
                    }
                    Some(_) => match inline(buffer)? {
                        Some(command) if command.is_empty() => {}
                        command => return Ok(command),
                    },
                }
                continue;
            }
            if !self.argument(buffer, needs_auth)? {
                return Ok(None);
            }
            if self.missing == 0 {
                return Ok(Some(self.take(buffer)));
            }
        }
    }

    /// Reads the next argument. `false` if it has not arrived.
    fn argument(&mut self, buffer: &BytesMut, needs_auth: bool) -> Result<bool, ProtocolError> {
        let length = match self.length {
            Some(length) => length,
            None => {
                match buffer.get(self.offset) {
                    None => return Ok(false),
                    Some(b'$') => {}
                    Some(other) => {
                        let other = char::from(*other);
                        return Err(format!("expected '$', got '{other}'").as_str().into());
                    }
                }
                let Some(length) = self.number(buffer, "too big bulk count string")? else {
                    return Ok(false);
                };
                if needs_auth && length.is_some_and(|length| length > UNAUTHENTICATED_MAX.1) {
                    return Err("unauthenticated bulk length".into());
                }
                let length = length.and_then(|length| usize::try_from(length).ok());
                let length = length.filter(|length| *length <= COMMAND_BYTES_MAX);
                let length = length.ok_or("invalid bulk length")?;
                if self.offset + length > COMMAND_BYTES_MAX {
                    return Err("the command is longer than 16 MiB".into());
                }
                self.length = Some(length);
                length
            }
        };
        if buffer.len() < self.offset + length + 2 {
            return Ok(false);
        }
        self.arguments.push(self.offset..self.offset + length);
        self.offset += length + 2;
        self.length = None;
        self.missing -= 1;
        Ok(true)
    }

    /// Parses a header such as `$12`. `None` if the line is incomplete, `Some(None)` if it has no number.
    fn number(
        &mut self,
        buffer: &BytesMut,
        too_long: &'static str,
    ) -> Result<Option<Option<i64>>, ProtocolError> {
        let rest = buffer.get(self.offset..).unwrap_or_default();
        let Some(end) = rest.iter().position(|byte| *byte == b'\r') else {
            if rest.len() > LINE_BYTES_MAX {
                return Err(too_long.into());
            }
            return Ok(None);
        };
        if rest.len() < end + 2 {
            return Ok(None);
        }
        self.offset += end + 2;
        let text = rest.get(1..end).unwrap_or_default();
        Ok(Some(parse_integer(text)))
    }

    /// Takes the command out of the buffer.
    fn take(&mut self, buffer: &mut BytesMut) -> Vec<Bytes> {
        let bytes = buffer.split_to(std::mem::take(&mut self.offset)).freeze();
        let ranges = self.arguments.drain(..);
        let command = ranges.map(|range| bytes.slice(range)).collect();
        self.arguments.shrink_to(ARGUMENTS_IDLE);
        command
    }
}

/// Parses an inline command, as typed into telnet.
fn inline(buffer: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
    let Some(end) = buffer.iter().position(|byte| *byte == b'\n') else {
        if buffer.len() > LINE_BYTES_MAX {
            return Err("too big inline request".into());
        }
        return Ok(None);
    };
    let line = buffer.split_to(end + 1);
    let words = split(&line).ok_or("unbalanced quotes in request")?;
    let is_first = |name: &str| {
        let first = words.first();
        first.is_some_and(|first| first.eq_ignore_ascii_case(name.as_bytes()))
    };
    let has_version = words.last().is_some_and(|last| last.starts_with(b"HTTP/"));
    if is_first("post") || is_first("host:") || has_version {
        return Err(ProtocolError::Http);
    }
    Ok(Some(words))
}

/// Splits a line into words. Quoted words may have spaces and escapes. `None` if a quote is unclosed, or is not followed by a space.
fn split(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii();
    while !rest.is_empty() {
        let mut word = BytesMut::new();
        let mut quote = None;
        loop {
            let Some((byte, after)) = rest.split_first() else {
                if quote.is_some() {
                    return None;
                }
                break;
            };
            rest = after;
            match (quote, *byte) {
                (None, byte) if byte.is_ascii_whitespace() => break,
                (None, b'"' | b'\'') => quote = Some(*byte),
                (Some(open), byte) if open == byte => {
                    if rest.first().is_some_and(|next| !next.is_ascii_whitespace()) {
                        return None;
                    }
                    quote = None;
                }
                (Some(b'"'), b'\\') => {
                    let (byte, after) = escaped(rest)?;
                    word.put_u8(byte);
                    rest = after;
                }
                (Some(b'\''), b'\\') if rest.first() == Some(&b'\'') => {
                    word.put_u8(b'\'');
                    rest = rest.get(1..)?;
                }
                (_, byte) => word.put_u8(byte),
            }
        }
        words.push(word.freeze());
        rest = rest.trim_ascii_start();
    }
    Some(words)
}

/// Decodes an escape sequence after its backslash. Returns the byte and the remaining text.
fn escaped(text: &[u8]) -> Option<(u8, &[u8])> {
    if let [b'x', high, low, rest @ ..] = text
        && let Ok([byte]) = HEXLOWER_PERMISSIVE.decode(&[*high, *low]).as_deref()
    {
        return Some((*byte, rest));
    }
    let (byte, rest) = text.split_first()?;
    let byte = match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => *other,
    };
    Some((byte, rest))
}
