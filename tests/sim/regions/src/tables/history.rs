//! Judges each round of a partition by a sequential model, and remembers what must be left of its writes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use sterna_core::state::tables;
use sterna_core::tables::{
    Action, ActionKind, ActionResult, Definition, FillId, FillRecord, Idempotency, ItemKey,
    TableOutcome, TableTask, TableVersion,
};
use sterna_core::{
    ColumnFamily, Dot, PartitionId, Read as _, RecordKey, RegionId, Span, Timestamp, Wall, Written,
};
use sterna_tables::Item;
use sterna_test_support::tables::{integer, number};

use crate::network::{Region, SimResult, text};

use super::SECOND;
use super::calls::{NAMES, PAIR, UPDATES_MAX};

/// Items by their keys. Missing ones are `None`.
type Items = Vec<(RecordKey, Option<Item>)>;

/// What a leader has evaluated.
pub(super) enum Round {
    Task(TableTask, Box<TableOutcome>),
    /// It deletes items that have expired by this time.
    Expiry(Wall),
}

#[derive(Default)]
pub(super) struct History {
    /// The names and generations of the tables whose names were used again.
    pub(super) replaced: BTreeSet<(String, u64)>,
    /// Whether a region was recovered from an old state.
    pub(super) has_losses: bool,
    /// The greatest version of each name that any region has had.
    versions: BTreeMap<String, TableVersion>,
    last_writes: BTreeMap<RecordKey, ((Timestamp, Dot), Option<Item>)>,
    /// Each item names its write, so these are single versions.
    expired: BTreeSet<Item>,
    /// The final results of calls.
    results: BTreeMap<(RegionId, u128), Vec<ActionResult>>,
}

impl History {
    /// A region is recovered from an old state, which may lack responses.
    pub(super) fn on_recovery(&mut self, Stored(partition, region): Stored<'_>) {
        self.has_losses = true;
        self.results.retain(|(of, request), _| {
            *of != region.id || tables::response(partition, *request, &region.store) != Ok(None)
        });
    }

    /// Judges a round, given [its items](Stored::items_for) before it was applied.
    pub(super) fn on_applied(
        &mut self,
        round: &Round,
        written: Option<Written>,
        before: Items,
        stored: Stored<'_>,
    ) -> SimResult {
        let (task, outcome) = match round {
            Round::Expiry(now) => return self.on_expiry(*now, before, stored),
            Round::Task(task, outcome) => (task, &**outcome),
        };
        if let TableOutcome::Definition(Definition { table, .. }) = outcome {
            let known = self.versions.entry(table.name.clone()).or_default();
            if let TableTask::Define(old) | TableTask::Drop(old) = task
                && written.is_some()
                && old.table.version < *known
                && !self.has_losses
            {
                return Err(format!("{table:?} is decided without knowing {known:?}"));
            }
            *known = table.version.max(*known);
            if let TableTask::Define(old) = task
                && !old.table.version.is_live()
                && table.version.generation > old.table.version.generation
            {
                self.replaced
                    .insert((table.name.clone(), old.table.version.generation));
            }
        }
        let mut expected = None;
        if let (TableTask::Write(actions, idempotency), TableOutcome::Written(results)) =
            (task, outcome)
        {
            // The accounts of transfers have their own model.
            if actions.iter().any(|it| !NAMES.contains(&&*it.table.name)) {
                return Ok(());
            }
            expected = self.expected(stored.1.id, (actions, *idempotency), results, &before)?;
        }
        for (key, item) in expected.iter().flatten() {
            let (name, generation, _) = ItemKey::of_record(key).ok_or("no item")?;
            if !self.has_losses && self.replaced.contains(&(name.to_owned(), generation)) {
                return Err(format!("a write goes to a dropped predecessor: {key:?}"));
            }
            let rank = written
                .and_then(|it| Some((it.timestamp, it.dot?)))
                .ok_or("a write changes nothing")?;
            if self
                .last_writes
                .get(key)
                .is_none_or(|(last, _)| *last < rank)
            {
                self.last_writes.insert(key.clone(), (rank, item.clone()));
            }
        }
        let (found, expected) = (stored.items_for(round)?, expected.unwrap_or(before));
        if found != expected {
            return Err(format!("a write leaves {found:?}, not {expected:?}"));
        }
        Ok(())
    }

    /// Checks the results of a write. Returns its items afterwards, unless it must change nothing.
    fn expected(
        &mut self,
        region: RegionId,
        (actions, idempotency): (&[Action], Option<Idempotency>),
        results: &[ActionResult],
        before: &Items,
    ) -> SimResult<Option<Items>> {
        let request = idempotency.map_or(0, |it| it.request);
        match self.results.get(&(region, request)) {
            Some(first) if first == results => return Ok(None),
            Some(first) => return Err(format!("a retry gets {results:?}, not {first:?}")),
            None => {}
        }
        let mut after = Vec::new();
        for ((action, result), (key, old)) in actions.iter().zip(results).zip(before) {
            match (result, model(&action.kind, old.as_ref(), request)) {
                (ActionResult::Done { .. }, Some(new)) => after.push((key.clone(), new)),
                (ActionResult::ConditionFailed(_), None) => {}
                _ => return Err(format!("a write gets {result:?} for {old:?}")),
            }
        }
        let is_done = after.len() == actions.len();
        if idempotency.is_some_and(|it| is_done || it.is_retry) {
            self.results.insert((region, request), results.to_vec());
        }
        Ok(is_done.then_some(after))
    }

