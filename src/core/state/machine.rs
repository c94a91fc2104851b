//! Passes each command to the owner of its rules.

use std::collections::BTreeMap;

use sterna_consensus::Position;

use crate::model::digest::Tree;
use crate::model::store::{ColumnFamily, Store, StoreError, save};
use crate::{KeyspaceKind, Origin, PartitionId, Read, Wall};

use super::erase::erase;
use super::garbage::Sweeper;
use super::growth::Journal;
use super::heads::{Converted, RecordWriter};
use super::merge::Merger;
use super::migrate::Rule;
use super::partition::PartitionData;
use super::record_merge::Arrival;
use super::redis::RedisKeys;
use super::staging::{Receiver, drop_overtaken_parts, learn_incarnations, merge_incarnations};
use super::tables::{ShortStream, Tables};
use super::write::Writer;
use super::{Command, HEAD_BYTES_MAX, Reply, State, SweepProgress, growth, migrate, names};

/// The state machine. Records are in a store; this keeps what every command needs.
#[derive(Clone, Debug)]
pub struct StateMachine {
    data: PartitionData,
    written_bytes: u64,
    /// The row layout, which may differ between replicas; see [`super::heads`].
    converted: Converted,
    head_bytes_max: usize,
}

impl StateMachine {
    /// Loads a partition, of `partitions` in its keyspace.
    pub fn open(
        partition: PartitionId,
        partitions: u16,
        store: &impl Read,
    ) -> Result<Self, StoreError> {
        Ok(Self {
            data: PartitionData::open(partition, partitions, store)?,
            written_bytes: 0,
            converted: Converted::load(partition, store)?,
            head_bytes_max: HEAD_BYTES_MAX,
        })
    }

    /// Replaces [`HEAD_BYTES_MAX`], which changes no result.
    pub fn limit_heads(&mut self, bytes_max: usize) {
        self.head_bytes_max = bytes_max;
    }

    /// Lets tests rebuild and purge tables in steps of this many items. All replicas need the same number.
    pub fn limit_rebuilds(&mut self, items: usize) {
        self.data.tables_mut().limit_rebuilds(items);
    }

    /// Lets tests treat a key with more counters than this as a large one when it is deleted. All replicas need the same number.
    pub fn limit_resets(&mut self, counters: usize) {
        self.data.limit_resets(counters);
    }

    /// Whether [`StateMachine::convert`] has something to do.
    pub fn is_converting(&self) -> bool {
        self.lacks_heads() || self.data.is_indexing_keys()
    }

    fn lacks_heads(&self) -> bool {
        self.data.id().kind() == KeyspaceKind::Redis
            && Rule::HeadRows.is_in(self.data.state().cluster_version)
            && self.converted != Converted::All
    }

    /// Converts about this many more records to head rows, or else indexes their keys. Each replica does this at its own pace, since it
    /// changes no result.
    pub fn convert(&mut self, records: usize, rows: &mut impl Store) -> Result<(), StoreError> {
        if self.lacks_heads() {
            self.converted = self.writer(rows).convert(records)?;
        }

        if !self.lacks_heads() && self.data.is_indexing_keys() {
            self.data.index_keys(records, rows)?;
        }
        Ok(())
    }

    /// Keeps the heads of these [keys](super::bounded_keys) from showing deleted names. Like a conversion, this changes no result.
    pub fn narrow_bounds(&self, keys: &[Vec<u8>], rows: &mut impl Store) -> Result<(), StoreError> {
        // An incomplete copy may have a head without all of its rows. The bounds must still cover those, and have arrived narrow.
        if self.state().last_applied.index == 0 {
            return Ok(());
        }

        let mut writer = self.writer(rows);
        for key in keys {
            writer.narrow_bounds(key)?;
        }
        writer.finish()
    }

    /// Lets this replica keep summaries from now on. They cost a row for each write, which pays only if the old values are not in memory.
    pub fn begin_summaries(&mut self, rows: &mut impl Store) {
        // A conversion changes heads.
        if !self.lacks_heads() {
            self.data.begin_summaries(rows);
        }
    }

