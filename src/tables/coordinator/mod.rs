//! What the client's node does for a call: it finds definitions, asks partitions, retries, and merges answers.
//!
//! The functions are asynchronous, but wait for nothing except [`Partitions::call`]. So simulators can run them.

mod catalog;
mod fill;
mod items;
mod range;
mod streams;
mod switch;
mod transaction;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use sterna_core::evaluation::{Task, TaskOutcome};
use sterna_core::tables::{
    Definition, FillId, ItemKey, TableData, TableOutcome, TableRead, TableRef, TableTask,
    partition_of,
};
use sterna_core::{Data, Operation, Outcome, RegionId, Unavailable};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::evaluator::TABLES_MAX;
use crate::{Error, ErrorKind, Item, Table};

pub use catalog::Status;
pub use range::Page;
pub use transaction::Snapshot;

/// The most partitions that one call asks at a time.
const CONCURRENT_PARTITIONS: usize = 64;
/// How often a call begins again because a table has changed.
const RESTARTS_MAX: usize = 16;
/// How often a write with an unknown outcome is sent again before the client is told.
const RETRIES_MAX: usize = 2;

/// The partitions of a keyspace, as one node reaches them. `None` is the node's own region.
pub trait Partitions: Sync {
    /// Their number.
    fn count(&self) -> u16;

    /// Where the keyspace is.
    fn placement(&self) -> Placement {
        Placement::default()
    }

    /// Whether the data of the keyspace is on encrypted volumes.
    fn is_encrypted(&self) -> bool {
        false
    }

    /// Whether a backup follower saves the keyspace, so that it can be restored to any second.
    fn is_followed(&self) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async { Ok(false) })
    }

    /// The region that decides about definitions. In a strong keyspace, that is the own one.
    fn deciding_region(&self) -> Option<RegionId>;

    /// Whether the deciding region is known to be down or cut off, so that a request to it would only time out.
    fn is_decider_away(&self) -> bool {
        false
    }

    /// The other regions with a Raft group for each partition. A strong keyspace has none.
    fn other_regions(&self) -> Vec<RegionId>;

    /// Whether the partitions may turn out to be stranded, which would leave their open transactions half done.
    fn may_be_stranded(&self) -> bool {
        false
    }

    /// A client reads or writes an item. `item` has at least the attributes of the table's key.
    fn on_item(&self, _table: &Table, _item: &Item) {}

    /// A number that no node has drawn before.
    fn unique_number(&self) -> u128;

    /// Sends a request, and waits for a limited time.
    fn call(
        &self,
        region: Option<RegionId>,
        operation: Operation,
        freshness: Freshness,
    ) -> BoxFuture<'_, Outcome>;

    /// The error for a request that has failed. Only [`Outcome::Unknown`] and bugs are an [`ErrorKind::InternalServerError`].
    fn error(&self, outcome: &Outcome) -> Error;
}

/// What declarations of replicas are checked against.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Placement {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The names of its regions, without those that are leaving.
    pub regions: Vec<String>,
    /// Whether it is strong.
    pub is_strong: bool,
}

/// The consistency of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Freshness {
    /// That of the keyspace.
    Default,
    /// Any replica answers, even one without a leader.
    Eventual,
    /// Linearizable in the region, or in a strong keyspace.
    Consistent,
    /// The region first fetches the changes of all others.
    AllRegions,
}

/// The tables of one keyspace that a node has used. They may be outdated: partitions notice that.
#[derive(Debug, Default)]
pub struct TableCache {
    tables: Mutex<BTreeMap<String, Arc<Table>>>,
    /// By the names of restored tables, and of their seals.
    spreads: Mutex<BTreeMap<String, switch::Spread>>,
}

/// One attempt of a client's call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Attempt {
    /// The same in all attempts of the call, and in no other call. It is random if the client does not identify its calls.
    pub request: u128,
    /// Whether the client may have made an earlier attempt.
    pub is_retry: bool,
}

