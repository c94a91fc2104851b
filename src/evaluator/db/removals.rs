//! Chooses how a removal of many elements is written: by name, by name in the slices of a job, or as one record, a *trim*.
//!
//! After a trim, other regions and the change feed read the rest of the key again. So it is written if that rest is small, or no
//! larger than what is removed, or if a transaction would be refused otherwise.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use sterna_core::evaluation::EFFECTS_BYTES_MAX;
use sterna_core::state::TrimSurvey;
use sterna_core::{Element, Filter, Selection, TrimRange};

use super::{Db, Waiting};
use crate::error::Result;
use crate::object::LoadScope;
use crate::types::long_names;
use crate::types::sorted_set::SortedSet;
use crate::types::value::{Value, element_bytes, removal_bytes};

/// A rest that takes up to this much memory, in bytes, is small. It fits into a page of the change feed.
const TRIM_REST_BYTES_MAX: usize = 4 << 20;
/// By how much removals may exceed [`EFFECTS_BYTES_MAX`]. The log entry still fits into a message.
const EXTRA_BYTES_MAX: usize = 3 << 20;

/// Why a removal should be a trim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Motive {
    /// Removing each element by name would take longer.
    Speed,
    /// The names do not fit into the change of a transaction or script.
    Atomicity,
}

impl Motive {
    /// The limit of all trims of a key, in bytes. Each access to an element decodes them, until they are collected.
    fn clear_bytes_max(self) -> usize {
        match self {
            Self::Speed => 16 << 10,
            Self::Atomicity => 256 << 10,
        }
    }
}

