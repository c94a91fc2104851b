//! Replies as Lua values, and Lua values as replies.

use bytes::Bytes;
use mlua::{IntoLua, Lua, LuaString, Table, Value};
use sterna_core::evaluation::Reply;
use sterna_wire::resp::format_float;

use super::error::error_table;
use super::inputs::truncate;
use super::meter::Meter;
use super::number::format_general;

/// Tables that are nested more deeply become an error.
const DEPTH_MAX: usize = 500;
/// The memory charged for each value of a reply. Less than the real cost, because every reply within the client's limit must fit.
const REPLY_BYTES: usize = 12;

/// An argument of `redis.call`. `None` if it is neither a string nor a number.
pub(super) fn argument(value: &Value) -> Option<Bytes> {
    match *value {
        Value::String(ref text) => Some(copy(text)),
        Value::Integer(number) if number.unsigned_abs() < 1 << 53 => {
            Some(number.to_string().into())
        }
        #[expect(clippy::cast_precision_loss, reason = "it was a floating-point number")]
        Value::Integer(number) => Some(format_general(number as f64, 17).into()),
        Value::Number(number) => Some(format_general(number, 17).into()),
        _ => None,
    }
}

fn copy(text: &LuaString) -> Bytes {
    Bytes::copy_from_slice(&text.as_bytes())
}

/// The reply to a command and the script's RESP version, for conversion to Lua.
#[derive(Clone, Copy)]
pub(super) struct LuaReply<'a>(pub(super) &'a Reply, pub(super) u8);

impl IntoLua for LuaReply<'_> {
    fn into_lua(self, lua: &Lua) -> mlua::Result<Value> {
        let Self(reply, protocol) = self;
        let is_new = protocol >= 3;
        let string = |text: &[u8]| lua.create_string(text).map(Value::String);
        let field = |name: &str, value: Value| {
            let table = lua.create_table()?;
            table.raw_set(name, value)?;
            Ok(Value::Table(table))
        };
        let inner = |reply| LuaReply(reply, protocol);
        match reply {
            Reply::Status(text) => field("ok", string(text)?),
            Reply::Error(text) => error_table(lua, text, true).map(Value::Table),
            Reply::Integer(number) => Ok(Value::Integer(*number)),
            Reply::Bulk(text) => string(text),
            Reply::Null | Reply::NullArray if is_new => Ok(Value::Nil),
            Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
            Reply::Set(items) if is_new => {
                let members = items.iter().map(|item| (inner(item), true));
                field("set", Value::Table(lua.create_table_from(members)?))
            }
            Reply::Array(items) | Reply::Set(items) => {
                let items = items.iter().map(inner);
                lua.create_sequence_from(items).map(Value::Table)
            }
            Reply::Map(pairs) if is_new => {
                let pairs = pairs.iter().map(|(key, value)| (inner(key), inner(value)));
                field("map", Value::Table(lua.create_table_from(pairs)?))
            }
            Reply::Map(pairs) => {
                let items = pairs.iter().flat_map(|(key, value)| [key, value]);
                let items = items.map(inner);
                lua.create_sequence_from(items).map(Value::Table)
            }
            Reply::Double(number) if is_new => field("double", Value::Number(*number)),
            Reply::Double(number) => string(format_float(*number).as_bytes()),
            Reply::Boolean(value) if is_new => Ok(Value::Boolean(*value)),
            Reply::Boolean(value) => Ok(Value::Integer((*value).into())),
            Reply::BigNumber(digits) if is_new => field("big_number", string(digits)?),
            Reply::BigNumber(digits) => string(digits),
            Reply::Verbatim(text) => {
                let (format, text) = text.split_at_checked(4).unwrap_or_default();
                if !is_new {
                    return string(text);
                }
                let table = lua.create_table()?;
                table.raw_set("format", string(format.get(..3).unwrap_or_default())?)?;
                table.raw_set("string", string(text)?)?;
                field("verbatim_string", Value::Table(table))
            }
        }
    }
}

