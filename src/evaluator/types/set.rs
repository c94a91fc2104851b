//! Sets.

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::state::{ElementValue, KeyType};
use sterna_core::{Element, KeyChange};

use super::hash_ordered::HashOrdered;
use super::list::InsertId;
use super::long_names::stored_bytes;
use super::value::{Kind, Value, element_bytes};

/// What a member costs in memory besides its name, in bytes.
const MEMBER_BYTES: usize = 48;

/// The members of a set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Set {
    members: HashOrdered<()>,
    changed: BTreeSet<Bytes>,
    bytes: usize,
    written: usize,
    edits: u64,
}

impl Set {
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn contains(&self, member: &Bytes) -> bool {
        self.members.contains(member)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Bytes> {
        self.members.iter().map(|(member, ())| member)
    }

    /// See [`HashOrdered::scan`].
    pub(crate) fn scan(&self, cursor: u64, count: usize) -> (Vec<&Bytes>, u64) {
        let (page, next) = self.members.scan(cursor, count, |()| 0);
        (page.into_iter().map(|(member, ())| member).collect(), next)
    }

    pub(crate) fn random(&self, rng: &mut fastrand::Rng) -> Option<&Bytes> {
        self.members.random(rng).map(|(member, ())| member)
    }

    /// Adds a member. Returns whether it is new.
    pub(crate) fn add(&mut self, member: &Bytes) -> bool {
        let is_new = self.members.insert(member, ()).is_none();
        if is_new {
            self.bytes += member.len() + MEMBER_BYTES;
            self.edits += 1;
        }
        // Write an existing member, too: the addition wins over a concurrent removal in another region.
        if self.changed.insert(member.clone()) || is_new {
            self.written += element_bytes(member.len());
        }
        is_new
    }

    /// Removes a member. Returns whether it was there.
    pub(crate) fn remove(&mut self, member: &Bytes) -> bool {
        if self.members.remove(member).is_none() {
            return false;
        }
        self.bytes = self.bytes.saturating_sub(member.len() + MEMBER_BYTES);
        self.edits += 1;
        if self.changed.insert(member.clone()) {
            self.written += element_bytes(stored_bytes(member));
        }
        true
    }
}

impl Kind for Set {
    const TYPE: KeyType = KeyType::Set;

    fn of(value: &Value) -> Option<&Self> {
        let Value::Set(set) = value else {
            return None;
        };
        Some(set)
    }

    fn of_mut(value: &mut Value) -> Option<&mut Self> {
        let Value::Set(set) = value else {
            return None;
        };
        Some(set)
    }

    fn into_value(self) -> Value {
        Value::Set(self)
    }

    fn load(&mut self, element: &Element, value: Option<ElementValue>) {
        let Element::Member(name) = element else {
            return;
        };
        let cost = name.len() + MEMBER_BYTES;
        if value.is_some() {
            if self.members.insert(name, ()).is_none() {
                self.bytes += cost;
            }
        } else if self.members.remove(name).is_some() {
            self.bytes = self.bytes.saturating_sub(cost);
        }
    }

    fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    fn edits(&self) -> u64 {
        self.edits
    }

    fn size(&self) -> usize {
        self.bytes + 64
    }

    fn written(&self) -> usize {
        self.written
    }

    fn take_change(&mut self, change: &mut KeyChange) {
        self.written = 0;
        for member in std::mem::take(&mut self.changed) {
            if self.members.contains(&member) {
                change.put.push((Element::Member(member), Bytes::new()));
            } else {
                change.remove.push(Element::Member(member));
            }
        }
    }

    fn copy(&self, _: InsertId) -> Self {
        let mut copy = Self::default();
        for member in self.iter() {
            copy.add(member);
        }
        copy
    }
}
