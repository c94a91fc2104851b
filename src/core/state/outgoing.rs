//! Collects records for another region, each with those that it depends on.

use crate::model::store::StoreError;
use crate::{PartitionId, Read, Record, RecordKey};

use super::data_model::Dependencies;
use super::read::{read_record, without_cleared};
use super::redis::plain::PlainKey;

/// Collects records for another region. Their dependencies may be from changes that have not arrived there.
#[derive(Debug)]
pub struct Outgoing {
    /// The records so far.
    pub records: Vec<(RecordKey, Option<Record>)>,
    /// Their approximate size.
    pub bytes: usize,
    /// The memory that they take beside their names and values.
    pub(super) overhead: usize,
    partition: PartitionId,
    dependencies: Dependencies,
}

impl Outgoing {
    /// An empty collection for the records of a partition.
    pub fn of(partition: PartitionId) -> Self {
        Self {
            records: Vec::new(),
            bytes: 0,
            overhead: 0,
            partition,
            dependencies: Dependencies::new(partition),
        }
    }

    /// Says that these records will be read, so that they need not be added as dependencies.
    pub(super) fn announce(&mut self, keys: &[RecordKey]) {
        self.dependencies.announce(keys);
    }

    /// Reads a record, and adds it.
    pub fn read(&mut self, key: RecordKey, store: &(impl Read + ?Sized)) -> Result<(), StoreError> {
        let was_sent = self.dependencies.has_sent(&key);
        let record = read_record(self.partition.records(), &key, store)?;
        self.add_dependencies(&key, record.as_ref(), store)?;
        if record.is_none() || !was_sent {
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

        let keyspace = self.partition.records();
        match PlainKey::of_value(keyspace, &key, name, store)? {
            Some(plain) => {
                if let Some((other, expiry)) = self.dependencies.of_plain(&key, plain) {
                    self.push(other, Some(expiry));
                }
            }
            None => self.add_dependencies(&key, Some(&record), store)?,
        }

        let record = without_cleared(keyspace, &key, Some(record), store)?;
        self.push(key, record);
        Ok(())
    }

    fn add_dependencies(
        &mut self,
        key: &RecordKey,
        record: Option<&Record>,
        store: &(impl Read + ?Sized),
    ) -> Result<(), StoreError> {
        for (other, record) in self.dependencies.of(key, record, store)? {
            self.push(other, Some(record));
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
