//! Writes records into heads and spilled rows, and converts plain rows.

use std::ops::ControlFlow;
use std::rc::Rc;

use bytes::Bytes;

use crate::model::element::{EXPIRY, split_stored};
use crate::model::store::ColumnFamily::{Meta, Records};
use crate::model::store::{ColumnFamily, Order, Read, Span, Store, StoreError, Visit, save};
use crate::state::key_index::{self, Kind};
use crate::state::load_record;
use crate::state::merge::partition_span;
use crate::state::names;
use crate::state::redis::view::{KeyTime, KeyView};
use crate::{Element, PartitionId, Record, RecordKey, Timestamp};

use super::census::{Census, Presence};
use super::head::{Head, head_name};
use super::layout::{Converted, RowLayout, Scan};
use super::reader;
use super::section::Section;
use super::summary::Summary;

/// A write reads at most this many records to learn whether its key exists.
const HIDDEN_RECORDS_MAX: usize = 64;
/// The bounds of live records are narrowed after `head_bytes_max / HEAD_BYTES_PER_REMOVAL` removals.
const HEAD_BYTES_PER_REMOVAL: usize = 8;

/// The store of a state machine. It never [skips tombstones](Read::scan_live), so that all replicas read the same.
///
/// A head is written when another key is changed, and by [`RecordWriter::finish`].
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(in crate::state) struct RecordWriter<'a> {
    partition: PartitionId,
    rows: &'a mut dyn Store,
    layout: RowLayout,
    head_bytes_max: usize,
    has_summaries: bool,
    has_key_index: bool,
    /// Whether [`RowLayout::edited`] differs from its row.
    is_dirty: bool,
    /// The census, if it has changed.
    census: Option<Census>,
    /// The first error of a write. Writes can fail because they read the head first.
    outcome: Result<(), StoreError>,
}

impl<'a> RecordWriter<'a> {
    pub(in crate::state) fn new(
        partition: PartitionId,
        rows: &'a mut dyn Store,
        converted: Converted,
        head_bytes_max: usize,
    ) -> Self {
        Self {
            partition,
            rows,
            layout: RowLayout::new(converted),
            head_bytes_max,
            has_summaries: false,
            has_key_index: false,
            is_dirty: false,
            census: None,
            outcome: Ok(()),
        }
    }

    /// Says whether the replica keeps summaries, which a changed head then deletes.
    pub(in crate::state) fn with_summaries(self, has_summaries: bool) -> Self {
        Self {
            has_summaries,
            ..self
        }
    }

    /// Says whether the replica keeps an [index of keys](key_index), which then follows their presence.
    pub(in crate::state) fn with_key_index(self, has_key_index: bool) -> Self {
        Self {
            has_key_index,
            ..self
        }
    }

    /// Writes the last head. If this fails, nothing that was written may be committed.
    pub(in crate::state) fn finish(mut self) -> Result<(), StoreError> {
        self.flush()?;
        if let Some(census) = &self.census {
            save(self.rows, Meta, names::census(self.partition), census);
        }
        self.outcome
    }

    /// Converts about `budget` plain rows; a row counts once more for each KiB. Returns the new progress.
    pub(in crate::state) fn convert(mut self, mut budget: usize) -> Result<Converted, StoreError> {
        let partition = self.partition;
        let span = match &self.layout.converted {
            Converted::Nothing => partition_span(partition, 1),
            Converted::Before(next) => partition_span(partition, 1).starting_at(next),
            Converted::All => return Ok(Converted::All),
        };
        let (mut plain, mut converted) = (Vec::new(), Converted::All);
        self.rows.range(Records, &span, &mut |name, record| {
            if budget == 0 {
                converted = Converted::Before(Bytes::copy_from_slice(name));
                return ControlFlow::Break(());
            }
            budget = budget.saturating_sub(1 + (name.len() + record.len()) / 1024);
            plain.push((name.to_vec(), record.clone()));
            ControlFlow::Continue(())
        })?;
        for (name, record) in plain {
            let Some((key, element)) = split_stored(&name) else {
                return Err(StoreError::Damaged {
                    space: Records,
                    name,
                });
            };
            let is_large_value = element.is_empty() && record.len() > self.head_bytes_max;
            let head = self.edit(key)?;
            if is_large_value || head.is_spilled(element) {
                self.is_dirty |= head.count(element, None, Some(&record));
            } else {
                self.rows.set(Records, name.clone(), None);
                self.write_inline(key, element, Some(record))?;
            }
        }
        save(self.rows, Meta, names::heads(partition), &converted);
        self.finish().map(|()| converted)
    }

