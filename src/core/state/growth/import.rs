//! Applies the pages of a parent to a child. Records keep their timestamps and change numbers, so the copies of all regions are equal.

use crate::model::store::{ColumnFamily, Store, StoreError, load, save, with_checksum};
use crate::state::growth::{Inheritance, Page, Progress, Scan};
use crate::state::{ChangeLog, StateMachine, names};
use crate::{Feature, Origin, PartitionId, Read, Record, State};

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

impl StateMachine {
    /// Applies [`Command::Import`](crate::Command::Import).
    pub(in crate::state) fn import(
        &mut self,
        page: &Page,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let mut progress = progress(self.partition, store)?;

        // Such a page may lack the changes to the last rows that this child has.
        let ends_early = Feature::SparsePages.is_in(self.state.cluster_version)
            && page.to.scan < progress.position.scan;
        if ends_early || !progress.accepts(page) {
            return Ok(());
        }

        self.is_importing = true;
        let imported = self.import_rows(page, store);
        self.is_importing = false;
        imported?;

        (progress.origin, progress.as_of, progress.percent) =
            (page.origin, page.as_of, page.percent);
        progress.position.journal = progress.position.journal.max(page.to.journal);
        progress.position.scan = progress.position.scan.max(page.to.scan.clone());
        // A child gets no sweeps, because nothing may expire in it.
        self.garbage.refill(store)?;
        self.sweep_tables(store)?;
        self.garbage.refill(store)?;
        if page.to.scan == Scan::Done && self.garbage.tables.first().is_none() {
            progress.catch_up(page);
            if let Some(inheritance) = &page.inheritance {
                self.inherit(inheritance.clone());
                self.inherit_shards(&inheritance.shards, page.read_at, store)?;
                progress.ancestors.clone_from(&inheritance.ancestors);
                progress.sealed = page.stage;
            }
        }
        save(
            store,
            ColumnFamily::Meta,
            names::copy_progress(self.partition),
            &progress,
        );
        Ok(())
    }

    fn import_rows(&mut self, page: &Page, store: &mut impl Store) -> Result<(), StoreError> {
        for (key, record) in &page.records {
            let record = if self.is_dropped(key, store)? {
                None
            } else {
                record.as_ref()
            };
            if self.replace(key, record, page.read_at, store)?
                && matches!(record, Some(Record::Clear(_)))
            {
                let entry = names::cleared(self.partition, &key.stored(self.partition.records()));
                self.garbage.cleared.add(entry, store);
            }
        }
        self.sweep_responses(page.responses_until, usize::MAX, store)?;
        for response in &page.responses {
            if response.value.is_empty() {
                // Its key may have a later response by now.
                let entry = names::idempotency_expires(self.partition, response.until, response.id);
                if store.get(ColumnFamily::Meta, &entry)?.is_some() {
                    self.forget(response.id, response.until, store);
                }
                continue;
            }

            self.index_response(response.until, response.id, response.place, store);
            let name = names::idempotency(self.partition, response.id);
            let stored = with_checksum(ColumnFamily::Meta, &name, &response.value);
            store.set(ColumnFamily::Meta, name, Some(stored));
        }
        Ok(())
    }

    /// Goes on from the parent's state, without its change logs. The parent may still use change numbers, so the incarnation is new.
    fn inherit(
        &mut self,
        Inheritance {
            state: mut parent,
            mut cache,
            ..
        }: Inheritance,
    ) {
        // The child of a stranded parent has waited for this.
        let origin = self.state.origin.or(parent.origin).map(|own| {
            let latest = parent.coverage.incarnations.entry(own.region).or_default();
            *latest = own.incarnation.max(latest.saturating_add(1));
            Origin {
                incarnation: *latest,
                ..own
            }
        });
        let logs = parent.coverage.applied.iter().map(|dot| {
            (
                dot.origin,
                ChangeLog {
                    start: dot.number,
                    bytes: 0,
                },
            )
        });
        cache.garbage_bytes = 0;
        self.state = State {
            cluster_version: self.state.cluster_version,
            last_applied: self.state.last_applied,
            live: self.state.live,
            origin,
            logs: logs.collect(),
            cache,
            ..parent
        };
    }
}
