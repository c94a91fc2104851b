//! What readers see: the database with two write buffers on top, as of one batch.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};

use arc_swap::ArcSwap;
use bytes::Bytes;
use sterna_core::{ColumnFamily, Order, Pinned, Read, Span, StoreError, Visit, overlay};

use super::buffer::{Busy, WriteBuffer};
use super::engine_snapshot::EngineSnapshot;
use super::gaps::Gaps;
use super::staged::Batch;
use crate::mutex::lock;

/// A fixed state of the store.
#[derive(Clone)]
pub(crate) struct Snapshot {
    /// The number of its last batch.
    batch: Arc<u64>,
    pub(crate) active: Arc<WriteBuffer>,
    /// The buffer of the last checkpoint. It stays as a cache when the database has it, too.
    pub(crate) sealed: Arc<WriteBuffer>,
    /// Has all buffers before `sealed`, and none after it.
    pub(crate) database: Arc<EngineSnapshot>,
    /// These include what the buffers delete. The database needs its own, because a scan reads it ahead of the buffers.
    gaps: Gaps,
    pub(crate) accesses: Arc<AccessCounters>,
}

/// Counts the accesses of all threads since the start. They are a measure of what commands cost.
#[derive(Default)]
pub(crate) struct AccessCounters {
    pub(crate) lookups: AtomicU64,
    pub(crate) scans: AtomicU64,
    pub(crate) rows_written: AtomicU64,
}

impl Snapshot {
    /// The size of both write buffers.
    pub(crate) fn buffered_bytes(&self) -> u64 {
        (self.active.bytes() + self.sealed.bytes()) as u64
    }

    /// The value of a row or its deletion, if a write buffer has either.
    pub(crate) fn buffered(&self, space: ColumnFamily, name: &[u8]) -> Option<Option<Bytes>> {
        let get = |buffer: &WriteBuffer| buffer.get(*self.batch, space, name);
        let value = get(&self.active).or_else(|| get(&self.sealed))?;
        Some(value.map(Bytes::from_owner))
    }

    /// Like [`Self::buffered`], but fails instead of waiting for the writer.
    pub(super) fn try_buffered(
        &self,
        space: ColumnFamily,
        name: &[u8],
    ) -> Result<Option<Option<Bytes>>, Busy> {
        for buffer in [&self.active, &self.sealed] {
            if let Some(value) = buffer.try_get(*self.batch, space, name)? {
                return Ok(Some(value.map(Bytes::from_owner)));
            }
        }
        Ok(None)
    }
}

impl Read for Snapshot {
    fn pin(&self) -> Option<Pinned> {
        Some(Pinned::new(self.clone()))
    }

    fn stored_bytes(&self, space: ColumnFamily, span: &Span) -> u64 {
        self.database.table_bytes(space, span).start
    }

    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.accesses.lookups.fetch_add(1, Relaxed);
        match self.buffered(space, name) {
            Some(value) => Ok(value),
            None => self.database.get(space, name),
        }
    }

    fn scan(
        &self,
        space: ColumnFamily,
        span: &Span,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.accesses.scans.fetch_add(1, Relaxed);
        self.gaps.scan((space, span, order), visit, |span, visit| {
            let [active, sealed] = [&self.active, &self.sealed].map(|buffer| {
                buffer
                    .range(*self.batch, space, span, order)
                    .map(|(name, value)| (name, value.map(Bytes::from_owner)))
            });
            overlay(order, active, visit, |visit| {
                overlay(order, sealed, visit, |visit| {
                    self.database.scan(space, span, order, visit)
                })
            })
        })
    }
}

/// The newest snapshot. The writer adds batches and seals buffers, and the checkpoint thread replaces the database.
pub(crate) struct SnapshotPublisher {
    newest: ArcSwap<Snapshot>,
    /// The batches of the snapshots that may still read the active buffer, in order.
    read_batches: Mutex<Vec<Weak<u64>>>,
}

