//! Evaluates Redis commands on the state of a partition, without I/O.
//!
//! [`Evaluator`] keeps the objects that were used last in memory. Commands read and change these. In the end, what has changed becomes
//! one [`KeyUpdate`](sterna_core::state::KeyUpdate) for each key, which the partition's leader writes to its log.
//!
//! No client waits for the size of another's key: a program that needs much of a large key is *deferred*, and each of the next batches
//! loads a slice of that key.

mod arguments;
mod cache;
mod catalog;
mod commands;
mod counted;
mod databases;
mod db;
mod entry_id;
mod error;
mod flushes;
mod hash;
mod hash_ordered;
mod key_index;
mod lines;
mod list;
mod long_double;
mod long_names;
mod number;
mod object;
mod parts;
mod reply;
mod scripts;
mod sequence;
mod set;
mod sizes;
mod sorted_set;
mod stream;
mod value;
mod watches;

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use sterna_core::evaluation::{
    Batch, BatchOutcome, Evaluate, Evaluated, Program, RESTART_TIME_MAX, Step,
};
use sterna_core::{Duration, PartitionId, Read, StoreError, Time};

use cache::Cache;
use db::Db;
use error::Error;
use object::Source;
use scripts::Scripts;

pub use cache::Discarded;
pub use catalog::{Blocks, CommandInfo, check, commands, database, find, is_allowed, keys};
pub use lines::{commands_of, line_of};
pub use number::parse_integer;
pub use reply::Reply;
pub use scripts::{NO_SCRIPT, ScriptTexts, ScriptUse};
pub use sizes::Sizes;

/// A batch with effects of this size, in bytes, gets no further programs.
const EFFECTS_BYTES_FULL: usize = 1 << 20;
/// Nor does one that has read so many records.
const RECORDS_READ_FULL: usize = 4_096;
/// Nor does one that has taken so long. Changes of other regions wait for it.
const BATCH_TIME_FULL: Duration = Duration::from_secs(1);
/// A program with larger effects is refused.
const EFFECTS_BYTES_MAX: usize = 12 << 20;
/// The refusal.
const EFFECTS_TOO_LARGE: Error = Error::Stopped(Bytes::from_static(
    b"ERR the commands would change too much at once: nothing was written; use several smaller ones",
));

/// The replies to a program must fit into a message.
const REPLY_BYTES_MAX: usize = 14 << 20;
/// The refusal.
const REPLY_TOO_LARGE: Error = Error::Stopped(Bytes::from_static(
    b"ERR the replies would take more than 14 MiB together: nothing was written; ask for less at once",
));

/// Evaluates programs, and remembers what it has read.
#[derive(Debug, Default)]
pub struct Evaluator {
    caches: BTreeMap<PartitionId, Cache>,
    scripts: Scripts,
    sizes: Sizes,
}

/// Reads a monotonic clock.
pub type Clock = fn() -> Time;

impl Evaluator {
    /// One that also limits the time of scripts. The default counts only their instructions, so that simulations repeat.
    pub fn with_clock(clock: Clock) -> Self {
        Self {
            scripts: Scripts::new(Some(clock)),
            ..Self::default()
        }
    }

    /// The same with other sizes.
    #[must_use]
    pub fn with_sizes(self, sizes: Sizes) -> Self {
        Self { sizes, ..self }
    }

    /// The memory of the keys that it remembers, in bytes.
    pub fn cached_bytes(&self) -> usize {
        self.caches.values().map(Cache::bytes).sum()
    }

    /// Large values that the last batch has given up, so that another thread can free them. Otherwise the next batch does.
    pub fn take_discarded(&mut self) -> Discarded {
        let caches = self.caches.values_mut();
        caches.flat_map(Cache::take_discarded).collect()
    }

    /// Makes room between two batches, first in the partition with the key that was not used for longest.
    fn evict(&mut self) {
        let mut excess = self.cached_bytes().saturating_sub(self.sizes.cache_bytes);
        if excess > 0 {
            let mut caches: Vec<&mut Cache> = self.caches.values_mut().collect();
            caches.sort_by_key(|cache| cache.oldest());
            for cache in caches {
                if excess > 0 {
                    excess = cache.evict(excess);
                }
            }
        }
    }
}

impl Evaluate for Evaluator {
    fn evaluate(
        &mut self,
        partition: PartitionId,
        number: u64,
        mut batch: Batch,
        store: &dyn Read,
    ) -> Result<BatchOutcome, StoreError> {
        drop(self.take_discarded());
        let cache = self.caches.entry(partition).or_default();
        let is_in_time = cache.advance(batch.time);
        cache.begin_batch(number, batch.applied, self.sizes);
        match batch.changed.take() {
            Some(_) if !is_in_time => return Ok(BatchOutcome::Outdated),
            Some(changed) => cache.on_merged(&changed),
            None => cache.clear(),
        }
        let source = Source {
            keyspace: partition.keyspace,
            time: batch.time,
            store,
            sizes: self.sizes,
        };
        cache.load_slice(&source)?;
        // The batch is evaluated again without what was stopped, so that has changed nothing.
        let mut stopped = BTreeMap::new();
        let began = self.scripts.now();
        loop {
            let mut db = Db::new(
                partition,
                (number, &batch),
                (cache, &mut self.scripts),
                source,
            );
            let stop = match evaluate(&mut db, &batch, &stopped, began.after(BATCH_TIME_FULL)) {
                Ok(results) => {
                    let evaluation = db.finish(results);
                    self.evict();
                    return Ok(BatchOutcome::Evaluated(evaluation));
                }
                Err(stop) => stop,
            };
            let text = match stop.error {
                Error::Store(error) => return Err(error),
                Error::Deferred => None,
                Error::Stopped(text) | Error::Refused(text) | Error::Reply(text) => Some(text),
                Error::Wait(_) | Error::Again => Some(Bytes::from_static(
                    b"ERR a command cannot wait in a transaction",
                )),
            };
            if !db.undo() {
                return Ok(BatchOutcome::Postponed);
            }
            let has_time = self.scripts.now() < began.after(RESTART_TIME_MAX);
            let program: &mut Stopped = stopped.entry(stop.program).or_default();
            match (text, stop.step.filter(|_| has_time)) {
                (None, _) => program.is_deferred = true,
                (Some(text), Some(step)) => drop(program.steps.insert(step, text)),
                (Some(text), None) => program.all = Some(text),
            }
        }
    }
}

