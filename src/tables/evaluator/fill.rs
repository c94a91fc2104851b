//! Decides about [fills](FillId), and says which writes their generations take.

use std::sync::Arc;

use sterna_core::evaluation::EvalRound;
use sterna_core::state::tables;
use sterna_core::tables::{
    Definition, Effect, FillId, FillRecord, FillTask, TableData, TableOutcome, TableRead, TableRef,
    TableVersion,
};
use sterna_core::{Span, StoreError, Wall};

use crate::Table;

use super::overlay::Overlay;
use super::{TABLES_MAX, catalog};

/// A fill is abandoned if its restore has not renewed it for six hours.
const LEASE_MICROS: u64 = 6 * 3_600 * 1_000_000;
/// The most leases that one task looks at.
const LEASES_MAX: usize = 256;
/// A delayed request is recognized if its fill is at most this many before the present table.
const EARLIER_FILLS_MAX: u64 = 16;
/// A generation is the timestamp of its definition, and regions hold back timestamps from the future. This one is in the year 2001.
const GENERATION_MAX: u64 = 1_000_000 * FillId::GENERATION_STEP;

pub(super) fn decide(
    task: &FillTask,
    round: &EvalRound,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    if let lack @ TableOutcome::NoMandate(_) = catalog::take_mandate(None, round, view)? {
        return Ok(lack);
    }

    let now = round.time.now;
    match task {
        FillTask::Begin(wanted) => begin(wanted, now, view),
        FillTask::Renew(table, restore) => match find(table, *restore, view)? {
            Some(state) if state.table.version.is_live() => renew(&state, now, view),
            Some(_) | None => Ok(TableOutcome::FillEnded),
        },
        FillTask::Switch(table, restore, sealed) => match find(table, *restore, view)? {
            Some(state) => switch(table, &state, *sealed, now, view),
            None => Ok(TableOutcome::FillEnded),
        },
        FillTask::Abandon(table, restore) => match find(table, *restore, view)? {
            Some(state) => abandon(&state, view),
            None => Ok(TableOutcome::FillEnded),
        },
        FillTask::Expire => expire(now, view),
    }
}

/// What a partition writes together with the first definition of a generation.
pub(super) fn switch_effects(
    table: &TableRef,
    view: &mut Overlay<'_>,
) -> Result<Vec<Effect>, StoreError> {
    let Some(fill) = FillId::of(&table.name, table.version.generation) else {
        return Ok(Vec::new());
    };

    let mut records = vec![fill.record(FillRecord::Switch, TableVersion::DROPPED)];
    let state = view.definition(&fill.name(FillRecord::State))?;
    if state.table.version.is_live() {
        records.push(ended(&state, FillId::SWITCHED));
    }
    Ok(records.into_iter().map(Effect::Define).collect())
}

/// Why a generation takes no write. Before its seal only the restore may write, and afterwards only clients.
pub(super) fn write_refusal(
    table: &TableRef,
    view: &mut Overlay<'_>,
) -> Result<Option<TableOutcome>, StoreError> {
    let Some(fill) = FillId::of(&table.name, table.version.generation) else {
        return Ok(None);
    };
    let seal = view.definition(&fill.name(FillRecord::Seal))?;
    let is_sealed = seal.table.version.revision > 0;
    if table.version.is_live() {
        return Ok((!is_sealed).then_some(TableOutcome::Incomplete));
    }

    let state = view.definition(&fill.name(FillRecord::State))?;
    let is_passed = view.definition(fill.table)?.table.version.generation >= fill.generation;
    let has_ended = is_sealed || is_passed || !state.table.version.is_live();
    Ok(has_ended.then_some(TableOutcome::FillEnded))
}

fn begin(
    wanted: &Definition,
    now: Wall,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    let table = &wanted.table.name;
    let (states, next) = recent_fills(table, view)?;
    if let Some(own) = states.iter().find(|it| it.request == wanted.request) {
        // A second fill would lack the items that the restore has written to its first.
        return Ok(if own.table.version.is_live() {
            TableOutcome::Definition(Definition::clone(own))
        } else {
            TableOutcome::FillEnded
        });
    }
    if next.generation > GENERATION_MAX {
        return Ok(TableOutcome::FillEnded);
    }
    if is_protected(&*view.definition(table)?) {
        return Ok(TableOutcome::Protected);
    }

    for other in &states {
        abandon(other, view)?;
    }
    let state = Definition {
        table: next.record(FillRecord::State, 1).table,
        created: now,
        ..wanted.clone()
    };
    catalog::adopt(state, view)
}

