//! What is visible of a key in a Redis keyspace. Commands, `SCAN`, the change feed and the sweep all ask [`KeyView`].

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::clear::Clear;
use crate::model::element::{KeyType, LIFE, stored_key};
use crate::model::record::{Record, Siblings, Version, WriteKind};
use crate::model::score_condition::winner;
use crate::model::store::{ColumnFamily, Order, Span, StoreError, Visit, continue_if, load};
use crate::state::migrate::Rule;
use crate::{
    Added, Collection, Dot, Duration, Element, KeyspaceId, PartitionId, Read, RecordKey, Timestamp,
    Wall,
};

use super::deadlines::{DeadlineChange, Lifetimes, limit};
use super::fields::view::{FieldScan, FieldTtl};
use super::floors::Floor;
use crate::state::read::read_visible;
use crate::state::{Records, State, decoded, scan_records};

/// A key with at most this many records is deleted record by record.
pub(in crate::state) const SMALL_KEY_RECORDS: usize = 8;

/// The value of an element of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ElementValue {
    /// A value, field, member, score or item.
    Bytes(Bytes),
    /// A counter.
    Added(Added),
}

/// The time by which deadlines are judged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyTime {
    /// The current time.
    pub now: Wall,
    /// The closed timestamp of the partition. It is later than `now` only after clocks were far ahead.
    pub closed: Wall,
}

impl KeyTime {
    /// The time on a leader. It is not behind any write, unless clocks were far ahead: then it would stand still.
    pub fn new(clock: Timestamp, state: &State, max_offset: Duration) -> Self {
        let closed = state.closed_timestamp.micros;
        let ahead = Duration::from_micros(closed.saturating_sub(clock.micros));
        let now = if ahead <= max_offset {
            clock.micros.max(closed)
        } else {
            clock.micros
        };
        Self::at(Wall(now), state)
    }

    /// The time of a reader whose clock shows `now`.
    pub(crate) fn at(now: Wall, state: &State) -> Self {
        let closed = Wall(state.closed_timestamp.micros);
        Self { now, closed }
    }

    /// Whether a deadline has passed that was set with this timestamp. One that timestamps have crossed stays passed when the clock is
    /// set back, because the key may have been written again since.
    fn has_passed(self, deadline: Wall, set_at: Timestamp) -> bool {
        deadline <= self.now || set_at.micros < deadline.0 && deadline <= self.closed
    }
}

/// The changes of which a region may have some records, but not all: of each origin, those after a dot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Gaps {
    after: Vec<Dot>,
    /// Whether blind additions may show a creation that is below the floor.
    reach_below_floors: bool,
}

impl Gaps {
    /// The gaps of a partition that may be a cache. In other partitions, gaps do not matter.
    pub fn of(partition: PartitionId, state: &State) -> Self {
        let shown = state.shown();
        let early = state.ahead.iter().filter(|dot| !shown.covers(*dot));
        let gaps = early.map(|dot| Dot {
            number: shown.get(dot.origin),
            ..dot
        });
        let after: Vec<Dot> = gaps.filter(|_| partition.own_place().is_some()).collect();
        Self {
            reach_below_floors: !after.is_empty()
                && Rule::CausalExpiry.is_in(state.cluster_version),
            after,
        }
    }

    /// Like [`Gaps::of`], with the state from the store.
    pub fn load(partition: PartitionId, store: &(impl Read + ?Sized)) -> Result<Self, StoreError> {
        if partition.own_place().is_none() {
            return Ok(Self::default());
        }
        Ok(Self::of(partition, &State::load_shown(partition, store)?))
    }

    /// Whether there are no gaps.
    pub fn is_empty(&self) -> bool {
        self.after.is_empty()
    }

    fn contains(&self, dot: Dot) -> bool {
        let mut gaps = self.after.iter();
        gaps.any(|gap| gap.origin == dot.origin && gap.number < dot.number)
    }
}

/// The deadline of a key's last lifetime.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Expiry {
    /// The deadline, in milliseconds since 1970.
    millis: u64,
    set_at: Timestamp,
    birth: Timestamp,
    has_passed: bool,
}

impl Expiry {
    /// The mark below which a passed deadline hides everything. Writers of higher marks did not expect the deadline.
    fn limit(self) -> Timestamp {
        limit(self.millis, self.set_at)
    }
}

