//! Takes the tasks out of a round that would wait for the disk. The leader parks each until its rows are read, and the others go ahead.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use sterna_core::evaluation::{
    Awaited, EvalRound, Evaluated, KeyRequest, KeyWrite, RoundOutcome, Task,
};
use sterna_core::node::Input;
use sterna_core::state::{LARGE_VALUE_BYTES, Prefetch};
use sterna_core::tables::TableTask;
use sterna_core::{Element, Limits, PartitionId, RecordKey, WriteOp};
use sterna_evaluator::{Evaluator, keys, stored_key};

use super::prefetch_pool::RECORDS_MAX;
use super::state::StoreState;

pub(super) struct ColdTasks {
    partition: PartitionId,
    tasks: Vec<ColdTask>,
}

struct ColdTask {
    /// Its place in the round.
    index: usize,
    /// The number by which the leader parks it.
    number: u64,
    records: Vec<Prefetch>,
}

impl ColdTasks {
    pub(super) fn take(
        partition: PartitionId,
        round: &mut EvalRound,
        evaluator: &Evaluator,
        shared: &StoreState,
    ) -> Self {
        let mut tasks = Vec::new();
        if !shared.is_cold() {
            return Self { partition, tasks };
        }

        let notifies = evaluator.notifies(partition);
        let mut all_records = 0;
        for (index, task) in std::mem::take(&mut round.tasks).into_iter().enumerate() {
            let records: Vec<Prefetch> = named_records(partition, &task, notifies)
                .into_iter()
                // The evaluator has not checked the keys yet, and the engine panics over a very long one.
                .filter(|record| record.key.key.len() <= Limits::KEY_BYTES_MAX)
                .filter(|record| !evaluator.has_cached(partition, &record.key.key))
                .filter(|record| shared.needs_disk(record))
                .collect();

            if records.is_empty() || !shared.prefetcher.has_room(all_records + records.len()) {
                round.tasks.push(task);
                continue;
            }

            all_records += records.len();
            let number = shared.counters.deferred_tasks.fetch_add(1, Relaxed);
            tasks.push(ColdTask {
                index,
                number,
                records,
            });
        }
        Self { partition, tasks }
    }

    /// Adds their results to those of the other tasks. Behind a task without a result there can be none, and the leader repeats all these.
    pub(super) fn defer(&mut self, outcome: &mut RoundOutcome) {
        let RoundOutcome::Evaluated(evaluation) = outcome else {
            return self.tasks.clear();
        };

        self.tasks.retain(|task| {
            let has_place = task.index <= evaluation.results.len();
            if has_place {
                let result = Evaluated::Deferred(Awaited::Prefetch(task.number));
                evaluation.results.insert(task.index, result);

                let later = evaluation.unchanged.iter_mut();
                later
                    .filter(|it| **it >= task.index)
                    .for_each(|it| *it += 1);
            }
            has_place
        });
    }

    /// Reads their rows. The outcome of the round must be sent before, or the leader would hear of rows that nothing waits for yet.
    pub(super) fn prefetch(self, shared: &Arc<StoreState>) {
        let partition = self.partition;
        for task in self.tasks {
            shared.prefetch(&task.records, move |shared| {
                shared.send(Input::Prefetched(task.number, partition));
                Ok(())
            });
        }
    }
}

/// The first records that a task names. There are none for a task that must keep its place, as a blocking command does.
fn named_records(partition: PartitionId, task: &Task, notifies: bool) -> Vec<Prefetch> {
    let value = |database, key: &Bytes, need: Need| {
        need.of(
            partition,
            RecordKey::new(stored_key(database, key), Element::Value),
        )
    };

    match task {
        Task::Commands {
            batch, since: None, ..
        }
        | Task::LoggedCommands {
            batch, since: None, ..
        } => {
            let records = batch.statements.iter().flat_map(|statement| {
                statement.commands.iter().flat_map(move |command| {
                    let need = Need::of_command(command, notifies);
                    keys(command).flat_map(move |key| value(statement.database, key, need))
                })
            });
            records.take(RECORDS_MAX).collect()
        }
        Task::Key(KeyRequest::Write(KeyWrite {
            key,
            op: WriteOp::Put { value: new, .. },
            ..
        })) if is_large(new) => value(0, key, Need::Both).collect(),
        Task::Key(KeyRequest::Read(key, _) | KeyRequest::Write(KeyWrite { key, .. })) => {
            value(0, key, Need::Record).collect()
        }
        Task::Table(TableTask::Write(actions, _)) => {
            let items = actions.iter().map(|it| it.key.record(&it.table));
            items.map(|key| Prefetch::whole(partition, key)).collect()
        }
        Task::Commands { .. }
        | Task::LoggedCommands { .. }
        | Task::Legacy(_)
        | Task::Key(_)
        | Task::Table(_) => Vec::new(),
    }
}

/// What a command will probably read of a key's value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Record,
    Summary,
    Both,
}

impl Need {
    fn of_command(command: &[Bytes], notifies: bool) -> Self {
        let is = |word: &Bytes, names: &[&str]| {
            names
                .iter()
                .any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
        };

        match command {
            _ if !command.iter().any(is_large) => Self::Record,
            // Notifications load the key before its command.
            _ if notifies => Self::Both,
            [name, _, _] if is(name, &["set"]) => Self::Summary,
            [name, _, _, unit, _]
                if is(name, &["set"]) && is(unit, &["ex", "px", "exat", "pxat"]) =>
            {
                Self::Summary
            }
            [name, ..] if is(name, &["setex", "psetex"]) => Self::Summary,
            _ => Self::Both,
        }
    }

    fn of(self, partition: PartitionId, key: RecordKey) -> impl Iterator<Item = Prefetch> {
        let record = (self != Self::Summary).then(|| Prefetch::whole(partition, key.clone()));
        let summary = (self != Self::Record).then_some(Prefetch {
            partition,
            key,
            is_overwritten: true,
        });
        record.into_iter().chain(summary)
    }
}

fn is_large(value: &Bytes) -> bool {
    value.len() >= LARGE_VALUE_BYTES
}
