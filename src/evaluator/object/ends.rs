//! Keeps both ends of a large sorted set when the cache evicts it.
//!
//! The store has no order by score, so even the top ten of a leaderboard would need all of it again. The shrunk object is partial, and
//! loads each member that a command or another region changes. So it always has all members outside its [`Middle`].

use sterna_core::Element;
use sterna_core::state::Keep;

use super::load::UnreadRange;
use super::{EarlyElements, Object};
use crate::types::sorted_set::{ScoreEntry, SortedSet};
use crate::types::value::Value;

/// The members that a sorted set lacks lie between these two places.
#[derive(Clone, Debug)]
pub(crate) struct Middle {
    after: ScoreEntry,
    before: ScoreEntry,
    /// How many members were dropped.
    len: usize,
}

impl Middle {
    /// Whether no missing member is before this place.
    pub(crate) fn is_above(&self, place: &ScoreEntry) -> bool {
        *place <= self.after
    }

    /// Whether all missing members are before this place.
    pub(crate) fn is_below(&self, place: &ScoreEntry) -> bool {
        *place >= self.before
    }

    /// How many of the lowest members the set certainly has.
    pub(crate) fn lowest(&self, set: &SortedSet) -> usize {
        set.order().partition_point(|it| self.is_above(it))
    }

    /// How many of the highest members the set certainly has.
    pub(crate) fn highest(&self, set: &SortedSet) -> usize {
        set.len() - set.rank_of(&self.before)
    }
}

impl Object {
    /// Drops all but about `kept` elements at each end of a whole sorted set, or of a [stream with groups](super::groups). Returns false,
    /// and changes nothing, if the object is anything else.
    ///
    /// The store must have all changes of the object.
    pub(crate) fn shrink_to_ends(&mut self, kept: usize) -> bool {
        let is_plain = self.stale.is_empty()
            && self.long_names.is_empty()
            && self.keep == Keep::All
            && !self.has_other_type
            && self.early == EarlyElements::Nothing;
        if !is_plain {
            return false;
        }

        let unread = self.shrink_sorted_set(kept);
        let Some(unread) = unread.or_else(|| self.shrink_stream(kept)) else {
            return false;
        };
        self.unread = Some(Box::new(unread));

        // `WATCH` must see no change.
        self.has_changed();
        // The refresh before the next command opens the view through which a partial object reads.
        self.stale.insert(Element::Expiry);
        true
    }

    fn shrink_sorted_set(&mut self, kept: usize) -> Option<UnreadRange> {
        let Some(Value::SortedSet(set)) = self.value.as_mut().filter(|_| self.unread.is_none())
        else {
            return None;
        };

        // A smaller set is read again within one command.
        if set.len() <= 4 * kept {
            return None;
        }
        let dropped = kept..set.len() - kept;
        let middle = Middle {
            after: set.order().get(kept - 1)?.clone(),
            before: set.order().get(dropped.end)?.clone(),
            len: dropped.len(),
        };

        let old = set.rebuild_without(&dropped);
        self.discarded = Some(Box::new(Value::SortedSet(old)));
        Some(UnreadRange::within(middle))
    }

    /// How often an eviction should pass over this object while nobody uses it.
    ///
    /// Ends take little memory, and save a large load. With this number, unused ones take about a quarter of the cache at most.
    pub(crate) fn chances(&self) -> usize {
        let dropped = match self.unread.as_deref() {
            Some(UnreadRange {
                middle: Some(middle),
                ..
            }) => middle.len,
            Some(unread) if !unread.frontiers.is_empty() => self.unread_elements(),
            Some(_) | None => 0,
        };
        dropped / self.loaded_elements().max(1) / 4
    }

    /// The sorted set, if it has been shrunk to its ends.
    pub(crate) fn ends(&self) -> Option<(&SortedSet, &Middle)> {
        let Some(Value::SortedSet(set)) = self.value() else {
            return None;
        };
        Some((set, self.unread.as_ref()?.middle.as_ref()?))
    }
}
