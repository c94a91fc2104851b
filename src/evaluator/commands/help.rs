//! The subcommand `HELP`.

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::Command;

/// For each command: how its subcommands are called, and what they do.
const TEXTS: &[(&str, &[(&str, &str)])] = &[
    (
        "memory",
        &[(
            "USAGE <key> [SAMPLES <count>]",
            "Returns about how many bytes a key takes in the memory of the leader.",
        )],
    ),
    (
        "object",
        &[
            (
                "ENCODING <key>",
                "Names the form in which Redis would keep the value.",
            ),
            ("FREQ <key>", "Fails: uses are not counted."),
            ("IDLETIME <key>", "Returns 0 if the key exists."),
            ("REFCOUNT <key>", "Returns 1 if the key exists."),
        ],
    ),
    (
        "script",
        &[
            (
                "EXISTS <sha1> [<sha1> ...]",
                "Tells which scripts are known.",
            ),
            ("FLUSH [ASYNC|SYNC]", "Forgets all scripts."),
            (
                "KILL",
                "There is never anything to kill: scripts that run too long are stopped.",
            ),
            ("LOAD <script>", "Remembers a script, without running it."),
            ("SHOW <sha1>", "Returns the text of a script."),
        ],
    ),
    (
        "xgroup",
        &[
            (
                "CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
                "Creates a group that gets the entries after an id. MKSTREAM creates a missing stream.",
            ),
            (
                "CREATECONSUMER <key> <group> <consumer>",
                "Adds a consumer to a group.",
            ),
            (
                "DELCONSUMER <key> <group> <consumer>",
                "Removes a consumer, and returns how many pending entries it had.",
            ),
            (
                "DESTROY <key> <group>",
                "Removes a group with its consumers.",
            ),
            (
                "SETID <key> <group> <id|$> [ENTRIESREAD <count>]",
                "Lets a group go on after an id.",
            ),
        ],
    ),
    (
        "xinfo",
        &[
            ("CONSUMERS <key> <group>", "Lists the consumers of a group."),
            ("GROUPS <key>", "Lists the groups of a stream."),
            (
                "STREAM <key> [FULL [COUNT <count>]]",
                "Describes a stream. FULL adds its entries, groups and consumers.",
            ),
        ],
    ),
];

/// The reply to a command, if it asks for help. `command` begins with its name.
pub(super) fn reply(found: &Command, command: &[Bytes]) -> Option<Reply> {
    if !matches!(command, [_, word] if word.eq_ignore_ascii_case(b"help")) {
        return None;
    }
    let (name, subcommands) = TEXTS.iter().find(|(name, _)| *name == found.name)?;
    let name = name.to_ascii_uppercase();
    let mut lines = vec![format!(
        "{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"
    )];
    for (usage, text) in subcommands.iter().chain(&[("HELP", "Prints this help.")]) {
        lines.extend([(*usage).to_owned(), format!("    {text}")]);
    }
    let lines = lines.into_iter().map(|line| Reply::Status(line.into()));
    Some(Reply::Array(lines.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::subcommands::SUBCOMMANDS;

    #[test]
    fn every_subcommand_has_its_help() {
        assert_eq!(TEXTS.len(), SUBCOMMANDS.len());
        for ((name, texts), (container, subcommands)) in TEXTS.iter().zip(SUBCOMMANDS) {
            assert_eq!(name, container);
            let first_words = texts.iter().filter_map(|(it, _)| it.split(' ').next());
            let known = subcommands.iter().filter(|(name, _)| *name != "help");
            let known = known.map(|(name, _)| name.to_ascii_uppercase());
            assert!(known.eq(first_words), "{name}");
        }
    }
}
