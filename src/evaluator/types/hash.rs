//! Hashes.

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::state::{ElementValue, KeyType};
use sterna_core::{Element, KeyChange};

use super::counter_text::CounterText;
use super::field_deadlines::FieldDeadlines;
use super::hash_ordered::HashOrdered;
use super::list::InsertId;
use super::long_names::is_long;
use super::value::{Kind, Value, element_bytes, named_removal_bytes};

/// The fields of a hash.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hash {
    fields: HashOrdered<CounterText>,
    /// Fields that were set or added to.
    changed: BTreeSet<Bytes>,
    /// Fields that were removed, and perhaps set again.
    removed: BTreeSet<Bytes>,
    /// `None` until a field has a deadline.
    deadlines: Option<Box<FieldDeadlines>>,
    bytes: usize,
    written: usize,
    edits: u64,
}

/// What a field costs in memory, in bytes.
fn cost(name: &Bytes, field: &CounterText) -> usize {
    if field.is_absent() {
        0
    } else {
        name.len() + field.size()
    }
}

impl Hash {
    pub(crate) fn len(&self) -> usize {
        self.fields.len()
    }

    pub(crate) fn get(&self, name: &Bytes) -> Option<Bytes> {
        self.fields.get(name).map(CounterText::text)
    }

    /// The fields with their values.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&Bytes, Bytes)> {
        self.fields.iter().map(|(name, value)| (name, value.text()))
    }

    /// See [`HashOrdered::scan`].
    pub(crate) fn scan(&self, cursor: u64, count: usize) -> (Vec<(&Bytes, Bytes)>, u64) {
        let (page, next) = self.fields.scan(cursor, count, |value| value.text().len());
        let texts = page.into_iter().map(|(name, value)| (name, value.text()));
        (texts.collect(), next)
    }

    pub(crate) fn random(&self, rng: &mut fastrand::Rng) -> Option<(&Bytes, Bytes)> {
        let (name, value) = self.fields.random(rng)?;
        Some((name, value.text()))
    }

    /// Sets a field, which then has no deadline. Returns whether it is new.
    pub(crate) fn set(&mut self, name: &Bytes, text: Bytes) -> bool {
        let is_new = !self.fields.contains(name);
        self.load_deadline(name, None);
        self.set_keeping_deadline(name, text);
        is_new
    }

    /// Whether a field was set or added to since the last round.
    pub(crate) fn is_changed(&self, name: &Bytes) -> bool {
        self.changed.contains(name)
    }

    pub(crate) fn set_keeping_deadline(&mut self, name: &Bytes, text: Bytes) {
        self.change(name, |field| field.set(text));
    }

    /// When a field expires, in milliseconds since 1970.
    pub(crate) fn deadline(&self, name: &Bytes) -> Option<u64> {
        self.deadlines.as_ref()?.get(name)
    }

    /// When the next field expires.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.deadlines.as_ref()?.first().map(|(at, _)| *at)
    }

    /// Sets or removes the deadline of a field that exists.
    pub(crate) fn set_deadline(&mut self, name: &Bytes, at: Option<u64>) {
        self.deadlines.get_or_insert_default().set(name, at);
        self.edits += 1;
    }

    /// See [`FieldDeadlines::load`].
    pub(crate) fn load_deadline(&mut self, name: &Bytes, at: Option<u64>) {
        let at = at.filter(|_| self.fields.contains(name));
        if at.is_some() || self.deadlines.is_some() {
            self.deadlines.get_or_insert_default().load(name, at);
        }
    }

    pub(crate) fn has_more_expired_than(&self, limit: usize, now: u64) -> bool {
        let times = self.deadlines.iter().flat_map(|it| it.times());
        times.take_while(|at| *at <= now).nth(limit).is_some()
    }

    /// Drops the first field that has expired, and returns its deadline and its name. That is no change to write.
    pub(crate) fn pop_expired(&mut self, now: u64) -> Option<(u64, Bytes)> {
        let first = self.deadlines.as_ref()?.first();
        let (at, name) = first.filter(|(at, _)| *at <= now)?.clone();
        self.forget(&name);
        Some((at, name))
    }

    /// Drops a field from memory. Returns whether it was there.
    fn forget(&mut self, name: &Bytes) -> bool {
        self.load_deadline(name, None);
        let Some(field) = self.fields.remove(name) else {
            return false;
        };
        self.bytes = self.bytes.saturating_sub(cost(name, &field));
        true
    }

    /// Whether a field is an integer, or not there.
    pub(crate) fn is_integer(&self, name: &Bytes) -> bool {
        let field = self.fields.get(name);
        field.is_none_or(|field| field.integer().is_some())
    }

    /// Adds to a field, or creates it. Returns `None`, and changes nothing, if it is not an integer or would overflow.
    pub(crate) fn add(&mut self, name: &Bytes, delta: i64) -> Option<i64> {
        let field = self.fields.get(name);
        let value = field.map_or(Some(0), CounterText::integer)?;
        let sum = value.checked_add(delta)?;
        if is_long(name) {
            self.set_keeping_deadline(name, sum.to_string().into());
            return Some(sum);
        }
        self.change(name, |field| field.add(delta))
    }

    /// See [`CounterText::add_up_to`].
    pub(crate) fn add_up_to(&mut self, name: &Bytes, sum: Bytes) {
        if is_long(name) {
            self.set_keeping_deadline(name, sum);
        } else {
            self.change(name, |field| field.add_up_to(sum));
        }
    }

    fn change<T>(&mut self, name: &Bytes, change: impl FnOnce(&mut CounterText) -> T) -> T {
        let field = self.fields.entry(name);
        let (before, written) = (cost(name, field), field.written_bytes());
        let result = change(field);
        self.bytes = (self.bytes + cost(name, field)).saturating_sub(before);
        self.written += if self.changed.insert(name.clone()) {
            element_bytes(name.len() + field.written_bytes())
        } else {
            field.written_bytes().saturating_sub(written)
        };
        if let Some(deadlines) = &mut self.deadlines {
            deadlines.keep(name);
        }
        self.edits += 1;
        result
    }

    /// Removes a field. Returns whether it was there.
    pub(crate) fn remove(&mut self, name: &Bytes) -> bool {
        if !self.forget(name) {
            return false;
        }
        self.changed.remove(name);
        if self.removed.insert(name.clone()) {
            self.written += named_removal_bytes(name);
        }
        self.edits += 1;
        true
    }
}

