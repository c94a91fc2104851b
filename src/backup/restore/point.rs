//! The value of `restore --at`, in the spellings of logs and other tools.

use sterna_command::{CommandError, Result};
use sterna_core::Wall;
use sterna_wire::{InvalidTime, Utc};

use crate::catalog::is_name;

const DAY_MICROS: u64 = 86_400_000_000;
const FORM: &str = "0000-00-00T00:00:00.000";
const WEEKDAYS: [&str; 7] = ["MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"];
const MONTHS: [&str; 12] = [
    "JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC",
];
const HELP: &str = "write a time in UTC as 2026-11-23T09:30, with an offset as 2026-11-23T10:30+01:00, in seconds since 1970, or the \
    name of a backup. Names of zones other than UTC are ambiguous";
const NO_SUCH_TIME: &str = "there is no such date or time: check its numbers. The month comes before the day, as in 2026-11-23T09:30";

/// The state to which a restore goes back.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum RestorePoint {
    /// The backup with this name.
    Backup(String),
    Time(RestoreTime),
}

/// A time to go back to. Its spelling decides whether a backup that ended just then counts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum RestoreTime {
    /// A millisecond, such as the end of a backup in `sterna backup list`. That backup counts.
    Exact(Wall),
    /// The start of a longer period, such as the minute `09:30`. No backup that ended in this period counts.
    StartOf(Wall),
    /// `24:00`, a leap second, or the 31st of a shorter month. It follows all backups before midnight, but no clock ever shows it.
    EndOfDay { midnight: Wall, text: String },
}

impl RestorePoint {
    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Self::Backup(name) => Some(name),
            Self::Time(_) => None,
        }
    }

    pub(super) fn time(&self) -> Option<&RestoreTime> {
        match self {
            Self::Backup(_) => None,
            Self::Time(time) => Some(time),
        }
    }
}

impl RestoreTime {
    /// Whether a backup with this end is early enough.
    pub(super) fn includes(&self, end: Wall) -> bool {
        self.is_after(end) || *self == Self::Exact(end)
    }

    pub(super) fn is_after(&self, other: Wall) -> bool {
        match self {
            Self::Exact(time) | Self::StartOf(time) => *time > other,
            Self::EndOfDay { midnight, .. } => *midnight > other,
        }
    }

    /// The time to look for in the segments of followers.
    pub(super) fn in_segments(&self) -> Result<Wall> {
        match self {
            Self::Exact(time) | Self::StartOf(time) => Ok(*time),
            Self::EndOfDay { text, .. } => {
                Err(CommandError::usage(format!("--at {text}: {InvalidTime}")))
            }
        }
    }

    /// Converts a beginning of [`FORM`]. `None` if the calendar has no such time.
    fn from_form(text: String) -> Option<Self> {
        match start_of(&text) {
            Some(time) if text.len() == FORM.len() => Some(Self::Exact(time)),
            Some(time) => Some(Self::StartOf(time)),
            None => {
                // ISO 8601 also has the end of a day, and leap seconds.
                let ordinary = text.replace("T24", "T23").replace("T23:59:60", "T23:59:59");
                let Wall(micros) = start_of(&ordinary).or_else(|| on_last_day(&ordinary))?;

                let midnight = Wall((micros / DAY_MICROS + 1) * DAY_MICROS);
                Some(Self::EndOfDay { midnight, text })
            }
        }
    }
}

/// Parses the value of `--at`. The error is advice for the user.
pub(super) fn parse(text: &str) -> Result<RestorePoint, String> {
    let text = text.trim().to_ascii_uppercase();
    if is_name(&text) {
        return Ok(RestorePoint::Backup(text));
    }

    // The name of segments stands for their end, because it changes with the next segment.
    let end = text.split_once('+').filter(|(end, _)| is_name(end));
    let text = match end.and_then(|(end, _)| end.split_once('T')) {
        Some((day, time)) => format!("{day}T{}", time.replace('-', ":")),
        None => from_unix(&text)
            .or_else(|| from_words(&text))
            .unwrap_or(text),
    };

    let time = from_iso(&text).ok_or_else(|| HELP.to_owned())?;
    let time = RestoreTime::from_form(time).ok_or_else(|| NO_SUCH_TIME.to_owned())?;
    Ok(RestorePoint::Time(time))
}

/// Completes the beginning of a time.
fn start_of(text: &str) -> Option<Wall> {
    let rest = FORM.get(text.len()..).unwrap_or_default();
    let Utc(time) = format!("{text}{rest}Z").parse().ok()?;
    Some(time)
}

