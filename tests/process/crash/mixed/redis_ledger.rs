//! A [ledger](super::ledger) in Redis keys.
//!
//! Besides the slots, it has a job that moves from one list to another. All ledgers also add to one total, which makes the writes of
//! the regions depend on each other, and shows whether each addition counts once (P4).

use std::io;

use sterna_core::evaluation::Reply;

use super::ledger::{KEPT, Outcome, SLOTS, Snapshot, deleted_slot, expected_slots, kept_numbers};
use crate::harness::{NIL, RedisClient, text_of};

pub(super) fn write(address: &str, name: &str, number: u64, padding: &str) -> io::Result<Outcome> {
    // An earlier attempt on another connection may still take effect.
    let mut client = RedisClient::try_connect(address)?;
    let replies = client.pipeline(&format!("WATCH {name}|GET {name}"))?;
    if replies[0] != Reply::OK || count(&text_of(&replies[1])) != Some(number - 1) {
        return Ok(Outcome::Failed(format!("{replies:?}")));
    }

    let commands = [
        format!("MULTI|INCR {name}|SET {name}:padding {padding}"),
        format!(
            "SET {name}:{} {number}|DEL {name}:{}",
            number % SLOTS,
            deleted_slot(number)
        ),
        format!("LPOP {name}:active|LMOVE {name}:waiting {name}:active LEFT RIGHT"),
        format!("RPUSH {name}:waiting {number}"),
        format!(
            "ZADD {name}:kept {number} {number}|ZREM {name}:kept {}",
            number.saturating_sub(KEPT)
        ),
        format!("HINCRBY shares {name} 1|INCR total|EXEC"),
    ];
    let reply = client.pipeline(&commands.join("|"))?.pop().unwrap();

    if matches!(reply, Reply::Array(_)) {
        Ok(Outcome::Acknowledged)
    } else if reply.is_error("UNKNOWN") {
        Err(io::Error::other(text_of(&reply)))
    } else {
        Ok(Outcome::Failed(text_of(&reply)))
    }
}

pub(super) fn read(address: &str, name: &str) -> io::Result<Snapshot> {
    let slots = String::from_iter((0..SLOTS).map(|slot| format!("GET {name}:{slot}|")));
    let commands = format!(
        "MULTI|GET {name}|HVALS shares|GET total|HGET shares {name}|\
         LRANGE {name}:waiting 0 -1|LRANGE {name}:active 0 -1|ZRANGE {name}:kept 0 -1|{slots}EXEC"
    );
    let reply = RedisClient::try_connect(address)?
        .pipeline(&commands)?
        .pop()
        .unwrap();
    let Reply::Array(replies) = &reply else {
        return Err(io::Error::other(text_of(&reply)));
    };

    let mut replies = replies.iter().map(text_of);
    let position = count(&replies.next().unwrap()).unwrap();
    let total = replies.next().unwrap().split(' ').filter_map(count).sum();

    let text_or = |number: u64, absent: &str| match number {
        0 => absent.to_owned(),
        _ => number.to_string(),
    };
    let mut expected = vec![
        text_or(total, NIL),
        text_or(position, NIL),
        text_or(position, ""),
        text_or(position.saturating_sub(1), ""),
        Vec::from_iter(kept_numbers(position).map(|number| number.to_string())).join(" "),
    ];
    expected.extend(expected_slots(position));
    Ok(Snapshot {
        position,
        contents: replies.collect(),
        expected,
    })
}

/// The value of a counter, unless the reply is an error.
fn count(reply: &str) -> Option<u64> {
    if reply == NIL {
        Some(0)
    } else {
        reply.parse().ok()
    }
}
