//! Reads an object from the store: no more than a command needs, and only so much at once.
//!
//! A large key is *partial* until a command needs all of it. Then its value has the parts up to some point, and the members or fields that
//! commands have named. Parts that other regions have changed are *stale*, and are read again before the next command.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use sterna_core::state::{Gaps, Keep, KeyTime, KeyType, KeyView, PartShown, PartValue};
use sterna_core::{KeyspaceId, Part, Read, StoreError};

use super::{Early, Object};
use crate::error::{Error, Result};
use crate::long_names;
use crate::sizes::Sizes;
use crate::value::Value;

/// A key that takes more memory than this, in bytes, cannot be used as a whole.
const OBJECT_BYTES_MAX: usize = 1 << 30;
/// See [`Object::on_stored`].
const NAMES_MAX: usize = 10_000;
/// What a stale part or a known name costs in memory, in bytes.
const NAME_BYTES: usize = 96;

/// Where objects come from.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) time: KeyTime,
    pub(crate) gaps: &'a Gaps,
    pub(crate) store: &'a dyn Read,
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
pub(crate) struct Need {
    /// More than so many elements. If it removes so many, it must still know whether the key exists.
    pub(crate) elements: usize,
    /// Only of a key with this type.
    pub(crate) of: Option<KeyType>,
}

impl Need {
    pub(crate) const HEAD: Self = Self {
        elements: 0,
        of: None,
    };
    pub(crate) const ALL: Self = Self {
        elements: usize::MAX,
        of: None,
    };

    /// Whether a partial value is enough.
    fn is_met_by(self, value: Option<&Value>) -> bool {
        value.is_some_and(|value| {
            let is_other = self.of.is_some_and(|of| of != value.key_type());
            let is_enough = is_other || value.len() > self.elements;
            value.key_type() != KeyType::String && is_enough
        })
    }
}

/// What is known about the parts of a partial object that were not read yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Unread {
    /// How to judge them, since the first were read. The store's expiry may lag behind the object's.
    view: Option<KeyView>,
    /// The last part that was read.
    after: Option<Part>,
    /// The stored names of the members or fields that were read by themselves. The store may not have their changes yet.
    known: BTreeSet<Bytes>,
}

impl Object {
    /// A key of which nothing was read yet.
    pub(crate) fn unread() -> Self {
        Self {
            unread: Some(Box::default()),
            ..Self::default()
        }
    }

    pub(crate) fn is_partial(&self) -> bool {
        self.unread.is_some()
    }

    /// The memory for knowing what to read, in bytes.
    pub(super) fn unread_bytes(&self) -> usize {
        let known = self.unread.as_ref().map_or(0, |unread| unread.known.len());
        (known + self.stale.len()) * NAME_BYTES
    }

    /// Reads about `budget` records at most, until the object is current and has what is needed. Returns whether it has.
    pub(crate) fn prepare(
        &mut self,
        key: &Bytes,
        need: Need,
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
        if !self.has(need) && *budget > 0 {
            if self.size() > OBJECT_BYTES_MAX {
                return Err(Error::refused(
                    "ERR the key takes more than 1 GiB of memory, which is too much for this command: divide it among several keys",
                ));
            }
            self.read_on(key, need, budget, source)?;
        }
        Ok(self.has(need))
    }

    fn has(&self, need: Need) -> bool {
        self.unread.is_none() || need.is_met_by(self.value())
    }

