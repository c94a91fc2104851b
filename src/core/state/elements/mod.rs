//! Writes values, counters, members and fields. That is all of an HTTP keyspace, and the other data models build on it.

mod clears;
mod edit;

use bytes::Bytes;

use crate::model::record::{Record, Siblings, Sum, Version, counter_value};
use crate::model::store::{ColumnFamily, Store, StoreError, decode_value, encode_value};
use crate::state::migrate::Rule;
use crate::{
    Addition, Direction, Dot, Element, Extra, Feature, Limits, PartitionId, Provenance, Read,
    RecordKey, ScoreCondition, Timestamp, VersionVector,
};

use super::change::{Change, OpResult};
use super::feed::register_and_counter;
use super::partition::{PartitionData, RowChange};
use super::read::{etag_of, read_record};
use super::redis::cleared_sums::clear_of_sums;
use super::{Condition, Denied, Write, WriteOp};

pub use edit::Edit;

/// Writes single elements, so that they merge with concurrent writes of other regions.
pub(super) struct Elements<'a> {
    partition: PartitionId,
    data: &'a mut PartitionData,
}

impl<'a> Elements<'a> {
    pub(super) fn new(data: &'a mut PartitionData) -> Self {
        let partition = data.id();
        Self { partition, data }
    }

    pub(super) fn put(
        &mut self,
        key: RecordKey,
        record: &Record,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        if self.data.replace(&key, Some(record), change.now(), store)? {
            change.changed_keys.push(key);
        }
        Ok(())
    }

