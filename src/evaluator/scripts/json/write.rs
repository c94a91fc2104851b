//! Writes JSON.

use mlua::{Lua, Table, Value};

use super::{DEPTH_MAX, Invalid, Settings};
use crate::scripts::error::failure;
use crate::scripts::inputs::type_name;
use crate::scripts::meter::Meter;
use crate::scripts::number::format_general;

pub(super) fn write(lua: &Lua, value: &Value, settings: Settings) -> mlua::Result<Vec<u8>> {
    let mut writer = Writer {
        lua,
        meter: Meter::new(lua),
        settings,
        out: Vec::new(),
        counted: 0,
    };
    writer.write(value, 0)?;
    Ok(writer.out)
}

struct Writer<'a> {
    lua: &'a Lua,
    meter: Meter<'a>,
    settings: Settings,
    out: Vec<u8>,
    /// How many bytes of `out` the meter has counted.
    counted: usize,
}

impl Writer<'_> {
    fn write(&mut self, value: &Value, depth: i32) -> mlua::Result<()> {
        // Strings are counted before they are written, and all else afterwards.
        let written = self.out.len() - std::mem::replace(&mut self.counted, self.out.len());
        self.meter.take(written)?;
        match value {
            Value::String(text) => self.write_string(&text.as_bytes())?,
            Value::Integer(number) => self.write_integer(*number),
            Value::Number(number) => self.write_number(*number, value)?,
            Value::Boolean(true) => self.out.extend(b"true"),
            Value::Boolean(false) => self.out.extend(b"false"),
            Value::Table(table) => self.write_table(table, depth + 1)?,
            Value::Nil => self.out.extend(b"null"),
            Value::LightUserData(pointer) if pointer.0.is_null() => self.out.extend(b"null"),
            _ => return Err(self.refuse(value, "type not supported")),
        }
        Ok(())
    }

    fn refuse(&self, value: &Value, reason: &str) -> mlua::Error {
        let text = format!("Cannot serialise {}: {reason}", type_name(value));
        failure(self.lua, text)
    }

    fn write_string(&mut self, text: &[u8]) -> mlua::Result<()> {
        let length = |byte: &u8| match byte {
            b'"' | b'\\' | b'/' | 8..=10 | 12 | 13 => 2,
            0..32 | 127 => 6,
            _ => 1,
        };
        let bytes = text.iter().map(length).sum();
        self.meter.take(bytes)?;
        self.counted += bytes;
        self.out.push(b'"');
        for byte in text {
            match byte {
                b'"' | b'\\' | b'/' => self.out.extend([b'\\', *byte]),
                8 => self.out.extend(b"\\b"),
                b'\t' => self.out.extend(b"\\t"),
                b'\n' => self.out.extend(b"\\n"),
                12 => self.out.extend(b"\\f"),
                b'\r' => self.out.extend(b"\\r"),
                0..32 | 127 => self.out.extend(format!("\\u{byte:04x}").as_bytes()),
                _ => self.out.push(*byte),
            }
        }
        self.out.push(b'"');
        Ok(())
    }

    fn write_integer(&mut self, number: i64) {
        let digits = self.settings.precision.unsigned_abs();
        if number.unsigned_abs() < 10_u64.pow(digits) {
            self.out.extend(number.to_string().as_bytes());
        } else {
            #[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
            self.write_digits(number as f64);
        }
    }

    fn write_digits(&mut self, number: f64) {
        let digits = usize::try_from(self.settings.precision).unwrap_or(1);
        self.out.extend(format_general(number, digits).as_bytes());
    }

    fn write_number(&mut self, number: f64, value: &Value) -> mlua::Result<()> {
        match self.settings.invalid_numbers {
            _ if number.is_finite() => self.write_digits(number),
            Invalid::Refused => return Err(self.refuse(value, "must not be NaN or Inf")),
            Invalid::Written if number.is_nan() => self.out.extend(b"nan"),
            Invalid::Written => self.write_digits(number),
            Invalid::Null => self.out.extend(b"null"),
        }
        Ok(())
    }

    fn write_table(&mut self, table: &Table, depth: i32) -> mlua::Result<()> {
        if depth > self.settings.write_depth_max.min(DEPTH_MAX) {
            let text = format!("Cannot serialise, excessive nesting ({depth})");
            return Err(failure(self.lua, text));
        }
        match self.array_length(table)? {
            Some(length) if length > 0 => {
                for index in 1..=length {
                    self.out.push(if index == 1 { b'[' } else { b',' });
                    self.write(&table.raw_get(index)?, depth)?;
                }
                self.out.push(b']');
            }
            _ => {
                self.out.push(b'{');
                let start = self.out.len();
                for pair in table.pairs::<Value, Value>() {
                    let (key, value) = pair?;
                    if self.out.len() > start {
                        self.out.push(b',');
                    }
                    self.write_key(&key)?;
                    self.out.push(b':');
                    self.write(&value, depth)?;
                }
                self.out.push(b'}');
            }
        }
        Ok(())
    }

    fn write_key(&mut self, key: &Value) -> mlua::Result<()> {
        match key {
            Value::String(text) => self.write_string(&text.as_bytes())?,
            Value::Integer(_) | Value::Number(_) => {
                self.out.push(b'"');
                self.write(key, 0)?;
                self.out.push(b'"');
            }
            _ => return Err(self.refuse(key, "table key must be a number or string")),
        }
        Ok(())
    }

    /// The highest index of an array. `None` if the table is to be written as an object.
    fn array_length(&self, table: &Table) -> mlua::Result<Option<i64>> {
        let (mut length, mut count) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            match pair?.0 {
                Value::Integer(index) if index >= 1 => length = length.max(index),
                _ => return Ok(None),
            }
            count += 1;
        }
        let settings = self.settings;
        let is_sparse = settings.sparse_ratio > 0
            && length > i64::from(settings.sparse_ratio).saturating_mul(count)
            && length > settings.sparse_safe.into();
        if !is_sparse {
            return Ok(Some(length));
        }
        if settings.converts_sparse {
            return Ok(None);
        }
        Err(failure(
            self.lua,
            "Cannot serialise table: excessively sparse array",
        ))
    }
}