    /// Reads the next parts.
    fn read_on(
        &mut self,
        key: &Bytes,
        need: Need,
        budget: &mut usize,
        source: &Source<'_>,
    ) -> Result<()> {
        let Some(mut unread) = self.unread.take() else {
            return Ok(());
        };
        let view = if let Some(view) = unread.view.take() {
            view
        } else {
            let view = source.view(key)?;
            (self.expires, self.has_stored_expiry) = (view.deadline(), view.has_stored_expiry());
            if view.has_early() {
                self.early = Early::Hidden;
            }
            view
        };
        let had_type = self.value.is_some();
        let (mut count, mut has_hidden, mut is_whole) = (0, false, false);
        let mut visit = |key_type, mut part: Part, shown: PartShown| {
            has_hidden |= shown.has_expired;
            let is_known =
                long_names::name_of(&mut part).is_some_and(|it| unread.known.contains(it));
            if shown.value.is_some() {
                let visible = self.value.get_or_insert_with(|| {
                    self.birth = shown.mark;
                    Value::new(key_type)
                });
                if visible.key_type() != key_type {
                    self.has_other_type = true;
                    // Types follow each other, except that entries and items may be mixed.
                    (has_hidden, is_whole) = (true, visible.key_type() < KeyType::Stream);
                } else if !is_known {
                    self.load(part, shown.value);
                }
            }
            count += 1;
            if is_whole || count >= source.sizes.small && need.is_met_by(self.value()) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        let after = view.page(unread.after.take(), budget, source.store, &mut visit)?;
        let key_type = self.value.as_ref().map(Value::key_type);
        if after.is_some() && !is_whole {
            // A write must remove what is hidden, also if it is not read.
            if !had_type && key_type.is_some() {
                has_hidden |= view.has_passed() || view.has_hidden(key_type, source.store)?;
                self.has_other_type |= has_hidden && view.has_other_type(key_type, source.store)?;
            }
            (unread.view, unread.after) = (Some(view), after);
            self.unread = Some(unread);
        } else if key_type.is_none() {
            self.expires = None;
        }
        if has_hidden || !had_type && self.keep != Keep::All {
            self.keep = key_type.map_or(Keep::Nothing, Keep::Only);
        }
        Ok(())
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
        // The name may be a part of a large buffer.
        let name = Bytes::copy_from_slice(&name);
        let mut found = Vec::new();
        for part in value.parts_named(&name) {
            let shown = view.part(part.clone(), store)?;
            if shown.has_expired {
                self.keep = Keep::Only(value.key_type());
            }
            found.extend(shown.value.map(|value| (part, value)));
        }
        if is_written || !found.is_empty() {
            unread.known.insert(name);
        }
        for (part, value) in found {
            self.load(part, Some(value));
        }
        Ok(())
    }

    /// The name of its member or field with this alias.
    pub(crate) fn long_name(&self, alias: &Bytes) -> Option<Bytes> {
        self.long_names.get(alias).cloned()
    }

    /// The store has all changes of the object, so it need not remember many names.
    pub(crate) fn on_stored(&mut self) {
        if self.early == Early::Shown {
            self.begin_anew();
        } else if let Some(unread) = &mut self.unread
            && unread.known.len() > NAMES_MAX
        {
            unread.known.clear();
        }
    }

    /// The store has this part in another state. Returns false if it is better to forget the object.
    pub(crate) fn mark_stale(&mut self, part: &Part) -> bool {
        let Some(value) = self.value.as_ref() else {
            return false;
        };
        let is_own = KeyType::of(part) == Some(value.key_type()) || *part == Part::Expiry;
        let is_worth_it = self.stale.len() <= value.len().max(1 << 16);
        let is_kept = value.key_type() != KeyType::String && is_own && is_worth_it;
        if is_kept {
            self.stale.insert(part.clone());
        }
        is_kept
    }

    /// Reads stale parts again. The store must have all changes of the object. If its type may be another one now, or other parts may be
    /// visible, it begins anew.
    fn refresh(&mut self, key: &Bytes, budget: &mut usize, source: &Source<'_>) -> Result<()> {
        let view = source.view(key)?;
        // Nobody reports that the sweep has removed the expiry of a deleted key.
        if self.stale.remove(&Part::Expiry) || view.deadline() != self.expires {
            if view.has_passed() || self.keep != Keep::All {
                self.begin_anew();
                return Ok(());
            }
            (self.expires, self.has_stored_expiry) = (view.deadline(), view.has_stored_expiry());
        }
        if self.expires.is_some_and(|expires| expires <= source.now()) {
            self.begin_anew();
            return Ok(());
        }
        while *budget > 0
            && let Some(part) = self.stale.pop_first()
        {
            let shown = view.part(part.clone(), source.store)?;
            *budget = budget.saturating_sub(shown.cost());
            if shown.has_expired {
                self.keep = KeyType::of(&part).map_or(self.keep, Keep::Only);
            }
            self.load(part, shown.value);
        }
        if self.stale.is_empty() && self.value().is_none() {
            self.begin_anew();
        } else if let Some(unread) = &mut self.unread {
            unread.view = Some(view);
        }
        Ok(())
    }

    pub(super) fn begin_anew(&mut self) {
        let old = std::mem::replace(self, Self::unread());
        self.discarded = old.value.map(Box::new);
    }

    /// Takes over a stored part.
    fn load(&mut self, mut part: Part, mut stored: Option<PartValue>) {
        if let Some(name) = long_names::name_of(&mut part)
            && long_names::is_alias(name)
        {
            let long = if let Some(PartValue::Bytes(joined)) = stored.take() {
                long_names::split(joined).map(|(long, value)| {
                    stored = Some(PartValue::Bytes(value));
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
            value.load(&part, stored);
        }
    }
}
