//! Checks of `[limits]`.

use sterna_core::Limits;

use super::fields::Source;
use crate::file::limits::{LIMITS, Range};
use crate::file::raw::RawLimits;
use crate::file::topology::TopologyError;

/// Checks the limits of a file, and adds the defaults.
pub(super) fn limits(source: &Source<'_>, raw: &RawLimits) -> Result<Limits, TopologyError> {
    let mut limits = Limits {
        value_bytes_max: Limits::VALUE_BYTES_MAX,
        ..Limits::default()
    };

    for limit in &LIMITS {
        let value = match limit.range {
            Range::Number(min, max, in_file) => {
                let (min, max) = (min.cast_signed(), max.cast_signed());
                let checked = in_file(raw).map(|at| source.integer(limit.name, at, min, max));
                checked.transpose()?
            }
            Range::Switch(in_file) => in_file(raw).map(u64::from),
        };

        if let Some(value) = value {
            (limit.set)(&mut limits, value);
        }
    }
    Ok(limits)
}