/// Something that must not have any effect, although it may have changed objects.
struct Stop {
    /// The number of the program in its batch.
    program: usize,
    /// The number of the step, unless the steps exceed a limit together.
    step: Option<usize>,
    error: Error,
}

/// The steps of a program that were stopped, with their errors.
#[derive(Default)]
struct Stopped {
    steps: BTreeMap<usize, Bytes>,
    /// The error for all other steps, if the program was stopped as a whole.
    all: Option<Bytes>,
    /// Whether it was deferred after it had changed something.
    is_deferred: bool,
}

/// Evaluates the programs of a batch, without the steps that were stopped.
fn evaluate(
    db: &mut Db<'_>,
    batch: &Batch,
    stopped: &BTreeMap<usize, Stopped>,
    full_at: Time,
) -> Result<Vec<Evaluated>, Stop> {
    let mut results = Vec::with_capacity(batch.programs.len());
    if let Some(sweepable) = &batch.sweep {
        db.sweep(sweepable).map_err(|error| Stop {
            program: 0,
            step: None,
            error,
        })?;
    }
    // A program that was stopped gets its reply, however long that took.
    let last_stopped = stopped.last_key_value().map_or(0, |(index, _)| *index);
    for (index, program) in batch.programs.iter().enumerate() {
        let is_late = index > last_stopped && db.scripts.now() > full_at;
        let is_tired = index > last_stopped && db.records_read() > RECORDS_READ_FULL;
        if is_late || is_tired || db.effects_bytes() > EFFECTS_BYTES_FULL {
            break;
        }
        let result = run(db, index, program, stopped.get(&index))?;
        if let (Evaluated::Done(reply), true) = (&result, db.has_left_removals()) {
            results.push(Evaluated::Removing(reply.clone()));
            break;
        }
        results.push(result);
    }
    Ok(results)
}

/// Evaluates the program that has this number in its batch.
fn run(
    db: &mut Db<'_>,
    number: usize,
    program: &Program,
    stopped: Option<&Stopped>,
) -> Result<Evaluated, Stop> {
    let stop = |step, error| Stop {
        program: number,
        step,
        error,
    };
    if stopped.is_some_and(|stopped| stopped.is_deferred) {
        return Ok(Evaluated::Deferred);
    }
    let (before, unchanged) = (db.effects_bytes(), db.changes());
    let mut out = BytesMut::new();
    db.begin(program);
    for (index, step) in program.steps.iter().enumerate() {
        let refusal =
            stopped.and_then(|stopped| stopped.steps.get(&index).or(stopped.all.as_ref()));
        if let Some(text) = refusal {
            Reply::Error(text.clone()).encode(program.protocol, &mut out);
            continue;
        }
        let changes = db.changes();
        let reply = match run_step(db, step) {
            Ok(reply) => reply,
            Err(Error::Reply(text) | Error::Refused(text)) => Reply::Error(text),
            // There is nothing to undo.
            Err(Error::Stopped(text)) if db.changes() == changes => Reply::Error(text),
            Err(Error::Deferred) if db.changes() == unchanged => return Ok(Evaluated::Deferred),
            Err(Error::Wait(keys)) if step.watched.is_none() => return Ok(Evaluated::Waits(keys)),
            Err(Error::Again) if step.watched.is_none() => return Ok(Evaluated::Continues),
            Err(error) => return Err(stop(Some(index), error)),
        };
        reply.encode(program.protocol, &mut out);
        if out.len() > REPLY_BYTES_MAX {
            return Err(stop(None, REPLY_TOO_LARGE));
        }
    }
    if db.effects_bytes().saturating_sub(before) > EFFECTS_BYTES_MAX {
        return Err(stop(None, EFFECTS_TOO_LARGE));
    }
    Ok(Evaluated::Done(out.freeze()))
}

/// Evaluates a command or a transaction.
fn run_step(db: &mut Db<'_>, step: &Step) -> Result<Reply, Error> {
    let before = db.effects_bytes();
    db.select(step.database);
    let reply = match &step.watched {
        None => commands::call(db, step.commands.first().map_or(&[][..], Vec::as_slice))?,
        Some(watched) => commands::transaction(db, watched, &step.commands)?,
    };
    if reply.size() > REPLY_BYTES_MAX {
        return Err(REPLY_TOO_LARGE);
    }
    if db.effects_bytes().saturating_sub(before) > EFFECTS_BYTES_MAX {
        return Err(EFFECTS_TOO_LARGE);
    }
    Ok(reply)
}
