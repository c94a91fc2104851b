//! Tests of single commands. The simulators test whole histories.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_consensus::Position;

use super::partition::PartitionData;
use super::{
    Command, Inbound, KeyChange, KeyQuery, KeyTime, Listed, NamesQuery, PageQuery,
    ReplicationBatch, Reply, Rules, SWEEP_BUDGET, StagingLimits, StagingMode, StateMachine,
    estimate_size, key_names, read_record,
};
use crate::{
    CLUSTER_VERSION, CLUSTER_VERSION_MIN, Clear, Collection, ColumnFamily, Dot, Element,
    KeyspaceId, Observed, Origin, PartitionId, Read, Record, RecordKey, RegionId, Span, Store,
    StoreError, Timestamp, Token, Trim, Wall, Write, WriteOp,
};

const PARTITION: PartitionId = PartitionId {
    keyspace: KeyspaceId(1),
    index: 0,
};
const ORIGIN: Origin = Origin {
    region: RegionId(1),
    incarnation: 1,
};

fn rules(has_siblings: bool) -> Rules {
    Rules {
        has_siblings,
        siblings_max: 10,
        siblings_bytes_max: 1 << 20,
        conflicts_kept_s: 0,
    }
}

/// The command that merges a batch at once.
pub(super) fn receive(page: ReplicationBatch) -> Command {
    Command::Receive {
        inbound: Inbound::Changes(page, Vec::new()),
        rules: Rules::default(),
        limits: StagingLimits {
            mode: StagingMode::default(),
            step_bytes: u64::MAX,
            outline_bytes_min: usize::MAX,
        },
    }
}

struct Region {
    machine: StateMachine,
    store: SlowStore,
    index: u64,
}

impl Region {
    fn new() -> Self {
        Self::at_version(CLUSTER_VERSION)
    }

    fn at_version(cluster_version: u16) -> Self {
        let store = SlowStore::default();
        let machine = StateMachine::open(PARTITION, 1, &store).unwrap();
        let mut region = Self {
            machine,
            store,
            index: 0,
        };
        region.apply(&Command::StartIncarnation { origin: ORIGIN });
        region.apply(&Command::Raise { cluster_version });
        region
    }

    /// Another replica, which remembers nothing.
    fn reopened(&self) -> Self {
        Self {
            machine: StateMachine::open(PARTITION, 1, &self.store).unwrap(),
            store: self.store.clone(),
            index: self.index,
        }
    }

    /// Applies a command, and returns how many entries of the store its searches have passed.
    fn cost_of(&mut self, command: &Command) -> usize {
        self.store.passed.set(0);
        self.apply(command);
        self.store.passed.get()
    }

    fn is_sweep_due(&self) -> bool {
        let now = self.machine.state().coverage.collected_at.micros;
        self.machine.garbage_at().is_some_and(|at| at.0 <= now)
    }

    /// Collects all that was written so far.
    fn collect(&mut self) {
        let state = self.machine.state();
        let (collected, at) = (state.coverage.applied.clone(), state.closed_timestamp);
        self.apply(&Command::Collect { collected, at });
    }

    fn apply(&mut self, command: &Command) -> Reply {
        self.index += 1;
        let at = Position {
            term: 1,
            index: self.index,
        };
        let reply = self.machine.apply(at, command, &mut self.store).unwrap();
        self.machine.save(&mut self.store);
        reply
    }

    fn write(&mut self, key: String, op: WriteOp, has_siblings: bool) -> Reply {
        let rules = rules(has_siblings);
        let clock = Timestamp {
            micros: 1_000 + self.index,
            logical: 0,
        };
        let writes = vec![Write::new(Bytes::from(key), op)];
        self.apply(&Command::Write {
            clock,
            rules,
            writes,
        })
    }
}

#[test]
fn a_page_is_limited_by_the_bytes_of_its_records() {
    let mut region = Region::new();
    for number in 0..100 {
        let put = WriteOp::Put {
            value: Bytes::from(vec![0; 10_000]),
            context: None,
        };
        region.write(format!("key-{number}"), put, false);
    }
    let (mut after, mut pages) = (0, 0);
    while after < 100 {
        let query = PageQuery {
            origin: ORIGIN,
            after,
            bytes_max: 50_000,
        };
        let state = region.machine.state();
        let page = state.page(PARTITION, query, &region.store).unwrap();
        let page = page.unwrap();
        assert_eq!(page.records.len(), 5);
        (after, pages) = (page.upto, pages + 1);
    }
    assert_eq!((after, pages), (100, 20));
}

