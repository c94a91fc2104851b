//! Sends commands to the real evaluator, and reads the replies.

use bytes::Bytes;
use sterna_core::evaluation::{
    Access, CommandBatch, EvalRound, Evaluate as _, Evaluated, Evaluation, RegionRank, Statement,
    Task, TaskOutcome,
};
use sterna_core::state::KeyTime;
use sterna_core::{CLUSTER_VERSION, Memory, PartitionId, RegionId};
use sterna_evaluator::Evaluator;
use sterna_wire::resp::encode_all;

use crate::network::{KEYSPACE, SimResult, text};

use super::commands::{KEYS, keys_of};
use super::history::Seen;
use super::view::{Replies, View, Words, words};

/// That of a keyspace with `partitions = 1`, which may be a cache.
pub(super) const PARTITION: PartitionId = PartitionId {
    keyspace: KEYSPACE,
    index: 0x8001,
};

/// A round without command batches, for an evaluator that knows nothing yet.
pub(crate) fn round(region: RegionId, time: KeyTime) -> EvalRound {
    EvalRound {
        region,
        tasks: Vec::new(),
        cluster_version: CLUSTER_VERSION,
        time,
        changed: None,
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
        cache: sterna_core::evaluation::EvictionWork::default(),
        key_bytes_max: 100,
        value_bytes_max: 20_000,
        effects_bytes_max: sterna_core::evaluation::EFFECTS_BYTES_MAX,
    }
}

/// Commands, one after the other or as a transaction.
pub(super) fn batch(commands: impl IntoIterator<Item = Vec<Bytes>>, kind: Kind) -> Task {
    let statement = |watched, commands| Statement {
        database: 0,
        watched,
        commands,
    };
    let commands = commands.into_iter();
    Task::commands(CommandBatch {
        protocol: 2,
        access: Access::default(),
        may_wait: false,
        statements: match kind {
            Kind::Pipeline => commands.map(|one| statement(None, vec![one])).collect(),
            Kind::Transaction => [statement(Some(Vec::new()), commands.collect())].into(),
        },
    })
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Kind {
    Pipeline,
    Transaction,
}

fn bytes(command: Words) -> Vec<Bytes> {
    command.into_iter().map(Bytes::from).collect()
}

/// A command batch that also reads the keys of each command, before and after it.
pub(super) fn observed(commands: &[Words], kind: Kind) -> Task {
    let all = commands.iter().flat_map(|command| {
        let reads = || keys_of(command).into_iter().flat_map(View::commands);
        reads().chain([command.clone()]).chain(reads())
    });
    batch(all.map(bytes), kind)
}

/// Reads the reply to [`observed`].
pub(super) fn seen(commands: &[Words], kind: Kind, reply: &Bytes) -> SimResult<Vec<Seen>> {
    let mut replies = Replies::new(reply);
    if kind == Kind::Transaction {
        replies.enter();
    }
    let mut seen = Vec::new();
    for command in commands {
        let keys = keys_of(command);
        let before = keys.iter().map(|_| View::parse(&mut replies));
        let before = before.collect::<SimResult<Vec<View>>>()?;
        replies.next()?;
        for (key, before) in keys.into_iter().zip(before) {
            seen.push(Seen {
                key,
                command: command.clone(),
                is_blind: false,
                before,
                after: View::parse(&mut replies)?,
            });
        }
    }
    Ok(seen)
}

/// Evaluates a round that need not wait for earlier ones.
pub(super) fn evaluate(
    evaluator: &mut Evaluator,
    number: u64,
    round: EvalRound,
    store: &Memory,
) -> SimResult<Evaluation> {
    let outcome = evaluator.evaluate(PARTITION, number, round, store);
    Ok(outcome
        .map_err(text)?
        .evaluation()
        .ok_or("a batch is postponed")?)
}

/// The reply to the only command batch of a round.
pub(super) fn reply(results: Vec<Evaluated>) -> SimResult<Bytes> {
    match <[Evaluated; 1]>::try_from(results) {
        Ok([Evaluated::Done(TaskOutcome::Replies(replies))]) => Ok(encode_all(&replies, 2)),
        other => Err(format!("a program was not done: {other:?}")),
    }
}

/// What an evaluator shows of each of [`KEYS`]. `SCAN` and `DBSIZE` must agree.
pub(super) fn views(
    evaluator: &mut Evaluator,
    mut round: EvalRound,
    store: &Memory,
) -> SimResult<Vec<View>> {
    // First, because keys that were read are in the cache.
    let on_all_keys = ["DBSIZE", "SCAN 0 COUNT 100"].map(words);
    let reads = KEYS.into_iter().flat_map(View::commands);
    let batch = batch(
        on_all_keys.into_iter().chain(reads).map(bytes),
        Kind::Pipeline,
    );
    round.tasks = vec![batch];
    // The keyspace may be a cache. For reads, that only makes the count look out for incomplete keys.
    round.cache.eviction = sterna_core::Eviction::AllKeys;
    let reply = reply(evaluate(evaluator, u64::MAX, round, store)?.results)?;
    let mut replies = Replies::new(&reply);
    let (counted, listed) = (replies.next()?.concat(), replies.next()?);
    // The first word is the cursor.
    if counted != listed.iter().skip(1).count().to_string() {
        return Err(format!("K1: SCAN has {listed:?}, and DBSIZE is {counted}"));
    }
    let view = |key| {
        let view = View::parse(&mut replies)?;
        if listed.contains(&key) == view.key_type.is_some() {
            Ok(view)
        } else {
            Err(format!("K1: SCAN has {listed:?}, and {key} is `{view}`"))
        }
    };
    KEYS.into_iter().map(view).collect()
}

/// What a new leader would show of each of [`KEYS`].
pub(super) fn stored(store: &Memory, time: KeyTime) -> SimResult<Vec<View>> {
    views(&mut Evaluator::default(), round(RegionId(1), time), store)
}

/// The replies of a new leader to commands, as they are sent.
pub(super) fn ask(store: &Memory, time: KeyTime, commands: &[Words]) -> SimResult<Bytes> {
    let round = EvalRound {
        tasks: vec![batch(commands.iter().cloned().map(bytes), Kind::Pipeline)],
        ..round(RegionId(1), time)
    };
    reply(evaluate(&mut Evaluator::default(), 1, round, store)?.results)
}

/// Compares two results of [`views`].
pub(super) fn compare(expected: &[View], found: &[View], what: &str) -> SimResult {
    let mut all = KEYS.iter().zip(expected.iter().zip(found));
    match all.find(|(_, (expected, found))| expected != found) {
        Some((key, (expected, found))) => {
            Err(format!("{what}: {key} is `{found}`, not `{expected}`"))
        }
        None => Ok(()),
    }
}
