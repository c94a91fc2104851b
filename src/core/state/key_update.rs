//! Applies what command batches change about a Redis key; see [`crate::evaluation`], and `docs/internals/replication.md` for the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::element::KeyType;
use crate::record::{Expired, Record};
use crate::store::{Store, StoreError};
use crate::{
    Collection, Dot, Element, Feature, Observed, Origin, RecordKey, Timestamp, TrimRange, Write,
    WriteOp,
};

use super::key_change::{Deletion, KeyChange};
use super::key_view::{Clears, KeyTime, KeyView, SMALL_KEY_RECORDS, floor, latest};
use super::read::read_record;
use super::write::Change;
use super::{StateMachine, scan_records};

/// What command batches change about a key: first what they do not keep, then its time to live, then its elements. Since cluster version 7.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyUpdate {
    /// When the commands read the key. What was visible then is not hidden, however late this is applied.
    pub time: KeyTime,
    /// Which of the stored elements stay.
    pub keep: Keep,
    /// The time to live afterwards.
    pub ttl: Ttl,
    /// The changed elements, without a deletion.
    pub elements: KeyChange,
    /// The ranges of elements that are removed before all else. Since cluster version 8, whose write carries them beside the update.
    #[serde(skip)]
    pub trimmed: Vec<TrimRange>,
}

/// What stays of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Keep {
    /// Everything, because nothing is hidden.
    #[default]
    All,
    /// The elements of this type that have not expired.
    Only(KeyType),
    /// No element.
    Nothing,
}

/// The time to live of a key after an update.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Ttl {
    /// The expiry stays as it is: the store has none, or the key is deleted. What other regions add meanwhile must still expire.
    Untouched,
    /// The key does not expire: a deadline that is still ahead is removed. One that has passed stays, to hide what other regions have
    /// added.
    None,
    /// The key keeps its deadline.
    Same,
    /// The key expires at this time, in milliseconds since 1970.
    Until(u64),
    /// The deadline has passed, and no region can still write what it must hide: it is removed.
    Swept,
}

/// The role of a [`KeyUpdate`] in the lifecycle of its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Life {
    /// Whether the keyspace evicts.
    pub is_cache: bool,
    /// Whether no other region has the partition. Then nothing arrives that a floor would have to hide.
    pub is_single_region: bool,
    /// Whether the store may have a deadline for the key.
    pub has_expiry: bool,
    /// Whether the old key is deleted or evicted before the update.
    pub end: End,
    /// The birth of the key as far as its writer knows: the mark of its first element. `None` if this update creates it.
    pub birth: Option<Timestamp>,
}

/// How a key ends, other than by losing its last element.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum End {
    /// The key stays.
    #[default]
    None,
    /// A client deletes or replaces the key, whether it exists or not.
    Deleted,
    /// The key with this birth is evicted.
    Evicted(Timestamp),
}

impl KeyUpdate {
    /// Converts the update into a write for this cluster version. Up to version 6, it cannot remove only what is hidden, and has no marks.
    pub fn into_write(mut self, key: Bytes, life: Life, cluster_version: u16) -> Write {
        if Feature::KeyLife.is_in(cluster_version) {
            let trimmed = std::mem::take(&mut self.trimmed);
            let (after, update) = (Timestamp::at(self.time.now), Box::new(self));
            let op = if Feature::Floors.is_in(cluster_version) {
                WriteOp::LifecycleUpdate(update, life, trimmed)
            } else {
                WriteOp::Update(update)
            };
            return Write {
                after,
                ..Write::new(key, op)
            };
        }
        let mut change = self.elements;
        change.delete = (self.keep == Keep::Nothing).then_some(Deletion::Wanted);
        match self.ttl {
            Ttl::Untouched | Ttl::Same => {}
            Ttl::None => change.remove.push(Element::Expiry),
            Ttl::Until(deadline) => change.put.push((Element::Expiry, encoded(deadline))),
            Ttl::Swept => change.delete = Some(Deletion::Expired),
        }
        Write::new(key, WriteOp::Change(Box::new(change)))
    }
}

pub(super) fn encoded(deadline: u64) -> Bytes {
    Bytes::copy_from_slice(&deadline.to_be_bytes())
}

impl StateMachine {
    /// Applies an update by the rules of cluster version 7; see [`StateMachine::update_life`] for later ones.
    pub(super) fn update_key(
        &mut self,
        update: &KeyUpdate,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let (keyspace, key) = (self.partition.records(), change.key);
        if update.keep != Keep::All {
            let view = KeyView::open(keyspace, key, update.time, store)?;
            self.keep_only(&view, &|of| update.keep == Keep::Only(of), change, store)?;
        }
        change.mark = change.timestamp;
        match update.ttl {
            Ttl::Untouched => {}
            Ttl::None => {
                let view = KeyView::open(keyspace, key, update.time, store)?;
                if view.deadline().is_some() {
                    self.write_latest(Element::Expiry, None, change, store)?;
                }
            }
            Ttl::Same => {
                let expiry = latest(keyspace, key, Element::Expiry, store)?;
                let mark = expiry.map_or(change.timestamp, |expiry| expiry.timestamp);
                // Another region may have the next cluster version already.
                change.mark = mark.max(floor(keyspace, key, store)?);
            }
            Ttl::Until(deadline) => {
                self.write_latest(Element::Expiry, Some(&encoded(deadline)), change, store)?;
            }
            Ttl::Swept => self.remove_expired(Element::Expiry, change, store)?,
        }
        self.change_key(&update.elements, change, store)
    }

