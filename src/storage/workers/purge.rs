//! The last part of a purge, on one node. The state has let go of the deleted data, and the Raft logs are compacted. So that data is left only
//! in files that are older than this moment, or that descend from such files, and this thread replaces them all.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use sterna_core::state::bounded_keys;
use sterna_core::state::purge::{PurgeStep, SetAside};
use sterna_core::{PartitionId, StoreError};
use tokio::time::Instant;

use super::log_thread::LogRequest;
use super::maintenance::Maintenance;
use super::scrub::POSITION_FILE;
use super::writer::WriteRequest;
use crate::database::journal;
use crate::disk::{DiskCall, Error, STORE, file, real_path, watched};
use crate::lsm::{Compactor, TreePurge};
use crate::mutex::lock;
use crate::open::unused_directories;
use crate::threads::Worker;

/// The file in the store with the id of the last purge that it has completed.
const DONE_FILE: &str = "purged";
/// How often to look whether files are gone.
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// How long to wait before another attempt, if there was no room or a file could not be deleted.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Each flush makes tables, so it should follow many paddings.
const PADDINGS_PER_FLUSH: u64 = 8;
/// The writer narrows the bounds of so many keys at a time.
const NARROWED_KEYS: usize = 128;

/// Why a purge has not reached its end.
enum Interruption {
    /// The store is being closed, the purge is no longer wanted, or it must begin again.
    Stopped,
    /// The node can go on, and so can a later attempt.
    File(io::Error),
    Store(Error),
}

impl From<io::Error> for Interruption {
    fn from(error: io::Error) -> Self {
        Self::File(error)
    }
}

impl From<Error> for Interruption {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

impl From<StoreError> for Interruption {
    fn from(error: StoreError) -> Self {
        Self::Store(error.into())
    }
}

type Step<T = ()> = Result<T, Interruption>;

fn unless_stopped<T>(flow: ControlFlow<(), T>) -> Step<T> {
    flow.continue_value().ok_or(Interruption::Stopped)
}

/// Carries out the [order](super::purge_order).
pub(super) struct PurgeThread(pub(super) Maintenance);

impl Worker for PurgeThread {
    const NAME: &str = "sterna-purge";
    type Request = ();

    fn on_request(&mut self, (): ()) -> Result<(), Error> {
        let Some(id) = lock(&self.0.shared.purge).open() else {
            return Ok(());
        };
        let purge = Purge { store: &self.0, id };

        match purge.run() {
            Ok(()) => purge.report(PurgeStep::Done),
            Err(Interruption::Stopped) => {}
            // After a stop, the directory may be gone already.
            Err(_) if self.0.shared.threads.check_stopped().is_break() => {}
            Err(Interruption::File(error)) => {
                tracing::warn!(%error, "the purge cannot go on, and will try again");
                purge.report(PurgeStep::Failed(error.to_string()));
                _ = self.0.shared.threads.pause(RETRY_PAUSE);
            }
            Err(Interruption::Store(error)) => return Err(error),
        }
        Ok(())
    }
}

struct Purge<'a> {
    store: &'a Maintenance,
    id: u64,
}

