//! A key in memory: its value, its expiry, and what has changed since the last round.

mod ends;
mod entries;
mod fields;
mod groups;
mod load;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use sterna_core::state::{
    End, ExpireIf, Intent, Keep, KeyTime, KeyType, KeyUpdate, Life, Ttl, group_record,
};
use sterna_core::{Element, KeyChange, Timestamp, TrimRange};

use crate::types::long_names;
use crate::types::value::{Value, removal_bytes};

pub(crate) use ends::Middle;
use load::UnreadRange;
pub(crate) use load::{LoadScope, Source};

/// A key that takes more memory than this, in bytes, can only shrink.
const GROWS_BYTES_MAX: usize = 512 << 20;
/// What an update takes in the log besides its key and its elements, in bytes.
const UPDATE_BYTES: usize = 64;

/// The state of a collection's elements that were replicated before the write that created it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum EarlyElements {
    #[default]
    Nothing,
    Hidden,
    /// The key was created here, too. Once the store has that, it shows these elements, as if they had arrived just afterwards.
    Visible,
}

/// A cached key. The cache also has objects for missing keys.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Object {
    /// Empty after the last element was removed. Then the key does not exist.
    value: Option<Value>,
    /// In milliseconds since 1970.
    expires: Option<u64>,
    /// `None` if the value has all elements.
    unread: Option<Box<UnreadRange>>,
    /// Elements that differ in the store, and must be read again.
    stale: BTreeSet<Element>,
    /// The last deadline of a field that has passed. The store may still have such fields.
    last_field_expiry: Option<sterna_core::Wall>,
    /// The long names of its members or fields, by their aliases.
    long_names: BTreeMap<Bytes, Bytes>,
    /// Which stored elements the next update keeps.
    keep: Keep,
    /// Whether `keep` removes elements that clients could see, and not only hidden ones.
    is_emptied: bool,
    /// Whether the store may have a deadline, even if the key shows none.
    has_stored_expiry: bool,
    /// Whether the key was deleted, or its expiry changed, since the last update.
    is_changed: bool,
    /// Whether the key was deleted or evicted since the last update, and whether it was created after that.
    end: End,
    is_created: bool,
    /// See [`Life::birth`].
    birth: Timestamp,
    /// Whether elements of another type would become visible if the value were empty.
    has_other_type: bool,
    early: EarlyElements,
    /// The deadline set since the last update. It is written even if the key is deleted afterwards.
    new_deadline: Option<u64>,
    /// The condition of the changes of the deadline since the last update.
    expire_if: Option<ExpireIf>,
    /// See [`Intent::is_set`].
    is_set: bool,
    /// The stored names of the members that were added blindly since the last update.
    blind: BTreeSet<Bytes>,
    /// The stored names of the members and fields that were written since the last update only because they existed. That of a string is
    /// empty.
    dependent: BTreeSet<Bytes>,
    /// Stored elements that the next update removes and that the value does not track, and their size with that of `trimmed`.
    removed: (Vec<Element>, usize),
    /// The ranges of elements that the next update removes as a whole.
    trimmed: Vec<TrimRange>,
    /// [`Value::edits`] when [`Object::has_changed`] was last called.
    seen_edits: u64,
    /// The object before the current round deleted it, for an undo. `None` if it is cheap to read again.
    deleted: Option<Box<Self>>,
    /// The type of the collection that its last update has deleted.
    deleted_type: Option<KeyType>,
    /// A value that may take long to free.
    discarded: Option<Box<Value>>,
}

impl Object {
    /// Hides what has expired. The next update removes it.
    fn expire(&mut self, now: u64) {
        if self.expires.is_some_and(|expires| expires <= now) {
            let old = std::mem::take(self);
            (self.keep, self.has_stored_expiry) = (Keep::Nothing, old.has_stored_expiry);
            self.early = old.early;
            self.discarded = old.value.map(Box::new);
        }
    }

    pub(crate) fn take_discarded(&mut self) -> Option<Box<Value>> {
        self.discarded.take()
    }

    /// The value, if the key exists.
    pub(crate) fn value(&self) -> Option<&Value> {
        self.value.as_ref().filter(|value| !value.is_empty())
    }

    /// The value, or an empty one of this type.
    pub(crate) fn value_or(&mut self, key_type: KeyType) -> &mut Value {
        let is_other = |value: &Value| value.key_type() != key_type;
        if self.value().is_some_and(is_other) {
            self.delete();
        } else if self.value.as_ref().is_some_and(is_other)
            || self.has_only_expired_fields() && key_type != KeyType::Hash
        {
            self.remove_all();
        }
        if self.value().is_none() {
            // A hash without fields shows no deadline. But the store has one, which may have passed and then hides records.
            if self.has_only_expired_fields() && self.has_stored_expiry && self.keep == Keep::All {
                self.keep = Keep::Only(key_type);
            }
            self.note_creation();
        }
        self.value.get_or_insert_with(|| Value::new(key_type))
    }

