//! Applies what command batches change about a Redis key; see [`crate::evaluation`], and `docs/internals/key-life.md` for the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::element::KeyType;
use crate::model::record::{Expired, Record, Version};
use crate::model::store::{Store, StoreError};
use crate::state::change::Change;
use crate::state::feed::register_and_counter;
use crate::state::migrate::Rule;
use crate::state::read::read_record;
use crate::state::scan_records;
use crate::{
    Collection, Dot, Element, Observed, Origin, RecordKey, Timestamp, Trim, TrimRange, Wall, Write,
    WriteOp,
};

use super::RedisKeys;
use super::change::KeyChange;
use super::deadlines::ExpireIf;
use super::view::{Clears, KeyTime, KeyView, SMALL_KEY_RECORDS, latest};

/// What command batches change about a key: first what they do not keep, then its time to live, then its elements.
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
    /// The ranges of elements that are removed before all else. The write carries them beside the update.
    #[serde(skip)]
    pub trimmed: Vec<TrimRange>,
    /// What the commands meant.
    #[serde(skip)]
    pub intent: Intent,
}

/// What the effects of commands do not tell, but concurrent writes of other regions depend on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Intent {
    /// Whether a command has replaced the string together with its time to live, like `SET`. If not, a new value is an edit.
    pub is_set: bool,
    /// The condition of [`Ttl::Until`].
    pub expire_if: ExpireIf,
    /// How many of the last elements in [`KeyChange::put`] are [blind additions](crate::WriteKind::Blind).
    pub blind: usize,
    /// The last deadline that [`Ttl::Swept`] removes.
    pub swept_until: Wall,
    /// How many of the first elements in [`KeyChange::put`] were written only because they existed, as by `XX`. The write carries this beside
    /// the update.
    #[serde(skip)]
    pub dependent: usize,
}

/// The form of an update with the fields that earlier cluster versions lack.
pub(crate) mod whole_update {
    use serde::{Deserialize, Deserializer, Serialize as _, Serializer};

    use super::KeyUpdate;

