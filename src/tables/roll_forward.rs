//! Completes the transactions that a reader of the change feed has in part. `docs/internals/tables.md` has the rules.
//!
//! The reader does three steps, each in all partitions before the next begins:
//! 1. It *marks* the end of the redo log, at any replica.
//! 2. It reads the feed until that is current, linearizably.
//! 3. It reads the redo log from the mark on, linearizably.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sterna_core::tables::{Effect, ItemWrite, RedoQuery, RedoTail, TableRead, TransactionId};
use sterna_core::{RecordKey, StoreError, VersionVector};

use crate::evaluator::Share;

/// The third step. All lists have an element for each partition.
#[derive(Debug)]
pub struct RollForward {
    queries: Vec<RedoQuery>,
    /// The transactions to complete. All were decided before the latest reading of the logs began, so that has all their late shares.
    wanted: BTreeSet<TransactionId>,
    is_second_reading: bool,
}

/// A share of a transaction that the reader lacks.
struct LateShare {
    id: Option<TransactionId>,
    writes: Vec<ItemWrite>,
}

impl RollForward {
    /// The read of the first step.
    pub const MARK: TableRead = TableRead::Redo(None);

    /// Takes the answers of the first step, and the changes that the reader has after the second.
    pub fn new(marks: &[RedoTail], known: Vec<VersionVector>) -> Result<Self, StoreError> {
        // If a share was applied before its mark and another is late, the primary had the decision at its own mark, or logs it later.
        let mut wanted = BTreeSet::new();
        for row in marks.iter().flat_map(|mark| &mark.open) {
            if let Share::Committed(decided) = Share::decode(row)? {
                wanted.insert(decided.id);
            }
        }

        let queries = marks.iter().zip(known).map(|(mark, known)| RedoQuery {
            from: mark.end,
            known,
        });
        Ok(Self {
            queries: queries.collect(),
            wanted,
            is_second_reading: false,
        })
    }

    /// What to ask each partition.
    pub fn reads(&self) -> Vec<TableRead> {
        let queries = self.queries.iter().cloned();
        queries.map(|query| TableRead::Redo(Some(query))).collect()
    }

    /// Takes the answers, and returns the items that the reader must add. `None` asks for a second reading, and never for a third.
    pub fn finish(
        &mut self,
        tails: Vec<RedoTail>,
    ) -> Result<Option<BTreeMap<RecordKey, Option<Bytes>>>, StoreError> {
        let mut late = Vec::new();
        let mut undated = BTreeSet::new();
        for (tail, query) in tails.into_iter().zip(&self.queries) {
            for entry in tail.entries {
                match entry.dot {
                    None => undated.extend(entry.id),
                    Some(dot) if query.known.covers(dot) => self.wanted.extend(entry.id),
                    Some(_) => late.push(LateShare {
                        id: entry.id,
                        writes: entry.writes,
                    }),
                }
            }

            for row in &tail.open {
                if let Share::Prepared(intents) = Share::decode(row)? {
                    let writes = intents.writes.iter().filter_map(Effect::item_write);
                    late.push(LateShare {
                        id: Some(intents.transaction.id),
                        writes: writes.collect(),
                    });
                }
            }
        }

        // A primary that only checks items makes no change, so nothing tells whether it has decided before this reading.
        let mut late_ids = late.iter().filter_map(|share| share.id);
        let is_in_doubt = late_ids.any(|id| undated.contains(&id) && !self.wanted.contains(&id));
        if is_in_doubt && !self.is_second_reading {
            self.is_second_reading = true;
            self.wanted.append(&mut undated);
            return Ok(None);
        }

        let needed = self.needed(&late).into_iter();
        let shares = needed.filter_map(|index| late.get(index));
        let mut items = BTreeMap::new();
        items.extend(shares.flat_map(|share| share.writes.iter().cloned()));
        Ok(Some(items))
    }

