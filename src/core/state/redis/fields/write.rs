//! Keeps the deadlines of fields in step with the writes of their values, and sweeps expired fields.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::record::{Record, Siblings};
use crate::state::write::Change;
use crate::state::{KeyTime, KeyUpdate, KeyView, StateMachine, read_record};
use crate::store::{Store, StoreError};
use crate::{Element, KeyChange, Wall, codec};

use super::{FieldDeadline, NEVER, StoredField};

/// What a [`KeyChange`] puts into [`Element::FieldDeadline`].
///
/// Without one, an increment keeps the deadline, and any other write of the field removes it. To remove that element sweeps the field.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FieldTtlChange {
    /// The field keeps its deadline.
    Keep,
    /// The field expires at this time.
    Until(Wall),
    /// The field no longer expires.
    Persist,
}

impl FieldTtlChange {
    const FORMAT: u8 = 1;

    /// Its form in a [`KeyChange`].
    pub fn encode(self) -> Bytes {
        // Encoding cannot fail.
        codec::encode(Self::FORMAT, &self)
            .unwrap_or_default()
            .into()
    }
}

/// What an update does to one field.
#[derive(Clone, Copy, Default)]
struct FieldWrite {
    /// Whether its value is set or removed.
    is_replaced: bool,
    is_swept: bool,
    ttl: Option<FieldTtlChange>,
}

impl FieldWrite {
    fn all_of(elements: &KeyChange) -> BTreeMap<&Bytes, Self> {
        let removed = elements.remove.iter().map(|element| (element, None));
        let added = elements.add.iter().map(|(element, _)| (element, None));
        let put = elements.put.iter().map(|(it, value)| (it, Some(value)));

        let mut writes: BTreeMap<&Bytes, Self> = BTreeMap::new();
        for (element, value) in removed.chain(added).chain(put) {
            let Some(name) = element.field() else {
                continue;
            };
            let write = writes.entry(name).or_default();
            write.is_replaced |= matches!(element, Element::Field(_));
            if matches!(element, Element::FieldDeadline(_)) {
                write.is_swept = value.is_none();
                write.ttl = value.and_then(|it| codec::decode(FieldTtlChange::FORMAT, it).ok());
            }
        }
        writes
    }
}

impl StateMachine {
    /// Writes the deadlines of the fields that an update changes, and removes those fields first if they have expired. Call it just before
    /// the elements are changed.
    pub(in crate::state) fn update_field_deadlines(
        &mut self,
        update: &KeyUpdate,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let (keyspace, key) = (self.partition.records(), change.key);
        let now = update.time.now;

        for (name, write) in FieldWrite::all_of(&update.elements) {
            let deadlines = KeyView::plain(keyspace, key).field_deadlines(name, store)?;
            if deadlines.is_empty() && write.ttl.is_none() {
                continue;
            }

            // For the sweep, the key has not expired: another region may have renewed it.
            let time = if write.is_swept {
                KeyTime::default()
            } else {
                update.time
            };
            let view = KeyView::open(keyspace, key, time, store)?;
            let mut field = view.stored_field(name, deadlines, store)?;

            if field.ends_at().is_some_and(|at| at <= now) {
                self.write_element(Element::Field(name.clone()), None, change, store)?;
                self.reset(Element::FieldCounter(name.clone()), change, store)?;
                field.values.clear();
                field.sums.clear();
            }

            let mut deadline = field.next_deadline(write, change);
            if write.is_swept && deadline.take_if(|it| it.due_at() <= now).is_some() {
                self.remove_unshown_values(name, &field, change, store)?;
            }
            let value = deadline.map(|it| it.encode());
            self.write_element(Element::FieldDeadline(name.clone()), value, change, store)?;
        }
        Ok(())
    }

    /// Removes the values of a persistent field that only its deadlines have kept from being shown.
    fn remove_unshown_values(
        &mut self,
        name: &Bytes,
        field: &StoredField,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let Some(shown) = field.shown().filter(|_| field.values.len() > 1) else {
            return Ok(());
        };

        let key = change.element(Element::Field(name.clone()));
        let mut siblings = Siblings::of(read_record(self.partition.records(), &key, store)?);
        let later = siblings.versions.iter();
        let later = later.filter(|it| it.rank() > shown.rank());
        let later = later.map(|it| it.dot).collect();

        siblings.remove(&later, change.dot);
        self.put(key, &Record::Siblings(siblings), change, store)
    }
}

impl StoredField {
    /// The deadline that replaces all those of the field.
    fn next_deadline(&self, write: FieldWrite, change: &Change<'_>) -> Option<FieldDeadline> {
        let own = (change.timestamp, change.dot);
        let (at, chosen) = match write.ttl {
            Some(FieldTtlChange::Until(at)) => (at, own),
            Some(FieldTtlChange::Persist) => (NEVER, own),
            None if write.is_replaced => return None,
            Some(FieldTtlChange::Keep) | None => {
                let at = self.ends_at()?;
                let all = self.deadlines.iter();
                (at, all.max_by_key(|it| (it.at == at, it.chosen))?.chosen)
            }
        };

        let mut seen = self.seen();
        seen.add(change.dot);
        let shown = self.shown().filter(|_| self.values.len() > 1);
        Some(FieldDeadline {
            at,
            chosen,
            seen,
            shown: shown.map(|value| value.dot),
        })
    }
}
