//! The library `cmsgpack`: Lua values as MessagePack, without its types for binary strings and extensions.

use bytes::{Buf as _, BufMut as _};
use mlua::{Lua, LuaString, MultiValue, Table, Value};
use rmp::encode::{
    ByteBuf, write_array_len, write_bool, write_f32, write_f64, write_map_len, write_nil,
    write_sint, write_str_len,
};

use super::error::failure;
use super::inputs::{Inputs, RESULTS_MAX, string_bytes, truncate};
use super::memory::without_limit;
use super::meter::Meter;

/// Deeper tables are written as nil.
const WRITE_DEPTH_MAX: usize = 16;
/// Deeper tables cannot be unpacked.
const READ_DEPTH_MAX: usize = 500;

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.set("pack", lua.create_function(pack)?)?;
    library.set("unpack", lua.create_function(unpack)?)?;
    library.set("unpack_one", lua.create_function(unpack_one)?)?;
    library.set("unpack_limit", lua.create_function(unpack_limit)?)?;
    library.set("_NAME", "cmsgpack")?;
    library.set("_VERSION", "lua-cmsgpack 0.4.0")?;
    Ok(library)
}

fn pack(lua: &Lua, values: MultiValue) -> mlua::Result<LuaString> {
    let inputs = Inputs::new(lua, values);
    if inputs.len() == 0 {
        return Err(inputs.error(0, "MessagePack pack needs input."));
    }
    let (mut out, mut meter) = (ByteBuf::new(), Meter::new(lua));
    for value in &inputs.values {
        write(value, 0, &mut out, &mut meter)?;
    }
    lua.create_string(out.as_slice())
}

fn write(
    value: &Value,
    depth: usize,
    out: &mut ByteBuf,
    meter: &mut Meter<'_>,
) -> mlua::Result<()> {
    meter.take(string_bytes(value) + 4)?;
    match value {
        Value::Boolean(value) => {
            let Ok(()) = write_bool(out, *value);
        }
        Value::Integer(number) => write_integer(*number, out),
        Value::Number(number) => write_number(*number, out),
        Value::String(text) => {
            let text = text.as_bytes();
            let Ok(_) = write_str_len(out, u32::try_from(text.len()).unwrap_or(u32::MAX));
            out.as_mut_vec().put_slice(&text);
        }
        Value::Table(table) if depth < WRITE_DEPTH_MAX => {
            write_table(table, depth + 1, out, meter)?;
        }
        _ => {
            let Ok(()) = write_nil(out);
        }
    }
    Ok(())
}

fn write_integer(number: i64, out: &mut ByteBuf) {
    let Ok(_) = write_sint(out, number);
}

#[expect(
    clippy::float_cmp,
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    reason = "takes the shortest form that keeps the exact value"
)]
fn write_number(number: f64, out: &mut ByteBuf) {
    let integer = truncate(number);
    if integer as f64 == number {
        write_integer(integer, out);
    } else if f64::from(number as f32) == number {
        let Ok(()) = write_f32(out, number as f32);
    } else {
        let Ok(()) = write_f64(out, number);
    }
}

/// Writes a table as an array if its keys are the numbers from 1 on, and else as a map.
fn write_table(
    table: &Table,
    depth: usize,
    out: &mut ByteBuf,
    meter: &mut Meter<'_>,
) -> mlua::Result<()> {
    let (mut count, mut last, mut is_array) = (0, 0, true);
    for pair in table.pairs::<Value, Value>() {
        let key = pair?.0.as_integer().and_then(|key| i32::try_from(key).ok());
        let key = key.filter(|key| *key > 0);
        is_array &= key.is_some();
        last = last.max(key.unwrap_or_default());
        count += 1;
    }
    let length = u32::try_from(count).unwrap_or(u32::MAX);
    if is_array && usize::try_from(last).is_ok_and(|last| last == count) {
        let Ok(_) = write_array_len(out, length);
        for index in 1..=count {
            write(&table.get(index)?, depth, out, meter)?;
        }
        return Ok(());
    }
    let Ok(_) = write_map_len(out, length);
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        write(&key, depth, out, meter)?;
        write(&value, depth, out, meter)?;
    }
    Ok(())
}

fn unpack(lua: &Lua, values: MultiValue) -> mlua::Result<MultiValue> {
    unpack_from(&Inputs::new(lua, values), 0, 0)
}

fn unpack_one(lua: &Lua, values: MultiValue) -> mlua::Result<MultiValue> {
    let inputs = Inputs::new(lua, values);
    unpack_from(&inputs, 1, inputs.integer_or(2, 0)?)
}

fn unpack_limit(lua: &Lua, values: MultiValue) -> mlua::Result<MultiValue> {
    let inputs = Inputs::new(lua, values);
    unpack_from(&inputs, inputs.integer(2)?, inputs.integer_or(3, 0)?)
}

