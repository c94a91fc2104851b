//! `COMMAND`: what clients ask about the commands.

use bytes::Bytes;
use sterna_evaluator::{Blocks, CommandInfo, Reply, check, commands, find, keys};

use super::own::{OWN, unknown_subcommand, wrong_count};
use super::reply::error;

/// All commands: those for data, and those of the endpoint.
fn all() -> Vec<CommandInfo> {
    let own = OWN.iter().filter(|own| find(own.name.as_bytes()).is_none());
    let own = own.map(|own| CommandInfo {
        name: own.name,
        arity: own.arity,
        is_write: false,
        is_plain: true,
        keys: (0, 0, 0),
        blocks: Blocks::Never,
    });
    let mut all: Vec<CommandInfo> = commands().chain(own).collect();
    all.sort_by_key(|command| command.name);
    all
}

pub(super) fn command(arguments: &[Bytes]) -> Reply {
    let Some((subcommand, rest)) = arguments.split_first() else {
        return Reply::Array(all().iter().map(info).collect());
    };
    match (subcommand.to_ascii_lowercase().as_slice(), rest) {
        (b"count", []) => Reply::count(all().len()),
        (b"list", _) => Reply::bulks(all().iter().map(|found| found.name.into())),
        (b"info", []) => Reply::Array(all().iter().map(info).collect()),
        (b"info", names) => {
            let all = all();
            let known = |name: &Bytes| {
                let lower = name.to_ascii_lowercase();
                all.iter().find(|found| found.name.as_bytes() == lower)
            };
            let found = names
                .iter()
                .map(|name| known(name).map_or(Reply::NullArray, info));
            Reply::Array(found.collect())
        }
        (b"docs", names) => {
            let is_wanted = |found: &&CommandInfo| {
                let mut names = names.iter();
                names.len() == 0
                    || names.any(|name| name.eq_ignore_ascii_case(found.name.as_bytes()))
            };
            let all = all();
            let docs = all.iter().filter(is_wanted).map(|found| {
                let group = if found.is_plain {
                    "connection"
                } else {
                    "generic"
                };
                let group = (Reply::Bulk("group".into()), Reply::Bulk(group.into()));
                (Reply::Bulk(found.name.into()), Reply::Map(vec![group]))
            });
            Reply::Map(docs.collect())
        }
        (b"getkeys", [name, ..]) => get_keys(name, rest),
        (b"getkeys", []) => error(wrong_count("command|getkeys")),
        _ => unknown_subcommand("COMMAND", subcommand),
    }
}

fn info(command: &CommandInfo) -> Reply {
    let [flags, categories] = command.flags().map(|words| {
        Reply::Set(
            words
                .into_iter()
                .map(|word| Reply::Status(word.into()))
                .collect(),
        )
    });
    let (first, last, step) = command.keys;
    let integer = |number: i32| Reply::Integer(i64::from(number));
    Reply::Array(vec![
        Reply::Bulk(command.name.into()),
        integer(command.arity),
        flags,
        integer(first),
        integer(last),
        integer(step),
        categories,
        Reply::Array(Vec::new()),
        Reply::Array(Vec::new()),
        Reply::Array(Vec::new()),
    ])
}

/// The keys among the arguments of a command.
fn get_keys(name: &[u8], command: &[Bytes]) -> Reply {
    if find(name).is_none() {
        return error("ERR Invalid command specified");
    }
    if check(command).is_err() {
        return error("ERR Invalid number of arguments specified for command");
    }
    if keys(command).next().is_none() {
        return error("ERR The command has no key arguments");
    }
    Reply::bulks(keys(command).cloned())
}
