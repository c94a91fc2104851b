//! The thread that evaluates the programs of clients. Scripts may take long, so no other work waits for it.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, mpsc};

use sterna_core::evaluation::{Batch, Evaluate as _};
use sterna_core::node::Input;
use sterna_core::{PartitionId, Time};
use sterna_evaluator::{Evaluator, Sizes};
use tokio::time::Instant;

use super::memory::CacheSize;
use super::store::StoreState;

/// Work for the [`EvaluatorThread`].
#[derive(Debug)]
pub(super) enum EvaluateRequest {
    /// Evaluate this, and send the result with this number.
    Batch(u64, PartitionId, Box<Batch>),
    /// End the thread.
    Stop,
}

/// Evaluates programs on the newest snapshot.
pub(super) struct EvaluatorThread {
    pub(super) evaluator: Evaluator,
    pub(super) shared: Arc<StoreState>,
}

impl EvaluatorThread {
    pub(super) fn run(mut self, requests: &mpsc::Receiver<EvaluateRequest>) {
        self.shared.watch_thread();
        while let Ok(EvaluateRequest::Batch(number, partition, batch)) = requests.recv() {
            let snapshot = self.shared.published.load();
            match self
                .evaluator
                .evaluate(partition, number, *batch, &*snapshot)
            {
                Ok(evaluation) => {
                    let expired = self.evaluator.expired_keys();
                    self.shared.counters.expired_keys.store(expired, Relaxed);
                    let result = Input::Evaluated(number, partition, evaluation);
                    self.shared.send(result);
                    self.free_discarded();
                }
                Err(error) => return self.shared.fail(&error.into()),
            }
        }
    }

    /// Has another thread free the memory of large keys. Without one, this thread does.
    fn free_discarded(&mut self) {
        let discarded = self.evaluator.take_discarded();
        if !discarded.is_empty() {
            let thread = std::thread::Builder::new().name("sterna-free".to_owned());
            drop(thread.spawn(move || drop(discarded)));
        }
    }
}

/// The evaluator of a store. With the variable `STERNA_TEST_LARGE_KEYS`, nearly all keys count as large; see `docs/reliability.md`.
pub(super) fn evaluator(cache: CacheSize) -> Evaluator {
    let sizes = match std::env::var_os("STERNA_TEST_LARGE_KEYS") {
        Some(_) => Sizes::TINY,
        None => Sizes::DEFAULT.with_cache(cache.key_bytes()),
    };
    Evaluator::with_clock(script_clock).with_sizes(sizes)
}

/// The clock that limits scripts.
fn script_clock() -> Time {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    Time(0).after(START.elapsed())
}
