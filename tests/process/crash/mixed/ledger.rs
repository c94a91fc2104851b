//! A ledger is a group of keys to which one client writes numbered transactions.
//!
//! Its *position* is the number of its last transaction, and determines all its contents. So a single read shows whether a region has
//! part of a transaction, has skipped or repeated one, or has brought deleted data back.

use std::io;

use super::{redis_ledger, table_ledger};
use crate::harness::{NIL, ProcessCluster};

/// Each transaction writes its number to one of these keys, in turn.
pub(super) const SLOTS: u64 = 4;
/// It also deletes what was written so many transactions earlier.
pub(super) const KEPT: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protocol {
    Redis,
    Tables,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ledger {
    pub(super) protocol: Protocol,
    pub(super) name: String,
}

/// The result of one atomic read.
pub(super) struct Snapshot {
    pub(super) position: u64,
    pub(super) contents: Vec<String>,
    /// The contents that belong to the position.
    pub(super) expected: Vec<String>,
}

/// A final reply to a transaction.
pub(super) enum Outcome {
    Acknowledged,
    Failed(String),
}

impl Protocol {
    pub(super) fn address(self, cluster: &ProcessCluster, node: &str) -> String {
        match self {
            Self::Redis => cluster.redis_address(node),
            Self::Tables => cluster.endpoint(node),
        }
    }
}

impl Ledger {
    /// Makes the transaction `number` if it is the next one. After an error, the outcome is unknown.
    pub(super) fn write(&self, address: &str, number: u64, padding: &str) -> io::Result<Outcome> {
        match self.protocol {
            Protocol::Redis => redis_ledger::write(address, &self.name, number, padding),
            Protocol::Tables => table_ledger::write(address, &self.name, number, padding),
        }
    }

    pub(super) fn read(&self, address: &str) -> io::Result<Snapshot> {
        match self.protocol {
            Protocol::Redis => redis_ledger::read(address, &self.name),
            Protocol::Tables => table_ledger::read(address, &self.name),
        }
    }
}

/// The numbers of the transactions whose writes are not deleted yet.
pub(super) fn kept_numbers(position: u64) -> impl Iterator<Item = u64> {
    position.saturating_sub(KEPT) + 1..=position
}

/// The slot that a transaction deletes.
pub(super) fn deleted_slot(number: u64) -> u64 {
    (number + SLOTS - KEPT) % SLOTS
}

/// What each slot holds at a position.
pub(super) fn expected_slots(position: u64) -> impl Iterator<Item = String> {
    (0..SLOTS).map(move |slot| {
        let number = kept_numbers(position).find(|number| number % SLOTS == slot);
        number.map_or(NIL.to_owned(), |number| number.to_string())
    })
}
