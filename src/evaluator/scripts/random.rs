//! `math.random`, with the generator that Redis has: a seed gives the same numbers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mlua::{Lua, MultiValue, Table};

use super::error::failure;
use super::inputs::{Inputs, lower_half};

/// The exclusive upper bound of the generator's output.
const LIMIT: u32 = (1 << 31) - 1;

/// The generator of `lrand48` in C.
#[derive(Debug, Default)]
pub(super) struct Random(AtomicU64);

impl Random {
    pub(super) fn seed(&self, seed: i32) {
        let seed = u64::from(seed.cast_unsigned());
        self.0.store(seed << 16 | 0x330E, Ordering::Relaxed);
    }

    /// A number in `0.0..1.0`.
    fn next(&self) -> f64 {
        let state = self.0.load(Ordering::Relaxed);
        let state = state.wrapping_mul(0x0005_DEEC_E66D).wrapping_add(0xB) & ((1 << 48) - 1);
        self.0.store(state, Ordering::Relaxed);
        let number = u32::try_from(state >> 17).unwrap_or_default();
        f64::from(number % LIMIT) / f64::from(LIMIT)
    }

    fn between(&self, inputs: &Inputs<'_>) -> mlua::Result<f64> {
        let random = self.next();
        let integer = |number| inputs.integer(number).map(lower_half);
        let (low, high) = match inputs.len() {
            0 => return Ok(random),
            1 => (1, integer(1)?),
            2 => (integer(1)?, integer(2)?),
            _ => return Err(failure(inputs.lua, "wrong number of arguments")),
        };
        if low > high {
            return Err(inputs.error(inputs.len(), "interval is empty"));
        }
        let count = high.wrapping_sub(low).wrapping_add(1);
        Ok((random * f64::from(count)).floor() + f64::from(low))
    }
}

/// Adds `random` and `randomseed` to a table.
pub(super) fn register(lua: &Lua, table: &Table, random: &Arc<Random>) -> mlua::Result<()> {
    let generator = Arc::clone(random);
    let next = move |lua: &Lua, values: MultiValue| generator.between(&Inputs::new(lua, values));
    table.set("random", lua.create_function(next)?)?;
    let generator = Arc::clone(random);
    let seed = move |lua: &Lua, values: MultiValue| {
        generator.seed(lower_half(Inputs::new(lua, values).integer(1)?));
        Ok(())
    };
    table.set("randomseed", lua.create_function(seed)?)
}
