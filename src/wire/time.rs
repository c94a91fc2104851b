//! Formats and parses times.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use sterna_core::{Timestamp, Wall};

const DAY_SECONDS: u64 = 86_400;

/// A time as RFC 3339 in UTC with milliseconds, such as `2026-11-23T06:38:27.042Z`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Utc(pub Wall);

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = self.0.0 / 1000;
        let (seconds, millis) = (millis / 1000, millis % 1000);
        let (year, month, day) = date(seconds / DAY_SECONDS);
        let of_day = seconds % DAY_SECONDS;
        let (hour, minute, second) = (of_day / 3600, of_day / 60 % 60, of_day % 60);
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
        let parse = || {
            let (date, time) = text.strip_suffix('Z')?.split_once('T')?;
            let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
            let numbers = |text: &str, separator| {
                let numbers = text.split(separator).map(|digits| {
                    // Redis keys may expire after the year 9999.
                    let is_number = (2..=6).contains(&digits.len());
                    digits.parse::<u64>().ok().filter(|_| is_number)
                });
                <[u64; 3]>::try_from(numbers.collect::<Option<Vec<_>>>()?).ok()
            };
            let ([year, month, day], [hour, minute, second]) =
                (numbers(date, '-')?, numbers(time, ':')?);
            let is_fraction = fraction.len() <= 9 && fraction.bytes().all(|it| it.is_ascii_digit());
            let micros: u64 = format!("{fraction:0<6}").get(..6)?.parse().ok()?;
            let days =
                days(year, month, day).filter(|days| self::date(*days) == (year, month, day))?;
            if hour > 23 || minute > 59 || second > 59 || !is_fraction {
                return None;
            }
            let seconds = days * DAY_SECONDS + hour * 3600 + minute * 60 + second;
            Some(Self(Wall(
                seconds.checked_mul(1_000_000)?.checked_add(micros)?,
            )))
        };
        parse().ok_or(InvalidTime)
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

/// Converts days since 1970 to year, month and day. Years start in March, so that the leap day is the last day, and
/// repeat every 400 years (Hinnant, "chrono-Compatible Low-Level Date Algorithms").
fn date(days: u64) -> (u64, u64, u64) {
    const ERA_DAYS: u64 = 146_097;
    let days = days + 719_468;
    let (era, day_of_era) = (days / ERA_DAYS, days % ERA_DAYS);
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * from_march + 2) / 5 + 1;
    let month = (from_march + 2) % 12 + 1;
    let year = era * 400 + year_of_era + u64::from(month <= 2);
    (year, month, day)
}

/// The inverse of [`date`], for years from 1970 on.
fn days(year: u64, month: u64, day: u64) -> Option<u64> {
    let year = year.checked_sub(u64::from(month <= 2))?;
    let from_march = (month + 9) % 12;
    let of_year = (153 * from_march + 2) / 5 + day.checked_sub(1)?;
    let before = year * 365 + year / 4 - year / 100 + year / 400;
    (before + of_year).checked_sub(719_468)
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
            "0000-00-00T00:00:00Z",
        ] {
            assert_eq!(text.parse::<Utc>(), Err(InvalidTime), "{text}");
        }
        // The greatest time does not panic.
        assert!(Utc(Wall(u64::MAX)).to_string().ends_with('Z'));
    }
}
