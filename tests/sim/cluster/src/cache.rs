//! A keyspace with a limit, to which clients write far more. It must end within its limit, and equal in all regions.

use bytes::Bytes;
use fastrand::Rng;
use sterna_core::evaluation::{Access, CommandBatch, Statement, Task};
use sterna_core::{CacheOptions, Capacity, Eviction, Operation, Outcome, Slot};
use sterna_test_support::history::SimResult;

use crate::layout::{CACHE, partitions_of};
use crate::simulation::Simulation;
use crate::tasks;

/// The limit of each partition: about ten keys.
const SHARE_BYTES: u64 = 2_000;

/// The options of a keyspace with so many partitions.
pub(crate) fn options(count: u16) -> CacheOptions {
    CacheOptions {
        whole_sets: false,
        capacity: Some(Capacity {
            bytes_max: SHARE_BYTES * u64::from(count),
            eviction: Eviction::AllKeys,
        }),
        ttl: None,
    }
}

/// Draws a command for a string or a hash, in a keyspace with so many partitions.
pub(crate) fn draw(rng: &mut Rng, count: u16) -> Operation {
    let (number, value) = (rng.u8(..40), "v".repeat(rng.usize(100..300)));
    let command = match rng.u8(..8) {
        0 => format!("GET string-{number}"),
        1 => format!("SET string-{number} {value} PX 2000"),
        2..5 => format!("SET string-{number} {value}"),
        _ => format!("HSET hash-{number} {} {value}", rng.u8(..3)),
    };
    let words: Vec<Bytes> = command
        .split(' ')
        .map(|word| word.to_owned().into())
        .collect();
    let partition = words.get(1).map_or(0, |key| Slot::of(key).partition(count));
    let statement = Statement {
        database: 0,
        watched: None,
        commands: vec![words],
    };
    let batch = CommandBatch {
        protocol: 2,
        access: Access::default(),
        may_wait: false,
        statements: [statement].into(),
    };
    Operation::Task(partition, Box::new(Task::commands(batch)))
}

/// Checks the outcome of such a command, and returns how to count it.
pub(crate) fn check(outcome: &Outcome, must_succeed: bool) -> SimResult<&'static str> {
    if let Outcome::Evaluated(reply) = outcome
        && tasks::text(reply).starts_with(['+', ':', '$'])
    {
        Ok("cached")
    } else if must_succeed {
        Err(format!("the cache answers with {outcome:?}"))
    } else {
        Ok("not cached")
    }
}

impl Simulation {
    /// Whether no replica has more than its share.
    pub(crate) fn is_within_limit(&self) -> bool {
        let partitions = partitions_of(&self.layout, CACHE);
        let views = self.nodes().into_iter().filter_map(|id| self.view_of(id));
        let mut sizes = views.flat_map(|view| view.live_bytes);
        partitions.is_empty()
            || sizes
                .all(|(partition, bytes)| !partitions.contains(&partition) || bytes <= SHARE_BYTES)
    }

    /// Counts the keys that the running nodes have evicted.
    pub(crate) fn count_evictions(&mut self) {
        let views = self.nodes().into_iter().filter_map(|id| self.view_of(id));
        let evicted: u64 = views.flat_map(|view| view.evicted.into_values()).sum();
        *self.counts.entry("evicted").or_default() += evicted;
    }
}
