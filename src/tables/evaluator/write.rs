//! Evaluates the actions of a write.

use sterna_core::StoreError;
use sterna_core::evaluation::EvalRound;
use sterna_core::tables::{Action, ActionResult, Definition, Effect, Idempotency, TableOutcome};

use super::overlay::Overlay;
use super::retry::{abridge, remember, remembered, unabridge};
use super::{action, fill};

/// The most bytes that a task may read, or write and return. The items of a transaction may have 4 MB, and their encoding takes more.
const TASK_BYTES_MAX: usize = 8 << 20;

/// Writes in one log entry, unless an earlier attempt has an outcome.
pub(super) fn at_once(
    actions: &[Action],
    idempotency: Option<Idempotency>,
    round: &EvalRound,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    if let Some(idempotency) = idempotency
        && let Some(earlier) = remembered(idempotency, view)?
    {
        return unabridge(idempotency, earlier, actions, view);
    }
    let (outcome, mut effects) = evaluate(actions, round, view)?;

    // A transaction over several partitions may build on this one. Batches have no idempotency key, and need not stay whole.
    let is_only_partition = matches!(view.partition.own_place(), Some((_, 1)));
    if effects.len() > 1 && idempotency.is_some() && !is_only_partition {
        effects.push(Effect::Redo(None));
    }

    if let Some(idempotency) = idempotency {
        let mut kept = outcome.clone();
        if let [action] = actions {
            let definition = view.definition(&action.table.name)?;
            effects.extend(abridge(idempotency, &mut kept, &definition));
        }
        effects.extend(remember(idempotency, &kept));
    }
    view.commit(effects);
    Ok(outcome)
}

/// Evaluates actions. They have effects only if all are possible.
pub(super) fn evaluate(
    actions: &[Action],
    round: &EvalRound,
    view: &mut Overlay<'_>,
) -> Result<(TableOutcome, Vec<Effect>), StoreError> {
    let (mut results, mut effects, mut bytes) = (Vec::new(), Vec::new(), 0);
    let bytes_max = TASK_BYTES_MAX.min(round.effects_bytes_max);
    let mut read_bytes = 0;
    for action in actions {
        let definition = view.definition(&action.table.name)?;
        let is_hidden = action.table.version.revision == 0;
        if !is_hidden && definition.table.version != action.table.version {
            return Ok((
                TableOutcome::Definition(Definition::clone(&definition)),
                Vec::new(),
            ));
        }
        if let Some(refusal) = fill::write_refusal(&action.table, view)? {
            return Ok((refusal, Vec::new()));
        }

        let read_before = view.read_bytes;
        let (result, effect) = action::evaluate(action, &definition, view)?;
        // A write must not fail only because it asks for its capacity.
        if !action::is_blind(action) {
            read_bytes += view.read_bytes - read_before;
        }

        if round.is_space_low && matches!(effect, Some(Effect::Item(_, Some(_)))) {
            return Ok((TableOutcome::DiskFull, Vec::new()));
        }
        bytes += result.size() + effect.as_ref().map_or(0, Effect::size);
        if bytes > bytes_max || read_bytes > TASK_BYTES_MAX {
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

pub(super) fn are_done(results: &[ActionResult]) -> bool {
    results.iter().all(ActionResult::is_done)
}
