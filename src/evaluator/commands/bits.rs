//! Strings as arrays of bits. The first bit is the highest one of the first byte.

use bytes::{Bytes, BytesMut};
use sterna_core::Feature;
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::strings::text;
use super::{Command, Keys};
use crate::db::{Class, Db};
use crate::error::{Error, Result};
use crate::number::parse_integer;
use crate::types::text::Text;

/// No string of Redis is longer than this, in bits.
const BITS_MAX: usize = 1 << 32;

pub(super) const COMMANDS: &[Command] = &[
    Command::write("setbit", 4, Keys::FIRST, setbit).reading(),
    Command::read("getbit", 3, Keys::FIRST, getbit),
    Command::read("bitcount", -2, Keys::FIRST, bitcount),
    Command::read("bitpos", -3, Keys::FIRST, bitpos),
    Command::write("bitop", -4, Keys::ALL_BUT_FIRST, bitop).reading(),
];

/// The index of a bit's byte, and its mask.
fn place(offset: usize) -> (usize, u8) {
    (offset / 8, 0x80 >> (offset % 8))
}

/// Parses an offset in units of `unit` bits, and returns it in bits.
pub(super) fn bit_offset(text: &[u8], unit: usize) -> Result<usize> {
    let bit = parse_integer(text).and_then(|it| usize::try_from(it).ok()?.checked_mul(unit));
    let error = Error::new("ERR bit offset is not an integer or out of range");
    bit.filter(|bit| *bit < BITS_MAX).ok_or(error)
}

fn setbit(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let offset = bit_offset(arguments.next()?, 1)?;
    let is_on = match arguments.next()?.as_ref() {
        b"0" => false,
        b"1" => true,
        _ => return Err(Error::new("ERR bit is not an integer or out of range")),
    };

    let (index, mask) = place(offset);
    let old = text(db, key)?.get(index).copied();
    db.check_length(index + 1)?;

    let was_on = old.unwrap_or(0) & mask != 0;
    if old.is_none() || was_on != is_on {
        let is_added = is_on && add_bit(db, key, offset)?;
        if !is_added {
            write_with_bit(db, key, offset, is_on)?;
        }
        db.emit(Class::String, "setbit", key);
    }
    Ok(Reply::count(usize::from(was_on)))
}

/// Sets a bit so that it merges with those of other regions. Returns false if that is not possible.
fn add_bit(db: &mut Db<'_>, key: &Bytes, offset: usize) -> Result<bool> {
    match u32::try_from(offset) {
        Ok(offset) if db.supports(Feature::BitMasks) => Ok(db.write::<Text>(key)?.add_bit(offset)),
        Ok(_) | Err(_) => Ok(false),
    }
}

/// Writes the whole string again, with one bit changed.
fn write_with_bit(db: &mut Db<'_>, key: &Bytes, offset: usize, is_on: bool) -> Result<()> {
    let (index, mask) = place(offset);

    let mut changed = BytesMut::from(text(db, key)?);
    changed.resize(changed.len().max(index + 1), 0);
    if let Some(byte) = changed.get_mut(index) {
        *byte = if is_on { *byte | mask } else { *byte & !mask };
    }

    db.set_text(key, changed.freeze(), true)
}

fn getbit(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let (index, mask) = place(bit_offset(arguments.next()?, 1)?);
    let text = text(db, key)?;
    let is_on = text.get(index).is_some_and(|byte| byte & mask != 0);
    Ok(Reply::count(usize::from(is_on)))
}

/// An inclusive range of bits in a string.
#[derive(Clone, Copy)]
struct Range {
    first: usize,
    last: usize,
}

impl Range {
    /// Resolves a range that is given in bytes, or in bits if `unit` is `BIT`. `None` if it is empty.
    fn read(text: &[u8], start: i64, end: i64, unit: Option<&Bytes>) -> Result<Option<Self>> {
        let unit_bits = match unit.map(|unit| unit.to_ascii_lowercase()).as_deref() {
            None | Some(b"byte") => 8,
            Some(b"bit") => 1,
            Some(_) => return Err(Error::SYNTAX),
        };
        let len = text.len() * 8 / unit_bits;
        let signed = i64::try_from(len).unwrap_or(i64::MAX);
        let index = |index: i64| {
            let index = if index < 0 { index + signed } else { index };
            usize::try_from(index).unwrap_or(0)
        };
        let (start, end) = (index(start), index(end).min(len.saturating_sub(1)));
        let is_empty = start > end || len == 0;
        Ok((!is_empty).then(|| Self {
            first: start * unit_bits,
            last: end * unit_bits + unit_bits - 1,
        }))
    }

