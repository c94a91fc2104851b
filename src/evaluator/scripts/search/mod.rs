//! `string.find`, `match`, `gmatch` and `gsub`. Those of Lua 5.1 cannot be stopped, however long a pattern takes, and a long pattern
//! overflows their stack.

mod matcher;
#[cfg(test)]
mod tests;

use std::ops::Range;

use memchr::{memchr, memmem};
use mlua::{Function, Lua, LuaString, MultiValue, Table, Value};

use super::error::{ScriptError, failure};
use super::inputs::{Inputs, lower_half, type_name};
use matcher::{Capture, Matcher};

/// The name of Lua's own `pcall` in the registry.
const PCALL: &str = "pcall";
/// A pattern without these is a plain text.
const SPECIAL: &[u8] = b"^$*+?.([%-";

/// A function on its arguments, of which the first two are a text and a pattern.
type Search = fn(&Inputs<'_>, &[u8], &[u8]) -> mlua::Result<Vec<Value>>;

/// Makes the functions. `sandbox.lua` makes `gmatch` of `next_match`.
pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    lua.set_named_registry_value(PCALL, lua.globals().get::<Function>("pcall")?)?;
    let library = lua.create_table()?;
    let add = |name: &str, function: Search| {
        let function = move |lua: &Lua, values| {
            let inputs = Inputs::new(lua, values);
            let (text, pattern) = (inputs.lua_string(1)?, inputs.lua_string(2)?);
            function(&inputs, &text.as_bytes(), &pattern.as_bytes()).map(MultiValue::from_vec)
        };
        library.set(name, lua.create_function(function)?)
    };
    add("find", find)?;
    add("match", first_match)?;
    add("next_match", next_match)?;
    add("gsub", replace)?;
    Ok(library)
}

fn find(inputs: &Inputs<'_>, text: &[u8], pattern: &[u8]) -> mlua::Result<Vec<Value>> {
    let from = start(inputs, text)?;
    let mut matcher = Matcher::new(inputs.lua, text);
    let is_plain = !matches!(
        inputs.get(4),
        None | Some(Value::Nil | Value::Boolean(false))
    );
    let found = if is_plain
        || !until_zero(pattern)
            .iter()
            .any(|byte| SPECIAL.contains(byte))
    {
        let found = memmem::find(text.get(from..).unwrap_or_default(), pattern);
        found.map(|at| from + at..from + at + pattern.len())
    } else {
        search(&mut matcher, from, anchored(pattern))?
    };
    let Some(found) = found else {
        return Ok(vec![Value::Nil]);
    };
    let mut results = vec![number(found.start + 1), number(found.end)];
    if !matcher.captures.is_empty() {
        results.extend(captures(inputs.lua, &matcher, &found)?);
    }
    Ok(results)
}

fn first_match(inputs: &Inputs<'_>, text: &[u8], pattern: &[u8]) -> mlua::Result<Vec<Value>> {
    let mut matcher = Matcher::new(inputs.lua, text);
    match search(&mut matcher, start(inputs, text)?, anchored(pattern))? {
        Some(found) => captures(inputs.lua, &matcher, &found),
        None => Ok(vec![Value::Nil]),
    }
}

/// Searches from the offset in the third argument. Returns the next offset, and the captures.
fn next_match(inputs: &Inputs<'_>, text: &[u8], pattern: &[u8]) -> mlua::Result<Vec<Value>> {
    let from = usize::try_from(inputs.integer(3)?).unwrap_or(usize::MAX);
    let mut matcher = Matcher::new(inputs.lua, text);
    let pattern = Pattern {
        text: until_zero(pattern),
        is_anchored: false,
    };
    let Some(found) = search(&mut matcher, from, pattern)? else {
        return Ok(Vec::new());
    };
    let mut results = vec![number(found.end + usize::from(found.is_empty()))];
    results.extend(captures(inputs.lua, &matcher, &found)?);
    Ok(results)
}

fn replace(inputs: &Inputs<'_>, text: &[u8], pattern: &[u8]) -> mlua::Result<Vec<Value>> {
    let limit = lower_half(inputs.integer_or(4, i32::MAX.into())?);
    let with = match inputs.get(3) {
        Some(with @ (Value::Table(_) | Value::Function(_))) => with.clone(),
        Some(Value::String(_) | Value::Integer(_) | Value::Number(_)) => {
            Value::String(inputs.lua_string(3)?)
        }
        _ => return Err(inputs.error(3, "string/function/table expected")),
    };
    let pattern = anchored(pattern);
    let limit = if pattern.is_anchored {
        limit.min(1)
    } else {
        limit
    };
    let mut matcher = Matcher::new(inputs.lua, text);
    let (mut out, mut copied, mut from, mut count) = (Vec::new(), 0, 0, 0);
    while count < limit
        && let Some(found) = search(&mut matcher, from, pattern)?
    {
        out.extend(text.get(copied..found.start).unwrap_or_default());
        append_replacement(inputs.lua, &mut matcher, &found, &with, &mut out)?;
        (copied, from) = (found.end, found.end + usize::from(found.is_empty()));
        count += 1;
    }
    out.extend(text.get(copied..).unwrap_or_default());
    let out = Value::String(inputs.lua.create_string(out)?);
    Ok(vec![out, Value::Integer(count.into())])
}

