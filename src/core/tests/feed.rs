//! Readers of the change feed.

use super::*;
use crate::model::tables;
use crate::model::tables::{Definition, ItemKey, TableVersion};
use crate::{
    Collection, Duration, FeedAnswer, FeedExpiry, FeedPage, FeedPosition, FeedQuery, KeyChange,
    KeyspaceKind, VisibleValue,
};

fn read_feed(
    partition: PartitionId,
    position: FeedPosition,
    limit: usize,
    now: u64,
    store: &Memory,
) -> FeedAnswer {
    let query = FeedQuery {
        position,
        prefix: Bytes::new(),
        limit,
        bytes_max: 1 << 20,
        visits_max: 100,
    };
    let records = crate::state::Records::open(partition, store).unwrap();
    crate::state::feed(
        partition,
        1,
        query,
        FeedExpiry::Element,
        Wall(now),
        &records,
    )
    .unwrap()
}

impl Cluster {
    fn feed(&self, id: RegionId, position: &FeedPosition) -> FeedAnswer {
        let store = &self.regions[&id].store;
        read_feed(PARTITION, position.clone(), 100, self.now, store)
    }

    fn feed_page(&self, id: RegionId, position: &FeedPosition) -> FeedPage {
        match self.feed(id, position) {
            FeedAnswer::Page(page) => page,
            other @ (FeedAnswer::Behind | FeedAnswer::Lost) => panic!("{other:?}"),
        }
    }
}

fn keys(page: &FeedPage) -> Vec<&[u8]> {
    page.items.iter().map(|(key, _)| key.key.as_ref()).collect()
}

/// Otherwise it would never learn of the truncated changes.
#[test]
fn a_reader_behind_a_truncated_log_must_start_again() {
    let mut cluster = Cluster::new(&[US], LWW);
    cluster.write(US, "a", put("1"));
    let start = cluster.feed_page(US, &FeedPosition::START);
    assert!(start.is_current);
    assert_eq!(keys(&start), [b"a"]);
    cluster.write(US, "b", put("2"));
    cluster.write(US, "c", put("3"));
    let (origin, upto) = (origin(US), 2);
    cluster.apply(US, &Command::TruncateLog { origin, upto });
    assert_eq!(cluster.feed(US, &start.next), FeedAnswer::Lost);
    let all = cluster.feed_page(US, &FeedPosition::START);
    assert_eq!(cluster.feed_page(US, &all.next).items, []);
}

#[test]
fn a_region_that_is_behind_answers_only_later() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.write(US, "a", put("1"));
    let position = cluster.feed_page(US, &FeedPosition::START).next;
    assert_eq!(cluster.feed(EU, &position), FeedAnswer::Behind);
    cluster.run(3);
    cluster.write(EU, "b", put("2"));
    assert_eq!(keys(&cluster.feed_page(EU, &position)), [b"b"]);
    assert_eq!(keys(&cluster.feed_page(EU, &FeedPosition::NOW)), [b""; 0]);
}

/// An addition that the region with the clear had not seen.
#[test]
fn members_that_survive_a_clear_follow_it() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    let add = |name: &'static str| add_members(vec![Bytes::from(name)]);
    cluster.write(US, "set", add("old"));
    cluster.run(3);
    cluster.write(EU, "set", add("new"));
    let position = cluster.feed_page(EU, &FeedPosition::START).next;
    cluster.write(US, "set", WriteOp::Clear(Collection::Set));
    cluster.run(3);
    let page = cluster.feed_page(EU, &position);
    let elements: Vec<_> = page.items.iter().map(|(key, _)| &key.element).collect();
    let new = Element::Member(Bytes::from_static(b"new"));
    assert_eq!(elements, [&Element::Clear(Collection::Set), &new]);
    assert_eq!(page.items[0].1, VisibleValue::Nothing);
}

#[test]
fn changes_are_kept_for_readers() {
    let mut cluster = Cluster::new(&[US], LWW);
    cluster.settings.changes_kept = Duration::from_secs(10);
    cluster.elect(US);
    let position = cluster.feed_page(US, &FeedPosition::NOW).next;
    for _ in 0..5_000 {
        cluster.write(US, "a", put("1"));
    }
    cluster.run(3);
    assert_eq!(keys(&cluster.feed_page(US, &position)), [b"a"]);
    for _ in 0..20 {
        cluster.now += 1_000_000;
        cluster.run(1);
    }
    assert_eq!(cluster.feed(US, &position), FeedAnswer::Lost);
}

/// A reader that has all changes may have read the damaged record.
#[test]
fn repairs_are_changes() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.write(US, "a", put("1"));
    cluster.run(3);
    cluster.lose_record(EU, &record_key("a", Element::Value));
    let position = cluster.feed_page(EU, &FeedPosition::START).next;
    while cluster.repaired_records == 0 {
        cluster.now += 1_000_000;
        cluster.run(1);
    }
    assert_eq!(keys(&cluster.feed_page(EU, &position)), [b"a"]);
}