impl Kind for Hash {
    const TYPE: KeyType = KeyType::Hash;

    fn of(value: &Value) -> Option<&Self> {
        let Value::Hash(hash) = value else {
            return None;
        };
        Some(hash)
    }

    fn of_mut(value: &mut Value) -> Option<&mut Self> {
        let Value::Hash(hash) = value else {
            return None;
        };
        Some(hash)
    }

    fn into_value(self) -> Value {
        Value::Hash(self)
    }

    fn load(&mut self, element: &Element, value: Option<ElementValue>) {
        let (Element::Field(name) | Element::FieldCounter(name)) = element else {
            return;
        };
        let field = self.fields.entry(name);
        let before = cost(name, field);
        match (element, value) {
            (Element::Field(_), Some(ElementValue::Bytes(text))) => field.load_text(Some(text)),
            (Element::Field(_), _) => field.load_text(None),
            (_, Some(ElementValue::Added(sum))) => field.load_added(Some(&sum)),
            _ => field.load_added(None),
        }
        self.bytes = (self.bytes + cost(name, field)).saturating_sub(before);
        if field.is_absent() {
            self.forget(name);
        }
    }

    fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    fn edits(&self) -> u64 {
        self.edits
    }

    fn size(&self) -> usize {
        self.bytes + self.deadlines.as_deref().map_or(0, FieldDeadlines::size) + 64
    }

    fn written(&self) -> usize {
        self.written + self.deadlines.as_deref().map_or(0, FieldDeadlines::written)
    }

    fn take_change(&mut self, change: &mut KeyChange) {
        self.written = 0;
        if let Some(deadlines) = &mut self.deadlines {
            deadlines.take_change(change);
        }
        for name in std::mem::take(&mut self.removed) {
            change.remove.push(Element::Field(name.clone()));
            change.remove.push(Element::FieldCounter(name));
        }
        for name in std::mem::take(&mut self.changed) {
            if let Some(field) = self.fields.get_mut(&name) {
                let counter = Element::FieldCounter(name.clone());
                field.take_change(Element::Field(name), counter, change);
            }
        }
    }

    fn copy(&self, _: InsertId) -> Self {
        let mut copy = Self::default();
        for (name, text) in self.iter() {
            copy.set(name, text);
            if let at @ Some(_) = self.deadline(name) {
                copy.set_deadline(name, at);
            }
        }
        copy
    }
}