fn renew(
    state: &Definition,
    now: Wall,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    let mut next = state.clone();
    next.table.version.revision = (state.table.version.revision + 1).min(FillId::SWITCHED - 1);
    next.created = now;
    catalog::adopt(next, view)
}

/// Unlike `CreateTable`, this does not wait until the name is free: what a region still writes to the old table is meant to be replaced.
fn switch(
    table: &str,
    state: &Definition,
    sealed: Option<u64>,
    now: Wall,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    let present = view.definition(table)?;
    let version = state.table.version;
    if version.revision == FillId::SWITCHED {
        return Ok(TableOutcome::Definition(Definition::clone(&present)));
    }
    if !version.is_live() || sealed != Some(version.generation) {
        return Ok(TableOutcome::FillEnded);
    }
    if is_protected(&present) {
        return Ok(TableOutcome::Protected);
    }
    if !present.table.version.is_live()
        && tables::table_count(view.partition, view.store)? >= TABLES_MAX
    {
        return Ok(TableOutcome::TooManyTables);
    }

    let mut next = state.clone();
    table.clone_into(&mut next.table.name);
    next.table.version.revision = 1;
    next.created = now;
    catalog::date_stream(&mut next, &present, now);
    catalog::adopt(next, view)
}

fn abandon(state: &Definition, view: &mut Overlay<'_>) -> Result<TableOutcome, StoreError> {
    let fill = match FillRecord::State.parse(&state.table.name) {
        Some(fill) if state.table.version.is_live() => fill,
        Some(_) | None => return Ok(TableOutcome::Definition(state.clone())),
    };

    // After a loss of data, a fill may look open although it has become the table.
    let is_table = view.definition(fill.table)?.table.version.generation == fill.generation;
    let revision = if is_table {
        FillId::SWITCHED
    } else {
        FillId::ABANDONED
    };
    catalog::adopt(ended(state, revision), view)
}

fn expire(now: Wall, view: &mut Overlay<'_>) -> Result<TableOutcome, StoreError> {
    let read = TableRead::Tables {
        span: Span::prefix(FillRecord::State.prefix().as_bytes()),
        limit: LEASES_MAX,
    };
    if let TableData::Tables(open, _) = tables::read(view.partition, &read, view.store)? {
        for TableRef { name, .. } in open {
            let state = view.definition(&name)?;
            if now.0.abs_diff(state.created.0) >= LEASE_MICROS {
                abandon(&state, view)?;
            }
        }
    }
    Ok(TableOutcome::Done)
}

/// The state of a restore's fill.
fn find(
    table: &str,
    restore: u128,
    view: &mut Overlay<'_>,
) -> Result<Option<Arc<Definition>>, StoreError> {
    let (states, _) = recent_fills(table, view)?;
    Ok(states.into_iter().find(|it| it.request == restore))
}

/// The states of a table's last fills, and the first unused one.
fn recent_fills<'a>(
    table: &'a str,
    view: &mut Overlay<'_>,
) -> Result<(Vec<Arc<Definition>>, FillId<'a>), StoreError> {
    let present = view.definition(table)?.table.version.generation;
    let mut number = (present / FillId::GENERATION_STEP).saturating_sub(EARLIER_FILLS_MAX);
    let mut states = Vec::new();
    loop {
        number += 1;
        let generation = number * FillId::GENERATION_STEP;
        let fill = FillId { table, generation };

        let state = view.definition(&fill.name(FillRecord::State))?;
        if state.table.version.revision > 0 {
            states.push(state);
        } else if generation > present {
            return Ok((states, fill));
        }
    }
}

/// The last state of a fill. It stays for good, so it keeps only the id of its restore.
fn ended(state: &Definition, revision: u32) -> Definition {
    let mut ended = Definition {
        table: state.table.clone(),
        request: state.request,
        ..Definition::default()
    };
    ended.table.version.revision = revision;
    ended
}

fn is_protected(present: &Definition) -> bool {
    let check = |table: Table| table.description.check_deletable();
    present.table.version.is_live() && Table::of(present.clone()).and_then(check).is_err()
}
