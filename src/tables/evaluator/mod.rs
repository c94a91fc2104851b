//! Evaluates the writes of a partition on its leader, so that the log has only their effects.

mod action;
mod overlay;

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::evaluation::{
    EvalRound, Evaluate, Evaluated, Evaluation, Job, RoundOutcome, Task, TaskOutcome,
};
use sterna_core::state::{Sweepable, tables};
use sterna_core::tables::{
    Action, ActionResult, Definition, Effect, Idempotency, ItemKey, TableOutcome, TableTask,
    TableVersion,
};
use sterna_core::{PartitionId, Read, RecordKey, StoreError, codec};

use overlay::{Overlay, Unapplied};

/// The most tables in a keyspace.
pub(crate) const TABLES_MAX: u32 = 10_000;
/// The most bytes that a task may read, or write and return. The items of a transaction may have 4 MB, and their encoding takes more.
const TASK_BYTES_MAX: usize = 8 << 20;
/// A round takes no further tasks once its effects exceed `effects_bytes_max / EFFECTS_FULL_DIVISOR`.
const EFFECTS_FULL_DIVISOR: usize = 12;
/// A round does nothing further after reading this many bytes, because merges and other partitions wait for it.
const READ_BYTES_FULL: usize = 8 << 20;
/// The most items that expire in one round.
const EXPIRED_MAX: usize = 256;
/// These bits of a revision come from its request. While the deciding region changes, two regions may both make the next revision.
const REVISION_REQUEST_BITS: u32 = 0x3ff;
/// The format version of remembered responses.
const RESPONSE_VERSION: u8 = 1;

/// Evaluates rounds. It remembers only its effects that the store does not have yet.
#[derive(Debug, Default)]
pub struct Evaluator {
    unapplied: BTreeMap<PartitionId, Unapplied>,
    expired_items: u64,
}

impl Evaluator {
    /// Forgets a partition that the node no longer leads.
    pub fn forget(&mut self, partition: PartitionId) {
        self.unapplied.remove(&partition);
    }

    /// How many expired items this evaluator has deleted.
    pub fn expired_items(&self) -> u64 {
        self.expired_items
    }
}

impl Evaluate for Evaluator {
    fn evaluate(
        &mut self,
        partition: PartitionId,
        number: u64,
        round: EvalRound,
        store: &dyn Read,
    ) -> Result<RoundOutcome, StoreError> {
        let unapplied = self.unapplied.entry(partition).or_default();
        unapplied.forget_up_to(if round.changed.is_some() {
            round.applied
        } else {
            u64::MAX
        });
        let mut view = Overlay::new(partition, number, unapplied, store);
        let mut evaluation = Evaluation::default();
        if let Some(sweepable) = &round.sweep {
            let expired = expire(sweepable, &mut view)?;
            self.expired_items += expired as u64;
            evaluation
                .jobs
                .0
                .extend((expired > 0).then_some(Job::Sweep));
        }
        for task in &round.tasks {
            let outcome = if let Task::Table(task) = task {
                TaskOutcome::Table(Box::new(run(task, &round, &mut view)?))
            } else {
                // Routing refuses these in a keyspace for tables.
                TaskOutcome::SendAgain
            };
            evaluation.results.push(Evaluated::Done(outcome));
            if view.written_bytes > round.effects_bytes_max / EFFECTS_FULL_DIVISOR
                || view.read_bytes > READ_BYTES_FULL
            {
                break;
            }
        }
        evaluation.writes = view.writes;
        Ok(RoundOutcome::Evaluated(evaluation))
    }
}

fn run(
    task: &TableTask,
    round: &EvalRound,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    let wanted = match task {
        TableTask::Write(actions, None) => {
            let (outcome, effects) = write(actions, round, view)?;
            view.commit(effects);
            return Ok(outcome);
        }
        TableTask::Write(actions, Some(idempotency)) => {
            return write_once(actions, *idempotency, round, view);
        }
        TableTask::Define(wanted) | TableTask::Adopt(wanted) | TableTask::Drop(wanted) => wanted,
    };
    let (present, mut next) = (view.definition(&wanted.table.name)?, wanted.clone());
    let version = present.table.version;
    if !matches!(task, TableTask::Adopt(_)) && wanted.table.version != version {
        return Ok(TableOutcome::Definition(Definition::clone(&present)));
    }
    if matches!(task, TableTask::Drop(_)) {
        next.table.version.revision = TableVersion::DROPPING;
    } else if matches!(task, TableTask::Define(_)) {
        if round.is_space_low && !wanted.schema.indexes.is_subset(&present.schema.indexes) {
            return Ok(TableOutcome::DiskFull);
        }
        if !version.is_live() && tables::table_count(view.partition, view.store)? >= TABLES_MAX {
            return Ok(TableOutcome::TooManyTables);
        }
        next.table.version = next_version(version, wanted.request);
        next.created = if version.is_live() {
            present.created
        } else {
            round.time.now
        };
    }
    if next.table.version <= version {
        return Ok(TableOutcome::Definition(Definition::clone(&present)));
    }
    view.commit(vec![Effect::Define(next.clone())]);
    Ok(TableOutcome::Definition(next))
}