impl SnapshotPublisher {
    pub(crate) fn new(database: EngineSnapshot) -> Self {
        let newest = ArcSwap::from_pointee(Snapshot {
            batch: Arc::new(0),
            active: Arc::default(),
            sealed: Arc::default(),
            database: Arc::new(database),
            gaps: Gaps::default(),
            accesses: Arc::default(),
        });
        Self {
            newest,
            read_batches: Mutex::default(),
        }
    }

    pub(crate) fn load(&self) -> Arc<Snapshot> {
        self.newest.load_full()
    }

    /// Makes the parts of a batch visible, all at once.
    pub(crate) fn commit(&self, parts: Vec<Batch>) {
        let mut read = lock(&self.read_batches);
        let last = self.load();
        let batch = *last.batch + 1;
        read.retain(|batch| batch.strong_count() > 0);
        read.push(Arc::downgrade(&last.batch));
        let oldest_read = read
            .iter()
            .find_map(Weak::upgrade)
            .map_or(0, |batch| *batch);
        last.gaps.begin_version();
        for changes in parts {
            for (space, rows) in &changes {
                for (name, _) in rows.iter().filter(|(_, value)| value.is_some()) {
                    last.gaps.note_put(*space, &name.1);
                }
            }

            let rows = changes.values().map(|rows| rows.len() as u64).sum();
            last.accesses.rows_written.fetch_add(rows, Relaxed);
            last.active.write(batch, changes, oldest_read);
        }
        self.newest.rcu(|last| Snapshot {
            batch: Arc::new(batch),
            gaps: last.gaps.newest(),
            ..Snapshot::clone(last)
        });
    }

    /// Seals the active write buffer and begins a new one. The last sealed buffer must be in the database. Returns the previous snapshot.
    pub(crate) fn seal(&self) -> Arc<Snapshot> {
        lock(&self.read_batches).clear();
        self.newest.rcu(|last| Snapshot {
            active: Arc::new(last.active.successor()),
            sealed: Arc::clone(&last.active),
            ..Snapshot::clone(last)
        })
    }

    /// Lets readers use a newer state of the database.
    pub(crate) fn set_database(&self, database: EngineSnapshot) {
        let database = Arc::new(database);
        self.newest.rcu(|last| Snapshot {
            database: Arc::clone(&database),
            ..Snapshot::clone(last)
        });
    }

    /// Forgets all gaps, after rows have reached the database without a batch.
    pub(crate) fn reset_gaps(&self) {
        // A batch must note its puts in the same gaps with which it is published.
        let _no_commit = lock(&self.read_batches);

        self.newest.rcu(|last| Snapshot {
            gaps: Gaps::default(),
            ..Snapshot::clone(last)
        });
    }
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use sterna_core::{Memory, Store as _};

    use super::*;
    use crate::database::short_read::{Caching, InMemory};
    use crate::database::staged::OrderedName;
    use crate::disk::Tail;
    use crate::tests::{new_engine, seeded_rng};

    const SPACE: ColumnFamily = ColumnFamily::Meta;

    /// Names that differ early or late, or only in how many zeros they end with.
    fn name(rng: &mut fastrand::Rng) -> Vec<u8> {
        let mut name = vec![0; rng.usize(1..4) + 22 * rng.usize(..2)];
        name.extend((0..rng.usize(..3)).map(|_| rng.u8(..6)));
        name
    }