    pub(super) fn write_value(
        &mut self,
        write: &Write,
        value: Option<&Bytes>,
        context: Option<&VersionVector>,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> OpResult {
        let key = change.element(Element::Value);
        let name = key.stored(self.partition.records());
        let stored = store.get(ColumnFamily::Records, &name)?;
        let current: Option<Record> = stored
            .as_ref()
            .map(|stored| decode_value(ColumnFamily::Records, &name, stored))
            .transpose()?;
        change.etag = stored.as_deref().map(etag_of);
        let now = change.now();
        let is_live = current.as_ref().is_some_and(|record| match record {
            Record::Latest(version) => version.is_live(change.expired_until),
            Record::Siblings(siblings) => siblings.latest(change.expired_until).is_some(),
            Record::Counter(_) | Record::Clear(_) | Record::Conflict(_) | Record::Expired(_) => {
                false
            }
        });
        let etag = change.etag.filter(|_| is_live);
        let is_met = match write.condition {
            None => true,
            Some(Condition::Absent) => etag.is_none(),
            Some(Condition::Matches(wanted)) => etag == Some(wanted),
        };
        if !is_met {
            return Ok(Err(Denied::Condition(etag)));
        }
        let record = match (current, change.rules.has_siblings) {
            (Some(Record::Latest(before)), _) => {
                change.is_update = is_live && self.is_update(write, &before, change);
                Record::Latest(change.version_after(&before, value.cloned()))
            }
            (None, false) => Record::Latest(change.version(Timestamp::ZERO, value.cloned())),
            (siblings, _) => {
                match self.write_siblings(Siblings::of(siblings), write, value, context, change) {
                    Ok(siblings) => Record::Siblings(siblings),
                    Err(denied) => return Ok(Err(denied)),
                }
            }
        };
        // Deleting a value that never existed writes nothing.
        let is_empty_record = |siblings: &Siblings| siblings.context().is_empty();
        if !matches!(&record, Record::Siblings(siblings) if is_empty_record(siblings)) {
            let after = encode_value(ColumnFamily::Records, &name, &record);
            change.etag = Some(etag_of(&after));
            let row = RowChange {
                name,
                before: stored,
                after: Some(after),
            };
            if self
                .data
                .replace_stored(&key, row, Some(&record), now, store)?
            {
                change.changed_keys.push(key);
            }
        }
        Ok(Ok(()))
    }

    /// Whether a write that finds a value in an HTTP keyspace is an [update](Provenance).
    fn is_update(&self, write: &Write, found: &Version, change: &Change<'_>) -> bool {
        let state = self.data.state();

        let depends_on_value = write.condition.is_some() || matches!(write.op, WriteOp::Edit(_));
        let keeps_expiring = found.expires.is_some() && change.expires.is_some();

        Feature::Updates.is_in(state.cluster_version)
            && state.coverage.knows_several_regions()
            && (depends_on_value || keeps_expiring)
    }

    /// Replaces the versions that the writer has seen by the new one, if there is a value.
    fn write_siblings(
        &self,
        mut siblings: Siblings,
        write: &Write,
        value: Option<&Bytes>,
        context: Option<&VersionVector>,
        change: &Change<'_>,
    ) -> Result<Siblings, Denied> {
        let replaces_all =
            write.condition.is_some() || value.is_none() || matches!(write.op, WriteOp::Edit(_));
        let seen = match context {
            Some(context) => self.without_future_changes(context),
            None if replaces_all => siblings.context(),
            None => VersionVector::default(),
        };
        siblings.remove(&seen, change.dot);
        let Some(value) = value else {
            return Ok(siblings);
        };
        siblings.add(change.version(Timestamp::ZERO, Some(value.clone())));
        let count = siblings.versions.len();
        let values = siblings.versions.iter();
        let values = values.filter_map(|version| version.value.as_ref());
        let bytes = values.map(Bytes::len).sum::<usize>();
        let is_too_large = count > 1 && bytes > change.rules.siblings_bytes_max as usize;
        if count > change.rules.siblings_max as usize || is_too_large {
            return Err(Denied::Siblings);
        }
        Ok(siblings)
    }

    /// Replaces the versions in the context by many. Each gets a dot and a timestamp of its own, and `change` ends with the last ones.
    pub(super) fn put_siblings(
        &mut self,
        values: &[Bytes],
        context: &VersionVector,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> OpResult {
        let key = change.element(Element::Value);
        let mut siblings = Siblings::of(self.data.load(&key, store)?);
        siblings.remove(&self.without_future_changes(context), change.dot);

        let kept = siblings.versions.iter().filter_map(|it| it.value.as_ref());
        let bytes: usize = kept.chain(values).map(Bytes::len).sum();
        if !change.rules.has_siblings
            || siblings.versions.len() + values.len() > Limits::RESTORED_SIBLINGS_MAX
            || bytes > Limits::RESTORED_SIBLINGS_BYTES_MAX
        {
            return Ok(Err(Denied::Siblings));
        }

        for (index, value) in values.iter().enumerate() {
            if index > 0 {
                change.dot.number += 1;
                change.timestamp = change.timestamp.next();
            }
            siblings
                .versions
                .push(change.version(Timestamp::ZERO, Some(value.clone())));
        }
        siblings
            .versions
            .sort_unstable_by_key(|version| version.dot);
        self.put(key, &Record::Siblings(siblings), change, store)
            .map(Ok)
    }

    /// Returns the context without changes of this region that it has not made yet.
    fn without_future_changes(&self, context: &VersionVector) -> VersionVector {
        let made = |dot: Dot| match self.data.state().origin {
            Some(own) if own == dot.origin => {
                dot.number.min(self.data.state().coverage.applied.get(own))
            }
            Some(_) | None => dot.number,
        };
        context
            .iter()
            .map(|dot| Dot {
                number: made(dot),
                ..dot
            })
            .collect()
    }

    /// Sets or removes a member or field. This replaces all versions that this region has.
    pub(super) fn write_element(
        &mut self,
        element: Element,
        mut value: Option<Bytes>,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let key = change.element(element);
        let mut siblings = Siblings::of(read_record(self.partition.records(), &key, store)?);

        let score = value
            .as_mut()
            .filter(|_| matches!(key.element, Element::Score(_)));
        let direction = score.and_then(Direction::take_from);
        let condition =
            direction.map(|direction| ScoreCondition::after(&siblings.versions, direction));

        let is_updated = |it: &&Version| change.is_update && it.mark() >= change.lowest_mark;
        let provenance = Provenance::after(siblings.versions.iter().filter(is_updated));

        let is_there = !siblings.versions.is_empty();
        let is_own = |version: &Version| version.dot.origin == change.dot.origin;
        let supersedes = is_there
            && value.is_some()
            && siblings.versions.iter().all(is_own)
            && Rule::Superseding.is_in(self.data.state().cluster_version);
        if supersedes {
            siblings.versions.clear();
        } else {
            siblings.remove(&siblings.context(), change.dot);
        }
        match value {
            Some(value) => siblings.add(Version {
                supersedes,
                condition,
                provenance,
                ..change.version(change.mark, Some(value))
            }),
            None if !is_there => return Ok(()),
            None => {}
        }
        self.put(key, &Record::Siblings(siblings), change, store)
    }

    /// The mark of an addition to a counter with these sums.
    ///
    /// A client may send `EXPIRE` only after the first increment. With the birth of the counter, the later increments end by that deadline,
    /// even those that a region makes after it without knowing it.
    fn mark_of_addition(
        &self,
        counter: &RecordKey,
        sums: &[Sum],
        change: &Change<'_>,
        store: &impl Read,
    ) -> Result<Timestamp, StoreError> {
        if !change.keeps_births {
            return Ok(change.mark);
        }
        let is_visible = |mark: &Timestamp| *mark >= change.lowest_mark;

        let marks = sums.iter().filter(|it| !it.is_reset()).map(|it| it.mark);
        if let Some(birth) = marks.filter(is_visible).max() {
            return Ok(birth);
        }

        // The counter may have begun with a value.
        let Some((register, _)) = register_and_counter(&counter.element) else {
            return Ok(change.mark);
        };
        let register = read_record(self.partition.records(), &change.element(register), store)?;
        let marks = register.iter().flat_map(Record::marks);
        let set_at = marks.filter(is_visible).max();
        Ok(set_at.map_or(change.mark, |it| it.min(change.mark)))
    }

    /// The sum of this region for an addition with this mark. Creates it if there is none.
    fn own_sum<'s>(
        sums: &'s mut Vec<Sum>,
        mark: Timestamp,
        change: &Change<'_>,
    ) -> Option<&'s mut Sum> {
        let dot = change.dot;
        let is_other = |sum: &Sum| change.splits_sums && !sum.is_reset() && sum.mark != mark;
        let is_own = |sum: &Sum| {
            sum.began.origin == dot.origin && sum.is_base == change.sets_base && !is_other(sum)
        };
        let position = match sums.iter().rposition(is_own) {
            Some(position) => position,
            None => {
                sums.push(Sum {
                    began: dot,
                    last: 0,
                    total: 0,
                    reset: None,
                    mark: Timestamp::ZERO,
                    extra: Extra::default(),
                    is_base: change.sets_base,
                });
                sums.sort_unstable_by_key(|sum| sum.began);
                sums.iter().position(|sum| sum.began == dot)?
            }
        };
        sums.get_mut(position)
    }

