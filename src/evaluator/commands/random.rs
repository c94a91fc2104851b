//! Random fields and members, as `HRANDFIELD` and `SRANDMEMBER` choose them.

use std::collections::BTreeSet;

use super::arguments::Arguments;
use crate::error::{Error, Result};

/// The limit on a negative count, which allows repetitions.
const REPEATED_MAX: u64 = 1 << 20;

/// Reads how many elements to choose. A negative count allows repetitions.
pub(super) fn random_count(arguments: &mut Arguments<'_>) -> Result<i64> {
    let count = arguments.integer()?;
    if count == i64::MIN {
        let (min, max) = (-i64::MAX, i64::MAX);
        let text = format!("ERR value is out of range, value must between {min} and {max}");
        return Err(text.into());
    }
    Ok(count)
}

/// Reads the count, and whether `option` follows it: `WITHVALUES` or `WITHSCORES`.
pub(super) fn random_options(mut arguments: Arguments<'_>, option: &str) -> Result<(i64, bool)> {
    let count = random_count(&mut arguments)?;
    let has_option = arguments.accept(option);
    arguments.end()?;
    if has_option && count.unsigned_abs() > i64::MAX.unsigned_abs() / 2 {
        return Err(Error::new("ERR value is out of range"));
    }
    Ok((count, has_option))
}

/// Chooses some of `all`, of which there are `len`.
pub(super) fn choose<T: Ord>(
    count: i64,
    all: impl Iterator<Item = T>,
    len: usize,
    rng: &mut fastrand::Rng,
    random: impl Fn(&mut fastrand::Rng) -> Option<T>,
) -> Result<Vec<T>> {
    if let Ok(count) = usize::try_from(count) {
        if count > len / 3 {
            return Ok(rng.choose_multiple(all, count.min(len)));
        }
        let mut chosen = BTreeSet::new();
        while chosen.len() < count {
            chosen.extend(random(rng));
        }
        return Ok(chosen.into_iter().collect());
    }
    let count = count.unsigned_abs();
    if count > REPEATED_MAX {
        return Err(format!("ERR value is out of range: at least -{REPEATED_MAX}").into());
    }
    Ok((0..count).filter_map(|_| random(rng)).collect())
}
