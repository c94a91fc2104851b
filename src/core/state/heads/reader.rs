//! Reads the records of a partition, and what their heads have counted.

use std::rc::Rc;

use bytes::Bytes;

use crate::model::element::stored_key;
use crate::model::store::{ColumnFamily, KeyShape, Order, Read, Span, StoreError, Visit};
use crate::state::{KeyType, names};
use crate::{Element, PartitionId, RecordKey};

use super::census::{Census, Presence};
use super::head::{Head, Spilled, end_of, head_name};
use super::layout::{Converted, RowLayout, Scan};
use super::section::Section;
use super::summary::{EmptiedValue, Summary};

/// A store in which each record of a partition seems to have a row of its own.
pub struct Records<'a> {
    partition: PartitionId,
    rows: &'a dyn Read,
    layout: RowLayout,
}

impl<'a> Records<'a> {
    /// Reads how a partition is stored.
    pub fn open(partition: PartitionId, rows: &'a dyn Read) -> Result<Self, StoreError> {
        let layout = RowLayout::new(Converted::load(partition, rows)?);
        Ok(Self {
            partition,
            rows,
            layout,
        })
    }

    /// A view for reading the records of a head that is not written yet.
    pub(super) fn of_head(partition: PartitionId, head: &Rc<Head>, rows: &'a dyn Read) -> Self {
        let mut layout = RowLayout::new(Converted::All);
        layout.edited = Some(Rc::clone(head));
        Self {
            partition,
            rows,
            layout,
        }
    }

    /// If the value of a key has a summary, calls `read` with records in which that value is empty.
    pub fn with_emptied_value<T>(
        &self,
        key: &[u8],
        read: impl FnOnce(&Records<'_>) -> T,
    ) -> Result<Option<T>, StoreError> {
        let name = stored_key(self.partition.records(), key);
        let Some(summary) = Summary::load(self.partition, &name, self.rows)? else {
            return Ok(None);
        };

        let records = Records {
            partition: self.partition,
            rows: &EmptiedValue {
                name,
                summary,
                rows: self.rows,
            },
            layout: RowLayout::new(Converted::All),
        };
        Ok(Some(read(&records)))
    }

    /// The numbers of keys, unless some have no heads yet, or are [`Presence::Unknown`].
    pub fn census(&self) -> Result<Option<Census>, StoreError> {
        let census = Census::load(self.partition, self.rows)?;
        Ok((self.layout.converted == Converted::All && census.unknown == 0).then_some(census))
    }

    /// How the census counts a key.
    pub fn presence(&self, key: &[u8]) -> Result<Presence, StoreError> {
        Ok(self
            .head(key)?
            .map_or(Presence::Unknown, |head| head.presence))
    }

    /// The head of a client's key, unless the key may have plain rows.
    fn head(&self, key: &[u8]) -> Result<Option<Rc<Head>>, StoreError> {
        self.head_of_stored(&stored_key(self.partition.records(), key))
    }

    fn head_of_stored(&self, key: &[u8]) -> Result<Option<Rc<Head>>, StoreError> {
        let is_converted = match &self.layout.converted {
            Converted::Nothing => false,
            partly @ Converted::Before(_) => partly.contains(&end_of(key)),
            Converted::All => true,
        };
        is_converted
            .then(|| self.layout.head(key, self.rows))
            .transpose()
    }

    /// Whether a key may have any record.
    pub fn may_have(&self, key: &[u8]) -> Result<bool, StoreError> {
        Ok(self.head(key)?.is_none_or(|head| !head.is_empty()))
    }

    /// How many elements of a type a key has that are not removed, whatever their marks. `None` if only reading them can tell.
    pub(in crate::state) fn count(
        &self,
        key: &Bytes,
        key_type: KeyType,
    ) -> Result<Option<u64>, StoreError> {
        let (Some(head), Some(collection)) = (self.head(key)?, key_type.collection()) else {
            return Ok(None);
        };
        let clear = RecordKey::new(key.clone(), Element::Clear(collection));
        let unswept = names::cleared(self.partition, &clear.stored(self.partition.records()));
        if self.rows.get(ColumnFamily::Meta, &unswept)?.is_some() {
            return Ok(None);
        }
        let counts = Section::of_elements(key_type)
            .iter()
            .map(|it| head.live(*it));
        let mut counts = counts.filter(|count| *count > 0);
        let count = counts.next().unwrap_or(0);
        Ok(counts.next().is_none().then_some(count))
    }
}

impl Read for Records<'_> {
    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.layout.get(space, name, self.rows)
    }

    fn scan(
        &self,
        space: ColumnFamily,
        span: &Span,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.layout
            .scan(space, Scan::all(span, order), self.rows, visit)
    }

    fn scan_live(&self, span: &Span, order: Order, visit: Visit<'_>) -> Result<(), StoreError> {
        let scan = Scan {
            span,
            order,
            may_skip_tombstones: true,
        };
        self.layout
            .scan(ColumnFamily::Records, scan, self.rows, visit)
    }

    fn key_shape(&self, name: &[u8]) -> Result<KeyShape, StoreError> {
        let head = self.head_of_stored(name)?;
        Ok(head.map_or(KeyShape::Unknown, |head| head.shape()))
    }
}

/// Counts the spilled records of each key again, and compares that with its head. Also takes the census again.
#[derive(Default)]
pub(in crate::state) struct Recount {
    /// The stored head of the current key, and one that has counted its rows so far.
    heads: Option<(Rc<Head>, Head)>,
    census: Census,
}

impl Recount {
    /// Counts the next record of the partition.
    pub(in crate::state) fn add(
        &mut self,
        name: &[u8],
        record: &Bytes,
        records: &Records<'_>,
    ) -> Result<(), StoreError> {
        let Some((key, element)) = records.layout.split(name) else {
            return Ok(());
        };
        if self
            .heads
            .as_ref()
            .is_none_or(|(stored, _)| stored.key != key)
        {
            self.finish_key()?;
            self.heads = Some((
                records.layout.head(key, records.rows)?,
                Head::empty(key.to_vec()),
            ));
        }
        if let Some((_, counted)) = self
            .heads
            .as_mut()
            .filter(|(stored, _)| stored.get(element).is_none())
        {
            counted.count(element, None, Some(record));
        }
        Ok(())
    }

    /// Checks the last key and the census.
    pub(in crate::state) fn finish(mut self, records: &Records<'_>) -> Result<(), StoreError> {
        self.finish_key()?;
        if self.census == Census::load(records.partition, records.rows)? {
            return Ok(());
        }
        Err(StoreError::Damaged {
            space: ColumnFamily::Meta,
            name: names::census(records.partition),
        })
    }

    /// Checks the key whose records were added last.
    pub(in crate::state) fn finish_key(&mut self) -> Result<(), StoreError> {
        let Some((stored, counted)) = self.heads.take() else {
            return Ok(());
        };
        self.census
            .replace(&stored.client_key(), Presence::Absent, stored.presence);
        let agree = |(stored, counted): (&Spilled, &Spilled)| {
            let is_within = stored.first <= counted.first && counted.last <= stored.last;
            (stored.rows, stored.live) == (counted.rows, counted.live)
                && (is_within || counted.live == 0)
        };
        if stored.spilled.keys().eq(counted.spilled.keys())
            && stored
                .spilled
                .values()
                .zip(counted.spilled.values())
                .all(agree)
        {
            return Ok(());
        }
        Err(StoreError::Damaged {
            space: ColumnFamily::Records,
            name: head_name(&stored.key),
        })
    }
}
