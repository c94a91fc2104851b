//! Sorts numbers and strings for `table.sort`. Lua's quicksort takes quadratic time for some orders, and can only be stopped in a
//! function that compares, which would use up the instructions of a script.

use mlua::{IntoLua, Lua, LuaString, Table, Value};

use super::memory::MEMORY_BYTES_MAX;
use super::meter::Meter;

/// Sorts a table that has only numbers, or only strings whose copies fit into the memory. Returns whether it is such a table.
pub(super) fn sort(lua: &Lua, table: &Table) -> mlua::Result<bool> {
    let mut meter = Meter::new(lua);
    let (mut numbers, mut strings, mut bytes) = (Vec::new(), Vec::new(), 0);
    for index in 1..=table.raw_len() {
        meter.work(1)?;
        let value: Value = table.raw_get(index)?;
        let number = value.as_integer().map(|integer| integer as f64);
        if let Some(number) = number
            .or(value.as_number())
            .filter(|number| !number.is_nan())
        {
            numbers.push(number);
            continue;
        }
        let Some(text) = value.as_string().map(LuaString::as_bytes) else {
            return Ok(false);
        };
        bytes += size_of::<Vec<u8>>() + text.len();
        if bytes > MEMORY_BYTES_MAX {
            return Ok(false);
        }
        strings.push(text.to_vec());
    }
    if strings.is_empty() {
        numbers.sort_unstable_by(f64::total_cmp);
        store(table, numbers, &mut meter)?;
    } else if numbers.is_empty() {
        strings.sort_unstable();
        store(table, strings.into_iter().map(LuaString::wrap), &mut meter)?;
    } else {
        return Ok(false);
    }
    Ok(true)
}

fn store(
    table: &Table,
    values: impl IntoIterator<Item = impl IntoLua>,
    meter: &mut Meter<'_>,
) -> mlua::Result<()> {
    for (index, value) in (1_usize..).zip(values) {
        meter.work(1)?;
        table.raw_set(index, value)?;
    }
    Ok(())
}
