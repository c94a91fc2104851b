//! The library `cjson`: Lua values as JSON.

mod read;
mod write;

use std::sync::{Arc, Mutex, PoisonError};

use mlua::{Lua, MultiValue, Table, Value};

use super::inputs::{Inputs, lower_half};
use super::memory::without_limit;

/// Whatever a script sets, deeper values would overflow the stack.
const DEPTH_MAX: i32 = 2000;

/// What a script can change about the library.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Settings {
    /// Write arrays with too many gaps as objects. Otherwise they are an error.
    converts_sparse: bool,
    /// An array is too sparse if its length exceeds its number of elements times this. 0 disables the check.
    sparse_ratio: i32,
    /// Shorter arrays may have gaps.
    sparse_safe: i32,
    write_depth_max: i32,
    read_depth_max: i32,
    /// How to encode infinity and NaN.
    invalid_numbers: Invalid,
    /// Whether to decode infinity, NaN and other numbers that JSON forbids.
    reads_invalid_numbers: bool,
    /// The number of significant digits.
    precision: i32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Invalid {
    Refused,
    Written,
    Null,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            converts_sparse: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            write_depth_max: 1000,
            read_depth_max: 1000,
            invalid_numbers: Invalid::Refused,
            reads_invalid_numbers: true,
            precision: 14,
        }
    }
}

/// The settings of a library.
#[derive(Debug, Default)]
pub(super) struct Shared(Mutex<Settings>);

impl Shared {
    fn get(&self) -> Settings {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, change: impl FnOnce(&mut Settings)) -> Settings {
        let mut settings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut settings);
        *settings
    }

    /// Restores the defaults for the next script.
    pub(super) fn reset(&self) {
        self.change(|settings| *settings = Settings::default());
    }
}

pub(super) fn library(lua: &Lua, shared: &Arc<Shared>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.set("null", Value::NULL)?;
    library.set("_NAME", "cjson")?;
    library.set("_VERSION", "2.1.0")?;
    let new = |lua: &Lua, _: MultiValue| self::library(lua, &Arc::default());
    library.set("new", lua.create_function(new)?)?;
    let add = |name: &str, function: fn(&Inputs<'_>, &Shared) -> mlua::Result<MultiValue>| {
        let shared = Arc::clone(shared);
        let function = move |lua: &Lua, values| function(&Inputs::new(lua, values), &shared);
        library.set(name, lua.create_function(function)?)
    };
    add("encode", |inputs, shared| {
        let value = only(inputs)?;
        let text = write::write(inputs.lua, value, shared.get())?;
        one(Value::String(inputs.lua.create_string(text)?))
    })?;
    add("decode", |inputs, shared| {
        only(inputs)?;
        let (lua, text) = (inputs.lua, inputs.string(1)?);
        one(without_limit(lua, text.len(), || {
            read::read(lua, &text, shared.get())
        })?)
    })?;
    add("encode_max_depth", |inputs, shared| {
        let depth = limit(inputs, 1, 1, (1, i32::MAX))?;
        let set = |settings: &mut Settings| replace(&mut settings.write_depth_max, depth);
        one(Value::Integer(shared.change(set).write_depth_max.into()))
    })?;
    add("decode_max_depth", |inputs, shared| {
        let depth = limit(inputs, 1, 1, (1, i32::MAX))?;
        let set = |settings: &mut Settings| replace(&mut settings.read_depth_max, depth);
        one(Value::Integer(shared.change(set).read_depth_max.into()))
    })?;
    add("encode_number_precision", |inputs, shared| {
        let digits = limit(inputs, 1, 1, (1, 14))?;
        let set = |settings: &mut Settings| replace(&mut settings.precision, digits);
        one(Value::Integer(shared.change(set).precision.into()))
    })?;
    // This setting has no effect: no buffer is kept.
    add("encode_keep_buffer", |inputs, _| {
        one(Value::Boolean(switch(inputs, 1)?.unwrap_or(true)))
    })?;
    add("decode_invalid_numbers", |inputs, shared| {
        let reads = switch(inputs, 1)?;
        let set = |settings: &mut Settings| replace(&mut settings.reads_invalid_numbers, reads);
        one(Value::Boolean(shared.change(set).reads_invalid_numbers))
    })?;
    add("encode_invalid_numbers", |inputs, shared| {
        let is_null = matches!(inputs.get(1), Some(Value::String(text)) if *text == "null");
        let invalid = match is_null {
            true => Some(Invalid::Null),
            false => switch(inputs, 1)?.map(|is_on| match is_on {
                true => Invalid::Written,
                false => Invalid::Refused,
            }),
        };
        let set = |settings: &mut Settings| replace(&mut settings.invalid_numbers, invalid);
        one(match shared.change(set).invalid_numbers {
            Invalid::Refused => Value::Boolean(false),
            Invalid::Written => Value::Boolean(true),
            Invalid::Null => Value::String(inputs.lua.create_string("null")?),
        })
    })?;
    add("encode_sparse_array", |inputs, shared| {
        let converts = switch(inputs, 3)?;
        let ratio = limit(inputs, 2, 3, (0, i32::MAX))?;
        let safe = limit(inputs, 3, 3, (0, i32::MAX))?;
        let settings = shared.change(|settings| {
            replace(&mut settings.converts_sparse, converts);
            replace(&mut settings.sparse_ratio, ratio);
            replace(&mut settings.sparse_safe, safe);
        });
        Ok(MultiValue::from_vec(vec![
            Value::Boolean(settings.converts_sparse),
            Value::Integer(settings.sparse_ratio.into()),
            Value::Integer(settings.sparse_safe.into()),
        ]))
    })?;
    Ok(library)
}

