//! The scrub: reads all data regularly and slowly, to find damage while other replicas still have the data.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Condvar, Mutex, PoisonError};

use sterna_core::Duration;
use sterna_core::state::audit;

use super::lock::lock;
use super::store::StoreState;

/// Pauses per second, which keep the scrub below its rate limit.
const PAUSES: u32 = 20;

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

    /// Runs until it is stopped.
    pub(super) fn run(&self, shared: &StoreState) {
        shared.watch_thread();
        let every = shared.limits.scrub_every;
        // A random start, so that the nodes do not all scrub at the same time.
        let mut pause = every.mul_f64(fastrand::f64());
        while self.wait_for(pause, true).is_continue() {
            self.is_running.store(true, Relaxed);
            if self.pass(shared).is_break() {
                return;
            }
            self.is_running.store(false, Relaxed);
            self.passes.fetch_add(1, Relaxed);
            pause = every;
        }
    }

    fn pass(&self, shared: &StoreState) -> ControlFlow<()> {
        self.partitions_done.store(0, Relaxed);
        let bytes_max = (shared.limits.scrub_bytes_per_second / u64::from(PAUSES)).max(1);
        let mut read = 0;
        for &partition in shared.own_partitions.load_full().iter() {
            let mut flow = ControlFlow::Continue(());
            let snapshot = shared.snapshots.load();
            let result = audit(partition, shared.partitions, &*snapshot, &mut |bytes| {
                self.bytes.fetch_add(bytes as u64, Relaxed);
                read += bytes as u64;
                if read >= bytes_max {
                    let pauses = u32::try_from(read / bytes_max).unwrap_or(u32::MAX);
                    read %= bytes_max;
                    flow = self.wait(Duration::from_secs(1) * pauses / PAUSES);
                }
                flow
            });
            if let Err(error) = result {
                tracing::error!(%error, %partition, "the scrub cannot verify the data");
                shared.fail(&error.into());
                return ControlFlow::Break(());
            }
            flow?;
            self.partitions_done.fetch_add(1, Relaxed);
        }
        ControlFlow::Continue(())
    }
}
