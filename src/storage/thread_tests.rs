//! Tests of a store with several threads that stage and evaluate.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use sterna_consensus::{Entry, Payload};
use sterna_core::evaluation::{
    Access, CommandBatch, EFFECTS_BYTES_MAX, EvalRound, Evaluated, EvictionWork, RegionRank, Reply,
    RoundOutcome, Statement, Task, TaskOutcome,
};
use sterna_core::node::{Applied, Applier, Input, StoreOp, encode};
use sterna_core::state::KeyTime;
use sterna_core::state::purge::SetAside;
use sterna_core::{
    CLUSTER_VERSION, ColumnFamily, Command, KeyspaceId, KeyspaceKind, Memory, Origin, PartitionId,
    Read, RegionId, Rules, Slot, Span, Timestamp, Write, WriteOp,
};
use tokio::sync::mpsc::Receiver;

use super::tests::{options, seeded_rng, start, wait_until};
use crate::open::{IDENTITY, StoreOptions, WhenDamaged};
use crate::threads::Cores;
use crate::workers::Store;

pub(super) const ORIGIN: Origin = Origin {
    region: RegionId(1),
    incarnation: 1,
};

fn partitions() -> Vec<PartitionId> {
    let keyspace = KeyspaceId(7);
    let indexes = PartitionId::indexes(KeyspaceKind::Redis, 8);
    let partitions = indexes.map(|index| PartitionId { keyspace, index });
    partitions.collect()
}

/// Runs a test on a store with eight cores.
fn with_store(test: impl FnOnce(&Store, &mut Receiver<Input>)) {
    let directory = tempfile::tempdir().unwrap();
    let options = StoreOptions {
        own_partitions: partitions(),
        cores: Cores::for_tests(8),
        ..options(WhenDamaged::Refuse)
    };
    let (store, _, mut events) = start(directory.path(), options);
    test(&store, &mut events);
    store.close();
}

fn random_writes(rng: &mut fastrand::Rng, micros: u64) -> Command {
    let write = |_| {
        let (value, context) = (Bytes::from(rng.u64(..).to_string()), None);
        let op = match rng.u8(..3) {
            0 => WriteOp::Put { value, context },
            1 => WriteOp::Delete { context },
            _ => WriteOp::Add(1),
        };
        Write::new(rng.u8(..20).to_string().into(), op)
    };
    Command::Write {
        clock: Timestamp { micros, logical: 0 },
        rules: Rules {
            has_siblings: false,
            siblings_max: 1,
            siblings_bytes_max: 1 << 20,
            conflicts_kept_s: 0,
        },
        writes: (0..5).map(write).collect(),
    }
}

fn contents(store: &impl Read) -> Vec<(ColumnFamily, Vec<u8>, Bytes)> {
    let mut found = Vec::new();
    for space in ColumnFamily::ALL {
        let mut visit = |name: &[u8], value: &Bytes| {
            found.extend((name != IDENTITY).then(|| (space, name.to_vec(), value.clone())));
            ControlFlow::Continue(())
        };
        store.range(space, &Span::prefix(&[]), &mut visit).unwrap();
    }
    found
}

#[test]
fn an_idle_writer_converts_what_was_stored_before_head_rows() {
    let (partition, rng) = (partitions()[0], &mut fastrand::Rng::with_seed(1));
    let entry = |command| Entry {
        term: 1,
        payload: Payload::Command(encode(&command)),
    };
    let writes = (1..50).map(|micros| random_writes(rng, micros));
    let commands = [Command::StartIncarnation { origin: ORIGIN }]
        .into_iter()
        .chain(writes);
    let entries = commands
        .chain([Command::Raise {
            cluster_version: CLUSTER_VERSION,
        }])
        .map(entry);
    let (ops, mut model) = (
        vec![StoreOp::Apply(partition, 1, entries.collect())],
        Memory::default(),
    );
    let (mut applier, _) = Applier::open(16, &[partition], &model).unwrap();
    applier.stage(ops.clone(), &mut model).unwrap();
    assert!(applier.is_converting());
    applier.convert(usize::MAX, &mut model).unwrap();
    with_store(|store, _| {
        store.submit(ops);
        wait_until(|| contents(&*store.shared.snapshots.load()) == contents(&model));
    });
}