#[test]
fn deleting_nothing_stores_nothing() {
    let mut region = Region::new();
    region.write("key".into(), WriteOp::Delete { context: None }, true);
    let key = RecordKey::new(Bytes::from("key"), Element::Value);
    let found = read_record(PARTITION.keyspace, &key, &region.store).unwrap();
    assert_eq!(found, None);
    assert_eq!(region.machine.garbage_at(), None::<Wall>);
}

/// Otherwise the leader would propose the same truncation again and again.
#[test]
fn a_log_can_be_truncated_inside_an_entry() {
    let mut region = Region::new();
    let origin = Origin {
        region: RegionId(2),
        incarnation: 1,
    };
    let page = ReplicationBatch {
        origin,
        after: 0,
        upto: 10,
        records: Vec::new(),
        sender: region.machine.state().coverage.clone(),
        complete_until: None,
        clears: Vec::new(),
    };
    region.apply(&receive(page));
    region.apply(&Command::TruncateLog { origin, upto: 5 });
    let page_after = |after| {
        let query = PageQuery {
            origin,
            after,
            bytes_max: 1 << 20,
        };
        let state = region.machine.state();
        let page = state.page(PARTITION, query, &region.store).unwrap();
        page.map(|page| (page.after, page.upto))
    };
    assert_eq!(page_after(4), None);
    assert_eq!(page_after(5), Some((0, 10)));
}

/// A store that passes over deleted entries one by one, as the engine does.
#[derive(Clone, Default)]
struct SlowStore {
    values: BTreeMap<(ColumnFamily, Vec<u8>), Option<Bytes>>,
    /// The entries that searches have passed, deleted ones included.
    passed: Cell<usize>,
}

impl Read for SlowStore {
    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.values.get(&(space, name.to_vec())).cloned().flatten())
    }

    fn scan(
        &self,
        space: ColumnFamily,
        span: &Span,
        order: crate::Order,
        visit: crate::Visit<'_>,
    ) -> Result<(), StoreError> {
        assert_eq!(order, crate::Order::Ascending);
        for ((found, name), value) in self.values.range((space, span.from.clone())..) {
            if *found != space || !span.contains(name) {
                break;
            }
            self.passed.set(self.passed.get() + 1);
            if let Some(value) = value
                && visit(name, value).is_break()
            {
                break;
            }
        }
        Ok(())
    }
}

impl Store for SlowStore {
    fn set(&mut self, space: ColumnFamily, name: Vec<u8>, value: Option<Bytes>) {
        self.values.insert((space, name), value);
    }
}

fn members(numbers: std::ops::Range<usize>) -> WriteOp {
    WriteOp::ChangeSet {
        add: numbers
            .map(|number| format!("{number:06}").into())
            .collect(),
        remove: Vec::new(),
    }
}

const CLEAR: WriteOp = WriteOp::Clear(Collection::Set);
const DELETE: WriteOp = WriteOp::Delete { context: None };

fn put(element: Element, value: Bytes) -> WriteOp {
    WriteOp::Change(Box::new(KeyChange {
        put: vec![(element, value)],
        ..KeyChange::default()
    }))
}

/// The work of deleting grows with what is deleted, not with its square. That holds for the replay of old sweeps, too.
#[test]
fn a_large_delete_costs_in_proportion_to_its_size() {
    const COUNT: usize = 20_000;
    for cluster_version in [1, CLUSTER_VERSION] {
        let mut region = Region::at_version(cluster_version);
        region.write("set".into(), members(0..COUNT), false);
        for number in 0..COUNT {
            region.write(format!("key-{number}"), DELETE, false);
        }
        region.write("set".into(), CLEAR, false);
        // These stay. They must not be searched again and again.
        region.write("set".into(), members(0..COUNT / 2), false);
        region.collect();
        let mut passed = 0;
        while region.is_sweep_due() {
            passed += region.cost_of(&Command::Sweep);
        }
        assert!((COUNT..10 * COUNT).contains(&passed), "{passed}");
    }
}

#[test]
fn a_sweep_takes_many_cleared_collections_and_never_passes_those_that_have_gone() {
    let mut region = Region::new();
    for round in 0..50 {
        for number in 0..30 {
            let key = format!("{round}-{number}");
            region.write(key.clone(), members(0..9), false);
            region.write(key, CLEAR, false);
        }
        assert_eq!(region.cost_of(&Command::Sweep), 30 * 9);
        assert!(!region.is_sweep_due());
    }
}