    /// The bytes of the range, with the bits outside it cleared. `flip` is 0xff to invert the bits first.
    fn of(self, text: &[u8], flip: u8) -> Vec<u8> {
        let bytes = text.get(self.first / 8..=self.last / 8);
        let bytes = bytes.unwrap_or_default().iter();
        let mut bytes: Vec<u8> = bytes.map(|byte| byte ^ flip).collect();
        if let Some(byte) = bytes.first_mut() {
            *byte &= 0xff >> (self.first % 8);
        }
        if let Some(byte) = bytes.last_mut() {
            *byte &= 0xff << (7 - self.last % 8);
        }
        bytes
    }
}

fn bitcount(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    if !db.exists(key)? {
        return Ok(Reply::ZERO);
    }
    let text = text(db, key)?;
    let range = match arguments.len() {
        0 => Range::read(&text, 0, -1, None)?,
        2 | 3 => {
            let (start, end) = (arguments.integer()?, arguments.integer()?);
            if start < 0 && end < 0 && start > end {
                return Ok(Reply::ZERO);
            }
            Range::read(&text, start, end, arguments.rest().first())?
        }
        _ => return Err(Error::SYNTAX),
    };
    let bytes = range.map_or(Vec::new(), |range| range.of(&text, 0));
    let count: u64 = bytes.iter().map(|byte| u64::from(byte.count_ones())).sum();
    Ok(Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX)))
}

fn bitpos(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let flip = match arguments.integer()? {
        0 => 0xff,
        1 => 0,
        _ => return Err(Error::new("ERR The bit argument must be 1 or 0.")),
    };
    let not_found = Reply::Integer(-1);
    if !db.exists(key)? {
        return Ok(if flip == 0 { not_found } else { Reply::ZERO });
    }
    let text = text(db, key)?;
    if arguments.len() > 3 {
        return Err(Error::SYNTAX);
    }
    let start = match arguments.rest() {
        [] => 0,
        _ => arguments.integer()?,
    };
    let has_end = !arguments.is_empty();
    let end = if has_end { arguments.integer()? } else { -1 };
    let unit = arguments.rest().first();
    let Some(range) = Range::read(&text, start, end, unit)? else {
        return Ok(not_found);
    };
    let bytes = range.of(&text, flip);
    let found = bytes.iter().position(|byte| *byte != 0);
    let Some((index, byte)) = found.and_then(|index| Some((index, bytes.get(index)?))) else {
        // Without an end offset, the string counts as padded with zeros.
        let is_beyond = flip != 0 && !has_end;
        return Ok(if is_beyond {
            Reply::count(text.len() * 8)
        } else {
            not_found
        });
    };
    let bit = usize::try_from(byte.leading_zeros()).unwrap_or(0);
    Ok(Reply::count((range.first / 8 + index) * 8 + bit))
}

/// Combines a string with the result so far.
type Combine = fn(&mut [u8], &[u8]);

/// Each operation gets a copy of this loop, which the compiler turns into vector instructions.
fn combine(result: &mut [u8], text: &[u8], operation: impl Fn(u8, u8) -> u8) {
    for (byte, &other) in result.iter_mut().zip(text) {
        *byte = operation(*byte, other);
    }
}

fn bitop(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (start, operation): (u8, Combine) = match arguments.next()?.to_ascii_lowercase().as_slice()
    {
        b"and" => (0xff, |result, text| combine(result, text, |a, b| a & b)),
        b"or" => (0, |result, text| combine(result, text, |a, b| a | b)),
        b"xor" => (0, |result, text| combine(result, text, |a, b| a ^ b)),
        b"not" if arguments.len() == 2 => (0, |result, text| combine(result, text, |_, b| !b)),
        b"not" => {
            return Err(Error::new(
                "ERR BITOP NOT must be called with a single source key.",
            ));
        }
        _ => return Err(Error::SYNTAX),
    };
    let target = arguments.next()?;
    let texts = arguments.rest().iter().map(|key| text(db, key));
    let texts: Vec<Bytes> = texts.collect::<Result<_>>()?;
    let length = texts.iter().map(Bytes::len).max().unwrap_or(0);
    if length == 0 {
        db.delete(target)?;
        return Ok(Reply::ZERO);
    }
    // Shorter strings count as padded with zeros, which only `AND` notices.
    let mut result = vec![start; texts.iter().map(Bytes::len).min().unwrap_or(0)];
    result.resize(length, 0);
    for text in texts {
        db.check_time()?;
        operation(&mut result, &text);
    }
    db.set_text(target, result.into(), false)?;
    db.emit(Class::String, "set", target);
    Ok(Reply::count(length))
}