    pub(crate) fn serialize<S: Serializer>(update: &KeyUpdate, to: S) -> Result<S::Ok, S::Error> {
        (update, &update.trimmed, update.intent).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Box<KeyUpdate>, D::Error> {
        let (update, trimmed, intent) = Deserialize::deserialize(from)?;
        Ok(Box::new(KeyUpdate {
            trimmed,
            intent,
            ..update
        }))
    }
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

impl Write {
    /// The write that applies an update to a Redis key.
    pub fn update(key: Bytes, mut update: KeyUpdate, life: Life) -> Self {
        let after = Timestamp::at(update.time.now);
        let op = match std::mem::take(&mut update.intent.dependent) {
            0 => WriteOp::CausalUpdate(Box::new(update), life),
            dependent => WriteOp::DependentUpdate(Box::new(update), life, dependent),
        };

        Self {
            after,
            ..Self::new(key, op)
        }
    }
}

impl KeyUpdate {
    /// The type of the elements that it writes.
    pub(in crate::state) fn key_type(&self) -> Option<KeyType> {
        let put = self.elements.put.iter().map(|(element, _)| element);
        let added = self.elements.add.iter().map(|(element, _)| element);
        put.chain(added).find_map(KeyType::of)
    }

    /// Whether it writes to a set or sorted set other than by blind additions.
    pub(in crate::state) fn has_checked_members(&self) -> bool {
        let written = self.elements.put.len() + self.elements.add.len();
        matches!(self.key_type(), Some(KeyType::Set | KeyType::SortedSet))
            && written > self.intent.blind
    }

    /// Whether it writes the value of a string.
    pub(in crate::state) fn has_value(&self) -> bool {
        self.key_type() == Some(KeyType::String)
            && self.elements.put.iter().any(|it| it.0 == Element::Value)
    }
}

impl RedisKeys<'_> {
    /// Removes all elements except the unexpired ones of the types that `is_kept` accepts.
    pub(in crate::state) fn keep_only(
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
                    self.elements().clear(collection, change, store)?;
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
                let sparing = is_kept(key_type).then_some(view);
                self.remove_hidden(element, sparing, change, store)?;
            } else if let Some(value) =
                latest(self.partition.records(), change.key, element, store)?
            {
                if view.hides_value(&value) {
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
        let shown = self.data.state().shown_in(change.key).into_owned();
        let mut upto: BTreeMap<Origin, u64> =
            shown.iter().map(|dot| (dot.origin, dot.number)).collect();
        let mut sums_upto = upto.clone();
        let (mut clears, mut hidden, mut hidden_sums) = (Clears::default(), 0, 0);
        scan_records(store, &view.span(), |name, record| {
            let live = RecordKey::of_stored(name).and_then(|key| clears.live(&key.element, record));
            let live = live.filter(|(of, _)| of.collection() == Some(collection));
            if let Some((of, Record::Counter(sums))) = &live {
                for sum in sums.iter().filter(|sum| !sum.is_reset()) {
                    if !is_kept(*of) || view.has_expired(sum.mark) {
                        hidden_sums += 1;
                    } else if let Some(last) = sums_upto.get_mut(&sum.began.origin) {
                        // Another region may have an earlier copy of this sum, and must not reset that.
                        let before = sum.began.number.saturating_sub(1);
                        *last = sum.reset.map_or(before, |reset| reset.last).min(*last);
                    }
                }
            } else if let Some((of, Record::Siblings(siblings))) = live {
                for version in siblings.versions {
                    if !is_kept(of) || view.hides(&version) {
                        hidden += 1;
                    } else if let Some(last) = upto.get_mut(&version.dot.origin) {
                        *last = version.dot.number.saturating_sub(1).min(*last);
                    }
                }
            }
            ControlFlow::Continue(())
        })?;

        let hides_sums = hidden_sums > self.data.resets_max()
            && Rule::ClearedSums.is_in(self.data.state().cluster_version);
        if hidden <= SMALL_KEY_RECORDS && !hides_sums {
            return Ok(());
        }

        let observed = |upto: BTreeMap<Origin, u64>| Observed {
            upto: upto
                .into_iter()
                .map(|(origin, number)| Dot { origin, number })
                .collect(),
            ahead: BTreeSet::new(),
        };
        let sums = hides_sums.then(|| Trim {
            range: TrimRange::Sums,
            observed: observed(sums_upto),
        });
        self.elements()
            .put_clear(collection, observed(upto), sums, change, store)
    }

    /// Resets the expired sums of the fields and scores that a change sets. Its writer has not seen them, and a renewal would add them to
    /// the new value.
    pub(super) fn reset_overwritten_sums(
        &mut self,
        elements: &KeyChange,
        view: &KeyView,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        for (element, _) in &elements.put {
            if let Some((register, counter)) = register_and_counter(element)
                && register == *element
            {
                self.remove_hidden(counter, Some(view), change, store)?;
            }
        }
        Ok(())
    }

    /// Removes the versions or sums of an element that a view hides. Without a view, all of them.
    fn remove_hidden(
        &mut self,
        element: Element,
        view: Option<&KeyView>,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let key = change.element(element);
        let mut record = read_record(self.partition.records(), &key, store)?;
        let mut is_changed = false;
        if let Some(Record::Siblings(siblings)) = &mut record {
            let is_removed = |version: &Version| view.is_none_or(|view| view.hides(version));
            is_changed = siblings.versions.iter().any(is_removed);

            if is_changed
                && view.is_none()
                && change.deletes_updates
                && key.element.can_be_updated()
            {
                siblings.delete(change.dot);
            } else {
                siblings.remove_if(is_removed, change.dot);
            }
        } else if let Some(Record::Counter(sums)) = &mut record {
            for sum in sums
                .iter_mut()
                .filter(|sum| !sum.is_reset() && view.is_none_or(|view| view.has_expired(sum.mark)))
            {
                sum.reset_by(change.dot);
                is_changed = true;
            }
        }
        if is_changed && let Some(record) = &record {
            self.elements().put(key, record, change, store)?;
        }
        Ok(())
    }

    /// Removes the value, the expiry or a birth, but nothing that another region has written later.
    pub(in crate::state) fn remove_expired(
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
        self.elements()
            .put(change.element(element), &tombstone, change, store)
    }
}
