//! Which keys an operation uses, so that it waits only for these while a backlog is revealed.

use crate::evaluation::Task;
use crate::model::tables::{IndexKey, ItemKey, RangeQuery, TableRead, TableTask, queried_value};
use crate::state::{Reach, WriteOp};

use super::Operation;

impl Operation {
    /// What a reveal must have merged before the leader begins the operation.
    pub(crate) fn reach(&self) -> Reach {
        match self {
            Self::Write(write) | Self::WriteWithTtl(write, _) => {
                let has_other_keys = matches!(write.op, WriteOp::Flush(_) | WriteOp::Tables(_));
                if has_other_keys {
                    Reach::All
                } else {
                    Reach::of([&write.key])
                }
            }
            Self::Read { key, .. } | Self::Inspect(_, key) | Self::InspectFrom(_, key, _) => {
                Reach::of([key])
            }
            Self::TableRead(_, read) => of_table_read(read),
            Self::Task(_, task) => match &**task {
                Task::Table(task) => of_table_task(task),
                // A script may use keys that it does not name, so the evaluator decides about these.
                Task::Commands { .. }
                | Task::LoggedCommands { .. }
                | Task::Key(_)
                | Task::Legacy(_) => Reach::Nothing,
            },
            Self::Evaluate(_)
            | Self::AwaitReplication { .. }
            | Self::AwaitChanges(..)
            | Self::StopWaiting(..)
            | Self::Trace(..)
            | Self::OutcomeQuery(..) => Reach::Nothing,
            Self::List { .. }
            | Self::ListConflicts { .. }
            | Self::ListKeys { .. }
            | Self::Feed { .. }
            | Self::FeedWithKeyExpiry(_)
            | Self::SlotFeed(..)
            | Self::FeedWithCursor(..)
            | Self::Growth(..)
            | Self::Purge(..)
            | Self::Erase(..) => Reach::All,
        }
    }
}

fn of_table_read(read: &TableRead) -> Reach {
    match read {
        TableRead::Items { keys, .. } => {
            Reach::of(keys.iter().map(|(table, key)| key.record(table).key))
        }
        TableRead::Versions(records) => Reach::of(records.iter().map(|it| &it.key)),
        TableRead::Range(query) | TableRead::Rows(query, _) => of_range(query),
        // DynamoDB's counts are approximate, and clients describe a table before they use it.
        TableRead::Counts(_) | TableRead::Definition(_) | TableRead::Tables { .. } => {
            Reach::DEFINITIONS
        }
        TableRead::Redo(_) | TableRead::Stream(_) => Reach::All,
    }
}

/// The items with one partition key are in one bucket. But any item may enter a range of a secondary index.
fn of_range(query: &RangeQuery) -> Reach {
    match queried_value(&query.span) {
        Some(value) if query.index == IndexKey::PRIMARY => {
            Reach::of([ItemKey::shared_key(&query.table, &value)])
        }
        Some(_) | None => Reach::All,
    }
}

fn of_table_task(task: &TableTask) -> Reach {
    match task {
        TableTask::Write(actions, _)
        | TableTask::Prepare(_, actions)
        | TableTask::DryRun(actions) => {
            Reach::of(actions.iter().map(|it| it.key.record(&it.table).key))
        }
        TableTask::Define(_)
        | TableTask::Adopt(_)
        | TableTask::TakeMandate(_)
        | TableTask::Resign => Reach::DEFINITIONS,
        TableTask::Drop(_) | TableTask::Fill(_) => Reach::All,
        // These use only what this region has prepared or claimed.
        TableTask::Decide(..)
        | TableTask::Commit(_)
        | TableTask::Abort(_)
        | TableTask::Forget(_)
        | TableTask::FindOverdue
        | TableTask::ClaimToken(_)
        | TableTask::ReleaseToken(_) => Reach::Nothing,
    }
}
