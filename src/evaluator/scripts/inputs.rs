//! The arguments of functions that scripts call, checked as Lua's own libraries do.

use bytes::Bytes;
use mlua::{Lua, LuaString, MultiValue, Value};

use super::error::bad_argument;
use super::meter::Meter;

/// A function of Lua returns at most this many values.
pub(super) const RESULTS_MAX: usize = 8000;

/// The arguments of the current function. They are counted from 1.
pub(super) struct Inputs<'a> {
    pub(super) lua: &'a Lua,
    pub(super) values: MultiValue,
}

impl<'a> Inputs<'a> {
    pub(super) fn new(lua: &'a Lua, values: MultiValue) -> Self {
        Self { lua, values }
    }

    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    pub(super) fn get(&self, number: usize) -> Option<&Value> {
        self.values.get(number - 1)
    }

    pub(super) fn error(&self, number: usize, reason: &str) -> mlua::Error {
        bad_argument(self.lua, number, reason)
    }

    fn wrong_type(&self, number: usize, expected: &str) -> mlua::Error {
        let found = match self.get(number) {
            None => "no value",
            Some(value) => type_name(value),
        };
        self.error(number, &format!("{expected} expected, got {found}"))
    }

    pub(super) fn number(&self, number: usize) -> mlua::Result<f64> {
        let value = self.get(number).cloned().unwrap_or(Value::Nil);
        // Each of thousands of arguments may be a long string.
        Meter::new(self.lua).work(string_bytes(&value) / 64)?;
        let found = self.lua.coerce_number(value)?;
        found.ok_or_else(|| self.wrong_type(number, "number"))
    }

    /// A number without its fraction.
    pub(super) fn integer(&self, number: usize) -> mlua::Result<i64> {
        self.number(number).map(truncate)
    }

    pub(super) fn integer_or(&self, number: usize, otherwise: i64) -> mlua::Result<i64> {
        match self.get(number) {
            None | Some(Value::Nil) => Ok(otherwise),
            Some(_) => self.integer(number),
        }
    }

    pub(super) fn string(&self, number: usize) -> mlua::Result<Bytes> {
        Ok(Bytes::copy_from_slice(&self.lua_string(number)?.as_bytes()))
    }

    /// Like [`Inputs::string`], without a copy.
    pub(super) fn lua_string(&self, number: usize) -> mlua::Result<LuaString> {
        let value = self.get(number).cloned().unwrap_or(Value::Nil);
        let found = match value {
            Value::String(_) | Value::Integer(_) | Value::Number(_) => {
                self.lua.coerce_string(value)?
            }
            _ => None,
        };
        found.ok_or_else(|| self.wrong_type(number, "string"))
    }
}

/// The name of a value's type, as in Lua.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        value => value.type_name(),
    }
}

/// The integer part, or `i64::MIN` if it does not fit, as on x86-64.
pub(super) fn truncate(number: f64) -> i64 {
    if number.abs() < 9_223_372_036_854_775_808.0 {
        #[expect(clippy::cast_possible_truncation, reason = "it fits")]
        return number as i64;
    }
    i64::MIN
}

/// The lower 32 bits.
pub(super) fn lower_half(number: i64) -> i32 {
    #[expect(clippy::cast_possible_truncation, reason = "that is what it does")]
    let half = number as i32;
    half
}

/// The length of a string, or 0 for any other value.
pub(super) fn string_bytes(value: &Value) -> usize {
    value.as_string().map_or(0, |text| text.as_bytes().len())
}
