//! The state of one consumer group, derived from its records.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::RangeInclusive;

use bytes::Bytes;
use sterna_core::RegionId;

use super::record::{Generation, Name, Pending, Progress, Record, Stamp, Start};
use crate::types::entry_id::EntryId;
use crate::types::stream::{EntryKey, places};

/// About what a record costs in memory, in bytes.
const RECORD_BYTES: usize = 256;

/// A consumer group. It exists if it has a start: other records may arrive before that, or outlive it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Group {
    /// The creation, the last `SETID`, and concurrent ones; see [`Group::winning_start`].
    starts: BTreeMap<(Stamp, Generation), Start>,
    /// The generation of the winning start, and of the entries in `pending`.
    generation: Generation,
    /// The cursor of each region. Only those that belong to the winning start count.
    cursors: BTreeMap<RegionId, (Stamp, Progress)>,
    /// The winning start, joined with its cursors.
    progress: Progress,
    seen: BTreeMap<Bytes, u64>,
    /// The length of the names in `seen`.
    name_bytes: usize,
    /// The number of names that are in `seen` or in `owned`.
    consumer_count: usize,
    pending: BTreeMap<EntryKey, Pending>,
    /// The pending entries of other generations: their start was destroyed, has lost, or has not arrived yet.
    hidden: BTreeMap<(EntryKey, Generation), Pending>,
    /// The pending entries of each consumer that has some.
    owned: BTreeMap<Bytes, BTreeSet<EntryKey>>,
}

impl Group {
    /// The stamp of the winning start.
    pub(crate) fn stamp(&self) -> Option<Stamp> {
        self.winning_start().map(|((stamp, _), _)| *stamp)
    }

    pub(crate) fn generation(&self) -> Generation {
        self.generation
    }

    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    /// What a region has delivered itself.
    pub(crate) fn cursor(&self, region: RegionId) -> Option<&Progress> {
        let (stamp, cursor) = self.cursors.get(&region)?;
        (Some(*stamp) == self.stamp()).then_some(cursor)
    }

    /// The consumers, with the time at which each was last seen. One that another region has deleted stays while it has entries.
    pub(crate) fn consumers(&self) -> BTreeMap<&Bytes, u64> {
        let last_delivery =
            |places: &BTreeSet<EntryKey>| Some(self.pending.get(places.last()?)?.time);
        let owners = self.owned.iter();
        let owners = owners.map(|(name, places)| (name, last_delivery(places).unwrap_or(0)));
        let seen = self.seen.iter().map(|(name, seen)| (name, *seen));
        let mut all: BTreeMap<&Bytes, u64> = owners.collect();
        all.extend(seen);
        all
    }

    /// When a consumer was last seen, unless it is deleted.
    pub(crate) fn seen_at(&self, consumer: &Bytes) -> Option<u64> {
        self.seen.get(consumer).copied()
    }

    pub(crate) fn consumer_count(&self) -> usize {
        self.consumer_count
    }

    pub(crate) fn has_consumer(&self, name: &Bytes) -> bool {
        self.seen.contains_key(name) || self.owned.contains_key(name)
    }

    pub(crate) fn pending(&self) -> &BTreeMap<EntryKey, Pending> {
        &self.pending
    }

    /// How many entries are pending for a consumer.
    pub(crate) fn owned_count(&self, consumer: &Bytes) -> usize {
        self.owned.get(consumer).map_or(0, BTreeSet::len)
    }

