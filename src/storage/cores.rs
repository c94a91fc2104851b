//! How many threads a store has for the work that partitions can share out.

use std::num::NonZeroUsize;

/// Beyond so many evaluators, the event loop cannot keep them busy.
const EVALUATORS_MAX: usize = 16;
/// The writer commits alone, so more threads that stage would gain little.
const STAGERS_MAX: usize = 4;
/// Log entries of fewer bytes are staged in less time than it takes to wake another thread and wait for it.
const STAGE_BYTES_MIN: usize = 4 << 10;

/// The processor cores of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cores {
    count: usize,
    /// For each thread that takes part in a batch.
    pub(super) stage_bytes_min: usize,
}

impl Cores {
    /// Those that this process may use. The variable `STERNA_TEST_CORES` overrides that; see `docs/storage.md`.
    pub fn detect() -> Self {
        let forced = std::env::var("STERNA_TEST_CORES").ok();
        match forced.and_then(|count| count.parse().ok()) {
            Some(count) => Self::for_tests(count),
            None => Self {
                count: std::thread::available_parallelism().map_or(1, NonZeroUsize::get),
                stage_bytes_min: STAGE_BYTES_MIN,
            },
        }
    }

    /// So many, and even the smallest batch is divided among threads.
    pub(super) fn for_tests(count: usize) -> Self {
        Self {
            count,
            stage_bytes_min: 1,
        }
    }

    pub(super) fn evaluators(self) -> usize {
        (self.count / 2).clamp(1, EVALUATORS_MAX)
    }

    /// The threads that stage beside the writer.
    pub(super) fn stagers(self) -> usize {
        (self.count / 2).clamp(1, STAGERS_MAX) - 1
    }
}
