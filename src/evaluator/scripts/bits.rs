//! The library `bit`, for operations on 32 bits.

use mlua::{Lua, MultiValue, Table};

use super::inputs::{Inputs, lower_half};

type UnaryOp = fn(u32) -> u32;
type BinaryOp = fn(u32, u32) -> u32;

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let bit = lua.create_table()?;
    let with_one: [(&str, UnaryOp); 3] = [
        ("tobit", |value| value),
        ("bnot", |value| !value),
        ("bswap", u32::swap_bytes),
    ];
    for (name, operation) in with_one {
        let function = move |lua: &Lua, values: MultiValue| {
            let value = bits(&Inputs::new(lua, values), 1)?;
            Ok(operation(value).cast_signed())
        };
        bit.set(name, lua.create_function(function)?)?;
    }
    let with_many: [(&str, BinaryOp); 3] = [
        ("band", |left, right| left & right),
        ("bor", |left, right| left | right),
        ("bxor", |left, right| left ^ right),
    ];
    for (name, operation) in with_many {
        let function = move |lua: &Lua, values: MultiValue| {
            let inputs = Inputs::new(lua, values);
            let mut result = bits(&inputs, 1)?;
            for number in (2..=inputs.len()).rev() {
                result = operation(result, bits(&inputs, number)?);
            }
            Ok(result.cast_signed())
        };
        bit.set(name, lua.create_function(function)?)?;
    }
    let shifts: [(&str, BinaryOp); 5] = [
        ("lshift", u32::wrapping_shl),
        ("rshift", u32::wrapping_shr),
        ("arshift", |value, by| {
            value.cast_signed().wrapping_shr(by).cast_unsigned()
        }),
        ("rol", |value, by| value.rotate_left(by % 32)),
        ("ror", |value, by| value.rotate_right(by % 32)),
    ];
    for (name, operation) in shifts {
        let function = move |lua: &Lua, values: MultiValue| {
            let inputs = Inputs::new(lua, values);
            Ok(operation(bits(&inputs, 1)?, bits(&inputs, 2)?).cast_signed())
        };
        bit.set(name, lua.create_function(function)?)?;
    }
    bit.set("tohex", lua.create_function(tohex)?)?;
    Ok(bit)
}

/// The lower 32 bits of a number, which is rounded.
fn bits(inputs: &Inputs<'_>, number: usize) -> mlua::Result<u32> {
    // The sum has no bits for a fraction, and the lower ones are those of the integer.
    let sum = inputs.number(number)? + 6_755_399_441_055_744.0;
    Ok(lower_half(sum.to_bits().cast_signed()).cast_unsigned())
}

/// The last digits of a number in hexadecimal form: in capital letters if their count is negative.
fn tohex(lua: &Lua, values: MultiValue) -> mlua::Result<String> {
    let inputs = Inputs::new(lua, values);
    let value = bits(&inputs, 1)?;
    let count = match inputs.len() {
        0 | 1 => 8,
        _ => bits(&inputs, 2)?.cast_signed(),
    };
    let digits = if count < 0 {
        format!("{value:08X}")
    } else {
        format!("{value:08x}")
    };
    let skipped = 8 - count.unsigned_abs().min(8);
    Ok(digits
        .chars()
        .skip(usize::try_from(skipped).unwrap_or_default())
        .collect())
}