    fn scan(store: &impl Read, span: &Span, order: Order, limit: usize) -> Vec<(Vec<u8>, Bytes)> {
        let mut found = Vec::new();
        let visit: Visit<'_> = &mut |name, value| {
            found.push((name.to_vec(), value.clone()));
            if found.len() < limit {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        store.scan(SPACE, span, order, visit).unwrap();
        found
    }

    #[test]
    fn a_replaced_version_is_freed_when_no_snapshot_needs_it() {
        let (_directory, engine) = new_engine();
        let snapshots = SnapshotPublisher::new(engine.snapshot());
        let overwrite = |times| {
            for _ in 0..times {
                let row = (OrderedName::new(vec![1]), Some(Bytes::new()));
                snapshots.commit(vec![[(SPACE, [row].into())].into()]);
            }
            snapshots.load().active.bytes()
        };
        let (least, reader) = (overwrite(2), snapshots.load());
        assert!(overwrite(100) > 10 * least);
        drop(reader);
        assert_eq!(overwrite(100), least);
    }

    #[test]
    fn a_short_row_is_in_memory_from_its_first_read_until_it_changes() {
        let (_directory, engine) = new_engine();
        let commit = |value: &[u8]| {
            let change = (b"k".into(), Some(value.into()));
            engine.commit([(SPACE, change)], Tail::default()).unwrap();
            SnapshotPublisher::new(engine.snapshot()).load()
        };
        let read = |snapshot: &Snapshot| Caching(snapshot).get(SPACE, b"k").unwrap().unwrap();
        let in_memory = |snapshot: &Snapshot| InMemory::new(snapshot).get(SPACE, b"k").ok();

        let old = commit(b"old");
        assert_eq!(in_memory(&old), None);
        assert_eq!(read(&old), "old");
        assert_eq!(in_memory(&old), Some(Some("old".into())));

        // A late reader must not bring the old value back, nor see the new one.
        let new = commit(b"new");
        assert_eq!(read(&old), "old");
        assert_eq!(in_memory(&new), None);
        assert_eq!(read(&new), "new");
        assert_eq!(read(&old), "old");

        let long = commit(&vec![0; 20_000]);
        assert_eq!(read(&long).len(), 20_000);
        assert_eq!(in_memory(&long), None);
    }

    #[test]
    fn snapshots_stay_as_they_were_through_batches_and_checkpoints() {
        let rng = &mut seeded_rng();
        let (_directory, engine) = new_engine();
        let snapshots = SnapshotPublisher::new(engine.snapshot());
        let mut model = Memory::default();
        let (mut readers, mut sealed) = (Vec::new(), None::<Arc<Snapshot>>);
        let all = Span::prefix(&[]);
        for step in 0..2_000 {
            let mut batch = Batch::new();
            for _ in 0..rng.usize(..8) {
                let (name, value) = (name(rng), rng.bool().then(|| Bytes::from(step.to_string())));
                model.set(SPACE, name.clone(), value.clone());
                batch
                    .entry(SPACE)
                    .or_default()
                    .insert(OrderedName::new(name), value);
            }
            snapshots.commit(vec![batch]);
            match rng.u8(..30) {
                0 => match sealed.take() {
                    None => sealed = Some(snapshots.seal()),
                    Some(sealed) => {
                        let changes = sealed.active.range(u64::MAX, SPACE, &all, Order::Ascending);
                        engine
                            .commit(changes.map(|change| (SPACE, change)), Tail::default())
                            .unwrap();
                        snapshots.set_database(engine.snapshot());
                    }
                },
                1..8 => readers.push((snapshots.load(), model.clone())),
                _ => readers.retain(|_| rng.u8(..8) > 0),
            }
            for (snapshot, model) in &readers {
                let span = Span {
                    from: name(rng),
                    to: rng.bool().then(|| name(rng)),
                };
                let wanted = model.get(SPACE, &span.from);
                assert_eq!(snapshot.get(SPACE, &span.from), wanted);
                assert_eq!(Caching(snapshot).get(SPACE, &span.from), wanted);

                let in_memory = InMemory::new(snapshot);
                assert!(in_memory.get(SPACE, &span.from) == wanted || in_memory.has_missed.get());

                let limit = rng.usize(1..100);
                let order = rng.choice([Order::Ascending, Order::Descending]).unwrap();
                assert_eq!(
                    scan(&**snapshot, &span, order, limit),
                    scan(model, &span, order, limit)
                );
            }
        }
    }
}
