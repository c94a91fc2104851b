//! Command batches that add to two keys, or read both, as a transaction or a script. Whoever reads them must always find equal values, also
//! in other regions. Each partition has two such keys.

use bytes::Bytes;
use fastrand::Rng;
use sterna_core::evaluation::{Access, CommandBatch, Statement, TaskOutcome};
use sterna_core::{FeedPage, Operation, Slot, VisibleValue};
use sterna_wire::resp::encode_all;

use sterna_test_support::history::DELTA_BITS;

const SCRIPT: &str =
    "return {redis.call('INCRBY', KEYS[1], ARGV[1]), redis.call('INCRBY', KEYS[2], ARGV[1])}";

/// A hash tag that leads to a partition, of `count` partitions.
pub(crate) fn tag(number: u16, count: u16) -> char {
    let is_there = |tag: &u8| Slot::of(&[*tag]).partition(count) == number;
    (b'a'..=b'z')
        .chain(b'0'..=b'9')
        .find(is_there)
        .map_or('?', char::from)
}

/// The two keys of a partition, of `count` partitions.
pub(crate) fn keys(number: u16, count: u16) -> [String; 2] {
    let tag = tag(number, count);
    ["left", "right"].map(|name| format!("{{{tag}}}{name}"))
}

/// The name of their value in the history.
pub(crate) fn name(number: u16) -> Bytes {
    format!("left and right of partition {number}").into()
}

/// The number of the partition that a command batch or a reader of the feed asks.
pub(crate) fn partition(operation: &Operation) -> u16 {
    if let Operation::Task(number, _) | Operation::SlotFeed(number, _) = operation {
        *number
    } else {
        0
    }
}

/// Draws a command batch.
pub(crate) fn draw(rng: &mut Rng, request: u64, keys: &[String; 2]) -> CommandBatch {
    let delta: i64 = if rng.bool() {
        1 << (request % DELTA_BITS as u64)
    } else {
        0
    };
    let command = |words: &[&str]| -> Vec<Bytes> {
        let words = words.iter();
        words.map(|word| Bytes::from((*word).to_owned())).collect()
    };
    let [left, right] = keys;
    let number = delta.to_string();
    let is_script = rng.bool();
    let commands = if is_script {
        vec![command(&["EVAL", SCRIPT, "2", left, right, &number])]
    } else {
        [left, right]
            .map(|key| command(&["INCRBY", key, &number]))
            .into()
    };
    CommandBatch {
        protocol: 2,
        access: Access::default(),
        may_wait: false,
        statements: [Statement {
            database: 0,
            watched: (!is_script).then(Vec::new),
            commands,
        }]
        .into(),
    }
}

/// What a command batch adds.
pub(crate) fn delta(operation: &Operation) -> i64 {
    let statement = operation.batch().and_then(|batch| batch.statements.first());
    let command = statement.and_then(|statement| statement.commands.first());
    let number =
        command.and_then(|command| std::str::from_utf8(command.last()?).ok()?.parse().ok());
    number.unwrap_or(0)
}

/// The replies in RESP.
pub(crate) fn text(outcome: &TaskOutcome) -> String {
    let bytes = match outcome {
        TaskOutcome::Resp(bytes) => bytes.clone(),
        TaskOutcome::Replies(replies) => encode_all(replies, 2),
        TaskOutcome::SendAgain | TaskOutcome::Key(..) | TaskOutcome::Table(_) => Bytes::new(),
    };
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The value of the left key. The right key must have had the same.
pub(crate) fn value(reply: &TaskOutcome) -> Result<i128, String> {
    let text = text(reply);
    let mut numbers = text
        .lines()
        .filter_map(|line| line.strip_prefix(':')?.parse::<i128>().ok());
    match (numbers.next(), numbers.next()) {
        (Some(left), Some(right)) if left == right => Ok(left),
        _ => Err(format!("a program has found different values: {text:?}")),
    }
}

/// Like [`value`], for the change feed. It must have no keys of other partitions.
pub(crate) fn fed_value(page: &FeedPage, keys: &[String; 2]) -> Result<i128, String> {
    let is_own = |found: &Bytes| keys.iter().any(|key| key == found);
    if let Some((record, _)) = page.items.iter().find(|(record, _)| !is_own(&record.key)) {
        return Err(format!("the feed of {keys:?} has {record:?}"));
    }

    let items = page.items.as_slice();
    let is_whole = items.is_empty() || matches!(items, [(_, one), (_, other)] if one == other);
    if !is_whole {
        return Err(format!("the feed has different values: {items:?}"));
    }

    match items.iter().find(|(record, _)| record.key == keys[0]) {
        None => Ok(0),
        Some((_, VisibleValue::Object { added, .. })) => Ok(added.unwrap_or(0)),
        Some(item) => Err(format!("the feed has {item:?} instead of a number")),
    }
}

/// Whether the disk of the leader had too little space.
pub(crate) fn is_refused(reply: &TaskOutcome) -> bool {
    text(reply).contains("OOM")
}
