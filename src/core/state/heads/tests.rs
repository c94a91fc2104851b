//! Whatever the layout, the records are those of a store with plain rows.

use bytes::Bytes;
use proptest::prelude::{Just, Strategy, prop_assert, prop_assert_eq, prop_oneof, proptest};

use super::section::Section;
use super::{Converted, HEAD_BYTES_MAX, RecordWriter, Records, Recount};
use crate::model::element::{split_stored, stored_key};
use crate::model::store::{continue_if, decode_value, encode_value};
use crate::node::{SnapshotCursor, snapshot_chunk};
use crate::state::{KeyType, StateMachine, bounded_keys};
use crate::{
    ColumnFamily, Dot, Element, KeyspaceId, Memory, Order, PartitionId, Read, Record, RecordKey,
    Siblings, Span, Store, StoreError, Timestamp, Version, Visit,
};

const SPACE: ColumnFamily = ColumnFamily::Records;
const PARTITION: PartitionId = PartitionId {
    keyspace: KeyspaceId(1),
    index: PartitionId::ONLY,
};
const KEYS: [&[u8]; 3] = [b"", b"\0\0", b"k\0\x01"];

type Found = Vec<(Vec<u8>, Bytes)>;

fn name_of(key: &'static [u8], element: Element) -> Vec<u8> {
    RecordKey::new(key.into(), element).stored(PARTITION.keyspace)
}

/// Names that look like those of heads, are longer than bounds, or mix lists with streams.
fn names() -> impl Strategy<Value = Vec<u8>> {
    (0..KEYS.len(), 0..8_u8, 0..4_u8).prop_map(|(key, kind, byte)| {
        let element = match kind {
            0 => Element::Value,
            1 => Element::Expiry,
            2 => Element::Field(vec![0; byte.into()].into()),
            3 => Element::Field([&[255; 70][..], &[byte]].concat().into()),
            4 => Element::Item(vec![byte; 20].into()),
            _ => Element::Item([[byte + 1; 12], [kind; 12]].concat().into()),
        };
        name_of(KEYS[key], element)
    })
}

/// A record with a value of so many bytes, or a tombstone.
fn record(name: &[u8], bytes: Option<usize>) -> Bytes {
    // The census reads expiries, and the shortest valid one has two bytes.
    let is_expiry = RecordKey::of_stored(name).is_some_and(|it| it.element == Element::Expiry);
    let bytes = bytes.map(|bytes| if is_expiry { bytes.max(2) } else { bytes });

    let version = |bytes: usize| Version {
        timestamp: Timestamp::ZERO,
        dot: Dot::NONE,
        replaced: Timestamp::ZERO,
        expires: None,
        value: Some(vec![0; bytes].into()),
        birth: Timestamp::ZERO,
        kind: crate::WriteKind::Plain,
        supersedes: bytes % 2 == 1,
        condition: None,
        provenance: None,
    };
    let versions = bytes.map(version).into_iter().collect();
    encode_value(
        SPACE,
        name,
        &Record::Siblings(Siblings {
            versions,
            ..Siblings::default()
        }),
    )
}

fn found(limit: usize, scan: impl FnOnce(Visit<'_>) -> Result<(), StoreError>) -> Found {
    let mut found = Vec::new();
    scan(&mut |name, record| {
        found.push((name.to_vec(), record.clone()));
        continue_if(found.len() < limit)
    })
    .unwrap();
    found
}

fn live(mut found: Found) -> Found {
    let is_live = |record: Record| record.marks().next().is_some();
    found.retain(|(name, record)| is_live(decode_value(SPACE, name, record).unwrap()));
    found
}

/// Compares what two stores have at and around a name.
fn compare(store: &dyn Read, model: &Memory, name: &[u8], limit: usize) {
    assert_eq!(store.get(SPACE, name), model.get(SPACE, name));
    let key = Span::prefix(split_stored(name).unwrap().0);
    for (all, order) in [
        (Span::prefix(&[]), Order::Ascending),
        (key.clone(), Order::Ascending),
        (key, Order::Descending),
    ] {
        for span in [all.clone().after(name), all.clone().before(name), all] {
            let [seen, expected] = [store, model].map(|it| {
                let live = live(found(usize::MAX, |visit| it.scan_live(&span, order, visit)));
                (
                    found(limit, |visit| it.scan(SPACE, &span, order, visit)),
                    live,
                )
            });
            assert_eq!(seen, expected, "{span:?}");
        }
    }
}

fn recount(rows: &Memory) -> Result<(), StoreError> {
    let (records, mut recount) = (Records::open(PARTITION, rows)?, Recount::default());
    for (name, record) in found(usize::MAX, |visit| {
        records.range(SPACE, &Span::prefix(&[]), visit)
    }) {
        recount.add(&name, &record, &records)?;
    }
    recount.finish(&records)
}

fn writer(rows: &mut Memory, head_bytes_max: usize) -> RecordWriter<'_> {
    let converted = Converted::load(PARTITION, rows).unwrap();
    RecordWriter::new(PARTITION, rows, converted, head_bytes_max)
}

