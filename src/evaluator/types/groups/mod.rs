//! The consumer groups of a stream.
//!
//! Entries of another region may arrive after entries with greater ids were delivered. But those of each region arrive in order. So a
//! group remembers the last delivered id *of each region*, and skips nothing. Each region notes what it delivers in a record of its own,
//! so that none overwrites the progress of another.

mod group;
mod record;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sterna_core::{Element, EntryRun, Filter, KeyChange, RegionId};

use super::entry_id::EntryId;
use super::stream::{EntryKey, encode_entry, fields};
use super::value::element_bytes;
use record::{CONSUMER_FIELD, Stamp, position_prefix};

pub(crate) use group::Group;
pub(crate) use record::{
    Generation, Name, Pending, Progress, Record, Start, check_name, split_position,
};

/// The consumer groups of one stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct Groups {
    /// Each group here has at least one record.
    groups: BTreeMap<Bytes, Group>,
    /// The positions that have changed since the last round, with their values.
    changed: BTreeMap<Bytes, Option<Bytes>>,
    written: usize,
    /// See [`Groups::size`].
    bytes: usize,
}

impl Groups {
    pub(crate) fn get(&self, name: &Bytes) -> Option<&Group> {
        let group = self.groups.get(name);
        group.filter(|group| group.stamp().is_some())
    }

