//! Loads an object from the store: no more than a command needs, and a limited amount at a time.
//!
//! A large key is *partial* until a command needs all of it. Then its value has the elements at its ends, and the members or fields that
//! commands have named. Elements that other regions have changed are *stale*, and are read again before the next command.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow, RangeBounds as _};

use bytes::Bytes;
use sterna_core::state::{
    ElementRange, ElementValue, FieldTtl, Gaps, Keep, KeyTime, KeyType, KeyView, PlainString,
    Records, VisibleElement,
};
use sterna_core::{Element, KeyspaceId, Order, Read, StoreError};

use super::groups::Frontier;
use super::{EarlyElements, GROWS_BYTES_MAX, Middle, Object};
use crate::error::{Error, Result};
use crate::sizes::Sizes;
use crate::types::long_names;
use crate::types::stream::Stream;
use crate::types::value::{Kind as _, Value};

/// A key that takes more memory than this, in bytes, cannot be used as a whole.
const OBJECT_BYTES_MAX: usize = 1 << 30;
/// A partial object forgets which names it has read beyond this many, once the store has its changes.
const NAMES_MAX: usize = 10_000;
/// What a stale element or a known name costs in memory, in bytes.
const NAME_BYTES: usize = 96;

/// Where objects come from.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) time: KeyTime,
    pub(crate) gaps: &'a Gaps,
    pub(crate) store: &'a Records<'a>,
    pub(crate) sizes: Sizes,
}

impl Source<'_> {
    /// In milliseconds since 1970.
    pub(crate) fn now(&self) -> u64 {
        self.time.now.0 / 1000
    }

    pub(crate) fn view(&self, key: &Bytes) -> std::result::Result<KeyView, StoreError> {
        KeyView::open(self.keyspace, key, self.time, self.store)?
            .without_early(self.gaps, self.store)
    }
}

/// How much of a key a command needs. It always gets its type and its expiry, and all of a string.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LoadScope {
    /// Load more than this many elements: a command that removes them must still know whether the key exists.
    pub(crate) elements: usize,
    /// Load the elements only if the key has this type.
    pub(crate) of: Option<KeyType>,
    /// Whether the elements are needed at each end of a list or stream. Otherwise any will do.
    pub(crate) at_ends: bool,
    /// Whether the total number of elements is needed.
    pub(crate) length: bool,
}

impl LoadScope {
    pub(crate) const TYPE: Self = Self {
        elements: 0,
        of: None,
        at_ends: false,
        length: false,
    };
    pub(crate) const ALL: Self = Self {
        elements: usize::MAX,
        ..Self::TYPE
    };

    /// Whether the command fails on a collection of this type.
    fn rejects(self, key_type: KeyType) -> bool {
        key_type != KeyType::String && self.of.is_some_and(|of| of != key_type)
    }
}

/// The next read of a partial object: how many more elements, and from which end.
#[derive(Clone, Copy)]
struct NextRead {
    order: Order,
    elements: usize,
}

/// What is known about the elements of a partial object that were not read yet.
#[derive(Clone, Debug, Default)]
pub(super) struct UnreadRange {
    /// Decides which elements are visible. Kept from the first read, because the store's expiry may lag behind the object's.
    pub(super) view: Option<KeyView>,
    /// The unread range. Commands change no item or entry in it, so it does not matter if the store lags.
    pub(super) range: ElementRange,
    /// How many elements the value lacks, if the store has counted them.
    pub(super) elements: Option<usize>,
    /// The stored names of the members or fields that were read individually. The store may not have their changes yet.
    known: BTreeSet<Bytes>,
    /// For a sorted set that has kept its [ends](super::ends).
    pub(super) middle: Option<Middle>,
    /// For a stream with [groups](super::groups).
    pub(super) frontiers: Vec<Frontier>,
}

impl UnreadRange {
    pub(super) fn of_stream(
        range: ElementRange,
        entries: Option<usize>,
        frontiers: Vec<Frontier>,
    ) -> Self {
        Self {
            range,
            elements: entries,
            frontiers,
            ..Self::default()
        }
    }

    pub(super) fn within(middle: Middle) -> Self {
        Self {
            middle: Some(middle),
            ..Self::default()
        }
    }
}

impl Object {
    /// A key of which nothing was read yet.
    pub(crate) fn unread() -> Self {
        Self {
            unread: Some(Box::default()),
            ..Self::default()
        }
    }

    pub(crate) fn loaded_elements(&self) -> usize {
        self.value.as_ref().map_or(0, Value::len)
    }

    pub(crate) fn is_partial(&self) -> bool {
        self.unread.is_some()
    }

