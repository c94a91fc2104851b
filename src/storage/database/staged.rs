//! A batch that is not committed yet, readable on top of the committed state.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::{ColumnFamily, Order, Read, Span, Store, StoreError, Visit, overlay};
use tokio::time::Instant;

use crate::threads::BusySince;

/// This many changes, or rows of a scan, count as progress for the watchdog. A large command does not mean a slow disk: it takes as long
/// on every replica.
pub(crate) const CHANGES_PER_STEP: usize = 1024;

/// Changes by column family and name; `None` deletes.
pub(crate) type Batch = BTreeMap<ColumnFamily, BTreeMap<OrderedName, Option<Bytes>>>;

/// Sorts like the name. Most comparisons need only its first bytes, and follow no pointer.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct OrderedName<N = Vec<u8>>([u64; 3], pub(crate) N);

impl<N: AsRef<[u8]>> OrderedName<N> {
    pub(crate) fn new(name: N) -> Self {
        let mut head = [[0; 8]; 3];
        for (to, byte) in head.as_flattened_mut().iter_mut().zip(name.as_ref()) {
            *to = *byte;
        }
        Self(head.map(u64::from_be_bytes), name)
    }
}

/// A cached read: column family, name and value.
type CachedRead = (ColumnFamily, OrderedName, Option<Bytes>);

/// A store with a batch on top.
#[derive(Debug)]
pub(crate) struct StagedStore<'a, S> {
    base: &'a S,
    /// The last reads from `base`. Code that changes a value has usually just read it, and needs it again.
    last_read: RefCell<[Option<CachedRead>; 3]>,
    /// Reset after every [`CHANGES_PER_STEP`] changes.
    busy: &'a BusySince,
    changes: usize,
    pub(crate) batch: Batch,
}

impl<'a, S> StagedStore<'a, S> {
    pub(crate) fn new(base: &'a S, busy: &'a BusySince) -> Self {
        Self {
            base,
            last_read: RefCell::default(),
            busy,
            changes: 0,
            batch: Batch::new(),
        }
    }
}

impl<S: Read> Read for StagedStore<'_, S> {
    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let ordered = OrderedName::new(name.to_vec());
        if let Some(staged) = self
            .batch
            .get(&space)
            .and_then(|changes| changes.get(&ordered))
        {
            return Ok(staged.clone());
        }
        let mut last_read = self.last_read.borrow_mut();
        let is_wanted = |found: &mut CachedRead| found.0 == space && found.1 == ordered;
        let known = last_read
            .iter_mut()
            .find_map(|found| found.take_if(is_wanted));
        let found = match known {
            Some(found) => found,
            None => (space, ordered, self.base.get(space, name)?),
        };
        let value = found.2.clone();
        // Move the entry to the front. The others shift towards its old place, or the last one is dropped.
        last_read
            .iter_mut()
            .try_fold(found, |found, place| place.replace(found));
        Ok(value)
    }

    fn scan(
        &self,
        space: ColumnFamily,
        span: &Span,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        if span.is_empty() {
            return Ok(());
        }
        let (from, to) = span.bounds();
        let [from, to] = [from, to].map(|bound| bound.map(|name| OrderedName::new(name.to_vec())));
        let staged = self.batch.get(&space).into_iter();
        let staged = staged.flat_map(|changes| changes.range((from.as_ref(), to.as_ref())));
        let staged = staged.map(|(name, value)| (&name.1, value.clone()));
        overlay(order, order.arrange(staged), visit, |visit| {
            let mut rows = 0_usize;
            self.base.scan(space, span, order, &mut |name, value| {
                rows += 1;
                if rows.is_multiple_of(CHANGES_PER_STEP) {
                    self.busy.set(Some(Instant::now()));
                }
                visit(name, value)
            })
        })
    }
}

impl<S: Read> Store for StagedStore<'_, S> {
    fn set(&mut self, space: ColumnFamily, name: Vec<u8>, value: Option<Bytes>) {
        self.batch
            .entry(space)
            .or_default()
            .insert(OrderedName::new(name), value);
        self.changes += 1;
        if self.changes.is_multiple_of(CHANGES_PER_STEP) {
            self.busy.set(Some(Instant::now()));
        }
    }
}