    /// The groups that exist, by name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Bytes, &Group)> {
        let groups = self.groups.iter();
        groups.filter(|(_, group)| group.stamp().is_some())
    }

    /// The greatest id of a region's entries that a group has passed. `None` if there is no group.
    pub(crate) fn last_of(&self, origin: RegionId) -> Option<EntryId> {
        let last = |group: &Group| group.progress().origins.get(&origin).copied();
        let all = self.iter().map(|(_, it)| last(it).unwrap_or_default());
        all.max()
    }

    /// If an entry is *late*: the id up to which all entries of its region are. A late entry has come from another region after a group
    /// had passed its id, and that group has not got it yet.
    ///
    /// Programs trim a stream up to the lowest `last-delivered-id` of its groups, because in Redis all entries before that were delivered.
    /// So a trim by id spares late entries. Redis has none, so no program can expect them to go.
    pub(crate) fn late_until(&self, (id, origin): EntryKey) -> Option<EntryId> {
        let runs = self.late_runs(origin);
        let with_entry = runs.filter(|run| run.after < id.0 && id.0 <= run.last);
        with_entry.map(|run| EntryId(run.last)).max()
    }

    /// For each group, the ids that are [late](Self::late_until) in entries of a region.
    pub(crate) fn late_runs(&self, origin: RegionId) -> impl Iterator<Item = EntryRun> {
        let runs = self.iter().map(move |(_, group)| {
            let progress = group.progress();
            EntryRun {
                origin,
                after: progress.of(origin).0,
                last: progress.last.0,
            }
        });
        runs.filter(|run| run.after < run.last)
    }

    pub(crate) fn put(&mut self, group: &Bytes, record: Record) {
        let value = encode_entry(0, &record.fields());
        self.note(record.name().position(group), Some(value));
        self.insert(group, record);
    }

    pub(crate) fn remove(&mut self, group: &Bytes, name: &Name) {
        self.note(name.position(group), None);
        self.take(group, name);
    }

    /// Creates a group, or sets its id. What regions have delivered since earlier starts no longer counts.
    pub(crate) fn start(
        &mut self,
        group: &Bytes,
        (now, region): Stamp,
        generation: Generation,
        start: Start,
    ) {
        let found = self.groups.get(group);
        // A cursor that is still being replicated must not match the new start.
        let replaced = found.and_then(Group::stamp);
        let time = replaced.map_or(now, |(time, _)| now.max(time.saturating_add(1)));

        let kept = found
            .filter(|_| start.is_set)
            .and_then(|it| it.creation(generation));
        let old: Vec<Record> = found.into_iter().flat_map(Group::positions).collect();
        for name in old.iter().map(Record::name) {
            if Some(&name) != kept.as_ref() {
                self.remove(group, &name);
            }
        }
        self.put(group, Record::Start((time, region), generation, start));
    }

    /// Adds to what a region has delivered.
    pub(crate) fn advance(&mut self, name: &Bytes, region: RegionId, more: &Progress) {
        if let Some(group) = self.groups.get(name)
            && let Some(stamp) = group.stamp()
        {
            let mut cursor = group.cursor(region).cloned().unwrap_or_default();
            cursor.join(more);
            self.put(name, Record::Cursor(region, stamp, cursor));
        }
    }

    /// Removes a group. Returns its elements, which [`Groups::take_change`] may not report.
    pub(crate) fn cut_group(&mut self, name: &Bytes) -> Vec<Element> {
        let group = self.groups.get(name).into_iter();
        let names = group.flat_map(Group::records).map(|record| record.name());
        self.cut(name, &names.collect::<Vec<_>>())
    }

    /// Like [`Groups::cut_group`], for a consumer and its pending entries.
    pub(crate) fn cut_consumer(&mut self, name: &Bytes, consumer: &Bytes) -> Vec<Element> {
        let group = self.groups.get(name).into_iter();
        let owned = group.flat_map(|group| {
            let owned = group.pending_in(EntryId::ZERO..=EntryId::MAX, Some(consumer));
            owned.map(|(place, _)| Name::Pending(place, group.generation()))
        });
        let mut names: Vec<Name> = owned.collect();
        names.push(Name::Consumer(consumer.clone()));
        self.cut(name, &names)
    }

    /// The filter for the elements of [`Groups::cut_group`].
    pub(crate) fn group_filter(name: &Bytes) -> Filter {
        Filter::GroupRecords {
            position_prefix: position_prefix(name).freeze(),
            value_prefix: Bytes::new(),
        }
    }

    /// The filter for the elements of [`Groups::cut_consumer`], and the positions that it misjudges.
    pub(crate) fn consumer_filter(
        &self,
        name: &Bytes,
        consumer: &Bytes,
    ) -> (Filter, BTreeSet<Bytes>) {
        let filter = Filter::GroupRecords {
            position_prefix: position_prefix(name).freeze(),
            value_prefix: encode_entry(0, &[CONSUMER_FIELD.into(), consumer.clone()]),
        };

        let group = self.groups.get(name).into_iter();
        let hidden = group.flat_map(|group| group.hidden_of(consumer));
        let exceptions = hidden.chain([Name::Consumer(consumer.clone())]);
        (filter, exceptions.map(|it| it.position(name)).collect())
    }

    /// Loads a stored record. `None` means that the record is absent.
    pub(crate) fn load(&mut self, position: &Bytes, value: Option<&Bytes>) {
        let Some((group, Some(name))) =
            split_position(position).map(|(group, name)| (group, Name::parse(&name)))
        else {
            return;
        };
        let fields: Vec<Bytes> = value.into_iter().flat_map(fields).collect();
        match Record::parse(name.clone(), &fields) {
            Some(record) => self.insert(&group, record),
            None => self.take(&group, &name),
        }
    }

    /// Whether there is no record.
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// The approximate size in memory, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.bytes
    }

    /// The size of what has changed since [`Groups::take_change`], in bytes.
    pub(crate) fn written(&self) -> usize {
        self.written
    }

    /// Moves the changes since the last call into `change`.
    pub(crate) fn take_change(&mut self, change: &mut KeyChange) {
        self.written = 0;
        for (position, value) in std::mem::take(&mut self.changed) {
            match value {
                Some(value) => change.put.push((Element::Item(position), value)),
                None => change.remove.push(Element::Item(position)),
            }
        }
    }

    /// A copy for another key, in which everything is new.
    pub(crate) fn copy(&self) -> Self {
        let mut copy = Self::default();
        for (name, group) in &self.groups {
            group.records().for_each(|record| copy.put(name, record));
        }
        copy
    }

    fn cut(&mut self, group: &Bytes, names: &[Name]) -> Vec<Element> {
        let cut = |name: &Name| {
            let position = name.position(group);
            self.take(group, name);
            if let Some(value) = self.changed.get_mut(&position) {
                // The store has an earlier value, which a filter may miss.
                *value = None;
            }
            Element::Item(position)
        };
        names.iter().map(cut).collect()
    }

    fn note(&mut self, position: Bytes, value: Option<Bytes>) {
        self.written += element_bytes(position.len() + value.as_ref().map_or(0, Bytes::len));
        self.changed.insert(position, value);
    }

    fn insert(&mut self, group: &Bytes, record: Record) {
        if !self.groups.contains_key(group) {
            // Copy the name: it may be a slice of a large buffer.
            let name = Bytes::copy_from_slice(group);
            self.bytes += name.len();
            self.groups.insert(name, Group::default());
        }
        if let Some(group) = self.groups.get_mut(group) {
            self.bytes -= group.size();
            group.insert(record);
            self.bytes += group.size();
        }
    }

    fn take(&mut self, group: &Bytes, name: &Name) {
        if let Some(found) = self.groups.get_mut(group) {
            self.bytes -= found.size();
            found.remove(name);
            self.bytes += found.size();
            if found.len() == 0 {
                self.bytes -= group.len();
                self.groups.remove(group);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_counts_follow_the_records() {
        let (mut groups, mut rng) = (Groups::default(), fastrand::Rng::with_seed(1));
        for _ in 0..2_000 {
            let [group, consumer] = [(); 2].map(|()| Bytes::from("n".repeat(rng.usize(..3))));
            let generation = Generation(rng.u64(..3));
            let record = if rng.u8(..5) == 0 {
                Record::Start((0, RegionId(1)), generation, Start::default())
            } else if rng.bool() {
                Record::Consumer(consumer, 0)
            } else {
                let pending = Pending {
                    consumer,
                    time: 0,
                    deliveries: 1,
                };
                Record::Pending(
                    (EntryId::new(rng.u64(..3), 0), RegionId(1)),
                    generation,
                    pending,
                )
            };
            if rng.bool() {
                groups.put(&group, record);
            } else {
                groups.remove(&group, &record.name());
            }
            assert_eq!(groups.size(), groups.copy().size());
            for group in groups.groups.values() {
                assert_eq!(group.consumer_count(), group.consumers().len());
            }
        }
    }
}
