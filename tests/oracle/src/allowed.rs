//! Differences that are allowed.

use crate::generator::Command;
use crate::replies::{Reply, Rule};
use crate::slots::Slots;
use crate::syntax::Syntax;

pub(crate) fn is_allowed(command: &Command, ours: &Reply, theirs: &Reply) -> bool {
    let both_begin = |start| ours.starts_with(start) && theirs.starts_with(start);
    // Redis ends the names in the first two errors at a zero byte. In the third, each server names its own setting.
    both_begin("ERR unknown subcommand")
        || (both_begin("NOGROUP") && command.words.iter().any(|word| word.contains(&0)))
        || both_begin("ERR string exceeds maximum allowed size")
        // Sterna keeps the texts of Redis 7.0.
        || both_begin("ERR Unbalanced")
        || (ours.starts_with("ERR timeout is negative") && theirs.starts_with("ERR timeout is out of range"))
        // Like Redis 7.0, Sterna looks at the key before it reads the range.
        || (command.has_word("BITCOUNT") || command.has_word("BITPOS")) && is_key_checked_first(ours, theirs)
        // A waiting consumer whose group is gone gets the texts of Redis 7.0.
        || (ours.starts_with("NOGROUP the consumer group") && theirs.starts_with("NOGROUP"))
        || (ours.starts_with("UNBLOCKED the stream key") && theirs.starts_with("WRONGTYPE"))
        // A transaction has several slots, and also a command that was refused. Each server names another of the two reasons.
        || (ours.starts_with("EXECABORT") && theirs.starts_with("CROSSSLOT"))
        || without_count(ours) == without_count(theirs)
        || (has_coordinates(command) && with_17_decimals(ours) == with_17_decimals(theirs))
        || has_scores(command) && command
            .rule
            .accepts(&with_plain_scores(ours), &with_plain_scores(theirs))
}

/// Whether only one server has refused a write, for a known reason. Their data differ from then on, so the seed ends.
pub(crate) fn ends_seed(command: &Command, ours: &Reply, theirs: &Reply) -> bool {
    // Redis 7.0 and earlier releases of Sterna accept this.
    let is_new_refusal =
        theirs.starts_with("ERR The ID specified in XSETID is smaller than current");
    // Redis takes the lower 32 bits of the index.
    let is_truncated = command.has_word("LSET")
        && ours.starts_with("ERR index out of range")
        && !theirs.is_error()
        && command.words.iter().any(|word| word.len() > 15);
    is_new_refusal || is_truncated
}

fn is_key_checked_first(ours: &Reply, theirs: &Reply) -> bool {
    let is_about_key = ["0", "-1", "WRONGTYPE"]
        .iter()
        .any(|it| ours.starts_with(it));
    is_about_key
        && (theirs.starts_with("ERR syntax") || theirs.starts_with("ERR value is not an integer"))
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

/// Sorted sets do not keep the sign of a zero: a score may be the sum of what several regions have added. And Sterna writes 17 digits, like
/// Redis 7.0, where later versions write the shortest text for the same double.
pub(crate) fn with_plain_scores(reply: &Reply) -> Reply {
    match reply {
        Reply::One { kind, text } if text == b"-0" => Reply::One {
            kind: *kind,
            text: b"0".to_vec(),
        },
        Reply::One {
            kind: kind @ (b'$' | b','),
            text,
        } => {
            let number = String::from_utf8_lossy(text).parse::<f64>();
            Reply::One {
                kind: *kind,
                text: number.map_or_else(|_| text.clone(), |number| number.to_string().into()),
            }
        }
        Reply::Many { kind, items } => Reply::Many {
            kind: *kind,
            items: items.iter().map(with_plain_scores).collect(),
        },
        Reply::One { .. } | Reply::Null { .. } => reply.clone(),
    }
}

/// Whether it is a command on sorted sets, perhaps in a script.
fn has_scores(command: &Command) -> bool {
    let mut words = command.words.iter().map(|word| word.to_ascii_uppercase());
    words.any(|word| word.len() > 3 && (word.starts_with(b"Z") || word.starts_with(b"BZ")))
}

/// Sterna has one time for each consumer, and shows it as both. Only the name of the second one is compared, and only in the maps of
/// RESP3: in RESP2, Sterna leaves it out.
pub(crate) fn without_activity(reply: &Reply) -> Reply {
    let Reply::Many { kind, items } = reply else {
        return reply.clone();
    };

    let mut items: Vec<Reply> = items.iter().map(without_activity).collect();
    let is_name = |item: &Reply| item.starts_with("inactive") || item.starts_with("active-time");
    if let Some(index) = items.iter().position(is_name) {
        let name = items.drain(index..items.len().min(index + 2)).next();
        items.extend(name.filter(|_| *kind == b'%'));
    }
    Reply::Many { kind: *kind, items }
}

/// Since version 7.2, Redis also creates a consumer that gets nothing. So these commands create it first, in both servers.
pub(crate) fn create_consumers(command: &Command) -> Option<Vec<Command>> {
    let after = |name: &str| {
        let is_name = |word: &Vec<u8>| word.eq_ignore_ascii_case(name.as_bytes());
        command
            .words
            .get(command.words.iter().position(is_name)? + 1..)
    };
    let (keys, names) = if let Some(arguments) = after("XCLAIM").or(after("XAUTOCLAIM")) {
        (arguments.get(..1)?, arguments.get(1..3)?)
    } else {
        let streams = after("STREAMS")?;
        (streams.get(..streams.len() / 2)?, after("GROUP")?.get(..2)?)
    };

    let create = |key: &Vec<u8>| {
        let start = [b"XGROUP".to_vec(), b"CREATECONSUMER".to_vec(), key.clone()];
        Command {
            words: [&start, names].concat(),
            rule: Rule::Equal,
        }
    };
    Some(keys.iter().map(create).collect())
}

fn has_coordinates(command: &Command) -> bool {
    command.has_word("GEOPOS") || command.has_word("WITHCOORD")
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
