//! The formats of tables, their scrub, merges and copies. The region simulator tests the rest.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::ControlFlow;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sterna_consensus::Position;

use crate::model::codec;
use crate::model::tables::{
    ActionResult, Definition, Effect, FillId, FillRecord, FillTask, IndexKey, ItemKey,
    KeyAttribute, RangeQuery, RedoPosition, RedoQuery, Schema, StreamSpec, StreamView, TableData,
    TableOutcome, TableRead, TableRef, TableTask, TableVersion, TransactionId,
};
use crate::state::growth::{CopyPosition, GrowthData, GrowthRequest, Page, PageQuery};
use crate::state::tests::receive;
use crate::state::{Outgoing, audit, growth, names, read_record};
use crate::{
    CLUSTER_VERSION, ColumnFamily, Command, KeyspaceId, Memory, Order, Origin, PartitionId,
    Read as _, RecordKey, RegionId, Rules, Span, StateMachine, Store as _, Timestamp, Wall, Write,
    WriteOp,
};

use super::{KeptItems, RESPONSE_MICROS, kept_items};

const PARTITION: PartitionId = PartitionId {
    keyspace: KeyspaceId(1),
    index: 0xC001,
};
const NOW: u64 = 1_700_000_000_000_000;
/// `a` is the string "x\0", and `t` is the number 1,800,000,000.
const ITEM: &[u8] = b"\x01a\x03Sx\0\x01t\x05N\x81\x8b18";

struct Replica {
    machine: StateMachine,
    store: Memory,
}

impl Replica {
    fn new(region: u32) -> Self {
        Self::at_version(region, CLUSTER_VERSION)
    }

    fn at_version(region: u32, cluster_version: u16) -> Self {
        let store = Memory::default();
        let mut replica = Self {
            machine: StateMachine::open(PARTITION, 1, &store).unwrap(),
            store,
        };
        replica.machine.limit_rebuilds(1);
        let origin = Origin {
            region: RegionId(region),
            incarnation: 1,
        };
        replica.apply(&Command::StartIncarnation { origin });
        replica.apply(&Command::Raise { cluster_version });
        replica
    }

    fn apply(&mut self, command: &Command) {
        let at = Position {
            term: 1,
            index: self.machine.state().last_applied.index + 1,
        };
        self.machine.apply(at, command, &mut self.store).unwrap();
        self.machine.save(&mut self.store);
    }

    fn repair_from(&mut self, other: &Self, key: RecordKey) {
        let record = read_record(PARTITION.records(), &key, &other.store).unwrap();
        let mut sender = other.machine.state().coverage.clone();
        sender
            .incarnations
            .extend(&self.machine.state().coverage.incarnations);
        self.apply(&Command::Repair {
            records: vec![(key, record)],
            sender,
            rules: Rules::default(),
        });
    }

    /// The records, and the rows with one of these tags.
    fn rows(&self, tags: &[u8]) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut rows = BTreeMap::new();
        let meta = tags
            .iter()
            .map(|tag| (ColumnFamily::Meta, Span::prefix(&[*tag])));
        for (space, span) in meta.chain([(ColumnFamily::Records, Span::prefix(&[]))]) {
            let read = self.store.range(space, &span, &mut |name, value| {
                rows.insert(name.to_vec(), value.to_vec());
                ControlFlow::Continue(())
            });
            read.unwrap();
        }
        rows
    }
}

fn write(effects: Vec<Effect>) -> Command {
    let writes = vec![Write::new(Bytes::new(), WriteOp::Tables(effects))];
    Command::Write {
        clock: Timestamp::at(Wall(NOW)),
        rules: Rules::default(),
        writes,
    }
}

