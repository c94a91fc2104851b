//! The history of all client operations. Inside a region, operations on a key must be linearizable. For strong keyspaces,
//! all clients count as one region.
//!
//! No search is needed: versions of a value have rising timestamps in a region, and counters only grow here. So both
//! define the order of operations, which is compared with real time and with the conditions of writes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Excluded;

use bytes::Bytes;
use sterna_core::{RegionId, Timestamp};

/// `Err` says why a run failed.
pub type SimResult<T = ()> = Result<T, String>;

/// Identifies a version of a value.
pub type Version = (Timestamp, RegionId);

/// Each delta is a power of two below this one, so that a sum shows its terms.
pub const DELTA_BITS: usize = 40;

/// The region and the time of an operation.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// The region of its client.
    pub region: RegionId,
    /// When the client sent the request.
    pub began: u64,
    /// When the client got the reply.
    pub ended: u64,
}

/// The condition of a write.
#[derive(Clone, Copy, Debug)]
pub enum Precondition {
    /// The key has no value.
    Absent,
    /// The key has this version.
    Is(Version),
}

/// The latest state that any client of a region had seen at each time.
struct Seen<T>(Vec<(u64, T)>);

impl<T> Default for Seen<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: Copy + Ord> Seen<T> {
    /// The latest state seen by operations that had ended before `began`. Any operation that begins then must see at
    /// least that.
    fn before(&self, began: u64) -> Option<T> {
        let count = self.0.partition_point(|(ended, _)| *ended < began);
        let last = self.0.get(..count)?.last()?;
        Some(last.1)
    }

    fn add(&mut self, ended: u64, state: T) {
        let latest = self
            .0
            .last()
            .map_or(state, |(_, latest)| state.max(*latest));
        self.0.push((ended, latest));
    }
}

#[derive(Default)]
struct Value {
    seen: BTreeMap<RegionId, Seen<Version>>,
    /// All versions that clients have seen. Deletes have no value.
    versions: BTreeMap<Version, Option<Bytes>>,
    conditions: Vec<(Span, Version, Precondition)>,
    /// Values whose writes have failed.
    failed: BTreeSet<Bytes>,
    /// Deletes with an unknown outcome.
    unknown_deletes: Vec<Span>,
    /// The versions that are known to be no updates, because their writes did not depend on another version.
    independent: BTreeSet<Version>,
    /// The versions that clients have seen both with a value and without.
    hidden: BTreeSet<Version>,
}

#[derive(Default)]
struct Counter {
    seen: BTreeMap<RegionId, Seen<i128>>,
    /// The added numbers, and the value afterwards if it is known. Reads add 0.
    adds: Vec<(Span, i64, Option<i128>)>,
}

/// All operations, by key.
#[derive(Default)]
pub struct History {
    values: BTreeMap<Bytes, Value>,
    counters: BTreeMap<Bytes, Counter>,
}

impl History {
    /// A client has read a value, or that it was deleted.
    pub fn on_read(
        &mut self,
        span: Span,
        key: &Bytes,
        version: Version,
        value: Option<&Bytes>,
    ) -> SimResult {
        let known = self.values.entry(key.clone()).or_default();
        let seen = known.seen.entry(span.region).or_default();
        if let Some(latest) = seen.before(span.began).filter(|latest| version < *latest) {
            return Err(format!(
                "{key:?} goes back from {latest:?} to {version:?} at {span:?}"
            ));
        }
        seen.add(span.ended, version);

        let first = known
            .versions
            .entry(version)
            .or_insert_with(|| value.cloned());
        match (&*first, value) {
            (first, value) if first.as_ref() == value => {}
            (Some(_), Some(_)) => {
                return Err(format!("{version:?} of {key:?} is {first:?} and {value:?}"));
            }
            (None, _) | (_, None) => {
                *first = first.take().or_else(|| value.cloned());
                known.hidden.insert(version);
            }
        }
        Ok(())
    }