    /// Whether the value says all about the member or field with this stored name.
    pub(crate) fn has_read(&self, name: &Bytes) -> bool {
        self.unread
            .as_ref()
            .is_none_or(|it| it.known.contains(name))
    }

    /// How many elements its value lacks, after it was prepared with [`LoadScope::length`].
    pub(crate) fn unread_elements(&self) -> usize {
        self.unread.as_ref().and_then(|it| it.elements).unwrap_or(0)
    }

    /// The memory that tracks known names and stale elements.
    pub(super) fn unread_bytes(&self) -> usize {
        let known = self.unread.as_ref().map_or(0, |unread| unread.known.len());
        (known + self.stale.len()) * NAME_BYTES
    }

    /// Reads up to about `budget` records. Returns whether the object is now current and satisfies `scope`.
    pub(crate) fn prepare(
        &mut self,
        key: &Bytes,
        scope: LoadScope,
        budget: &mut usize,
        source: &Source<'_>,
    ) -> Result<bool> {
        if !self.stale.is_empty() {
            self.refresh(key, budget, source)?;
            if !self.stale.is_empty() {
                return Ok(false);
            }
        }
        self.expire(source.now());
        while let Some(next) = self.next_read(scope) {
            if *budget == 0 {
                return Ok(false);
            }
            if self.size() > OBJECT_BYTES_MAX {
                return Err(Error::refused(
                    "ERR the key takes more than 1 GiB of memory, which is too much for this command: divide it among several keys",
                ));
            }
            self.read_next(key, scope, next, budget, source)?;
        }
        Ok(true)
    }

    /// `None` if the object satisfies `scope`.
    fn next_read(&self, scope: LoadScope) -> Option<NextRead> {
        let unread = self.unread.as_ref()?;
        let lacking = |order, has: usize| {
            let elements = scope.elements.checked_sub(has)?.saturating_add(1);
            Some(NextRead { order, elements })
        };
        match self.value() {
            None => lacking(Order::Ascending, 0),
            Some(value) if scope.rejects(value.key_type()) => None,
            Some(value)
                if value.key_type() == KeyType::String
                    || scope.length && unread.elements.is_none()
                    || scope.at_ends && scope.elements == 0 && self.seems_too_large(value) =>
            {
                Some(NextRead {
                    order: Order::Ascending,
                    elements: usize::MAX,
                })
            }
            Some(value) if scope.at_ends => {
                let (first, last) =
                    value.count_outside(&unread.range, scope.elements.saturating_add(1));
                lacking(Order::Ascending, first).or(lacking(Order::Descending, last))
            }
            // A stream may have only a history.
            Some(value) => lacking(Order::Ascending, value.len().max(1)),
        }
    }

    /// Extrapolates from the loaded elements whether the key is too large to grow. Only a full load can confirm that.
    fn seems_too_large(&self, value: &Value) -> bool {
        // The groups of a stream are loaded already, and do not grow with its entries.
        let groups = Stream::of(value).map_or(0, |it| it.groups.size());
        let each = (value.size() - groups) / value.len().max(1);
        value.size() + each * self.unread_elements() >= GROWS_BYTES_MAX
    }

    /// Learns how many elements the value lacks. The store must have all changes of the object.
    fn count_unread(&mut self, source: &Source<'_>) -> Result<()> {
        if let (Some(unread), Some(value)) = (&mut self.unread, &self.value)
            && let Some(view) = &unread.view
        {
            let stored = view.length(value.key_type(), source.store)?;
            unread.elements =
                stored.and_then(|all| usize::try_from(all).ok()?.checked_sub(value.len()));
        }
        Ok(())
    }

    /// Updates the count of unread elements after a read. `before` is the earlier length of the value.
    pub(super) fn count_read(&mut self, before: usize) {
        let read = self.loaded_elements().saturating_sub(before);
        if let Some(unread) = &mut self.unread {
            unread.elements = unread.elements.and_then(|left| left.checked_sub(read));
        }
    }