fn append_replacement(
    lua: &Lua,
    matcher: &mut Matcher<'_>,
    found: &Range<usize>,
    with: &Value,
    out: &mut Vec<u8>,
) -> mlua::Result<()> {
    let whole = matcher.text.get(found.clone()).unwrap_or_default();
    let value = match with {
        Value::String(template) => return expand(lua, matcher, found, template, out),
        Value::Function(function) => call(lua, function, captures(lua, matcher, found)?)?,
        Value::Table(table) => table.get(capture(lua, matcher, found, 0)?)?,
        _ => Value::Nil,
    };
    match value {
        Value::Nil | Value::Boolean(false) => append(matcher, whole, out),
        value => append_value(lua, matcher, value, out),
    }
}

/// Appends a text in which `%0` to `%9` stand for the match and its captures.
fn expand(
    lua: &Lua,
    matcher: &mut Matcher<'_>,
    found: &Range<usize>,
    template: &LuaString,
    out: &mut Vec<u8>,
) -> mlua::Result<()> {
    let (text, template) = (matcher.text, template.as_bytes());
    let mut bytes = template.iter().copied();
    while let Some(byte) = bytes.next() {
        match (byte == b'%').then(|| bytes.next().unwrap_or(0)) {
            Some(b'0') => append(matcher, text.get(found.clone()).unwrap_or_default(), out)?,
            Some(digit @ b'1'..=b'9') => {
                let value = capture(lua, matcher, found, usize::from(digit - b'1'))?;
                append_value(lua, matcher, value, out)?;
            }
            escaped => append(matcher, &[escaped.unwrap_or(byte)], out)?,
        }
    }
    Ok(())
}

fn append_value(
    lua: &Lua,
    matcher: &mut Matcher<'_>,
    value: Value,
    out: &mut Vec<u8>,
) -> mlua::Result<()> {
    let name = type_name(&value);
    let text = lua.coerce_string(value)?;
    let text = text.ok_or_else(|| failure(lua, format!("invalid replacement value (a {name})")))?;
    append(matcher, &text.as_bytes(), out)
}

fn append(matcher: &mut Matcher<'_>, bytes: &[u8], out: &mut Vec<u8>) -> mlua::Result<()> {
    matcher.meter.take(bytes.len())?;
    out.extend(bytes);
    Ok(())
}

/// Calls a function of the script, and passes its error on. `Function::call` would add a traceback, and make texts of tables.
fn call(lua: &Lua, function: &Function, arguments: Vec<Value>) -> mlua::Result<Value> {
    let pcall: Function = lua.named_registry_value(PCALL)?;
    let error = match pcall.call((function, MultiValue::from_vec(arguments)))? {
        (true, value) => return Ok(value),
        (false, error) => error,
    };
    Err(match error {
        Value::Error(error) => *error,
        Value::Table(table) if table.contains_key("err")? => {
            let text: LuaString = table.get("err")?;
            ScriptError::Reply(text.as_bytes().to_vec().into()).into()
        }
        error => ScriptError::Text(error.to_string()?).into(),
    })
}

/// A pattern without its leading `^`.
#[derive(Clone, Copy)]
struct Pattern<'a> {
    text: &'a [u8],
    /// Whether it matches only where the search begins.
    is_anchored: bool,
}

fn anchored(pattern: &[u8]) -> Pattern<'_> {
    Pattern {
        text: until_zero(pattern.strip_prefix(b"^").unwrap_or(pattern)),
        is_anchored: pattern.starts_with(b"^"),
    }
}

/// A zero byte ends a pattern.
fn until_zero(pattern: &[u8]) -> &[u8] {
    let end = memchr(0, pattern).unwrap_or(pattern.len());
    pattern.get(..end).unwrap_or_default()
}

/// Where the third argument says that a search begins: from 1 on, or from the end if it is negative.
fn start(inputs: &Inputs<'_>, text: &[u8]) -> mlua::Result<usize> {
    let from = inputs.integer_or(3, 1)?;
    let distance = usize::try_from(from.unsigned_abs()).unwrap_or(usize::MAX);
    Ok(if from < 0 {
        text.len().saturating_sub(distance)
    } else {
        distance.saturating_sub(1).min(text.len())
    })
}

/// The first match at or after `from`.
fn search(
    matcher: &mut Matcher<'_>,
    from: usize,
    pattern: Pattern<'_>,
) -> mlua::Result<Option<Range<usize>>> {
    let len = matcher.text.len();
    let last = if pattern.is_anchored { from } else { len };
    for at in from..=last {
        if let Some(end) = matcher.match_at(at, pattern.text)? {
            return Ok(Some(at..end));
        }
    }
    Ok(None)
}

/// All captures, or the whole match if the pattern has none.
fn captures(lua: &Lua, matcher: &Matcher<'_>, found: &Range<usize>) -> mlua::Result<Vec<Value>> {
    let indexes = 0..matcher.captures.len().max(1);
    indexes
        .map(|index| capture(lua, matcher, found, index))
        .collect()
}

fn capture(
    lua: &Lua,
    matcher: &Matcher<'_>,
    found: &Range<usize>,
    index: usize,
) -> mlua::Result<Value> {
    let range = match matcher.captures.get(index) {
        Some(Capture::Text(range)) => range,
        Some(Capture::Position(at)) => return Ok(number(at + 1)),
        Some(Capture::Open(_)) => return Err(failure(lua, "unfinished capture")),
        None if index == 0 => found,
        None => return Err(failure(lua, "invalid capture index")),
    };
    let text = matcher.text.get(range.clone()).unwrap_or_default();
    lua.create_string(text).map(Value::String)
}

fn number(number: usize) -> Value {
    Value::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}
