//! The library `struct`, for numbers and strings in binary form.

use bytes::{BufMut as _, Bytes, BytesMut};
use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::error::failure;
use super::inputs::{Inputs, RESULTS_MAX, truncate};
use super::meter::Meter;

/// The largest integer, in bytes.
const INTEGER_BYTES_MAX: usize = 32;

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.set("pack", lua.create_function(pack)?)?;
    library.set("unpack", lua.create_function(unpack)?)?;
    library.set("size", lua.create_function(size)?)?;
    Ok(library)
}

/// A part of a format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Item {
    Integer {
        size: usize,
        is_signed: bool,
    },
    Float,
    Double,
    /// A zero byte.
    Padding,
    /// A fixed-length string. Length 0 packs the whole string, and unpacks as many bytes as the previous number says.
    Characters(usize),
    /// A zero-terminated string.
    String,
}

impl Item {
    /// The number of bytes, as far as the format says.
    fn size(self) -> usize {
        match self {
            Self::Integer { size, .. } => size,
            Self::Float => 4,
            Self::Double => 8,
            Self::Padding => 1,
            Self::Characters(count) => count,
            Self::String => 0,
        }
    }
}

/// Reads a format from left to right.
struct Format<'a> {
    lua: &'a Lua,
    text: Bytes,
    at: usize,
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(inputs: &Inputs<'a>) -> mlua::Result<Self> {
        Ok(Self {
            lua: inputs.lua,
            text: inputs.string(1)?,
            at: 0,
            is_big_endian: false,
            alignment: 1,
        })
    }

    /// The next item, after the options before it. A zero byte ends the format.
    fn next(&mut self, inputs: &Inputs<'_>) -> mlua::Result<Option<Item>> {
        while let Some(option) = self.text.get(self.at).copied().filter(|byte| *byte != 0) {
            self.at += 1;
            let integer = |size| Item::Integer {
                size,
                is_signed: option.is_ascii_lowercase(),
            };
            return Ok(Some(match option {
                b'b' | b'B' => integer(1),
                b'h' | b'H' => integer(2),
                b'l' | b'L' | b'T' => integer(8),
                b'i' | b'I' => {
                    let size = self.number(4)?;
                    if size > INTEGER_BYTES_MAX {
                        let text = format!(
                            "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                        );
                        return Err(failure(self.lua, text));
                    }
                    integer(size)
                }
                b'f' => Item::Float,
                b'd' => Item::Double,
                b'x' => Item::Padding,
                b'c' => Item::Characters(self.number(1)?),
                b's' => Item::String,
                b' ' => continue,
                b'<' | b'>' => {
                    self.is_big_endian = option == b'>';
                    continue;
                }
                b'!' => {
                    self.alignment = self.number(8)?;
                    if !self.alignment.is_power_of_two() {
                        let text = format!("alignment {} is not a power of 2", self.alignment);
                        return Err(failure(self.lua, text));
                    }
                    continue;
                }
                _ => {
                    let option = char::from(option);
                    return Err(inputs.error(1, &format!("invalid format option '{option}'")));
                }
            }));
        }
        Ok(None)
    }

    fn number(&mut self, otherwise: usize) -> mlua::Result<usize> {
        let rest = self.text.get(self.at..).unwrap_or_default();
        let length = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        if length == 0 {
            return Ok(otherwise);
        }
        self.at += length;
        let digits = rest
            .get(..length)
            .and_then(|text| std::str::from_utf8(text).ok());
        let number = digits.and_then(|digits| digits.parse::<i32>().ok());
        let number = number.and_then(|number| usize::try_from(number).ok());
        number.ok_or_else(|| failure(self.lua, "integral size overflow"))
    }

    /// How many bytes to skip before an item.
    fn gap(&self, position: usize, item: Item) -> usize {
        let size = item.size().min(self.alignment);
        if size == 0 || matches!(item, Item::Characters(_)) {
            return 0;
        }
        size.wrapping_sub(position & (size - 1)) & (size - 1)
    }

    /// Converts between the byte order of the format and little-endian.
    fn order<const N: usize>(&self, mut bytes: [u8; N]) -> [u8; N] {
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }

    /// Reads an integer. Only its lower 64 bits count.
    fn integer(&self, bytes: &[u8], is_signed: bool) -> f64 {
        let add = |value: u64, byte: &u8| value << 8 | u64::from(*byte);
        let value = if self.is_big_endian {
            bytes.iter().fold(0, add)
        } else {
            bytes.iter().rev().fold(0, add)
        };
        let unused = 64 - 8 * u32::try_from(bytes.len()).unwrap_or_default().clamp(1, 8);
        #[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
        if is_signed {
            (value.cast_signed() << unused >> unused) as f64
        } else {
            value as f64
        }
    }
}

