//! Formats and parses times.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use sterna_core::{Timestamp, Wall};
use time::{Date, Month, UtcDateTime};

/// The calendar repeats after this many years. Redis keys may expire after the year 9999, where the `time` crate ends. So it gets
/// only dates of the first cycle after 1970.
const CYCLE_YEARS: u64 = 400;
const CYCLE_SECONDS: u64 = 146_097 * 86_400;

/// A time as RFC 3339 in UTC with milliseconds, such as `2026-11-23T06:38:27.042Z`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Utc(pub Wall);

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.0 / 1_000_000;
        let cycles = seconds / CYCLE_SECONDS;
        let time = UtcDateTime::UNIX_EPOCH + Duration::from_secs(seconds % CYCLE_SECONDS);

        let year = u64::from(time.year().unsigned_abs()) + cycles * CYCLE_YEARS;
        let month = u8::from(time.month());
        let day = time.day();
        let (hour, minute, second) = time.as_hms();
        let millis = self.0.0 / 1000 % 1000;

        write!(
            f,
            "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z"
        )
    }
}

/// Reads `2026-11-23T06:38:27.042Z`. The fraction may have up to nine digits, or be missing.
impl FromStr for Utc {
    type Err = InvalidTime;

    fn from_str(text: &str) -> Result<Self, InvalidTime> {
        parse_utc(text).map(Self).ok_or(InvalidTime)
    }
}

/// The error for a text that is not a valid [`Utc`] time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("write a time like 2026-12-24T10:00:00Z")]
pub struct InvalidTime;

/// Formats a duration for a header; at least one millisecond.
pub fn millis(duration: Duration) -> String {
    format!("{}ms", duration.as_millis().max(1))
}

/// Parses a version's timestamp, `micros.logical`.
pub fn parse_timestamp(text: &str) -> Option<Timestamp> {
    let (micros, logical) = text.split_once('.')?;
    Some(Timestamp {
        micros: micros.parse().ok()?,
        logical: logical.parse().ok()?,
    })
}

fn parse_utc(text: &str) -> Option<Wall> {
    let (date, time) = text.strip_suffix('Z')?.split_once('T')?;
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    if fraction.len() > 9 || !fraction.bytes().all(|it| it.is_ascii_digit()) {
        return None;
    }

    let (year, month, day) = three_numbers(date, '-')?;
    let (hour, minute, second) = three_numbers(time, ':')?;
    let micros: u64 = format!("{fraction:0<6}").get(..6)?.parse().ok()?;

    let years = year.checked_sub(1970)?;
    let year_in_cycle = i32::try_from(1970 + years % CYCLE_YEARS).ok()?;
    let month = Month::try_from(month).ok()?;
    let date = Date::from_calendar_date(year_in_cycle, month, day).ok()?;
    let time = date.with_hms(hour.try_into().ok()?, minute, second).ok()?;

    let seconds_in_cycle = time.as_utc().unix_timestamp().unsigned_abs();
    let seconds = years / CYCLE_YEARS * CYCLE_SECONDS + seconds_in_cycle;
    Some(Wall(seconds.checked_mul(1_000_000)?.checked_add(micros)?))
}

/// Splits a date or a time of day. A number has two to six digits, which suffice for the year of any [`Wall`].
fn three_numbers(text: &str, separator: char) -> Option<(u64, u8, u8)> {
    let mut parts = text.splitn(3, separator);
    let mut next = || parts.next().filter(|it| (2..=6).contains(&it.len()));

    Some((
        next()?.parse().ok()?,
        next()?.parse().ok()?,
        next()?.parse().ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_follow_the_calendar() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00.007Z"),
            (951_782_400, "2000-02-29T00:00:00.007Z"),
            (1_709_251_199, "2024-02-29T23:59:59.007Z"),
            (1_709_251_200, "2024-03-01T00:00:00.007Z"),
            (4_107_542_400, "2100-03-01T00:00:00.007Z"),
            (1_764_000_000, "2025-11-24T16:00:00.007Z"),
            (CYCLE_SECONDS - 1, "2369-12-31T23:59:59.007Z"),
            (CYCLE_SECONDS, "2370-01-01T00:00:00.007Z"),
            (253_402_300_800, "10000-01-01T00:00:00.007Z"),
            (253_407_398_400, "10000-02-29T00:00:00.007Z"),
            (18_446_744_073_709, "586524-01-19T08:01:49.007Z"),
        ] {
            let wall = Wall(seconds * 1_000_000 + 7_999);
            assert_eq!(Utc(wall).to_string(), text);
            assert_eq!(text.parse(), Ok(Utc(Wall(seconds * 1_000_000 + 7_000))));
        }
        for text in [
            "",
            "2026-12-24",
            "2026-12-24T10:00:00",
            "2026-02-29T10:00:00Z",
            "2026-12-24T24:00:00Z",
            "2026-12-24T10:00:00.Z0Z",
            "1969-12-31T10:00:00Z",
            "10100-02-29T00:00:00Z",
            "586525-01-01T00:00:00Z",
            "2016-12-31T23:59:60Z",
            "2026-12-24T10:00:00:00Z",
            "0000-00-00T00:00:00Z",
        ] {
            assert_eq!(text.parse::<Utc>(), Err(InvalidTime), "{text}");
        }
        // The greatest time does not panic.
        assert!(Utc(Wall(u64::MAX)).to_string().ends_with('Z'));
    }
}