    fn read_next(
        &mut self,
        key: &Bytes,
        scope: LoadScope,
        mut next: NextRead,
        budget: &mut usize,
        source: &Source<'_>,
    ) -> Result<()> {
        let Some(mut unread) = self.unread.take() else {
            return Ok(());
        };
        // A page may end between the score of a member and its increments, and so put the member in a wrong place.
        unread.middle = None;

        let view = if let Some(view) = unread.view.take() {
            view
        } else if let Some(string) =
            PlainString::read(source.keyspace, key, source.time, source.store)?
        {
            *budget = budget.saturating_sub(string.content.cost());
            self.load_plain(string);
            return Ok(());
        } else {
            let view = source.view(key)?;
            (self.expires, self.has_stored_expiry) = (view.deadline(), view.has_stored_expiry());
            if view.has_early() {
                self.early = EarlyElements::Hidden;
            }
            view
        };
        let had_type = self.value.is_some();
        let before = self.loaded_elements();
        let (mut count, mut has_hidden, mut is_whole) = (0, false, false);
        let mut visit = |key_type, mut element: Element, current: VisibleElement| {
            has_hidden |= current.has_expired;
            let is_known =
                long_names::name_of(&mut element).is_some_and(|it| unread.known.contains(it));
            self.note_field_ttl(current.field_ttl.filter(|_| !is_known));
            if current.value.is_some() {
                let visible = self.value.get_or_insert_with(|| {
                    self.birth = current.mark;
                    Value::new(key_type)
                });
                if visible.key_type() != key_type {
                    self.has_other_type = true;
                    // Elements are sorted by type, except that stream entries and list items may be mixed.
                    (has_hidden, is_whole) = (true, visible.key_type() < KeyType::Stream);
                } else if !is_known {
                    self.load(element, current);
                    next.elements = if scope.rejects(key_type) {
                        0
                    } else {
                        next.elements.saturating_sub(1)
                    };
                }
            }
            count += 1;
            if is_whole || count >= source.sizes.small && next.elements == 0 {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        let last = view.page(&unread.range, next.order, budget, source.store, &mut visit)?;
        let key_type = self.value.as_ref().map(Value::key_type);
        // Another type has taken the place of a hash whose fields have expired.
        has_hidden |=
            self.last_field_expiry.is_some() && key_type.is_some_and(|it| it != KeyType::Hash);
        if let Some(last) = last.filter(|_| !is_whole) {
            // A write must remove what is hidden, also if it is not read.
            if !had_type && key_type.is_some() {
                has_hidden |= view.has_passed() || view.has_hidden(key_type, source.store)?;
                self.has_other_type |= has_hidden && view.has_other_type(key_type, source.store)?;
            }
            match next.order {
                Order::Ascending => unread.range.start = Bound::Excluded(last),
                Order::Descending => unread.range.end = Some(last),
            }
            unread.view = Some(view);
            self.unread = Some(unread);
            if had_type {
                self.count_read(before);
            } else {
                self.count_unread(source)?;
            }
        } else if key_type.is_none() {
            self.expires = None;
        }
        if has_hidden || !had_type && self.keep != Keep::All {
            self.keep = key_type.map_or(Keep::Nothing, Keep::Only);
        }
        Ok(())
    }

    /// Loads all of a key of which nothing was read yet.
    fn load_plain(&mut self, PlainString { view, content }: PlainString) {
        (self.expires, self.has_stored_expiry) = (view.deadline(), view.has_stored_expiry());
        self.birth = content.mark;

        self.value = Some(Value::new(KeyType::String));
        self.load(Element::Value, content);

        if self.keep != Keep::All {
            self.keep = Keep::Only(KeyType::String);
        }
    }

    /// Reads a member or field of a partial object. One that is absent is read again the next time, unless it is written.
    pub(crate) fn read_named(
        &mut self,
        name: &Bytes,
        is_written: bool,
        store: &dyn Read,
    ) -> std::result::Result<(), StoreError> {
        let (Some(unread), Some(value)) = (&mut self.unread, &self.value) else {
            return Ok(());
        };
        let name = long_names::stored(name);
        let Some(view) = unread
            .view
            .as_ref()
            .filter(|_| !unread.known.contains(&name))
        else {
            return Ok(());
        };
        // Copy the name: it may be a slice of a large buffer.
        let name = Bytes::copy_from_slice(&name);
        let (mut found, before) = (Vec::new(), value.len());
        for element in value.elements_named(&name) {
            let current = view.element(element.clone(), store)?;
            if current.has_expired {
                self.keep = Keep::Only(value.key_type());
            }
            found.extend(current.value.is_some().then_some((element, current)));
        }
        if is_written || !found.is_empty() {
            unread.known.insert(name);
        }
        for (element, current) in found {
            self.load(element, current);
        }
        self.count_read(before);
        Ok(())
    }

    /// The name of its member or field with this alias.
    pub(crate) fn long_name(&self, alias: &Bytes) -> Option<Bytes> {
        self.long_names.get(alias).cloned()
    }

    /// Called when the store has all changes of the object. Drops state that was needed only while the store lagged.
    pub(crate) fn on_stored(&mut self) {
        if self.early == EarlyElements::Visible || self.has_uncovered_type() {
            self.reset();
        } else if let Some(unread) = &mut self.unread
            && unread.known.len() > NAMES_MAX
        {
            unread.known.clear();
        }
    }

    /// Marks an element as different in the store. Returns false if the whole object should be dropped instead.
    pub(crate) fn mark_stale(&mut self, element: &Element) -> bool {
        let key_type = KeyType::of(element);
        let fits = match (&self.value, &self.unread) {
            (Some(Value::String(_)), _) | (None, None) => false,
            (Some(value), _) => key_type == Some(value.key_type()) || *element == Element::Expiry,
            // A field that was skipped may be back.
            (None, Some(_)) if self.last_field_expiry.is_some() && element.field().is_some() => {
                false
            }
            // Only tombstones were read so far. If each merge restarted the load, it might never end.
            (None, Some(unread)) => {
                let is_element = key_type.is_some_and(|it| it != KeyType::String);
                unread.view.is_some() && (is_element || *element == Element::Expiry)
            }
        };
        let elements = self.loaded_elements();
        let is_kept = fits && self.stale.len() <= elements.max(1 << 16);
        if is_kept {
            self.stale.insert(element.clone());
        }
        is_kept
    }

    /// Rereads stale elements. The store must have all changes of the object. Resets the object if its type or the visibility of other
    /// elements may have changed.
    fn refresh(&mut self, key: &Bytes, budget: &mut usize, source: &Source<'_>) -> Result<()> {
        let view = source.view(key)?;
        // Nobody reports that the sweep has removed the expiry of a deleted key.
        if self.stale.remove(&Element::Expiry) || view.deadline() != self.expires {
            if view.has_passed() || self.keep != Keep::All {
                self.reset();
                return Ok(());
            }
            (self.expires, self.has_stored_expiry) = (view.deadline(), view.has_stored_expiry());
        }
        if self.expires.is_some_and(|expires| expires <= source.now()) {
            self.reset();
            return Ok(());
        }
        while *budget > 0
            && let Some(element) = self.stale.pop_first()
        {
            let current = view.element(element.clone(), source.store)?;
            *budget = budget.saturating_sub(current.cost());
            if current.has_expired {
                self.keep = self
                    .value
                    .as_ref()
                    .map_or(Keep::Nothing, |it| Keep::Only(it.key_type()));
            }
            if let (None, Some(unread), Some(_)) = (&self.value, &mut self.unread, &current.value) {
                // Rewind the load to this element. It will then pass the other stale elements, too.
                if !(unread.range.start.as_ref(), Bound::Unbounded).contains(&element) {
                    unread.range.start = Bound::Included(element);
                }
                self.stale.clear();
            } else if let Some(name) = element.field()
                && (current.field_ttl.is_some()
                    || self.has_had_field_deadlines()
                    || matches!(element, Element::FieldDeadline(_)))
            {
                self.reload_field(name, &view, source.store)?;
            } else {
                self.load_other_half(&element, &view, source.store)?;
                self.load(element, current);
            }
        }
        if self.stale.is_empty() && self.value.as_ref().is_some_and(Value::is_empty) {
            self.reset();
        } else if let Some(unread) = &mut self.unread {
            unread.view = Some(view);
            self.count_unread(source)?;
        }
        Ok(())
    }

    /// A score and its increments are two elements. If a sorted set has only its ends, both decide whether a member belongs to them.
    fn load_other_half(
        &mut self,
        element: &Element,
        view: &KeyView,
        store: &dyn Read,
    ) -> Result<()> {
        if self.unread.as_ref().is_none_or(|it| it.middle.is_none()) {
            return Ok(());
        }

        let other = if let Element::Score(name) = element {
            Element::AddedScore(name.clone())
        } else {
            Element::Score(Bytes::copy_from_slice(element.name()))
        };

        let current = view.element(other.clone(), store)?;
        if current.value.is_some() {
            self.load(other, current);
        }
        Ok(())
    }

    pub(super) fn reset(&mut self) {
        let old = std::mem::replace(self, Self::unread());
        self.discarded = old.value.map(Box::new);
    }

    /// Loads a stored element into the value, and resolves its alias.
    pub(super) fn load(&mut self, mut element: Element, current: VisibleElement) {
        let mut stored = current.value;
        if let Some(name) = long_names::name_of(&mut element)
            && long_names::is_alias(name)
        {
            let long = if let Some(ElementValue::Bytes(joined)) = stored.take() {
                long_names::split(joined).map(|(long, value)| {
                    stored = Some(ElementValue::Bytes(value));
                    self.long_names.insert(name.clone(), long.clone());
                    long
                })
            } else {
                self.long_names.remove(name)
            };
            let Some(long) = long else { return };
            *name = long;
        }
        if let Some(value) = &mut self.value {
            value.load(&element, stored);
        }
        if let (Some(Value::Hash(hash)), Some(name)) = (&mut self.value, element.field()) {
            let deadline = current.field_ttl.and_then(FieldTtl::deadline);
            hash.load_deadline(name, deadline.map(|at| at.0 / 1000));
        }
    }
}