/// A log entry is never divided, so it may fill the share that changes have of a page.
#[test]
fn a_scan_goes_on_however_much_changes() {
    let mut cluster = Cluster::new(&[US], LWW);
    for key in ["a", "b", "c", "d", "e", "f"] {
        cluster.write(US, key, put("1"));
    }
    let mut position = FeedPosition::START;
    for _ in 0..6 {
        let writes = ["g", "h", "i", "j"].map(|key| Write::new(Bytes::from(key), put("2")));
        cluster.write_all(US, writes.into());
        let store = &cluster.regions[&US].store;
        let answer = read_feed(PARTITION, position, 4, cluster.now, store);
        let FeedAnswer::Page(page) = answer else {
            panic!("{answer:?}");
        };
        position = page.next;
    }
    assert_eq!(position.scan, None);
}

/// Two regions may write a key with different types at the same time. Then only one is visible.
#[test]
fn a_type_that_becomes_hidden_is_deleted() {
    let partition = PartitionId {
        index: PartitionId::ONLY,
        ..PARTITION
    };
    let mut store = Memory::default();
    let mut machine = StateMachine::open(partition, 1, &store).unwrap();
    let first = Position { term: 1, index: 1 };
    machine.apply(first, &UPGRADE, &mut store).unwrap();

    let mut position = FeedPosition::START;
    let mut pages = Vec::new();
    for (index, element) in [
        None,
        Some(Element::Member(Bytes::new())),
        Some(Element::Field(Bytes::new())),
    ]
    .into_iter()
    .enumerate()
    {
        let command = match element {
            None => Command::StartIncarnation { origin: origin(US) },
            Some(element) => Command::Write {
                clock: Timestamp::ZERO,
                rules: LWW,
                writes: vec![Write::new(
                    Bytes::from("key"),
                    WriteOp::Change(Box::new(KeyChange {
                        put: vec![(element, Bytes::new())],
                        ..KeyChange::default()
                    })),
                )],
            },
        };
        let at = Position {
            term: 1,
            index: index as u64 + 2,
        };
        machine.apply(at, &command, &mut store).unwrap();
        machine.save(&mut store);
        let answer = read_feed(partition, position, 100, START, &store);
        let FeedAnswer::Page(page) = answer else {
            panic!("{answer:?}");
        };
        position = page.next;
        pages.push(
            page.items
                .into_iter()
                .map(|(key, _)| key.element)
                .collect::<Vec<_>>(),
        );
    }
    let whole = Element::Clear(Collection::Map);
    assert_eq!(pages[1], [Element::Member(Bytes::new())]);
    assert_eq!(pages[2], [whole, Element::Field(Bytes::new())]);
}

/// The item and the definition may come from different regions.
#[test]
fn an_item_is_in_the_feed_before_its_definition_and_not_after_its_drop() {
    let index = *PartitionId::indexes(KeyspaceKind::Tables, 1).start();
    let (partition, mut store) = (PartitionId { index, ..PARTITION }, Memory::default());
    let mut machine = StateMachine::open(partition, 1, &store).unwrap();
    let mut apply = |command: Command, position: &FeedPosition| {
        let index = machine.state().last_applied.index + 1;
        machine
            .apply(Position { term: 1, index }, &command, &mut store)
            .unwrap();
        machine.save(&mut store);
        let FeedAnswer::Page(page) = read_feed(partition, position.clone(), 100, START, &store)
        else {
            panic!("no page");
        };
        page
    };
    apply(
        Command::StartIncarnation { origin: origin(US) },
        &FeedPosition::NOW,
    );
    let before = apply(UPGRADE, &FeedPosition::NOW).next;
    let definition = |revision| {
        let mut definition = Definition::missing("orders");
        definition.table.version = TableVersion {
            generation: 1,
            revision,
        };
        definition
    };
    let item = ItemKey {
        partition: "Sa".into(),
        sort: Bytes::new(),
    }
    .record(&definition(1).table);
    for (effect, expected) in [
        (
            tables::Effect::Item(item.clone(), Some("item".into())),
            vec![&item.key[..]],
        ),
        (
            tables::Effect::Define(definition(1)),
            vec![&b"orders"[..], &item.key],
        ),
        (
            tables::Effect::Define(definition(TableVersion::DROPPING)),
            vec![&b"orders"[..]],
        ),
    ] {
        let writes = vec![Write::new(Bytes::new(), WriteOp::Tables(vec![effect]))];
        let write = Command::Write {
            clock: Timestamp::at(Wall(START)),
            rules: LWW,
            writes,
        };
        assert_eq!(keys(&apply(write, &before)), expected);
    }
}