/// Returns the next offset or -1, followed by up to `limit` values. Without limit and offset, returns only the values, all of them.
fn unpack_from(inputs: &Inputs<'_>, limit: i64, offset: i64) -> mlua::Result<MultiValue> {
    let data = inputs.string(1)?;
    let (Ok(count), Ok(start)) = (usize::try_from(limit), usize::try_from(offset)) else {
        let length = data.len();
        let text =
            format!("Invalid request to unpack with offset of {offset} and limit of {length}.");
        return Err(failure(inputs.lua, text));
    };
    let Some(mut rest) = data.get(start..) else {
        let length = data.len();
        let text = format!("Start offset {start} greater than input length {length}.");
        return Err(failure(inputs.lua, text));
    };
    let has_limit = count > 0 || start > 0;
    let mut results = Vec::new();
    while !rest.is_empty() && (results.len() < count || !has_limit) {
        if results.len() == RESULTS_MAX {
            return Err(failure(inputs.lua, "too many results to unpack"));
        }
        let value = without_limit(inputs.lua, rest.len(), || {
            read(inputs.lua, &mut rest, 0).map_err(|stop| match stop {
                Stop::Short => failure(inputs.lua, "Missing bytes in input."),
                Stop::Wrong => failure(inputs.lua, "Bad data format in input."),
                Stop::Error(error) => error,
            })
        })?;
        results.push(value);
    }
    if has_limit {
        let next = data.len() - rest.len();
        let next = if rest.is_empty() {
            -1
        } else {
            i64::try_from(next).unwrap_or(i64::MAX)
        };
        results.insert(0, Value::Integer(next));
    }
    Ok(MultiValue::from_vec(results))
}

/// Why a value cannot be read.
enum Stop {
    Short,
    Wrong,
    Error(mlua::Error),
}

impl From<bytes::TryGetError> for Stop {
    fn from(_: bytes::TryGetError) -> Self {
        Self::Short
    }
}

impl From<mlua::Error> for Stop {
    fn from(error: mlua::Error) -> Self {
        Self::Error(error)
    }
}

fn read(lua: &Lua, rest: &mut &[u8], depth: usize) -> Result<Value, Stop> {
    if depth > READ_DEPTH_MAX {
        return Err(Stop::Wrong);
    }
    let kind = rest.try_get_u8()?;
    let length = match kind {
        0x80..=0x9f => (kind & 0xf).into(),
        0xa0..=0xbf => (kind & 0x1f).into(),
        0xd9 => rest.try_get_u8()?.into(),
        0xda | 0xdc | 0xde => rest.try_get_u16()?.into(),
        0xdb | 0xdd | 0xdf => rest.try_get_u32()?,
        _ => 0,
    };
    Ok(match kind {
        0x00..=0x7f => Value::Integer(kind.into()),
        0xe0..=0xff => Value::Integer(kind.cast_signed().into()),
        0xcc => Value::Integer(rest.try_get_u8()?.into()),
        0xcd => Value::Integer(rest.try_get_u16()?.into()),
        0xce => Value::Integer(rest.try_get_u32()?.into()),
        // As in Redis, an unsigned 64-bit integer is read as signed.
        0xcf | 0xd3 => Value::Integer(rest.try_get_i64()?),
        0xd0 => Value::Integer(rest.try_get_i8()?.into()),
        0xd1 => Value::Integer(rest.try_get_i16()?.into()),
        0xd2 => Value::Integer(rest.try_get_i32()?.into()),
        0xc0 => Value::Nil,
        0xc2 | 0xc3 => Value::Boolean(kind == 0xc3),
        0xca => Value::Number(rest.try_get_f32()?.into()),
        0xcb => Value::Number(rest.try_get_f64()?),
        0xa0..=0xbf | 0xd9..=0xdb => read_string(lua, rest, length)?,
        0x90..=0x9f | 0xdc | 0xdd => read_array(lua, rest, length, depth)?,
        0x80..=0x8f | 0xde | 0xdf => read_map(lua, rest, length, depth)?,
        _ => return Err(Stop::Wrong),
    })
}

fn read_string(lua: &Lua, rest: &mut &[u8], length: u32) -> Result<Value, Stop> {
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    let (text, after) = rest.split_at_checked(length).ok_or(Stop::Short)?;
    *rest = after;
    Ok(Value::String(lua.create_string(text)?))
}

fn read_array(lua: &Lua, rest: &mut &[u8], length: u32, depth: usize) -> Result<Value, Stop> {
    let table = lua.create_table()?;
    for index in 1..=length {
        table.raw_set(index, read(lua, rest, depth + 1)?)?;
    }
    Ok(Value::Table(table))
}

fn read_map(lua: &Lua, rest: &mut &[u8], length: u32, depth: usize) -> Result<Value, Stop> {
    let table = lua.create_table()?;
    for _ in 0..length {
        let key = read(lua, rest, depth + 1)?;
        table.raw_set(key, read(lua, rest, depth + 1)?)?;
    }
    Ok(Value::Table(table))
}
