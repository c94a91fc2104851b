//! `BITFIELD`: integers of any width within a string.

use bytes::BytesMut;
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::bits::bit_offset;
use super::strings::text;
use super::{Command, Keys};
use crate::db::{Class, Db};
use crate::error::{Error, Result};
use crate::number::parse_integer;

pub(super) const COMMANDS: &[Command] = &[
    Command::write("bitfield", -2, Keys::FIRST, bitfield).reading(),
    Command::read("bitfield_ro", -2, Keys::FIRST, |db, mut arguments| {
        let key = arguments.next()?;
        let ops = read_operations(arguments)?;
        if ops.iter().any(|op| op.change != Change::None) {
            return Err(Error::new(
                "ERR BITFIELD_RO only supports the GET subcommand",
            ));
        }
        let mut text = BytesMut::from(text(db, key)?);
        let replies = ops.iter().map(|op| op.run(&mut text));
        Ok(Reply::Array(replies.collect()))
    }),
];

/// An integer within a string.
#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    width: usize,
    /// The number of its first bit.
    start: usize,
}

/// What happens if a number does not fit.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    None,
    Set(i64),
    Add(i64),
}

struct Operation {
    field: Field,
    change: Change,
    overflow: Overflow,
}

impl Field {
    fn read(arguments: &mut Arguments<'_>) -> Result<Self> {
        let (kind, place) = (arguments.next()?, arguments.next()?);
        let width = |digits: &[u8]| usize::try_from(parse_integer(digits)?).ok();
        let (is_signed, width) = match kind.split_first() {
            Some((b'i', digits)) => (true, width(digits).filter(|width| *width <= 64)),
            Some((b'u', digits)) => (false, width(digits).filter(|width| *width < 64)),
            _ => (false, None),
        };
        let width = width.filter(|width| *width > 0).ok_or(Error::new(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
        ))?;
        let start = match place.strip_prefix(b"#") {
            Some(number) => bit_offset(number, width)?,
            None => bit_offset(place, 1)?,
        };
        Ok(Self {
            is_signed,
            width,
            start,
        })
    }

    /// The bytes and masks of its bits, from the highest on.
    fn bits(self) -> impl Iterator<Item = (usize, u8)> {
        (self.start..self.start + self.width).map(|bit| (bit / 8, 0x80 >> (bit % 8)))
    }

    fn get(self, text: &[u8]) -> i128 {
        let bits = self.bits().map(|(index, mask)| {
            let byte = text.get(index).copied().unwrap_or(0);
            i128::from(byte & mask != 0)
        });
        self.wrap(bits.fold(0, |number, bit| number * 2 + bit))
    }

    fn set(self, text: &mut [u8], number: i128) {
        for (position, (index, mask)) in self.bits().enumerate() {
            if let Some(byte) = text.get_mut(index) {
                let is_on = number >> (self.width - 1 - position) & 1 == 1;
                *byte = if is_on { *byte | mask } else { *byte & !mask };
            }
        }
    }

    /// The smallest and the largest number that fit.
    fn limits(self) -> (i128, i128) {
        if self.is_signed {
            (-(1 << (self.width - 1)), (1 << (self.width - 1)) - 1)
        } else {
            (0, (1 << self.width) - 1)
        }
    }

    /// The number that has the same lowest bits, and fits.
    fn wrap(self, number: i128) -> i128 {
        let (min, _) = self.limits();
        (number - min).rem_euclid(1 << self.width) + min
    }
}

impl Operation {
    fn run(&self, text: &mut [u8]) -> Reply {
        let field = self.field;
        let old = field.get(text);
        let wanted = match self.change {
            Change::None => return integer(old),
            // Redis takes a negative number for an unsigned field as a very large one.
            Change::Set(number) if number < 0 && !field.is_signed => i128::from(number) + (1 << 64),
            Change::Set(number) => i128::from(number),
            Change::Add(delta) => old + i128::from(delta),
        };
        let (min, max) = field.limits();
        let fitting = match self.overflow {
            Overflow::Wrap => field.wrap(wanted),
            Overflow::Saturate => wanted.clamp(min, max),
            Overflow::Fail if wanted < min || wanted > max => return Reply::Null,
            Overflow::Fail => wanted,
        };
        field.set(text, fitting);
        integer(if matches!(self.change, Change::Set(_)) {
            old
        } else {
            fitting
        })
    }
}

fn integer(number: i128) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

fn read_operations(mut arguments: Arguments<'_>) -> Result<Vec<Operation>> {
    let (mut ops, mut overflow) = (Vec::new(), Overflow::Wrap);
    while !arguments.is_empty() {
        let left = arguments.len() - 1;
        let mut change: fn(i64) -> Change = |_| Change::None;
        match arguments.next()?.to_ascii_lowercase().as_slice() {
            b"get" if left >= 2 => {}
            b"set" if left >= 3 => change = Change::Set,
            b"incrby" if left >= 3 => change = Change::Add,
            b"overflow" if left >= 1 => {
                overflow = match arguments.next()?.to_ascii_lowercase().as_slice() {
                    b"wrap" => Overflow::Wrap,
                    b"sat" => Overflow::Saturate,
                    b"fail" => Overflow::Fail,
                    _ => return Err(Error::new("ERR Invalid OVERFLOW type specified")),
                };
                continue;
            }
            _ => return Err(Error::SYNTAX),
        }
        let field = Field::read(&mut arguments)?;
        let change = match change(0) {
            Change::None => Change::None,
            Change::Set(_) | Change::Add(_) => change(arguments.integer()?),
        };
        ops.push(Operation {
            field,
            change,
            overflow,
        });
    }
    Ok(ops)
}

fn bitfield(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next()?;
    let ops = read_operations(arguments)?;
    let before = text(db, key)?;
    let changing = ops.iter().filter(|op| op.change != Change::None);
    let ends = changing.map(|op| (op.field.start + op.field.width).div_ceil(8));
    let length = ends.max().unwrap_or(0).max(before.len());
    db.check_length(length)?;
    let mut after = BytesMut::from(before.as_ref());
    after.resize(length, 0);
    let replies: Vec<Reply> = ops.iter().map(|op| op.run(&mut after)).collect();
    if *after != *before {
        db.set_text(key, after.freeze(), true)?;
        // A write that overflows with `FAIL` still extends the string, but has no event.
        let mut outcomes = ops.iter().zip(&replies);
        if outcomes.any(|(op, reply)| op.change != Change::None && *reply != Reply::Null) {
            db.emit(Class::String, "setbit", key);
        }
    }
    Ok(Reply::Array(replies))
}
