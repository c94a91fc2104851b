//! Applies client writes.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::model::codec;
use crate::model::record::{Record, Siblings, Sum, Version, WriteKind, counter_value};
use crate::model::store::{
    ColumnFamily, Store, StoreError, decode_value, decode_version, encode_value, encode_version,
    save, version_of,
};
use crate::state::{Condition, Denied, Etag, Write, WriteOp, Written};
use crate::{
    Addition, Direction, Dot, Element, Extra, Feature, Limits, Read, RecordKey, ScoreCondition,
    Timestamp, VersionVector, Wall,
};

use super::heads::RecordWriter;
use super::read::{etag_of, read_record};
use super::{ChangeLogEntry, RowChange, RowKey, Rules, StateMachine, names};

/// A write that is being applied.
pub(super) struct Change<'a> {
    pub(super) key: &'a Bytes,
    pub(super) timestamp: Timestamp,
    /// The [mark](super::KeyView) of the members, fields, scores, items and additions. Zero if they need none.
    pub(super) mark: Timestamp,
    /// Whether an addition begins another sum if the last one has another mark.
    pub(super) splits_sums: bool,
    /// The kind of the next version.
    pub(super) kind: WriteKind,
    /// Whether an addition goes to the [base](Sum::is_base) of its counter.
    sets_base: bool,
    /// Values that expire by this time are gone.
    pub(super) expired_until: Wall,
    pub(super) dot: Dot,
    pub(super) expires: Option<Wall>,
    rules: &'a Rules,
    changed_keys: Vec<RecordKey>,
    /// The ETag of the key's value, if the write concerns it.
    etag: Option<Etag>,
}

impl<'a> Change<'a> {
    fn new(key: &'a Bytes, timestamp: Timestamp, dot: Dot, rules: &'a Rules) -> Self {
        Self {
            key,
            timestamp,
            mark: Timestamp::ZERO,
            splits_sums: false,
            kind: WriteKind::Plain,
            sets_base: false,
            expired_until: Wall(timestamp.micros),
            dot,
            expires: None,
            rules,
            changed_keys: Vec::new(),
            etag: None,
        }
    }

    pub(super) fn version(&self, replaced: Timestamp, value: Option<Bytes>) -> Version {
        Version {
            timestamp: self.timestamp,
            dot: self.dot,
            replaced,
            expires: self.expires.filter(|_| value.is_some()),
            value,
            birth: match self.kind {
                WriteKind::Edit(_) => self.mark,
                WriteKind::Plain | WriteKind::Blind => Timestamp::ZERO,
            },
            kind: self.kind,
            supersedes: false,
            condition: None,
        }
    }

    fn now(&self) -> Wall {
        Wall(self.timestamp.micros)
    }

    pub(super) fn element(&self, element: Element) -> RecordKey {
        RecordKey::new(self.key.clone(), element)
    }

    /// [`Version::replaced`] of a version that replaces `before`.
    pub(super) fn replaced(&self, before: &Version) -> Timestamp {
        // `replaced` refers to another region's version. If the previous version is this region's own, keep its `replaced`.
        if before.dot.origin == self.dot.origin {
            before.replaced
        } else {
            before.timestamp
        }
    }
}

/// The stored response to a write with an idempotency key.
struct Response {
    written: Written,
    /// From cluster version 3 on: the hash of the write.
    hash: Option<u64>,
}

impl Response {
    /// The format version of responses with a hash.
    const VERSION: u8 = 3;

    fn load(name: &[u8], store: &impl Read) -> Result<Option<Self>, StoreError> {
        let space = ColumnFamily::Meta;
        let Some(stored) = store.get(space, name)? else {
            return Ok(None);
        };
        let (written, hash) = if version_of(&stored) == Some(Self::VERSION) {
            let (written, hash) = decode_version(Self::VERSION, space, name, &stored)?;
            (written, Some(hash))
        } else {
            (decode_value(space, name, &stored)?, None)
        };
        Ok(Some(Self { written, hash }))
    }

    fn save(&self, name: Vec<u8>, store: &mut impl Store) {
        let space = ColumnFamily::Meta;
        let stored = match self.hash {
            Some(hash) => encode_version(Self::VERSION, space, &name, &(self.written, hash)),
            None => encode_value(space, &name, &self.written),
        };
        store.set(space, name, Some(stored));
    }
}

