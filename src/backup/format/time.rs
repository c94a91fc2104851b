//! Times, as manifests and segments have them.

use std::time::Duration;

use sterna_command::clock;
use sterna_core::Wall;
use sterna_wire::Utc;

/// How much older than a time the state may be that is restored for it.
pub(crate) const PRECISION_MICROS: u64 = 2_000_000;

/// The time, rounded up to the milliseconds that names have.
pub(crate) fn now() -> Wall {
    Wall(clock::wall().0.next_multiple_of(1000))
}

/// Parses a time of a manifest.
pub(crate) fn time_of(text: &str) -> Wall {
    text.parse().map_or(Wall(0), |Utc(time)| time)
}

/// The time `age` ago, in the format of manifests.
pub(crate) fn ago(age: Duration) -> String {
    before(clock::wall(), age)
}

pub(crate) fn before(time: Wall, age: Duration) -> String {
    let micros = u64::try_from(age.as_micros()).unwrap_or(u64::MAX);
    Utc(Wall(time.0.saturating_sub(micros))).to_string()
}
