//! The keys of items, and their positions in indexes.
//!
//! A *position* has the token of its first value, and then these encoded values: the attributes of the index, the partition key, and the
//! sort key. So a query and a segment of a scan are each one span, and the positions of all partitions have one order.

use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::element::push_escaped;
use crate::{Element, RecordKey, Span, Token};

use super::TableRef;

/// Ends a value in a position. Within a value, 255 follows each 0.
const END: [u8; 2] = [0, 1];
/// In place of [`END`], this sorts after all positions with the value, and before those with any greater one.
const AFTER: [u8; 2] = [0, 2];

/// The primary key of an item, as encoded values.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ItemKey {
    /// The partition key.
    pub partition: Bytes,
    /// The sort key. Empty if the table has none.
    pub sort: Bytes,
}

impl ItemKey {
    /// The key of the item's record.
    pub fn record(&self, table: &TableRef) -> RecordKey {
        self.record_in(&table_prefix(table))
    }

    /// The [`RecordKey::key`] that all items with a partition key share.
    pub fn shared_key(table: &TableRef, partition_key: &[u8]) -> Bytes {
        [&table_prefix(table), partition_key].concat().into()
    }

    pub(crate) fn record_in(&self, prefix: &[u8]) -> RecordKey {
        let key = [prefix, &self.partition].concat();
        RecordKey::new(key.into(), Element::TableItem(self.sort.clone()))
    }

    /// The name and generation of the table, and the primary key, if this is the record of an item.
    pub fn of_record(record: &RecordKey) -> Option<(&str, u64, Self)> {
        let Element::TableItem(sort) = &record.element else {
            return None;
        };
        let (name, generation, partition) = split_key(&record.key)?;
        let (partition, sort) = (record.key.slice_ref(partition), sort.clone());
        Some((name, generation, Self { partition, sort }))
    }
}

/// The prefix of the keys of a table's items: its name, 0, and its generation.
pub(crate) fn table_prefix(table: &TableRef) -> Vec<u8> {
    [
        table.name.as_bytes(),
        &[0],
        &table.version.generation.to_be_bytes(),
    ]
    .concat()
}

/// Splits what begins with a [`table_prefix`] into the name, the generation, and the rest.
pub(crate) fn split_key(key: &[u8]) -> Option<(&str, u64, &[u8])> {
    let mut parts = key.splitn(2, |byte| *byte == 0);
    let name = str::from_utf8(parts.next()?).ok()?;
    let (generation, rest) = parts.next()?.split_first_chunk()?;
    Some((name, u64::from_be_bytes(*generation), rest))
}

/// Which of `count` partitions has the items with this [`RecordKey::key`]. The token's high bits are left to choose the digest's leaf.
pub fn partition_of(key: &[u8], count: u16) -> u16 {
    Token(Token::of(key).0.reverse_bits()).partition_index(count)
}

/// The position of an item in an index, given its values for the attributes of that index.
pub fn position(values: &[&[u8]], key: &ItemKey) -> Vec<u8> {
    position_prefix(&[values, &[&key.partition, &key.sort]].concat())
}

fn position_prefix(values: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    out.extend(
        Token::of(values.first().unwrap_or(&&[][..]))
            .0
            .to_be_bytes(),
    );
    for value in values {
        push_escaped(&mut out, value);
        out.extend(END);
    }
    out
}

/// The complete values in a position, or in the beginning of one.
fn values_of(position: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let mut bytes = position.iter().copied().skip(size_of::<Token>());

    std::iter::from_fn(move || {
        let mut value = Vec::new();
        loop {
            let byte = bytes.next()?;
            if byte == 0 && [byte, bytes.next()?] == END {
                return Some(value);
            }
            value.push(byte);
        }
    })
}

/// The primary key with which a position ends.
pub(crate) fn primary_key(position: &[u8]) -> Option<ItemKey> {
    let (mut partition, mut sort) = (None, None);
    for value in values_of(position) {
        partition = sort.replace(value);
    }

    Some(ItemKey {
        partition: partition?.into(),
        sort: sort?.into(),
    })
}

/// The first value of the positions in a span, if all have the same.
pub(crate) fn queried_value(span: &Span) -> Option<Vec<u8>> {
    let value = values_of(&span.from).next()?;
    let with_value = Span::prefix(&position_prefix(&[&value]));

    (span.clone().within(&with_value) == *span).then_some(value)
}

/// A range of encoded sort keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SortRange {
    /// From a lower bound to an upper one.
    Between(Bound<Vec<u8>>, Bound<Vec<u8>>),
    /// All that begin with this.
    Prefix(Vec<u8>),
}

