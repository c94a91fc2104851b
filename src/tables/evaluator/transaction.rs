//! A partition's side of two-phase commit. `docs/internals/tables.md` has the rules.

use serde::{Deserialize, Serialize};
use sterna_core::evaluation::EvalRound;
use sterna_core::state::tables;
use sterna_core::tables::{
    Action, ActionResult, Effect, ItemKey, LocalKey, TableOutcome, Transaction, TransactionId,
};
use sterna_core::{StoreError, Wall};

use super::overlay::{Overlay, decode_row, encode};
use super::retry::{remember, remembered};
use super::write::{are_done, evaluate};

/// Leaders recover a transaction that is open for this long. Safety does not depend on it.
const OVERDUE_MICROS: u64 = 5_000_000;
/// The most overdue transactions in one answer.
const OVERDUE_MAX: usize = 256;

/// What a partition stores of an open transaction.
#[derive(Serialize, Deserialize)]
pub(crate) enum Share {
    Prepared(Intents),
    /// The primary's decision. An abort needs none.
    Committed(Transaction),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Intents {
    pub(crate) transaction: Transaction,
    locks: Vec<LocalKey>,
    pub(crate) writes: Vec<Effect>,
}

impl Share {
    pub(crate) fn decode(row: &[u8]) -> Result<Self, StoreError> {
        decode_row(row)
    }

    fn load(id: TransactionId, view: &Overlay<'_>) -> Result<Option<Self>, StoreError> {
        view.local(&LocalKey::Transaction(id))
    }

    fn save(&self, id: TransactionId) -> Effect {
        Effect::Local(LocalKey::Transaction(id), Some(encode(self)))
    }
}

impl Intents {
    /// The effects that remove the intents.
    fn release(self) -> Vec<Effect> {
        let rows = self
            .locks
            .into_iter()
            .chain([LocalKey::Transaction(self.transaction.id)]);
        rows.map(|row| Effect::Local(row, None)).collect()
    }

    /// The effects that write and remove the intents. Their tables may have been dropped meanwhile.
    fn apply(mut self, view: &mut Overlay<'_>) -> Result<Vec<Effect>, StoreError> {
        let writes = std::mem::take(&mut self.writes);
        let mut effects = self.release();
        for write in writes {
            if let Effect::Item(key, _) = &write
                && let Some((name, generation, _)) = ItemKey::of_record(key)
                && !view.definition(name)?.table.version.has_dropped(generation)
            {
                effects.push(write);
            }
        }
        Ok(effects)
    }
}

pub(super) fn prepare(
    transaction: &Transaction,
    actions: &[Action],
    round: &EvalRound,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    let call = transaction.idempotency.key();
    if view.partition.number() == transaction.primary
        && let Some(earlier) = remembered(transaction.idempotency, view)?
    {
        return Ok(earlier);
    }
    let items = Vec::from_iter(actions.iter().map(|it| it.key.record(&it.table)));
    if let Some(first) = items.first()
        && view.lock_holder(first)? == Some(call)
    {
        return Ok(TableOutcome::InProgress);
    }
    let (outcome, writes) = evaluate(actions, round, view)?;
    let TableOutcome::Written(results) = outcome else {
        return Ok(outcome);
    };
    if are_done(&results) {
        let locks = Vec::from_iter(items.iter().map(LocalKey::lock));
        let lock = |row: &LocalKey| Effect::Local(row.clone(), Some(encode(&call)));
        let mut effects = Vec::from_iter(locks.iter().map(lock));
        let intents = Intents {
            transaction: transaction.clone(),
            locks,
            writes,
        };
        effects.push(Share::Prepared(intents).save(transaction.id));
        view.commit(effects);
    }
    Ok(TableOutcome::Prepared(results))
}

pub(super) fn dry_run(
    actions: &[Action],
    round: &EvalRound,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    let (outcome, _) = evaluate(actions, round, view)?;
    let TableOutcome::Written(results) = outcome else {
        return Ok(outcome);
    };
    Ok(TableOutcome::Prepared(results))
}

/// The outcome is that of the client's call, or [`TableOutcome::Done`] if the transaction was aborted because it took too long.
pub(super) fn decide(
    transaction: &Transaction,
    results: &[ActionResult],
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    let Transaction {
        id, idempotency, ..
    } = *transaction;
    if let Some(earlier) = remembered(idempotency, view)? {
        abort(id, view)?;
        return Ok(earlier);
    }
    let (outcome, mut effects) = match Share::load(id, view)? {
        // The response is forgotten after ten minutes, or when a clock jumps.
        Some(Share::Committed(_)) => return Ok(TableOutcome::Committed(id, results.to_vec())),
        Some(Share::Prepared(intents)) if are_done(results) => {
            let mut effects = intents.apply(view)?;
            effects.push(Effect::Redo(Some(id)));
            effects.push(Share::Committed(transaction.clone()).save(id));
            (TableOutcome::Committed(id, results.to_vec()), effects)
        }
        None if are_done(results) => return Ok(TableOutcome::Done),
        Some(Share::Prepared(intents)) => {
            (TableOutcome::Written(results.to_vec()), intents.release())
        }
        None => (TableOutcome::Written(results.to_vec()), Vec::new()),
    };
    effects.extend(remember(idempotency, &outcome));
    view.commit(effects);
    Ok(outcome)
}

pub(super) fn commit(
    id: TransactionId,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    if let Some(Share::Prepared(intents)) = Share::load(id, view)? {
        let has_writes = !intents.writes.is_empty();
        let mut effects = intents.apply(view)?;
        if has_writes {
            effects.push(Effect::Redo(Some(id)));
        }
        view.commit(effects);
    }
    Ok(TableOutcome::Done)
}

pub(super) fn abort(id: TransactionId, view: &mut Overlay<'_>) -> Result<TableOutcome, StoreError> {
    match Share::load(id, view)? {
        Some(Share::Committed(_)) => return Ok(TableOutcome::Committed(id, Vec::new())),
        Some(Share::Prepared(intents)) => view.commit(intents.release()),
        None => {}
    }
    Ok(TableOutcome::Done)
}

pub(super) fn forget(
    id: TransactionId,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    if let Some(Share::Committed(_)) = Share::load(id, view)? {
        view.commit(vec![Effect::Local(LocalKey::Transaction(id), None)]);
    }
    Ok(TableOutcome::Done)
}

pub(super) fn overdue(now: Wall, view: &Overlay<'_>) -> Result<TableOutcome, StoreError> {
    let open = tables::open_transactions(view.partition, view.store)?.into_iter();
    let old = open.filter(|(_, since)| now.0.abs_diff(since.0) >= OVERDUE_MICROS);
    let mut found = Vec::new();
    for (id, _) in old.take(OVERDUE_MAX) {
        if let Some(Share::Prepared(Intents { transaction, .. }) | Share::Committed(transaction)) =
            Share::load(id, view)?
        {
            found.push(transaction);
        }
    }
    Ok(TableOutcome::Overdue(found))
}