#[test]
fn sweeps_are_short_and_the_same_whatever_a_replica_remembers() {
    let mut region = Region::new();
    for (key, count) in [("a", 700), ("b", 9), ("c", 3_000), ("d", 400)] {
        region.write(key.into(), members(0..count), false);
        region.write(key.into(), CLEAR, false);
        region.write(key.into(), members(0..count * 2 / 3), false);
    }
    let mut sweeps = 0;
    while region.is_sweep_due() {
        let mut other = region.reopened();
        assert!(region.cost_of(&Command::Sweep) <= SWEEP_BUDGET);
        other.apply(&Command::Sweep);
        assert!(region.store.values == other.store.values);
        sweeps += 1;
    }
    assert_eq!(sweeps, 9);
    let records = region.store.values.iter();
    let records =
        records.filter(|((space, _), value)| *space == ColumnFamily::Records && value.is_some());
    assert_eq!(records.count(), 4 + 466 + 6 + 2_000 + 266);
}

#[test]
fn a_second_clear_is_swept_from_the_first_member_on() {
    let mut region = Region::new();
    for _ in 0..2 {
        region.write("set".into(), members(0..2_000), false);
        region.write("set".into(), CLEAR, false);
        region.apply(&Command::Sweep);
    }
    region.collect();
    while region.is_sweep_due() {
        region.apply(&Command::Sweep);
    }
    let key = RecordKey::new(Bytes::from("set"), Element::Member(Bytes::from("000000")));
    let stored = region
        .store
        .get(ColumnFamily::Records, &key.stored(PARTITION.keyspace));
    assert_eq!(stored, Ok(None));
}

#[test]
fn deadlines_that_have_gone_are_not_read_again() {
    let mut region = Region::new();
    let expire = |millis: u64| put(Element::Expiry, millis.to_be_bytes().to_vec().into());
    for number in 1..=1_000 {
        region.write(number.to_string(), expire(number), false);
    }
    region.store.passed.set(0);
    for number in 1..=1_000 {
        assert_eq!(region.machine.earliest_expiry(), Some(Wall(number * 1_000)));
        region.write(number.to_string(), expire(1 << 40), false);
    }
    assert_eq!(region.machine.earliest_expiry(), Some(Wall(1_000 << 40)));
    assert!(region.store.passed.get() <= 2_000);
}

#[test]
fn a_listing_does_not_pass_what_the_engine_keeps_of_swept_keys() {
    let mut region = Region::new();
    for number in 0..20_000 {
        region.write(number.to_string(), put(Element::Value, Bytes::new()), false);
        if number >= 3 {
            region.write(number.to_string(), DELETE, false);
        }
    }
    region.collect();
    while region.is_sweep_due() {
        region.apply(&Command::Sweep);
    }
    region.store.passed.set(0);
    let query = NamesQuery {
        from: Token(0),
        database: None,
        keys_max: 10,
        records_max: 100,
        key_records_max: 100,
    };
    let page = key_names(PARTITION, 1, query, KeyTime::default(), &region.store).unwrap();
    assert_eq!((page.names.len(), page.next), (3, None));
    let passed = region.store.passed.get();
    assert!(passed < 2 * usize::from(crate::DIGEST_LEAVES), "{passed}");
}

#[test]
fn a_size_is_exact_while_it_is_small_and_then_estimated_from_few_records() {
    let mut region = Region::new();
    let size =
        |region: &Region| estimate_size(PARTITION, 1, 1_000, Wall(1), &region.store).unwrap();
    let value = || WriteOp::Put {
        value: vec![0; 1_000].into(),
        context: None,
    };
    region.write("set".to_owned(), members(0..100), false);
    region.write("counter".to_owned(), WriteOp::Add(1), false);
    region.write("deleted".to_owned(), value(), false);
    region.write("deleted".to_owned(), DELETE, false);
    region.write("cleared".to_owned(), members(0..3), false);
    region.write("cleared".to_owned(), CLEAR, false);
    assert_eq!(size(&region).keys, 2);
    for number in 0..20_000 {
        region.write(number.to_string(), value(), false);
    }
    region.store.passed.set(0);
    let size = size(&region);
    assert!((18_000..22_000).contains(&size.keys), "{size:?}");
    assert!((18_000_000..24_000_000).contains(&size.bytes), "{size:?}");
    assert!(region.store.passed.get() < 2_000);
}