    /// Removes all elements except the unexpired ones of the types that `is_kept` accepts.
    pub(super) fn keep_only(
        &mut self,
        view: &KeyView,
        is_kept: &dyn Fn(KeyType) -> bool,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let mut elements = self.first_elements(change.key, SMALL_KEY_RECORDS + 1, store)?;
        if elements.len() > SMALL_KEY_RECORDS {
            let kept = KeyType::ALL.into_iter().filter(|of| is_kept(*of));
            let spared: BTreeSet<Collection> = kept.filter_map(KeyType::collection).collect();
            for collection in [Collection::Set, Collection::Map] {
                if !spared.contains(&collection) {
                    self.clear(collection, change, store)?;
                }
            }
            for &collection in &spared {
                self.clear_before_visible(collection, view, is_kept, change, store)?;
            }
            elements = vec![Element::Value, Element::Counter];
            if !spared.is_empty() {
                view.records(store, |of, element, visible| {
                    if visible.has_expired || !is_kept(of) {
                        elements.push(element);
                    }
                    ControlFlow::Continue(())
                })?;
            }
        }
        for element in elements {
            let Some(key_type) = KeyType::of(&element) else {
                continue;
            };
            if element != Element::Value {
                let is_removed = |mark| !is_kept(key_type) || view.has_expired(mark);
                self.remove_marked(element, is_removed, change, store)?;
            } else if let Some(value) =
                latest(self.partition.records(), change.key, element, store)?
            {
                if view.has_expired(value.timestamp) {
                    self.remove_expired(Element::Value, change, store)?;
                } else if !is_kept(key_type) {
                    self.write_latest(Element::Value, None, change, store)?;
                }
            }
        }
        Ok(())
    }

    /// Clears the changes of each origin before the first one that is visible, if many elements are hidden. A key may have millions.
    fn clear_before_visible(
        &mut self,
        collection: Collection,
        view: &KeyView,
        is_kept: &dyn Fn(KeyType) -> bool,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let applied = self.state.coverage.applied.iter();
        let mut upto: BTreeMap<Origin, u64> = applied.map(|dot| (dot.origin, dot.number)).collect();
        let (mut clears, mut hidden) = (Clears::default(), 0);
        scan_records(store, &view.span(), |name, record| {
            let live = RecordKey::of_stored(name).and_then(|key| clears.live(&key.element, record));
            if let Some((of, Record::Siblings(siblings))) = live
                && of.collection() == Some(collection)
            {
                for version in siblings.versions {
                    if !is_kept(of) || view.has_expired(version.mark()) {
                        hidden += 1;
                    } else if let Some(last) = upto.get_mut(&version.dot.origin) {
                        *last = version.dot.number.saturating_sub(1).min(*last);
                    }
                }
            }
            ControlFlow::Continue(())
        })?;
        if hidden <= SMALL_KEY_RECORDS {
            return Ok(());
        }
        let upto = upto
            .into_iter()
            .map(|(origin, number)| Dot { origin, number });
        let all = Observed {
            upto: upto.collect(),
            ahead: BTreeSet::new(),
        };
        self.put_clear(collection, all, None, change, store)
    }

    /// Removes the versions or sums of an element that have certain marks.
    fn remove_marked(
        &mut self,
        element: Element,
        is_removed: impl Fn(Timestamp) -> bool,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let key = change.element(element);
        let mut record = read_record(self.partition.records(), &key, store)?;
        let mut is_changed = false;
        if let Some(Record::Siblings(siblings)) = &mut record {
            let versions = &mut siblings.versions;
            for version in versions.extract_if(.., |version| is_removed(version.mark())) {
                siblings.removed.add(version.dot);
                siblings.removed.add(change.dot);
                is_changed = true;
            }
        } else if let Some(Record::Counter(sums)) = &mut record {
            for sum in sums
                .iter_mut()
                .filter(|sum| !sum.is_reset() && is_removed(sum.mark))
            {
                sum.reset_by(change.dot);
                is_changed = true;
            }
        }
        if is_changed && let Some(record) = &record {
            self.put(key, record, change, store)?;
        }
        Ok(())
    }

    /// Removes the value, the expiry or a birth, but nothing that another region has written later.
    pub(super) fn remove_expired(
        &mut self,
        element: Element,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let Some(version) = latest(self.partition.records(), change.key, element.clone(), store)?
        else {
            return Ok(());
        };
        let tombstone = Record::Expired(Expired {
            of: version.rank(),
            dot: change.dot,
        });
        self.put(change.element(element), &tombstone, change, store)
    }
}
