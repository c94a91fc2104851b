//! Internal to the Sterna server: evaluates Redis commands on the state of a partition, without I/O.
//!
//! [`Evaluator`] keeps the most recently used objects in memory. Commands read and change these. In the end, what has changed becomes
//! one [`KeyUpdate`](sterna_core::state::KeyUpdate) for each key, which the partition's leader writes to its log.
//!
//! A large key does not stall other clients: a command batch that needs much of it is *deferred*, and each of the next rounds loads a slice
//! of that key.

mod cache;
mod commands;
mod db;
mod error;
mod feed;
mod number;
mod object;
mod requests;
mod scripts;
mod sizes;
mod taking;
mod tasks;
#[cfg(test)]
mod testing;
mod types;
mod version;

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::evaluation::{EvalRound, Evaluate, RESTART_TIME_MAX, RoundOutcome};
use sterna_core::state::{Gaps, Records};
use sterna_core::{KeyspaceId, PartitionId, Read, StoreError, Time, databases};

use cache::ObjectCache;
use db::Db;
use error::Error;
use object::Source;
use scripts::Scripts;
use sizes::Share;
use tasks::Aborts;

pub use cache::Garbage;
pub use commands::by_name::ByName;
pub use commands::catalog::{
    Blocks, CommandInfo, ReplyMerge, Routing, check, commands, database, find, is_allowed, keys,
    lacks_permission, permission_refusal,
};
pub use databases::{DATABASES, client_key, stored_key};
pub use feed::{change_record_of, commands_of, compaction};
pub use number::parse_integer;
pub use requests::{PagePosition, etag};
pub use scripts::{NO_SCRIPT, ScriptTexts, ScriptUse};
pub use sizes::Sizes;
pub use sterna_core::evaluation::Reply;
pub use taking::needs_logged_reply;
pub use version::REDIS_VERSION;

/// The limit of the scripts of all keyspaces. Beyond it, the keyspace with the most forgets them.
const ALL_SCRIPTS_BYTES_MAX: usize = 16 << 20;
/// The reply to a statement must fit into a message.
const REPLY_BYTES_MAX: usize = 14 << 20;
const REPLY_TOO_LARGE: Error = Error::Aborted(Bytes::from_static(
    b"ERR the reply would take more than 14 MiB: nothing was written; ask for less at once",
));

/// Evaluates rounds, and caches the keys that it has read.
#[derive(Debug, Default)]
pub struct Evaluator {
    caches: BTreeMap<PartitionId, ObjectCache>,
    scripts: BTreeMap<KeyspaceId, Scripts>,
    clock: Option<Clock>,
    sizes: Sizes,
    expired_keys: u64,
}

/// Reads a monotonic clock.
pub type Clock = fn() -> Time;

impl Evaluator {
    /// An evaluator that also limits the run time of scripts. The default counts only instructions, so that simulations are deterministic.
    pub fn with_clock(clock: Clock) -> Self {
        Self {
            clock: Some(clock),
            ..Self::default()
        }
    }

    /// Replaces the default sizes.
    #[must_use]
    pub fn with_sizes(self, sizes: Sizes) -> Self {
        Self { sizes, ..self }
    }

    /// Changes the memory for keys, from the next round on.
    pub fn limit_cache(&mut self, bytes: usize) {
        self.sizes = self.sizes.with_cache(bytes);
    }

    /// Removes the cache of a partition, for another thread to free. The next round of that partition must not rely on earlier ones: see
    /// [`EvalRound::changed`].
    pub fn forget(&mut self, partition: PartitionId) -> Garbage {
        let cache = self.caches.remove(&partition).into_iter();
        cache.map(|cache| Box::new(cache) as _).collect()
    }

    /// Whether a stored key is in memory, at least in part.
    pub fn has_cached(&self, partition: PartitionId, key: &[u8]) -> bool {
        self.caches
            .get(&partition)
            .is_some_and(|it| it.contains(key))
    }

    /// Whether a partition had keyspace notifications in its last round.
    pub fn notifies(&self, partition: PartitionId) -> bool {
        let cache = self.caches.get(&partition);
        cache.is_some_and(|it| it.watches.notifier.is_active())
    }