/// Converts the result of a script to a reply. Only RESP3 has booleans.
pub(super) fn to_reply(lua: &Lua, value: &Value, protocol: u8) -> mlua::Result<Reply> {
    let mut builder = ReplyBuilder {
        meter: Meter::new(lua),
        protocol,
        depth: 0,
    };
    builder.reply(value)
}

/// Converts Lua values to replies, within the limits on memory and nesting.
struct ReplyBuilder<'a> {
    meter: Meter<'a>,
    protocol: u8,
    depth: usize,
}

impl ReplyBuilder<'_> {
    fn reply(&mut self, value: &Value) -> mlua::Result<Reply> {
        let reply = self.convert(value)?;
        // The items of a table are already counted.
        let has_items = matches!(reply, Reply::Array(_) | Reply::Map(_) | Reply::Set(_));
        let bytes = if has_items { 0 } else { reply.size() };
        self.meter.take(bytes + REPLY_BYTES)?;
        Ok(reply)
    }

    fn convert(&mut self, value: &Value) -> mlua::Result<Reply> {
        Ok(match value {
            Value::String(text) => Reply::Bulk(copy(text)),
            Value::Boolean(value) if self.protocol >= 3 => Reply::Boolean(*value),
            Value::Boolean(true) => Reply::ONE,
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(truncate(*number)),
            Value::Table(_) if self.depth >= DEPTH_MAX => {
                Reply::Error(Bytes::from_static(b"ERR reached lua stack limit"))
            }
            Value::Table(table) => {
                self.depth += 1;
                let reply = self.table(table)?;
                self.depth -= 1;
                reply
            }
            _ => Reply::Null,
        })
    }

    fn table(&mut self, table: &Table) -> mlua::Result<Reply> {
        if let Value::String(text) = table.raw_get("err")? {
            return Ok(Reply::Error(copy(&text)));
        }
        if let Value::String(text) = table.raw_get("ok")? {
            return Ok(Reply::Status(one_line(&text)));
        }
        match table.raw_get("double")? {
            Value::Number(number) => return Ok(Reply::Double(number)),
            #[expect(clippy::cast_precision_loss, reason = "it was a floating-point number")]
            Value::Integer(number) => return Ok(Reply::Double(number as f64)),
            _ => {}
        }
        if let Value::String(digits) = table.raw_get("big_number")? {
            return Ok(Reply::BigNumber(one_line(&digits)));
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let Value::String(format) = verbatim.raw_get("format")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            // A format has three letters.
            let mut both = format.as_bytes().to_vec();
            both.resize(3, b' ');
            both.push(b':');
            both.extend(&*text.as_bytes());
            return Ok(Reply::Verbatim(both.into()));
        }
        if let Value::Table(map) = table.raw_get("map")? {
            let pairs = map.pairs::<Value, Value>().map(|pair| {
                let (key, value) = pair?;
                Ok((self.reply(&key)?, self.reply(&value)?))
            });
            return Ok(Reply::Map(pairs.collect::<mlua::Result<_>>()?));
        }
        if let Value::Table(set) = table.raw_get("set")? {
            let items = set.pairs::<Value, Value>().map(|pair| self.reply(&pair?.0));
            return Ok(Reply::Set(items.collect::<mlua::Result<_>>()?));
        }
        let mut items = Vec::new();
        for index in 1.. {
            match table.raw_get::<Value>(index)? {
                Value::Nil => break,
                value => items.push(self.reply(&value)?),
            }
        }
        Ok(Reply::Array(items))
    }
}

/// A text without line breaks, which would end a status.
fn one_line(text: &LuaString) -> Bytes {
    let text = text.as_bytes();
    let printable = |byte: &u8| match byte {
        b'\r' | b'\n' => b' ',
        _ => *byte,
    };
    text.iter().map(printable).collect()
}
