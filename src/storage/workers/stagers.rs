//! Stages the partitions of a batch on several threads, over one snapshot. Partitions share no stored values, so the changes of the
//! threads together are those that the writer would have made alone.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use sterna_consensus::{Entry, Payload};
use sterna_core::node::{Applied, Applier, StoreOp};
use sterna_core::{PartitionId, StoreError};

use super::state::StoreState;
use crate::database::{Batch, Snapshot, StagedStore};
use crate::disk::Error;
use crate::threads::{Cores, Queue, Worker};

/// The operations of some partitions, with their state machines.
struct Job {
    applier: Applier,
    ops: Vec<StoreOp>,
    base: Arc<Snapshot>,
}

/// The result of a [`Job`].
struct JobResult {
    applier: Applier,
    staged: Result<(Batch, Vec<Applied>), StoreError>,
}

/// The writer's side of the threads that help it.
pub(super) struct Stagers {
    threads: Vec<(Queue<Job>, flume::Receiver<JobResult>)>,
    /// The minimum of a batch's bytes for each thread that stages it, roughly.
    bytes_min: usize,
}

impl Stagers {
    /// Starts the threads. With few cores there are none, and the writer stages everything itself.
    pub(super) fn start(cores: Cores, shared: &Arc<StoreState>) -> Result<Self, Error> {
        let mut threads = Vec::new();
        for _ in 0..cores.stagers() {
            let (jobs, (done, results)) = (Queue::default(), flume::unbounded());
            let thread = StagerThread {
                done,
                shared: Arc::clone(shared),
            };
            shared.threads.start(thread, &jobs)?;
            threads.push((jobs, results));
        }
        let bytes_min = cores.stage_bytes_min;
        Ok(Self { threads, bytes_min })
    }

    /// Stages operations on the newest snapshot. The caller must commit all changes as one batch.
    pub(super) fn stage(
        &self,
        applier: &mut Applier,
        ops: Vec<StoreOp>,
        shared: &StoreState,
    ) -> Result<(Vec<Batch>, Vec<Applied>), Error> {
        let base = shared.snapshots.load();
        let mut parts = divide(ops, self.threads.len() + 1, self.bytes_min).into_iter();
        let writer_ops = parts.next().unwrap_or_default();
        let helpers = self.threads.iter().take(parts.len());
        for ((jobs, _), ops) in helpers.clone().zip(parts) {
            let (applier, base) = (applier.split_off(&ops), Arc::clone(&base));
            // If the thread has ended, so has the channel of its results.
            jobs.send(Job { applier, ops, base });
        }
        let (batch, mut applied) = stage(applier, writer_ops, &base, shared)?;
        let mut batches = vec![batch];
        for (_, results) in helpers {
            // A thread ends early only after a panic, which has marked the store.
            let ended = |cause| Error::Thread(io::Error::other(cause));
            let done = results.recv().map_err(ended)?;
            applier.join(done.applier);
            let (batch, more) = done.staged?;
            batches.push(batch);
            applied.extend(more);
        }
        Ok((batches, applied))
    }
}

struct StagerThread {
    done: flume::Sender<JobResult>,
    shared: Arc<StoreState>,
}

impl Worker for StagerThread {
    const NAME: &str = "sterna-stage";
    type Request = Job;

    fn on_request(&mut self, mut job: Job) -> Result<(), Error> {
        let staged = stage(&mut job.applier, job.ops, &job.base, &self.shared);
        let applier = job.applier;
        // The writer may have failed.
        _ = self.done.send(JobResult { applier, staged });
        Ok(())
    }
}

fn stage(
    applier: &mut Applier,
    ops: Vec<StoreOp>,
    base: &Snapshot,
    shared: &StoreState,
) -> Result<(Batch, Vec<Applied>), StoreError> {
    let mut staged = StagedStore::new(base, &shared.watchdog.writer);
    let applied = applier.stage(ops, &mut staged)?;
    Ok((staged.batch, applied))
}

/// Divides operations into at most `parts_max` parts of similar sizes. Those of a partition stay together, and in order.
fn divide(ops: Vec<StoreOp>, parts_max: usize, bytes_min: usize) -> Vec<Vec<StoreOp>> {
    if parts_max == 1 {
        return vec![ops];
    }
    let count = parts_max.min(ops.iter().map(size).sum::<usize>() / bytes_min);
    if count <= 1 {
        return vec![ops];
    }
    let mut partitions: BTreeMap<PartitionId, (usize, Vec<StoreOp>)> = BTreeMap::new();
    for op in ops {
        let (bytes, ops) = partitions.entry(op.partition()).or_default();
        *bytes += size(&op);
        ops.push(op);
    }
    let mut partitions: Vec<_> = partitions.into_values().collect();
    partitions.sort_by_key(|(bytes, _)| Reverse(*bytes));
    let mut parts = vec![(0, Vec::new()); count];
    for (bytes, ops) in partitions {
        if let Some((sum, part)) = parts.iter_mut().min_by_key(|(sum, _)| *sum) {
            *sum += bytes;
            part.extend(ops);
        }
    }
    let parts = parts.into_iter().map(|(_, ops)| ops);
    parts.filter(|ops| !ops.is_empty()).collect()
}

/// The bytes of an operation's commands.
fn size(op: &StoreOp) -> usize {
    let bytes = |entry: &Entry| match &entry.payload {
        Payload::Command(command) => command.len(),
        Payload::Noop | Payload::Membership(_) => 0,
    };
    match op {
        StoreOp::Apply(_, _, entries) => entries.iter().map(bytes).sum(),
        StoreOp::Clear(_) | StoreOp::Install(..) | StoreOp::Archive(_) | StoreOp::Sync(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use sterna_core::KeyspaceId;

    use super::*;

    #[test]
    fn only_large_batches_of_several_partitions_are_divided() {
        let op = |(first, &(index, bytes)): (u64, &(u16, usize))| {
            let (keyspace, payload) = (KeyspaceId(1), Payload::Command(vec![0; bytes].into()));
            let entries = vec![Entry { term: 1, payload }];
            StoreOp::Apply(PartitionId { keyspace, index }, first, entries)
        };
        let parts = |ops: &[(u16, usize)], limit| -> Vec<Vec<usize>> {
            let parts = divide((1..).zip(ops).map(op).collect(), limit, 100).into_iter();
            parts.map(|ops| ops.iter().map(size).collect()).collect()
        };
        assert_eq!(parts(&[(0, 500), (1, 600)], 1), [[500, 600]]);
        assert_eq!(parts(&[(0, 90), (1, 100)], 4), [[90, 100]]);
        assert_eq!(parts(&[(0, 500), (0, 600)], 4), [[500, 600]]);
        let ops = [(0, 100), (1, 250), (2, 150), (0, 200), (3, 90)];
        assert_eq!(parts(&ops, 2), [vec![100, 200, 90], vec![250, 150]]);
    }
}
