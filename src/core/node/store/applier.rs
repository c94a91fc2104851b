//! What the writer thread does: it applies committed entries. One writer serves all partitions, so that they share batches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sterna_consensus::{Entry, LogIndex, Payload, Position, Saved, Term};

use crate::model::store::{ColumnFamily, Disk, Memory, Read, Store, StoreError};
use crate::replicate::LocalState;
use crate::request::attempt::AttemptId;
use crate::state::growth::Journal;
use crate::state::tables::ShortStream;
use crate::state::{
    HEAD_BYTES_MAX, Prefetch, ReplicaWipe, Reply, SWEEP_BUDGET, State, StateMachine, SweepProgress,
};
use crate::{ArchiveOp, PartitionId, Timestamp, Wall};

use super::entry::{decode, decode_with_replies};

/// A task for the writer.
#[derive(Clone, Debug)]
pub enum StoreOp {
    /// Apply committed log entries. The first has this index.
    Apply(PartitionId, LogIndex, Vec<Entry>),
    /// Delete a partition's data.
    Clear(PartitionId),
    /// Write a chunk of a snapshot.
    Install(PartitionId, Vec<SnapshotItem>),
    /// Change the archive of a Raft log. The caller of [`Applier::stage`] does that, before it reports a later sync.
    Archive(ArchiveOp),
    /// Sync everything up to here, then report it with [`Input::StoreSynced`](crate::node::Input::StoreSynced).
    Sync(SyncId),
}

impl StoreOp {
    /// Its partition.
    pub fn partition(&self) -> PartitionId {
        match self {
            Self::Apply(partition, ..) | Self::Clear(partition) | Self::Install(partition, _) => {
                *partition
            }
            Self::Archive(op) => op.partition(),
            Self::Sync(id) => id.partition,
        }
    }

    /// The records that it will read, as far as they are known.
    pub fn prefetches(&self) -> Vec<Prefetch> {
        let Self::Apply(partition, _, entries) = self else {
            return Vec::new();
        };

        let mut found = Vec::new();
        for entry in entries {
            // Staging reports an entry that cannot be decoded.
            if let Payload::Command(encoded) = &entry.payload
                && let Ok(command) = decode(encoded)
            {
                found.extend(Prefetch::of_command(*partition, command));
            }
        }
        found
    }

    /// The sync that this asks for.
    pub fn sync(&self) -> Option<SyncId> {
        match self {
            Self::Sync(id) => Some(*id),
            Self::Apply(..) | Self::Clear(_) | Self::Install(..) | Self::Archive(_) => None,
        }
    }
}

/// Identifies a sync that a partition waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SyncId {
    /// The partition.
    pub partition: PartitionId,
    /// Unique on a node since its start.
    pub number: u64,
    /// Whether the replica is idle until then. Otherwise the sync may take a few seconds, to share its cost with more writes.
    pub is_urgent: bool,
}

/// A stored value in a snapshot: space, name, value.
pub type SnapshotItem = (u8, bytes::Bytes, bytes::Bytes);

/// A term of which no further entry can be committed.
#[derive(Clone, Copy, Debug)]
pub struct EndedTerm {
    pub(crate) term: Term,
    /// None of its entries has a later clock.
    pub(crate) clock: Timestamp,
}

/// The state of a partition after the writer has applied something.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The partition.
    pub partition: PartitionId,
    /// The state.
    pub state: Arc<State>,
    /// The root hash of its records.
    pub root: u128,
    /// See [`StateMachine::garbage_at`].
    pub garbage_at: Option<Wall>,
    /// See [`StateMachine::earliest_expiry`].
    pub earliest_expiry: Option<Wall>,
    /// See [`StateMachine::sweep_progress`].
    pub sweeps: SweepProgress,
    /// See [`StateMachine::written_bytes`].
    pub written_bytes: u64,
    /// See [`StateMachine::has_transactions`].
    pub has_transactions: bool,
    /// See [`StateMachine::short_stream`].
    pub short_stream: Option<ShortStream>,
    /// See [`StateMachine::journal`].
    pub journal: Journal,
    /// The last term that these entries have ended. The replica keeps an earlier one until there is another.
    pub ended_term: Option<EndedTerm>,
    /// The attempts whose replies these entries have, each with the index of its entry.
    pub(crate) logged_attempts: Vec<(AttemptId, LogIndex)>,
    /// The result of each command.
    pub replies: Vec<(Position, Reply)>,
}

impl Applied {
    /// Whether the log of earlier leaders may have begun a reveal that this state lacks, if the replica leads in `leading_term`.
    pub(crate) fn may_miss_reveal(&self, leading_term: Option<Term>) -> bool {
        let is_new_leader = leading_term > Some(self.state.last_applied.term);
        is_new_leader && self.state.staging.bytes() > 0
    }

