//! Makes the disks that an earlier release has left: logs of an old cluster version, of which each replica has its own share.

use sterna_consensus::{Entry, HardState, LogWrite, Payload, Persist, Saved};

use super::*;
use crate::{Command, FIRST_CLUSTER_VERSION, Origin};

/// The term of the only leader that an old group has had.
const TERM: u64 = 1;

/// The log of a partition in one region.
pub(super) struct OldLog {
    partition: PartitionId,
    partitions: u16,
    rules: Rules,
    /// The clock of the last write.
    clock: Wall,
    entries: Vec<Entry>,
}

impl Cluster {
    /// Begins the log with which a region has run at this cluster version, until a minute ago. Its voters are the present replicas.
    pub(super) fn old_log(&self, region: RegionId, cluster_version: u16) -> OldLog {
        let partition = self.partition();
        let members = self.layout.replicas(partition, region).iter();
        let voters = members.map(|id| replica_id(*id, DiskId(id.0)));

        let mut log = OldLog {
            partition,
            partitions: self.layout.partitions,
            rules: self.layout.keyspaces[&partition.keyspace].rules,
            clock: Wall(self.now - 60 * SECOND),
            entries: Saved::bootstrap(voters).entries,
        };
        log.append(Payload::Noop);

        let origin = Origin {
            region,
            incarnation: 1,
        };
        log.push(&Command::StartIncarnation { origin });
        if cluster_version > FIRST_CLUSTER_VERSION {
            log.push(&Command::Raise { cluster_version });
        }
        log
    }

    /// Starts a node on a disk that [`OldLog::store`] has made.
    pub(super) fn start_old(&mut self, id: NodeId, store: Memory) {
        self.start_on(id, DiskId(id.0), store);
    }
}

impl OldLog {
    /// Appends a client's write. Returns its index.
    pub(super) fn write(&mut self, write: Write) -> usize {
        self.clock.0 += MILLISECOND;
        self.push(&Command::Write {
            clock: Timestamp::at(self.clock),
            rules: self.rules,
            writes: vec![write],
        })
    }

    /// Appends any command. Returns its index.
    pub(super) fn push(&mut self, command: &Command) -> usize {
        self.append(Payload::Command(encode(command)))
    }

    fn append(&mut self, payload: Payload) -> usize {
        self.entries.push(Entry {
            term: TERM,
            payload,
        });
        self.entries.len()
    }

    /// The disk of a replica whose log ends at the index `logged`, and whose store has applied it up to the index `applied`.
    pub(super) fn store(&self, logged: usize, applied: usize) -> Memory {
        let entries = &self.entries[..logged];
        let hard_state = HardState {
            term: TERM,
            ..HardState::default()
        };
        let log = LogWrite {
            entries: entries.to_vec(),
            ..LogWrite::default()
        };
        let write = Persist {
            hard_state: Some(hard_state),
            log: Some(log),
            ..Persist::default()
        };

        let mut store = Memory::default();
        store.write_log(self.partition, write);

        let (mut applier, _) = Applier::open(self.partitions, &[self.partition], &store).unwrap();
        let apply = StoreOp::Apply(self.partition, 1, entries[..applied].to_vec());
        applier.stage(vec![apply], &mut store).unwrap();
        store
    }
}
