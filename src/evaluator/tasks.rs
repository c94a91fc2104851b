//! Evaluates the programs and requests of a round, one after the other.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use sterna_core::evaluation::{
    Awaited, EvalRound, Evaluated, KeyAnswer, KeyError, KeyRequest, Program, ProgramOutcome, Reply,
    Step, Task,
};
use sterna_core::{Duration, Time};
use sterna_wire::resp;

use crate::db::Db;
use crate::error::Error;
use crate::{REPLY_BYTES_MAX, REPLY_TOO_LARGE, commands, requests};

/// A round gets no further programs if its effects are larger than those that a step may have, divided by this.
const EFFECTS_FULL_DIVISOR: usize = 12;
/// Nor does one that has read so many records.
const RECORDS_READ_FULL: usize = 4_096;
/// Nor does one that has taken so long. Changes of other regions wait for it.
const ROUND_TIME_FULL: Duration = Duration::from_secs(1);
/// A program with replies of this size, in bytes, does no further steps.
const REPLY_BYTES_FULL: usize = 1 << 20;

/// Something that must not have any effect, although it may have changed objects.
pub(crate) struct Stop {
    /// The number of the program in its round.
    pub(crate) program: usize,
    /// The number of the step, unless the steps exceed a limit together.
    pub(crate) step: Option<usize>,
    pub(crate) error: Error,
}

/// The steps of a program that were stopped, with their errors.
#[derive(Default)]
pub(crate) struct Stopped {
    pub(crate) steps: BTreeMap<usize, Bytes>,
    /// The error for all other steps, if the program was stopped as a whole.
    pub(crate) all: Option<Bytes>,
    /// The step that was deferred after something had changed, and what it waits for.
    pub(crate) deferred: Option<(usize, Awaited)>,
}

/// Evaluates the tasks of a round that has begun at this time, without the steps that were stopped.
pub(crate) fn evaluate(
    db: &mut Db<'_>,
    round: &EvalRound,
    stopped: &BTreeMap<usize, Stopped>,
    began: Time,
) -> Result<Vec<Evaluated>, Stop> {
    let mut results = Vec::with_capacity(round.programs.len());
    let stop = |error| Stop {
        program: 0,
        step: None,
        error,
    };
    db.begin_notifications(round.applied).map_err(stop)?;
    if let Some(sweepable) = &round.sweep {
        db.sweep(sweepable).map_err(stop)?;
    }
    db.evict(&round.cache.victims).map_err(stop)?;
    // The first program gets its reply, and so does one that was stopped, however long that took.
    let last_stopped = stopped.last_key_value().map_or(0, |(index, _)| *index);
    let not_stopped = Stopped::default();
    for (number, task) in round.programs.iter().enumerate() {
        let run = Run {
            number,
            stopped: stopped.get(&number).unwrap_or(&not_stopped),
            full_at: began.after(ROUND_TIME_FULL),
        };
        if has_many_effects(db) || number > last_stopped && run.has_run_long(db) {
            break;
        }
        db.begin_step();
        let result = match task {
            Task::Commands { program, .. } => run.first_steps(db, program)?,
            Task::Level6(program) => run.all_steps(db, program)?,
            Task::Key(request) => run.request(db, request)?,
        };
        if let (Evaluated::Done(outcome), true) = (&result, db.has_left_removals()) {
            results.push(Evaluated::Removing(outcome.clone()));
            break;
        }
        results.push(result);
    }
    Ok(results)
}

/// The evaluation of one task.
struct Run<'a> {
    /// Its number in the round.
    number: usize,
    stopped: &'a Stopped,
    full_at: Time,
}

