//! Evaluates Redis commands on the state of a partition, without I/O.
//!
//! [`Evaluator`] keeps the objects that were used last in memory. Commands read and change these. In the end, what has changed becomes
//! one [`KeyChange`](sterna_core::KeyChange) for each key, which the partition's leader writes to its log.

mod arguments;
mod cache;
mod catalog;
mod commands;
mod counted;
mod db;
mod entry_id;
mod error;
mod flushes;
mod hash;
mod hash_ordered;
mod key_index;
mod list;
mod long_double;
mod number;
mod object;
mod parts;
mod patterns;
mod reply;
mod scripts;
mod set;
mod sorted_set;
mod stream;
mod value;

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use sterna_core::evaluation::{Batch, BatchOutcome, Evaluate, Evaluated, Program};
use sterna_core::{Duration, PartitionId, Read, StoreError, Time};

use cache::Cache;
use db::Db;
use error::Error;
use scripts::Scripts;

pub use catalog::{CommandInfo, check, commands, database, find};
pub use number::parse_integer;
pub use parts::{PartView, client_key, entry_id_text, entry_origin, position_text};
pub use reply::Reply;

/// A batch with effects of this size, in bytes, gets no further programs.
const EFFECTS_BYTES_FULL: usize = 1 << 20;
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
}

/// Reads a monotonic clock.
pub type Clock = fn() -> Time;

impl Evaluator {
    /// One that also limits the time of scripts. The default counts only their instructions, so that simulations repeat.
    pub fn with_clock(clock: Clock) -> Self {
        Self {
            caches: BTreeMap::new(),
            scripts: Scripts::new(Some(clock)),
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
        let cache = self.caches.entry(partition).or_default();
        match batch.changed.take() {
            Some(changed) => cache.refresh(partition.keyspace, &changed, store)?,
            None => cache.clear(),
        }
        cache.forget_applied(batch.applied);
        // Programs that were stopped, with their replies. The batch is evaluated again without them, so they have changed nothing.
        let mut stopped: BTreeMap<usize, Error> = BTreeMap::new();
        let full_at = self.scripts.now().after(BATCH_TIME_FULL);
        loop {
            let mut db = Db::new(partition, &batch, (cache, &mut self.scripts), store);
            match evaluate(&mut db, &batch, &stopped, full_at) {
                Ok(results) => return Ok(BatchOutcome::Evaluated(db.finish(number, results))),
                Err((_, Error::Store(error))) => return Err(error),
                Err(_) if db.has_unapplied() => {
                    // The store lacks changes of earlier batches, so what this one has changed cannot be read again.
                    return Ok(BatchOutcome::Postponed);
                }
                Err((index, error)) => {
                    db.abandon();
                    stopped.insert(index, error);
                }
            }
        }
    }
}

/// Evaluates the programs of a batch. Fails with the number of a program that must not have any effect.
fn evaluate(
    db: &mut Db<'_>,
    batch: &Batch,
    stopped: &BTreeMap<usize, Error>,
    full_at: Time,
) -> Result<Vec<Evaluated>, (usize, Error)> {
    let mut results = Vec::with_capacity(batch.programs.len());
    if let Some(until) = batch.sweep_until {
        db.sweep(until).map_err(|error| (0, error))?;
    }
    // A program that was stopped gets its reply, however long that took.
    let last_stopped = stopped.last_key_value().map_or(0, |(index, _)| *index);
    for (index, program) in batch.programs.iter().enumerate() {
        let is_late = index > last_stopped && db.scripts.now() > full_at;
        if is_late || db.effects_bytes() > EFFECTS_BYTES_FULL {
            break;
        }
        let result = match stopped.get(&index) {
            Some(error) => Evaluated::Done(refuse(program, error)),
            None => run(db, program).map_err(|error| (index, error))?,
        };
        results.push(result);
    }
    Ok(results)
}

fn run(db: &mut Db<'_>, program: &Program) -> Result<Evaluated, Error> {
    let before = db.effects_bytes();
    let mut out = BytesMut::new();
    db.begin(program);
    for step in &*program.steps {
        db.select(step.database);
        let reply = match &step.watched {
            None => {
                let command = step.commands.first().map_or(&[][..], Vec::as_slice);
                match commands::call(db, command) {
                    Err(Error::Wait(keys)) => return Ok(Evaluated::Waits(keys)),
                    Err(Error::Again) => return Ok(Evaluated::Continues),
                    Err(Error::Reply(text)) => Reply::Error(text),
                    Err(error @ (Error::Stopped(_) | Error::Store(_))) => return Err(error),
                    Ok(reply) => reply,
                }
            }
            Some(watched) => commands::transaction(db, watched, &step.commands)?,
        };
        if reply.size() > REPLY_BYTES_MAX {
            return Err(REPLY_TOO_LARGE);
        }
        reply.encode(program.protocol, &mut out);
        if out.len() > REPLY_BYTES_MAX {
            return Err(REPLY_TOO_LARGE);
        }
    }
    if db.effects_bytes() - before > EFFECTS_BYTES_MAX {
        return Err(EFFECTS_TOO_LARGE);
    }
    Ok(Evaluated::Done(out.freeze()))
}

/// The reply to a program that was stopped: an error for each step.
fn refuse(program: &Program, error: &Error) -> Bytes {
    let mut out = BytesMut::new();
    for _ in &*program.steps {
        if let Error::Stopped(text) | Error::Reply(text) = error {
            Reply::Error(text.clone()).encode(program.protocol, &mut out);
        }
    }
    out.freeze()
}