    /// A partition without data.
    pub fn empty(partition: PartitionId) -> Self {
        Self {
            partition,
            state: Arc::new(State::empty()),
            root: 0,
            garbage_at: None,
            earliest_expiry: None,
            sweeps: SweepProgress::default(),
            written_bytes: 0,
            has_transactions: false,
            short_stream: None,
            journal: Journal::default(),
            ended_term: None,
            logged_attempts: Vec::new(),
            replies: Vec::new(),
        }
    }

    /// The view that the replication between regions needs.
    pub(crate) fn local(&self) -> LocalState<'_> {
        LocalState {
            state: &self.state,
            root: self.root,
            garbage_at: self.garbage_at,
            earliest_expiry: self.earliest_expiry,
            sweeps: self.sweeps,
            written_bytes: self.written_bytes,
        }
    }

    fn of(partition: PartitionId, machine: &StateMachine, replies: Vec<(Position, Reply)>) -> Self {
        Self {
            partition,
            state: Arc::new(machine.state().clone()),
            root: machine.digest().root(),
            garbage_at: machine.garbage_at(),
            earliest_expiry: machine.earliest_expiry(),
            sweeps: machine.sweep_progress(),
            written_bytes: machine.written_bytes(),
            has_transactions: machine.has_transactions(),
            short_stream: machine.short_stream().cloned(),
            journal: machine.journal(),
            ended_term: None,
            logged_attempts: Vec::new(),
            replies,
        }
    }
}

/// A partition as it was found on disk.
#[derive(Clone, Debug)]
pub struct StoredPartition {
    /// The Raft log. `None` if the group was never bootstrapped here.
    pub saved: Option<Saved>,
    /// The state machine.
    pub applied: Applied,
}

/// The work of the writer thread, and the state machines of all partitions of a node.
#[derive(Debug)]
pub struct Applier {
    partitions: u16,
    machines: BTreeMap<PartitionId, StateMachine>,
    /// The partitions that may have records to [convert](Self::convert).
    converting: BTreeSet<PartitionId>,
    head_bytes_max: usize,
    rebuild_budget: usize,
    wants_summaries: bool,
}

impl Applier {
    /// Opens the partitions that a node holds.
    pub fn open(
        partitions: u16,
        own: &[PartitionId],
        store: &impl Disk,
    ) -> Result<(Self, Vec<StoredPartition>), StoreError> {
        let (mut machines, mut converting) = (BTreeMap::new(), BTreeSet::new());
        let mut found = Vec::new();
        for &partition in own {
            let machine = StateMachine::open(partition, partitions, store)?;
            let mut applied = Applied::of(partition, &machine, Vec::new());
            let mut saved = store.log(partition);
            let index = machine.state().last_applied.index;
            match &mut saved {
                // The process ended while it installed a snapshot, or before it received its first log entry. Or the log has outlived
                // the state that it builds on. The replica clears what is there.
                Some(saved) if saved.has_no_log() || index < saved.log_start.position.index => {
                    applied = Applied::empty(partition);
                }
                Some(saved) => saved.applied = index,
                None if index > 0 => {
                    return Err(StoreError::Damaged {
                        space: ColumnFamily::Meta,
                        name: format!("the state of {partition}").into_bytes(),
                    });
                }
                None => {}
            }
            found.push(StoredPartition { saved, applied });
            converting.extend(machine.is_converting().then_some(partition));
            machines.insert(partition, machine);
        }
        Ok((
            Self {
                partitions,
                machines,
                converting,
                head_bytes_max: HEAD_BYTES_MAX,
                rebuild_budget: SWEEP_BUDGET,
                wants_summaries: false,
            },
            found,
        ))
    }

