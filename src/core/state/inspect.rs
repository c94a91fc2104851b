//! All that one key has, of any type and in any kind of keyspace, with the writes behind it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use crate::model::clear::Clear;
use crate::model::codec;
use crate::model::element::{
    IDEMPOTENCY_KEY, KeyType, STREAM_POSITION_BYTES, group_record, stored_key,
};
use crate::model::record::{Record, Sum, Version, counted_sums};
use crate::model::score_condition::winner;
use crate::model::store::{Span, StoreError};
use crate::{
    Added, Collection, DIGEST_LEAVES, Element, KeyspaceKind, PartitionId, Read, RecordKey,
    RegionId, Timestamp, Token, Wall,
};

use super::feed::register_and_counter;
use super::read::clear_of;
use super::redis::view::{Gaps, KeyTime, KeyView, wall};
use super::{load_digest, read_record, scan_records};

/// The most records that are hashed, and read for the first page. A record counts once more for each [`RECORD_BYTES`].
const RECORDS_MAX: usize = 5_000;
const RECORD_BYTES: usize = 4 << 10;
/// The elements of a page.
const ELEMENTS_MAX: usize = 100;
/// The most records of consumer groups in an answer. They come before a stream's entries.
const GROUP_ELEMENTS_MAX: usize = 30;
/// The most conflicts in an answer.
const CONFLICTS_MAX: usize = 10;
/// Values are cut to this length. It suffices for the beginning of a long name, which is stored in the value.
const VALUE_BYTES_MAX: usize = 16 << 10;

/// One replica's state of a key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Inspection {
    /// The first elements that clients see. Each sibling is one, the latest first.
    pub elements: Vec<InspectedElement>,
    /// The number of all elements, except those of consumer groups. Without a `hash`, there may be more.
    pub size: u64,
    /// The first kept versions that lost to concurrent ones.
    pub conflicts: Vec<InspectedVersion>,
    /// When a key of a Redis keyspace expires.
    pub expires: Option<Wall>,
    /// The hash of all elements and their writes. `None` if the key is too large to read at once.
    pub hash: Option<u128>,
    /// The leaf of the Merkle tree that has the key. If two regions have the same, they agree on a key of any size.
    pub leaf: u128,
}

/// A value, counter, member, field or item. In a Redis keyspace, clients see the sum of a version and what was added to it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InspectedElement {
    /// The element.
    pub element: Element,
    /// What was written.
    pub version: Option<InspectedVersion>,
    /// What all regions have added.
    pub added: Option<Added>,
    /// What each region has added, if these are only integers.
    pub shares: BTreeMap<RegionId, i128>,
}

/// A write, with the beginning of its value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InspectedVersion {
    /// The beginning of the value. `None` for a delete.
    pub value: Option<Bytes>,
    /// The length of the whole value.
    pub bytes: usize,
    /// When it was written.
    pub timestamp: Timestamp,
    /// Where it was written.
    pub region: RegionId,
    /// When it expires.
    pub expires: Option<Wall>,
}

/// Reads a key of a partition, of `partitions` in its keyspace. The page begins after `offset` elements.
pub fn inspect(
    partition: PartitionId,
    partitions: u16,
    key: &Bytes,
    offset: u16,
    time: KeyTime,
    store: &impl Read,
) -> Result<Inspection, StoreError> {
    let mut found = read_page(partition, key, offset.into(), time, store)?;
    let leaf = Token::of(key).leaf_index(partition.range(partitions).1, DIGEST_LEAVES);
    found.leaf = load_digest(partition, &(leaf..leaf + 1), store)?.leaf(leaf);
    Ok(found)
}

