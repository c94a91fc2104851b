//! Changes the definitions of a partition.
//!
//! Only a partition with the *mandate* makes new versions. It gets that after all other regions have resigned, and it has received their
//! changes. So it knows all that was decided before, even if its region is new to the role or has lost its disks.

use serde::{Deserialize, Serialize};
use sterna_core::deletion_log::{DELETED_TABLES, DeletionLog, Entry, Scope};
use sterna_core::evaluation::EvalRound;
use sterna_core::state::tables;
use sterna_core::tables::{
    Definition, Effect, FillRecord, LocalKey, TableOutcome, TableVersion, Ticket,
};
use sterna_core::{State, StoreError, Wall};

use super::overlay::{Overlay, encode};
use super::{TABLES_MAX, fill};

/// These bits of a revision come from its request. A revision that was lost with a region's disks may live on in the cache of a node.
const REVISION_REQUEST_BITS: u32 = 0x3ff;

#[derive(Default, Serialize, Deserialize)]
struct Mandate {
    resignations: u64,
    /// The ticket with which it was last taken.
    taken: Option<Ticket>,
}

impl Mandate {
    fn load(view: &Overlay<'_>) -> Result<Self, StoreError> {
        Ok(view.local(&LocalKey::Mandate)?.unwrap_or_default())
    }

    fn save(&self, view: &mut Overlay<'_>) {
        view.commit(vec![Effect::Local(LocalKey::Mandate, Some(encode(self)))]);
    }
}

pub(super) fn take_mandate(
    offered: Option<Ticket>,
    round: &EvalRound,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    let mut mandate = Mandate::load(view)?;
    let ticket = Ticket {
        origin: State::load(view.partition, view.store)?.origin,
        resignations: mandate.resignations,
    };
    if mandate.taken == Some(ticket) || round.is_single_region {
        return Ok(TableOutcome::Done);
    }
    if offered != Some(ticket) {
        return Ok(TableOutcome::NoMandate(ticket));
    }
    mandate.taken = offered;
    mandate.save(view);
    Ok(TableOutcome::Done)
}

pub(super) fn resign(view: &mut Overlay<'_>) -> Result<TableOutcome, StoreError> {
    let mut mandate = Mandate::load(view)?;
    mandate.resignations += 1;
    mandate.save(view);
    Ok(TableOutcome::Done)
}

pub(super) fn define(
    wanted: &Definition,
    round: &EvalRound,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    if let Some(refusal) = refusal(wanted, round, view)? {
        return Ok(refusal);
    }
    let (present, mut next) = (view.definition(&wanted.table.name)?, wanted.clone());
    let version = present.table.version;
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
    date_stream(&mut next, &present, round.time.now);
    adopt(next, view)
}

/// Gives a new stream the time that identifies it. An old one keeps its time, also when it is disabled.
pub(super) fn date_stream(next: &mut Definition, present: &Definition, now: Wall) {
    let is_same_table = next.table.version.generation == present.table.version.generation;
    let last = present.schema.stream.as_ref();

    match (&mut next.schema.stream, last) {
        (Some(stream), Some(last)) if last.is_enabled && is_same_table => {
            stream.created = last.created;
        }
        (Some(stream), _) => {
            let earliest = last.map_or(0, |it| it.created.0 / 1_000 + 1);
            stream.created = Wall(earliest.max(now.0 / 1_000) * 1_000);
        }
        (None, Some(last)) if is_same_table => {
            next.schema.stream.insert(last.clone()).is_enabled = false;
        }
        (None, _) => {}
    }
}

pub(super) fn drop_table(
    wanted: &Definition,
    round: &EvalRound,
    view: &mut Overlay<'_>,
) -> Result<TableOutcome, StoreError> {
    if let Some(refusal) = refusal(wanted, round, view)? {
        return Ok(refusal);
    }
    let mut next = wanted.clone();
    next.table.version.revision = TableVersion::DROPPING;

    if wanted.table.version.is_live() {
        log_drop(&wanted.table.name, round, view)?;
    }
    adopt(next, view)
}

/// Adds a table to the [log of deleted tables](sterna_core::deletion_log). Its tombstone has no time, and gives way to the next table.
fn log_drop(name: &str, round: &EvalRound, view: &mut Overlay<'_>) -> Result<(), StoreError> {
    let mut record = Definition::clone(&*view.definition(DELETED_TABLES)?);
    let mut log = DeletionLog::decode(&record.description).map_err(|cause| StoreError::Newer {
        what: "the log of deleted tables".to_owned(),
        cause,
    })?;

    let now_ms = round.time.now.0 / 1000;
    log.push(Entry {
        scope: Scope::Table(name.to_owned()),
        region: round.region,
        began_ms: now_ms,
        ended_ms: now_ms,
        keys: 0,
        is_finished: true,
    });

    // The greatest version wins a merge. With the revision of a dropped table, no partition derives anything from the record.
    record.table.version = TableVersion {
        generation: record.table.version.generation + 1,
        revision: TableVersion::DROPPED,
    };
    record.description = log.encode();
    view.commit(vec![Effect::Define(record)]);
    Ok(())
}

pub(super) fn adopt(next: Definition, view: &mut Overlay<'_>) -> Result<TableOutcome, StoreError> {
    let present = view.definition(&next.table.name)?;
    if next.table.version <= present.table.version {
        return Ok(TableOutcome::Definition(Definition::clone(&present)));
    }

    // A seal promises all items that the partition has acknowledged.
    if let Some(fill) = FillRecord::Seal.parse(&next.table.name)
        && tables::may_have_lost_items(view.partition, fill, view.store)?
    {
        return Ok(TableOutcome::FillEnded);
    }

    let mut effects = vec![Effect::Define(next.clone())];
    if next.table.version.generation > present.table.version.generation {
        effects.extend(fill::switch_effects(&next.table, view)?);
    }
    view.commit(effects);
    Ok(TableOutcome::Definition(next))
}

/// The outcome if the partition lacks the mandate, or has another version than the one that `wanted` replaces.
fn refusal(
    wanted: &Definition,
    round: &EvalRound,
    view: &mut Overlay<'_>,
) -> Result<Option<TableOutcome>, StoreError> {
    if let lack @ TableOutcome::NoMandate(_) = take_mandate(None, round, view)? {
        return Ok(Some(lack));
    }
    let present = view.definition(&wanted.table.name)?;
    let is_other = wanted.table.version != present.table.version;
    Ok(is_other.then(|| TableOutcome::Definition(Definition::clone(&present))))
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
