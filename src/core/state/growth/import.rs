//! Applies the pages of a parent to a child. Records keep their timestamps and change numbers, so the copies of all regions are equal.

use crate::model::store::{ColumnFamily, Store, StoreError, load, save, with_checksum};
use crate::state::migrate::Rule;
use crate::state::partition::PartitionData;
use crate::state::redis::arrivals::{LateEntries, entry_position};
use crate::state::tables::Tables;
use crate::state::{data_model, names};
use crate::{PartitionId, Read, Record};

use super::{Page, Progress, Scan};

pub(in crate::state) fn progress(
    partition: PartitionId,
    store: &impl Read,
) -> Result<Progress, StoreError> {
    Ok(load(store, ColumnFamily::Meta, &names::copy_progress(partition))?.unwrap_or_default())
}

impl Progress {
    /// Whether a page leaves no gap, and brings back nothing old.
    fn accepts(&self, page: &Page) -> bool {
        page.stage > self.sealed
            && page.as_of >= self.as_of
            && page.from.scan <= self.position.scan
            && (self.position.journal.is_none()
                || page.origin == self.origin && page.from.journal <= self.position.journal)
    }

    /// Notes how recent the rows are, after a page that follows the scan.
    fn catch_up(&mut self, page: &Page) {
        let next = (page.as_of, page.read_at);
        let (as_of, read_at) = if page.is_complete() { next } else { self.goal };
        if page.to.journal >= Some(as_of) {
            (self.current_at, self.goal) = (read_at, next);
        }
    }
}

/// Applies [`Command::Import`](crate::Command::Import).
pub(in crate::state) fn import(
    data: &mut PartitionData,
    page: &Page,
    store: &mut impl Store,
) -> Result<(), StoreError> {
    let mut progress = progress(data.id(), store)?;

    // Such a page may lack the changes to the last rows that this child has.
    let ends_early = Rule::SparsePages.is_in(data.state().cluster_version)
        && page.to.scan < progress.position.scan;
    if ends_early || !progress.accepts(page) {
        return Ok(());
    }

    data.tables_mut().begin_import();
    let imported = import_rows(data, page, store);
    data.tables_mut().end_import();
    imported?;

    (progress.origin, progress.as_of, progress.percent) = (page.origin, page.as_of, page.percent);
    progress.position.journal = progress.position.journal.max(page.to.journal);
    progress.position.scan = progress.position.scan.max(page.to.scan.clone());
    // A child gets no sweeps, because nothing may expire in it.
    data.garbage_mut().refill(store)?;
    Tables::new(data).sweep_tables(store)?;
    data.garbage_mut().refill(store)?;
    if page.to.scan == Scan::Done && data.garbage().unfinished_table().is_none() {
        progress.catch_up(page);
        if let Some(inheritance) = &page.supplement.inheritance {
            data.inherit(inheritance.clone());
            Tables::new(data).inherit_shards(&inheritance.shards, page.read_at, store)?;
            progress.ancestors.clone_from(&inheritance.ancestors);
            progress.sealed = page.stage;
        }
    }
    save(
        store,
        ColumnFamily::Meta,
        names::copy_progress(data.id()),
        &progress,
    );
    Ok(())
}

fn import_rows(
    data: &mut PartitionData,
    page: &Page,
    store: &mut impl Store,
) -> Result<(), StoreError> {
    for (key, record) in &page.records {
        let record = if data_model::is_dropped(data, key, store)? {
            None
        } else {
            record.as_ref()
        };
        if data.replace(key, record, page.read_at, store)?
            && matches!(record, Some(Record::Clear(_)))
        {
            data.garbage_mut().add_clear(key, store);
        }
    }

    for (key, turn) in &page.supplement.turns {
        if let Some(position) = entry_position(&key.element) {
            LateEntries::of(data.id(), &key.key).note(position, *turn, store)?;
        }
    }

    data.garbage_mut()
        .sweep_responses(page.responses_until, usize::MAX, store)?;
    for response in &page.responses {
        if response.value.is_empty() {
            // Its key may have a later response by now.
            let entry = names::idempotency_expires(data.id(), response.until, response.id);
            if store.get(ColumnFamily::Meta, &entry)?.is_some() {
                data.forget_response(response.id, response.until, store);
            }
            continue;
        }

        data.index_response(response.until, response.id, response.place, store);
        let name = names::idempotency(data.id(), response.id);
        let stored = with_checksum(ColumnFamily::Meta, &name, &response.value);
        store.set(ColumnFamily::Meta, name, Some(stored));
    }
    Ok(())
}