    /// The memory that the cached keys take.
    pub fn cached_bytes(&self) -> usize {
        self.caches.values().map(ObjectCache::bytes).sum()
    }

    /// How many expired keys this evaluator has deleted.
    pub fn expired_keys(&self) -> u64 {
        self.expired_keys
    }

    /// How many large keys of a partition were loaded again after their eviction, since the last call.
    pub fn take_reloads(&mut self, partition: PartitionId) -> u64 {
        let cache = self.caches.get_mut(&partition);
        cache.map_or(0, ObjectCache::take_reloads)
    }

    /// Large values that the last round has given up, so that another thread can free them. Otherwise the next round does.
    pub fn take_discarded(&mut self) -> Garbage {
        let caches = self.caches.values_mut();
        caches.flat_map(ObjectCache::take_discarded).collect()
    }

    /// Shrinks the caches between rounds, starting with the partition that has the least recently used key.
    fn evict(&mut self) {
        if self.scripts.values().map(Scripts::bytes).sum::<usize>() > ALL_SCRIPTS_BYTES_MAX
            && let Some(largest) = self.scripts.values_mut().max_by_key(|it| it.bytes())
        {
            largest.clear();
        }
        let mut excess = self.cached_bytes().saturating_sub(self.sizes.cache_bytes);
        if excess > 0 {
            let mut caches: Vec<&mut ObjectCache> = self.caches.values_mut().collect();
            caches.sort_by_key(|cache| cache.oldest());
            for cache in caches {
                if excess > 0 {
                    excess = cache.evict(excess, self.sizes);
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
        mut round: EvalRound,
        store: &dyn Read,
    ) -> Result<RoundOutcome, StoreError> {
        drop(self.take_discarded());
        let cache = self.caches.entry(partition);
        let cache = cache.or_insert_with(|| ObjectCache::new(Share::of(partition)));
        let is_in_time = cache.advance(round.time);
        cache.begin_round(number, round.applied, self.sizes);
        match round.changed.take() {
            Some(_) if !is_in_time => return Ok(RoundOutcome::Outdated),
            Some(changed) => cache.on_merged(&changed),
            None => {
                cache.clear();
                cache.watches.notifier.add_merged(&round.merged);
            }
        }
        let source = Source {
            keyspace: partition.records(),
            time: round.time,
            gaps: &Gaps::load(partition, store)?,
            store: &Records::open(partition, store)?,
            sizes: self.sizes,
        };
        cache.schedule(&round, &source)?;
        // To abort a statement, undo the round and evaluate it again without that statement.
        let mut aborts = BTreeMap::new();
        let scripts = self
            .scripts
            .entry(partition.keyspace)
            .or_insert_with(|| Scripts::new(self.clock));
        let began = scripts.now();
        loop {
            let mut db = Db::new(partition, &round, cache, scripts, source);
            let abort = match tasks::evaluate(&mut db, &round, &aborts, began) {
                Ok(results) => {
                    self.expired_keys += db.swept_keys() as u64;
                    let evaluation = db.finish(results);
                    self.evict();
                    return Ok(RoundOutcome::Evaluated(evaluation));
                }
                Err(abort) => abort,
            };
            let text = match abort.error {
                Error::Store(error) => return Err(error),
                Error::Deferred(awaited) => Err(awaited),
                Error::Aborted(text) | Error::Refused(text) | Error::Reply(text) => Ok(text),
                Error::Wait(..) | Error::Again => Ok(Bytes::from_static(
                    b"ERR a command cannot wait in a transaction",
                )),
            };
            if !db.undo() {
                return Ok(RoundOutcome::Postponed);
            }
            let has_time = scripts.now() < began.after(RESTART_TIME_MAX);
            let task: &mut Aborts = aborts.entry(abort.task).or_default();
            match (text, abort.statement.filter(|_| has_time)) {
                (Err(awaited), _) => task.deferred = abort.statement.zip(Some(awaited)),
                (Ok(text), Some(statement)) => drop(task.statements.insert(statement, text)),
                (Ok(text), None) => task.all = Some(text),
            }
        }
    }
}