/// The next revision of a table that exists, or else a new generation.
fn next_version(present: TableVersion, request: u128) -> TableVersion {
    let (generation, revision) = if present.is_live() {
        (present.generation, present.revision)
    } else {
        (present.generation + 1, 0)
    };
    let low_bits = u32::try_from(request & u128::from(REVISION_REQUEST_BITS)).unwrap_or(0);
    let revision = (revision | REVISION_REQUEST_BITS).saturating_add(1 + low_bits);
    TableVersion {
        generation,
        revision: revision.min(TableVersion::DROPPING - 1),
    }
}

/// Repeats the outcome of an earlier attempt, or else writes and remembers the outcome.
fn write_once(
    actions: &[Action],
    idempotency: Idempotency,
    round: &EvalRound,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    let Idempotency {
        request,
        is_retry,
        token,
    } = idempotency;
    let (success_id, hash) = token.unwrap_or((request, 0));
    for id in [request].into_iter().chain(token.map(|(id, _)| id)) {
        if let Some(response) = view.response(id)? {
            let decoded = codec::decode::<(u64, TableOutcome)>(RESPONSE_VERSION, &response);
            let what = || "the response to a write".to_owned();
            let (known, outcome) = decoded.map_err(|cause| StoreError::Newer {
                what: what(),
                cause,
            })?;
            return Ok(if known == hash {
                outcome
            } else {
                TableOutcome::TokenReused
            });
        }
    }
    let (outcome, mut effects) = write(actions, round, view)?;
    let id = match &outcome {
        TableOutcome::Written(results) if are_done(results) => Some(success_id),
        TableOutcome::Written(_) | TableOutcome::TooLarge(_) => is_retry.then_some(request),
        // These are retried.
        TableOutcome::Definition(_)
        | TableOutcome::DiskFull
        | TableOutcome::TokenReused
        | TableOutcome::TooManyTables => None,
    };
    // Encoding our own types cannot fail.
    let response =
        || Bytes::from(codec::encode(RESPONSE_VERSION, &(hash, &outcome)).unwrap_or_default());
    effects.extend(id.map(|id| Effect::Remember(id, response())));
    view.commit(effects);
    Ok(outcome)
}

/// Evaluates actions. They have effects only if all are possible.
fn write(
    actions: &[Action],
    round: &EvalRound,
    view: &mut Overlay<'_>,
) -> Result<(TableOutcome, Vec<Effect>), StoreError> {
    let (mut results, mut effects, mut bytes) = (Vec::new(), Vec::new(), 0);
    let bytes_max = TASK_BYTES_MAX.min(round.effects_bytes_max);
    let read_before = view.read_bytes;
    for action in actions {
        let definition = view.definition(&action.table.name)?;
        if definition.table.version != action.table.version {
            return Ok((
                TableOutcome::Definition(Definition::clone(&definition)),
                Vec::new(),
            ));
        }
        let (result, effect) = action::evaluate(action, &definition.schema, view)?;
        if round.is_space_low && matches!(effect, Some(Effect::Item(_, Some(_)))) {
            return Ok((TableOutcome::DiskFull, Vec::new()));
        }
        if let ActionResult::Done {
            attributes: Some(item),
            ..
        }
        | ActionResult::ConditionFailed(Some(item)) = &result
        {
            bytes += item.len();
        }
        bytes += effect.as_ref().map_or(0, Effect::size);
        if bytes > bytes_max || view.read_bytes - read_before > TASK_BYTES_MAX {
            return Ok((TableOutcome::TooLarge(bytes_max), Vec::new()));
        }
        results.push(result);
        effects.extend(effect);
    }
    if !are_done(&results) {
        effects.clear();
    }
    Ok((TableOutcome::Written(results), effects))
}

fn are_done(results: &[ActionResult]) -> bool {
    results
        .iter()
        .all(|result| matches!(result, ActionResult::Done { .. }))
}

/// Deletes the next items whose time has passed, and returns their number.
fn expire(sweepable: &Sweepable, view: &mut Overlay<'_>) -> Result<usize, StoreError> {
    let mut effects = Vec::new();
    for deadline in sweepable.due(view.partition, None, EXPIRED_MAX, view.store)? {
        // The row may be outdated: by a write that is not applied, or by a definition whose rebuild has not reached it.
        if view.read_bytes <= READ_BYTES_FULL
            && let Some(key) = RecordKey::of_stored(&deadline.key)
            && let Some((item, written)) = view.unchanged_item(&key)?
            && let Some((name, generation, _)) = ItemKey::of_record(&key)
            && let definition = view.definition(name)?
            && !definition.table.version.has_dropped(generation)
            && definition.schema.deadline(&item, written) == Some(deadline.at)
        {
            effects.push(Effect::Expire(key));
        }
    }
    let count = effects.len();
    view.commit(effects);
    Ok(count)
}