/// The positions in any index that begin with these values, and whose next value is in a range.
pub fn query_span(first_values: &[impl AsRef<[u8]>], range: &SortRange) -> Span {
    let first_values = Vec::from_iter(first_values.iter().map(AsRef::as_ref));
    let all = position_prefix(&first_values);
    let at = |value: &[u8], end: &[u8]| {
        let mut out = all.clone();
        push_escaped(&mut out, value);
        out.extend(end);
        out
    };
    let (lower, upper) = match range {
        SortRange::Between(lower, upper) => (lower, upper),
        SortRange::Prefix(prefix) => return Span::prefix(&at(prefix, &[])),
    };
    Span {
        from: match lower {
            Bound::Included(value) => at(value, &END),
            Bound::Excluded(value) => at(value, &AFTER),
            Bound::Unbounded => all.clone(),
        },
        to: match upper {
            Bound::Included(value) => Some(at(value, &AFTER)),
            Bound::Excluded(value) => Some(at(value, &END)),
            Bound::Unbounded => Span::prefix(&all).to,
        },
    }
}

/// The positions in one of `count` equal segments of an index.
pub fn segment_span(segment: u32, count: u32) -> Span {
    let start = |segment: u128| {
        let token = u64::try_from((segment << 64).checked_div(count.into())?).ok()?;
        Some(token.to_be_bytes().to_vec())
    };
    Span {
        from: start(segment.into()).unwrap_or_default(),
        to: start(u128::from(segment) + 1),
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeBounds as _;

    use super::*;

    /// All short strings of the bytes that the escaping uses, in order.
    fn values() -> Vec<Vec<u8>> {
        let bytes = [0, 1, 2, 255];
        let pairs = bytes
            .into_iter()
            .flat_map(|first| bytes.map(|second| vec![first, second]));
        let mut all = Vec::from_iter(
            pairs
                .chain(bytes.map(|byte| vec![byte]))
                .chain([Vec::new()]),
        );
        all.sort();
        all
    }

    fn key(partition: &[u8], sort: &[u8]) -> ItemKey {
        ItemKey {
            partition: partition.to_vec().into(),
            sort: sort.to_vec().into(),
        }
    }

    #[test]
    fn positions_sort_like_their_values_and_lead_back_to_their_keys() {
        let (table, mut positions) = (
            crate::model::tables::Definition::missing("t").table,
            Vec::new(),
        );
        for partition in values() {
            for key in values().iter().map(|sort| key(&partition, sort)) {
                let indexed = position(&[b"\0"], &key);
                assert_eq!(primary_key(&indexed).as_ref(), Some(&key));
                assert_eq!(primary_key(&position(&[], &key)).as_ref(), Some(&key));
                assert_eq!(ItemKey::of_record(&key.record(&table)), Some(("t", 0, key)));
                positions.push(indexed);
            }
        }
        assert!(positions.is_sorted_by(|one, next| one < next));
    }

    #[test]
    fn the_span_of_a_query_has_exactly_its_items() {
        let check = |range: SortRange, is_wanted: &dyn Fn(&Vec<u8>) -> bool| {
            let span = query_span(&[b"p"], &range);
            let narrower = query_span(&[b"p", b"q"], &range);
            assert_eq!(queried_value(&span), Some(b"p".to_vec()));
            for sort in values() {
                let [primary, secondary] = [
                    position(&[], &key(b"p", &sort)),
                    position(&[b"p", &sort], &key(b"\xff", b"")),
                ];
                assert_eq!(
                    [span.contains(&primary), span.contains(&secondary)],
                    [is_wanted(&sort); 2],
                    "{sort:?} in {range:?}"
                );
                assert!(!span.contains(&position(&[], &key(b"p\0", &sort))));

                let long =
                    |second: &[u8]| position(&[b"p", second, &sort, b"\xff"], &key(b"k", b""));
                assert_eq!(narrower.contains(&long(b"q")), is_wanted(&sort));
                assert!(!narrower.contains(&long(b"q\0")));
            }
        };
        for value in values() {
            check(SortRange::Prefix(value.clone()), &|sort| {
                sort.starts_with(&value)
            });
            let bounds = [
                Bound::Included(value.clone()),
                Bound::Excluded(value),
                Bound::Unbounded,
            ];
            for (lower, upper) in bounds
                .iter()
                .flat_map(|lower| bounds.iter().map(move |upper| (lower, upper)))
            {
                let range = (lower.clone(), upper.clone());
                check(SortRange::Between(lower.clone(), upper.clone()), &|sort| {
                    range.contains(sort)
                });
            }
        }
    }

    #[test]
    fn a_scan_is_no_query_even_after_its_first_page() {
        let last_item = position(&[], &key(b"p", b"s"));

        for (number, count) in [(0, 1), (0, 2), (1, 2)] {
            let segment = segment_span(number, count);
            assert_eq!(queried_value(&segment), None);

            if segment.contains(&last_item) {
                assert_eq!(queried_value(&segment.after(&last_item)), None);
            }
        }
    }

    #[test]
    fn segments_have_no_gaps() {
        for count in [1, 2, 3, 1_000] {
            let mut next = Some(vec![0; 8]);
            for Span { from, to } in (0..count).map(|segment| segment_span(segment, count)) {
                assert_eq!(std::mem::replace(&mut next, to), Some(from));
            }
            assert_eq!(next, None);
        }
    }
}