impl Run<'_> {
    /// Whether other clients have waited long enough for this round.
    fn has_run_long(&self, db: &Db<'_>) -> bool {
        db.records_read() > RECORDS_READ_FULL || db.scripts.now() > self.full_at
    }

    fn stop(&self, step: Option<usize>, error: Error) -> Stop {
        Stop {
            program: self.number,
            step,
            error,
        }
    }

    /// Evaluates steps until the round is full, or one is deferred.
    fn first_steps(&self, db: &mut Db<'_>, program: &Program) -> Result<Evaluated, Stop> {
        db.begin(program);
        let (mut replies, mut bytes) = (Vec::with_capacity(program.steps.len()), 0);
        let (unchanged, mut has_used_keys) = (db.changes(), false);
        let last_stopped = self.stopped.steps.keys().next_back().copied();
        for (index, step) in program.steps.iter().enumerate() {
            let is_full = has_many_effects(db) && db.is_pipeline_full() || bytes > REPLY_BYTES_FULL;
            let has_run_long = || index > last_stopped.unwrap_or(0) && self.has_run_long(db);
            if is_full || db.has_left_removals() || has_run_long() {
                break;
            }
            db.begin_step();
            match self.step(db, index, step, db.changes())? {
                Ok(reply) => {
                    bytes += reply.size();
                    replies.push(reply);
                    has_used_keys |= db.has_step_used_keys();
                }
                Err(unfinished) if index == 0 => return Ok(unfinished),
                // The earlier steps may only have loaded scripts. After a partial reply, their node would resend them at once.
                Err(deferred @ Evaluated::Deferred(_))
                    if db.changes() == unchanged && !has_used_keys && last_stopped.is_none() =>
                {
                    return Ok(deferred);
                }
                Err(_) => break,
            }
        }
        Ok(Evaluated::Done(ProgramOutcome::Replies(replies)))
    }

    /// Evaluates all steps or none, and replies in RESP.
    fn all_steps(&self, db: &mut Db<'_>, program: &Program) -> Result<Evaluated, Stop> {
        if let Some((_, awaited)) = self.stopped.deferred {
            return Ok(Evaluated::Deferred(awaited));
        }
        db.begin(program);
        let (before, changes) = (db.effects_bytes(), db.changes());
        let mut out = BytesMut::new();
        for (index, step) in program.steps.iter().enumerate() {
            match self.step(db, index, step, changes)? {
                Ok(reply) => resp::encode(&reply, program.protocol, &mut out),
                Err(unfinished) => return Ok(unfinished),
            }
            if out.len() > REPLY_BYTES_MAX {
                return Err(self.stop(None, REPLY_TOO_LARGE));
            }
        }
        db.check_effects(db.effects_bytes().saturating_sub(before))
            .map_err(|error| self.stop(None, error))?;
        Ok(Evaluated::Done(ProgramOutcome::Resp(out.freeze())))
    }

    /// The reply to a step, or why it has none yet. If it is deferred, what has happened since `kept` changes must be undone.
    fn step(
        &self,
        db: &mut Db<'_>,
        index: usize,
        step: &Step,
        kept: usize,
    ) -> Result<Result<Reply, Evaluated>, Stop> {
        let Stopped {
            steps,
            all,
            deferred,
        } = self.stopped;
        if let Some(text) = steps.get(&index).or(all.as_ref()) {
            return Ok(Ok(Reply::Error(text.clone())));
        }
        if let Some((_, awaited)) = deferred.filter(|(at, _)| *at == index) {
            return Ok(Err(Evaluated::Deferred(awaited)));
        }
        let (changes, waiting) = (db.changes(), db.waiting);
        let result = run_step(db, step);
        assert_eq!(
            db.waiting, waiting,
            "a transaction or script has ended with its step"
        );
        Ok(match result {
            Ok(reply) => Ok(reply),
            Err(Error::Reply(text) | Error::Refused(text)) => Ok(Reply::Error(text)),
            // There is nothing to undo.
            Err(Error::Stopped(text)) if db.changes() == changes => Ok(Reply::Error(text)),
            Err(Error::Deferred(awaited)) if db.changes() == kept => {
                Err(Evaluated::Deferred(awaited))
            }
            Err(Error::Wait(keys, wanted)) if step.watched.is_none() => {
                Err(Evaluated::Waits(keys, wanted))
            }
            Err(Error::Again) if step.watched.is_none() => {
                Err(Evaluated::Done(ProgramOutcome::SendAgain))
            }
            Err(error) => return Err(self.stop(Some(index), error)),
        })
    }

    fn request(&self, db: &mut Db<'_>, request: &KeyRequest) -> Result<Evaluated, Stop> {
        let run = |db: &mut Db<'_>| requests::answer(db, request);
        let answer = if let (KeyRequest::Write(write), true) = (request, db.notifies()) {
            commands::events::observe_write(db, write, run)
        } else {
            run(db)
        };
        let answer = match answer {
            Ok(answer) => answer,
            Err(Error::Deferred(awaited)) => return Ok(Evaluated::Deferred(awaited)),
            Err(Error::Refused(text)) => {
                let text = String::from_utf8_lossy(&text);
                KeyAnswer::Failed(KeyError::TooLarge(
                    text.trim_start_matches("ERR ").to_owned(),
                ))
            }
            Err(error @ Error::Store(_)) => return Err(self.stop(None, error)),
            Err(_) => KeyAnswer::Failed(KeyError::Invalid),
        };
        let outcome = ProgramOutcome::Key(Box::new(answer), BTreeMap::new());
        Ok(Evaluated::Done(outcome))
    }
}

/// Evaluates a command or a transaction.
fn run_step(db: &mut Db<'_>, step: &Step) -> Result<Reply, Error> {
    let before = db.effects_bytes();
    db.select(step.database);
    let reply = match &step.watched {
        None => commands::call(db, step.commands.first().map_or(&[][..], Vec::as_slice))?,
        Some(watched) => commands::transaction(db, watched, &step.commands)?,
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