#[test]
fn a_replica_that_is_being_deleted_or_copied_is_not_damaged() {
    use std::ops::ControlFlow;

    use crate::node::{Applier, SnapshotCursor, StoreOp, snapshot_chunk};
    use crate::state::audit;

    let mut region = Region::new();
    region.write("set".into(), members(0..25_000), false);
    region.machine.skip(Position { term: 1, index: 9 });
    let store = &mut region.store;
    region.machine.save(store);
    let audited =
        |store: &SlowStore| audit(PARTITION, 1, store, &mut |_| ControlFlow::Continue(()));
    let (chunk, _) = snapshot_chunk(PARTITION, 1, SnapshotCursor::default(), 1_000, store).unwrap();
    let (mut applier, _) = Applier::open(1, &[], &crate::Memory::default()).unwrap();
    let mut wipe = applier.begin_wipe(PARTITION).unwrap();
    for (space, name) in wipe.next_rows(store).unwrap() {
        store.set(space, name, None);
    }
    assert!(!wipe.is_done());
    assert_eq!(audited(store), Ok(()));
    let ops = vec![
        StoreOp::Clear(PARTITION),
        StoreOp::Install(PARTITION, chunk),
    ];
    applier.stage(ops, store).unwrap();
    assert_eq!(audited(store), Ok(()));
}

/// Whether the repair of a clear becomes a change of the region's own. It has applied the `known` changes.
fn logs_repair(ours: &Clear, theirs: Clear, known: Dot) -> bool {
    let mut region = Region::new();
    let key = RecordKey::new("k".into(), Element::Clear(Collection::Set));
    let ours = Record::Clear(ours.clone());

    let store = &mut region.store;
    let mut data = PartitionData::open(PARTITION, 1, store).unwrap();
    data.replace(&key, Some(&ours), Wall(0), store).unwrap();

    let mut coverage = data.state().coverage.clone();
    coverage.applied.add(known);
    data.adopt_coverage(&coverage, store).unwrap();
    data.save(store);
    region.machine = StateMachine::open(PARTITION, 1, store).unwrap();

    let mut sender = region.machine.state().coverage.clone();
    for dot in theirs.writers() {
        sender.applied.add(dot);
        sender
            .incarnations
            .insert(dot.origin.region, dot.origin.incarnation);
    }
    region.apply(&Command::Repair {
        records: vec![(key, Some(Record::Clear(theirs)))],
        sender,
        rules: rules(false),
    });
    region.machine.state().coverage.applied.get(ORIGIN) > 0
}

#[test]
fn a_clear_is_logged_as_repaired_only_if_no_log_will_bring_its_removals() {
    let dot = |region, number| Dot {
        origin: Origin {
            region: RegionId(region),
            incarnation: 1,
        },
        number,
    };
    let clear_by = |dot| Clear {
        dot,
        all: Observed::default(),
        trims: vec![Trim::writer(dot)],
    };
    let known = dot(3, 9);
    let old = clear_by(dot(3, 5));
    assert!(logs_repair(&old, clear_by(known), known));

    // The dot of the merged clear hides a writer that has not arrived.
    let mut later = clear_by(dot(2, 7));
    assert!(!logs_repair(&old, old.clone().merge(later.clone()), known));

    // The old copy changes only the dot, and drops what is observed twice.
    later.extend(old.clone());
    later.all.upto.add(dot(2, 6));
    later.all.ahead.insert(dot(2, 6));
    assert!(!logs_repair(&later, old, known));
}

impl Region {
    /// 5,000 values, ten counters from `n0` on, and the set `s` of 3,000 members.
    fn with_rare_keys(cluster_version: u16) -> Self {
        let mut region = Self::at_version(cluster_version);
        for number in 0..5_000 {
            let (value, context) = (Bytes::new(), None);
            region.write(format!("v{number}"), WriteOp::Put { value, context }, false);
        }
        for number in 0..10 {
            region.write(format!("n{number}"), WriteOp::Add(1), false);
        }
        region.write("s".to_owned(), members(0..3_000), false);
        region
    }

