//! Evaluates the writes of a partition on its leader, so that the log has only their effects.

mod action;
mod catalog;
mod fill;
mod overlay;
mod retry;
mod transaction;
mod write;

use std::collections::BTreeMap;

use sterna_core::evaluation::{
    EvalRound, Evaluate, Evaluated, Evaluation, Job, RoundOutcome, Task, TaskOutcome,
};
use sterna_core::state::Sweepable;
use sterna_core::tables::{Effect, ItemKey, TableOutcome, TableTask};
use sterna_core::{PartitionId, Read, RecordKey, StoreError};

use overlay::{Overlay, Unapplied};

pub(crate) use transaction::Share;

/// The most tables in a keyspace.
pub(crate) const TABLES_MAX: u32 = 10_000;
/// A round takes no further tasks once its effects exceed `effects_bytes_max / EFFECTS_FULL_DIVISOR`.
const EFFECTS_FULL_DIVISOR: usize = 12;
/// A round does nothing further after reading this many bytes, because merges and other partitions wait for it.
const READ_BYTES_FULL: usize = 8 << 20;
/// The most items that expire in one round.
const EXPIRED_MAX: usize = 256;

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
    match task {
        TableTask::Write(actions, idempotency) => {
            write::at_once(actions, *idempotency, round, view)
        }
        TableTask::Define(wanted) => catalog::define(wanted, round, view),
        TableTask::Adopt(definition) => catalog::adopt(definition.clone(), view),
        TableTask::Drop(wanted) => catalog::drop_table(wanted, round, view),
        TableTask::TakeMandate(ticket) => catalog::take_mandate(*ticket, round, view),
        TableTask::Fill(task) => fill::decide(task, round, view),
        TableTask::ClaimToken(claim) => retry::claim(*claim, round, view),
        TableTask::ReleaseToken(claim) => retry::release(*claim, round, view),
        TableTask::Resign => catalog::resign(view),
        TableTask::Prepare(transaction, actions) => {
            transaction::prepare(transaction, actions, round, view)
        }
        TableTask::Decide(transaction, results) => transaction::decide(transaction, results, view),
        TableTask::DryRun(actions) => transaction::dry_run(actions, round, view),
        TableTask::Commit(id) => transaction::commit(*id, view),
        TableTask::Abort(id) => transaction::abort(*id, view),
        TableTask::Forget(id) => transaction::forget(*id, view),
        TableTask::FindOverdue => transaction::overdue(round.time.now, view),
    }
}

/// Deletes the next items whose time has passed, and returns their number.
fn expire(sweepable: &Sweepable, view: &mut Overlay<'_>) -> Result<usize, StoreError> {
    let mut effects = Vec::new();
    for deadline in sweepable.due(view.partition, None, EXPIRED_MAX, view.store)? {
        // The row may be outdated: by a write that is not applied, or by a definition whose rebuild has not reached it.
        if view.read_bytes <= READ_BYTES_FULL
            && let Some(key) = RecordKey::of_stored(&deadline.key)
            && view.lock_holder(&key)?.is_none()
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
