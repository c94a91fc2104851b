//! Collects records for another region, each with those that it depends on.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::element::KeyType;
use crate::model::store::StoreError;
use crate::model::tables::{Definition, FillId, ItemKey};
use crate::{Element, Feature, KeyspaceKind, PartitionId, Read, Record, RecordKey};

use super::read::{read_record, without_cleared};
use super::redis::fields::send::field_companions;

/// Collects records for another region.
///
/// In a Redis keyspace, an element is preceded by the records that it depends on: the floor, the birth of a collection, the value
/// that a sum adds to, and the expiry. They may be from changes that have not arrived. An item is preceded by the
/// definition of its table if that has a stream, or the receiver's stream could miss it.
#[derive(Debug)]
pub struct Outgoing {
    /// The records so far.
    pub records: Vec<(RecordKey, Option<Record>)>,
    /// Their approximate size.
    pub bytes: usize,
    /// The memory that they take beside their names and values.
    pub(super) overhead: usize,
    partition: PartitionId,
    has_dependencies: bool,
    /// Whether every expiry is a dependency. At cluster version 8, only its removal by the sweep is.
    sends_expiries: bool,
    /// The dependencies that need not be added again.
    sent: BTreeSet<RecordKey>,
    /// For each table so far: its definition and the record of that, if it has a stream and is not added yet.
    definitions: BTreeMap<String, Option<(Definition, Record)>>,
}

impl Outgoing {
    /// No records yet, of a partition with this cluster version.
    pub fn new(partition: PartitionId, cluster_version: u16) -> Self {
        Self {
            records: Vec::new(),
            bytes: 0,
            overhead: 0,
            partition,
            has_dependencies: partition.kind() == KeyspaceKind::Redis
                && Feature::Floors.is_in(cluster_version),
            sends_expiries: Feature::CausalExpiry.is_in(cluster_version),
            sent: BTreeSet::new(),
            definitions: BTreeMap::new(),
        }
    }

    /// Says that these records will be read, so that their expiries need not be added as dependencies.
    pub(super) fn announce(&mut self, keys: &[RecordKey]) {
        if self.sends_expiries {
            let expiries = keys.iter().filter(|it| it.element == Element::Expiry);
            self.sent.extend(expiries.cloned());
        }
    }

    /// Reads a record, and adds it.
    pub fn read(&mut self, key: RecordKey, store: &(impl Read + ?Sized)) -> Result<(), StoreError> {
        let came_with_field = key.element.field().is_some() && self.sent.contains(&key);
        self.add_dependencies(&key, store)?;
        let record = read_record(self.partition.records(), &key, store)?;
        self.add_definition(&key, record.as_ref(), store)?;
        if record.is_none() || !came_with_field {
            self.push(key, record);
        }
        Ok(())
    }

    /// Adds a record that was found under this stored key.
    pub(super) fn push_stored(
        &mut self,
        name: &[u8],
        record: Record,
        store: &impl Read,
    ) -> Result<(), StoreError> {
        let Some(key) = RecordKey::of_stored(name) else {
            return Ok(());
        };

        self.add_dependencies(&key, store)?;
        self.add_definition(&key, Some(&record), store)?;
        let record = without_cleared(self.partition.records(), &key, Some(record), store)?;
        self.push(key, record);
        Ok(())
    }

    fn add_definition(
        &mut self,
        key: &RecordKey,
        record: Option<&Record>,
        store: &(impl Read + ?Sized),
    ) -> Result<(), StoreError> {
        let Some((table, generation, _)) = ItemKey::of_record(key) else {
            return Ok(());
        };
        if !self.definitions.contains_key(table) {
            let name = Definition::key(table);
            let stored = read_record(self.partition.records(), &name, store)?;
            let definition = Definition::with_stream(&name, stored.as_ref());
            self.definitions
                .insert(table.to_owned(), definition.zip(stored));
        }

        // The definition of a restored table would stop the old one while its items are still on their way.
        let is_needed = |(definition, _): &mut (Definition, Record)| {
            let is_restored = FillId::of(table, generation).is_some()
                && matches!(record, Some(Record::Latest(it)) if it.timestamp.micros < definition.created.0);
            definition.table.version.generation == generation && !is_restored
        };
        if let Some((_, stored)) = self
            .definitions
            .get_mut(table)
            .and_then(|it| it.take_if(is_needed))
        {
            self.push(Definition::key(table), Some(stored));
        }
        Ok(())
    }

    fn add_dependencies(
        &mut self,
        key: &RecordKey,
        store: &(impl Read + ?Sized),
    ) -> Result<(), StoreError> {
        if !self.has_dependencies {
            return Ok(());
        }

        let creation = KeyType::of(&key.element).map(KeyType::creation);
        for element in [Element::Floor].into_iter().chain(creation) {
            let other = RecordKey::new(key.key.clone(), element);
            let is_needed = other != *key && self.sent.insert(other.clone());
            if is_needed && let Some(record) = read_record(self.partition.records(), &other, store)?
            {
                self.push(other, Some(record));
            }
        }

        // The receiver must not judge an element by a deadline that its sender has seen replaced.
        let expiry = RecordKey::new(key.key.clone(), Element::Expiry);
        if KeyType::of(&key.element).is_some()
            && self.sent.insert(expiry.clone())
            && let Some(record) = read_record(self.partition.records(), &expiry, store)?
            && (self.sends_expiries || matches!(record, Record::Expired(_)))
        {
            self.push(expiry, Some(record));
        }

        if let Some(name) = key.element.field()
            && let deadlines = RecordKey::new(key.key.clone(), Element::FieldDeadline(name.clone()))
            && self.sent.insert(deadlines.clone())
        {
            for (other, record) in
                field_companions(self.partition.records(), key, deadlines, store)?
            {
                self.sent.insert(other.clone());
                self.push(other, Some(record));
            }
        }

        if matches!(
            key.element,
            Element::Value | Element::Floor | Element::Birth(_)
        ) {
            self.sent.insert(key.clone());
        }
        Ok(())
    }

    fn push(&mut self, key: RecordKey, record: Option<Record>) {
        self.bytes += key.size() + record.as_ref().map_or(0, Record::size);
        self.overhead += overhead_of(record.as_ref());
        self.records.push((key, record));
    }
}

/// The memory that a record in a batch takes beside its name and values.
pub(super) fn overhead_of(record: Option<&Record>) -> usize {
    let of_list = match record {
        Some(Record::Siblings(siblings)) => size_of_val(siblings.versions.as_slice()),
        Some(Record::Counter(sums)) => size_of_val(sums.as_slice()),
        Some(Record::Clear(clear)) => size_of_val(clear.trims.as_slice()),
        Some(Record::Latest(_) | Record::Conflict(_) | Record::Expired(_)) | None => 0,
    };
    size_of::<(RecordKey, Option<Record>)>() + of_list
}