    fn writer<'a>(&self, rows: &'a mut dyn Store) -> RecordWriter<'a> {
        RecordWriter::new(
            self.data.id(),
            rows,
            self.converted.clone(),
            self.head_bytes_max,
        )
        .with_summaries(self.data.has_summaries())
        .with_key_index(self.data.has_key_index())
    }

    /// When [`Command::Sweep`] has something to do: once [`Coverage::collected_at`](crate::Coverage) has reached this time. `None` if there
    /// is no garbage.
    pub fn garbage_at(&self) -> Option<Wall> {
        self.data.garbage_at()
    }

    /// The earliest expiry of any Redis key or item.
    pub fn earliest_expiry(&self) -> Option<Wall> {
        self.data.garbage().earliest_expiry()
    }

    /// How the sweeps keep up with the writes.
    pub fn sweep_progress(&self) -> SweepProgress {
        self.data.garbage().sweep_progress()
    }

    /// The approximate size of what clients have written since the partition was opened.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Whether the partition has intents, or decisions that others have not applied.
    pub fn has_transactions(&self) -> bool {
        self.data.tables().has_transactions()
    }

    /// The last stream that has dropped a young record.
    pub fn short_stream(&self) -> Option<&ShortStream> {
        self.data.tables().short_stream()
    }

    /// The extent of the journal.
    pub fn journal(&self) -> Journal {
        self.data.journal()
    }

    /// The state, except the records.
    pub fn state(&self) -> &State {
        self.data.state()
    }

    /// The hash tree over all records.
    pub fn digest(&self) -> &Tree {
        self.data.digest()
    }

    /// Applies the next log entry. Call [`StateMachine::save`] before the store's changes are committed.
    pub fn apply(
        &mut self,
        at: Position,
        command: &Command,
        rows: &mut impl Store,
    ) -> Result<Reply, StoreError> {
        let mut store = self.writer(rows);
        let reply = self.execute(command, &mut store)?;
        store.finish()?;
        if let Command::Raise { .. } = command {
            // An empty partition is done at once.
            self.convert(0, rows)?;
        }
        self.data.set_last_applied(at);
        Ok(reply)
    }

    fn execute(
        &mut self,
        command: &Command,
        store: &mut RecordWriter<'_>,
    ) -> Result<Reply, StoreError> {
        let data = &mut self.data;
        let partition = data.id();

        let mut reply = Reply::Done;
        match command {
            Command::StartIncarnation { origin } => start_incarnation(data, *origin, store)?,
            Command::Write {
                clock,
                rules,
                writes,
            } => {
                self.written_bytes += command.size_hint() as u64;
                reply =
                    Reply::Written(Writer::new(data).apply_writes(*clock, rules, writes, store)?);
            }
            Command::Merge { page, rules } => reply = migrate::merge(data, page, rules, store)?,
            Command::Adopt(peer) => reply = migrate::adopt(data, peer, store)?,
            Command::Receive {
                inbound,
                rules,
                limits,
            } => {
                reply = Receiver::new(data, rules, *limits).receive(inbound, store)?;
            }
            Command::Repair {
                records,
                sender,
                rules,
            } => {
                let mut merger = Merger::new(data, rules);
                let (records, changed) =
                    merger.merge_records(records, sender, Arrival::Repair, store)?;
                reply = Reply::Repaired { records, changed };
            }
            Command::Empty { origin, sender } => {
                reply = RedisKeys::new(data).begin_emptying(*origin, sender, store);
            }
            Command::Collect { .. } if data.state().cache.is_emptying() => {}
            Command::Collect { collected, at } => data.collect(collected, *at),
            Command::Journal { epoch, after } => {
                data.journal_mut().keep(partition, *epoch, *after, store);
            }
            Command::Import(page) => growth::import(data, page, store)?,
            Command::Reach(watermark) => data.reach(watermark),
            Command::NoteTime(now) => save(store, ColumnFamily::Meta, names::time(partition), now),
            Command::DropStaleEntries(page) => {
                let coverage = data.state().coverage.clone();
                data.garbage_mut()
                    .drop_stale_entries(page, &coverage, store)?;
            }
            Command::Erase(remnants) => erase(data, remnants, store)?,
            Command::Sweep => Sweeper::new(data).sweep(store)?,
            Command::TruncateLog { origin, upto } => data.truncate_log(*origin, *upto, store)?,
            Command::Incarnations(incarnations) => learn_incarnations(data, incarnations, store),
            Command::Raise { cluster_version } => data.raise_cluster_version(*cluster_version)?,
        }

        drop_overtaken_parts(data, store)?;
        data.tables_mut().flush(partition, store);
        data.garbage_mut().refill(store)?;
        Ok(reply)
    }

    /// Saves the state and the changed leaves of the digest. Each command saves its records itself.
    pub fn save(&mut self, store: &mut impl Store) {
        self.data.save(store);
    }

    /// Skips a log entry without a command.
    pub fn skip(&mut self, at: Position) {
        self.data.set_last_applied(at);
    }
}

fn start_incarnation(
    data: &mut PartitionData,
    origin: Origin,
    store: &mut impl Store,
) -> Result<(), StoreError> {
    // Two leaders may both have proposed one.
    if data.state().origin.is_some_and(|own| own >= origin) {
        return Ok(());
    }

    if data.replace_origin(origin).is_some() {
        Tables::new(data).forget_ancestors(store)?;
    }

    let own = BTreeMap::from([(origin.region, origin.incarnation)]);
    merge_incarnations(data, &own, store);
    Tables::new(data).roll_shards(store)
}
