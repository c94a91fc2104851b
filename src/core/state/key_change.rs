//! Changes elements of a key. Up to cluster version 6, this is also how Redis keys are deleted; since then, see [`super::key_update`].

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::element::stored_key;
use crate::record::{Record, Version};
use crate::store::{ColumnFamily, Span, Store, StoreError};
use crate::{Addition, Collection, Element, RecordKey, Timestamp, Wall};

use super::StateMachine;
use super::index::names_in;
use super::key_view::{SMALL_KEY_RECORDS, expiry};
use super::write::Change;

/// The expiry of a deleted key is kept for this long, in microseconds. Until then, other regions may not have deleted the key, and a writer
/// that recreates it must know.
const EXPIRY_KEPT: u64 = 20 * 60 * 1_000_000;

/// What command batches change about a key: first its deletion, then the removals, then the rest. Since cluster version 4.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyChange {
    /// Whether to delete everything that the key has.
    pub delete: Option<Deletion>,
    /// Values, members, fields, scores and items to remove, and counters to reset.
    pub remove: Vec<Element>,
    /// Values, members, fields, scores and items to set. Since cluster version 7, also counters with an [`Addition`].
    pub put: Vec<(Element, Bytes)>,
    /// Additions to counters.
    pub add: Vec<(Element, i64)>,
}

/// Why a key is deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Deletion {
    /// A client has deleted the key.
    Wanted,
    /// The key has expired. A value that another region has written meanwhile survives, however late the deletion is applied.
    Expired,
}

impl KeyChange {
    /// Whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.delete.is_none() && self.elements() == 0
    }

    /// The size of its names and values, in bytes.
    pub(crate) fn size(&self) -> usize {
        let name = |element: &Element| element.name().len() + 2;
        let removed = self.remove.iter().map(name);
        let put = self
            .put
            .iter()
            .map(|(element, value)| name(element) + value.len());
        let added = self.add.iter().map(|(element, _)| name(element) + 8);
        removed.chain(put).chain(added).sum()
    }

    pub(crate) fn elements(&self) -> usize {
        self.remove.len() + self.put.len() + self.add.len()
    }
}

impl StateMachine {
    pub(super) fn change_key(
        &mut self,
        wanted: &KeyChange,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        if let Some(deletion) = wanted.delete {
            self.delete_key(deletion, change, store)?;
        }
        for element in &wanted.remove {
            self.remove_element(element.clone(), Deletion::Wanted, change, store)?;
        }
        for (element, value) in &wanted.put {
            match element {
                Element::Value | Element::Expiry => {
                    self.write_latest(element.clone(), Some(value), change, store)?;
                }
                Element::Field(_) | Element::Member(_) | Element::Score(_) | Element::Item(_) => {
                    self.write_element(element.clone(), Some(value.clone()), change, store)?;
                }
                Element::Counter | Element::FieldCounter(_) | Element::AddedScore(_) => {
                    let added = Addition::decode(value.clone());
                    let _in_range = self.add_with(element.clone(), 0, added, change, store)?;
                }
                Element::Clear(_)
                | Element::Conflict(_)
                | Element::TableItem(_)
                | Element::Floor
                | Element::Birth(_) => {}
            }
        }
        for (element, delta) in &wanted.add {
            // The evaluator adds no numbers that could overflow.
            let _in_range = self.add(element.clone(), *delta, change, store)?;
        }
        Ok(())
    }

    fn delete_key(
        &mut self,
        deletion: Deletion,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        if deletion == Deletion::Expired && self.is_expiry_outdated(change, store)? {
            return self.remove_element(Element::Expiry, deletion, change, store);
        }
        let mut elements = self.first_elements(change.key, SMALL_KEY_RECORDS + 1, store)?;
        if elements.len() > SMALL_KEY_RECORDS {
            self.clear(Collection::Set, change, store)?;
            self.clear(Collection::Map, change, store)?;
            elements = vec![Element::Value, Element::Counter, Element::Expiry];
        }
        for element in elements {
            self.remove_element(element, deletion, change, store)?;
        }
        Ok(())
    }

    /// The first elements of a key that have records, at most `limit`.
    pub(super) fn first_elements(
        &self,
        key: &[u8],
        limit: usize,
        store: &impl Store,
    ) -> Result<Vec<Element>, StoreError> {
        let span = Span::prefix(&stored_key(self.partition.records(), key));
        let names = names_in(ColumnFamily::Records, &span, limit, store)?;
        let keys = names.iter().filter_map(|name| RecordKey::of_stored(name));
        Ok(keys.map(|key| key.element).collect())
    }

    /// Whether the value was written after the expiry, by a region that had not seen it.
    fn is_expiry_outdated(
        &self,
        change: &Change<'_>,
        store: &impl Store,
    ) -> Result<bool, StoreError> {
        let written = |element| {
            Ok(match self.load(&change.element(element), store)? {
                Some(Record::Latest(version)) if version.value.is_some() => version.timestamp,
                Some(_) | None => Timestamp::ZERO,
            })
        };
        Ok(written(Element::Value)? > written(Element::Expiry)?)
    }

    fn remove_element(
        &mut self,
        element: Element,
        deletion: Deletion,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        match element {
            Element::Value | Element::Expiry if deletion == Deletion::Expired => {
                let is_expiry = element == Element::Expiry;
                let key = change.element(element);
                if let Some(Record::Latest(version)) = self.load(&key, store)? {
                    // The version keeps its rank, so that any later write of another region wins. The expiry goes on hiding the key until
                    // all regions have deleted what they had.
                    let deadline = version.value.as_deref().and_then(expiry);
                    let deadline = deadline.map(|at| Wall(at.0.saturating_add(EXPIRY_KEPT)));
                    let expired = Record::Latest(Version {
                        expires: version.expires.or(deadline.filter(|_| is_expiry)),
                        value: version.value.filter(|_| is_expiry),
                        ..version
                    });
                    self.put(key, &expired, change, store)?;
                }
                Ok(())
            }
            Element::Value | Element::Expiry => self.write_latest(element, None, change, store),
            Element::Field(_) | Element::Member(_) | Element::Score(_) | Element::Item(_) => {
                self.write_element(element, None, change, store)
            }
            Element::Counter | Element::FieldCounter(_) | Element::AddedScore(_) => {
                self.reset(element, change, store)
            }
            Element::Clear(_)
            | Element::Conflict(_)
            | Element::TableItem(_)
            | Element::Floor
            | Element::Birth(_) => Ok(()),
        }
    }

    /// Sets or deletes a last-writer-wins element.
    pub(super) fn write_latest(
        &mut self,
        element: Element,
        value: Option<&Bytes>,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let key = change.element(element);
        let (has_value, replaced) = match self.load(&key, store)? {
            Some(Record::Latest(before)) => (before.value.is_some(), change.replaced(&before)),
            Some(Record::Expired(before)) => (false, before.of.0),
            Some(_) | None => (false, Timestamp::ZERO),
        };
        if value.is_none() && !has_value {
            return Ok(());
        }
        let record = Record::Latest(change.version(replaced, value.cloned()));
        self.put(key, &record, change, store)
    }
}
