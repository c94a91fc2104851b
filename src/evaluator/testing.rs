//! The set-up that unit tests share.

use bytes::Bytes;
use sterna_core::evaluation::{
    Access, CommandBatch, EFFECTS_BYTES_MAX, EvalRound, Evaluate as _, Evaluation, EvictionWork,
    RegionRank, Statement, Task,
};
use sterna_core::state::KeyTime;
use sterna_core::{CLUSTER_VERSION, KeyspaceId, Memory, PartitionId, RegionId, Wall};

use crate::Evaluator;

pub(crate) const PARTITION: PartitionId = PartitionId {
    keyspace: KeyspaceId(1),
    index: PartitionId::ONLY,
};

/// A command outside a transaction.
pub(crate) fn alone(command: Vec<Bytes>) -> Statement {
    Statement {
        database: 0,
        watched: None,
        commands: vec![command],
    }
}

pub(crate) fn batch(statements: impl IntoIterator<Item = Statement>) -> CommandBatch {
    CommandBatch {
        protocol: 2,
        access: Access::default(),
        may_wait: false,
        statements: statements.into_iter().collect(),
    }
}

pub(crate) fn round_of(tasks: Vec<Task>) -> EvalRound {
    EvalRound {
        tasks,
        region: RegionId(1),
        cluster_version: CLUSTER_VERSION,
        time: KeyTime::default(),
        changed: None,
        applied: 0,
        merged: Vec::new(),
        unmerged: None,
        cancelled: Vec::new(),
        earliest_expiry: Wall(0),
        sweep: None,
        is_single_region: false,
        rank: RegionRank::ALONE,
        has_ordered_lists: false,
        is_space_low: false,
        cache: EvictionWork::default(),
        key_bytes_max: 100,
        value_bytes_max: 100,
        effects_bytes_max: EFFECTS_BYTES_MAX,
    }
}

pub(crate) fn on_empty_store(evaluator: &mut Evaluator, round: EvalRound) -> Evaluation {
    let outcome = evaluator.evaluate(PARTITION, 1, round, &Memory::default());
    outcome.unwrap().evaluation().unwrap()
}