/// From revision 2 on, the table has an index and expiry.
fn definition(revision: u32) -> Definition {
    let index = IndexKey(vec![KeyAttribute {
        name: "a".to_owned(),
        kind: b'S',
        bytes_max: 2_048,
    }]);
    let schema = Schema {
        indexes: [index].into(),
        expiry: Some("t".to_owned()),
        stream: None,
    };
    Definition {
        table: TableRef {
            name: "orders".to_owned(),
            version: TableVersion {
                generation: 1,
                revision,
            },
        },
        request: 7,
        created: Wall(NOW),
        schema: if revision > 1 {
            schema
        } else {
            Schema::default()
        },
        description: "{}".into(),
    }
}

fn define(revision: u32) -> Command {
    write(vec![Effect::Define(definition(revision))])
}

fn key(number: u8) -> RecordKey {
    ItemKey {
        partition: "Sp".into(),
        sort: vec![b'B', number].into(),
    }
    .record(&definition(1).table)
}

fn put_items(count: u8) -> Command {
    write(
        (0..count)
            .map(|number| Effect::Item(key(number), Some(ITEM.into())))
            .collect(),
    )
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Each log entry, and then the records and the rows with these tags that it deletes and writes. The log begins at version 8.
fn transcript(log: impl IntoIterator<Item = Command>, tags: &[u8]) -> String {
    let mut replica = Replica::at_version(1, 8);
    let mut text = String::new();
    let mut before = BTreeMap::<Vec<u8>, _>::new();
    for command in log {
        let entry = codec::encode(1, &command);
        replica.apply(&codec::decode(1, &entry).unwrap());
        let after = replica.rows(tags);
        writeln!(text, "{}", hex(&entry)).unwrap();
        for name in before.keys().filter(|name| !after.contains_key(*name)) {
            writeln!(text, "  - {}", hex(name)).unwrap();
        }
        for (name, value) in after
            .iter()
            .filter(|(name, value)| before.get(*name) != Some(*value))
        {
            writeln!(text, "  + {}={}", hex(name), hex(value)).unwrap();
        }
        before = after;
    }
    text
}

#[test]
fn log_entries_and_rows_have_their_recorded_bytes() {
    let done = ActionResult::Done {
        attributes: Some(ITEM.into()),
        bytes: 14,
    };
    let results = vec![
        done,
        ActionResult::ConditionFailed(None),
        ActionResult::Invalid("why".to_owned()),
    ];
    let remember = |id, outcome: TableOutcome| {
        Effect::Remember(id, 5, codec::encode(1, &(9_u64, outcome)).into())
    };
    let log = [
        define(1),
        put_items(4),
        define(2),
        Command::Sweep,
        write(vec![Effect::Expire(key(0)), Effect::Item(key(3), None)]),
        Command::Sweep,
        Command::Sweep,
        write(vec![
            remember(1, TableOutcome::Written(results)),
            remember(2, TableOutcome::TooLarge(1)),
        ]),
        define(TableVersion::DROPPING),
        Command::Sweep,
        Command::Journal {
            epoch: 1,
            after: Some(0),
        },
        define(TableVersion::DROPPED),
    ];
    let text = transcript(log, b"ADEIJTUX");
    assert!(
        text == include_str!("../../../../tests/fixtures/level-8-tables.txt"),
        "the bytes are now:\n{text}"
    );
}

#[test]
fn fills_and_the_redo_log_have_their_recorded_bytes() {
    fn line<T: Serialize + DeserializeOwned + PartialEq>(message: &T) -> String {
        let bytes = codec::encode(1, message);
        assert!(codec::decode::<T>(1, &bytes).unwrap() == *message);
        hex(&bytes) + "\n"
    }

    let fill = FillId::of("orders", FillId::GENERATION_STEP).unwrap();
    let record = |kind, revision| write(vec![Effect::Define(fill.record(kind, revision))]);
    let log = [
        Command::Raise { cluster_version: 9 },
        record(FillRecord::State, 1),
        record(FillRecord::Start, TableVersion::DROPPED),
        record(FillRecord::Seal, TableVersion::DROPPED),
        record(FillRecord::Switch, TableVersion::DROPPED),
        record(FillRecord::State, FillId::SWITCHED),
        write(vec![
            Effect::Item(key(0), Some(ITEM.into())),
            Effect::Redo(Some(TransactionId(7))),
        ]),
    ];
    let mut text = transcript(log, b"AEINTUX") + "\n";

    for task in [
        FillTask::Begin(definition(2)),
        FillTask::Renew("orders".to_owned(), 7),
        FillTask::Switch("orders".to_owned(), 7, Some(fill.generation)),
        FillTask::Abandon("orders".to_owned(), 7),
        FillTask::Expire,
    ] {
        text += &line(&TableTask::Fill(task));
    }
    for outcome in [
        TableOutcome::Incomplete,
        TableOutcome::FillEnded,
        TableOutcome::Protected,
    ] {
        text += &line(&outcome);
    }
    text += &line(&TableData::Incomplete);

    assert!(
        text == include_str!("../../../../tests/fixtures/level-9-tables.txt"),
        "the bytes are now:\n{text}"
    );
}

#[test]
fn the_redo_log_keeps_its_last_128_mib() {
    let mut replica = Replica::new(1);
    let item = Bytes::from(vec![0; (4 << 20) - 1_000]);
    let transaction = write(vec![Effect::Item(key(0), Some(item)), Effect::Redo(None)]);

    // Entries that a sweep has deleted do not count.
    for _ in 0..5 {
        replica.apply(&transaction);
    }
    replica.apply(&Command::Write {
        clock: Timestamp::at(Wall(NOW + 31_000_000)),
        rules: Rules::default(),
        writes: Vec::new(),
    });
    replica.apply(&Command::Sweep);
    for _ in 0..34 {
        replica.apply(&transaction);
    }

    let state = replica.machine.state();
    let entries_from = |number| {
        let query = RedoQuery {
            from: RedoPosition {
                origin: state.origin,
                number,
            },
            known: state.coverage.applied.clone(),
        };
        let tail = super::redo::tail(PARTITION, Some(&query), &replica.store).unwrap();
        tail.map(|it| it.entries.len())
    };
    assert_eq!([6, 7].map(entries_from), [None, Some(32)]);
    assert_eq!(replica.rows(b"E").len(), replica.rows(b"").len() + 32);
}

#[test]
fn the_redo_log_has_overwritten_items_and_admits_when_they_are_swept() {
    let tail = |replica: &Replica, query: Option<&RedoQuery>| {
        super::redo::tail(PARTITION, query, &replica.store).unwrap()
    };
    let mut replica = Replica::new(1);
    replica.apply(&define(1));

    let query = RedoQuery {
        from: tail(&replica, None).unwrap().end,
        known: replica.machine.state().coverage.applied.clone(),
    };
    let redo = Effect::Redo(Some(TransactionId(7)));
    replica.apply(&write(vec![Effect::Item(key(0), None), redo]));
    replica.apply(&put_items(1));
    replica.apply(&Command::Sweep);
    let entries = tail(&replica, Some(&query)).unwrap().entries;
    assert_eq!(entries[0].writes, [(key(0), None)]);
    assert_eq!(
        hex(&codec::encode(1, &entries)),
        "010101070101010201116f726465727300000000000000000153700d02420000"
    );

    replica.apply(&Command::Write {
        clock: Timestamp::at(Wall(NOW + 31_000_000)),
        rules: Rules::default(),
        writes: Vec::new(),
    });
    replica.apply(&Command::Sweep);
    assert_eq!(tail(&replica, Some(&query)), None);
    assert_eq!(replica.rows(b"EI"), replica.rows(b""));
}

#[test]
fn readers_try_again_until_a_restored_table_has_its_index() {
    let mut restored = definition(2);
    restored.table.version = TableVersion {
        generation: FillId::GENERATION_STEP,
        revision: 1,
    };
    let query = TableRead::Range(RangeQuery {
        table: restored.table.clone(),
        index: restored.schema.indexes.first().unwrap().clone(),
        span: Span::prefix(&[]),
        order: Order::Ascending,
        limit: 100,
        bytes_max: 1 << 20,
    });
    let read = |replica: &Replica| super::read(PARTITION, &query, &replica.store).unwrap();

    // A region that was away gets the items first.
    let mut replica = Replica::new(1);
    for number in 0..5 {
        let key = ItemKey {
            partition: "Sp".into(),
            sort: vec![b'B', number].into(),
        };
        let item = Effect::Item(key.record(&restored.table), Some(ITEM.into()));
        replica.apply(&write(vec![item]));
    }

    let fill = FillId::of("orders", FillId::GENERATION_STEP).unwrap();
    let seal = fill.record(FillRecord::Seal, TableVersion::DROPPED);
    replica.apply(&write(vec![Effect::Define(seal), Effect::Define(restored)]));
    assert_eq!(read(&replica), TableData::Incomplete);

    for _ in 0..10 {
        replica.apply(&Command::Sweep);
    }
    assert!(matches!(read(&replica), TableData::Page { rows, .. } if rows.len() == 5));
}

#[test]
fn the_scrub_finds_a_missing_or_surplus_row_also_during_a_rebuild() {
    let mut replica = Replica::new(1);
    for command in [define(1), put_items(3), define(2)] {
        replica.apply(&command);
    }
    let is_sound =
        |store: &Memory| audit(PARTITION, 1, store, &mut |_| ControlFlow::Continue(())).is_ok();
    assert!(is_sound(&replica.store));
    let mut derived = replica.rows(b"DX");
    derived.retain(|name, _| names::is_derived(name));
    // The rebuild has reached one of the three items.
    assert_eq!(derived.len(), 5);
    for name in derived.into_keys() {
        let surplus = [&name[..], b"x"].concat();
        for (name, value) in [(name, None), (surplus, Some(Bytes::new()))] {
            let mut store = replica.store.clone();
            store.set(ColumnFamily::Meta, name.clone(), value);
            assert!(!is_sound(&store), "{name:?}");
        }
    }
}

/// Regions adopt definitions directly, and hold back messages with timestamps from the future.
#[test]
fn a_table_that_was_created_with_a_wrong_clock_has_no_future_timestamp() {
    let (mut sender, mut receiver, mut definition) =
        (Replica::new(1), Replica::new(2), definition(1));
    definition.created = Wall(2 * NOW);
    sender.apply(&write(vec![Effect::Define(definition.clone())]));
    receiver.repair_from(&sender, Definition::key("orders"));
    assert_eq!(
        super::definition(PARTITION, "orders", &receiver.store),
        Ok(definition)
    );
    assert!(receiver.machine.state().closed_timestamp.micros <= NOW);
}

/// No collection removes it while a third region is away, or if its change was lost.
#[test]
fn anti_entropy_removes_a_tombstone_of_a_dropped_table_that_the_other_region_ignores() {
    let (mut one, mut other) = (Replica::new(1), Replica::new(2));
    for command in [
        define(1),
        write(vec![Effect::Item(key(0), None)]),
        define(TableVersion::DROPPING),
    ] {
        one.apply(&command);
    }
    other.repair_from(&one, Definition::key("orders"));
    other.repair_from(&one, key(0));
    one.repair_from(&other, key(0));
    assert_eq!(one.rows(b""), other.rows(b""));
}

impl Replica {
    /// The next page for a child that takes all rows.
    fn page_for(&self, child: &Self) -> Command {
        Command::Import(self.page_from(child.copy_position(), 200))
    }

    fn copy_position(&self) -> CopyPosition {
        growth::progress(PARTITION, &self.store).unwrap().position
    }

    fn page_from(&self, from: CopyPosition, share_bytes: usize) -> Box<Page> {
        let export = GrowthRequest::Export(PageQuery {
            stage: 1,
            from,
            share_bytes,
        });
        let Ok(GrowthData::Page(Some(page))) =
            growth::answer(PARTITION, 1, export, Wall(NOW), &self.store)
        else {
            panic!("no page");
        };
        page
    }
}

/// A parent with 100 items whose journal has just begun, and an empty child.
fn parent_and_child() -> [Replica; 2] {
    let [mut parent, child] = [1, 1].map(Replica::new);

    parent.apply(&define(2));
    parent.apply(&put_items(100));
    parent.apply(&Command::Journal {
        epoch: 1,
        after: Some(0),
    });
    [parent, child]
}

#[test]
fn a_page_has_no_changes_that_the_scan_will_bring() {
    let [mut parent, child] = parent_and_child();
    parent.apply(&write(vec![
        Effect::Item(key(99), Some(ITEM.into())),
        Effect::Remember(1, 5, "response".into()),
    ]));

    let page = parent.page_from(child.copy_position(), 2_000);
    let copies = page.records.iter().filter(|it| it.0 == key(99));
    assert_eq!((copies.count(), page.responses.len()), (0, 0));
    assert_eq!(page.to.journal, Some(page.as_of));
}

#[test]
fn a_child_that_is_ahead_of_another_misses_no_change() {
    let [mut parent, mut child] = parent_and_child();
    let behind = child.copy_position();
    child.apply(&Command::Import(parent.page_from(behind.clone(), 8_000)));

    parent.apply(&write(vec![Effect::Item(key(20), None)]));
    child.apply(&Command::Import(parent.page_from(behind, 1_000)));

    child.apply(&Command::Import(
        parent.page_from(child.copy_position(), 1 << 20),
    ));
    assert_eq!(child.rows(b"X"), parent.rows(b"X"));
}

#[test]
fn a_copy_ends_with_the_rows_of_its_parent_although_pages_come_late_and_twice() {
    let (mut parent, mut child, mut sent) = (Replica::new(1), Replica::new(1), Vec::new());
    let remember = |text: &'static str| vec![Effect::Remember(1, 5, text.into())];
    let later = |effects| Command::Write {
        clock: Timestamp::at(Wall(NOW + 3_600_000_000)),
        rules: Rules::default(),
        writes: vec![Write::new(Bytes::new(), WriteOp::Tables(effects))],
    };
    for command in [
        define(2),
        put_items(20),
        Command::Journal {
            epoch: 1,
            after: Some(0),
        },
    ] {
        parent.apply(&command);
    }
    let changes = [
        write(remember("first")),
        put_items(2),
        later(vec![Effect::Item(key(0), None)]),
        Command::Sweep,
        later(remember("reused")),
    ];
    for command in changes
        .into_iter()
        .chain(std::iter::repeat_n(Command::Sweep, 30))
    {
        parent.apply(&command);
        sent.push(parent.page_for(&child));
        sent.iter().rev().for_each(|page| child.apply(page));
    }
    assert_eq!(child.rows(b"ADEITUX"), parent.rows(b"ADEITUX"));
    child.apply(&later(vec![Effect::Item(key(19), None)]));
    let switched = child.rows(b"X");
    sent.iter().for_each(|page| child.apply(page));
    assert_eq!(child.rows(b"X"), switched);
    assert_eq!(child.machine.state().origin.unwrap().incarnation, 2);
    parent.apply(&Command::Journal {
        epoch: 2,
        after: None,
    });
    assert_eq!(
        parent.rows(b"J").len(),
        parent.rows(b"").len() + 1,
        "only the extent stays"
    );
}

#[test]
fn a_child_catches_up_although_each_page_leaves_overwritten_rows_behind() {
    let (mut parent, mut child) = (Replica::new(1), Replica::new(1));
    parent.apply(&define(1));
    parent.apply(&Command::Journal {
        epoch: 1,
        after: Some(0),
    });
    for _ in 0..10 {
        parent.apply(&put_items(3));
        let import = parent.page_for(&child);
        assert!(matches!(&import, Command::Import(page) if !page.is_complete()));
        child.apply(&import);
    }
    let progress = growth::progress(PARTITION, &child.store).unwrap();
    assert_eq!((progress.current_at, progress.sealed), (Wall(NOW), 0));
}

#[test]
fn a_grown_partition_forgets_its_ancestors_when_it_is_recovered() {
    let mut replica = Replica::new(1);
    let origin = |incarnation| Origin {
        region: RegionId(1),
        incarnation,
    };
    let grown = growth::Progress {
        ancestors: vec![origin(0)],
        ..Default::default()
    };
    crate::model::store::save(
        &mut replica.store,
        ColumnFamily::Meta,
        names::copy_progress(PARTITION),
        &grown,
    );

    for (incarnation, ancestors) in [(1, 1), (2, 0)] {
        replica.apply(&Command::StartIncarnation {
            origin: origin(incarnation),
        });
        let progress = growth::progress(PARTITION, &replica.store).unwrap();
        assert_eq!(progress.ancestors.len(), ancestors);
    }
}

fn define_stream() -> Command {
    let mut definition = definition(1);
    definition.schema.stream = Some(Box::new(StreamSpec {
        created: Wall(NOW),
        is_enabled: true,
        view: StreamView::NewAndOldImages,
        key_names: vec!["p".to_owned(), "s".to_owned()],
        bytes_max: 250,
    }));
    write(vec![Effect::Define(definition)])
}

#[test]
fn streams_and_large_responses_have_their_recorded_bytes() {
    let log = [
        Command::Raise { cluster_version: 9 },
        define_stream(),
        put_items(2),
        Command::NoteTime(Wall(NOW + 1_000)),
        write(vec![Effect::Expire(key(0))]),
        write(vec![Effect::RememberLarge(1, 5, ITEM.into())]),
        define(TableVersion::DROPPING),
    ];
    let text = transcript(log, b"EINT");
    assert!(
        text == include_str!("../../../../tests/fixtures/level-9-streams.txt"),
        "the bytes are now:\n{text}"
    );
}

#[test]
fn a_purge_waits_for_a_response_with_an_item_but_not_for_a_stream() {
    let mut replica = Replica::new(1);
    replica.apply(&define_stream());
    replica.apply(&put_items(1));
    let kept = |replica: &Replica| kept_items(PARTITION, Wall(2 * NOW), &replica.store).unwrap();
    assert_eq!(kept(&replica), KeptItems::None);

    replica.apply(&write(vec![Effect::RememberLarge(1, 5, ITEM.into())]));
    assert_eq!(
        kept(&replica),
        KeptItems::Until(Wall(NOW + RESPONSE_MICROS))
    );
}

impl Replica {
    /// Merges some items, with all that is sent with them.
    fn receive_items(&mut self, other: &Self, count: u8) {
        let mut outgoing = Outgoing::of(PARTITION);
        for number in 0..count {
            outgoing.read(key(number), &other.store).unwrap();
        }

        let mut sender = other.machine.state().coverage.clone();
        sender
            .incarnations
            .extend(&self.machine.state().coverage.incarnations);
        self.apply(&Command::Repair {
            records: outgoing.records,
            sender,
            rules: Rules {
                conflicts_kept_s: 60,
                ..Rules::default()
            },
        });
    }
}

#[test]
fn an_item_that_arrives_first_and_a_week_late_is_in_the_stream_for_a_day() {
    const HOUR: u64 = 3_600_000_000;
    let mut sender = Replica::new(1);
    sender.apply(&define_stream());
    sender.apply(&put_items(1));

    let arrival = NOW + 7 * 24 * HOUR;
    let mut receiver = Replica::new(2);
    receiver.apply(&Command::NoteTime(Wall(arrival)));
    receiver.receive_items(&sender, 1);

    for (hours, records) in [(24, 1), (25, 0)] {
        receiver.apply(&Command::Write {
            clock: Timestamp::at(Wall(arrival + hours * HOUR)),
            rules: Rules::default(),
            writes: Vec::new(),
        });
        receiver.apply(&Command::Sweep);
        assert_eq!(
            receiver.rows(b"I").len() - receiver.rows(b"").len(),
            records
        );
    }
}

#[test]
fn each_item_of_a_transaction_that_loses_is_kept() {
    let [mut loser, mut winner] = [1, 2].map(Replica::new);
    loser.apply(&put_items(3));
    winner.apply(&put_items(3));
    loser.receive_items(&winner, 3);

    let keys = loser
        .rows(b"")
        .into_keys()
        .filter_map(|it| RecordKey::of_stored(&it));
    assert_eq!(
        keys.filter(|it| matches!(it.element, crate::Element::Conflict(_)))
            .count(),
        3
    );
}

#[test]
fn a_growth_copies_definitions_first_and_not_with_each_page() {
    let [mut parent, mut child] = [1, 1].map(Replica::new);
    for number in 0..10 {
        let mut definition = definition(2);
        definition.table.name = number.to_string();
        let key = |it| ItemKey {
            partition: vec![b'B', it].into(),
            sort: Bytes::new(),
        };
        let items =
            (0..20).map(|it| Effect::Item(key(it).record(&definition.table), Some(ITEM.into())));
        parent.apply(&write(
            [Effect::Define(definition.clone())]
                .into_iter()
                .chain(items)
                .collect(),
        ));
    }
    parent.apply(&Command::Journal {
        epoch: 1,
        after: Some(0),
    });

    let mut are_definitions = Vec::new();
    while growth::progress(PARTITION, &child.store).unwrap().sealed == 0 {
        let import = parent.page_for(&child);
        child.apply(&import);
        if let Command::Import(page) = import {
            are_definitions.extend(
                page.records
                    .iter()
                    .map(|(key, _)| ItemKey::of_record(key).is_none()),
            );
        }
    }

    assert_eq!(are_definitions[..10], [true; 10]);
    // The scan of all records meets each definition once more.
    assert_eq!(are_definitions.len(), 10 * 2 + 200);
    assert_eq!(child.rows(b"ADTUX"), parent.rows(b"ADTUX"));
}

#[test]
fn a_child_loses_the_records_that_its_parent_trims() {
    let [mut parent, mut child] = [1, 1].map(Replica::new);
    let journal = Command::Journal {
        epoch: 1,
        after: Some(0),
    };
    for command in [define_stream(), journal] {
        parent.apply(&command);
    }

    for count in 1..10 {
        parent.apply(&put_items(count));
        for _ in 0..10 {
            let mut import = parent.page_for(&child);
            if let Command::Import(page) = &mut import {
                page.supplement.inheritance = None;
            }
            child.apply(&import);
        }
        assert_eq!(child.rows(b"EI"), parent.rows(b"EI"));
    }
}

/// Otherwise the feed would take each batch for the switch to a restored table, and never be current.
#[test]
fn a_definition_that_only_precedes_items_is_not_logged_again() {
    let [mut sender, mut receiver] = [1, 2].map(Replica::new);
    let origin = sender.machine.state().origin.unwrap();
    sender.apply(&Command::Incarnations([(RegionId(2), 1)].into()));

    for (after, command) in (0..).zip([define_stream(), put_items(1)]) {
        sender.apply(&command);
        let query = crate::state::PageQuery {
            origin,
            after,
            bytes_max: 1 << 20,
        };
        let page = sender
            .machine
            .state()
            .page(PARTITION, query, &sender.store)
            .unwrap()
            .unwrap();
        receiver.apply(&receive(page));
    }

    let logged = |it: &Replica| {
        it.store
            .get(ColumnFamily::Logs, &names::change(PARTITION, origin, 2))
            .unwrap()
    };
    assert_eq!(logged(&receiver), logged(&sender));
}