    /// How many keys all pages of a listing have, and how many entries of the store they have passed.
    fn listed(&self, listed: Listed, visits_max: usize) -> (usize, usize) {
        let mut query = KeyQuery {
            listed,
            prefix: Bytes::new(),
            from: Bytes::new(),
            limit: 1_000,
            bytes_max: 1 << 20,
            visits_max,
        };

        self.store.passed.set(0);
        let mut count = 0;
        loop {
            let page = super::keys(PARTITION, 1, &query, Wall(0), &self.store).unwrap();
            count += page.items.len();

            let Some(next) = page.next else {
                return (count, self.store.passed.get());
            };
            assert!(next > query.from, "each page gets further");
            query.from = next;
        }
    }

    /// The size of the set `s`, and how many entries of the store were passed for it.
    fn set_size(&self) -> (u64, usize) {
        self.store.passed.set(0);
        let size = super::size(
            PARTITION,
            &"s".into(),
            Collection::Set,
            Wall(0),
            &self.store,
        );
        (size.unwrap(), self.store.passed.get())
    }

    fn audit(&self) -> Result<(), StoreError> {
        let mut go_on = |_| std::ops::ControlFlow::Continue(());
        super::audit(PARTITION, 1, &self.store, &mut go_on)
    }
}

#[test]
fn a_listing_of_rare_keys_passes_few_others() {
    let region = Region::with_rare_keys(CLUSTER_VERSION);

    for (listed, expected) in [
        (Listed::Counters, 10),
        (Listed::Collections(Collection::Set), 1),
        (Listed::Collections(Collection::Map), 0),
        (Listed::Conflicts, 0),
    ] {
        let (count, passed) = region.listed(listed, 100_000);
        assert_eq!(count, expected, "{listed:?}");
        assert!(passed <= 100 * expected, "{listed:?} passes {passed}");

        assert_eq!(region.listed(listed, 1).0, expected, "{listed:?}");
    }
}

#[test]
fn a_size_is_counted_only_while_a_clear_is_not_swept() {
    let mut region = Region::with_rare_keys(CLUSTER_VERSION);
    let (add, remove) = (vec!["000001".into()], vec!["000002".into(), "x".into()]);
    region.write("s".to_owned(), WriteOp::ChangeSet { add, remove }, false);
    assert_eq!(region.set_size(), (2_999, 0));

    region.write("s".to_owned(), WriteOp::Clear(Collection::Set), false);
    region.write("s".to_owned(), members(0..7), false);
    assert_eq!(region.set_size().0, 7);

    while region.is_sweep_due() {
        region.apply(&Command::Sweep);
    }
    assert_eq!(region.set_size(), (7, 0));
    assert_eq!(region.audit(), Ok(()));
}

#[test]
fn the_keys_of_the_previous_release_are_indexed_in_steps_between_writes_and_restarts() {
    let mut region = Region::with_rare_keys(CLUSTER_VERSION_MIN);
    assert!(!region.machine.is_converting());
    region.apply(&Command::Raise {
        cluster_version: CLUSTER_VERSION,
    });

    // Steps end within the set, and members change on both sides of them.
    let mut steps = 0;
    while region.machine.is_converting() {
        assert_eq!(region.set_size().0, 3_000);
        assert_eq!(region.listed(Listed::Counters, 100_000).0, 10 + steps);

        let add = vec![format!("{:06}+", 2_999 - 100 * steps).into()];
        let remove = vec![format!("{:06}", 100 * steps).into()];
        region.write("s".to_owned(), WriteOp::ChangeSet { add, remove }, false);
        region.write(format!("later{steps}"), WriteOp::Add(1), false);

        region.machine.convert(400, &mut region.store).unwrap();
        region = region.reopened();
        steps += 1;
    }

    assert!(steps > 15, "{steps}");
    assert_eq!(region.set_size(), (3_000, 0));
    assert_eq!(region.listed(Listed::Counters, 100_000).0, 10 + steps);
    assert_eq!(region.audit(), Ok(()));
}

#[test]
fn an_audit_finds_that_the_index_lacks_a_key() {
    let mut region = Region::with_rare_keys(CLUSTER_VERSION);
    let prefix = super::names::key_index(PARTITION);

    let entries = Span::prefix(&prefix).after(&prefix);
    let first = super::index::names_in(ColumnFamily::Meta, &entries, 1, &region.store);
    region
        .store
        .set(ColumnFamily::Meta, first.unwrap().remove(0), None);
    assert!(region.audit().is_err());
}
