//! Which partition a command is for, and whether its keys may be used together.
//!
//! What is allowed depends on slots, never on partitions. So a command batch works with any number of them.

use bytes::Bytes;
use sterna_core::evaluation::Statement;
use sterna_core::{PartitionId, Slot};
use sterna_evaluator::{Joined, Routing, find, keys};

/// The error of Redis Cluster. Libraries compare all of it.
pub const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// The error after which clients of Redis Cluster ask another node. Nothing was done.
pub const CLUSTER_DOWN: &str = "CLUSTERDOWN The cluster is down";

/// The two ports of a node. They differ because nothing else shows that a client uses all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Port {
    /// The node stands for the whole region.
    Ordinary,
    /// The node is one master of a Redis Cluster.
    Cluster,
}

impl Port {
    /// What Redis calls a server that behaves like this.
    pub fn mode(self) -> &'static str {
        match self {
            Self::Ordinary => "standalone",
            Self::Cluster => "cluster",
        }
    }
}

/// How the keyspace of a connection is divided.
#[derive(Clone, Copy, Debug)]
pub struct Slots {
    /// Its first partition. `None` while the client has no keyspace.
    first: Option<PartitionId>,
    /// The number of partitions.
    pub count: u16,
    /// The port that the client uses.
    pub port: Port,
    splits_transactions: bool,
    /// The partition for commands without keys.
    home: u16,
}

/// Where a statement must go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Route {
    /// It names no key.
    Anywhere,
    /// The partition with this number has all its keys.
    To(u16),
    /// Its keys are in several partitions.
    Divided,
    /// Each partition must do it.
    Everywhere,
}

impl Slots {
    /// Those of the connection with this id, in the keyspace with this first partition.
    pub fn new(first: Option<PartitionId>, port: Port, connection: u64) -> Self {
        let place = first.and_then(PartitionId::own_place);
        let count = place.map_or(1, |(_, count)| count);
        Self {
            first,
            count,
            port,
            splits_transactions: false,
            home: u16::try_from(connection % u64::from(count)).unwrap_or(0),
        }
    }

    /// The same in a keyspace with the option `split_transactions`.
    #[must_use]
    pub fn with_split_transactions(self) -> Self {
        Self {
            splits_transactions: self.port == Port::Ordinary,
            ..self
        }
    }

    /// Whether one leader has all that the connection sees.
    pub fn is_whole(self) -> bool {
        self.count == 1 && self.port == Port::Ordinary
    }

    /// The partition with this number.
    pub fn partition(self, number: u16) -> Option<PartitionId> {
        self.first.map(|first| PartitionId {
            index: first.index.saturating_add(number),
            ..first
        })
    }

    /// The number of the partition that has a key.
    pub(crate) fn number_of(self, key: &[u8]) -> u16 {
        Slot::of(key).partition(self.count)
    }

    /// Whether a command may be done with its keys.
    pub fn allows(self, command: &[Bytes], is_queued: bool) -> bool {
        let may_divide = if is_queued {
            self.splits_transactions
        } else {
            self.port == Port::Ordinary
        };
        self.count == 1
            || may_divide && Divisible::of(command).is_some()
            || have_one_slot(keys(command).map(|key| &key[..]))
    }

    /// The same for a transaction whose commands are allowed.
    pub fn allows_transaction(self, statement: &Statement) -> bool {
        let is_joint =
            |command: &Vec<Bytes>| matches!(routing(command), Routing::Joint | Routing::Everywhere);
        let may_divide = || {
            self.splits_transactions
                && statement.watched.iter().all(Vec::is_empty)
                && !statement.commands.iter().any(is_joint)
        };
        self.count == 1 || may_divide() || have_one_slot(statement_keys(statement))
    }

    pub(crate) fn route(self, statement: &Statement) -> Route {
        let mut numbers = statement_keys(statement).map(|key| self.number_of(key));
        match (
            numbers.next(),
            &statement.watched,
            statement.commands.first(),
        ) {
            (Some(first), ..) if numbers.all(|number| number == first) => Route::To(first),
            (Some(_), ..) => Route::Divided,
            (None, None, Some(command)) if routing(command) == Routing::Everywhere => {
                Route::Everywhere
            }
            (None, ..) => Route::Anywhere,
        }
    }

    /// The partition that can do all these statements, if there is one.
    pub(crate) fn common_partition(self, statements: &[Statement]) -> Option<u16> {
        if self.count == 1 {
            return Some(0);
        }
        let mut common = None;
        for statement in statements {
            match self.route(statement) {
                Route::Anywhere => {}
                Route::To(number) if *common.get_or_insert(number) == number => {}
                Route::To(_) | Route::Divided | Route::Everywhere => return None,
            }
        }
        Some(common.unwrap_or(self.home))
    }

    /// The partition for a statement without keys.
    pub(crate) fn home(self) -> u16 {
        self.home
    }
}

/// A command that does the same with each of its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Divisible {
    pub(crate) joined: Joined,
    /// How many arguments belong to each key.
    pub(crate) arguments: usize,
}

impl Divisible {
    /// `None` if it is another command, or has a key without a value.
    pub(crate) fn of(command: &[Bytes]) -> Option<Self> {
        let (name, rest) = command.split_first()?;
        let found = find(name)?;
        let Routing::Divided(joined) = found.routing else {
            return None;
        };
        let (.., distance) = found.keys;
        let arguments = usize::try_from(distance).ok()?;
        let is_complete = rest.len().is_multiple_of(arguments);
        is_complete.then_some(Self { joined, arguments })
    }
}

/// The leader refuses an unknown command, so that goes anywhere.
fn routing(command: &[Bytes]) -> Routing {
    let found = command.first().and_then(|name| find(name));
    found.map_or(Routing::Slot, |found| found.routing)
}

/// The keys that a statement names or has watched.
fn statement_keys(statement: &Statement) -> impl Iterator<Item = &[u8]> {
    // The number of its database stands before a watched key.
    let watched = statement
        .watched
        .iter()
        .flatten()
        .filter_map(|(key, _)| key.get(1..));
    let named = statement.commands.iter().flat_map(|command| keys(command));
    named.map(|key| &key[..]).chain(watched)
}

fn have_one_slot<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> bool {
    let Some(first) = keys.next() else {
        return true;
    };
    let mut slot = None;
    keys.all(|key| Slot::of(key) == *slot.get_or_insert_with(|| Slot::of(first)))
}
