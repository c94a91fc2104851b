//! Changes elements of a key.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::element::stored_key;
use crate::model::record::{Record, WriteKind};
use crate::model::store::{ColumnFamily, Span, Store, StoreError};
use crate::state::change::Change;
use crate::state::index::names_in;
use crate::{Addition, Element, RecordKey, Timestamp};

use super::RedisKeys;

/// What command batches change about a key: first its deletion, then the removals, then the rest.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyChange {
    /// Whether to delete everything that the key has.
    pub delete: Option<Deletion>,
    /// Values, members, fields, scores and items to remove, and counters to reset.
    pub remove: Vec<Element>,
    /// Values, members, fields, scores and items to set, and counters with an [`Addition`].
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

impl RedisKeys<'_> {
    /// Applies [`WriteOp::Change`](crate::WriteOp::Change), without regard to marks and deadlines.
    pub(in crate::state) fn apply_change(
        &mut self,
        wanted: &KeyChange,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        if let Some(deletion) = wanted.delete {
            self.delete_key(deletion, change, store)?;
        }
        self.change_elements(wanted, |_, _| (WriteKind::Plain, false), change, store)
    }

    /// Removes and writes elements. `kind_of` takes an index into [`KeyChange::put`] with its element, and also tells whether it is an
    /// [update](crate::Provenance).
    pub(super) fn change_elements(
        &mut self,
        wanted: &KeyChange,
        kind_of: impl Fn(usize, &Element) -> (WriteKind, bool),
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        for element in &wanted.remove {
            self.remove_element(element.clone(), change, store)?;
        }
        for (index, (element, value)) in wanted.put.iter().enumerate() {
            (change.kind, change.is_update) = kind_of(index, element);
            match element {
                Element::Value | Element::Expiry => {
                    self.write_latest(element.clone(), Some(value), change, store)?;
                }
                Element::Field(_) | Element::Member(_) | Element::Score(_) | Element::Item(_) => {
                    self.elements().write_element(
                        element.clone(),
                        Some(value.clone()),
                        change,
                        store,
                    )?;
                }
                Element::Counter | Element::FieldCounter(_) | Element::AddedScore(_) => {
                    let added = Addition::decode(value.clone());
                    let _in_range =
                        self.elements()
                            .add_with(element.clone(), 0, added, change, store)?;
                }
                Element::Clear(_)
                | Element::Conflict(_)
                | Element::IdempotencyKey(_)
                | Element::TableItem(_)
                | Element::FieldDeadline(_)
                | Element::Floor
                | Element::Birth(_) => {}
            }
        }
        for (element, delta) in &wanted.add {
            // The evaluator adds no numbers that could overflow.
            let _in_range = self
                .elements()
                .add(element.clone(), *delta, change, store)?;
        }
        Ok(())
    }

    /// The first elements of a key that have records, at most `limit`.
    pub(in crate::state) fn first_elements(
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

    pub(in crate::state) fn remove_element(
        &mut self,
        element: Element,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        match element {
            Element::Value | Element::Expiry => self.write_latest(element, None, change, store),
            Element::Field(_) | Element::Member(_) | Element::Score(_) | Element::Item(_) => {
                self.elements().write_element(element, None, change, store)
            }
            Element::Counter | Element::FieldCounter(_) | Element::AddedScore(_) => {
                self.elements().reset(element, change, store)
            }
            Element::Clear(_)
            | Element::Conflict(_)
            | Element::IdempotencyKey(_)
            | Element::TableItem(_)
            | Element::FieldDeadline(_)
            | Element::Floor
            | Element::Birth(_) => Ok(()),
        }
    }

    /// Sets or deletes a last-writer-wins element.
    pub(in crate::state) fn write_latest(
        &mut self,
        element: Element,
        value: Option<&Bytes>,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let key = change.element(element);
        let value = value.cloned();
        let (has_value, version) = match self.data.load(&key, store)? {
            Some(Record::Latest(before)) => {
                (before.value.is_some(), change.version_after(&before, value))
            }
            Some(Record::Expired(before)) => (false, change.version(before.of.0, value)),
            // An expiry from a region that has cluster version 9 already.
            Some(Record::Siblings(_)) if key.element == Element::Expiry => {
                (true, change.version(Timestamp::ZERO, value))
            }
            Some(_) | None => (false, change.version(Timestamp::ZERO, value)),
        };
        if version.value.is_none() && !has_value {
            return Ok(());
        }

        let record = Record::Latest(version);
        self.elements().put(key, &record, change, store)
    }
}
