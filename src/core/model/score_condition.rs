//! Scores that may move in only one direction, as with `ZADD … GT` and `LT`.
//!
//! Concurrent versions of a score are stored side by side, like those of any member. This module decides which of them clients see.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Timestamp, Version};

/// The only way in which a conditional write moves a score.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Direction {
    /// `GT`.
    Up,
    /// `LT`.
    Down,
    /// `NX`: the write only creates the member.
    Neither,
}

/// The condition with which a version of a score was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScoreCondition {
    /// The direction of the write.
    pub direction: Direction,
    /// The last write before it that had no condition, or the opposite one. Zero if the member has had none.
    pub since: Timestamp,
}

impl Direction {
    /// The byte that follows a conditional score in [`KeyChange::put`](crate::KeyChange::put). It is not stored with the value.
    pub const fn suffix(self) -> u8 {
        match self {
            Self::Up => b'>',
            Self::Down => b'<',
            Self::Neither => b'=',
        }
    }

    /// Removes the [suffix](Self::suffix) from the value of a score, if it has one.
    pub(crate) fn take_from(value: &mut Bytes) -> Option<Self> {
        let (suffix, stored) = value.split_last()?;
        let direction = [Self::Up, Self::Down, Self::Neither]
            .into_iter()
            .find(|it| it.suffix() == *suffix)?;

        // A score may end with the same byte, so the length decides. A long name comes first, after its own length.
        let (long_name, _score) = stored.split_last_chunk::<8>()?;
        let has_suffix = match long_name.split_first_chunk() {
            Some((length, name)) => u32::from_be_bytes(*length) as usize == name.len(),
            None => long_name.is_empty(),
        };
        if !has_suffix {
            return None;
        }

        value.truncate(stored.len());
        Some(direction)
    }
}

impl ScoreCondition {
    /// The condition of a write that replaces these versions.
    pub(crate) fn after(replaced: &[Version], direction: Direction) -> Self {
        let starts = replaced.iter().map(|version| match version.condition {
            Some(condition) if [direction, Direction::Neither].contains(&condition.direction) => {
                condition.since
            }
            Some(_) | None => version.timestamp,
        });
        let since = starts.max().unwrap_or_default();
        Self { direction, since }
    }
}

/// Of concurrent versions of an element, the one that clients see. Without conditions, that is the latest.
///
/// It replays the writes as one server might have got them. The last write that has set the score regardless of its value overrides all
/// before it. The conditional writes after it take effect in order, each if its condition holds. The latest `NX` goes first
/// among them, because its region may have removed the member. It never replaces a version without a condition.
pub(crate) fn winner(mut versions: Vec<Version>) -> Option<Version> {
    let set_at = |version: &Version| version.condition.map_or(version.timestamp, |it| it.since);

    versions.sort_unstable_by_key(Version::rank);
    let (index, last_set) = versions
        .iter()
        .enumerate()
        .max_by_key(|(_, it)| set_at(it))?;
    let overridden_before = set_at(last_set);

    let creation = versions.iter().rposition(|version| {
        let creates = version
            .condition
            .is_some_and(|it| it.direction == Direction::Neither);
        creates && last_set.condition.is_some() && version.timestamp >= overridden_before
    });
    let mut winner = versions.remove(creation.unwrap_or(index));

    for version in versions {
        let is_met = version.condition.is_some_and(|it| match it.direction {
            Direction::Up => score(&version) > score(&winner),
            Direction::Down => score(&version) < score(&winner),
            Direction::Neither => false,
        });
        if is_met && version.timestamp >= overridden_before {
            winner = version;
        }
    }
    Some(winner)
}

fn score(version: &Version) -> Option<f64> {
    let bits = version.value.as_ref()?.last_chunk()?;
    Some(f64::from_be_bytes(*bits))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Record;
    use crate::model::record::has_versions;

    #[test]
    fn conditions_keep_their_stored_form() {
        let stored = include_bytes!("../../../tests/fixtures/level-9-score-condition.bin");
        let record: Record = postcard::from_bytes(stored).unwrap();
        assert_eq!(crate::model::codec::encode(0, &record)[1..], stored[..]);
        assert_eq!(has_versions(stored), Some(true));

        let version = winner(crate::Siblings::of(Some(record)).versions).unwrap();
        let condition = ScoreCondition {
            direction: Direction::Down,
            since: Timestamp {
                micros: 5,
                logical: 1,
            },
        };
        assert_eq!(version.condition, Some(condition));
        assert_eq!(score(&version), Some(2.0));
        assert!(version.supersedes);
        assert_eq!(postcard::from_bytes(&[2]), Ok(Direction::Neither));
    }

    #[test]
    fn only_a_byte_after_the_score_is_a_suffix() {
        for stored in [&b">>>>>>>>"[..], b"\0\0\0\x02ab>>>>>>>>"] {
            for (suffix, direction) in [
                ("", None),
                (">", Some(Direction::Up)),
                ("<", Some(Direction::Down)),
                ("=", Some(Direction::Neither)),
            ] {
                let mut value = Bytes::from([stored, suffix.as_bytes()].concat());
                assert_eq!(Direction::take_from(&mut value), direction);
                assert_eq!(value, stored);
            }
        }
    }
}