/// Identifies a write. The fields of a map may have any order.
fn hash_of(op: &WriteOp) -> u64 {
    let mut op = op.clone();
    if let WriteOp::ChangeMap { put, add, remove } = &mut op {
        put.sort_unstable();
        add.sort_unstable();
        remove.sort_unstable();
    }
    xxh3_64(&codec::encode(Response::VERSION, &op))
}

/// The result of an operation: it may be denied, or fail because of damaged data.
pub(super) type OpResult<T = ()> = Result<Result<T, Denied>, StoreError>;

impl StateMachine {
    /// Applies writes in order. Each one that changes something gets a greater timestamp and its own change number.
    pub(super) fn apply_writes(
        &mut self,
        clock: Timestamp,
        rules: &Rules,
        writes: &[Write],
        store: &mut RecordWriter<'_>,
    ) -> Result<Vec<Result<Written, Denied>>, StoreError> {
        self.state.closed_timestamp = self.state.closed_timestamp.max(clock);
        let Some(origin) = self.state.origin else {
            return Ok(Vec::new());
        };
        let after = self.state.coverage.applied.get(origin);
        let mut upto = after;
        let mut changed = Vec::with_capacity(writes.len());
        let mut results = Vec::with_capacity(writes.len());
        for write in writes {
            let number = upto + 1;
            let dot = Dot { origin, number };
            let (result, keys) = self.apply_write(write, rules, clock, dot, store)?;
            if !keys.is_empty() {
                // A write of several siblings takes a number for each.
                let last = result.as_ref().ok().and_then(|written| written.dot);
                upto = last.map_or(number, |dot| dot.number);
                changed.extend(keys);
            }
            results.push(result);
        }
        if upto > after {
            let latest = (origin.region, self.state.closed_timestamp);
            self.state.coverage.raise_latest([latest]);
            let mut keys = changed;
            keys.sort_unstable();
            keys.dedup();
            self.append_change(origin, &ChangeLogEntry { after, keys }, upto, store);
        }
        Ok(results)
    }

    /// Makes an internal change to a key: it gets a change number of this region, but no client has asked for it.
    pub(super) fn change_internally<S: Store>(
        &mut self,
        key: &Bytes,
        store: &mut S,
        act: impl FnOnce(&mut Self, &mut Change<'_>, &mut S) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let Some(origin) = self.state.origin else {
            return Ok(());
        };
        let after = self.state.coverage.applied.get(origin);
        let (timestamp, number) = (self.state.closed_timestamp.next(), after + 1);
        // The rules concern only the values of HTTP keyspaces.
        let rules = Rules::default();
        let mut change = Change::new(key, timestamp, Dot { origin, number }, &rules);
        act(self, &mut change, store)?;
        let mut keys = change.changed_keys;
        if !keys.is_empty() {
            keys.sort_unstable();
            keys.dedup();
            self.state.closed_timestamp = self.state.closed_timestamp.max(timestamp);
            self.state
                .coverage
                .raise_latest([(origin.region, timestamp)]);
            self.append_change(origin, &ChangeLogEntry { after, keys }, number, store);
        }
        Ok(())
    }

    /// Applies a write, unless its idempotency key is known. Returns the changed records.
    fn apply_write(
        &mut self,
        write: &Write,
        rules: &Rules,
        clock: Timestamp,
        dot: Dot,
        store: &mut RecordWriter<'_>,
    ) -> Result<(Result<Written, Denied>, Vec<RecordKey>), StoreError> {
        let name = write
            .idempotency
            .map(|key| names::idempotency(self.partition, key.id));
        if let Some(name) = &name
            && let Some(known) = Response::load(name, store)?
        {
            let is_other = known.hash.is_some_and(|hash| hash != hash_of(&write.op));
            let result = if is_other {
                Err(Denied::OtherWrite)
            } else {
                Ok(known.written)
            };
            return Ok((result, Vec::new()));
        }
        let timestamp = self.state.closed_timestamp.max(write.after).next();
        // After a clock error, timestamps stay ahead until the clock has caught up. Times to live run by the clock, as for reads.
        let now = if Feature::ExpiryByClock.is_in(self.state.cluster_version) {
            clock
        } else {
            timestamp
        };
        let mut change = Change {
            expired_until: Wall(now.micros),
            expires: write.expires,
            ..Change::new(&write.key, timestamp, dot, rules)
        };

        let is_overwrite = write.is_large_overwrite() && !rules.has_siblings && self.has_summaries;
        let is_emptied = is_overwrite && self.begin_overwrite(&write.key, store)?;
        let result = self.apply_op(write, &mut change, store)?;
        if is_emptied || is_overwrite && result.is_ok() {
            self.end_overwrite(&write.key, store)?;
        }

        let counter = match result {
            Ok(counter) => counter,
            Err(denied) => return Ok((Err(denied), Vec::new())),
        };
        let is_change = !change.changed_keys.is_empty();
        if is_change {
            self.state.closed_timestamp = change.timestamp;
        }
        let written = Written {
            timestamp: self.state.closed_timestamp,
            dot: is_change.then_some(change.dot),
            etag: change.etag,
            counter,
        };
        if let (Some(name), Some(key)) = (name, write.idempotency) {
            // Responses expire by timestamps, so add the time by which those are ahead of the clock.
            let ahead = timestamp.micros.saturating_sub(now.micros);
            let kept_until = Wall(key.expires.0.saturating_add(ahead));
            let has_place = Feature::Growth.is_in(self.state.cluster_version);
            let place = has_place.then(|| self.partition.kind().place(&write.key));
            self.index_response(kept_until, key.id, place, store);
            let response = Response {
                written,
                hash: Feature::WriteHash
                    .is_in(self.state.cluster_version)
                    .then(|| hash_of(&write.op)),
            };
            response.save(name, store);
        }
        Ok((Ok(written), change.changed_keys))
    }

