//! The scrub: reads all data regularly and slowly, to find damage while other replicas still have the data.
//!
//! Each step reads a new snapshot, because an old one keeps tables on the disk. The file `scrub` in the store has the position.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Condvar, Mutex, PoisonError};

use sterna_core::state::{AuditCursor, audit_step};
use sterna_core::{Duration, PartitionId, codec};

use super::Error;
use super::error::file_error;
use super::file::{self, STORE};
use super::mutex::lock;
use super::state::StoreState;

/// Pauses per second, which keep the scrub below its rate limit.
const PAUSES: u32 = 20;
const POSITION_FILE: &str = "scrub";
const POSITION_VERSION: u8 = 1;

/// Where the next step begins. Partitions are read in the order of their ids.
type Position = (PartitionId, AuditCursor);

/// Controls the scrub thread and counts its work.
#[derive(Debug, Default)]
pub(super) struct Scrub {
    signals: Mutex<Signals>,
    changed: Condvar,
    is_running: AtomicBool,
    passes: AtomicU64,
    bytes: AtomicU64,
    partitions_done: AtomicU64,
}

#[derive(Debug, Default)]
struct Signals {
    is_requested: bool,
    is_stopped: bool,
}

/// Progress of the scrub. If it finds damage, the process ends, and the next start replaces the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ScrubStats {
    /// Whether a pass is running.
    pub is_running: bool,
    /// Completed passes.
    pub passes: u64,
    /// Bytes read since the start.
    pub bytes: u64,
    /// Partitions completed in the current pass.
    pub partitions_done: u64,
}

impl Scrub {
    pub(super) fn start(&self) {
        self.update(|signals| signals.is_requested = true);
    }

    pub(super) fn stop(&self) {
        self.update(|signals| signals.is_stopped = true);
    }

    fn update(&self, change: impl FnOnce(&mut Signals)) {
        change(&mut lock(&self.signals));
        self.changed.notify_all();
    }

    pub(super) fn stats(&self) -> ScrubStats {
        ScrubStats {
            is_running: self.is_running.load(Relaxed),
            passes: self.passes.load(Relaxed),
            bytes: self.bytes.load(Relaxed),
            partitions_done: self.partitions_done.load(Relaxed),
        }
    }

    /// Breaks if the scrub is stopped.
    pub(super) fn check_stopped(&self) -> ControlFlow<()> {
        if lock(&self.signals).is_stopped {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    /// Waits for a time or until the scrub is stopped.
    pub(super) fn wait(&self, time: Duration) -> ControlFlow<()> {
        self.wait_for(time, false)
    }

    /// Waits for a time or until the scrub is stopped. Between passes, a request ends the wait too.
    fn wait_for(&self, time: Duration, is_between_passes: bool) -> ControlFlow<()> {
        let keeps_waiting = |signals: &mut Signals| {
            !(signals.is_stopped || is_between_passes && signals.is_requested)
        };
        let signals = lock(&self.signals);
        let (mut signals, _) = self
            .changed
            .wait_timeout_while(signals, time, keeps_waiting)
            .unwrap_or_else(PoisonError::into_inner);
        if is_between_passes {
            signals.is_requested = false;
        }
        if signals.is_stopped {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    /// Runs until it is stopped. A step reads about `step_bytes`.
    pub(super) fn run(&self, shared: &StoreState, step_bytes: u64) {
        shared.watch_thread();
        let every = shared.limits.scrub_every;
        let mut unfinished = load_position(shared);

        // A random start, so that the nodes do not all scrub at the same time.
        let mut pause = every.mul_f64(fastrand::f64());
        while unfinished.is_some() || self.wait_for(pause, true).is_continue() {
            self.is_running.store(true, Relaxed);
            if self
                .pass(shared, unfinished.take().as_ref(), step_bytes)
                .is_break()
            {
                return;
            }

            save_position(shared, None);
            self.is_running.store(false, Relaxed);
            self.passes.fetch_add(1, Relaxed);
            pause = every;
        }
    }

    fn pass(
        &self,
        shared: &StoreState,
        from: Option<&Position>,
        step_bytes: u64,
    ) -> ControlFlow<()> {
        self.partitions_done.store(0, Relaxed);
        let mut partitions = shared.own_partitions.load().to_vec();
        partitions.sort_unstable();
        let mut saved_at = self.bytes.load(Relaxed);

        for partition in partitions {
            let mut next = match from {
                Some((first, _)) if partition < *first => None,
                Some((first, cursor)) if partition == *first => Some(cursor.clone()),
                Some(_) | None => Some(AuditCursor::START),
            };

            while let Some(cursor) = next {
                let position = (partition, cursor);
                let bytes = self.bytes.load(Relaxed);
                if bytes >= saved_at + step_bytes {
                    save_position(shared, Some(&position));
                    saved_at = bytes;
                }

                next = self.step(shared, &position, step_bytes)?;
            }
            self.partitions_done.fetch_add(1, Relaxed);
        }
        ControlFlow::Continue(())
    }

    /// Returns where the next step of the same partition begins.
    fn step(
        &self,
        shared: &StoreState,
        (partition, cursor): &Position,
        step_bytes: u64,
    ) -> ControlFlow<(), Option<AuditCursor>> {
        let bytes_per_pause = (shared.limits.scrub_bytes_per_second / u64::from(PAUSES)).max(1);
        let on_bytes = &mut |bytes| {
            let before = self.bytes.fetch_add(bytes as u64, Relaxed);
            match (before % bytes_per_pause + bytes as u64) / bytes_per_pause {
                0 => ControlFlow::Continue(()),
                pauses => self.wait(Duration::from_secs(pauses) / PAUSES),
            }
        };

        let snapshot = shared.snapshots.load();
        match audit_step(
            *partition,
            shared.partitions,
            cursor,
            step_bytes,
            &*snapshot,
            on_bytes,
        ) {
            Ok(next) => self.check_stopped().map_continue(|()| next),
            Err(error) => {
                tracing::error!(%error, %partition, "the scrub cannot verify the data");
                shared.fail(&error.into());
                ControlFlow::Break(())
            }
        }
    }
}

fn load_position(shared: &StoreState) -> Option<Position> {
    let content = file::read(&shared.data_dir.join(STORE), POSITION_FILE).transpose()?;
    let position = content
        .map_err(|error| error.to_string())
        .and_then(|content| {
            codec::decode(POSITION_VERSION, &content).map_err(|error| error.to_string())
        });

    position
        .inspect_err(|error| tracing::warn!(error, "cannot read where the last scrub has stopped"))
        .ok()
}

/// Without the file, a restart only forgets the scrub. So a full disk does not stop it.
fn save_position(shared: &StoreState, position: Option<&Position>) {
    let store = shared.data_dir.join(STORE);
    let result: Result<(), Error> = match position {
        Some(position) => {
            let content = codec::encode(POSITION_VERSION, position);
            file::replace(&store, POSITION_FILE, &content).map_err(file_error("write to", &store))
        }
        None => file::remove(&store, POSITION_FILE),
    };

    if let Err(error) = result {
        tracing::warn!(%error, "cannot store the position of the scrub");
    }
}