    /// Moves the bounds in the head of a key to rows that exist.
    pub(in crate::state) fn narrow_bounds(&mut self, key: &[u8]) -> Result<(), StoreError> {
        if self.layout.split(key).is_none() {
            return Ok(());
        }

        let mut sections = self.edit(key)?.spilled.clone();
        for (section, spilled) in &mut sections {
            spilled.forget_deleted_names(key, *section, self.rows)?;
        }

        let before = std::mem::replace(&mut self.edit(key)?.spilled, sections.clone());
        self.is_dirty |= before != sections;
        Ok(())
    }

    /// The summary of a value, if it has one.
    pub(in crate::state) fn summary(&mut self, name: &[u8]) -> Result<Option<Summary>, StoreError> {
        // A changed head deletes its summary only when it is written.
        self.flush()?;
        Summary::load(self.partition, name, self.rows)
    }

    /// Empties a value without reading it. Nothing may have been written since its summary was read.
    pub(in crate::state) fn empty_value(
        &mut self,
        name: &[u8],
        summary: &Summary,
    ) -> Result<(), StoreError> {
        if let Some(row) = &summary.head {
            let head = Head::decode(name.to_vec(), &head_name(name), row)?;
            self.layout.cached.replace(Some(Rc::new(head)));
        }
        self.rows
            .set(Records, name.to_vec(), Some(summary.emptied.clone()));
        Ok(())
    }

    /// Finishes the changes of a key, and returns its head row.
    pub(in crate::state) fn finish_key(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if self.layout.converted == Converted::Nothing {
            return Ok(None);
        }

        self.edit(key)?;
        Ok(self.flush()?.and_then(|head| head.encode().1))
    }

    fn write(&mut self, name: Vec<u8>, record: Option<Bytes>) -> Result<(), StoreError> {
        if let Some((key, element)) = self.layout.split(&name) {
            if !self.edit(key)?.is_spilled(element) {
                return self.write_inline(key, element, record);
            }
            let before = self.rows.get(Records, &name)?;
            self.is_dirty |= self
                .edit(key)?
                .count(element, before.as_ref(), record.as_ref());
        }
        self.rows.set(Records, name, record);
        Ok(())
    }

    fn write_inline(
        &mut self,
        key: &[u8],
        element: &[u8],
        record: Option<Bytes>,
    ) -> Result<(), StoreError> {
        let bytes_max = self.head_bytes_max;
        let head = self.edit(key)?;
        head.set(element, record);
        for (element, record) in head.spill(bytes_max) {
            self.rows
                .set(Records, [key, &element].concat(), Some(record));
        }
        self.is_dirty = true;
        Ok(())
    }

    fn edit(&mut self, key: &[u8]) -> Result<&mut Head, StoreError> {
        let head = self.layout.head(key, self.rows)?;
        if self.layout.edited.as_ref().is_some_and(|it| it.key != key) {
            self.flush()?;
        }
        // The cached head may be this one, or the one that was just written.
        self.layout.cached.take();
        Ok(Rc::make_mut(self.layout.edited.insert(head)))
    }