/// Decides which elements of a key are visible at some time.
///
/// Each value, member, field, score, item and sum has a *mark*: the birth of its key, or the timestamp of its write. The key's *floor*
/// hides all lower marks, and so does a deadline that has passed. What is left after that has no time to live. In a cache, a collection
/// is also hidden while it is *early*: until all of its creation has arrived. Of the rest, the first type is visible.
#[derive(Clone, Debug)]
pub struct KeyView {
    pub(in crate::state) keyspace: KeyspaceId,
    pub(in crate::state) key: Bytes,
    /// The time by which the deadlines of fields are judged.
    pub(in crate::state) now: Wall,
    floor: Floor,
    /// See [`Lifetimes::ended`].
    ended: Timestamp,
    /// The number of lifetimes whose deadlines have passed. An expiry of cluster version 8 has none.
    passed_deadlines: usize,
    /// If the string was edited: the last birth before that. The edit has replaced the value of that key, so it belongs to it.
    birth_before_edit: Timestamp,
    expiry: Option<Expiry>,
    has_stored_expiry: bool,
    early: Vec<KeyType>,
}

/// What is visible of a record.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VisibleElement {
    /// The unexpired value.
    pub value: Option<ElementValue>,
    /// The greatest mark of that value.
    pub mark: Timestamp,
    /// Whether the record has anything that has expired, or is below the floor.
    pub has_expired: bool,
    /// `None` unless the record belongs to a field with deadlines.
    pub field_ttl: Option<FieldTtl>,
}

impl VisibleElement {
    /// The cost of reading the record: one, and one more for each KiB.
    pub fn cost(&self) -> usize {
        match &self.value {
            Some(ElementValue::Bytes(value)) => 1 + value.len() / 1024,
            Some(ElementValue::Added(added)) => 1 + added.size() / 1024,
            None => 1,
        }
    }
}

/// What [`KeyView::elements`] has found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Contents {
    /// `None` if the key does not exist.
    pub key_type: Option<KeyType>,
    /// How many elements were skipped because they have expired, or are of another type.
    pub hidden: usize,
}

/// Some elements of a key, in the order in which they are stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ElementRange {
    /// The start of the range.
    pub start: Bound<Element>,
    /// The exclusive end of the range.
    pub end: Option<Element>,
}

impl ElementRange {
    /// All elements.
    pub const ALL: Self = Self {
        start: Bound::Unbounded,
        end: None,
    };
}

impl Default for ElementRange {
    fn default() -> Self {
        Self::ALL
    }
}

/// The clears of a key. Their records come before those that they cover.
#[derive(Default)]
pub(in crate::state) struct Clears {
    set: Option<Clear>,
    map: Option<Clear>,
}

impl Clears {
    /// The type of a record and what is left of it, if it has a value or a sum. Remembers clears.
    pub(in crate::state) fn live(
        &mut self,
        element: &Element,
        record: Record,
    ) -> Option<(KeyType, Record)> {
        let Some(key_type) = KeyType::of(element) else {
            match (element, record) {
                (Element::Clear(Collection::Set), Record::Clear(clear)) => self.set = Some(clear),
                (Element::Clear(Collection::Map), Record::Clear(clear)) => self.map = Some(clear),
                _ => {}
            }
            return None;
        };
        let clear = if key_type == KeyType::Set {
            &self.set
        } else {
            &self.map
        };
        let record = match clear {
            Some(clear) => record.without_cleared(element, clear)?,
            None => record,
        };
        let is_live = record.marks().next().is_some();
        is_live.then_some((key_type, record))
    }
}

impl KeyView {
    /// The view of a key that has neither a floor nor an expiry.
    pub fn plain(keyspace: KeyspaceId, key: &Bytes) -> Self {
        Self {
            keyspace,
            key: key.clone(),
            now: Wall(0),
            floor: Floor::default(),
            ended: Timestamp::ZERO,
            passed_deadlines: 0,
            birth_before_edit: Timestamp::ZERO,
            expiry: None,
            has_stored_expiry: false,
            early: Vec::new(),
        }
    }

    /// Reads the floor and the expiry of a key.
    pub fn open(
        keyspace: KeyspaceId,
        key: &Bytes,
        time: KeyTime,
        store: &(impl Read + ?Sized),
    ) -> Result<Self, StoreError> {
        let name = RecordKey::new(key.clone(), Element::Expiry).stored(keyspace);
        let stored = load(store, ColumnFamily::Records, &name)?;
        Self::with_record(keyspace, key, stored.as_ref(), time, store)
    }

    /// The view of a key whose expiry is this record.
    pub(in crate::state) fn with_record(
        keyspace: KeyspaceId,
        key: &Bytes,
        stored: Option<&Record>,
        time: KeyTime,
        store: &(impl Read + ?Sized),
    ) -> Result<Self, StoreError> {
        let old = match stored {
            Some(Record::Latest(version)) if version.value.is_some() => Some(version),
            Some(_) | None => None,
        };
        let mut view = Self::with_expiry(keyspace, key, old, time, store)?;

        if let Some(siblings) = with_deadline(stored) {
            let value = view.value_above_floor(store)?;
            view.set_deadlines(siblings, value.as_ref(), time);
        }
        Ok(view)
    }