#[test]
fn a_purge_asks_before_each_store_that_it_deletes_and_a_cancel_saves_the_rest() {
    let directory = tempfile::tempdir().unwrap();
    let (store, _, events) = start(directory.path(), options(WhenDamaged::Refuse));
    drop(events);

    let stores = ["store.damaged-1", "store.damaged-2"].map(|it| directory.path().join(it));
    for path in &stores {
        std::fs::create_dir(path).unwrap();
    }
    let kept = || stores.iter().filter(|it| it.exists()).count();
    let await_question = || {
        wait_until(|| {
            store.purge(7);
            store.awaits_purge_confirmation(7)
        });
    };

    await_question();
    assert_eq!(kept(), 2);

    store.confirm_purge(7, SetAside::Delete);
    await_question();
    assert_eq!(kept(), 1);

    // The leader has not heard of the cancel yet, and the confirmation was under way.
    store.cancel_purges(7);
    store.purge(7);
    store.confirm_purge(7, SetAside::Delete);
    store.close();
    assert_eq!(kept(), 1);
}

#[test]
fn several_threads_stage_the_same_as_one() {
    let (rng, mut model) = (&mut seeded_rng(), Memory::default());
    let (mut serial, _) = Applier::open(16, &partitions(), &model).unwrap();
    let mut last = BTreeMap::new();
    let mut op = |rng: &mut fastrand::Rng| {
        let partition = rng.choice(partitions()).unwrap();
        let index: &mut u64 = last.entry(partition).or_default();
        *index += 1;
        let command = match *index {
            1 => Command::StartIncarnation { origin: ORIGIN },
            index => random_writes(rng, index),
        };
        let payload = Payload::Command(encode(&command));
        StoreOp::Apply(partition, *index, vec![Entry { term: 1, payload }])
    };
    let describe = |mut applied: Vec<Applied>| {
        applied.sort_by_key(|it| it.partition);
        format!("{applied:?}")
    };
    with_store(|store, events| {
        for batch in 1..=40 {
            let ops: Vec<StoreOp> = (0..rng.usize(1..20)).map(|_| op(rng)).collect();
            store.submit(ops.clone());
            let Some(Input::Applied(applied)) = events.blocking_recv() else {
                panic!("nothing was applied");
            };
            let wanted = serial.stage(ops, &mut model).unwrap();
            assert_eq!(describe(applied), describe(wanted));
            assert_eq!(store.stats().commits, batch);
        }
        assert_eq!(contents(&*store.shared.snapshots.load()), contents(&model));
    });
}

/// A round that increments a key. The store does not have the effects of earlier rounds.
pub(super) fn increment_round(key: String) -> Box<EvalRound> {
    let statement = Statement {
        database: 0,
        watched: None,
        commands: vec![vec!["INCR".into(), key.into()]],
    };
    Box::new(EvalRound {
        region: RegionId(1),
        tasks: vec![Task::commands(CommandBatch {
            protocol: 2,
            access: Access::default(),
            may_wait: false,
            statements: [statement].into(),
        })],
        cluster_version: CLUSTER_VERSION,
        time: KeyTime::default(),
        changed: Some(Vec::new()),
        applied: 0,
        merged: Vec::new(),
        unmerged: None,
        cancelled: Vec::new(),
        earliest_expiry: sterna_core::Wall(0),
        sweep: None,
        is_single_region: false,
        rank: RegionRank::ALONE,
        has_ordered_lists: false,
        is_space_low: false,
        key_bytes_max: 100,
        value_bytes_max: 100,
        effects_bytes_max: EFFECTS_BYTES_MAX,
        cache: EvictionWork::default(),
    })
}

#[test]
fn a_partition_stays_with_its_evaluator_until_the_node_no_longer_leads_it() {
    with_store(|store, events| {
        let mut number = 0;
        let mut increment = |partition: PartitionId| {
            let mut keys = (0_u32..).map(|key| key.to_string());
            let key = keys.find(|key| Slot::of(key.as_bytes()).partition(8) == partition.number());
            number += 1;
            store.evaluate(number, partition, increment_round(key.unwrap()));
            match events.blocking_recv() {
                Some(Input::Evaluated(_, _, RoundOutcome::Evaluated(found))) => found.results,
                other => panic!("{other:?}"),
            }
        };
        let reply = |sum| {
            let replies = vec![Reply::Integer(sum)];
            [Evaluated::Done(TaskOutcome::Replies(replies))]
        };
        for sum in 1..=3 {
            for partition in partitions() {
                assert_eq!(increment(partition), reply(sum));
            }
        }
        let [kept, lost] = [0, 1].map(|number| partitions()[number]);
        store.retain_evaluated(|partition| partition != lost);
        assert_eq!(
            (increment(kept), increment(lost)),
            (reply(4).into(), reply(1).into())
        );

        let used = || store.evaluators.budget.used.load(Relaxed);
        assert!(used() > 0);
        store.retain_evaluated(|_| false);
        wait_until(|| used() == 0);
    });
}
