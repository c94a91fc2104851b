//! What all rules of the state machine share. They may read all of it, but change it only through the methods of this folder.

mod overwrite;
mod progress;
mod rows;

use sterna_consensus::Position;

use crate::model::digest::{DIGEST_LEAVES, Tree};
use crate::model::store::{ColumnFamily, Store, StoreError, load, save};
use crate::state::migrate::Rule;
use crate::{Feature, KeyspaceKind, PartitionId, Read, Wall};

use super::garbage::Garbage;
use super::growth::Journal;
use super::heads::Converted;
use super::tables::TablesState;
use super::{
    CacheState, LiveSize, SWEEP_BUDGET, ScanProgress, ScannedSlices, Staging, State, check_version,
    key_index, load_digest, names,
};

pub(super) use overwrite::large_value_of;
pub(super) use rows::RowChange;

/// What a partition keeps in memory beside its store.
///
/// It also holds the state of staging, caches, garbage, tables and the journal. Each of these is a type whose fields only its own module
/// can change.
#[derive(Clone, Debug)]
pub(super) struct PartitionData {
    partition: PartitionId,
    partitions: u16,
    state: State,
    digest: Tree,
    /// Leaves of the digest that must be saved, with repetitions.
    changed_leaves: Vec<u16>,
    garbage: Garbage,
    tables: TablesState,
    journal: Journal,
    /// The most counters of a Redis key that its deletion resets at once.
    resets_max: usize,
    has_summaries: bool,
    /// The records that the [index of keys](key_index) covers.
    indexed: Converted,
}

impl PartitionData {
    pub(super) fn open(
        partition: PartitionId,
        partitions: u16,
        store: &impl Read,
    ) -> Result<Self, StoreError> {
        let state = State {
            scan: ScanProgress::load(partition, store)?,
            scanned: ScannedSlices::load(partition, store)?,
            staging: Staging::load_with_parts(partition, store)?,
            ..State::load(partition, store)?
        };
        let has_summaries = load(store, ColumnFamily::Meta, &names::has_summaries(partition))?;

        Ok(Self {
            partition,
            partitions: partition.range(partitions).1,
            state,
            digest: load_digest(partition, &(0..DIGEST_LEAVES), store)?,
            changed_leaves: Vec::new(),
            garbage: Garbage::load(partition, store)?,
            tables: TablesState::load(partition, store)?,
            journal: Journal::load(partition, store)?,
            resets_max: SWEEP_BUDGET,
            has_summaries: has_summaries.unwrap_or(false),
            indexed: key_index::progress(partition, store)?,
        })
    }

    pub(super) fn save(&mut self, store: &mut impl Store) {
        let name = names::state(self.partition);
        save(store, ColumnFamily::Meta, name, &self.state);
        if self.has_cache_state() {
            self.state.cache.save(self.partition, store);
        }
        self.journal.save(self.partition, store);

        if !self.changed_leaves.is_empty() {
            self.state.live.save(self.partition, store);
        }
        self.changed_leaves.sort_unstable();
        self.changed_leaves.dedup();
        for leaf in std::mem::take(&mut self.changed_leaves) {
            let sum = self.digest.leaf(leaf);
            let name = names::leaf(self.partition, leaf);
            if sum == 0 {
                store.set(ColumnFamily::Meta, name, None);
            } else {
                save(store, ColumnFamily::Meta, name, &sum);
            }
        }
    }

    pub(super) fn id(&self) -> PartitionId {
        self.partition
    }

    /// The partition is one of so many equal ranges of tokens.
    pub(super) fn partitions(&self) -> u16 {
        self.partitions
    }

    pub(super) fn state(&self) -> &State {
        &self.state
    }

    pub(super) fn digest(&self) -> &Tree {
        &self.digest
    }

    pub(super) fn staging_mut(&mut self) -> &mut Staging {
        &mut self.state.staging
    }

    /// Whether this replica keeps an [index of keys](key_index), which may be incomplete.
    pub(super) fn has_key_index(&self) -> bool {
        self.partition.kind() != KeyspaceKind::Tables
            && Feature::KeyIndex.is_in(self.state.cluster_version)
    }

    pub(super) fn is_indexing_keys(&self) -> bool {
        self.has_key_index() && self.indexed != Converted::All
    }

    /// Indexes about so many further records.
    pub(super) fn index_keys(
        &mut self,
        records: usize,
        rows: &mut impl Store,
    ) -> Result<(), StoreError> {
        let place = (self.partition, self.partitions);
        self.indexed = key_index::build(place, &self.indexed, records, rows)?;
        Ok(())
    }

    pub(super) fn has_cache_state(&self) -> bool {
        LiveSize::is_kept(self.partition) && Rule::Floors.is_in(self.state.cluster_version)
    }

    pub(super) fn cache_mut(&mut self) -> &mut CacheState {
        &mut self.state.cache
    }

    pub(super) fn garbage(&self) -> &Garbage {
        &self.garbage
    }

    pub(super) fn garbage_mut(&mut self) -> &mut Garbage {
        &mut self.garbage
    }

    /// Like [`Garbage::due_at`], but at once while a cache is being emptied.
    pub(super) fn garbage_at(&self) -> Option<Wall> {
        if self.state.cache.is_emptying() {
            return Some(Wall(0));
        }
        self.garbage.due_at(self.state.responses_until())
    }

    pub(super) fn tables(&self) -> &TablesState {
        &self.tables
    }

    pub(super) fn tables_mut(&mut self) -> &mut TablesState {
        &mut self.tables
    }

    pub(super) fn journal(&self) -> Journal {
        self.journal
    }

    pub(super) fn journal_mut(&mut self) -> &mut Journal {
        &mut self.journal
    }

    pub(super) fn has_summaries(&self) -> bool {
        self.has_summaries
    }

    pub(super) fn resets_max(&self) -> usize {
        self.resets_max
    }

    pub(super) fn limit_resets(&mut self, counters: usize) {
        self.resets_max = counters;
    }

    pub(super) fn set_last_applied(&mut self, at: Position) {
        self.state.last_applied = at;
    }

    pub(super) fn raise_cluster_version(&mut self, cluster_version: u16) -> Result<(), StoreError> {
        check_version(cluster_version)?;
        self.state.cluster_version = self.state.cluster_version.max(cluster_version);
        Ok(())
    }
}