    /// The view of a [plain key](super::plain) with these records.
    pub(super) fn of_string(
        keyspace: KeyspaceId,
        key: &Bytes,
        value: &Record,
        expiry: Option<&Record>,
        time: KeyTime,
    ) -> Self {
        let mut view = Self {
            now: time.now,
            ..Self::plain(keyspace, key)
        };

        if let Some(siblings) = with_deadline(expiry) {
            let value = if let Record::Latest(version) = value {
                version.value.is_some().then_some(version)
            } else {
                None
            };
            view.set_deadlines(siblings, value, time);
        }
        view
    }

    fn set_deadlines(&mut self, siblings: &Siblings, value: Option<&Version>, time: KeyTime) {
        let lifetimes = Lifetimes::replay(siblings, value);
        self.has_stored_expiry = true;
        self.ended = lifetimes.ended();

        if let Some(last) = lifetimes.0.last() {
            self.expiry = last.millis.map(|millis| Expiry {
                millis,
                set_at: last.set_at,
                birth: last.last_birth,
                has_passed: time.has_passed(wall(millis), last.set_at),
            });
        }
        self.passed_deadlines =
            lifetimes.0.len().saturating_sub(1) + usize::from(self.has_passed());

        if let Some(edit) = value.filter(|it| matches!(it.kind, WriteKind::Edit(_))) {
            let births = siblings.versions.iter().map(Version::mark);
            let earlier = births.filter(|birth| *birth <= edit.timestamp);
            self.birth_before_edit = earlier.max().unwrap_or_default();
        }
    }

    /// The lifetimes of the key if its expiry has these siblings.
    pub(in crate::state) fn lifetimes(
        &self,
        siblings: &Siblings,
        store: &(impl Read + ?Sized),
    ) -> Result<Lifetimes, StoreError> {
        if siblings.versions.is_empty() {
            return Ok(Lifetimes::default());
        }

        let value = self.value_above_floor(store)?;
        Ok(Lifetimes::replay(siblings, value.as_ref()))
    }

