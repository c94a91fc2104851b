//! A store that counts what is asked of it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Deref;

use bytes::Bytes;
use sterna_core::{ColumnFamily, Memory, Order, Read, Span, Store, StoreError, Visit};

/// What the cost of a command follows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Cost {
    pub(crate) lookups: usize,
    pub(crate) scans: usize,
    /// As in the server, a row counts once for each round that writes or deletes it.
    pub(crate) rows: usize,
    /// The size of the largest row of an earlier round that a lookup has found.
    pub(crate) largest_read: usize,
}

/// The store during one round.
pub(crate) struct Counting<'a, S> {
    store: S,
    cost: &'a RefCell<Cost>,
    /// Lookups of records, and rows that scans have found.
    pub(crate) reads: Cell<usize>,
    written: BTreeSet<Vec<u8>>,
}

impl<'a, S> Counting<'a, S> {
    pub(crate) fn new(store: S, cost: &'a RefCell<Cost>) -> Self {
        Self {
            store,
            cost,
            reads: Cell::new(0),
            written: BTreeSet::new(),
        }
    }
}

impl<S: Deref<Target = Memory>> Read for Counting<'_, S> {
    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.cost.borrow_mut().lookups += 1;
        self.reads
            .update(|reads| reads + usize::from(space == ColumnFamily::Records));

        let found = self.store.get(space, name)?;
        if let Some(row) = found.as_ref().filter(|_| !self.written.contains(name)) {
            let mut cost = self.cost.borrow_mut();
            cost.largest_read = cost.largest_read.max(row.len());
        }
        Ok(found)
    }

    fn scan(
        &self,
        space: ColumnFamily,
        span: &Span,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.cost.borrow_mut().scans += 1;
        self.store.scan(space, span, order, &mut |name, value| {
            self.reads.update(|reads| reads + 1);
            visit(name, value)
        })
    }
}

impl Store for Counting<'_, &mut Memory> {
    fn set(&mut self, space: ColumnFamily, name: Vec<u8>, value: Option<Bytes>) {
        self.cost.borrow_mut().rows += usize::from(self.written.insert(name.clone()));
        self.store.set(space, name, value);
    }
}
