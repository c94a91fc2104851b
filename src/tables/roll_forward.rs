//! Completes the transactions that a reader of the change feed has in part. `docs/internals/tables.md` has the rules.
//!
//! The reader does three steps, each in all partitions before the next begins:
//! 1. It *marks* the end of the redo log, at any replica.
//! 2. It reads the feed until that is current, and meanwhile takes a second mark, both linearizably.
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
    /// The transactions to complete. All were decided before the third step began, so that finds all their late shares.
    wanted: BTreeSet<TransactionId>,
    /// The numbers of the first entries after the second marks.
    second_marks: Vec<u64>,
}

/// A share of a transaction that the reader lacks.
struct LateShare {
    id: Option<TransactionId>,
    writes: Vec<ItemWrite>,
}

impl RollForward {
    /// The read that takes a mark.
    pub const MARK: TableRead = TableRead::Redo(None);

    /// Takes both marks, and the changes that the reader has after the second step.
    pub fn new(
        marks: &[RedoTail],
        second_marks: &[RedoTail],
        known: Vec<VersionVector>,
    ) -> Result<Self, StoreError> {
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
            second_marks: second_marks.iter().map(|mark| mark.end.number).collect(),
        })
    }

    /// What to ask each partition.
    pub fn reads(&self) -> Vec<TableRead> {
        let queries = self.queries.iter().cloned();
        queries.map(|query| TableRead::Redo(Some(query))).collect()
    }

    /// Takes the answers, and returns the items that the reader must add.
    pub fn finish(
        mut self,
        tails: Vec<RedoTail>,
    ) -> Result<BTreeMap<RecordKey, Option<Bytes>>, StoreError> {
        let mut late = Vec::new();
        let partitions = self.queries.iter().zip(&self.second_marks);
        for (tail, (query, second_mark)) in tails.into_iter().zip(partitions) {
            for (number, entry) in (query.from.number..).zip(tail.entries) {
                match entry.dot {
                    // A primary that only checks items makes no change, so the reader's position does not tell when it has decided.
                    None if number < *second_mark => self.wanted.extend(entry.id),
                    None => {}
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

        let needed = self.needed(&late).into_iter();
        let shares = needed.filter_map(|index| late.get(index));
        let mut items = BTreeMap::new();
        items.extend(shares.flat_map(|share| share.writes.iter().cloned()));
        Ok(items)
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

    /// The second marks follow the first entry of each log.
    fn finish(logs: [Vec<RedoEntry>; 3]) -> String {
        let marks = tails([vec![], vec![], vec![]]);
        let mut second_marks = marks.clone();
        for mark in &mut second_marks {
            mark.end.number = 1;
        }
        let known = vec![VersionVector::from_iter([dot(KNOWN)]); 3];
        let reader = RollForward::new(&marks, &second_marks, known).unwrap();

        let items = reader.finish(tails(logs)).unwrap().into_iter();
        let text = items.flat_map(|(key, item)| [key.key, item.unwrap()].concat());
        text.map(char::from).collect()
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
        assert_eq!(finish(logs), "b5c3d7");
    }

    #[test]
    fn a_primary_without_writes_counts_up_to_the_second_mark() {
        let logs = [
            vec![entry(1, 0, ""), entry(2, 0, "")],
            vec![entry(1, 2, "b"), entry(2, 3, "b")],
            vec![entry(1, 4, "c")],
        ];
        assert_eq!(finish(logs), "b2c4");
    }
}
