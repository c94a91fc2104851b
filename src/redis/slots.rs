//! Which partition a command is for, and whether its keys may be used together.
//!
//! What is allowed depends on slots, never on partitions. So a program works with any number of them.

use bytes::Bytes;
use sterna_core::evaluation::Step;
use sterna_core::{PartitionId, Slot};
use sterna_evaluator::{ScriptUse, keys};

use crate::placement::Keyspace;

use super::Port;

/// The error of Redis Cluster. Libraries compare all of it.
pub(super) const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// A transaction with one of these is not divided: they concern the commands after them, or a leader refuses it as a whole.
const JOINT: [&str; 7] = [
    "select",
    "dbsize",
    "flushall",
    "flushdb",
    "keys",
    "randomkey",
    "scan",
];

/// How the keyspace of a connection is divided.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slots {
    /// Its first partition. `None` while the client has no keyspace.
    first: Option<PartitionId>,
    pub(super) count: u16,
    pub(super) port: Port,
    splits_transactions: bool,
    /// The partition for commands without keys.
    home: u16,
}

/// Where a step must go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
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
    /// Those of the connection with this id.
    pub(super) fn new(keyspace: Option<&Keyspace>, port: Port, connection: u64) -> Self {
        let count = keyspace.and_then(|it| it.own_partitions).unwrap_or(1);
        Self {
            first: keyspace.map(|it| it.partition(0)),
            count,
            port,
            splits_transactions: port == Port::Ordinary
                && keyspace.is_some_and(|it| it.splits_transactions),
            home: u16::try_from(connection % u64::from(count)).unwrap_or(0),
        }
    }

    /// Whether one leader has all that the connection sees.
    pub(super) fn is_whole(self) -> bool {
        self.count == 1 && self.port == Port::Ordinary
    }

    /// The partition with this number.
    pub(super) fn partition(self, number: u16) -> Option<PartitionId> {
        self.first.map(|first| PartitionId {
            index: first.index.saturating_add(number),
            ..first
        })
    }

    /// The number of the partition that has a key.
    pub(super) fn number_of(self, key: &[u8]) -> u16 {
        Slot::of(key).partition(self.count)
    }

    /// Whether a command may be done with its keys.
    pub(super) fn allows(self, command: &[Bytes], is_queued: bool) -> bool {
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
    pub(super) fn allows_transaction(self, step: &Step) -> bool {
        let is_joint = |command: &Vec<Bytes>| {
            ScriptUse::of(command).is_some() || JOINT.iter().any(|name| is_named(command, name))
        };
        let may_divide = || {
            self.splits_transactions
                && step.watched.iter().all(Vec::is_empty)
                && !step.commands.iter().any(is_joint)
        };
        self.count == 1 || may_divide() || have_one_slot(step_keys(step))
    }

    pub(super) fn route(self, step: &Step) -> Route {
        let mut numbers = step_keys(step).map(|key| self.number_of(key));
        match (numbers.next(), &step.watched, step.commands.first()) {
            (Some(first), ..) if numbers.all(|number| number == first) => Route::To(first),
            (Some(_), ..) => Route::Divided,
            (None, None, Some(command)) if is_for_all(command) => Route::Everywhere,
            (None, ..) => Route::Anywhere,
        }
    }

    /// The partition that can do all these steps, if there is one.
    pub(super) fn common_partition(self, steps: &[Step]) -> Option<u16> {
        if self.count == 1 {
            return Some(0);
        }
        let mut common = None;
        for step in steps {
            match self.route(step) {
                Route::Anywhere => {}
                Route::To(number) if *common.get_or_insert(number) == number => {}
                Route::To(_) | Route::Divided | Route::Everywhere => return None,
            }
        }
        Some(common.unwrap_or(self.home))
    }

    /// The partition for a step without keys.
    pub(super) fn home(self) -> u16 {
        self.home
    }
}

/// A command that does the same with each of its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Divisible {
    /// `MGET`.
    Get,
    /// `MSET`.
    Set,
    /// `EXISTS` and `TOUCH`.
    Count,
    /// `DEL` and `UNLINK`.
    Delete,
}

impl Divisible {
    /// `None` if it is another command, or has a key without a value.
    pub(super) fn of(command: &[Bytes]) -> Option<Self> {
        let kinds = [
            ("mget", Self::Get),
            ("mset", Self::Set),
            ("exists", Self::Count),
            ("touch", Self::Count),
            ("del", Self::Delete),
            ("unlink", Self::Delete),
        ];
        let (_, kind) = kinds
            .into_iter()
            .find(|(name, _)| is_named(command, name))?;
        (command.len() - 1)
            .is_multiple_of(kind.arguments())
            .then_some(kind)
    }

    /// How many arguments belong to each key.
    pub(super) fn arguments(self) -> usize {
        if self == Self::Set { 2 } else { 1 }
    }
}

pub(super) fn is_named(command: &[Bytes], name: &str) -> bool {
    let first = command.first();
    first.is_some_and(|first| first.eq_ignore_ascii_case(name.as_bytes()))
}

/// Whether a command concerns what each partition has for itself.
fn is_for_all(command: &[Bytes]) -> bool {
    let is_about_scripts = matches!(
        ScriptUse::of(command),
        Some(ScriptUse::Load(_) | ScriptUse::Exists(_) | ScriptUse::Flush)
    );
    is_about_scripts
        || ["flushdb", "flushall", "sterna.notify"]
            .iter()
            .any(|name| is_named(command, name))
}

/// The keys that a step names or has watched.
fn step_keys(step: &Step) -> impl Iterator<Item = &[u8]> {
    // The number of its database stands before a watched key.
    let watched = step
        .watched
        .iter()
        .flatten()
        .filter_map(|(key, _)| key.get(1..));
    let named = step.commands.iter().flat_map(|command| keys(command));
    named.map(|key| &key[..]).chain(watched)
}

fn have_one_slot<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> bool {
    let Some(first) = keys.next() else {
        return true;
    };
    let mut slot = None;
    keys.all(|key| Slot::of(key) == *slot.get_or_insert_with(|| Slot::of(first)))
}