    /// Notes until when a response is kept, and the [place](crate::KeyspaceKind::place) to which its retries go.
    pub(super) fn index_response(
        &mut self,
        until: Wall,
        id: u128,
        place: Option<u16>,
        store: &mut impl Store,
    ) {
        let entry = names::idempotency_expires(self.partition, until, id);
        self.garbage.responses.add(entry.clone(), store);
        if let Some(place) = place {
            save(store, ColumnFamily::Meta, entry, &place);
        }
        self.add_to_journal(|| RowKey::Response(until, id), store);
    }

    /// Applies an operation. Returns the new value of the key's counter, if the write changes it.
    fn apply_op(
        &mut self,
        write: &Write,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> OpResult<Option<i128>> {
        let mut result = Ok(());
        match &write.op {
            WriteOp::Put { value, context } => {
                result = self.write_value(write, Some(value), context.as_ref(), change, store)?;
            }
            WriteOp::PutSiblings { values, context } => {
                result = self.put_siblings(values, context, change, store)?;
            }
            WriteOp::Delete { context } => {
                result = self.write_value(write, None, context.as_ref(), change, store)?;
            }
            WriteOp::Add(delta) => {
                return Ok(self.add(Element::Counter, *delta, change, store)?.map(Some));
            }
            WriteOp::ResetCounter => {
                self.reset(Element::Counter, change, store)?;
                return Ok(Ok(Some(0)));
            }
            WriteOp::SetCounter(counter, value) => {
                self.reset(counter.clone(), change, store)?;

                change.sets_base = true;
                change.mark = change.timestamp;
                result = self.add(counter.clone(), *value, change, store)?.map(drop);
            }
            WriteOp::ChangeSet { add, remove } => {
                for member in remove.iter().filter(|member| !add.contains(member)) {
                    self.write_element(Element::Member(member.clone()), None, change, store)?;
                }
                for member in add {
                    let member = Element::Member(member.clone());
                    self.write_element(member, Some(Bytes::new()), change, store)?;
                }
            }
            WriteOp::ChangeMap { put, add, remove } => {
                for (field, delta) in add {
                    let counter = Element::FieldCounter(field.clone());
                    if let Err(denied) = self.check_range(&counter, *delta, change, store)? {
                        return Ok(Err(denied));
                    }
                }
                for field in remove {
                    self.write_element(Element::Field(field.clone()), None, change, store)?;
                    self.reset(Element::FieldCounter(field.clone()), change, store)?;
                }
                for (field, value) in put {
                    let field = Element::Field(field.clone());
                    self.write_element(field, Some(value.clone()), change, store)?;
                }
                for (field, delta) in add {
                    if let Err(denied) =
                        self.add(Element::FieldCounter(field.clone()), *delta, change, store)?
                    {
                        return Ok(Err(denied));
                    }
                }
            }
            WriteOp::Clear(collection) => self.clear(*collection, change, store)?,
            WriteOp::Change(wanted) => self.update_key_v4(wanted, change, store)?,
            WriteOp::Update(update) => self.update_key_v7(update, change, store)?,
            WriteOp::LifecycleUpdate(update, life, trimmed) => {
                for range in trimmed {
                    self.trim_items(range, change, store)?;
                }
                self.update_key_v8(update, *life, change, store)?;
            }
            WriteOp::CausalUpdate(update, life) => self.update_key(update, *life, change, store)?,
            WriteOp::Edit(edit) => result = self.edit(write, edit, change, store)?,
            WriteOp::Tables(effects) => {
                for effect in effects {
                    self.apply_effect(effect, change, store)?;
                }
                let dot = (!change.changed_keys.is_empty()).then_some(change.dot);
                self.append_redo(effects, dot, change.timestamp, store)?;
            }
            WriteOp::Flush(database) => self.note_flush(*database, change.timestamp),
        }
        Ok(result.map(|()| None))
    }

    pub(super) fn put(
        &mut self,
        key: RecordKey,
        record: &Record,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        if self.replace(&key, Some(record), change.now(), store)? {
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
                Record::Latest(change.version(change.replaced(&before), value.cloned()))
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
            if self.replace_stored(&key, row, Some(&record), now, store) {
                change.changed_keys.push(key);
            }
        }
        Ok(Ok(()))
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
    fn put_siblings(
        &mut self,
        values: &[Bytes],
        context: &VersionVector,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> OpResult {
        let key = change.element(Element::Value);
        let mut siblings = Siblings::of(self.load(&key, store)?);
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
        let made = |dot: Dot| match self.state.origin {
            Some(own) if own == dot.origin => dot.number.min(self.state.coverage.applied.get(own)),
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

        let is_there = !siblings.versions.is_empty();
        let is_own = |version: &Version| version.dot.origin == change.dot.origin;
        let supersedes = is_there
            && value.is_some()
            && siblings.versions.iter().all(is_own)
            && Feature::Superseding.is_in(self.state.cluster_version);
        if supersedes {
            siblings.versions.clear();
        } else {
            siblings.remove(&siblings.context(), change.dot);
        }
        match value {
            Some(value) => siblings.add(Version {
                supersedes,
                condition,
                ..change.version(change.mark, Some(value))
            }),
            None if !is_there => return Ok(()),
            None => {}
        }
        self.put(key, &Record::Siblings(siblings), change, store)
    }

    pub(super) fn sums(&self, key: &RecordKey, store: &impl Read) -> Result<Vec<Sum>, StoreError> {
        Ok(match self.load(key, store)? {
            Some(Record::Counter(sums)) => sums,
            Some(_) | None => Vec::new(),
        })
    }

    /// The current sum of this region. Creates it if there is none.
    fn own_sum<'s>(sums: &'s mut Vec<Sum>, change: &Change<'_>) -> Option<&'s mut Sum> {
        let dot = change.dot;
        let is_other = |sum: &Sum| change.splits_sums && !sum.is_reset() && sum.mark != change.mark;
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

    fn check_range(
        &self,
        element: &Element,
        delta: i64,
        change: &Change<'_>,
        store: &impl Read,
    ) -> OpResult {
        let mut sums = self.sums(&change.element(element.clone()), store)?;
        let sum = Self::own_sum(&mut sums, change).filter(|sum| !sum.is_reset());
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

    /// Adds an integer to a counter, and perhaps a fraction or a sketch.
    pub(super) fn add_with(
        &mut self,
        element: Element,
        delta: i64,
        addition: Option<Addition>,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> OpResult<i128> {
        let key = change.element(element);
        let mut sums = self.sums(&key, store)?;
        if !sums.is_empty()
            && let Some(clear) = self.clear_of_sums(&key, store)?
        {
            clear.reset_hidden(&mut sums, change.dot);
        }

        if let Some(sum) = Self::own_sum(&mut sums, change) {
            if let Some(addition) = addition {
                sum.extra.add(addition);
            }
            match sum.total.checked_add(delta) {
                Some(total) => {
                    let since_reset = if sum.is_reset() {
                        Timestamp::ZERO
                    } else {
                        sum.mark
                    };
                    sum.mark = since_reset.max(change.mark);
                    (sum.total, sum.last) = (total, change.dot.number);
                }
                // The sum was reset, so a new one can begin. An addition with a mark cannot be denied: its client has the reply.
                None if sum.is_reset() || change.mark != Timestamp::ZERO => {
                    sums.push(Sum {
                        began: change.dot,
                        last: change.dot.number,
                        total: delta,
                        reset: None,
                        mark: change.mark,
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
        let mut sums = self.sums(&key, store)?;
        if sums.iter().all(Sum::is_reset) {
            return Ok(());
        }
        for sum in &mut sums {
            sum.reset_by(change.dot);
        }
        self.put(key, &Record::Counter(sums), change, store)
    }
}