fn pack(lua: &Lua, mut values: MultiValue) -> mlua::Result<LuaString> {
    // Redis reports a missing argument as `nil` here.
    values.push_back(Value::Nil);
    let inputs = Inputs::new(lua, values);
    let mut format = Format::new(&inputs)?;
    let (mut out, mut meter) = (BytesMut::new(), Meter::new(lua));
    let mut next = 2;
    while let Some(item) = format.next(&inputs)? {
        out.put_bytes(0, format.gap(out.len(), item));
        match item {
            Item::Integer { size, .. } => {
                let value = to_bits(inputs.number(next)?);
                let mut bytes = [0; INTEGER_BYTES_MAX];
                for (byte, value) in bytes.iter_mut().zip(value.to_le_bytes()) {
                    *byte = value;
                }
                let bytes = bytes.get_mut(..size).unwrap_or_default();
                if format.is_big_endian {
                    bytes.reverse();
                }
                out.put_slice(bytes);
            }
            Item::Float => {
                #[expect(clippy::cast_possible_truncation, reason = "the format says so")]
                let value = inputs.number(next)? as f32;
                out.put_slice(&format.order(value.to_le_bytes()));
            }
            Item::Double => out.put_slice(&format.order(inputs.number(next)?.to_le_bytes())),
            Item::Padding => out.put_u8(0),
            Item::Characters(_) | Item::String => {
                let text = inputs.string(next)?;
                meter.take(text.len())?;
                let size = if item.size() == 0 {
                    text.len()
                } else {
                    item.size()
                };
                let Some(part) = text.get(..size) else {
                    return Err(inputs.error(next + 1, "string too short"));
                };
                out.put_slice(part);
                if item == Item::String {
                    out.put_u8(0);
                }
            }
        }
        next += usize::from(item != Item::Padding);
    }
    lua.create_string(&out)
}

/// The bits of the integer part.
fn to_bits(number: f64) -> u64 {
    if number < 9_223_372_036_854_775_808.0 {
        return truncate(number).cast_unsigned();
    }
    let rest = truncate(number - 9_223_372_036_854_775_808.0);
    rest.cast_unsigned() ^ (1 << 63)
}

fn unpack(lua: &Lua, values: MultiValue) -> mlua::Result<MultiValue> {
    let inputs = Inputs::new(lua, values);
    let mut format = Format::new(&inputs)?;
    let data = inputs.string(2)?;
    let start = inputs.integer_or(3, 1)?;
    if start == 0 {
        return Err(inputs.error(3, "offset must be 1 or greater"));
    }
    let position = usize::try_from(start.saturating_sub(1)).ok();
    let position = position.filter(|position| *position <= data.len());
    let mut position = position.ok_or_else(|| inputs.error(2, "data string too short"))?;
    let mut results = Vec::new();
    let read = |position: usize, size: usize| {
        let bytes = position
            .checked_add(size)
            .and_then(|end| data.get(position..end));
        bytes.ok_or_else(|| inputs.error(2, "data string too short"))
    };
    while let Some(item) = format.next(&inputs)? {
        if results.len() == RESULTS_MAX {
            return Err(failure(lua, "too many results"));
        }
        position += format.gap(position, item);
        let bytes = read(position, item.size())?;
        position += item.size();
        let number = match item {
            Item::Integer { is_signed, .. } => format.integer(bytes, is_signed),
            Item::Float => {
                let bytes = bytes.try_into().unwrap_or_default();
                f32::from_le_bytes(format.order(bytes)).into()
            }
            Item::Double => f64::from_le_bytes(format.order(bytes.try_into().unwrap_or_default())),
            Item::Padding => continue,
            Item::Characters(0) => {
                let Some(Value::Number(size)) = results.pop() else {
                    return Err(failure(lua, "format 'c0' needs a previous size"));
                };
                let size = usize::try_from(truncate(size)).unwrap_or(usize::MAX);
                results.push(Value::String(lua.create_string(read(position, size)?)?));
                position += size;
                continue;
            }
            Item::Characters(_) => {
                results.push(Value::String(lua.create_string(bytes)?));
                continue;
            }
            Item::String => {
                let rest = data.get(position..).unwrap_or_default();
                let Some(size) = rest.iter().position(|byte| *byte == 0) else {
                    return Err(failure(lua, "unfinished string in data"));
                };
                results.push(Value::String(lua.create_string(read(position, size)?)?));
                position += size + 1;
                continue;
            }
        };
        results.push(Value::Number(number));
    }
    let next = i64::try_from(position + 1).unwrap_or(i64::MAX);
    results.push(Value::Integer(next));
    Ok(MultiValue::from_vec(results))
}

fn size(lua: &Lua, values: MultiValue) -> mlua::Result<usize> {
    let inputs = Inputs::new(lua, values);
    let mut format = Format::new(&inputs)?;
    let mut size = 0;
    while let Some(item) = format.next(&inputs)? {
        match item {
            Item::String => return Err(inputs.error(1, "option 's' has no fixed size")),
            Item::Characters(0) => return Err(inputs.error(1, "option 'c0' has no fixed size")),
            _ => size += format.gap(size, item) + item.size(),
        }
    }
    Ok(size)
}
