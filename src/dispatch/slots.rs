//! Maps commands to partitions, and checks that their keys may be used together.
//!
//! The checks depend on hash slots, never on partitions. So an application works with any number of partitions.

use bytes::Bytes;
use sterna_core::evaluation::Statement;
use sterna_core::{PartitionId, Slot};
use sterna_evaluator::{ReplyMerge, Routing, check, find, keys};

/// The error of Redis Cluster for keys in different slots. Client libraries compare the whole text.
pub const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// The error after which cluster clients switch to another node. The command had no effect.
pub const CLUSTER_DOWN: &str = "CLUSTERDOWN The cluster is down";

/// The two Redis ports of a node. Only the port tells the node whether a client is cluster-aware.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Port {
    /// The node acts as a single server for the whole region.
    Standalone,
    /// The node is one master of a Redis Cluster.
    Cluster,
}

impl Port {
    /// The server mode in `HELLO` and `INFO`.
    pub fn mode(self) -> &'static str {
        match self {
            Self::Standalone => "standalone",
            Self::Cluster => "cluster",
        }
    }
}

/// Maps the keys of a connection's keyspace to partitions.
#[derive(Clone, Copy, Debug)]
pub struct Slots {
    /// The keyspace's first partition. `None` while the client has no keyspace.
    first: Option<PartitionId>,
    /// The number of partitions.
    pub count: u16,
    /// The port that the client uses.
    pub port: Port,
    splits_transactions: bool,
    /// The partition for commands without keys.
    pub(crate) default_partition: u16,
}

/// Where a statement must go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Route {
    /// The statement has no keys.
    Anywhere,
    /// All keys are in the partition with this number.
    To(u16),
    /// The keys span several partitions.
    Split,
    /// Every partition must run the statement.
    Everywhere,
}

impl Slots {
    /// `first` is the keyspace's first partition. The id `connection` spreads commands without keys over the partitions.
    pub fn new(first: Option<PartitionId>, port: Port, connection: u64) -> Self {
        let place = first.and_then(PartitionId::own_place);
        let count = place.map_or(1, |(_, count)| count);
        Self {
            first,
            count,
            port,
            splits_transactions: false,
            default_partition: u16::try_from(connection % u64::from(count)).unwrap_or(0),
        }
    }

    /// Applies the keyspace option `split_transactions`.
    #[must_use]
    pub fn with_split_transactions(self) -> Self {
        Self {
            splits_transactions: self.port == Port::Standalone,
            ..self
        }
    }

    /// The partition with this number.
    pub fn partition(self, number: u16) -> Option<PartitionId> {
        self.first.map(|first| PartitionId {
            index: first.index.saturating_add(number),
            ..first
        })
    }

    /// The number of the partition that has a key.
    pub(crate) fn partition_of(self, key: &[u8]) -> u16 {
        Slot::of(key).partition(self.count)
    }

    /// Whether a command passes the cross-slot check. `is_queued` is true inside `MULTI`.
    pub fn allows(self, command: &[Bytes], is_queued: bool) -> bool {
        let may_split = if is_queued {
            self.splits_transactions
        } else {
            self.port == Port::Standalone
        };
        self.count == 1
            || may_split && MultiKeyCommand::of(command).is_some()
            || have_one_slot(keys(command).map(|key| &key[..]))
    }

    /// Whether a command or a transaction passes the cross-slot check of a keyspace with several partitions.
    pub fn suits_partitions(self, statement: &Statement) -> bool {
        let several = Self { count: 2, ..self };
        let is_joint =
            |command: &Vec<Bytes>| matches!(routing(command), Routing::Joint | Routing::Everywhere);
        let is_queued = statement.watched.is_some();
        let may_split = || {
            self.splits_transactions
                && statement.watched.iter().all(Vec::is_empty)
                && !statement.commands.iter().any(is_joint)
        };
        // A leader refuses an invalid command with a better error.
        let passes =
            |command: &Vec<Bytes>| several.allows(command, is_queued) || check(command).is_err();
        have_one_slot(statement_keys(statement))
            || (!is_queued || may_split()) && statement.commands.iter().all(passes)
    }

    pub(crate) fn route(self, statement: &Statement) -> Route {
        let mut numbers = statement_keys(statement).map(|key| self.partition_of(key));
        let command = statement.commands.first();
        match (numbers.next(), &statement.watched, command) {
            (Some(first), ..) if numbers.all(|number| number == first) => Route::To(first),
            (Some(_), ..) => Route::Split,
            (None, None, Some(command)) if routing(command) == Routing::Everywhere => {
                Route::Everywhere
            }
            (None, ..) => Route::Anywhere,
        }
    }

    /// The partition that can run all these statements, if there is one.
    pub(crate) fn common_partition(self, statements: &[Statement]) -> Option<u16> {
        if self.count == 1 {
            return Some(0);
        }
        let mut common = None;
        for statement in statements {
            match self.route(statement) {
                Route::Anywhere => {}
                Route::To(number) if *common.get_or_insert(number) == number => {}
                Route::To(_) | Route::Split | Route::Everywhere => return None,
            }
        }
        Some(common.unwrap_or(self.default_partition))
    }
}

/// A command that treats each key independently, such as `MGET` or `DEL`, and so can be split among partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MultiKeyCommand {
    pub(crate) joined: ReplyMerge,
    /// How many arguments belong to each key.
    pub(crate) arguments: usize,
}

impl MultiKeyCommand {
    /// `None` if the command cannot be split, or if a key lacks its value.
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

/// The routing policy of a command. An unknown command may go to any leader, which refuses it.
fn routing(command: &[Bytes]) -> Routing {
    let found = command.first().and_then(|name| find(name));
    found.map_or(Routing::Slot, |found| found.routing)
}

/// The keys that a statement names or has watched.
fn statement_keys(statement: &Statement) -> impl Iterator<Item = &[u8]> {
    // A watched key is prefixed with its database number.
    let watched = statement.watched.iter().flatten();
    let watched = watched.filter_map(|key| key.name.get(1..));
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
