//! The value of `restore --at`, in the spellings of logs and other tools.

use jiff::civil::DateTime;
use jiff::fmt::strtime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use sterna_core::Wall;

use crate::store::names::{is_name, time_in_name};

/// The usual forms besides ISO 8601. A time without an offset is in UTC.
const FORMS: [&str; 17] = [
    "%F %T%.f %z",
    "%F %T%.f %:z",
    "%F %R %z",
    "%F %R %:z",
    "%F %T%.f UTC%:z",
    "%Y/%m/%d %T%.f",
    "%Y/%m/%d %R",
    "%Y/%m/%d",
    // HTTP and mail.
    "%a, %d %b %Y %T",
    "%a, %d %b %Y %T %z",
    "%d %b %Y %T",
    "%d %b %Y %T %z",
    // JavaScript.
    "%a %b %d %Y %T GMT%z",
    // `date -u` in several locales, and `git log`.
    "%a %b %e %T UTC %Y",
    "%a %e %b %T UTC %Y",
    "%a %e %b %Y %T",
    "%a %b %e %T %Y %z",
];
const HELP: &str = "its form is unknown or ambiguous, or its date, weekday or hour does not exist: write a time in UTC as \
    2026-11-23T09:30, with an offset as 2026-11-23T10:30+01:00, in seconds since 1970, or the name of a backup";

/// The state to which a restore goes back.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum RestorePoint {
    /// The backup with this name.
    Backup(String),
    /// A backup that has ended in this millisecond counts, because `sterna backup list` shows that as its end.
    Time(Wall),
}

impl RestorePoint {
    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Self::Backup(name) => Some(name),
            Self::Time(_) => None,
        }
    }

    pub(super) fn time(&self) -> Option<Wall> {
        match self {
            Self::Backup(_) => None,
            Self::Time(time) => Some(*time),
        }
    }
}

/// Parses the value of `--at`. The error is advice for the user.
pub(super) fn parse(text: &str) -> Result<RestorePoint, &'static str> {
    let text = text.trim().to_ascii_uppercase();
    if is_name(&text) {
        return Ok(RestorePoint::Backup(text));
    }

    let time = match text.split_once('+') {
        // The name of segments stands for their end, because it changes with the next segment.
        Some((end, _)) if is_name(end) => time_in_name(end),
        Some(_) | None => from_unix(&text).or_else(|| from_calendar(&text)),
    };
    time.map(RestorePoint::Time).ok_or(HELP)
}

/// Converts seconds, milliseconds, microseconds or nanoseconds since 1970, which differ in their length.
fn from_unix(text: &str) -> Option<Wall> {
    let number = text.trim_start_matches('@');
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = format!("{whole}{fraction}000");

    let is_unix =
        [10, 13, 16, 19].contains(&whole.len()) && digits.bytes().all(|it| it.is_ascii_digit());
    // Such as 2026112309. Seconds that look like it need their `@`.
    let may_be_date = text.starts_with("20");
    if !is_unix || may_be_date {
        return None;
    }

    let millis: u64 = digits.get(..13)?.parse().ok()?;
    Some(Wall(millis * 1000))
}

/// Converts a date with an optional time of day. Digits beyond the millisecond are cut off, so that a restore never has a later write.
fn from_calendar(text: &str) -> Option<Wall> {
    let zoneless = text.strip_suffix("UTC").or(text.strip_suffix("GMT"));
    let text = zoneless.unwrap_or(text).trim_end();

    let (local, offset) = from_iso(text).or_else(|| from_form(text))?;
    let offset = offset.unwrap_or(Offset::UTC);
    // The library takes offsets of more than a day.
    if offset.seconds().abs() >= 24 * 3_600 {
        return None;
    }

    let millis = offset.to_timestamp(local).ok()?.as_millisecond();
    Some(Wall(u64::try_from(millis).ok()? * 1000))
}

fn from_iso(text: &str) -> Option<(DateTime, Option<Offset>)> {
    let pieces = Pieces::parse(text).ok()?;
    let offset = pieces.to_numeric_offset();

    // 20261123 may be a number of seconds. In `2026-11-23T09-15`, a part of a backup's name, the minutes are no offset.
    let is_compact = text.get(4..5) != Some("-");
    let lacks_minutes = text.get(13..14) == Some("-");
    let names_only_zone = pieces.time_zone_annotation().is_some() && offset.is_none();
    if is_compact || lacks_minutes || names_only_zone {
        return None;
    }

    let time = pieces.time().unwrap_or_default();
    Some((pieces.date().to_datetime(time), offset))
}

fn from_form(text: &str) -> Option<(DateTime, Option<Offset>)> {
    let mut forms = FORMS.iter();
    let fields = forms.find_map(|form| strtime::parse(form, text).ok())?;
    Some((fields.to_datetime().ok()?, fields.offset()))
}