impl Db<'_> {
    /// Removes the members with these ranks from a sorted set. At least one member must stay.
    pub(crate) fn remove_ranks(&mut self, key: &Bytes, ranks: Range<usize>) -> Result<()> {
        if let Some(motive) = self.motive_for_ranks(key, &ranks)?
            && self.trim_ranks(key, &ranks, motive)?
        {
            return Ok(());
        }

        let elements = self.write::<SortedSet>(key)?.cut(ranks);
        self.remove_cut(key, elements)
    }

    /// Removes elements that were cut from a list or stream, and are exactly these ends of it.
    pub(crate) fn remove_ends(
        &mut self,
        key: &Bytes,
        elements: Vec<Element>,
        ranges: impl IntoIterator<Item = TrimRange>,
    ) -> Result<()> {
        let motive = self.motive_for_cut(key, &elements, self.source.sizes.trim)?;
        if motive.is_none() {
            return self.remove_cut(key, elements);
        }
        ranges
            .into_iter()
            .try_for_each(|range| self.trim(key, range))
    }

    /// Removes elements that were cut from a list or stream. They are those that match the filter, but for the positions in `exceptions`.
    pub(crate) fn remove_matching(
        &mut self,
        key: &Bytes,
        mut elements: Vec<Element>,
        filter: Filter,
        mut exceptions: BTreeSet<Bytes>,
    ) -> Result<()> {
        // A stream is trimmed all the time, and that must not become slow when a few entries are spared.
        let few = match filter {
            Filter::Entries { .. } => self.source.sizes.trim,
            Filter::Scores { .. } | Filter::Items { .. } | Filter::GroupRecords { .. } => {
                self.source.sizes.rare_trim
            }
        };

        if let Some(motive) = self.motive_for_cut(key, &elements, few)?
            && let Some(mut survey) = self.survey(key, &filter)?
        {
            exceptions.append(&mut survey.exceptions);
            let mut named = Vec::new();
            for element in &elements {
                if exceptions.remove(element.name()) {
                    named.push(element.clone());
                }
            }

            let selection = Selection {
                filter,
                spared: exceptions,
            };
            if survey.clear_bytes + selection.size() <= motive.clear_bytes_max() {
                self.trim(key, TrimRange::Selected(Box::new(selection)))?;
                elements = named;
            }
        }
        self.remove_cut(key, elements)
    }

    /// Removes elements that were cut from the value of a key, by name.
    ///
    /// A job removes large numbers of them in order, and some stay if the leader fails meanwhile. A transaction or script is atomic: it
    /// removes them at once, and is refused if that change is too large.
    pub(crate) fn remove_cut(&mut self, key: &Bytes, mut elements: Vec<Element>) -> Result<()> {
        if elements.is_empty() {
            return Ok(());
        }
        if self.is_atomic() {
            // Only the length of the names gets more room. Their number decides how long the writer takes.
            self.allow_extra(bytes_of(&elements) - elements.len() * element_bytes(0));
        }

        let needs_job = self.needs_job(&elements);
        let object = self.object_mut(key, LoadScope::TYPE)?;
        object.shorten_removed(&mut elements);
        if needs_job {
            let stored = self.stored(key);
            self.cache
                .jobs
                .add_removal(self.cache.number, stored, elements);
        } else {
            object.remove_stored(elements);
        }
        Ok(())
    }

    /// Whether a removal by name is written in slices.
    fn needs_job(&self, elements: &[Element]) -> bool {
        if self.is_atomic() {
            return false;
        }

        let is_too_large =
            self.effects_bytes() + bytes_of(elements) > self.effects_bytes_max + self.extra_bytes;
        is_too_large || elements.len() > self.source.sizes.bulk
    }

    fn motive_for_ranks(&mut self, key: &Bytes, ranks: &Range<usize>) -> Result<Option<Motive>> {
        // A trim may overtake the write that has moved a member out of its range. A cached key should not lack that member meanwhile.
        let few = if self.life.is_cache && !self.life.is_single_region {
            self.source.sizes.rare_trim
        } else {
            self.source.sizes.trim
        };

        let is_many = ranks.len() > few;
        let is_atomic = self.is_atomic();
        let bytes_left = self.bytes_left();
        let set = self.write::<SortedSet>(key)?;

        // The change feed repeats the key with each member.
        let rest = || set.size_without(ranks) + (set.len() - ranks.len()) * key.len();
        Ok(if is_atomic && set.removal_exceeds(ranks, bytes_left) {
            Some(Motive::Atomicity)
        } else {
            let is_most = 2 * ranks.len() >= set.len();
            (is_many && (is_most || rest() <= TRIM_REST_BYTES_MAX)).then_some(Motive::Speed)
        })
    }

    /// A trim is faster if it has more than `few` elements.
    fn motive_for_cut(
        &mut self,
        key: &Bytes,
        elements: &[Element],
        few: usize,
    ) -> Result<Option<Motive>> {
        if self.is_atomic() && bytes_of(elements) > self.bytes_left() {
            return Ok(Some(Motive::Atomicity));
        }
        if elements.len() <= few {
            return Ok(None);
        }

        let object = self.object_mut(key, LoadScope::TYPE)?;
        let is_cheap =
            |rest: &Value| rest.len() <= elements.len() || rest.size() <= TRIM_REST_BYTES_MAX;
        let is_faster = object.value().is_none_or(is_cheap) && !object.is_partial();
        Ok(is_faster.then_some(Motive::Speed))
    }

    /// Removes members by a trim, and by name those that it misses. If there are too many exceptions, it does nothing and returns false.
    fn trim_ranks(&mut self, key: &Bytes, ranks: &Range<usize>, motive: Motive) -> Result<bool> {
        let filter = self.write::<SortedSet>(key)?.filter(ranks);
        let Some(survey) = self.survey(key, &filter)? else {
            return Ok(false);
        };

        let object = self.object_mut(key, LoadScope::TYPE)?;
        let member = |stored| object.long_name(&stored).unwrap_or(stored);
        let exceptions = survey.exceptions.into_iter().map(member).collect();
        let (named, spared) = self
            .write::<SortedSet>(key)?
            .misjudged(&filter, &exceptions);
        let spared = spared.iter().map(long_names::stored).collect();
        let selection = Selection { filter, spared };

        // If a job were interrupted, it would leave the increments of members whose scores the trim has removed.
        if self.needs_job(&named)
            || survey.clear_bytes + selection.size() > motive.clear_bytes_max()
        {
            return Ok(false);
        }

        self.object_mut(key, LoadScope::TYPE)?
            .discard_ranks(ranks.clone());
        self.trim(key, TrimRange::Selected(Box::new(selection)))?;
        self.remove_cut(key, named)?;
        Ok(true)
    }

    /// `None` if the filter might match elements that clients cannot see yet.
    fn survey(&mut self, key: &Bytes, filter: &Filter) -> Result<Option<TrimSurvey>> {
        if self.object_mut(key, LoadScope::TYPE)?.has_early_elements() {
            return Ok(None);
        }

        let survey =
            TrimSurvey::read(self.partition, &self.stored(key), filter, self.source.store)?;
        Ok(Some(survey))
    }

    fn trim(&mut self, key: &Bytes, range: TrimRange) -> Result<()> {
        // Earlier removals of the transaction may have filled its change.
        self.allow_extra(range.size());
        self.object_mut(key, LoadScope::TYPE)?.trim_stored(range);
        Ok(())
    }

    /// Raises the limit of the current statement's change. The lower limit of a strong keyspace protects its heartbeats, and stays.
    fn allow_extra(&mut self, bytes: usize) {
        if self.effects_bytes_max == EFFECTS_BYTES_MAX {
            self.extra_bytes = (self.extra_bytes + bytes).min(EXTRA_BYTES_MAX);
        }
    }

    /// Whether the current command is part of a transaction or script.
    fn is_atomic(&self) -> bool {
        self.waiting == Waiting::Never
    }

    fn bytes_left(&self) -> usize {
        self.effects_bytes_max.saturating_sub(self.effects_bytes())
    }
}

/// The size that the removal of these elements by name adds to a change.
fn bytes_of(elements: &[Element]) -> usize {
    elements.iter().map(removal_bytes).sum()
}
