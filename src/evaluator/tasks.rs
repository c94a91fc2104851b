//! Evaluates the tasks of a round in order: command batches and HTTP requests.

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::evaluation::{
    Awaited, CommandBatch, EvalRound, Evaluated, KeyAnswer, KeyError, KeyRequest, Reply, Statement,
    Task, TaskOutcome,
};
use sterna_core::{Duration, Observation, Time};

use crate::db::Db;
use crate::error::Error;
use crate::{REPLY_BYTES_MAX, REPLY_TOO_LARGE, commands, requests};

/// A round takes no further tasks once its effects or its logged replies exceed `effects_bytes_max / EFFECTS_FULL_DIVISOR`.
const EFFECTS_FULL_DIVISOR: usize = 12;
/// A round takes no further tasks after reading this many records.
const RECORDS_READ_FULL: usize = 4_096;
/// A round takes no further tasks after this time, because the other partitions of its thread and changes from other regions wait for it.
const ROUND_TIME_FULL: Duration = Duration::from_millis(200);
/// A command batch runs no further statements once its replies reach this size.
const REPLY_BYTES_FULL: usize = 1 << 20;

/// Aborts a task or statement that may have changed objects, but must have no effect.
pub(crate) struct Abort {
    /// The index of the task in its round.
    pub(crate) task: usize,
    /// The index of the statement. `None` if no statement has caused the error.
    pub(crate) statement: Option<usize>,
    pub(crate) error: Error,
}

/// The aborted statements of a task, with their errors.
#[derive(Default)]
pub(crate) struct Aborts {
    pub(crate) statements: BTreeMap<usize, Bytes>,
    /// The error for all other statements, if the whole command batch was aborted.
    pub(crate) all: Option<Bytes>,
    /// The statement that was deferred after something had changed, and what it waits for.
    pub(crate) deferred: Option<(usize, Awaited)>,
}

/// What the tasks of a round have led to. See the fields of [`Evaluation`](sterna_core::evaluation::Evaluation).
pub(crate) struct TaskResults {
    pub(crate) results: Vec<Evaluated>,
    pub(crate) unchanged: Vec<usize>,
}

/// Evaluates the tasks of a round, and skips the statements that earlier attempts have aborted.
pub(crate) fn evaluate(
    db: &mut Db<'_>,
    round: &EvalRound,
    aborts: &BTreeMap<usize, Aborts>,
    began: Time,
) -> Result<TaskResults, Abort> {
    let mut results = Vec::with_capacity(round.tasks.len());
    let mut unchanged = Vec::new();
    let mut logged_bytes = 0;
    let abort = |error| Abort {
        task: 0,
        statement: None,
        error,
    };
    db.begin_notifications(round.applied).map_err(abort)?;
    if let Some(sweepable) = &round.sweep {
        db.sweep(sweepable).map_err(abort)?;
    }
    db.evict(&round.cache.victims).map_err(abort)?;
    // The first task and all aborted tasks get their replies, however long the round has taken.
    let last_aborted = aborts.last_key_value().map_or(0, |(index, _)| *index);
    let no_aborts = Aborts::default();
    for (number, task) in round.tasks.iter().enumerate() {
        let runner = TaskRunner {
            number,
            aborts: aborts.get(&number).unwrap_or(&no_aborts),
            full_at: began.after(ROUND_TIME_FULL),
        };
        let has_many_replies = logged_bytes > db.effects_bytes_max / EFFECTS_FULL_DIVISOR;
        if has_many_effects(db)
            || has_many_replies
            || number > last_aborted && runner.has_run_long(db)
        {
            break;
        }
        db.begin_statement();
        let changes = db.changes();
        let result = match task {
            Task::Commands { batch, .. } | Task::LoggedCommands { batch, .. } => {
                let result = runner.run_prefix(db, batch)?;
                if let Evaluated::Deferred(Awaited::Bucket(_)) = result {
                    db.want_keys_of(batch);
                }
                result
            }
            Task::Key(request) => runner.request(db, request)?,
            // Routing refuses these in a Redis keyspace.
            Task::Table(_) | Task::Legacy(_) => Evaluated::Done(TaskOutcome::SendAgain),
        };

        if matches!(task, Task::LoggedCommands { .. }) {
            if db.changes() == changes {
                unchanged.push(number);
            } else if let Evaluated::Done(TaskOutcome::Replies(replies)) = &result {
                logged_bytes += replies.iter().map(Reply::size).sum::<usize>();
            }
        }

        if let (Evaluated::Done(outcome), true) = (&result, db.has_pending_removals()) {
            results.push(Evaluated::Removing(outcome.clone()));
            break;
        }
        results.push(result);
    }
    Ok(TaskResults { results, unchanged })
}

/// The evaluation of one task.
struct TaskRunner<'a> {
    /// The index of the task in its round.
    number: usize,
    aborts: &'a Aborts,
    full_at: Time,
}

