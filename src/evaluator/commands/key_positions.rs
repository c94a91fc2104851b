//! Which arguments of a command are keys.

use bytes::Bytes;

use super::sort;
use crate::number::parse_integer;

/// Where a command names its keys. Its name has position 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Keys {
    /// The command uses no key.
    None,
    /// The command names no key, and may use all.
    Keyspace,
    /// From `first` to `last`, which counts from the end if it is negative.
    Range { first: u8, last: i8, step: u8 },
    /// `numkeys` is at this position, and the keys follow it.
    Counted(u8),
    /// A destination key, then `numkeys`, then the source keys.
    TargetAndCounted,
    /// The first half of what follows `STREAMS`.
    Streams,
    /// The first argument, and the one after `STORE`. `BY` and `GET` lead to others, which depend on the data.
    Sort,
}

impl Keys {
    pub(super) const FIRST: Self = Self::range(1, 1, 1);
    pub(super) const SECOND: Self = Self::range(2, 2, 1);
    pub(super) const FIRST_TWO: Self = Self::range(1, 2, 1);
    pub(super) const EACH: Self = Self::range(1, -1, 1);
    pub(super) const ALL_BUT_FIRST: Self = Self::range(2, -1, 1);
    pub(super) const ALL_BUT_LAST: Self = Self::range(1, -2, 1);
    /// Keys alternate with values.
    pub(super) const PAIRS: Self = Self::range(1, -1, 2);

    const fn range(first: u8, last: i8, step: u8) -> Self {
        Self::Range { first, last, step }
    }

    /// The keys of a command, which begins with its name. If the command is malformed, some may be missing.
    pub(crate) fn of(self, command: &[Bytes]) -> impl Iterator<Item = &Bytes> {
        let (single, several, step) = match self {
            Self::None | Self::Keyspace => (None, None, 1),
            Self::Range { first, last, step } => {
                let distance = usize::from(last.unsigned_abs());
                let last = if last < 0 {
                    command.len().saturating_sub(distance)
                } else {
                    distance
                };
                (None, command.get(usize::from(first)..=last), step)
            }
            Self::Counted(at) => (None, counted(command, at.into()), 1),
            Self::TargetAndCounted => (command.get(1), counted(command, 2), 1),
            Self::Streams => (None, streams(command), 1),
            Self::Sort => (
                command.get(1),
                sort::target(command).map(std::slice::from_ref),
                1,
            ),
        };
        let several = several.unwrap_or_default().iter();
        single.into_iter().chain(several.step_by(step.into()))
    }

    /// The first, the last and the step of the keys that have fixed positions, as `COMMAND INFO` shows them.
    pub(crate) fn fixed(self) -> (i32, i32, i32) {
        match self {
            Self::Range { first, last, step } => (first.into(), last.into(), step.into()),
            Self::TargetAndCounted | Self::Sort => (1, 1, 1),
            Self::None | Self::Keyspace | Self::Counted(_) | Self::Streams => (0, 0, 0),
        }
    }
}

fn counted(command: &[Bytes], at: usize) -> Option<&[Bytes]> {
    let (count, rest) = command.get(at..)?.split_first()?;
    rest.get(..usize::try_from(parse_integer(count)?).ok()?)
}

fn streams(command: &[Bytes]) -> Option<&[Bytes]> {
    let mut arguments = command.iter();
    loop {
        let option = arguments.next()?;
        if option.eq_ignore_ascii_case(b"streams") {
            break;
        }
        // A group or consumer may have the name of an option.
        if option.eq_ignore_ascii_case(b"group") {
            arguments.nth(1)?;
        }
    }
    let rest = arguments.as_slice();
    rest.get(..rest.len() / 2)
}