    fn on_expiry(&mut self, now: Wall, before: Items, stored: Stored<'_>) -> SimResult {
        for (key, item) in before {
            if let (Some(item), None) = (item, stored.item(&key)?) {
                if stored.deadline(&key, &item)?.is_none_or(|at| at > now) {
                    return Err(format!("an item expires without cause: {item:?}"));
                }
                self.expired.insert(item);
            }
        }
        Ok(())
    }

    /// A region that has received the last write of an item must show it, unless that very version has expired.
    pub(super) fn check_last_writes(&self, stored: Stored<'_>) -> SimResult {
        let applied = &stored.1.machine.state().coverage.applied;
        for (key, ((_, dot), last)) in &self.last_writes {
            let (name, generation, _) = ItemKey::of_record(key).ok_or("no item")?;
            let is_dropped = self
                .versions
                .get(name)
                .is_some_and(|it| it.has_dropped(generation));
            if self.has_losses
                || is_dropped
                || stored.is_abandoned(name, generation)?
                || !applied.covers(*dot)
            {
                continue;
            }
            let found = stored.item(key)?;
            let has_expired =
                found.is_none() && last.as_ref().is_some_and(|it| self.expired.contains(it));
            if found != *last && !has_expired {
                return Err(format!(
                    "the last write is lost: {} has {found:?}, not {last:?}",
                    stored.1.id.0
                ));
            }
        }
        Ok(())
    }

    /// Judges the items that are left when all have had time to expire.
    pub(super) fn check_final_items(&self, stored: Stored<'_>) -> SimResult {
        let mut pair = BTreeSet::new();
        for key in stored.keys()? {
            let (name, generation, _) = ItemKey::of_record(&key).ok_or("no item")?;
            let Some(item) = stored.item(&key)? else {
                continue;
            };
            if stored
                .definition(name)?
                .table
                .version
                .has_dropped(generation)
            {
                return Err(format!("an item of a dropped table stays: {key:?}"));
            }
            if stored.deadline(&key, &item)?.is_some() {
                return Err(format!("an expired item stays: {item:?}"));
            }
            if item.get("p") == Some(&number(PAIR)) {
                pair.insert(item.get("by").and_then(integer));
            }
        }
        if pair.len() > 1 && !self.has_losses {
            return Err(format!("two transactions end mixed: {pair:?}"));
        }
        Ok(())
    }
}

/// The item after an action, or `None` if the condition fails.
fn model(kind: &ActionKind, old: Option<&Item>, request: u128) -> Option<Option<Item>> {
    Some(match kind {
        ActionKind::Put(item) => Item::decode(item),
        ActionKind::Update(key) => {
            let mut item = old.cloned().or_else(|| Item::decode(key))?;
            let updates = item.get("n").and_then(integer).unwrap_or(0);
            item.insert("n".to_owned(), number(updates + 1));
            item.insert("by".to_owned(), number(request));
            Some((updates < UPDATES_MAX).then_some(item)?)
        }
        ActionKind::Delete => None,
        ActionKind::Check => old.cloned(),
    })
}

/// Reads the records of a partition in one region, without its derived rows.
#[derive(Clone, Copy)]
pub(super) struct Stored<'a>(pub(super) PartitionId, pub(super) &'a Region);

impl Stored<'_> {
    pub(super) fn names(self, space: ColumnFamily) -> SimResult<Vec<Vec<u8>>> {
        let mut names = Vec::new();
        let read = self
            .1
            .store
            .range(space, &Span::prefix(&[]), &mut |name, _| {
                names.push(name.to_vec());
                ControlFlow::Continue(())
            });
        read.map(|()| names).map_err(text)
    }

    /// The keys of all items and their tombstones.
    pub(super) fn keys(self) -> SimResult<Vec<RecordKey>> {
        let names = self.names(ColumnFamily::Records)?;
        let keys = names.iter().filter_map(|name| RecordKey::of_stored(name));
        Ok(keys
            .filter(|key| ItemKey::of_record(key).is_some())
            .collect())
    }

    pub(super) fn item(self, key: &RecordKey) -> SimResult<Option<Item>> {
        let found = tables::item(self.0, key, &self.1.store).map_err(text)?;
        Ok(found.and_then(|(item, _)| Item::decode(&item)))
    }

    pub(super) fn definition(self, name: &str) -> SimResult<Definition> {
        tables::definition(self.0, name, &self.1.store).map_err(text)
    }

    fn is_abandoned(self, name: &str, generation: u64) -> SimResult<bool> {
        let Some(fill) = FillId::of(name, generation) else {
            return Ok(false);
        };
        let state = self.definition(&fill.name(FillRecord::State))?;
        Ok(state.table.version.revision == FillId::ABANDONED)
    }

    /// The items that a round may change.
    pub(super) fn items_for(self, round: &Round) -> SimResult<Items> {
        let keys = match round {
            Round::Task(TableTask::Write(actions, _), _) => {
                actions.iter().map(|it| it.key.record(&it.table)).collect()
            }
            Round::Task(..) => Vec::new(),
            Round::Expiry(_) => self.keys()?,
        };
        keys.into_iter()
            .map(|key| self.item(&key).map(|item| (key, item)))
            .collect()
    }

    fn deadline(self, key: &RecordKey, item: &Item) -> SimResult<Option<Wall>> {
        let (name, generation, _) = ItemKey::of_record(key).ok_or("no item")?;
        let Definition { table, schema, .. } = self.definition(name)?;
        let attribute = schema
            .expiry
            .filter(|_| table.version.generation == generation);
        let seconds = attribute.and_then(|name| integer(item.get(&name)?));
        Ok(seconds.map(|it| Wall(it.unsigned_abs() * SECOND)))
    }
}
