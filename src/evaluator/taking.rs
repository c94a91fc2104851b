//! Which statements *take* data: their reply may be the only copy of what they remove, so it must outlast the leader.
//!
//! The client's node decides this before the statement runs, because it must know what it can ask for if no reply comes.

use std::sync::LazyLock;

use bytes::Bytes;
use sterna_core::evaluation::Statement;

use crate::ByName;
use crate::commands::{self, Effect};

/// The commands that return what they remove, overwrite, move or hand out. Any script that may write can do the same.
const TAKING: [&str; 27] = [
    "lpop",
    "rpop",
    "lmpop",
    "blpop",
    "brpop",
    "blmpop",
    "lmove",
    "blmove",
    "rpoplpush",
    "brpoplpush",
    "spop",
    "zpopmin",
    "zpopmax",
    "zmpop",
    "bzpopmin",
    "bzpopmax",
    "bzmpop",
    "getdel",
    "getset",
    "getex",
    "hgetdel",
    "hgetex",
    "xreadgroup",
    "xclaim",
    "xautoclaim",
    "eval",
    "evalsha",
];

static TAKING_BY_NAME: LazyLock<ByName<()>> =
    LazyLock::new(|| TAKING.into_iter().map(|name| (name, ())).collect());

/// Whether the reply to a statement belongs in the log. That includes a transaction with watched keys, which its client cannot repeat.
pub fn needs_logged_reply(statement: &Statement) -> bool {
    let commands = &statement.commands;
    if commands.iter().any(|command| takes(command)) {
        return true;
    }

    let watched = statement.watched.as_ref();
    watched.is_some_and(|keys| !keys.is_empty() || writes_after_reading(commands))
}

fn takes(command: &[Bytes]) -> bool {
    let Some((name, arguments)) = command.split_first() else {
        return false;
    };

    if name.eq_ignore_ascii_case(b"set") {
        let mut options = arguments.iter().skip(2);
        return options.any(|option| option.eq_ignore_ascii_case(b"get"));
    }
    TAKING_BY_NAME.get(name).is_some()
}

/// A transaction such as `LRANGE` and `LTRIM` is a pop, too.
fn writes_after_reading(commands: &[Vec<Bytes>]) -> bool {
    let mut found = commands.iter().filter_map(|it| commands::find(it.first()?));
    found.any(|it| it.effect == Effect::Read) && found.any(commands::Command::is_write)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Commands that are separated by `|` form a transaction.
    fn is_logged(text: &str) -> bool {
        let words = |line: &str| line.split(' ').map(|it| it.to_owned().into()).collect();
        needs_logged_reply(&Statement {
            database: 0,
            watched: text.contains('|').then(Vec::new),
            commands: text.split('|').map(words).collect(),
        })
    }

    #[test]
    fn the_list_has_every_pop_and_only_commands() {
        for name in TAKING {
            assert!(commands::find(name.as_bytes()).is_some(), "{name}");
        }
        for command in commands::all().filter(|it| it.name.contains("pop")) {
            assert!(TAKING.contains(&command.name), "{}", command.name);
        }
    }

    #[test]
    fn only_replies_that_may_be_the_last_copy_are_logged() {
        for text in [
            "BRPOP q 0",
            "getdel k",
            "SET k v EX 9 GET",
            "EVAL text 0",
            "INCR n|SPOP s",
            "LRANGE q 0 9|LTRIM q 10 -1",
        ] {
            assert!(is_logged(text), "{text}");
        }

        for text in [
            "SET get get",
            "INCR n",
            "RPUSH q job",
            "DEL k",
            "GET k",
            "EVAL_RO text 0",
            "INCR n|EXPIRE n 9|TTL n",
        ] {
            assert!(!is_logged(text), "{text}");
        }
    }
}