    /// The pending entries with these ids: those of one consumer, or all.
    pub(crate) fn pending_in(
        &self,
        ids: RangeInclusive<EntryId>,
        consumer: Option<&Bytes>,
    ) -> Box<dyn Iterator<Item = (EntryKey, &Pending)> + '_> {
        let range = *places(*ids.start()).start()..=*places(*ids.end()).end();
        match consumer.map(|name| self.owned.get(name)) {
            _ if ids.is_empty() => Box::new(std::iter::empty()),
            None => Box::new(self.pending.range(range).map(|(place, it)| (*place, it))),
            Some(None) => Box::new(std::iter::empty()),
            Some(Some(owned)) => {
                let with_state = |place: &EntryKey| Some((*place, self.pending.get(place)?));
                Box::new(owned.range(range).filter_map(with_state))
            }
        }
    }

    /// The entries that are pending for a consumer of this name in other generations of the group.
    pub(super) fn hidden_of(&self, consumer: &Bytes) -> impl Iterator<Item = Name> {
        let owned = self
            .hidden
            .iter()
            .filter(move |(_, it)| it.consumer == consumer);
        owned.map(|((place, generation), _)| Name::Pending(*place, *generation))
    }

    /// The number of its records.
    pub(super) fn len(&self) -> usize {
        self.starts.len()
            + self.cursors.len()
            + self.seen.len()
            + self.pending.len()
            + self.hidden.len()
    }

    /// The approximate size in memory, in bytes.
    pub(super) fn size(&self) -> usize {
        self.name_bytes + self.len() * RECORD_BYTES
    }

    /// The records of the group's progress: cursors, then starts.
    pub(super) fn positions(&self) -> impl Iterator<Item = Record> {
        let cursors = self.cursors.clone().into_iter();
        let cursors = cursors.map(|(region, (stamp, it))| Record::Cursor(region, stamp, it));
        let starts = self.starts.clone().into_iter();
        cursors.chain(starts.map(|((stamp, of), start)| Record::Start(stamp, of, start)))
    }

    /// All its records. The starts are last.
    pub(super) fn records(&self) -> impl Iterator<Item = Record> {
        let pending = self.pending.iter();
        let pending =
            pending.map(|(place, it)| Record::Pending(*place, self.generation, it.clone()));
        let hidden = self.hidden.iter();
        let hidden = hidden.map(|((place, of), it)| Record::Pending(*place, *of, it.clone()));
        let seen = self.seen.iter();
        let consumers = seen.map(|(name, seen)| Record::Consumer(name.clone(), *seen));
        pending
            .chain(hidden)
            .chain(consumers)
            .chain(self.positions())
    }

    pub(super) fn insert(&mut self, record: Record) {
        match record {
            Record::Start(stamp, generation, start) => {
                self.starts.insert((stamp, generation), start);
                self.join();
            }
            Record::Cursor(region, stamp, cursor) => {
                self.cursors.insert(region, (stamp, cursor));
                self.join();
            }
            Record::Consumer(name, seen) => {
                if !self.seen.contains_key(&name) {
                    self.name_bytes += name.len();
                    self.consumer_count += usize::from(!self.owned.contains_key(&name));
                }
                self.seen.insert(name, seen);
            }
            Record::Pending(place, generation, pending) if generation != self.generation => {
                self.hidden.insert((place, generation), pending);
            }
            Record::Pending(place, generation, pending) => {
                self.remove(&Name::Pending(place, generation));
                let owned = self.owned.entry(pending.consumer.clone()).or_default();
                let is_new = owned.is_empty() && !self.seen.contains_key(&pending.consumer);
                self.consumer_count += usize::from(is_new);
                owned.insert(place);
                self.pending.insert(place, pending);
            }
        }
    }

    pub(super) fn remove(&mut self, name: &Name) {
        match name {
            Name::Start(stamp, generation) => {
                self.starts.remove(&(*stamp, *generation));
                self.join();
            }
            Name::Cursor(region) => {
                self.cursors.remove(region);
                self.join();
            }
            Name::Consumer(name) => {
                if self.seen.remove(name).is_some() {
                    self.name_bytes -= name.len();
                    self.consumer_count -= usize::from(!self.owned.contains_key(name));
                }
            }
            Name::Pending(place, generation) if *generation != self.generation => {
                self.hidden.remove(&(*place, *generation));
            }
            Name::Pending(place, _) => {
                if let Some(Pending { consumer, .. }) = self.pending.remove(place)
                    && let Some(owned) = self.owned.get_mut(&consumer)
                {
                    owned.remove(place);
                    if owned.is_empty() {
                        self.owned.remove(&consumer);
                        self.consumer_count -= usize::from(!self.seen.contains_key(&consumer));
                    }
                }
            }
        }
    }

    /// The start with which a generation was created. `SETID` leaves it, so a generation without one was destroyed.
    pub(crate) fn creation(&self, generation: Generation) -> Option<Name> {
        let mut starts = self.starts.iter();
        let ((stamp, _), _) = starts.find(|((_, of), it)| *of == generation && !it.is_set)?;
        Some(Name::Start(*stamp, generation))
    }

    /// Only the first creation counts, as on one server, and only until its id is set. A `SETID` counts unless its group was destroyed
    /// and created again. Of the starts that count, the one that skips least wins; then that of the first generation; then the latest.
    fn winning_start(&self) -> Option<(&(Stamp, Generation), &Start)> {
        let first = self.starts.iter().find(|(_, start)| !start.is_set);
        let sets = self.starts.iter().rev().filter(|((_, of), start)| {
            start.is_set && (first.is_none() || self.creation(*of).is_some())
        });
        let unmoved =
            first.filter(|((_, created), _)| sets.clone().all(|((_, of), _)| of != created));

        sets.chain(unmoved)
            .min_by_key(|((_, of), start)| (start.progress.last, start.progress.floor, *of))
    }

    fn join(&mut self) {
        let start = self.winning_start().map(|(_, it)| it.progress.clone());
        let mut progress = start.unwrap_or_default();
        for cursor in self.cursors.keys().filter_map(|it| self.cursor(*it)) {
            progress.join(cursor);
        }
        self.progress = progress;
        if let Some((&(_, generation), _)) = self.winning_start()
            && generation != self.generation
        {
            self.show(generation);
        }
    }

    /// Shows the pending entries of a generation, and hides all others.
    fn show(&mut self, generation: Generation) {
        let old = mem::replace(&mut self.generation, generation);
        let shown = mem::take(&mut self.pending).into_iter();
        let shown = shown.map(|(place, pending)| ((place, old), pending));
        self.owned.clear();
        self.consumer_count = self.seen.len();
        for ((place, of), pending) in shown.chain(mem::take(&mut self.hidden)) {
            self.insert(Record::Pending(place, of, pending));
        }
    }
}