    /// A client has written or deleted a value.
    pub fn on_write(
        &mut self,
        span: Span,
        key: &Bytes,
        version: Version,
        value: Option<&Bytes>,
        condition: Option<Precondition>,
    ) -> SimResult {
        let known = self.values.entry(key.clone()).or_default();
        let seen = known.seen.entry(span.region).or_default();
        let latest = seen.before(span.began);
        if latest.is_some_and(|latest| version <= latest) {
            return Err(format!(
                "{key:?} is written as {version:?} after {latest:?} at {span:?}"
            ));
        }
        if value.is_none() || !matches!(condition, Some(Precondition::Is(_))) {
            known.independent.insert(version);
        }
        if let Some(condition) = condition {
            if let Precondition::Is(wanted) = condition
                && latest.is_some_and(|latest| wanted < latest)
            {
                return Err(format!(
                    "{key:?} is written if it is {wanted:?}, but was {latest:?} at {span:?}"
                ));
            }
            known.conditions.push((span, version, condition));
        }
        self.on_read(span, key, version, value)
    }

    /// A write has failed, or its outcome is unknown.
    pub fn on_uncertain_write(
        &mut self,
        span: Span,
        key: &Bytes,
        value: Option<&Bytes>,
        is_unknown: bool,
    ) {
        let known = self.values.entry(key.clone()).or_default();
        match value {
            Some(value) if !is_unknown => drop(known.failed.insert(value.clone())),
            None if is_unknown => known.unknown_deletes.push(span),
            Some(_) | None => {}
        }
    }