    /// Writes the results of some tasks to the store. The caller commits them, and then does the syncs.
    pub fn stage(
        &mut self,
        ops: Vec<StoreOp>,
        store: &mut impl Store,
    ) -> Result<Vec<Applied>, StoreError> {
        let mut applied: BTreeMap<PartitionId, Vec<(Position, Reply)>> = BTreeMap::new();
        let mut ended_terms = BTreeMap::new();
        let mut logged_attempts = BTreeMap::<PartitionId, Vec<_>>::new();
        for op in ops {
            match op {
                StoreOp::Apply(partition, first, entries) => {
                    let Some(machine) = self.machines.get_mut(&partition) else {
                        continue;
                    };
                    if self.wants_summaries {
                        machine.begin_summaries(store);
                    }

                    let replies = applied.entry(partition).or_default();
                    for (index, entry) in (first..).zip(entries) {
                        let term = machine.state().last_applied.term;
                        if entry.term != term {
                            let clock = machine.state().closed_timestamp;
                            ended_terms.insert(partition, EndedTerm { term, clock });
                        }

                        let at = Position {
                            term: entry.term,
                            index,
                        };
                        if let Payload::Command(encoded) = &entry.payload {
                            let newer = |cause| StoreError::Newer {
                                what: format!("log entry {index} of {partition}"),
                                cause,
                            };
                            let (command, logged) = decode_with_replies(encoded).map_err(newer)?;
                            for reply in logged {
                                let attempts = logged_attempts.entry(partition).or_default();
                                attempts.push((reply.attempt, index));
                            }
                            replies.push((at, machine.apply(at, &command, store)?));
                        } else {
                            machine.skip(at);
                            replies.push((at, Reply::Done));
                        }
                    }
                }
                StoreOp::Clear(partition) => {
                    let mut wipe = self.begin_wipe(partition)?;
                    while !wipe.is_done() {
                        for (space, name) in wipe.next_rows(store)? {
                            store.set(space, name, None);
                        }
                    }
                }
                StoreOp::Install(partition, items) => {
                    ReplicaWipe::note_copy(partition, store);
                    for (space, name, value) in items {
                        if let Some(space) = ColumnFamily::of(space) {
                            store.set(space, name.to_vec(), Some(value));
                        }
                    }
                    self.reopen(partition, store)?;
                    applied.entry(partition).or_default();
                }
                StoreOp::Archive(_) | StoreOp::Sync(_) => {}
            }
        }
        let mut done = Vec::with_capacity(applied.len());
        for (partition, replies) in applied {
            if let Some(machine) = self.machines.get_mut(&partition) {
                machine.save(store);
                self.converting
                    .extend(machine.is_converting().then_some(partition));
                done.push(Applied {
                    ended_term: ended_terms.remove(&partition),
                    logged_attempts: logged_attempts.remove(&partition).unwrap_or_default(),
                    ..Applied::of(partition, machine, replies)
                });
            }
        }
        Ok(done)
    }

    /// Takes out the partitions of some tasks, so that another thread can stage these. Partitions share no stored values.
    #[must_use]
    pub fn split_off(&mut self, ops: &[StoreOp]) -> Self {
        let machines = ops
            .iter()
            .filter_map(|op| self.machines.remove_entry(&op.partition()));
        Self {
            machines: machines.collect(),
            converting: BTreeSet::new(),
            ..*self
        }
    }

    /// Takes back what was [split off](Self::split_off).
    pub fn join(&mut self, other: Self) {
        self.machines.extend(other.machines);
        self.converting.extend(other.converting);
    }

    /// Applies [`StateMachine::begin_summaries`] to each partition before its next entries.
    pub fn want_summaries(&mut self) {
        self.wants_summaries = true;
    }

    /// Applies [`StateMachine::limit_heads`] to all partitions.
    pub fn limit_heads(&mut self, bytes_max: usize) {
        self.head_bytes_max = bytes_max;
        for machine in self.machines.values_mut() {
            machine.limit_heads(bytes_max);
        }
    }

    /// Applies [`StateMachine::limit_rebuilds`] to all partitions.
    pub fn limit_rebuilds(&mut self, items: usize) {
        self.rebuild_budget = items;
        for machine in self.machines.values_mut() {
            machine.limit_rebuilds(items);
        }
    }

    /// Whether [`Applier::convert`] has something to do.
    pub fn is_converting(&self) -> bool {
        !self.converting.is_empty()
    }

    /// Goes on with [`StateMachine::convert`] for about this many records of an earlier release. The caller commits the rows.
    pub fn convert(&mut self, records: usize, store: &mut impl Store) -> Result<(), StoreError> {
        if let Some(partition) = self.converting.pop_first()
            && let Some(machine) = self.machines.get_mut(&partition)
        {
            machine.convert(records, store)?;
            self.converting
                .extend(machine.is_converting().then_some(partition));
        }
        Ok(())
    }

    /// Applies [`StateMachine::narrow_bounds`] to a partition. The caller commits the rows.
    pub fn narrow_bounds(
        &self,
        partition: PartitionId,
        keys: &[Vec<u8>],
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let machine = self.machines.get(&partition);
        machine.map_or(Ok(()), |it| it.narrow_bounds(keys, store))
    }

    /// Does [`StoreOp::Clear`] in steps. The caller deletes all rows of the wipe before it stages anything else for that partition.
    pub fn begin_wipe(&mut self, partition: PartitionId) -> Result<ReplicaWipe, StoreError> {
        self.reopen(partition, &Memory::default())?;
        Ok(ReplicaWipe::new(partition, self.partitions))
    }

    /// The last log entry that was applied to a partition.
    pub fn applied(&self, partition: PartitionId) -> LogIndex {
        self.machines
            .get(&partition)
            .map_or(0, |machine| machine.state().last_applied.index)
    }

    fn reopen(&mut self, partition: PartitionId, store: &impl Read) -> Result<(), StoreError> {
        let mut machine = StateMachine::open(partition, self.partitions, store)?;
        machine.limit_heads(self.head_bytes_max);
        machine.limit_rebuilds(self.rebuild_budget);
        self.machines.insert(partition, machine);
        Ok(())
    }
}