/// Coordinates one attempt. Use a new one for each change of a definition and each [`Coordinator::write`]: a second would count as a retry.
pub struct Coordinator<'a> {
    partitions: &'a dyn Partitions,
    cache: &'a TableCache,
    attempt: Attempt,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The tables that the call has used since it last began.
    tables: Vec<Arc<Table>>,
    /// Whether a partition had a later version of one.
    is_outdated: bool,
    restarts: usize,
}

/// A partition in a region.
type Target = (Option<RegionId>, u16);

impl<'a> Coordinator<'a> {
    /// Begins an attempt.
    pub fn new(partitions: &'a dyn Partitions, cache: &'a TableCache, attempt: Attempt) -> Self {
        Self {
            partitions,
            cache,
            attempt,
            progress: Mutex::default(),
        }
    }

    /// Begins the attempt for one of several independent writes of this call. Each retry of the call must give that write the same number.
    pub(crate) fn for_part(&self, number: usize) -> Self {
        let request = xxh3_128_with_seed(&self.attempt.request.to_be_bytes(), number as u64);
        let attempt = Attempt {
            request,
            ..self.attempt
        };
        Self::new(self.partitions, self.cache, attempt)
    }

    pub(crate) fn partitions(&self) -> &dyn Partitions {
        self.partitions
    }

    /// The table with this name, perhaps from the cache. After any error, the caller asks [`Coordinator::must_restart`].
    pub async fn table(&self, name: &str) -> Result<Arc<Table>, Error> {
        let table = match self.used_table(name) {
            Some(used) => return Ok(used),
            None => lock(&self.cache.tables).get(name).cloned(),
        };
        let table = match table {
            Some(cached) => cached,
            None => self.remember(Box::pin(self.look_up(name)).await?)?,
        };

        if FillId::of(name, table.reference().version.generation).is_some() {
            Box::pin(self.complete_switch(&table.definition)).await?;
        }

        lock(&self.progress).tables.push(Arc::clone(&table));
        Ok(table)
    }

    /// Whether an outdated definition may have caused an error. Then nothing was written, and the call must begin again.
    pub async fn must_restart(&self, error: &Error) -> bool {
        let Progress {
            tables,
            mut is_outdated,
            restarts,
        } = std::mem::take(&mut *lock(&self.progress));
        lock(&self.progress).restarts = restarts + 1;
        for table in tables
            .iter()
            .filter(|_| error.kind == ErrorKind::Validation)
        {
            let known = table.reference();
            if let Ok(present) = self.definition(catalog::OWN_CATALOG, &known.name).await
                && present.table.version > known.version
            {
                is_outdated = true;
                drop(self.remember(present));
            }
        }
        is_outdated && restarts < RESTARTS_MAX && error.kind != ErrorKind::InternalServerError
    }

    /// Cancels a restart that is due, if the call has used half of its restarts. Returns whether it has.
    fn cancel_repeated_restart(&self) -> bool {
        let mut progress = lock(&self.progress);
        progress.restarts >= RESTARTS_MAX / 2 && std::mem::take(&mut progress.is_outdated)
    }

    /// SDKs report only their last attempt. If a retry reaches no partition, the outcome of the earlier ones stays unknown.
    pub(crate) fn write_error(&self, error: Error) -> Error {
        if !self.attempt.is_retry || error.kind != ErrorKind::ServiceUnavailable {
            return error;
        }
        after_earlier_attempt(&error)
    }

    /// Like [`Self::write_error`], for one statement of a batch. An SDK repeats a throttled call under its id, but only the application
    /// repeats a throttled statement, in a new call. So that error must mean that no attempt has had an effect.
    pub(crate) fn statement_error(&self, error: Error) -> Error {
        if self.attempt.is_retry && error.kind == ErrorKind::Throttling {
            return after_earlier_attempt(&error);
        }
        self.write_error(error)
    }

