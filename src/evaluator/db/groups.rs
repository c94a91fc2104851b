//! What consumer groups must know about the other regions.

use bytes::Bytes;
use sterna_core::state::read_record;
use sterna_core::{Dot, Element, Feature, Record, RecordKey, State};

use super::Db;
use crate::error::{Error, Result};
use crate::object::Source;
use crate::types::entry_id::EntryId;
use crate::types::stream::{EntryKey, position};

/// Tells whether entries of a stream have arrived before earlier ones of their region. Anti-entropy brings them in any order.
pub(crate) struct Arrivals<'a> {
    key: Bytes,
    state: State,
    source: Source<'a>,
}

impl Arrivals<'_> {
    /// Whether no record of the partition has arrived early.
    pub(crate) fn are_in_order(&self) -> bool {
        !self.state.ahead.iter().any(|dot| self.is_early(dot))
    }

    /// Whether entries that were added before this one may still arrive.
    pub(crate) fn is_entry_early(&self, place: EntryKey) -> Result<bool> {
        if self.are_in_order() {
            return Ok(false);
        }
        let name = RecordKey::new(self.key.clone(), Element::Item(position(place)));
        let record = read_record(self.source.keyspace, &name, self.source.store)?;
        let Some(Record::Siblings(siblings)) = record else {
            return Ok(false);
        };
        Ok(siblings.versions.iter().any(|it| self.is_early(it.dot)))
    }

    /// Gaps in an earlier incarnation do not count: what it has lost never arrives.
    fn is_early(&self, dot: Dot) -> bool {
        let coverage = &self.state.coverage;
        let current = coverage.incarnations.get(&dot.origin.region);
        !coverage.applied.covers(dot) && current == Some(&dot.origin.incarnation)
    }
}

impl<'a> Db<'a> {
    pub(crate) fn arrivals(&self, key: &Bytes) -> Result<Arrivals<'a>> {
        Ok(Arrivals {
            key: self.stored(key),
            state: State::load(self.partition, self.source.store)?,
            source: self.source,
        })
    }

    /// The smallest id from `id` on that no other region would choose.
    pub(crate) fn own_id(&self, id: EntryId) -> Result<EntryId> {
        let state = State::load(self.partition, self.source.store)?;
        let regions = &state.coverage.incarnations;
        let rank = regions.keys().position(|region| *region == self.region);
        Ok(rank.map_or(id, |rank| id.aligned(rank as u64, regions.len() as u64)))
    }

    /// Refuses what nodes of an earlier release could not store.
    pub(crate) fn require(&self, feature: Feature, what: &str) -> Result<()> {
        if feature.is_in(self.cluster_version) {
            return Ok(());
        }
        Err(Error::refused(format!(
            "ERR this cluster still lets nodes of earlier releases take part, which do not know {what}. If there are none, type `sterna upgrade finish`"
        )))
    }
}