impl TaskRunner<'_> {
    /// Whether other clients have waited long enough for this round.
    fn has_run_long(&self, db: &Db<'_>) -> bool {
        db.records_read() > RECORDS_READ_FULL || db.scripts.now() > self.full_at
    }

    fn abort(&self, statement: Option<usize>, error: Error) -> Abort {
        Abort {
            task: self.number,
            statement,
            error,
        }
    }

    /// Evaluates statements until the round is full, or one is deferred.
    fn run_prefix(&self, db: &mut Db<'_>, batch: &CommandBatch) -> Result<Evaluated, Abort> {
        db.begin(batch);
        let (mut replies, mut bytes) = (Vec::with_capacity(batch.statements.len()), 0);
        let (unchanged, mut has_used_keys) = (db.changes(), false);
        let last_aborted = self.aborts.statements.keys().next_back().copied();
        for (index, statement) in batch.statements.iter().enumerate() {
            let is_full = has_many_effects(db) && db.is_pipeline_full() || bytes > REPLY_BYTES_FULL;
            let has_run_long = || index > last_aborted.unwrap_or(0) && self.has_run_long(db);
            if is_full || db.has_pending_removals() || has_run_long() {
                break;
            }
            db.begin_statement();
            match self.statement(db, index, statement)? {
                Ok(reply) => {
                    bytes += reply.size();
                    replies.push(reply);
                    has_used_keys |= db.has_statement_used_keys();
                }
                Err(unfinished) if index == 0 => return Ok(unfinished),
                // If only scripts were loaded so far, defer the whole batch: after a partial reply, the dispatcher would resend it in a loop.
                Err(deferred @ Evaluated::Deferred(_))
                    if db.changes() == unchanged && !has_used_keys && last_aborted.is_none() =>
                {
                    return Ok(deferred);
                }
                Err(_) => break,
            }
        }
        Ok(Evaluated::Done(TaskOutcome::Replies(replies)))
    }

    /// The reply to a statement, or why it has none yet. Deferring it aborts the task if it has changed an object.
    fn statement(
        &self,
        db: &mut Db<'_>,
        index: usize,
        statement: &Statement,
    ) -> Result<Result<Reply, Evaluated>, Abort> {
        let Aborts {
            statements,
            all,
            deferred,
        } = self.aborts;
        if let Some(text) = statements.get(&index).or(all.as_ref()) {
            return Ok(Ok(Reply::Error(text.clone())));
        }
        if let Some((_, awaited)) = deferred.filter(|(at, _)| *at == index) {
            return Ok(Err(Evaluated::Deferred(awaited)));
        }
        let (changes, waiting) = (db.changes(), db.waiting);
        let result = run_statement(db, statement);
        assert_eq!(
            db.waiting, waiting,
            "a transaction or script has ended with its statement"
        );
        Ok(match result {
            Ok(reply) => Ok(reply),
            Err(Error::Reply(text) | Error::Refused(text)) => Ok(Reply::Error(text)),
            // There is nothing to undo.
            Err(Error::Aborted(text)) if db.changes() == changes => Ok(Reply::Error(text)),
            Err(Error::Deferred(awaited)) if db.changes() == changes => {
                Err(Evaluated::Deferred(awaited))
            }
            Err(Error::Wait(keys, wanted)) if statement.watched.is_none() => {
                Err(Evaluated::Blocked(keys, wanted))
            }
            Err(Error::Again) if statement.watched.is_none() => {
                Err(Evaluated::Done(TaskOutcome::SendAgain))
            }
            Err(error) => return Err(self.abort(Some(index), error)),
        })
    }

    fn request(&self, db: &mut Db<'_>, request: &KeyRequest) -> Result<Evaluated, Abort> {
        let answer = match requests::answer(db, request) {
            Ok(answer) => answer,
            Err(Error::Deferred(awaited)) => return Ok(Evaluated::Deferred(awaited)),
            Err(Error::Refused(text)) => {
                let text = String::from_utf8_lossy(&text);
                KeyAnswer::Failed(KeyError::TooLarge(
                    text.trim_start_matches("ERR ").to_owned(),
                ))
            }
            Err(error @ Error::Store(_)) => return Err(self.abort(None, error)),
            Err(_) => KeyAnswer::Failed(KeyError::Invalid),
        };
        let outcome = TaskOutcome::Key(Box::new(answer), Observation::default());
        Ok(Evaluated::Done(outcome))
    }
}

/// Evaluates a command or a transaction.
fn run_statement(db: &mut Db<'_>, statement: &Statement) -> Result<Reply, Error> {
    let before = db.effects_bytes();
    db.select(statement.database);
    let reply = match &statement.watched {
        None => commands::call(
            db,
            statement.commands.first().map_or(&[][..], Vec::as_slice),
        )?,
        Some(watched) => commands::transaction(db, watched, &statement.commands)?,
    };
    if reply.size() > REPLY_BYTES_MAX {
        return Err(REPLY_TOO_LARGE);
    }
    db.check_effects(db.effects_bytes().saturating_sub(before))?;
    Ok(reply)
}

fn has_many_effects(db: &Db<'_>) -> bool {
    db.effects_bytes() > db.effects_bytes_max / EFFECTS_FULL_DIVISOR
}