    fn used_table(&self, name: &str) -> Option<Arc<Table>> {
        let progress = lock(&self.progress);
        progress
            .tables
            .iter()
            .find(|it| it.reference().name == name)
            .cloned()
    }

    /// Updates the cache. Fails if the table does not exist.
    fn remember(&self, definition: Definition) -> Result<Arc<Table>, Error> {
        let (TableRef { name, version }, mut cache) =
            (definition.table.clone(), lock(&self.cache.tables));
        if !version.is_live() {
            cache.remove(&name);
            return Err(not_found(&name));
        }
        if cache.len() > TABLES_MAX as usize {
            // Some were dropped through other nodes.
            cache.clear();
        }
        let table = Arc::new(Table::of(definition)?);
        cache.insert(name, Arc::clone(&table));
        Ok(table)
    }

    /// A partition has another version of a table. Succeeds once the partition has ours, and fails if ours is outdated.
    async fn reconcile(&self, partition: u16, theirs: Definition) -> Result<(), Error> {
        let ours = self
            .used_table(&theirs.table.name)
            .ok_or_else(wrong_answer)?;
        if theirs.table.version < ours.reference().version {
            return self.adopt((None, partition), &ours.definition).await;
        }
        if !theirs.table.version.is_live() {
            // Partition 0 must know of the drop, or the restarted call would find the table again.
            self.adopt(catalog::OWN_CATALOG, &theirs).await?;
        }
        lock(&self.progress).is_outdated = true;
        drop(self.remember(theirs));
        Err(changing(&ours.reference().name))
    }

    /// Reads in the own region, from tables in the versions that this call uses.
    async fn read(
        &self,
        partition: u16,
        read: &TableRead,
        mut freshness: Freshness,
    ) -> Result<TableData, Error> {
        loop {
            let data = self.ask((None, partition), read.clone(), freshness).await?;
            let TableData::Definition(theirs) = data else {
                return Ok(data);
            };
            Box::pin(self.reconcile(partition, theirs)).await?;
            // A follower may still lack the definition.
            freshness = Freshness::Consistent;
        }
    }

    async fn ask(
        &self,
        (region, partition): Target,
        read: TableRead,
        freshness: Freshness,
    ) -> Result<TableData, Error> {
        let operation = Operation::TableRead(partition, Box::new(read));
        let outcome = self.partitions.call(region, operation, freshness).await;
        let Outcome::Read(Data::Table(data), _) = outcome else {
            return Err(self.partitions.error(&outcome));
        };
        if matches!(*data, TableData::Incomplete) {
            return Err(fill::incomplete());
        }
        Ok(*data)
    }

    /// Sends actions to a partition in the own region, which first gets the versions of their tables if it lacks them.
    async fn send_actions(
        &self,
        partition: u16,
        task: impl Fn() -> TableTask,
    ) -> Result<TableOutcome, Error> {
        loop {
            let outcome = self.send((None, partition), task()).await?;
            let TableOutcome::Definition(theirs) = outcome else {
                return Ok(outcome);
            };
            Box::pin(self.reconcile(partition, theirs)).await?;
        }
    }