/// Moves a time from a day that its month lacks to the month's last day. Scripts write `$MONTH-31`, whatever the month.
fn on_last_day(text: &str) -> Option<Wall> {
    let (month, rest) = text.split_at_checked("0000-00-".len())?;
    let (day, time) = rest.split_at_checked(2)?;
    if !["29", "30", "31"].contains(&day) {
        return None;
    }

    let mut last_days = (28..=30).rev();
    last_days.find_map(|last| start_of(&format!("{month}{last}{time}")))
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Converts seconds, milliseconds, microseconds or nanoseconds since 1970, which differ in their length.
fn from_unix(text: &str) -> Option<String> {
    let number = text.trim_start_matches('@');
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = format!("{whole}{fraction}000");

    let is_unix = [10, 13, 16, 19].contains(&whole.len()) && is_number(&digits);
    // Such as 2026112309. Seconds that look like it need their `@`.
    let may_be_date = text.starts_with("20");
    if !is_unix || may_be_date {
        return None;
    }
    let millis: u64 = digits.get(..13)?.parse().ok()?;
    Some(Utc(Wall(millis * 1000)).to_string())
}

/// Converts `MON, 23 NOV 2026 09:30:15 GMT`, and the same words in the order of `date` and `git log`.
fn from_words(text: &str) -> Option<String> {
    let mut words = Vec::from_iter(text.split([' ', ',']));
    words.retain(|word| !word.is_empty() && !WEEKDAYS.contains(word));
    let mut take = |is_wanted: fn(&str) -> bool| {
        let index = words.iter().position(|word| is_wanted(word))?;
        Some(words.remove(index))
    };

    let name = take(|word| MONTHS.contains(&word))?;
    let month = MONTHS.iter().position(|it| *it == name)? + 1;
    let day = take(|word| word.len() <= 2 && is_number(word))?;
    let year = take(|word| word.len() == 4 && is_number(word))?;
    Some(format!("{year}-{month:02}-{day:0>2}T{}", words.concat()))
}

fn from_iso(text: &str) -> Option<String> {
    let text = text.replace("UTC", "").replace("GMT", "");
    let text = text.replace('/', "-").replace(',', ".");
    let text = text.trim_end_matches(['Z', ' ']);
    let Some((day, time)) = text.split_once(['T', ' ']) else {
        return in_form(text);
    };

    let time = time.replace(' ', "");
    let Some((local, offset)) = time.split_once(['+', '-']) else {
        return in_form(&format!("{day}T{time}"));
    };
    // In `T09-15`, a part of a backup's name, the minutes are no offset.
    if !local.contains(':') {
        return None;
    }

    let Wall(local) = start_of(&in_form(&format!("{day}T{local}"))?)?;
    let micros = if time.contains('+') {
        local.checked_sub(offset_micros(offset)?)
    } else {
        local.checked_add(offset_micros(offset)?)
    };
    in_form(Utc(Wall(micros?)).to_string().trim_end_matches('Z'))
}

/// Parses `01:00`, `0100` or `01`.
fn offset_micros(text: &str) -> Option<u64> {
    let (hours, minutes) = text.split_once(':').or(text.split_at_checked(2))?;
    let minutes = if minutes.is_empty() { "00" } else { minutes };
    let Utc(Wall(micros)) = format!("1970-01-01T{hours}:{minutes}:00Z").parse().ok()?;
    Some(micros)
}

/// Checks that a text is a beginning of [`FORM`]. Further digits are cut off, so that a restore never has a later write.
fn in_form(text: &str) -> Option<String> {
    let (time, rest) = text.split_at_checked(text.len().min(FORM.len()))?;
    let matches = |(c, form): (char, char)| c == form || form == '0' && c.is_ascii_digit();

    let is_valid =
        time.len() >= 10 && time.chars().zip(FORM.chars()).all(matches) && is_number(rest);
    is_valid.then(|| time.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restore_time(text: &str) -> RestoreTime {
        parse(text).expect(text).time().expect(text).clone()
    }

    #[test]
    fn the_name_of_a_backup_is_no_time() {
        let wanted = RestorePoint::Backup("2026-11-23T09-30-15.042Z".to_owned());
        assert_eq!(parse(" 2026-11-23t09-30-15.042z"), Ok(wanted));
    }

    #[test]
    fn a_time_includes_the_backups_that_had_ended() {
        for (text, last_end) in [
            ("2026-11-23T09:30:15.042", "2026-11-23T09:30:15.042Z"),
            ("2026-11-23T10:30+01:00", "2026-11-23T09:30:00.000Z"),
            ("2026-11-23T09:30", "2026-11-23T09:29:59.999Z"),
            ("2026-11-23", "2026-11-22T23:59:59.999Z"),
            ("2026-11-23T24:00", "2026-11-23T23:59:59.999Z"),
            ("2016-12-31T23:59:60.500", "2016-12-31T23:59:59.999Z"),
            ("2026-11-31", "2026-11-30T23:59:59.999Z"),
            ("2027-04-31 09:30", "2027-04-30T23:59:59.999Z"),
            ("2027-02-29", "2027-02-28T23:59:59.999Z"),
            ("2028-02-31T24:00", "2028-02-29T23:59:59.999Z"),
        ] {
            let time = restore_time(text);
            let Utc(last_end) = last_end.parse().unwrap();

            assert!(time.includes(last_end), "{text}");
            assert!(!time.includes(Wall(last_end.0 + 1000)), "{text}");
        }
    }

    #[test]
    fn segments_have_no_end_of_a_day() {
        assert!(restore_time("2026-11-23T24:00").in_segments().is_err());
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
            ("1795426215", 0),
            ("@1795426215.5", 500),
            ("1795426215042", 42),
            ("1795426215042917.3", 42),
            ("2026-11-23T09-30-15.042Z+2026-11-20T00-00-00.000Z", 42),
        ] {
            let time = restore_time(text).in_segments().unwrap();
            let wanted = format!("2026-11-23T09:30:15.{millis:03}Z");
            assert_eq!(Utc(time).to_string(), wanted, "{text}");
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
        ] {
            assert!(parse(text).unwrap_err().contains("no such date"), "{text}");
        }
        for text in [
            "2028-02-29",
            "2027-01-01T09",
            "2027-01-01T24:00",
            "2016-12-31T23:59:60",
        ] {
            assert!(matches!(parse(text), Ok(RestorePoint::Time(_))), "{text}");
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
            "2026-11-23 09:30:15 CST",
            "2026-11-23T09:30+25:00",
            "Mon Nov 23 09:30:15 PM UTC 2026",
            "2026-11-23T09:30:15.04é",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
