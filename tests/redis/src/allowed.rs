//! Differences that are allowed.

use crate::generator::Command;
use crate::replies::Reply;

pub(crate) fn is_allowed(command: &Command, ours: &Reply, theirs: &Reply) -> bool {
    let both_begin = |start| ours.starts_with(start) && theirs.starts_with(start);
    // Redis ends the name in the first error at a zero byte. In the second, each server names its own setting.
    both_begin("ERR unknown subcommand")
        || both_begin("ERR string exceeds maximum allowed size")
        || command
            .rule
            .accepts(&without_negative_zero(ours), &without_negative_zero(theirs))
}

/// Sorted sets do not keep the sign of a zero: a score may be the sum of what several regions have added.
pub(crate) fn without_negative_zero(reply: &Reply) -> Reply {
    match reply {
        Reply::One { kind, text } if text == b"-0" => Reply::One {
            kind: *kind,
            text: b"0".to_vec(),
        },
        Reply::Many { kind, items } => Reply::Many {
            kind: *kind,
            items: items.iter().map(without_negative_zero).collect(),
        },
        Reply::One { .. } | Reply::Null { .. } => reply.clone(),
    }
}
