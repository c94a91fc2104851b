//! What consumer groups must know about the other regions, and what they must load of their streams.

use std::ops::RangeInclusive;

use bytes::Bytes;
use sterna_core::state::{load_record, read_record};
use sterna_core::{Dot, Element, Feature, Record, RecordKey, RegionId, State};

use super::Db;
use crate::error::Result;
use crate::object::Source;
use crate::types::entry_id::EntryId;
use crate::types::groups::Name;
use crate::types::stream::{EntryKey, Stream, places, position};

/// Tells which entries of a stream may still arrive. Anti-entropy brings them in any order.
pub(crate) struct Arrivals<'a> {
    key: Bytes,
    region: RegionId,
    state: State,
    source: Source<'a>,
}

impl Arrivals<'_> {
    /// Whether no record of the partition has arrived early.
    fn are_in_order(&self) -> bool {
        !self.state.ahead.iter().any(|dot| self.is_early(dot))
    }

    /// Whether entries that were added before this one may still arrive.
    pub(crate) fn is_entry_early(&self, place: EntryKey) -> Result<bool> {
        if self.are_in_order() {
            return Ok(false);
        }
        self.has_version(position(place), |dot| self.is_early(dot))
    }

    /// Whether a pending entry that the stream lacks was certainly deleted. Another region may have delivered it before it arrives here.
    pub(crate) fn is_deleted(
        &self,
        stream: &Stream,
        name: &Bytes,
        place: EntryKey,
    ) -> Result<bool> {
        let Some(group) = stream.groups.get(name) else {
            return Ok(false);
        };
        let ((id, origin), history) = (place, stream.history());
        let has_delivered = |region| group.cursor(region).is_some_and(|it| it.of(origin) >= id);
        let has_later = || stream.ids_after(origin, id).next().is_some();
        // A collection waits until all regions have all that came before the collected changes, and so the entry of a delivery.
        let is_after_arrival = |delivery: Dot| {
            delivery.origin.region == self.region || self.state.coverage.collected.covers(delivery)
        };
        let delivery = || Name::Pending(place, group.generation()).position(name);
        Ok(origin == self.region
            || has_delivered(self.region)
            || history.deleted == id
            // A region adds an entry before it delivers it.
            || self.are_in_order() && (has_later() || has_delivered(origin))
            // A tombstone beyond the last id belongs to an earlier stream with this key.
            || id <= history.last && self.is_stored(place)?
            || self.are_in_order() && self.has_version(delivery(), is_after_arrival)?)
    }

    /// Whether the store has an entry or its tombstone.
    fn is_stored(&self, place: EntryKey) -> Result<bool> {
        let name = RecordKey::new(self.key.clone(), Element::Item(position(place)));
        Ok(load_record(self.source.keyspace, &name, self.source.store)?.is_some())
    }

    /// Whether the record at a position has a version whose change matches.
    fn has_version(&self, position: Bytes, matches: impl Fn(Dot) -> bool) -> Result<bool> {
        let name = RecordKey::new(self.key.clone(), Element::Item(position));
        let record = read_record(self.source.keyspace, &name, self.source.store)?;
        let Some(Record::Siblings(siblings)) = record else {
            return Ok(false);
        };
        Ok(siblings.versions.iter().any(|it| matches(it.dot)))
    }

    /// Gaps in an earlier incarnation do not count: what it has lost never arrives.
    fn is_early(&self, dot: Dot) -> bool {
        let current = self.state.coverage.incarnations.get(&dot.origin.region);
        !self.state.shown().covers(dot) && current == Some(&dot.origin.incarnation)
    }
}

impl<'a> Db<'a> {
    pub(crate) fn arrivals(&self, key: &Bytes) -> Result<Arrivals<'a>> {
        Ok(Arrivals {
            key: self.stored(key),
            region: self.region,
            state: State::load(self.partition, self.source.store)?,
            source: self.source,
        })
    }

    /// Loads the next `count` entries for a group, and the length of its stream, which it returns.
    pub(crate) fn load_undelivered(
        &mut self,
        key: &Bytes,
        group: &Bytes,
        count: usize,
        arrivals: &Arrivals<'_>,
    ) -> Result<usize> {
        let (budget, store) = (self.source.sizes.large, self.source.store);
        let len = self.len::<Stream>(key)?;

        // A group passes over the regions of early entries, and then needs more of the others.
        let object = self.object(key, self.need_at_ends::<Stream>(0))?;
        if !arrivals.are_in_order() || !object.load_undelivered(group, count, budget, store)? {
            self.read::<Stream>(key)?;
        }
        Ok(len)
    }

    /// Loads the entries at these places. If one is missing, only the whole stream can tell whether it [is deleted](Arrivals::is_deleted).
    pub(crate) fn load_entries(&mut self, key: &Bytes, places: &[EntryKey]) -> Result<()> {
        let (budget, store) = (self.source.sizes.large, self.source.store);
        let object = self.object(key, self.need_at_ends::<Stream>(0))?;

        let mut has_all = places.len() <= budget;
        for place in places {
            has_all = has_all && object.load_entry(*place, store)?;
        }

        if !has_all {
            self.read::<Stream>(key)?;
        }
        Ok(())
    }

    /// Up to `limit` entries with these ids, without loading them. `None` if the stream is in memory, or they are too many for that.
    pub(crate) fn unloaded_entries(
        &mut self,
        key: &Bytes,
        ids: &RangeInclusive<EntryId>,
        limit: usize,
    ) -> Result<Option<Vec<(EntryKey, Bytes)>>> {
        let (budget, store) = (self.source.sizes.large, self.source.store);
        let object = self.object(key, self.need_at_ends::<Stream>(0))?;
        if !object.is_partial() || !(1..=budget).contains(&limit) {
            return Ok(None);
        }

        // No entry has the id zero.
        let after = *places(ids.start().previous().unwrap_or(EntryId::ZERO)).end();
        let last = *places(*ids.end()).end();
        object.entries_after(after, last, limit, store).map(Some)
    }

    /// Whether each stream needs [ids of its region](Self::own_id), because `XDEL` and readers cannot tell equal ids apart.
    pub(crate) fn needs_own_ids(&self) -> bool {
        Feature::UniqueEntryIds.is_in(self.cluster_version) && !self.life.is_single_region
    }

    /// The smallest id from `id` on that no other region would choose.
    pub(crate) fn own_id(&self, id: EntryId) -> EntryId {
        id.aligned(self.rank.index, self.rank.count)
    }
}