fn replace<T>(setting: &mut T, new: Option<T>) {
    if let Some(new) = new {
        *setting = new;
    }
}

fn one(value: Value) -> mlua::Result<MultiValue> {
    Ok(MultiValue::from_vec(vec![value]))
}

/// The only argument.
fn only<'a>(inputs: &'a Inputs<'_>) -> mlua::Result<&'a Value> {
    let value = inputs.get(1).filter(|_| inputs.len() == 1);
    value.ok_or_else(|| inputs.error(1, "expected 1 argument"))
}

fn check_count(inputs: &Inputs<'_>, max: usize) -> mlua::Result<()> {
    if inputs.len() > max {
        return Err(inputs.error(max + 1, "found too many arguments"));
    }
    Ok(())
}

/// Reads an optional integer setting, and checks its range.
fn limit(
    inputs: &Inputs<'_>,
    number: usize,
    arguments_max: usize,
    (min, max): (i32, i32),
) -> mlua::Result<Option<i32>> {
    check_count(inputs, arguments_max)?;
    if matches!(inputs.get(number), None | Some(Value::Nil)) {
        return Ok(None);
    }
    let value = lower_half(inputs.integer(number)?);
    if value < min || value > max {
        let text = format!("expected integer between {min} and {max}");
        return Err(inputs.error(1, &text));
    }
    Ok(Some(value))
}

/// The first argument, if it is `true`, `false`, `on` or `off`.
fn switch(inputs: &Inputs<'_>, arguments_max: usize) -> mlua::Result<Option<bool>> {
    check_count(inputs, arguments_max)?;
    match inputs.get(1) {
        None | Some(Value::Nil) => Ok(None),
        Some(Value::Boolean(value)) => Ok(Some(*value)),
        Some(_) => match inputs.string(1)?.as_ref() {
            b"on" => Ok(Some(true)),
            b"off" => Ok(Some(false)),
            other => {
                let other = String::from_utf8_lossy(other);
                Err(inputs.error(1, &format!("invalid option '{other}'")))
            }
        },
    }
}
