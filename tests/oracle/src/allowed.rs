//! Differences that are allowed.

use crate::generator::Command;
use crate::replies::Reply;
use crate::slots::Slots;
use crate::syntax::Syntax;

pub(crate) fn is_allowed(command: &Command, ours: &Reply, theirs: &Reply) -> bool {
    let both_begin = |start| ours.starts_with(start) && theirs.starts_with(start);
    // Redis ends the names in the first two errors at a zero byte. In the third, each server names its own setting.
    both_begin("ERR unknown subcommand")
        || (both_begin("NOGROUP") && command.words.iter().any(|word| word.contains(&0)))
        || both_begin("ERR string exceeds maximum allowed size")
        // If the stream of a waiting consumer is deleted, Sterna answers as Redis 8 does.
        || (ours.starts_with("NOGROUP the consumer group") && theirs.starts_with("UNBLOCKED the stream key"))
        // A transaction has several slots, and also a command that was refused. Each server names another of the two reasons.
        || (ours.starts_with("EXECABORT") && theirs.starts_with("CROSSSLOT"))
        || without_count(ours) == without_count(theirs)
        || (has_coordinates(command) && with_17_decimals(ours) == with_17_decimals(theirs))
        || command
            .rule
            .accepts(&without_negative_zero(ours), &without_negative_zero(theirs))
}

/// Whether a command is not sent at all, because the servers are meant to differ. See also [`Slots::lets_stray`].
pub(crate) fn is_left_out(syntax: &Syntax, slots: Slots) -> bool {
    // Redis Cluster has one database, and version 7.0 refuses all patterns in `SORT`. Sterna has no reason to refuse these.
    let is_refused = ["database", "related"]
        .iter()
        .any(|kind| syntax.line.contains(kind));
    // There a shard channel has a slot. Here all channels are for the whole region.
    slots == Slots::Cluster && (is_refused || syntax.is_any_of(&["SPUBLISH"]))
}

/// Whether a command is not sent in transactions and scripts. They run in one partition, so Sterna refuses commands on all keys there.
pub(crate) fn is_only_sent_alone(syntax: &Syntax, slots: Slots) -> bool {
    slots != Slots::Ignored && syntax.is_any_of(&["KEYS", "SCAN", "DBSIZE", "RANDOMKEY"])
}

/// Whether the arguments of a command are never changed into wrong ones.
pub(crate) fn stays_exact(syntax: &Syntax, slots: Slots) -> bool {
    // If `STREAMS` is repeated, each server takes other words for keys. Both refuse the command, but only one its transaction.
    syntax.is_exact || slots == Slots::Cluster && syntax.is_any_of(&["XREAD", "XREADGROUP"])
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

fn has_coordinates(command: &Command) -> bool {
    let asks = |word: &Vec<u8>| {
        word.eq_ignore_ascii_case(b"GEOPOS") || word.eq_ignore_ascii_case(b"WITHCOORD")
    };
    command.words.iter().any(asks)
}

/// In RESP3, Redis writes a coordinate with 17 decimal places, and we write it like any other double.
fn with_17_decimals(reply: &Reply) -> Reply {
    match reply {
        Reply::One { kind: b',', text } => {
            let number = String::from_utf8_lossy(text).parse::<f64>();
            Reply::One {
                kind: b',',
                text: number.map_or_else(|_| text.clone(), |number| format!("{number:.17}").into()),
            }
        }
        Reply::Many { kind, items } => Reply::Many {
            kind: *kind,
            items: items.iter().map(with_17_decimals).collect(),
        },
        Reply::One { .. } | Reply::Null { .. } => reply.clone(),
    }
}

/// `PFCOUNT` of Redis keeps its result in the header of the string. Ours writes nothing.
pub(crate) fn without_count(reply: &Reply) -> Reply {
    let mut reply = reply.clone();
    match &mut reply {
        Reply::One { text, .. } if text.starts_with(b"HYLL") => {
            text.get_mut(8..16).unwrap_or_default().fill(0);
        }
        Reply::Many { items, .. } => *items = items.iter().map(without_count).collect(),
        Reply::One { .. } | Reply::Null { .. } => {}
    }
    reply
}