/// An inspection without its leaf. [`super::Edit::DeleteKey`] is applied by its hash, so another hash needs a new cluster version.
pub(super) fn read_page(
    partition: PartitionId,
    key: &Bytes,
    offset: usize,
    time: KeyTime,
    store: &impl Read,
) -> Result<Inspection, StoreError> {
    let gaps = Gaps::load(partition, store)?;
    let mut filter = Filter::open(partition, key, time, &gaps, store)?;

    let mut found = Inspection::default();
    let (mut hash, mut cost, mut is_whole) = (Xxh3Default::new(), 0, true);
    let (mut first, mut counted) = (Vec::new(), BTreeSet::new());
    // A busy counter has very many idempotency keys. They come last.
    let prefix = stored_key(partition.records(), key);
    let span = Span::prefix(&prefix).before(&[prefix.as_slice(), &[IDEMPOTENCY_KEY]].concat());
    let mut outcome = Ok(());
    let visit = |name: &[u8], record: Record| {
        is_whole &= cost < RECORDS_MAX;
        // A skipped element may have two records.
        if cost >= RECORDS_MAX + 2 * offset {
            return ControlFlow::Break(());
        }
        cost += 1 + (name.len() + record.size()) / RECORD_BYTES;
        if let Record::Conflict(conflict) = &record
            && conflict.expires > time.now
            && found.conflicts.len() < CONFLICTS_MAX
        {
            found.conflicts.push(InspectedVersion {
                expires: Some(conflict.expires),
                ..InspectedVersion::of(&conflict.loser)
            });
        }
        if let Some(RecordKey { element, .. }) = RecordKey::of_stored(name)
            && let Ok(Some(visible)) = filter
                .visible_in(&element, record, store)
                .map_err(|error| outcome = Err(error))
        {
            hash.update(&codec::encode(0, &(&element, &visible)));
            let siblings = visible.visible_versions(&element).count().max(1);
            let pair = register_and_counter(&element).filter(|_| filter.view.is_some());
            let element = pair.map_or(element, |(register, _)| register);
            if let Element::Item(position) = &element
                && position.starts_with(&[0; STREAM_POSITION_BYTES])
            {
                // The history and the groups of a stream come on top of the first page.
                found.size += u64::from(offset == 0 && group_record(position).is_none());
                first.extend((offset == 0 && first.len() < GROUP_ELEMENTS_MAX).then_some(element));
            } else if counted.insert(element.clone()) {
                found.size += siblings as u64;
                let page = offset + 1..=offset + ELEMENTS_MAX;
                first.extend(page.contains(&counted.len()).then_some(element));
            }
        }
        ControlFlow::Continue(())
    };
    scan_records(store, &span, visit)?;
    outcome?;
    for element in first {
        found.elements.extend(filter.read(&element, store)?);
    }
    // Only a value with very many siblings reaches this limit.
    found.elements.truncate(2 * ELEMENTS_MAX);
    let deadline = filter.view.and_then(|view| view.deadline());
    found.expires = deadline.filter(|_| !found.elements.is_empty()).map(wall);
    hash.update(&found.expires.map_or(0, |at| at.0).to_be_bytes());
    found.hash = is_whole.then(|| hash.digest128());
    Ok(found)
}

impl InspectedVersion {
    fn of(version: &Version) -> Self {
        let value = version.value.as_ref();
        Self {
            value: value.map(|value| value.slice(..value.len().min(VALUE_BYTES_MAX))),
            bytes: value.map_or(0, Bytes::len),
            timestamp: version.timestamp,
            region: version.dot.origin.region,
            expires: version.expires,
        }
    }
}

/// What is left of a record without all that is deleted, cleared or expired.
#[derive(Default, Serialize)]
pub(super) struct Visible {
    /// The one that wins comes first, and then the latest.
    versions: Vec<Version>,
    pub(super) sums: Vec<Sum>,
}

impl Visible {
    /// Clients see all siblings of a value, but only the winning version of a member or field.
    pub(super) fn visible_versions(&self, element: &Element) -> impl Iterator<Item = &Version> {
        let limit = if *element == Element::Value {
            usize::MAX
        } else {
            1
        };
        self.versions.iter().take(limit)
    }
}

/// Decides what clients see of the records of a key. Pass them in order: a Redis key shows only its first type.
pub(super) struct Filter {
    partition: PartitionId,
    pub(super) key: Bytes,
    now: Wall,
    set: Option<Clear>,
    map: Option<Clear>,
    /// Set in a Redis keyspace.
    view: Option<KeyView>,
    key_type: Option<KeyType>,
}

impl Filter {
    pub(super) fn open(
        partition: PartitionId,
        key: &Bytes,
        time: KeyTime,
        gaps: &Gaps,
        store: &(impl Read + ?Sized),
    ) -> Result<Self, StoreError> {
        let keyspace = partition.records();
        let is_redis = partition.kind() == KeyspaceKind::Redis;
        let view =
            is_redis.then(|| KeyView::open(keyspace, key, time, store)?.without_early(gaps, store));
        Ok(Self {
            partition,
            key: key.clone(),
            now: time.now,
            set: clear_of(keyspace, key, Collection::Set, store)?,
            map: clear_of(keyspace, key, Collection::Map, store)?,
            view: view.transpose()?,
            key_type: None,
        })
    }

