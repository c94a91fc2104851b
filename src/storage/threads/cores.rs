//! How many threads a process uses for its event loops, and a store for work that can be divided by partition.

use std::num::NonZeroUsize;

/// The event loop cannot keep more evaluators busy.
const EVALUATORS_MAX: usize = 16;
/// The writer commits alone, so more threads that stage would gain little.
const STAGERS_MAX: usize = 4;
/// Log entries of fewer bytes are staged in less time than it takes to wake another thread and wait for it.
const STAGE_BYTES_MIN: usize = 4 << 10;

/// The processor cores of a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cores {
    count: usize,
    /// The minimum of a batch's bytes for each thread that stages it.
    pub(crate) stage_bytes_min: usize,
}

impl Cores {
    /// The cores that this process may use. The variable `STERNA_TEST_CORES` overrides that; see `docs/internals/testing.md`.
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

    /// Assumes `count` cores, and divides even the smallest batch among threads.
    pub(crate) fn for_tests(count: usize) -> Self {
        Self {
            count,
            stage_bytes_min: 1,
        }
    }

    /// The threads of the async runtime. Half of the cores are for the store: with more threads, each event would wake another one.
    pub fn runtime_threads(self) -> usize {
        self.count.div_ceil(2).max(1)
    }

    pub(crate) fn evaluators(self) -> usize {
        (self.count / 2).clamp(1, EVALUATORS_MAX)
    }

    /// The number of threads that stage in addition to the writer.
    pub(crate) fn stagers(self) -> usize {
        (self.count / 2).clamp(1, STAGERS_MAX) - 1
    }
}