proptest! {
    #[test]
    fn the_layout_changes_no_read(
        head_bytes_max in prop_oneof![Just(0), 1..300_usize, Just(HEAD_BYTES_MAX)],
        plain_commands in 0..12_usize,
        commands in proptest::collection::vec((proptest::collection::vec((names(), 0..100_usize), 1..8), names(), 1..12_usize), 30),
    ) {
        let (mut rows, mut model) = (Memory::default(), Memory::default());
        for (number, (writes, probe, limit)) in commands.into_iter().enumerate() {
            if number >= plain_commands {
                writer(&mut rows, head_bytes_max).convert(limit / 2).unwrap();
            }
            let mut writer = writer(&mut rows, head_bytes_max);
            for (name, drawn) in writes {
                let record = (drawn >= 25).then(|| record(&name, drawn.checked_sub(50)));
                writer.set(SPACE, name.clone(), record.clone());
                model.set(SPACE, name, record);
                prop_assert_eq!(writer.get(SPACE, &probe), model.get(SPACE, &probe));
            }
            compare(&writer, &model, &probe, limit);
            writer.finish().unwrap();
            let records = Records::open(PARTITION, &rows).unwrap();
            compare(&records, &model, &probe, limit * limit);
            prop_assert_eq!(recount(&rows), Ok(()));
            for key in KEYS {
                let prefix = stored_key(PARTITION.keyspace, key);
                let all = found(usize::MAX, |visit| model.range(SPACE, &Span::prefix(&prefix), visit));
                prop_assert!(records.may_have(key).unwrap() || all.is_empty());
                let mut items = live(all);
                items.retain(|(name, _)| Section::of(&name[prefix.len()..]) == Section::ListItems);
                let count = records.count(&key.into(), KeyType::List).unwrap();
                prop_assert!(count.is_none_or(|count| count == items.len() as u64));
            }
        }
    }
}

#[test]
fn a_head_that_is_damaged_or_missing_is_found() {
    let (mut rows, name) = (Memory::default(), name_of(b"k", Element::Field("f".into())));
    rows.set(SPACE, name.clone(), Some(record(&name, Some(2_000))));
    assert_eq!(
        writer(&mut rows, HEAD_BYTES_MAX).convert(9),
        Ok(Converted::All)
    );
    let (head, row) = found(1, |visit| rows.range(SPACE, &Span::prefix(&[]), visit)).remove(0);
    let damaged = Err(StoreError::Damaged {
        space: SPACE,
        name: head.clone(),
    });
    for index in 0..row.len() {
        let mut flipped = row.to_vec();
        flipped[index] ^= 1;
        rows.set(SPACE, head.clone(), Some(flipped.into()));
        assert_eq!(
            Records::open(PARTITION, &rows)
                .unwrap()
                .get(SPACE, &name)
                .map(drop),
            damaged
        );
        let mut writer = writer(&mut rows, HEAD_BYTES_MAX);
        writer.set(SPACE, name.clone(), None);
        assert_eq!(writer.finish(), damaged);
    }
    rows.set(SPACE, head, None);
    assert_eq!(recount(&rows), damaged);
}

#[test]
fn a_purge_leaves_the_heads_of_an_incomplete_copy_alone() {
    let fields = ["a", "b", "c"].map(|it| name_of(b"k", Element::Field(it.into())));
    let mut rows = Memory::default();
    writer(&mut rows, HEAD_BYTES_MAX).convert(0).unwrap();

    let mut changes = writer(&mut rows, HEAD_BYTES_MAX);
    for name in &fields {
        changes.set(SPACE, name.clone(), Some(record(name, Some(2_000))));
    }
    changes.finish().unwrap();

    // The last field has not arrived yet.
    let mut copy = rows.clone();
    copy.set(SPACE, fields[2].clone(), None);
    let before = copy.clone();

    let keys = bounded_keys(PARTITION, &[], &copy).unwrap().keys;
    assert_eq!(keys.len(), 1);
    let machine = StateMachine::open(PARTITION, 1, &copy).unwrap();
    machine.narrow_bounds(&keys, &mut copy).unwrap();
    assert_eq!(copy, before);
}

#[test]
fn a_snapshot_with_heads_does_not_show_the_name_of_a_deleted_field() {
    let fields = ["alice", "bob", "carol"].map(|it| name_of(b"k", Element::Field(it.into())));
    let mut rows = Memory::default();
    writer(&mut rows, HEAD_BYTES_MAX).convert(0).unwrap();

    let mut changes = writer(&mut rows, HEAD_BYTES_MAX);
    for name in &fields {
        changes.set(SPACE, name.clone(), Some(record(name, Some(2_000))));
    }
    changes.set(SPACE, fields[0].clone(), None);
    changes.finish().unwrap();

    let shows_name = |row: &[u8]| row.windows(5).any(|it| it == b"alice");
    let stored = found(9, |visit| rows.range(SPACE, &Span::prefix(&[]), visit));
    assert!(stored.iter().any(|(_, row)| shows_name(row)));

    let (items, _) =
        snapshot_chunk(PARTITION, 1, SnapshotCursor::default(), 1 << 20, &rows).unwrap();
    let mut copy = Memory::default();
    for (space, name, row) in items {
        assert!(!shows_name(&row));
        copy.set(ColumnFamily::of(space).unwrap(), name.to_vec(), Some(row));
    }

    assert_eq!(Converted::load(PARTITION, &copy), Ok(Converted::All));
    assert_eq!(recount(&copy), Ok(()));
    let records = Records::open(PARTITION, &copy).unwrap();
    assert_eq!(
        fields.map(|it| records.get(SPACE, &it).unwrap().is_some()),
        [false, true, true]
    );
}
