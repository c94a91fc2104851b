//! `EVAL` and `SCRIPT`.

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::{Command, Effect, Handler, Keys, Routing};
use crate::db::Db;
use crate::error::{Error, Result};
use crate::number::parse_integer;
use crate::scripts::{Call, NO_SCRIPT, Script, ScriptUse, run};

pub(super) const COMMANDS: &[Command] = &[
    eval_command("eval", |db, arguments| eval(db, arguments, false)),
    eval_command("eval_ro", |db, arguments| eval(db, arguments, true)),
    eval_command("evalsha", |db, arguments| evalsha(db, arguments, false)),
    eval_command("evalsha_ro", |db, arguments| evalsha(db, arguments, true)),
    Command::new("script", -2, Effect::None, Keys::None, script)
        .routed(Routing::Everywhere)
        .not_in_scripts(),
];

/// Access is checked for each command that the script calls. As in Redis, a script that declares keys also needs to read them.
const fn eval_command(name: &'static str, run: Handler) -> Command {
    Command::new(name, -3, Effect::None, Keys::Counted(2), run)
        .reading_if(super::permissions::script_has_keys)
        .routed(Routing::Joint)
        .not_in_scripts()
}

fn eval(db: &mut Db<'_>, mut arguments: Arguments<'_>, is_read_only: bool) -> Result<Reply> {
    let text = arguments.next()?;
    let call = read_call(arguments, is_read_only)?;
    let script = db.scripts.load(text)?;
    run(db, &script, &call)
}

fn evalsha(db: &mut Db<'_>, mut arguments: Arguments<'_>, is_read_only: bool) -> Result<Reply> {
    let sha = arguments.next()?;
    let script = db.scripts.find(sha);
    // Redis looks at the length first.
    if sha.len() == 40 {
        read_call(arguments, is_read_only)?;
    }
    let script: Script = script.ok_or(Error::new(NO_SCRIPT))?;
    run(db, &script, &read_call(arguments, is_read_only)?)
}

/// Refuses a transaction with an unknown script. Redis would run its other commands, but unlike Sterna it never evicts scripts.
pub(super) fn check_known(db: &mut Db<'_>, commands: &[Vec<Bytes>]) -> Result<()> {
    let mut loaded = BTreeSet::new();
    for used in commands.iter().filter_map(|command| ScriptUse::of(command)) {
        match used {
            ScriptUse::Load(text) | ScriptUse::Eval(text) => {
                loaded.insert(db.scripts.texts.sha(text));
            }
            ScriptUse::Run(sha) => {
                let is_loaded = loaded.contains(sha.to_ascii_lowercase().as_slice());
                if !is_loaded && db.scripts.find(sha).is_none() {
                    return Err(Error::refused(format!(
                        "{NO_SCRIPT} The transaction was discarded."
                    )));
                }
            }
            ScriptUse::Exists(_) | ScriptUse::Flush => {}
        }
    }
    Ok(())
}

/// Reads the number of keys, the keys and the arguments.
fn read_call(mut arguments: Arguments<'_>, is_read_only: bool) -> Result<Call<'_>> {
    let count = parse_integer(arguments.next()?).ok_or(Error::NOT_INTEGER)?;
    let Ok(count) = usize::try_from(count) else {
        return Err(Error::new("ERR Number of keys can't be negative"));
    };
    let Some((keys, arguments)) = arguments.rest().split_at_checked(count) else {
        return Err(Error::new(
            "ERR Number of keys can't be greater than number of args",
        ));
    };
    Ok(Call {
        keys,
        arguments,
        is_read_only,
    })
}

fn script(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    match arguments.next()?.to_ascii_lowercase().as_slice() {
        b"load" => {
            let script = db.scripts.load(arguments.next()?)?;
            Ok(Reply::Bulk(script.sha))
        }
        b"exists" => {
            let known = arguments.rest().iter().map(|sha| {
                let is_known = db.scripts.find(sha).is_some();
                Reply::Integer(is_known.into())
            });
            Ok(Reply::Array(known.collect()))
        }
        b"flush" => {
            let is_right = arguments.is_empty()
                || (arguments.accept("sync") || arguments.accept("async")) && arguments.is_empty();
            if !is_right {
                return Err(Error::new(
                    "ERR SCRIPT FLUSH only support SYNC|ASYNC option",
                ));
            }
            db.scripts.clear();
            Ok(Reply::OK)
        }
        b"show" => {
            let text = db.scripts.texts.text(arguments.next()?);
            text.map(Reply::Bulk).ok_or(Error::new(NO_SCRIPT))
        }
        _kill => Err(Error::new("NOTBUSY No scripts in execution right now.")),
    }
}