    /// Like [`Filter::visible`], but in a Redis keyspace it also applies the deadlines of fields.
    pub(super) fn visible_in(
        &mut self,
        element: &Element,
        record: Record,
        store: &(impl Read + ?Sized),
    ) -> Result<Option<Visible>, StoreError> {
        let record = match &self.view {
            Some(view) => view.with_field_deadline(element, record, store)?,
            None => Some(record),
        };
        Ok(record.and_then(|record| self.visible(element, record)))
    }

    /// The visible versions and sums of a record. `None` if there are none.
    pub(super) fn visible(&mut self, element: &Element, record: Record) -> Option<Visible> {
        let key_type = KeyType::of(element)?;
        let clear = key_type.collection().and_then(|of| match of {
            Collection::Set => self.set.as_ref(),
            Collection::Map => self.map.as_ref(),
        });
        let view = self.view.as_ref();
        if view.is_some_and(|it| it.is_early(key_type)) {
            return None;
        }
        let has_expired = |mark| view.is_some_and(|it| it.has_expired(mark));
        let is_hidden = |version: &Version| view.is_some_and(|it| it.hides(version));
        let mut left = Visible::default();
        match record {
            Record::Latest(version) if !view.is_some_and(|it| it.hides_value(&version)) => {
                left.versions.push(version);
            }
            Record::Siblings(siblings) => {
                let is_cleared =
                    |it: &Version| clear.is_some_and(|clear| clear.covers(element, it));
                left.versions = siblings.versions;
                left.versions
                    .retain(|version| !is_cleared(version) && !is_hidden(version));
            }
            Record::Counter(sums) => {
                let is_cleared = |sum: &Sum| clear.is_some_and(|clear| clear.hides(sum));
                left.sums = counted_sums(&sums).cloned().collect();
                left.sums
                    .retain(|sum| !sum.is_reset() && !is_cleared(sum) && !has_expired(sum.mark));
            }
            Record::Latest(_) | Record::Clear(_) | Record::Conflict(_) | Record::Expired(_) => {}
        }
        left.versions.retain(|version| version.is_live(self.now));
        left.versions
            .sort_unstable_by_key(|version| std::cmp::Reverse(version.rank()));
        if left.versions.len() > 1
            && let Some(winner) = winner(left.versions.clone())
        {
            left.versions
                .sort_by_key(|version| version.dot != winner.dot);
        }
        if left.versions.is_empty() && left.sums.is_empty() {
            return None;
        }
        let is_hidden = self.view.is_some() && *self.key_type.get_or_insert(key_type) != key_type;
        (!is_hidden).then_some(left)
    }

    /// Reads an element. In a Redis keyspace, that includes what was added to it.
    fn read(
        &mut self,
        element: &Element,
        store: &impl Read,
    ) -> Result<Vec<InspectedElement>, StoreError> {
        let pair = register_and_counter(element).filter(|_| self.view.is_some());
        let mut both = Visible::default();
        for element in [element.clone()].into_iter().chain(pair.map(|pair| pair.1)) {
            let name = RecordKey::new(self.key.clone(), element);
            let record = read_record(self.partition.records(), &name, store)?;
            if let Some(record) = record
                && let Some(visible) = self.visible_in(&name.element, record, store)?
            {
                both.versions.extend(visible.versions);
                both.sums.extend(visible.sums);
            }
        }
        let (added, mut shares) = (Added::of(&both.sums), BTreeMap::new());
        let is_whole = added.as_ref().is_some_and(Added::is_whole);
        for sum in both.sums.iter().filter(|_| is_whole) {
            *shares.entry(sum.began.origin.region).or_default() += sum.value();
        }
        let versions = both.visible_versions(element).map(InspectedVersion::of);
        let only_added = both.versions.is_empty().then_some(None);
        let elements = versions.map(Some).chain(only_added);
        let elements = elements.map(|version| InspectedElement {
            element: element.clone(),
            version,
            added: added.clone(),
            shares: shares.clone(),
        });
        Ok(elements.collect())
    }
}
