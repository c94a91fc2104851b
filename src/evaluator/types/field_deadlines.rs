//! The deadlines of a hash's fields in memory. Times are in milliseconds since 1970.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sterna_core::state::FieldTtlChange;
use sterna_core::{Element, KeyChange, Wall};

use super::long_names;
use super::value::element_bytes;

/// What a deadline costs in memory besides the name of its field, in bytes.
const MEMORY_BYTES: usize = 128;
/// What it takes in the log besides that name.
const LOG_BYTES: usize = 12;

#[derive(Clone, Debug, Default)]
pub(super) struct FieldDeadlines {
    by_name: BTreeMap<Bytes, u64>,
    by_time: BTreeSet<(u64, Bytes)>,
    /// What the next update says about the deadlines.
    changes: BTreeMap<Bytes, FieldTtlChange>,
    bytes: usize,
    written: usize,
}

impl FieldDeadlines {
    pub(super) fn get(&self, name: &Bytes) -> Option<u64> {
        self.by_name.get(name).copied()
    }

    /// The earliest deadline, and its field.
    pub(super) fn first(&self) -> Option<&(u64, Bytes)> {
        self.by_time.first()
    }

    /// All deadlines, the earliest first.
    pub(super) fn times(&self) -> impl Iterator<Item = u64> {
        self.by_time.iter().map(|(at, _)| *at)
    }

    /// Notes a deadline that the store has already, or that ends with the value of its field.
    pub(super) fn load(&mut self, name: &Bytes, at: Option<u64>) {
        self.changes.remove(name);
        if let Some((name, before)) = self.by_name.remove_entry(name) {
            self.bytes -= name.len() + MEMORY_BYTES;
            self.by_time.remove(&(before, name));
        }

        if let Some(at) = at {
            // Copy the name: it may be a slice of a large buffer.
            let name = Bytes::copy_from_slice(name);
            self.bytes += name.len() + MEMORY_BYTES;
            self.by_name.insert(name.clone(), at);
            self.by_time.insert((at, name));
        }
    }

    /// Sets or removes a deadline.
    pub(super) fn set(&mut self, name: &Bytes, at: Option<u64>) {
        self.load(name, at);
        let until = |at: u64| FieldTtlChange::Until(Wall(at.saturating_mul(1000)));
        self.write(name, at.map_or(FieldTtlChange::Persist, until));
    }

    /// Lets a field keep its deadline, although its value is written.
    pub(super) fn keep(&mut self, name: &Bytes) {
        if self.by_name.contains_key(name) && !self.changes.contains_key(name) {
            self.write(name, FieldTtlChange::Keep);
        }
    }

    fn write(&mut self, name: &Bytes, change: FieldTtlChange) {
        self.changes.insert(name.clone(), change);
        self.written += element_bytes(long_names::stored_bytes(name) + LOG_BYTES);
    }

    pub(super) fn size(&self) -> usize {
        self.bytes
    }

    pub(super) fn written(&self) -> usize {
        self.written
    }

    pub(super) fn take_change(&mut self, change: &mut KeyChange) {
        self.written = 0;
        for (name, ttl) in std::mem::take(&mut self.changes) {
            let element = Element::FieldDeadline(long_names::stored(&name));
            change.put.push((element, ttl.encode()));
        }
    }
}