impl Purge<'_> {
    /// After a restart it begins again, with a later moment.
    fn run(&self) -> Step {
        let shared = &self.store.shared;
        let directory = shared.data_dir.join(STORE);
        let done_mark = file::with_checksum(&self.id.to_be_bytes());
        if file::read(&directory, DONE_FILE)?.as_ref() == Some(&done_mark) {
            return Ok(());
        }

        self.report(PurgeStep::Logs);
        let table_drops = self.await_wipes()?;
        for partition in shared.own_partitions.load_full().iter() {
            self.narrow_bounds(*partition)?;
        }

        unless_stopped(self.store.flush())?;
        let moment = self.store.tables.database.seqno();
        let old_segments = BTreeSet::from_iter(shared.archive.list()?);

        while !unless_stopped(
            self.store
                .ask(|it| self.store.log.send(LogRequest::Purge(it))),
        )? {}
        self.replace_journals(&directory)?;
        self.purge_tables(moment)?;

        self.report(PurgeStep::AwaitsReaders);
        for compactor in &self.store.tables.compactors {
            self.await_old_tables(compactor)?;
        }
        while shared
            .archive
            .list()?
            .iter()
            .any(|it| old_segments.contains(it))
        {
            self.pause(POLL_PAUSE)?;
        }
        shared.archive.sync()?;

        // A wipe may drop the table with a tombstone, and hide the deleted row again with a newer one. That row would have passed
        // for a live one, so the next order begins again.
        if shared.counters.table_drops.load(SeqCst) != table_drops {
            tracing::info!("the purge begins again, because a large replica was erased meanwhile");
            return Err(Interruption::Stopped);
        }

        self.delete_unused_stores()?;
        // The position of a scrub may be the name of a row. Without the file, only a restart makes the scrub begin again.
        file::remove(&directory, POSITION_FILE)?;
        Ok(file::replace(&directory, DONE_FILE, &done_mark)?)
    }

    /// Waits until no replica is being wiped. Returns how often tables have been dropped until then.
    fn await_wipes(&self) -> Step<u64> {
        let counters = &self.store.shared.counters;

        loop {
            let table_drops = counters.table_drops.load(SeqCst);
            if counters.running_wipes.load(SeqCst) == 0 {
                return Ok(table_drops);
            }
            self.pause(POLL_PAUSE)?;
        }
    }

    fn narrow_bounds(&self, partition: PartitionId) -> Step {
        let mut next = Some(Vec::new());

        while let Some(from) = next {
            let page = bounded_keys(partition, &from, &*self.store.shared.snapshots.load())?;
            for keys in page.keys.chunks(NARROWED_KEYS) {
                let request = |done| WriteRequest::Narrow(partition, keys.to_vec(), done);
                unless_stopped(self.store.ask(|done| self.store.writer.send(request(done))))?;
            }

            self.check_wanted()?;
            next = page.next;
        }
        Ok(())
    }

    /// Fills the journal until the engine begins another, and flushes until it has deleted the old ones.
    fn replace_journals(&self, directory: &Path) -> Step {
        let journals = || watched(DiskCall::Background, || journal::numbers(directory));
        let last_old = journals()?.last().copied();

        loop {
            let numbers = journals()?;
            if numbers.first().copied() > last_old {
                return Ok(());
            }

            if numbers.last().copied() == last_old {
                self.pad_journal()?;
            }
            unless_stopped(self.store.flush())?;
            self.pause(POLL_PAUSE)?;
        }
    }

    /// Adds an eighth of a journal. Clients wait for the same disk, so it is written in small parts, with pauses as long as those.
    fn pad_journal(&self) -> Step {
        self.await_room(PADDINGS_PER_FLUSH * journal::PADDING_BYTES)?;

        for _ in 0..PADDINGS_PER_FLUSH {
            let turn = unless_stopped(self.store.take_turn())?;
            let began = Instant::now();
            let pad = |done| self.store.writer.send(WriteRequest::Pad(done));
            unless_stopped(self.store.ask(pad))?;

            self.pause(began.elapsed())?;
            drop(turn);
        }
        Ok(())
    }

    fn purge_tables(&self, moment: u64) -> Step {
        let compactors = &self.store.tables.compactors;
        let trees = compactors.each_ref().map(|it| TreePurge::new(it, moment));

        let report_progress = || {
            let progress = trees.each_ref().map(TreePurge::progress);
            let done: u64 = progress.iter().map(|it| it.0).sum();
            let all: u64 = progress.iter().map(|it| it.1).sum();
            self.report(PurgeStep::Tables((100 * done / all.max(1)).min(99)));
        };

        for (tree, compactor) in trees.iter().zip(compactors) {
            loop {
                let lacks_room = Cell::new(false);
                let may_write = |bytes| {
                    report_progress();

                    // Old tables that a reader keeps are no reason to stop, as long as there is room.
                    let table_bytes = compactor.table_bytes(&compactor.tree.shape());
                    let has_room = self.store.has_room(bytes)
                        || self.store.await_deletions(compactor, table_bytes)
                            && self.store.has_room(bytes);

                    lacks_room.set(lacks_room.get() || !has_room);
                    has_room && self.check_wanted().is_ok()
                };

                let turn = unless_stopped(self.store.take_turn())?;
                if tree.run(&may_write)? {
                    break;
                }
                drop(turn);

                if lacks_room.get() {
                    self.report(PurgeStep::AwaitsSpace);
                }
                self.pause(RETRY_PAUSE)?;
            }
        }
        Ok(())
    }

    /// Waits until the files of compacted tables are gone. Snapshots keep them, and so may the engine.
    fn await_old_tables(&self, compactor: &Compactor) -> Step {
        let directory = compactor.tree.keyspace.path().join("tables");
        let list = || -> io::Result<BTreeSet<u64>> {
            let entries = fs::read_dir(&directory)?.collect::<io::Result<Vec<_>>>()?;
            Ok(entries
                .iter()
                .filter_map(|it| it.file_name().to_str()?.parse().ok())
                .collect())
        };

        // Some of these are being written, from clean tables. They are soon in the tree.
        let mut awaited = watched(DiskCall::Background, list)?;
        loop {
            let current = compactor.tree.shape().table_numbers();
            let files = watched(DiskCall::Background, list)?;
            awaited.retain(|number| files.contains(number) && !current.contains(number));
            if awaited.is_empty() {
                return Ok(watched(DiskCall::Background, || {
                    file::sync_directory(&directory)
                })?);
            }

            compactor.forget_old_versions()?;
            self.store.shared.pins.release(self.store.written_bytes());
            self.pause(POLL_PAUSE)?;
        }
    }

    fn delete_unused_stores(&self) -> Step {
        let data = &self.store.shared.data_dir;

        for path in watched(DiskCall::Background, || unused_directories(data))? {
            if self.await_confirmation()? == SetAside::Keep {
                continue;
            }

            let name = real_path(&path);
            let failed = |error: io::Error| {
                io::Error::new(
                    error.kind(),
                    format!("cannot delete {}: {error}", name.display()),
                )
            };

            watched(DiskCall::Background, || fs::remove_dir_all(&path)).map_err(failed)?;
            tracing::warn!(directory = %name.display(), "a purge has deleted what was set aside");
        }
        Ok(watched(DiskCall::Background, || {
            file::sync_directory(data)
        })?)
    }

    /// Waits until the node has asked the cluster whether the purge still runs.
    fn await_confirmation(&self) -> Step<SetAside> {
        let order = &self.store.shared.purge;
        lock(order).ask_for_confirmation();

        loop {
            let verdict = lock(order).verdict(self.id);
            if let Some(verdict) = verdict {
                return Ok(verdict);
            }
            self.pause(POLL_PAUSE)?;
        }
    }

    fn await_room(&self, bytes: u64) -> Step {
        while !self.store.has_room(bytes) {
            self.report(PurgeStep::AwaitsSpace);
            self.pause(POLL_PAUSE)?;
        }

        self.report(PurgeStep::Logs);
        Ok(())
    }

    fn pause(&self, time: Duration) -> Step {
        unless_stopped(self.store.shared.threads.pause(time))?;
        self.check_wanted()
    }

    fn check_wanted(&self) -> Step {
        unless_stopped(self.store.shared.threads.check_stopped())?;

        let is_wanted = lock(&self.store.shared.purge).open() == Some(self.id);
        is_wanted.then_some(()).ok_or(Interruption::Stopped)
    }

    fn report(&self, step: PurgeStep) {
        lock(&self.store.shared.purge).report(self.id, step);
    }
}
