//! The history of all writes, and the state that must result from it.

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::{Dot, Timestamp, VersionVector};

use crate::network::SimResult;

/// The type of a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    Latest,
    Siblings,
    Counter,
    Set,
    /// A member of a sorted set, in a key that expires.
    Score,
}

/// An acknowledged write.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Operation {
    pub(crate) key: u8,
    pub(crate) timestamp: Timestamp,
    pub(crate) dot: Dot,
    /// Whether it writes a value, and whether that expires.
    pub(crate) has_value: bool,
    pub(crate) expires: bool,
    /// Whether it has found a value, and would not have been written without one, or has kept it expiring.
    pub(crate) is_update: bool,
    pub(crate) adds: i64,
    /// Earlier operations whose effect it removed.
    pub(crate) replaces: BTreeSet<usize>,
}

/// All acknowledged writes.
#[derive(Default, Debug)]
pub(crate) struct History(pub(crate) Vec<Operation>);

impl History {
    /// The operations on a key that were not lost, with their numbers.
    fn of(&self, key: u8, applied: &VersionVector) -> impl Iterator<Item = (usize, &Operation)> {
        let own = self
            .0
            .iter()
            .enumerate()
            .filter(move |(_, operation)| operation.key == key);
        own.filter(|(_, operation)| applied.covers(operation.dot))
    }

    /// Compares the final state of a key with the history. `values` are the operations whose values are visible. If a
    /// region was recovered from an old state, operations were lost; what they had replaced may or may not be visible.
    pub(crate) fn check(
        &self,
        key: u8,
        kind: Kind,
        values: &BTreeSet<usize>,
        counter: i128,
        applied: &VersionVector,
    ) -> SimResult {
        let has_lost_operations = self
            .0
            .iter()
            .any(|operation| operation.key == key && !applied.covers(operation.dot));
        let replaced = |count_lost: bool| -> BTreeSet<usize> {
            let all = self.0.iter().filter(|operation| operation.key == key);
            let counted = all.filter(|operation| count_lost || applied.covers(operation.dot));
            counted
                .flat_map(|operation| operation.replaces.iter().copied())
                .collect()
        };
        let fail = |why: String| {
            Err(format!(
                "key {key} ({kind:?}): {why}; operations: {:?}",
                self.0
                    .iter()
                    .enumerate()
                    .filter(|(_, o)| o.key == key)
                    .collect::<BTreeMap<_, _>>()
            ))
        };
        match kind {
            Kind::Latest => {
                let last = self
                    .of(key, applied)
                    .max_by_key(|(_, operation)| (operation.timestamp, operation.dot));
                let exists = self
                    .of(key, applied)
                    .filter(|(_, operation)| !operation.is_update)
                    .max_by_key(|(_, operation)| (operation.timestamp, operation.dot))
                    .is_some_and(|(_, operation)| operation.has_value);

                let expected: BTreeSet<usize> = last
                    .filter(|(_, last)| exists && last.has_value && !last.expires)
                    .map(|(number, _)| number)
                    .into_iter()
                    .collect();
                if *values != expected && !has_lost_operations {
                    return fail(format!("shows {values:?} instead of {expected:?}"));
                }
            }
            Kind::Siblings | Kind::Set | Kind::Score => {
                let (maybe_replaced, surely_replaced) = (replaced(true), replaced(false));
                for (number, operation) in self.of(key, applied) {
                    let is_live = operation.has_value && !operation.expires;
                    if is_live && !maybe_replaced.contains(&number) && !values.contains(&number) {
                        return fail(format!("has lost {number}"));
                    }
                }
                if let Some(number) = values
                    .iter()
                    .find(|number| surely_replaced.contains(number))
                {
                    return fail(format!("shows {number}, which was replaced"));
                }
            }
            Kind::Counter => {
                let sum = |without: &BTreeSet<usize>| -> i128 {
                    let counted = self
                        .of(key, applied)
                        .filter(|(number, _)| !without.contains(number));
                    counted
                        .map(|(_, operation)| i128::from(operation.adds))
                        .sum()
                };
                let expected = sum(&replaced(true));
                if counter != expected && !has_lost_operations {
                    return fail(format!("is {counter} instead of {expected}"));
                }
            }
        }
        Ok(())
    }
}
