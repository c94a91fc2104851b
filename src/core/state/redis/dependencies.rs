//! Which records of a Redis key go to another region together.

use std::collections::BTreeSet;

use crate::model::element::KeyType;
use crate::model::record::Record;
use crate::model::store::StoreError;
use crate::state::migrate::Rule;
use crate::state::read::read_record;
use crate::{Element, PartitionId, Read, RecordKey};

use super::fields::send::field_companions;
use super::plain::PlainKey;

/// An element is preceded by the floor, the birth of its collection, the value that a sum adds to, and the expiry.
#[derive(Debug)]
pub(in crate::state) struct KeyDependencies {
    partition: PartitionId,
    /// The dependencies that need not be added again.
    sent: BTreeSet<RecordKey>,
}

impl KeyDependencies {
    pub(in crate::state) fn new(partition: PartitionId) -> Self {
        Self {
            partition,
            sent: BTreeSet::new(),
        }
    }

    /// Whether this element concerns its whole key, and is repeated with the others.
    pub(in crate::state) fn may_include(element: &Element, cluster_version: u16) -> bool {
        matches!(element, Element::Floor | Element::Birth(_))
            || *element == Element::Expiry && Rule::CausalExpiry.is_in(cluster_version)
    }

    /// Says that these records will be read, so that their expiries need not be added as dependencies.
    pub(in crate::state) fn announce(&mut self, keys: &[RecordKey]) {
        let expiries = keys.iter().filter(|it| it.element == Element::Expiry);
        self.sent.extend(expiries.cloned());
    }

    pub(in crate::state) fn came_with_field(&self, key: &RecordKey) -> bool {
        key.element.field().is_some() && self.sent.contains(key)
    }

    /// The value of a plain key depends only on its expiry, and no record depends on that value.
    pub(in crate::state) fn of_plain(
        &mut self,
        key: &RecordKey,
        plain: PlainKey,
    ) -> Option<(RecordKey, Record)> {
        let record = plain.expiry?;
        let expiry = RecordKey::new(key.key.clone(), Element::Expiry);

        self.sent.insert(expiry.clone()).then_some((expiry, record))
    }

    pub(in crate::state) fn of(
        &mut self,
        key: &RecordKey,
        store: &(impl Read + ?Sized),
    ) -> Result<Vec<(RecordKey, Record)>, StoreError> {
        let mut needed = Vec::new();

        let creation = KeyType::of(&key.element).map(KeyType::creation);
        for element in [Element::Floor].into_iter().chain(creation) {
            let other = RecordKey::new(key.key.clone(), element);
            let is_needed = other != *key && self.sent.insert(other.clone());
            if is_needed && let Some(record) = read_record(self.partition.records(), &other, store)?
            {
                needed.push((other, record));
            }
        }

        // The receiver must not judge an element by a deadline that its sender has seen replaced.
        let expiry = RecordKey::new(key.key.clone(), Element::Expiry);
        if KeyType::of(&key.element).is_some()
            && self.sent.insert(expiry.clone())
            && let Some(record) = read_record(self.partition.records(), &expiry, store)?
        {
            needed.push((expiry, record));
        }

        if let Some(name) = key.element.field()
            && let deadlines = RecordKey::new(key.key.clone(), Element::FieldDeadline(name.clone()))
            && self.sent.insert(deadlines.clone())
        {
            for (other, record) in
                field_companions(self.partition.records(), key, deadlines, store)?
            {
                self.sent.insert(other.clone());
                needed.push((other, record));
            }
        }

        if matches!(
            key.element,
            Element::Value | Element::Floor | Element::Birth(_)
        ) {
            self.sent.insert(key.clone());
        }
        Ok(needed)
    }
}