    /// Writes the edited head, and returns it.
    fn flush(&mut self) -> Result<Option<Rc<Head>>, StoreError> {
        let Some(mut edited) = self.layout.edited.take() else {
            return Ok(None);
        };
        let mut removals_max = self.head_bytes_max / HEAD_BYTES_PER_REMOVAL;
        if !edited.spilled.is_empty() && edited.may_hide() {
            // The census must find its first live record.
            removals_max = removals_max.min(HIDDEN_RECORDS_MAX / 4);
        }
        let Head { key, spilled, .. } = Rc::make_mut(&mut edited);
        for (section, spilled) in spilled {
            if spilled.removals > removals_max as u64 {
                spilled.narrow(key, *section, self.rows)?;
            }
        }
        self.count_key(&mut edited)?;
        if std::mem::take(&mut self.is_dirty) {
            let (name, row) = edited.encode();
            self.rows.set(Records, name, row);

            // A summary has a copy of the head.
            if self.has_summaries && edited.spilled.contains_key(&Section::Value) {
                self.rows
                    .set(Meta, names::summary(self.partition, &edited.key), None);
            }
        }
        Ok(Some(edited))
    }

    /// Updates the presence of a key, the census and the index of keys.
    fn count_key(&mut self, head: &mut Rc<Head>) -> Result<(), StoreError> {
        let presence = match Presence::of_plain(head) {
            Some(presence) => presence,
            None => Presence::read(
                self.partition,
                head,
                &reader::Records::of_head(self.partition, head, self.rows),
            )?,
        };
        if presence != head.presence {
            let census = match &mut self.census {
                Some(census) => census,
                None => self.census.insert(Census::load(self.partition, self.rows)?),
            };
            let key = head.client_key();
            census.replace(&key, head.presence, presence);

            if self.has_key_index
                && let Some(kind) = Kind::of_redis_key(&key)
            {
                let change = [head.presence, presence];
                key_index::on_presence_changed(
                    self.partition,
                    (kind, &head.key),
                    change,
                    self.rows,
                );
            }

            Rc::make_mut(head).presence = presence;
            self.is_dirty = true;
        }
        Ok(())
    }
}

impl Read for RecordWriter<'_> {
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
}

impl Store for RecordWriter<'_> {
    fn set(&mut self, space: ColumnFamily, name: Vec<u8>, value: Option<Bytes>) {
        if space != Records {
            self.rows.set(space, name, value);
        } else if self.outcome.is_ok() {
            self.outcome = self.write(name, value);
        }
    }
}

impl Presence {
    /// The presence of a key, if its head alone tells it.
    fn of_plain(head: &Head) -> Option<Self> {
        if !head.has_live_data() {
            return Some(Self::Absent);
        }
        (!head.may_hide() && !head.may_have(&[EXPIRY])).then_some(Self::Persistent)
    }

    /// Reads the presence of a key that has an expiry, a floor or a clear.
    fn read(
        partition: PartitionId,
        head: &Head,
        records: &reader::Records<'_>,
    ) -> Result<Self, StoreError> {
        let (keyspace, key) = (partition.records(), &head.client_key());
        let expiry = load_record(
            keyspace,
            &RecordKey::new(key.clone(), Element::Expiry),
            records,
        )?;
        if matches!(&expiry, Some(Record::Latest(it)) if it.value.is_some() && it.expires.is_some())
        {
            // A sweep of cluster version 6 has left the expiry, and has taken it out of the index.
            return Ok(Self::Unknown);
        }
        let view =
            KeyView::with_record(keyspace, key, expiry.as_ref(), KeyTime::default(), records)?
                .before_deadline();
        let (existing, mut budget) = (Self::existing(view.deadline()), HIDDEN_RECORDS_MAX);
        if !head.may_hide() && view.lowest_mark() == Timestamp::ZERO {
            return Ok(existing);
        }
        Ok(match view.type_within(&mut budget, records)? {
            Some(Some(_)) => existing,
            Some(None) => Self::Absent,
            None => Self::Unknown,
        })
    }
}
