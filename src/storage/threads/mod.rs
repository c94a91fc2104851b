//! How the threads of a store start, stop, fail and are watched. This module knows nothing of their work.
//!
//! Each kind of background work is a [`Worker`] with a [`Queue`], and [`Threads`] runs it. The [`Watchdog`] tells a slow disk from one that
//! hangs. Any module may hand [`Disposal`] what takes long to drop. [`supervise`] runs the steps of opening, before there are workers.

mod cores;
mod disposal;
mod queue;
pub(crate) mod supervise;
mod watchdog;
mod worker;

pub use cores::Cores;
pub(crate) use disposal::{Disposal, DisposalThread};
pub(crate) use queue::Queue;
pub(crate) use supervise::ENGINE_THREAD;
pub(crate) use watchdog::{BusySince, COMPACTION_THREAD, Watchdog};
pub use worker::{OnFailure, abort};
pub(crate) use worker::{Threads, Worker};

#[cfg(test)]
pub(crate) use watchdog::compaction_calls;
