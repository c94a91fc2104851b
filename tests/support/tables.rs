//! Runs the coordinator of tables without a runtime, so that a simulator decides the fate of each request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use futures_channel::oneshot;
use futures_util::future::{BoxFuture, FutureExt as _, LocalBoxFuture};
use sterna_core::tables::{Action, ActionKind, Extras, Returns};
use sterna_core::{Operation, Outcome, RegionId};
use sterna_tables::{
    Attempt, Attribute, Coordinator, Description, Error, ErrorKind, Freshness, Index,
    IndexKeySchema, Item, KeySchema, Partitions, ScalarType, Table, TableCache, Value,
};

/// What a node knows of a keyspace. See [`Partitions`].
pub struct Keyspace {
    /// The number of partitions.
    pub count: u16,
    /// `None` is the node's own region.
    pub deciding_region: Option<RegionId>,
    /// The other regions that accept writes.
    pub other_regions: Vec<RegionId>,
    /// The next [unique number](Partitions::unique_number). It must begin at random.
    pub next_number: AtomicU64,
    /// The node's cache.
    pub cache: Arc<TableCache>,
}

/// A request of a coordinator to a partition.
pub struct Request {
    /// `None` is the node's own region.
    pub region: Option<RegionId>,
    /// A read or a task.
    pub operation: Operation,
    /// The consistency of a read.
    pub freshness: Freshness,
    /// Takes the outcome.
    pub responder: Responder,
}

/// Answers a request. If it is dropped, the outcome is unknown. Nobody waits for the default one.
#[derive(Default)]
pub struct Responder(Option<oneshot::Sender<Outcome>>);

impl Responder {
    /// Gives the outcome to the coordinator, if that still exists.
    pub fn send(self, outcome: Outcome) {
        if let Some(sender) = self.0 {
            drop(sender.send(outcome));
        }
    }
}

/// An attempt of a client's call. To drop it kills its coordinator.
pub struct Call<T> {
    future: LocalBoxFuture<'static, Result<T, Error>>,
    requests: Receiver<Request>,
}

impl<T: 'static> Call<T> {
    /// As in a node, `work` begins again if it has used an outdated definition.
    pub fn new(
        keyspace: Keyspace,
        attempt: Attempt,
        work: impl AsyncFn(&Coordinator<'_>) -> Result<T, Error> + 'static,
    ) -> Self {
        Self::with_partitions(keyspace, attempt, async move |it, _| work(it).await)
    }

    /// Like [`Call::new`], for work that also asks the partitions directly.
    pub fn with_partitions(
        keyspace: Keyspace,
        attempt: Attempt,
        work: impl AsyncFn(&Coordinator<'_>, &dyn Partitions) -> Result<T, Error> + 'static,
    ) -> Self {
        let (sender, requests) = channel();
        let future = Box::pin(async move {
            let outbox = Outbox { keyspace, sender };
            let coordinator = Coordinator::new(&outbox, &outbox.keyspace.cache, attempt);
            loop {
                match work(&coordinator, &outbox).await {
                    Err(error) if coordinator.must_restart(&error).await => {}
                    result => return result,
                }
            }
        });
        Self { future, requests }
    }

    /// Goes on as far as the outcomes allow. Returns the new requests, and in the end the result.
    pub fn poll(&mut self) -> (Vec<Request>, Option<Result<T, Error>>) {
        let result = self.future.as_mut().now_or_never();
        (self.requests.try_iter().collect(), result)
    }
}

struct Outbox {
    keyspace: Keyspace,
    sender: Sender<Request>,
}

impl Partitions for Outbox {
    fn count(&self) -> u16 {
        self.keyspace.count
    }

    fn deciding_region(&self) -> Option<RegionId> {
        self.keyspace.deciding_region
    }

    fn other_regions(&self) -> Vec<RegionId> {
        self.keyspace.other_regions.clone()
    }

    fn unique_number(&self) -> u128 {
        self.keyspace
            .next_number
            .fetch_add(1, Ordering::Relaxed)
            .into()
    }

    fn call(
        &self,
        region: Option<RegionId>,
        operation: Operation,
        freshness: Freshness,
    ) -> BoxFuture<'_, Outcome> {
        let (sender, outcome) = oneshot::channel();
        let responder = Responder(Some(sender));
        drop(self.sender.send(Request {
            region,
            operation,
            freshness,
            responder,
        }));
        outcome.map(|it| it.unwrap_or(Outcome::Unknown)).boxed()
    }

    fn error(&self, outcome: &Outcome) -> Error {
        let kind = if *outcome == Outcome::Unknown {
            ErrorKind::InternalServerError
        } else {
            ErrorKind::ServiceUnavailable
        };
        Error::new(kind, format!("{outcome:?}"))
    }
}

/// A table whose items have the keys of [`key`].
pub fn description() -> Description {
    Description {
        key: KeySchema {
            partition: number_attribute("p"),
            sort: Some(number_attribute("s")),
        },
        indexes: Vec::new(),
        time_to_live: None,
        stream: None,
        copy_of: None,
        tags: [].into(),
        settings: [].into_iter().collect(),
    }
}

/// Adds an index over numbers, or removes it if it exists.
pub fn toggle_index(description: &mut Description, partition: &[&str], sort: &[&str]) {
    let key = IndexKeySchema {
        partition: partition.iter().copied().map(number_attribute).collect(),
        sort: sort.iter().copied().map(number_attribute).collect(),
    };
    if description
        .indexes
        .extract_if(.., |it| it.key == key)
        .count()
        == 0
    {
        let name = format!("{}-{}", partition.join("."), sort.join("."));
        description.indexes.push(Index {
            name,
            is_local: false,
            key,
            projection: None,
            settings: [].into_iter().collect(),
        });
    }
}

fn number_attribute(name: &str) -> Attribute {
    Attribute {
        name: name.to_owned(),
        kind: ScalarType::Number,
    }
}

/// An item with only a partition key `p`, and a sort key `s`.
pub fn key(partition: i64, sort: i64) -> Item {
    Item::from(vec![
        ("p".to_owned(), number(partition)),
        ("s".to_owned(), number(sort)),
    ])
}

/// Converts an integer.
pub fn number(integer: impl ToString + Copy) -> Value {
    integer
        .to_string()
        .parse()
        .map_or(Value::Null, Value::Number)
}

/// The reverse of [`number`].
pub fn integer(value: &Value) -> Option<i64> {
    let Value::Number(number) = value else {
        return None;
    };
    number.to_string().parse().ok()
}

/// A write of an item that returns nothing.
pub fn action(
    table: &Table,
    item: &Item,
    kind: ActionKind,
    expressions: String,
) -> Result<Action, Error> {
    Ok(Action {
        table: table.reference().clone(),
        key: table.check_item(item)?,
        kind,
        expressions: expressions.into(),
        returns: Returns::Nothing,
        extras: Extras::None,
    })
}