#[cfg(test)]
mod tests {
    use sterna_wire::Utc;

    use super::*;

    fn restore_time(text: &str) -> String {
        Utc(parse(text).expect(text).time().expect(text)).to_string()
    }

    #[test]
    fn the_name_of_a_backup_is_no_time() {
        let wanted = RestorePoint::Backup("2026-11-23T09-30-15.042Z".to_owned());
        assert_eq!(parse(" 2026-11-23t09-30-15.042z"), Ok(wanted));
    }

    #[test]
    fn a_period_means_its_start() {
        for (text, wanted) in [
            ("2026-11-23T10:30+01:00", "2026-11-23T09:30:00.000Z"),
            ("2026-11-23 10:30 +0100", "2026-11-23T09:30:00.000Z"),
            ("2026-11-23T09:30", "2026-11-23T09:30:00.000Z"),
            ("2026-11-23T09", "2026-11-23T09:00:00.000Z"),
            ("2026/11/23 09:30", "2026-11-23T09:30:00.000Z"),
            ("2026/11/23", "2026-11-23T00:00:00.000Z"),
            ("2028-02-29", "2028-02-29T00:00:00.000Z"),
            // Clocks repeat the last second of the day instead of showing a leap second.
            ("2016-12-31T23:59:60.500", "2016-12-31T23:59:59.500Z"),
        ] {
            assert_eq!(restore_time(text), wanted, "{text}");
        }
    }

    #[test]
    fn usual_spellings_mean_the_same_time() {
        for (text, millis) in [
            ("2026-11-23T09:30:15.042917Z", 42),
            ("2026-11-23t09:30:15.042917123z", 42),
            (" 2026-11-23 09:30:15,042\n", 42),
            ("2026-11-23 09:30:15 UTC", 0),
            ("2026-11-23 09:30:15.042 +0000 UTC", 42),
            ("2026-11-23T10:30:15+0100", 0),
            ("2026-11-23 10:30:15.042917+01", 42),
            ("2026-11-22 23:00:15 -10:30", 0),
            ("2026/11/23 09:30:15", 0),
            ("Mon, 23 Nov 2026 09:30:15 GMT", 0),
            ("Mon Nov 23 09:30:15 UTC 2026", 0),
            ("Mon Nov 23 10:30:15 2026 +0100", 0),
            ("Mon 23 Nov 09:30:15 UTC 2026", 0),
            ("Mon 23 Nov 2026 09:30:15 UTC", 0),
            ("Mon, 23 Nov 2026 10:30:15 +0100", 0),
            ("23 Nov 2026 09:30:15 GMT", 0),
            ("23 Nov 2026 10:30:15 +0100", 0),
            ("Mon Nov 23 2026 10:30:15 GMT+0100", 0),
            ("2026-11-23 10:30:15 UTC+01:00", 0),
            ("1795426215", 0),
            ("@1795426215.5", 500),
            ("1795426215042", 42),
            ("1795426215042917.3", 42),
            ("2026-11-23T09-30-15.042Z+2026-11-20T00-00-00.000Z", 42),
        ] {
            let wanted = format!("2026-11-23T09:30:15.{millis:03}Z");
            assert_eq!(restore_time(text), wanted, "{text}");
        }
    }

    #[test]
    fn impossible_dates_are_refused() {
        for text in [
            "2027-23-11T09:30",
            "2027-13-31",
            "2027-04-00",
            "2027-04-32",
            "2027-04-31T25",
            "2027-01-01T25",
            "2027-01-01T09:60",
            "2027-01-01T24:00",
            "2026-11-31",
            "2027-02-29",
            "2027-04-31 09:30:00 +0100",
            "Tue, 31 Nov 2026 09:30:15 GMT",
            "1969-12-31",
        ] {
            assert_eq!(parse(text), Err(HELP), "{text}");
        }
    }

    #[test]
    fn ambiguous_times_are_refused() {
        for text in [
            "",
            "09:30",
            "11/12/2026",
            "20261123",
            "2026112309",
            "2026-11-23T09-15",
            "2026-11-23T09:3",
            "2026-11-23T09:30[Europe/Paris]",
            "11/12/26 09:30:15",
            "Mon Nov 23 09:30:15 CST 2026",
            "Mon, 23 Nov 2026 09:30:15 CST",
            "Tue, 23 Nov 2026 09:30:15 GMT",
            "2026-11-23 09:30:15 CST",
            "2026-11-23T09:30+25:00",
            "Mon Nov 23 09:30:15 PM UTC 2026",
            "2026-11-23T09:30:15.04é",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