    pub(super) fn check_range(
        &self,
        element: &Element,
        delta: i64,
        change: &Change<'_>,
        store: &impl Read,
    ) -> OpResult {
        let mut sums = self.data.sums(&change.element(element.clone()), store)?;
        let sum = Self::own_sum(&mut sums, change.mark, change).filter(|sum| !sum.is_reset());
        let total = sum.map_or(0, |sum| sum.total);
        Ok(total
            .checked_add(delta)
            .map(drop)
            .ok_or(Denied::CounterRange))
    }

    pub(super) fn add(
        &mut self,
        element: Element,
        delta: i64,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> OpResult<i128> {
        self.add_with(element, delta, None, change, store)
    }

    /// Adds an integer to a counter, and perhaps a fraction, a sketch or bits.
    pub(super) fn add_with(
        &mut self,
        element: Element,
        delta: i64,
        addition: Option<Addition>,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> OpResult<i128> {
        let key = change.element(element);
        let mut sums = self.data.sums(&key, store)?;
        if !sums.is_empty()
            && let Some(clear) = clear_of_sums(self.partition, &key, store)?
        {
            clear.reset_hidden(&mut sums, change.dot);
        }

        let mark = self.mark_of_addition(&key, &sums, change, store)?;
        if let Some(sum) = Self::own_sum(&mut sums, mark, change) {
            if let Some(addition) = addition {
                sum.extra.add(addition, change.dot.number);
            }
            match sum.total.checked_add(delta) {
                Some(total) => {
                    let since_reset = if sum.is_reset() {
                        Timestamp::ZERO
                    } else {
                        sum.mark
                    };
                    sum.mark = since_reset.max(mark);
                    (sum.total, sum.last) = (total, change.dot.number);
                }
                // The sum was reset, so a new one can begin. An addition with a mark cannot be denied: its client has the reply.
                None if sum.is_reset() || change.mark != Timestamp::ZERO => {
                    sums.push(Sum {
                        began: change.dot,
                        last: change.dot.number,
                        total: delta,
                        reset: None,
                        mark,
                        extra: Extra::default(),
                        is_base: change.sets_base,
                    });
                    sums.sort_unstable_by_key(|sum| sum.began);
                }
                None => return Ok(Err(Denied::CounterRange)),
            }
        }
        let value = counter_value(&sums);
        self.put(key, &Record::Counter(sums), change, store)?;
        Ok(Ok(value))
    }

    pub(super) fn reset(
        &mut self,
        element: Element,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let key = change.element(element);
        let mut sums = self.data.sums(&key, store)?;
        if sums.iter().all(Sum::is_reset) {
            return Ok(());
        }

        // A merge keeps the greater of two resets. So to reset a sum again could leave this region with one that the others discard.
        let resets_again = !Feature::CounterBirths.is_in(self.data.state().cluster_version);
        for sum in sums.iter_mut().filter(|it| resets_again || !it.is_reset()) {
            sum.reset_by(change.dot);
        }
        self.put(key, &Record::Counter(sums), change, store)
    }
}
