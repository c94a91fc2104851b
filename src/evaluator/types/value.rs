//! What the types of objects have in common.

use std::ops::Bound;

use bytes::Bytes;
use sterna_core::state::{ElementRange, ElementValue, KeyType};
use sterna_core::{Element, KeyChange, Order};

use super::hash::Hash;
use super::list::{InsertId, List};
use super::long_names;
use super::set::Set;
use super::sorted_set::SortedSet;
use super::stream::Stream;
use super::text::Text;

/// What an element takes in the log besides its name and value, in bytes.
const ELEMENT_BYTES: usize = 4;
/// An element counts with at least this many bytes, because a change of very many takes long.
const ELEMENT_BYTES_MIN: usize = 32;

/// The size that an element adds to a change, if its name and value take `bytes`.
pub(crate) fn element_bytes(bytes: usize) -> usize {
    (bytes + ELEMENT_BYTES).max(ELEMENT_BYTES_MIN)
}

/// The size that the removal of a member or field adds to a change.
pub(crate) fn named_removal_bytes(name: &[u8]) -> usize {
    // Two records are removed: the value and the counter.
    element_bytes(2 * long_names::stored_bytes(name) + ELEMENT_BYTES)
}

/// The size that the removal of an element adds to a change.
pub(crate) fn removal_bytes(element: &Element) -> usize {
    if let Element::Item(position) = element {
        return element_bytes(position.len());
    }
    element_bytes(long_names::stored_bytes(element.name()))
}

/// A Redis data type. Its values track which of their elements have changed.
pub(crate) trait Kind: Default {
    const TYPE: KeyType;

    fn of(value: &Value) -> Option<&Self>;

    fn of_mut(value: &mut Value) -> Option<&mut Self>;

    fn into_value(self) -> Value;

    /// Loads a stored element. `None` means that the element is absent.
    fn load(&mut self, element: &Element, value: Option<ElementValue>);

    /// Whether the value has no elements. Then the key does not exist.
    fn is_empty(&self) -> bool;

    /// How often the value has changed.
    fn edits(&self) -> u64;

    /// The approximate size in memory, in bytes.
    fn size(&self) -> usize;

    /// The size of what has changed since [`Kind::take_change`], in bytes. It may count an element several times.
    fn written(&self) -> usize;

    /// Moves the changes since the last call into `change`.
    fn take_change(&mut self, change: &mut KeyChange);

    /// A copy for another key, in which everything is new.
    fn copy(&self, author: InsertId) -> Self;
}

/// The value of a key.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    String(Text),
    Hash(Hash),
    Set(Set),
    SortedSet(SortedSet),
    List(List),
    Stream(Stream),
}

/// Calls a method of [`Kind`].
macro_rules! each {
    ($value:expr, $inner:ident => $call:expr) => {
        match $value {
            Value::String($inner) => $call,
            Value::Hash($inner) => $call,
            Value::Set($inner) => $call,
            Value::SortedSet($inner) => $call,
            Value::List($inner) => $call,
            Value::Stream($inner) => $call,
        }
    };
}

impl Value {
    pub(crate) fn new(key_type: KeyType) -> Self {
        match key_type {
            KeyType::String => Self::String(Text::default()),
            KeyType::Hash => Self::Hash(Hash::default()),
            KeyType::Set => Self::Set(Set::default()),
            KeyType::SortedSet => Self::SortedSet(SortedSet::default()),
            KeyType::List => Self::List(List::default()),
            KeyType::Stream => Self::Stream(Stream::default()),
        }
    }

    pub(crate) fn key_type(&self) -> KeyType {
        match self {
            Self::String(_) => KeyType::String,
            Self::Hash(_) => KeyType::Hash,
            Self::Set(_) => KeyType::Set,
            Self::SortedSet(_) => KeyType::SortedSet,
            Self::List(_) => KeyType::List,
            Self::Stream(_) => KeyType::Stream,
        }
    }

    pub(crate) fn load(&mut self, element: &Element, value: Option<ElementValue>) {
        each!(self, inner => inner.load(element, value));
    }

    pub(crate) fn is_empty(&self) -> bool {
        each!(self, inner => inner.is_empty())
    }

    pub(crate) fn edits(&self) -> u64 {
        each!(self, inner => inner.edits())
    }

    pub(crate) fn size(&self) -> usize {
        each!(self, inner => inner.size())
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::String(_) => 1,
            Self::Hash(hash) => hash.len(),
            Self::Set(set) => set.len(),
            Self::SortedSet(set) => set.len(),
            Self::List(list) => list.len(),
            Self::Stream(stream) => stream.len(),
        }
    }

    /// How many items or entries are loaded before a range, and how many after it. Each is counted up to `limit`.
    pub(crate) fn count_outside(&self, range: &ElementRange, limit: usize) -> (usize, usize) {
        let is_before = |position: &[u8]| matches!(&range.start, Bound::Excluded(Element::Item(last)) if *position <= **last);
        let is_after = |position: &[u8]| matches!(&range.end, Some(Element::Item(first)) if *position >= **first);
        let count = |order, is_outside: &dyn Fn(&[u8]) -> bool| match self {
            Self::List(list) => Order::arrange(order, list.positions())
                .take(limit)
                .take_while(|it| is_outside(it))
                .count(),
            Self::Stream(stream) => Order::arrange(order, stream.positions())
                .take(limit)
                .take_while(|it| is_outside(it))
                .count(),
            Self::String(_) | Self::Hash(_) | Self::Set(_) | Self::SortedSet(_) => 0,
        };
        (
            count(Order::Ascending, &is_before),
            count(Order::Descending, &is_after),
        )
    }

    /// The elements of its member or field with this stored name.
    pub(crate) fn elements_named(&self, name: &Bytes) -> Vec<Element> {
        let elements: &[fn(Bytes) -> Element] = match self {
            Self::Hash(_) => &[Element::FieldCounter, Element::Field],
            Self::Set(_) => &[Element::Member],
            Self::SortedSet(_) => &[Element::AddedScore, Element::Score],
            Self::String(_) | Self::List(_) | Self::Stream(_) => &[],
        };
        elements
            .iter()
            .map(|element| element(name.clone()))
            .collect()
    }

    pub(crate) fn written(&self) -> usize {
        each!(self, inner => inner.written())
    }

    pub(crate) fn take_change(&mut self, change: &mut KeyChange) {
        each!(self, inner => inner.take_change(change));
    }

    /// A copy for another key, in which everything is new.
    pub(crate) fn copy(&self, author: InsertId) -> Self {
        each!(self, inner => inner.copy(author).into_value())
    }

    /// How many blocked clients the value could serve.
    pub(crate) fn ready_count(&self) -> Option<usize> {
        match self {
            Self::SortedSet(set) => Some(set.len()),
            Self::List(list) => Some(list.len()),
            // Reading a stream does not consume it.
            Self::Stream(_) => Some(usize::MAX),
            Self::String(_) | Self::Hash(_) | Self::Set(_) => None,
        }
    }
}