    /// Replaces the value by a new one, which does not expire.
    pub(crate) fn replace(&mut self, value: Value) {
        self.delete();
        self.value = Some(value);
        self.note_set();
        self.note_creation();
    }

    /// A new key has no deadline, not even one that this round has given to the key before it.
    fn note_creation(&mut self) {
        self.set_expires(None);
        self.new_deadline = None;
        self.is_created = true;
    }

    /// Deletes the key, and what other regions have written to it earlier. Returns whether it existed.
    pub(crate) fn delete(&mut self) -> bool {
        let is_there = self.value().is_some();
        self.remove_all();
        self.end = End::Deleted;
        is_there
    }

    /// Removes all locally known elements, as if one by one.
    pub(crate) fn remove_all(&mut self) {
        if self.value.is_some() || self.has_only_expired_fields() {
            self.replace_by_nothing();
        }
    }

    /// Removes everything that the store has of the key, whatever was read of it.
    pub(crate) fn remove_unread(&mut self, end: End) {
        let is_current = self.unread.is_none() && self.stale.is_empty();
        let is_missing =
            self.value.is_none() && self.keep == Keep::All && self.early == EarlyElements::Nothing;
        let is_evicted = matches!(end, End::Evicted(_));
        if !is_current || !is_missing || is_evicted || self.has_only_expired_fields() {
            self.replace_by_nothing();
            self.has_stored_expiry |= !is_current;
            if self.end != End::Deleted {
                self.end = end;
            }
        }
    }

    fn replace_by_nothing(&mut self) {
        let mut old = std::mem::take(self);
        (self.keep, self.is_changed, self.seen_edits) = (Keep::Nothing, true, u64::MAX);
        self.is_emptied = true;
        (self.has_stored_expiry, self.new_deadline) = (old.has_stored_expiry, old.new_deadline);
        (self.end, self.early, self.has_other_type) = (old.end, old.early, old.has_other_type);
        let is_collection = |value: &Value| value.key_type() != KeyType::String;
        let first = old.deleted.take();
        self.deleted = first.or_else(|| {
            let is_costly = old.value.as_ref().is_some_and(is_collection);
            is_costly.then(|| Box::new(old))
        });
    }

    /// Replaces the long names in elements that were cut from the value by their aliases.
    pub(crate) fn shorten_removed(&mut self, elements: &mut [Element]) {
        for (alias, _) in elements.iter_mut().filter_map(long_names::shorten) {
            self.long_names.remove(&alias);
        }
    }

    /// Adds stored elements that were cut from the value to the next update's removals.
    pub(crate) fn remove_stored(&mut self, mut elements: Vec<Element>) {
        self.removed.1 += elements.iter().map(removal_bytes).sum::<usize>();
        self.removed.0.append(&mut elements);
    }

    /// Adds a range that was cut from the value to the next update's trims.
    pub(crate) fn trim_stored(&mut self, range: TrimRange) {
        self.removed.1 += range.size();
        self.trimmed.push(range);
    }

    /// Takes the members with these ranks out of a sorted set. The caller removes them from the store.
    pub(crate) fn discard_ranks(&mut self, ranks: Range<usize>) {
        let Some(Value::SortedSet(set)) = &mut self.value else {
            return;
        };

        if ranks.len() > set.len() / 2 {
            self.discarded = Some(Box::new(Value::SortedSet(set.rebuild_without(&ranks))));
        } else {
            set.cut(ranks);
        }
        self.long_names.retain(|_, name| set.score(name).is_some());
    }

    /// Whether the store may have elements that the value lacks, because they have arrived before the creation of their key.
    pub(crate) fn has_early_elements(&self) -> bool {
        self.early != EarlyElements::Nothing
    }

    pub(crate) fn expires(&self) -> Option<u64> {
        self.expires.filter(|_| self.value().is_some())
    }

    /// Records that a command has replaced the value together with its time to live.
    pub(crate) fn note_set(&mut self) {
        self.is_set = true;
        self.dependent.clear();
    }

    /// Whether a command has replaced the string since the last update, and would have done so to a missing key.
    pub(crate) fn is_set_blindly(&self) -> bool {
        self.is_set && self.dependent.is_empty()
    }