    /// Sends a task once. Outcomes that only a client can act on become errors.
    async fn send(
        &self,
        (region, partition): Target,
        task: TableTask,
    ) -> Result<TableOutcome, Error> {
        let operation = Operation::Task(partition, Box::new(Task::Table(task)));
        let outcome = self
            .partitions
            .call(region, operation, Freshness::Consistent)
            .await;
        let Outcome::Evaluated(TaskOutcome::Table(outcome)) = outcome else {
            return Err(self.partitions.error(&outcome));
        };
        Err(match *outcome {
            TableOutcome::Written(_)
            | TableOutcome::Definition(_)
            | TableOutcome::NoMandate(_)
            | TableOutcome::Prepared(_)
            | TableOutcome::Committed(..)
            | TableOutcome::Overdue(_)
            | TableOutcome::Done => return Ok(*outcome),
            TableOutcome::InProgress => Error::new(
                ErrorKind::TransactionInProgress,
                "An earlier attempt of this transaction has not ended. Try again with the same ClientRequestToken",
            ),
            TableOutcome::TokenReused => Error::new(
                ErrorKind::IdempotentParameterMismatch,
                "Another request has used this ClientRequestToken in the last ten minutes",
            ),
            // Any other type would say that nothing was written.
            TableOutcome::Abridged(..) => Error::new(
                ErrorKind::InternalServerError,
                "An earlier attempt has done this write, but its large ReturnValues are no longer kept. Do not repeat it: read the item",
            ),
            TableOutcome::TooLarge(bytes) => Error::validation(format!(
                "The size of the items that one request uses cannot exceed {bytes} bytes in this keyspace"
            )),
            TableOutcome::TooManyTables => Error::new(
                ErrorKind::LimitExceeded,
                format!(
                    "A keyspace can have {TABLES_MAX} tables: delete some, or use another keyspace"
                ),
            ),
            TableOutcome::Incomplete => fill::incomplete(),
            TableOutcome::FillEnded => fill::fill_ended(),
            TableOutcome::Protected => fill::protected(),
            TableOutcome::DiskFull => self
                .partitions
                .error(&Outcome::Unavailable(Unavailable::DiskFull)),
        })
    }

    fn partition_of(&self, table: &TableRef, key: &ItemKey) -> u16 {
        match self.partitions.count() {
            1 => 0,
            count => partition_of(&key.record(table).key, count),
        }
    }
}

/// Divides things among their partitions, and keeps their indexes.
fn shares<T>(things: Vec<T>, partition: impl Fn(&T) -> u16) -> BTreeMap<u16, (Vec<usize>, Vec<T>)> {
    let mut shares: BTreeMap<_, (Vec<_>, Vec<_>)> = BTreeMap::new();
    for (index, thing) in things.into_iter().enumerate() {
        shares
            .entry(partition(&thing))
            .or_default()
            .extend([(index, thing)]);
    }
    shares
}

/// Repeats an idempotent request while its outcome is unknown, because some clients do not identify their retries. `send` is told whether
/// it is a repetition.
async fn until_known<T, F: Future<Output = Result<T, Error>>>(
    send: impl Fn(bool) -> F,
) -> Result<T, Error> {
    let mut unknown = None;
    for _ in 0..=RETRIES_MAX {
        match send(unknown.is_some()).await {
            Ok(known) => return Ok(known),
            Err(error) if error.kind == ErrorKind::InternalServerError => unknown = Some(error),
            Err(error) => return Err(unknown.unwrap_or(error)),
        }
    }
    Err(unknown.unwrap_or_else(wrong_answer))
}

/// Runs requests concurrently, until one fails. The results are in their order.
async fn gather<T>(requests: Vec<BoxFuture<'_, Result<T, Error>>>) -> Result<Vec<T>, Error> {
    stream::iter(requests)
        .buffered(CONCURRENT_PARTITIONS)
        .try_collect()
        .await
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The error for a table that does not exist. Applications match its text.
pub(crate) fn not_found(name: &str) -> Error {
    Error::new(
        ErrorKind::ResourceNotFound,
        format!("Requested resource not found: Table: {name} not found"),
    )
}

fn changing(name: &str) -> Error {
    Error::new(
        ErrorKind::ServiceUnavailable,
        format!("Nothing happened: the definition of table {name} keeps changing. Try again"),
    )
}

fn wrong_answer() -> Error {
    Error::new(
        ErrorKind::InternalServerError,
        "A partition has answered another request: please report this bug",
    )
}

fn after_earlier_attempt(error: &Error) -> Error {
    let message = format!(
        "An earlier attempt may have taken effect. In this one, {}",
        error.message
    );
    Error::new(ErrorKind::InternalServerError, message)
}
