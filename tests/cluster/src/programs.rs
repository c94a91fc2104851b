//! Programs that add to two keys, or read both, as a transaction or a script. Whoever reads them must always find equal values, also
//! in other regions.

use bytes::Bytes;
use fastrand::Rng;
use sterna_core::evaluation::{Access, Program, ProgramOutcome, Step};
use sterna_core::{FeedPage, Operation, Shown};
use sterna_wire::resp::encode_all;

use crate::history::DELTA_BITS;

/// The two keys.
pub(crate) const KEYS: [&str; 2] = ["left", "right"];
/// The name of their value in the history.
pub(crate) const KEY: Bytes = Bytes::from_static(b"left and right");

const SCRIPT: &str =
    "return {redis.call('INCRBY', KEYS[1], ARGV[1]), redis.call('INCRBY', KEYS[2], ARGV[1])}";

/// Draws a program.
pub(crate) fn draw(rng: &mut Rng, request: u64) -> Program {
    let delta: i64 = if rng.bool() {
        1 << (request % DELTA_BITS as u64)
    } else {
        0
    };
    let command = |words: &[&str]| -> Vec<Bytes> {
        let words = words.iter();
        words.map(|word| Bytes::from((*word).to_owned())).collect()
    };
    let [left, right] = KEYS;
    let number = delta.to_string();
    let is_script = rng.bool();
    let commands = if is_script {
        vec![command(&["EVAL", SCRIPT, "2", left, right, &number])]
    } else {
        KEYS.map(|key| command(&["INCRBY", key, &number])).into()
    };
    Program {
        protocol: 2,
        access: Access::default(),
        may_wait: false,
        steps: [Step {
            database: 0,
            watched: (!is_script).then(Vec::new),
            commands,
        }]
        .into(),
    }
}

/// What a program adds.
pub(crate) fn delta(operation: &Operation) -> i64 {
    let step = operation
        .program()
        .and_then(|program| program.steps.first());
    let command = step.and_then(|step| step.commands.first());
    let number =
        command.and_then(|command| std::str::from_utf8(command.last()?).ok()?.parse().ok());
    number.unwrap_or(0)
}

/// The replies in RESP.
fn text(outcome: &ProgramOutcome) -> String {
    let bytes = match outcome {
        ProgramOutcome::Resp(bytes) => bytes.clone(),
        ProgramOutcome::Replies(replies) => encode_all(replies, 2),
        ProgramOutcome::SendAgain | ProgramOutcome::Key(..) => Bytes::new(),
    };
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The value that both keys had.
pub(crate) fn value(reply: &ProgramOutcome) -> Result<i128, String> {
    let text = text(reply);
    let mut numbers = text
        .lines()
        .filter_map(|line| line.strip_prefix(':')?.parse::<i128>().ok());
    match (numbers.next(), numbers.next()) {
        (Some(left), Some(right)) if left == right => Ok(left),
        _ => Err(format!("a program has found different values: {text:?}")),
    }
}

/// The value that both keys have in the change feed.
pub(crate) fn fed_value(page: &FeedPage) -> Result<i128, String> {
    match page.items.as_slice() {
        [] => Ok(0),
        [(_, left @ Shown::Object { added, .. }), (_, right)] if left == right => {
            Ok(added.unwrap_or(0))
        }
        items => Err(format!("the feed has different values: {items:?}")),
    }
}

/// Whether the disk of the leader had too little space.
pub(crate) fn is_refused(reply: &ProgramOutcome) -> bool {
    text(reply).contains("OOM")
}