    /// The indexes of the shares of wanted transactions, and of all transactions that have written one of their items before them.
    fn needed(&self, late: &[LateShare]) -> BTreeSet<usize> {
        let mut by_id: BTreeMap<TransactionId, Vec<usize>> = BTreeMap::new();
        let mut last_writers = BTreeMap::new();
        let mut predecessors = Vec::new();
        for (index, share) in late.iter().enumerate() {
            if let Some(id) = share.id {
                by_id.entry(id).or_default().push(index);
            }
            let writes = share.writes.iter();
            let earlier = writes.filter_map(|(key, _)| last_writers.insert(key, index));
            predecessors.push(Vec::from_iter(earlier));
        }

        let wanted = self.wanted.iter().filter_map(|id| by_id.remove(id));
        let mut pending = Vec::from_iter(wanted.flatten());
        let mut needed = BTreeSet::new();
        while let Some(index) = pending.pop() {
            if needed.insert(index) {
                let siblings = late.get(index).and_then(|share| by_id.remove(&share.id?));
                pending.extend(siblings.unwrap_or_default());
                pending.extend(predecessors.get(index).into_iter().flatten());
            }
        }
        needed
    }
}

#[cfg(test)]
mod tests {
    use sterna_core::tables::{RedoEntry, RedoPosition};
    use sterna_core::{Dot, Element, Origin, RegionId};

    use super::*;

    /// The reader has this change of each partition, and no later one.
    const KNOWN: u64 = 1;

    fn dot(number: u64) -> Dot {
        let origin = Origin {
            region: RegionId(1),
            incarnation: 1,
        };
        Dot { origin, number }
    }

    /// A share that writes the number of its change to an item for each letter. The transaction 0 has only this partition.
    fn entry(transaction: u128, change: u64, items: &str) -> RedoEntry {
        let write = |letter| {
            let key = RecordKey::new(Bytes::from(vec![letter]), Element::Value);
            (key, Some(change.to_string().into()))
        };
        RedoEntry {
            id: (transaction > 0).then_some(TransactionId(transaction)),
            dot: (!items.is_empty()).then(|| dot(change)),
            writes: items.bytes().map(write).collect(),
        }
    }

    fn tails(logs: [Vec<RedoEntry>; 3]) -> Vec<RedoTail> {
        let tail = |entries| RedoTail {
            entries,
            end: RedoPosition {
                origin: None,
                number: 0,
            },
            open: Vec::new(),
        };
        logs.map(tail).into()
    }

    fn reader() -> RollForward {
        let known = vec![VersionVector::from_iter([dot(KNOWN)]); 3];
        RollForward::new(&tails([vec![], vec![], vec![]]), known).unwrap()
    }

    fn finish(reader: &mut RollForward, logs: [Vec<RedoEntry>; 3]) -> Option<String> {
        let items = reader.finish(tails(logs)).unwrap()?.into_iter();
        let text = items.flat_map(|(key, item)| [key.key, item.unwrap()].concat());
        Some(text.map(char::from).collect())
    }

    #[test]
    fn a_late_share_brings_its_predecessors_whole_but_no_other_transaction() {
        let logs = [
            vec![entry(1, KNOWN, "a")],
            vec![
                entry(2, 2, "c"),
                entry(0, 3, "bc"),
                entry(3, 4, "x"),
                entry(1, 5, "b"),
                entry(4, 6, "b"),
            ],
            vec![entry(2, 7, "d")],
        ];
        assert_eq!(finish(&mut reader(), logs).unwrap(), "b5c3d7");
    }

    #[test]
    fn a_primary_without_writes_takes_one_more_reading() {
        let mut reader = reader();
        let first = [vec![entry(1, 0, "")], vec![entry(1, 2, "b")], vec![]];
        assert_eq!(finish(&mut reader, first), None);

        let second = [
            vec![entry(1, 0, ""), entry(2, 0, "")],
            vec![entry(1, 2, "b"), entry(2, 3, "b")],
            vec![entry(1, 4, "c")],
        ];
        assert_eq!(finish(&mut reader, second).unwrap(), "b2c4");
    }
}