    /// Records that a command has written an element only because it existed.
    pub(crate) fn note_dependent(&mut self, name: &Bytes) {
        self.dependent.insert(long_names::stored(name));
    }

    /// Records that a command has written elements, and would have created them.
    pub(crate) fn note_independent<'n>(&mut self, names: impl IntoIterator<Item = &'n Bytes>) {
        if self.dependent.is_empty() {
            return;
        }

        for name in names {
            self.dependent.remove(&long_names::stored(name));
        }
    }

    /// Records that a command has added a member without looking at the key.
    pub(crate) fn note_blind(&mut self, member: &Bytes) {
        self.blind.insert(long_names::stored(member));
    }

    pub(crate) fn set_expires(&mut self, expires: Option<u64>) {
        self.set_expires_if(expires, ExpireIf::Always);
    }

    /// Like [`Object::set_expires`]. The condition holds here, and is checked again against concurrent deadlines.
    pub(crate) fn set_expires_if(&mut self, expires: Option<u64>, condition: ExpireIf) {
        if self.expires != expires {
            self.expire_if = Some(
                self.expire_if
                    .map_or(condition, |it| it.followed_by(condition)),
            );
            (self.expires, self.new_deadline) = (expires, expires);
            self.is_changed = true;
            self.seen_edits = u64::MAX;
        }
    }

    /// How many blocked clients this update could serve. `None` if the key has nothing to pop or read.
    pub(crate) fn ready_count(&self, update: &KeyUpdate) -> Option<usize> {
        if self.deleted_type == Some(KeyType::Stream) {
            // Blocked consumers must learn that their groups are gone.
            return Some(usize::MAX);
        }
        let count = self.value()?.ready_count()?;
        let is_added = |(element, _): &&(Element, Bytes)| {
            matches!(element, Element::Score(_))
                || matches!(element, Element::Item(position) if group_record(position).is_none())
        };
        let added = update.elements.put.iter().filter(is_added).count();
        Some(if self.is_partial() {
            added
        } else {
            added.min(count)
        })
    }

    pub(crate) fn may_grow(&self) -> bool {
        self.size() < GROWS_BYTES_MAX
    }

    /// Whether the object has changed since the last call.
    pub(crate) fn has_changed(&mut self) -> bool {
        let edits = self.value.as_ref().map_or(0, Value::edits);
        std::mem::replace(&mut self.seen_edits, edits) != edits
    }

    /// The approximate size in memory, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.value.as_ref().map_or(0, Value::size) + self.unread_bytes() + size_of::<Self>()
    }

    /// The size of its next update, in bytes.
    pub(crate) fn effects_bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Value::written) + self.removed.1 + UPDATE_BYTES
    }

    /// The elements that have changed since the last call, as they are stored.
    fn take_change(&mut self) -> KeyChange {
        let mut change = KeyChange::default();
        if let Some(value) = &mut self.value {
            value.take_change(&mut change);
        }
        self.shorten_removed(&mut change.remove);
        change
            .remove
            .append(&mut std::mem::take(&mut self.removed).0);
        for (element, value) in &mut change.put {
            if let Some((alias, name)) = long_names::shorten(element) {
                *value = long_names::join(&name, value);
                self.long_names.insert(alias, name);
            }
        }
        change
    }

    /// What the commands since the last call have meant. Moves their dependent writes to the start of `change`, and their blind
    /// additions to its end.
    fn take_intent(&mut self, change: &mut KeyChange) -> Intent {
        let names = std::mem::take(&mut self.blind);
        let is_blind = |(element, _): &(Element, Bytes)| matches!(element, Element::Member(name) | Element::Score(name) if names.contains(name));

        let mut blind = 0;
        if !names.is_empty() {
            change.put.sort_by_cached_key(is_blind);
            blind = change.put.len() - change.put.partition_point(|it| !is_blind(it));
        }

        let names = std::mem::take(&mut self.dependent);
        let is_dependent = |(element, _): &(Element, Bytes)| {
            matches!(
                element,
                Element::Value | Element::Field(_) | Element::Score(_)
            ) && names.contains(element.name())
        };

        let mut dependent = 0;
        let checked = change.put.len() - blind;
        if let Some(put) = change.put.get_mut(..checked).filter(|_| !names.is_empty()) {
            put.sort_by_cached_key(|it| !is_dependent(it));
            dependent = put.partition_point(is_dependent);
        }

        let is_string = matches!(self.value, Some(Value::String(_)));
        Intent {
            is_set: std::mem::take(&mut self.is_set) && is_string,
            expire_if: self.expire_if.take().unwrap_or_default(),
            blind,
            dependent,
            ..Intent::default()
        }
    }

    /// Undoes the changes since the last update, and the removal of `removed`, by marking them to be read again. Returns how much of the
    /// key was loaded, or `None` if nothing has changed.
    pub(crate) fn undo(&mut self, removed: Vec<Element>) -> Option<LoadScope> {
        let is_changed = self.is_changed;
        if let Some(deleted) = self.deleted.take() {
            *self = *deleted;
        }
        (self.end, self.is_created) = (End::None, false);
        let mut change = self.take_change();
        self.take_intent(&mut change);
        if !is_changed && change.is_empty() && removed.is_empty() && self.trimmed.is_empty() {
            // A command may have made an empty value before it failed.
            if self.value().is_none() {
                self.value = None;
            }
            return None;
        }
        (self.is_changed, self.new_deadline) = (false, None);
        self.has_changed();
        let put = change.put.into_iter().map(|(element, _)| element);
        let added = change.add.into_iter().map(|(element, _)| element);
        let elements = put.chain(added).chain(change.remove).chain(removed);
        let mut elements = elements.chain([Element::Expiry]);
        let was_whole = !self.is_partial();
        if !self.trimmed.is_empty() || !elements.all(|element| self.mark_stale(&element)) {
            self.reset();
        }
        // The object may need a reload, now or later if it turns out to be empty.
        Some(if was_whole {
            LoadScope::ALL
        } else {
            LoadScope::TYPE
        })
    }

    /// Takes the changes since the last call. `None` if there are none: then hidden elements stay, too. `life` has the fields that are the
    /// same for all keys. With `leaves_expired`, the update spares the expired elements of the type that it writes.
    pub(crate) fn take_update(
        &mut self,
        time: KeyTime,
        life: Life,
        leaves_expired: bool,
    ) -> Option<(KeyUpdate, Life)> {
        let mut elements = self.take_change();
        let intent = self.take_intent(&mut elements);
        let trimmed = std::mem::take(&mut self.trimmed);
        self.deleted_type = None;
        if let Some(deleted) = self.deleted.take() {
            self.deleted_type = deleted.value.as_ref().map(Value::key_type);
            self.discarded = deleted.value.map(Box::new);
        }
        let is_emptied = std::mem::take(&mut self.is_emptied);
        let written_type = self.value.as_ref().map(Value::key_type);
        let spared_type = written_type.filter(|_| leaves_expired && !is_emptied);

        let is_created = std::mem::take(&mut self.is_created) && self.value().is_some();
        if self.value().is_none() {
            (self.value, self.expires, self.seen_edits) = (None, None, 0);
            if self.keep != Keep::All || self.has_other_type {
                self.keep = Keep::Nothing;
            }
        }
        let is_changed = std::mem::take(&mut self.is_changed);
        let mut end = std::mem::take(&mut self.end);
        // A key that is missing here may exist elsewhere.
        let ends_unseen = end == End::Deleted && !life.is_single_region;
        if !is_changed && elements.is_empty() && trimmed.is_empty() && !ends_unseen {
            return None;
        }
        // A cache removes no element of a hidden type without the rest, which may be on its way.
        if life.is_cache && self.has_other_type && self.keep == Keep::Nothing && end == End::None {
            end = End::Deleted;
        }
        self.has_other_type &= life.is_cache && self.keep != Keep::Nothing;
        if is_created {
            self.birth = Timestamp::at(time.now);
        }
        if is_created && self.early == EarlyElements::Hidden {
            self.early = EarlyElements::Visible;
        }
        let life = Life {
            has_expiry: self.has_stored_expiry,
            end,
            birth: (!is_created).then_some(self.birth),
            ..life
        };
        let new_deadline = self.new_deadline.take().filter(|_| self.value.is_none());
        let deadline = self.expires.or(new_deadline);
        let ttl = match deadline {
            Some(deadline) if is_changed => Ttl::Until(deadline),
            Some(_) => Ttl::Same,
            None if self.value.is_some() && self.has_stored_expiry => Ttl::None,
            None => Ttl::Untouched,
        };
        self.has_stored_expiry |= deadline.is_some();
        let keep = match std::mem::replace(&mut self.keep, Keep::All) {
            Keep::Nothing => spared_type.map_or(Keep::Nothing, Keep::Only),
            keep @ (Keep::All | Keep::Only(_)) => keep,
        };
        let update = KeyUpdate {
            time,
            keep,
            ttl,
            elements,
            trimmed,
            intent,
        };
        Some((update, life))
    }
}