    /// Checks what needs all versions.
    pub fn check_values(&self) -> SimResult {
        for (key, known) in &self.values {
            let mut values = known.versions.values().flatten();
            if let Some(value) = values.find(|value| known.failed.contains(*value)) {
                return Err(format!(
                    "{value:?} was written to {key:?}, though that had failed"
                ));
            }
            if let Some(version) = known.hidden.iter().find(|it| !known.may_be_hidden(**it)) {
                return Err(format!(
                    "{version:?} of {key:?} is seen with a value and without"
                ));
            }
            for (span, version, condition) in &known.conditions {
                if !known.may_have_held(*span, *version, *condition) {
                    return Err(format!(
                        "{key:?} is written as {version:?}, though {condition:?} did not hold at {span:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// A client has added to a counter. It knows the new value unless the outcome is unknown. A read adds 0.
    pub fn on_add(
        &mut self,
        span: Span,
        key: &Bytes,
        delta: i64,
        value: Option<i128>,
    ) -> SimResult {
        let known = self.counters.entry(key.clone()).or_default();
        known.adds.push((span, delta, value));
        let Some(value) = value else { return Ok(()) };
        let seen = known.seen.entry(span.region).or_default();
        let latest = seen.before(span.began).unwrap_or(0);
        if value < latest + i128::from(delta) {
            return Err(format!(
                "the counter {key:?} was {latest}, and {value} after adding {delta} at {span:?}"
            ));
        }
        seen.add(span.ended, value);
        Ok(())
    }

    /// Checks all values that clients have seen of a counter, and the last one.
    pub fn check_counter(&self, key: &Bytes, last: i128) -> SimResult {
        let Some(Counter { seen, adds }) = self.counters.get(key) else {
            return if last == 0 {
                Ok(())
            } else {
                Err(format!(
                    "the counter {key:?} is {last}, but nothing was added"
                ))
            };
        };
        for &region in seen.keys() {
            let is_own = |span: &Span| span.region == region;
            let own = adds.iter().filter(|(span, _, _)| is_own(span));
            let mut own: Vec<_> = own
                .filter_map(|(span, delta, value)| Some(((*value)?, *delta, span)))
                .collect();
            // A read comes after the write with the same value.
            own.sort_by_key(|(value, delta, _)| (*value, *delta == 0));
            let (mut sum, mut before) = (0, 0);
            for (value, delta, at) in own {
                sum += i128::from(delta);
                // The rest comes from other regions, or from writes of unknown outcome.
                let others = adds.iter().filter(|(span, _, value)| {
                    span.began <= at.ended && (value.is_none() || !is_own(span))
                });
                if value - sum < before
                    || !can_be_sum(value - sum, others.map(|(_, delta, _)| *delta))
                {
                    return Err(format!(
                        "nothing explains that the counter {key:?} is {value} at {at:?}"
                    ));
                }
                before = value - sum;
            }
        }
        let (known, unknown): (Vec<_>, Vec<_>) =
            adds.iter().partition(|(_, _, value)| value.is_some());
        let sum: i128 = known.iter().map(|(_, delta, _)| i128::from(*delta)).sum();
        if can_be_sum(last - sum, unknown.iter().map(|(_, delta, _)| *delta)) {
            return Ok(());
        }
        Err(format!(
            "the counter {key:?} is {last} in the end, but {sum} was added"
        ))
    }
}

impl Value {
    /// Whether a version may be an update that an earlier delete of another region hides.
    fn may_be_hidden(&self, version: Version) -> bool {
        let mut earlier = self.versions.range(..version);
        let has_delete = earlier.any(|(other, value)| other.1 != version.1 && value.is_none());
        let may_have_delete = self.unknown_deletes.iter().any(|it| it.region != version.1);

        !self.independent.contains(&version) && (has_delete || may_have_delete)
    }

    /// Whether the condition may have held before the write.
    fn may_have_held(&self, span: Span, version: Version, condition: Precondition) -> bool {
        let is_own = |known: &Version| known.1 == span.region;
        match condition {
            // The write directly follows that version in its region.
            Precondition::Is(wanted) => {
                let mut between = self.versions.range((Excluded(wanted), Excluded(version)));
                wanted < version && !between.any(|(known, _)| is_own(known))
            }
            // There was a delete between the last value and the write, or there may have been one.
            Precondition::Absent => {
                let seen = self.seen.get(&span.region);
                let seen = seen.and_then(|seen| seen.before(span.began));
                let mut own = self
                    .versions
                    .range(..version)
                    .rev()
                    .map(|(known, _)| *known);
                let Some(last) = own.find(is_own).max(seen) else {
                    return true;
                };
                let mut since = self.versions.range(last..version);
                since.any(|(known, value)| value.is_none() || self.may_be_hidden(*known))
                    || self
                        .unknown_deletes
                        .iter()
                        .any(|delete| delete.began <= span.ended)
            }
        }
    }
}

/// Whether a subset of these powers of two has this sum.
fn can_be_sum(mut sum: i128, powers: impl Iterator<Item = i64>) -> bool {
    let mut counts = [0; DELTA_BITS];
    for power in powers.filter(|power| *power > 0) {
        if let Some(count) = counts.get_mut(power.trailing_zeros() as usize) {
            *count += 1;
        }
    }
    // Use as many of the largest powers as fit. Smaller ones can do nothing that they could not do for the rest.
    for (bit, count) in counts.into_iter().enumerate().rev() {
        sum -= (sum >> bit).clamp(0, count) << bit;
    }
    sum == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: RegionId = RegionId(1);
    const THERE: RegionId = RegionId(2);

    fn key() -> Bytes {
        Bytes::from_static(b"a")
    }

    fn at(region: RegionId, began: u64, ended: u64) -> Span {
        Span {
            region,
            began,
            ended,
        }
    }

    fn version(micros: u64, region: RegionId) -> Version {
        (Timestamp { micros, logical: 0 }, region)
    }

    /// Writes a value that is named after its version.
    fn write(history: &mut History, micros: u64, condition: Option<Precondition>) -> SimResult {
        let value = Bytes::from(micros.to_string());
        let span = at(HERE, micros * 10, micros * 10 + 5);
        history.on_write(span, &key(), version(micros, HERE), Some(&value), condition)
    }

    #[test]
    fn a_read_that_goes_back_is_refused() {
        let mut history = History::default();
        write(&mut history, 1, None).unwrap();
        write(&mut history, 2, None).unwrap();
        let old = Bytes::from_static(b"1");
        let mut read =
            |began| history.on_read(at(HERE, began, 99), &key(), version(1, HERE), Some(&old));
        read(25).expect("it began before the second write had ended");
        read(26).expect_err("the second write had ended");
    }

    #[test]
    fn a_write_that_is_hidden_by_an_earlier_one_is_refused() {
        let mut history = History::default();
        write(&mut history, 7, None).unwrap();
        let span = at(HERE, 80, 85);
        history
            .on_write(span, &key(), version(6, HERE), None, None)
            .unwrap_err();
    }

    #[test]
    fn a_value_whose_write_failed_is_refused() {
        let mut history = History::default();
        let value = Bytes::from_static(b"1");
        write(&mut history, 1, None).unwrap();
        history.on_uncertain_write(at(HERE, 0, 5), &key(), Some(&value), true);
        history.check_values().expect("its outcome was unknown");
        history.on_uncertain_write(at(HERE, 0, 5), &key(), Some(&value), false);
        history.check_values().unwrap_err();
    }

    #[test]
    fn a_write_between_a_version_and_its_successor_is_refused() {
        for (region, is_sound) in [(HERE, false), (THERE, true)] {
            let mut history = History::default();
            write(&mut history, 1, None).unwrap();
            let wanted = Precondition::Is(version(1, HERE));
            write(&mut history, 5, Some(wanted)).unwrap();
            history.check_values().unwrap();
            // The client gets the answer late. A write of another region may also arrive late.
            let span = at(region, 0, 99);
            history
                .on_write(span, &key(), version(3, region), None, None)
                .unwrap();
            assert_eq!(history.check_values().is_ok(), is_sound);
        }
    }

    #[test]
    fn a_condition_on_a_version_that_was_replaced_is_refused() {
        let mut history = History::default();
        write(&mut history, 1, None).unwrap();
        let span = at(HERE, 11, 12);
        history
            .on_read(span, &key(), version(2, THERE), None)
            .unwrap();
        write(&mut history, 3, Some(Precondition::Is(version(1, HERE)))).unwrap_err();
    }

    #[test]
    fn a_value_that_was_there_cannot_have_been_absent() {
        let mut history = History::default();
        write(&mut history, 1, Some(Precondition::Absent)).unwrap();
        history.check_values().unwrap();
        write(&mut history, 5, Some(Precondition::Absent)).unwrap();
        history.check_values().unwrap_err();
        history.on_uncertain_write(at(HERE, 0, 30), &key(), None, true);
        history.check_values().expect("it may have been deleted");
    }

    #[test]
    fn only_a_delete_of_another_region_hides_a_write_and_only_an_update() {
        let update = Some(Precondition::Is(version(1, HERE)));

        for (condition, deleted_at, is_sound) in [
            (update, Some(3), true),
            (update, Some(6), false),
            (update, None, false),
            (None, Some(3), false),
        ] {
            let mut history = History::default();
            write(&mut history, 1, None).unwrap();
            write(&mut history, 5, condition).unwrap();
            if let Some(micros) = deleted_at {
                let delete = version(micros, THERE);
                history
                    .on_write(at(THERE, 0, 60), &key(), delete, None, None)
                    .unwrap();
            }

            history
                .on_read(at(HERE, 70, 80), &key(), version(5, HERE), None)
                .unwrap();

            assert_eq!(history.check_values().is_ok(), is_sound, "{deleted_at:?}");
        }
    }

    /// Adds to a counter, one operation after the other. Returns whether the history is valid.
    fn count(adds: &[(RegionId, i64, Option<i128>)], last: i128) -> bool {
        let mut history = History::default();
        let mut now = 0;
        let is_sound = adds.iter().all(|(region, delta, value)| {
            now += 10;
            history
                .on_add(at(*region, now, now + 5), &key(), *delta, *value)
                .is_ok()
        });
        is_sound && history.check_counter(&key(), last).is_ok()
    }

    #[test]
    fn counters_have_to_be_explained() {
        assert!(count(
            &[(HERE, 1, Some(1)), (HERE, 4, Some(5)), (HERE, 0, Some(5))],
            5
        ));
        assert!(
            !count(&[(HERE, 1, Some(1)), (HERE, 4, Some(4))], 5),
            "a lost write"
        );
        assert!(
            !count(&[(HERE, 1, Some(1)), (HERE, 4, Some(6))], 6),
            "a write that counts twice"
        );
        assert!(
            !count(&[(HERE, 1, Some(1)), (HERE, 0, Some(0))], 1),
            "an old read"
        );
        assert!(!count(&[(HERE, 1, Some(1))], 3), "something in the end");

        assert!(
            count(&[(HERE, 2, None), (HERE, 1, Some(3))], 3),
            "an unknown write has happened"
        );
        assert!(
            count(&[(HERE, 2, None), (HERE, 1, Some(1))], 3),
            "or happens later"
        );
        assert!(
            !count(&[(HERE, 2, None), (HERE, 1, Some(5))], 5),
            "but once"
        );
        assert!(
            !count(
                &[(HERE, 2, None), (HERE, 1, Some(3)), (HERE, 4, Some(5))],
                5
            ),
            "for good"
        );
        assert!(
            !count(&[(HERE, 1, Some(3)), (HERE, 2, None)], 3),
            "and not before it began"
        );

        assert!(count(
            &[(THERE, 2, Some(2)), (HERE, 1, Some(3)), (THERE, 4, Some(6))],
            7
        ));
        assert!(
            !count(&[(THERE, 2, Some(2)), (HERE, 1, Some(5))], 3),
            "merged twice"
        );
    }
}
