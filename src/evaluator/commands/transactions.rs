//! `MULTI`, `EXEC` and `WATCH`. The endpoint collects the commands of a transaction.

use bytes::Bytes;
use sterna_core::evaluation::{Reply, WatchedKey};

use super::arguments::Arguments;
use super::{Command, Effect, Keys, admit, call, known, scripts};
use crate::db::{Db, Waiting, WatchVerdict};
use crate::error::{Error, Result};
use crate::{REPLY_BYTES_MAX, REPLY_TOO_LARGE};

pub(super) const COMMANDS: &[Command] = &[
    Command::read("watch", -2, Keys::EACH, watch)
        .no_touch()
        .not_in_scripts(),
    // `UNWATCH` has no effect in a transaction, and elsewhere the endpoint handles it.
    Command::new("unwatch", 1, Effect::None, Keys::None, |_, _| Ok(Reply::OK)).not_in_scripts(),
];

/// The reason for refusing a transaction that may or may not have been overtaken. A nil would tell the client that a key has changed.
const CANNOT_TELL: &[u8] =
    b"the leader cannot tell whether the watched keys have changed, for example after a failover: \
    nothing was written; begin again with WATCH";

/// Replies with the versions of the keys. The endpoint keeps them for [`transaction`].
fn watch(db: &mut Db<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    db.watch(arguments.rest()).map(Reply::Array)
}

/// Evaluates the commands, unless a watched key has changed. As in Redis, an error of one command does not undo the others. But if one is
/// refused, or the time is up, none has an effect.
pub(crate) fn transaction(
    db: &mut Db<'_>,
    watched: &[WatchedKey],
    commands: &[Vec<Bytes>],
) -> Result<Reply> {
    match db.check_watched(watched)? {
        WatchVerdict::Unchanged => {}
        WatchVerdict::Changed => return Ok(Reply::NullArray),
        WatchVerdict::Unknown => return Err(Error::Refused(aborted(CANNOT_TELL))),
    }

    // Undoing commands is expensive, so look for refusals first.
    for command in commands {
        match known(command).and_then(|found| admit(db, found, command)) {
            Err(Error::Refused(text)) => return Err(Error::Refused(aborted(&text))),
            Err(deferred @ Error::Deferred(_)) => return Err(deferred),
            Ok(()) | Err(_) => {}
        }
    }
    scripts::check_known(db, commands)?;
    let waiting = std::mem::replace(&mut db.waiting, Waiting::Never);
    let replies = call_all(db, commands);
    db.waiting = waiting;
    replies
}

/// In the middle of a transaction, its effects may be this many times their limit: it may delete a temporary key again.
const TRANSIENT_EFFECTS_FACTOR: usize = 16;

fn call_all(db: &mut Db<'_>, commands: &[Vec<Bytes>]) -> Result<Reply> {
    let (mut replies, mut bytes) = (Vec::with_capacity(commands.len()), 0);
    let before = db.effects_bytes();
    for command in commands {
        // Short commands such as `SETRANGE` could otherwise allocate gigabytes before the transaction is refused.
        db.check_effects(db.effects_bytes().saturating_sub(before) / TRANSIENT_EFFECTS_FACTOR)?;
        let reply = match db.check_time().and_then(|()| call(db, command)) {
            Ok(reply) => reply,
            Err(Error::Reply(text)) => Reply::Error(text),
            Err(Error::Refused(text) | Error::Aborted(text)) => {
                return Err(Error::Aborted(aborted(&text)));
            }
            Err(error) => return Err(error),
        };
        bytes += reply.size();
        if bytes > REPLY_BYTES_MAX {
            return Err(REPLY_TOO_LARGE);
        }
        replies.push(reply);
    }
    Ok(Reply::Array(replies))
}

/// The reply to `EXEC` if a command was refused with this error.
fn aborted(reason: &[u8]) -> Bytes {
    [b"EXECABORT Transaction discarded because of: ", reason]
        .concat()
        .into()
}
