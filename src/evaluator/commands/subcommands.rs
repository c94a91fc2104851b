//! Commands that consist of subcommands, such as `SCRIPT LOAD`.

use std::borrow::Cow;

use bytes::Bytes;

use super::Command;

/// The subcommands of each command, with their arities, which include both names. `-n` means at least `n`.
pub(super) const SUBCOMMANDS: &[(&str, &[(&str, i32)])] = &[
    ("memory", &[("help", 2), ("usage", -3)]),
    (
        "object",
        &[
            ("encoding", 3),
            ("freq", 3),
            ("help", 2),
            ("idletime", 3),
            ("refcount", 3),
        ],
    ),
    (
        "script",
        &[
            ("exists", -3),
            ("flush", -2),
            ("help", 2),
            ("kill", 2),
            ("load", 3),
            ("show", 3),
        ],
    ),
    (
        "xgroup",
        &[
            ("create", -5),
            ("createconsumer", 5),
            ("delconsumer", 5),
            ("destroy", 4),
            ("help", 2),
            ("setid", -5),
        ],
    ),
    (
        "xinfo",
        &[("consumers", 4), ("groups", 3), ("help", 2), ("stream", -3)],
    ),
];

/// The full name of a command, such as `script|load`, and its arity. `None` if there is no such subcommand.
pub(crate) fn form(found: &Command, command: &[Bytes]) -> Option<(Cow<'static, str>, i32)> {
    let container = SUBCOMMANDS.iter().find(|(name, _)| *name == found.name);
    let (Some((name, subcommands)), Some(wanted)) = (container, command.get(1)) else {
        return Some((found.name.into(), found.arity));
    };
    let mut subcommands = subcommands.iter();
    let is_wanted = |(known, _): &&(&str, i32)| wanted.eq_ignore_ascii_case(known.as_bytes());
    let (known, arity) = subcommands.find(is_wanted)?;
    Some((format!("{name}|{known}").into(), *arity))
}

/// Whether a command, including its name, matches an arity.
pub(crate) fn accepts(arity: i32, command: &[Bytes]) -> bool {
    let count = i32::try_from(command.len()).unwrap_or(i32::MAX);
    count == arity || arity < 0 && count >= -arity
}