    /// Only such a value cancels deadlines.
    fn value_above_floor(
        &self,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<Version>, StoreError> {
        let value = latest(self.keyspace, &self.key, Element::Value, store)?;
        Ok(value.filter(|value| value.timestamp >= self.floor.timestamp))
    }

    /// The view of a key if it had no expiry, or this one of an earlier cluster version.
    pub(in crate::state) fn with_expiry(
        keyspace: KeyspaceId,
        key: &Bytes,
        stored: Option<&Version>,
        time: KeyTime,
        store: &(impl Read + ?Sized),
    ) -> Result<Self, StoreError> {
        let mut view = Self {
            floor: floor(keyspace, key, store)?,
            has_stored_expiry: stored.is_some(),
            now: time.now,
            ..Self::plain(keyspace, key)
        };
        if let Some(stored) = stored
            && let Some(millis) = stored.value.as_deref().and_then(millis)
        {
            let is_cancelled =
                view.value_above_floor(store)?
                    .is_some_and(|value| match value.kind {
                        WriteKind::Edit(set_at) => set_at > stored.timestamp,
                        WriteKind::Plain | WriteKind::Blind => value.rank() > stored.rank(),
                    });
            view.expiry = (!is_cancelled).then(|| Expiry {
                millis,
                set_at: stored.timestamp,
                birth: stored.birth,
                has_passed: time.has_passed(wall(millis), stored.timestamp),
            });
        }
        Ok(view)
    }

    /// The view of clients: it also hides the collections whose births are in these gaps.
    pub fn without_early(
        mut self,
        gaps: &Gaps,
        store: &(impl Read + ?Sized),
    ) -> Result<Self, StoreError> {
        if !gaps.is_empty() {
            let births = self.births(store)?.into_iter();
            let early = births.filter(|(_, birth)| gaps.contains(birth.dot));
            let early = early.filter(|(_, birth)| {
                gaps.reach_below_floors || birth.timestamp >= self.floor.timestamp
            });
            self.early = early.map(|(key_type, _)| key_type).collect();
        }
        Ok(self)
    }

    fn births(&self, store: &(impl Read + ?Sized)) -> Result<Vec<(KeyType, Version)>, StoreError> {
        let (mut prefix, mut births) = (stored_key(self.keyspace, &self.key), Vec::new());
        let element_start = prefix.len();
        prefix.push(LIFE);
        scan_records(store, &Span::prefix(&prefix), |name, record| {
            let element = name.get(element_start..).and_then(Element::of_stored);
            if let (Some(Element::Birth(key_type)), Record::Latest(birth)) = (element, record) {
                births.push((key_type, birth));
            }
            ControlFlow::Continue(())
        })?;
        Ok(births)
    }

    pub(in crate::state) fn has_births(
        &self,
        store: &(impl Read + ?Sized),
    ) -> Result<bool, StoreError> {
        Ok(!self.births(store)?.is_empty())
    }

    /// In a cache: when the key was last created with this type. Zero if that is not recorded.
    pub fn birth_of(
        &self,
        key_type: KeyType,
        store: &(impl Read + ?Sized),
    ) -> Result<Timestamp, StoreError> {
        let sums = (key_type == KeyType::String).then_some(Element::Counter);
        let mut birth = Timestamp::ZERO;
        for element in [key_type.creation()].into_iter().chain(sums) {
            let record: Option<Record> = load(store, ColumnFamily::Records, &self.name(element))?;
            birth = match &record {
                Some(Record::Latest(it)) if matches!(it.kind, WriteKind::Edit(_)) => {
                    self.birth_of_edit(it, store)?
                }
                other => other.iter().flat_map(Record::marks).fold(birth, Ord::max),
            };
        }
        Ok(birth)
    }

    /// An edit keeps the birth of its string. But if it has outlived a floor, the string began anew there.
    fn birth_of_edit(
        &self,
        edit: &Version,
        store: &(impl Read + ?Sized),
    ) -> Result<Timestamp, StoreError> {
        let floor = floor(self.keyspace, &self.key, store)?.timestamp;
        let adopted = self.recorded_birth(KeyType::String, store)?;
        Ok(self
            .mark_of_value(edit)
            .max(adopted)
            .max(floor.min(edit.timestamp)))
    }

    /// The timestamp in [`Element::Birth`], or zero.
    pub(in crate::state) fn recorded_birth(
        &self,
        key_type: KeyType,
        store: &(impl Read + ?Sized),
    ) -> Result<Timestamp, StoreError> {
        let birth = latest(self.keyspace, &self.key, Element::Birth(key_type), store)?;
        Ok(birth.map(|it| it.timestamp).unwrap_or_default())
    }

    /// In a cache: when the key was last created, with any type.
    pub fn last_birth(&self, store: &(impl Read + ?Sized)) -> Result<Timestamp, StoreError> {
        let births = self.births(store)?.into_iter().map(|(_, it)| it.timestamp);
        let value = latest(self.keyspace, &self.key, Element::Value, store)?;
        let births = births.chain(value.map(|it| it.timestamp));
        Ok(births.fold(self.birth_of(KeyType::String, store)?, Ord::max))
    }

    /// The mark of the first visible element. Zero if many deleted ones come before it.
    pub(in crate::state) fn first_mark(
        &self,
        store: &(impl Read + ?Sized),
    ) -> Result<Timestamp, StoreError> {
        let (mut mark, mut budget) = (None, SMALL_KEY_RECORDS);
        let visit = &mut |_, _, content: VisibleElement| {
            mark = content.value.map(|_| content.mark);
            continue_if(mark.is_none())
        };
        let all = &ElementRange::ALL;
        self.page(all, Order::Ascending, &mut budget, store, visit)?;
        Ok(mark.unwrap_or_default())
    }

    /// The least mark among the first few elements. Outside caches, nothing else tells the birth of a key without a deadline.
    pub(in crate::state) fn least_mark(
        &self,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<Timestamp>, StoreError> {
        let mut marks = Vec::new();
        let visit = &mut |_, _, content: VisibleElement| {
            marks.extend(content.value.map(|_| content.mark));
            ControlFlow::Continue(())
        };

        let mut budget = SMALL_KEY_RECORDS;
        self.page(
            &ElementRange::ALL,
            Order::Ascending,
            &mut budget,
            store,
            visit,
        )?;
        Ok(marks.into_iter().min())
    }

    /// Whether a collection of this type is hidden until its creation has arrived.
    pub fn is_early(&self, key_type: KeyType) -> bool {
        self.early.contains(&key_type)
    }

    /// Whether any collection is hidden until its creation has arrived.
    pub fn has_early(&self) -> bool {
        !self.early.is_empty()
    }

    /// The timestamp of the expiry and the birth in it, if its deadline is still ahead.
    pub(in crate::state) fn time_to_live(&self) -> Option<(Timestamp, Timestamp)> {
        let ahead = self.expiry.filter(|expiry| !expiry.has_passed);
        ahead.map(|expiry| (expiry.set_at, expiry.birth))
    }

    /// The floor that has the effect of the deadline, whether that has passed or not.
    pub(in crate::state) fn floor_of_deadline(&self) -> Option<Timestamp> {
        self.expiry.map(Expiry::limit)
    }

    /// The lowest mark that is visible.
    pub(in crate::state) fn lowest_mark(&self) -> Timestamp {
        self.floor.timestamp.max(self.expired_below())
    }

    /// The lowest mark that no passed deadline hides.
    pub(in crate::state) fn expired_below(&self) -> Timestamp {
        match self.expiry {
            Some(expiry) if expiry.has_passed => expiry.limit(),
            Some(_) | None => self.ended,
        }
    }

    /// The view as if no deadline after this limit had passed.
    pub(in crate::state) fn expired_only_below(self, limit: Timestamp) -> Self {
        Self {
            ended: limit,
            expiry: None,
            ..self
        }
    }

    /// Whether the last deadline of the key is at or before this time.
    pub fn ends_by(&self, time: Wall) -> bool {
        self.expiry
            .is_some_and(|expiry| wall(expiry.millis) <= time)
    }

    /// When the key expires, in milliseconds since 1970, if that is still ahead.
    pub fn deadline(&self) -> Option<u64> {
        let ahead = self.expiry.filter(|expiry| !expiry.has_passed);
        ahead.map(|expiry| expiry.millis)
    }

    /// Whether the key has a deadline that has passed.
    pub fn has_passed(&self) -> bool {
        self.expiry.is_some_and(|expiry| expiry.has_passed)
    }

    pub(in crate::state) fn passed_deadlines(&self) -> usize {
        self.passed_deadlines
    }

    /// Whether the store has a deadline for the key: ahead, passed or cancelled.
    pub fn has_stored_expiry(&self) -> bool {
        self.has_stored_expiry
    }

    /// The view as if the deadline were still ahead.
    pub(in crate::state) fn before_deadline(mut self) -> Self {
        if let Some(expiry) = &mut self.expiry {
            expiry.has_passed = false;
        }
        self
    }

    /// Whether the floor or a deadline hides this mark.
    pub(in crate::state) fn has_expired(&self, mark: Timestamp) -> bool {
        mark < self.lowest_mark()
    }

    /// Whether the floor or a deadline hides a member, field, score or item.
    pub(in crate::state) fn hides(&self, version: &Version) -> bool {
        if version.is_blind() {
            version.timestamp < self.floor.flushed || version.mark() < self.expired_below()
        } else {
            self.has_expired(version.mark())
        }
    }

    /// Whether the floor or a deadline hides the value of a string.
    pub(in crate::state) fn hides_value(&self, value: &Version) -> bool {
        value.timestamp < self.floor.timestamp || self.mark_of_value(value) < self.expired_below()
    }

    fn mark_of_value(&self, value: &Version) -> Timestamp {
        match value.kind {
            WriteKind::Edit(_) => value.birth.max(self.birth_before_edit),
            WriteKind::Plain | WriteKind::Blind => value.timestamp,
        }
    }

    /// Whether the floor or a deadline hides anything. Counts the records that it reads.
    pub(in crate::state) fn hides_any(
        &self,
        records: &mut usize,
        store: &(impl Read + ?Sized),
    ) -> Result<bool, StoreError> {
        let mut is_hiding = false;
        self.records(store, |_, _, visible| {
            *records += visible.cost();
            is_hiding = visible.has_expired;
            continue_if(!is_hiding)
        })?;
        Ok(is_hiding)
    }

    /// Whether an element has returned since an earlier view of the key, or now belongs to a lifetime that has ended. `None` if the
    /// budget of records is too small to tell.
    pub(in crate::state) fn has_other_elements_than(
        &self,
        earlier: &Self,
        mut budget: usize,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<bool>, StoreError> {
        let mut limits = vec![(earlier.ended, self.ended)];
        if self.expired_below() <= earlier.expired_below() {
            limits.push((earlier.expired_below(), self.expired_below()));
        }
        limits
            .retain(|(old, new)| old != new || earlier.birth_before_edit != self.birth_before_edit);

        limits.dedup();

        let mut is_found = false;
        for (old, new) in limits {
            let mut old = earlier.clone().expired_only_below(old);
            // A new floor is a change of its own.
            old.floor = self.floor;
            let new = self.clone().expired_only_below(new);

            let mut clears = Clears::default();
            scan_records(store, &self.span(), |name, record| {
                let live =
                    RecordKey::of_stored(name).and_then(|it| clears.live(&it.element, record));
                if let Some((of, record)) = live {
                    is_found |=
                        old.visible(of, record.clone()).value != new.visible(of, record).value;
                }
                budget = budget.saturating_sub(1);
                continue_if(!is_found && budget > 0)
            })?;
        }
        Ok((is_found || budget > 0).then_some(is_found))
    }

    /// What is visible of a record. The caller must have removed the versions that a clear covers.
    pub(in crate::state) fn visible(&self, key_type: KeyType, record: Record) -> VisibleElement {
        if self.is_early(key_type) {
            return VisibleElement::default();
        }
        let (mut greatest, mut has_expired) = (Timestamp::ZERO, false);
        let mut is_visible = |mark, is_hidden: bool| {
            has_expired |= is_hidden;
            greatest = greatest.max(mark);
            !is_hidden
        };
        let value = match record {
            Record::Latest(version) => {
                let mark = self.mark_of_value(&version);
                let is_hidden = self.hides_value(&version);
                let value = version.value.filter(|_| is_visible(mark, is_hidden));
                value.map(ElementValue::Bytes)
            }
            Record::Siblings(siblings) => {
                let mut versions = siblings.versions;
                versions.retain(|version| is_visible(version.mark(), self.hides(version)));
                winner(versions).and_then(|version| version.value.map(ElementValue::Bytes))
            }
            Record::Counter(sums) => {
                let visible = sums.iter().filter(|sum| {
                    !sum.is_reset() && is_visible(sum.mark, self.has_expired(sum.mark))
                });
                Added::of(visible).map(ElementValue::Added)
            }
            Record::Clear(_) | Record::Conflict(_) | Record::Expired(_) => None,
        };
        VisibleElement {
            value,
            mark: greatest,
            field_ttl: None,
            has_expired,
        }
    }

    /// Reads one element, regardless of which type is visible.
    pub fn element(
        &self,
        element: Element,
        store: &(impl Read + ?Sized),
    ) -> Result<VisibleElement, StoreError> {
        let key_type = KeyType::of(&element);
        let key = RecordKey::new(self.key.clone(), element);
        let record = read_visible(self.keyspace, &key, store)?;
        let content = key_type.zip(record).map(|(of, it)| self.visible(of, it));
        let mut content = content.unwrap_or_default();
        self.apply_field_deadlines(&key.element, &mut content, store)?;
        Ok(content)
    }

    /// Visits the visible elements, until the visitor breaks.
    pub fn elements(
        &self,
        store: &(impl Read + ?Sized),
        visit: &mut dyn FnMut(KeyType, Element, ElementValue) -> ControlFlow<()>,
    ) -> Result<Contents, StoreError> {
        let mut found = Contents::default();
        let span = self.data_span();
        self.records_in(
            &span,
            Clears::default(),
            store,
            |key_type, element, content| {
                found.hidden += usize::from(content.has_expired);
                let Some(value) = content.value else {
                    return ControlFlow::Continue(());
                };
                if *found.key_type.get_or_insert(key_type) == key_type {
                    return visit(key_type, element, value);
                }
                found.hidden += 1;
                ControlFlow::Continue(())
            },
        )?;
        Ok(found)
    }

    /// Visits a range of elements, including hidden ones, until the visitor breaks or the budget of records is used up. Then returns the
    /// last element that it has read.
    pub fn page(
        &self,
        range: &ElementRange,
        order: Order,
        budget: &mut usize,
        store: &(impl Read + ?Sized),
        visit: &mut dyn FnMut(KeyType, Element, VisibleElement) -> ControlFlow<()>,
    ) -> Result<Option<Element>, StoreError> {
        let (mut span, mut clears) = (self.data_span(), Clears::default());
        let element_start = span.from.len();
        match range.start.clone() {
            Bound::Included(first) => span = span.starting_at(&self.name(first)),
            Bound::Excluded(last) => span = span.after(&self.name(last)),
            Bound::Unbounded => {}
        }
        if let Some(end) = range.end.clone() {
            span = span.before(&self.name(end));
        }
        if range.start != Bound::Unbounded || order == Order::Descending {
            clears = self.clears(store)?;
        }
        let (mut last, mut fields) = (None, FieldScan::default());
        let records = |name: &[u8], record: Record| {
            let Some(element) = name.get(element_start..).and_then(Element::of_stored) else {
                return ControlFlow::Continue(());
            };
            *budget = budget.saturating_sub(1 + (name.len() + record.size()) / 1024);
            let live = clears.live(&element, record);
            let flow = live.map(|(of, record)| {
                let content = fields.apply(self, &element, self.visible(of, record), store);
                visit(of, element, content)
            });
            if *budget > 0 && flow.is_none_or(|flow| flow.is_continue()) {
                return ControlFlow::Continue(());
            }
            last = name.get(element_start..).and_then(Element::of_stored);
            ControlFlow::Break(())
        };
        let scan = |visit: Visit<'_>| store.scan_live(&span, order, visit);
        decoded(ColumnFamily::Records, scan, records)?;
        fields.finish().map(|()| last)
    }

    /// The visible type, or `Some(None)` if the key does not exist. `None` if the budget of records is too small to tell.
    pub fn type_within(
        &self,
        budget: &mut usize,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<Option<KeyType>>, StoreError> {
        let mut found = None;
        let visit = &mut |key_type, _, content: VisibleElement| {
            found = content.value.map(|_| key_type);
            continue_if(found.is_none())
        };
        let rest = self.page(&ElementRange::ALL, Order::Ascending, budget, store, visit)?;
        Ok((found.is_some() || rest.is_none()).then_some(found))
    }

    fn clears(&self, store: &(impl Read + ?Sized)) -> Result<Clears, StoreError> {
        let mut clears = Clears::default();
        for element in [Collection::Set, Collection::Map].map(Element::Clear) {
            if let Some(clear) = load(store, ColumnFamily::Records, &self.name(element.clone()))? {
                clears.live(&element, clear);
            }
        }
        Ok(clears)
    }

    /// The number of visible elements in a collection of the visible type. `None` if only reading them can tell.
    pub fn length(
        &self,
        key_type: KeyType,
        store: &Records<'_>,
    ) -> Result<Option<u64>, StoreError> {
        if self.lowest_mark() > Timestamp::ZERO || self.has_field_deadlines(store)? {
            return Ok(None);
        }
        store.count(&self.key, key_type)
    }

    /// Finds the visible type.
    pub fn first(&self, store: &(impl Read + ?Sized)) -> Result<Contents, StoreError> {
        self.elements(store, &mut |_, _, _| ControlFlow::Break(()))
    }

    /// Whether any element has expired, or is not of the `visible` type. Elements of that type that only the floor hides do not count.
    pub fn has_hidden(
        &self,
        visible: Option<KeyType>,
        store: &(impl Read + ?Sized),
    ) -> Result<bool, StoreError> {
        let is_hidden = |of, content: VisibleElement| content.has_expired || Some(of) != visible;
        self.has_element_beside(visible, is_hidden, store)
    }

    /// Whether another type would be visible without this one.
    pub fn has_other_type(
        &self,
        visible: Option<KeyType>,
        store: &(impl Read + ?Sized),
    ) -> Result<bool, StoreError> {
        let is_other = |of, content: VisibleElement| content.value.is_some() && Some(of) != visible;
        self.has_element_beside(visible, is_other, store)
    }

    /// Whether the key shows a type that wins over this one. Reads no record of this type.
    pub(in crate::state) fn has_earlier_type(
        &self,
        key_type: KeyType,
        store: &(impl Read + ?Sized),
    ) -> Result<bool, StoreError> {
        self.has_element_before(key_type, |_, it| it.value.is_some(), store)
    }

    /// Whether the key has an element of another type, even an expired one. Reads no record of this type.
    pub(in crate::state) fn stores_type_beside(
        &self,
        key_type: KeyType,
        store: &(impl Read + ?Sized),
    ) -> Result<bool, StoreError> {
        let is_other = |of, _| of != key_type;

        Ok(self.has_element_before(key_type, is_other, store)?
            || self.has_element_after(Some(key_type), is_other, store)?)
    }

    /// Whether any element of a type that wins over this one matches `is_wanted`.
    fn has_element_before(
        &self,
        key_type: KeyType,
        is_wanted: impl Fn(KeyType, VisibleElement) -> bool,
        store: &(impl Read + ?Sized),
    ) -> Result<bool, StoreError> {
        let span = self.span().before(&self.name(first_element(key_type)));
        let mut is_found = false;
        if !span.is_empty() {
            self.records_in(&span, Clears::default(), store, |of, _, content| {
                is_found = is_wanted(of, content);
                continue_if(!is_found)
            })?;
        }
        Ok(is_found)
    }

    /// Whether any element matches `is_wanted`. Elements of the visible type are skipped unless the deadline has passed.
    fn has_element_beside(
        &self,
        visible: Option<KeyType>,
        is_wanted: impl Fn(KeyType, VisibleElement) -> bool,
        store: &(impl Read + ?Sized),
    ) -> Result<bool, StoreError> {
        self.has_element_after(visible.filter(|_| !self.has_passed()), is_wanted, store)
    }

    /// Whether the key has a type that would be visible without a hash. Reads no field.
    pub(in crate::state) fn has_type_after_hash(
        &self,
        store: &(impl Read + ?Sized),
    ) -> Result<bool, StoreError> {
        self.has_element_after(Some(KeyType::Hash), |_, it| it.value.is_some(), store)
    }

    /// Whether any element matches `is_wanted`, apart from the types up to `skipped`.
    fn has_element_after(
        &self,
        skipped: Option<KeyType>,
        is_wanted: impl Fn(KeyType, VisibleElement) -> bool,
        store: &(impl Read + ?Sized),
    ) -> Result<bool, StoreError> {
        let (mut span, mut clears) = (self.data_span(), Clears::default());
        if let Some(skipped) = skipped {
            let Some(next) = KeyType::ALL.into_iter().find(|next| *next > skipped) else {
                return Ok(false);
            };
            let next = first_element(next);
            (span, clears) = (span.starting_at(&self.name(next)), self.clears(store)?);
        }
        let mut is_found = false;
        self.records_in(&span, clears, store, |key_type, _, content| {
            is_found = is_wanted(key_type, content);
            continue_if(!is_found)
        })?;
        Ok(is_found)
    }

    /// Visits all records that have a value, a sum or the deadline of a field, also hidden ones.
    pub(in crate::state) fn records(
        &self,
        store: &(impl Read + ?Sized),
        visit: impl FnMut(KeyType, Element, VisibleElement) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.records_in(&self.span(), Clears::default(), store, visit)
    }

    fn records_in(
        &self,
        span: &Span,
        mut clears: Clears,
        store: &(impl Read + ?Sized),
        mut visit: impl FnMut(KeyType, Element, VisibleElement) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let scan = |visit: Visit<'_>| store.scan_live(span, Order::Ascending, visit);
        let mut fields = FieldScan::default();
        decoded(ColumnFamily::Records, scan, |name, record| {
            if let Some(RecordKey { element, .. }) = RecordKey::of_stored(name)
                && let Some((key_type, record)) = clears.live(&element, record)
            {
                let content = fields.apply(self, &element, self.visible(key_type, record), store);
                return visit(key_type, element, content);
            }
            ControlFlow::Continue(())
        })?;
        fields.finish()
    }

    /// The names of all records of the key.
    pub(in crate::state) fn span(&self) -> Span {
        Span::prefix(&stored_key(self.keyspace, &self.key))
    }

    fn name(&self, element: Element) -> Vec<u8> {
        RecordKey::new(self.key.clone(), element).stored(self.keyspace)
    }
}

/// The siblings of an expiry, if one of them sets a deadline.
fn with_deadline(expiry: Option<&Record>) -> Option<&Siblings> {
    let Some(Record::Siblings(siblings)) = expiry else {
        return None;
    };

    let sets_deadline = |version| DeadlineChange::of(version).millis.is_some();
    siblings
        .versions
        .iter()
        .any(sets_deadline)
        .then_some(siblings)
}

/// Where the elements of a type begin among the records of a key.
fn first_element(key_type: KeyType) -> Element {
    match key_type {
        KeyType::String => Element::Value,
        KeyType::Hash => Element::FieldCounter(Bytes::new()),
        KeyType::Set => Element::Member(Bytes::new()),
        KeyType::SortedSet => Element::AddedScore(Bytes::new()),
        KeyType::Stream => Element::Item(Bytes::new()),
        // Positions in lists are about 2^63, and ids are times.
        KeyType::List => Element::Item(Bytes::from_static(&[0x40])),
    }
}

/// The value or the expiry of a key, unless it is deleted.
pub(in crate::state) fn latest(
    keyspace: KeyspaceId,
    key: &Bytes,
    element: Element,
    store: &(impl Read + ?Sized),
) -> Result<Option<Version>, StoreError> {
    let name = RecordKey::new(key.clone(), element).stored(keyspace);
    Ok(match load(store, ColumnFamily::Records, &name)? {
        Some(Record::Latest(version)) if version.value.is_some() => Some(version),
        Some(_) | None => None,
    })
}

/// The floor of a key. Zero if it has none.
pub(in crate::state) fn floor(
    keyspace: KeyspaceId,
    key: &Bytes,
    store: &(impl Read + ?Sized),
) -> Result<Floor, StoreError> {
    let name = RecordKey::new(key.clone(), Element::Floor).stored(keyspace);
    let stored = load(store, ColumnFamily::Records, &name)?;
    Ok(Floor::of(stored.as_ref()))
}

/// The time in the value of [`Element::Expiry`], up to cluster version 8.
pub fn expiry(value: &[u8]) -> Option<Wall> {
    millis(value).map(wall)
}

pub(in crate::state) fn millis(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_be_bytes)
}

pub(in crate::state) fn wall(millis: u64) -> Wall {
    Wall(millis.saturating_mul(1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_clock_error_old_deadlines_stay_passed_and_new_ones_run() {
        let time = KeyTime {
            now: Wall(100),
            closed: Wall(3_600),
        };
        let set_at = |micros| Timestamp { micros, logical: 0 };
        assert!(time.has_passed(Wall(130), set_at(90)));
        assert!(!time.has_passed(Wall(130), set_at(3_600)));
        assert!(time.has_passed(Wall(100), set_at(3_600)));
    }
}
