//! Blocking commands, such as `BLPOP`, and flushes. They may take long, so they are not pipelined with other commands.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sterna_core::evaluation::{CommandBatch, Reply, Statement};
use sterna_core::{Time, Wall};
use sterna_evaluator::{Blocks, find};

use crate::context::DispatchContext;

/// The longest time that one attempt blocks at the leader. Between attempts, the connection notices that its client has disconnected.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// How long a command may block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlockTimeout {
    /// The command does not block, or its timeout is invalid.
    None,
    /// The command blocks for at most this time.
    Limited(Duration),
    /// The command blocks indefinitely.
    Unlimited,
    /// The command is a flush: it deletes page by page until no key is left.
    Flush,
}

/// The state of a blocking command across its attempts.
#[derive(Debug)]
pub(crate) struct BlockingState {
    timeout: Option<Duration>,
    began: Option<(Time, Wall)>,
    /// The `$` arguments of an `XREAD`, from [`last_ids`]. Empty once they are resolved.
    last_ids: Vec<(usize, Bytes)>,
    /// The replies so far to the [`query`] for `last_ids`.
    found_ids: Vec<Reply>,
    has_waited: bool,
    /// The last attempt ended without a reply, so the leader may have woken this client.
    may_be_woken: bool,
}

/// The statements that one attempt sends to one partition.
pub(crate) struct SubBatch {
    pub(crate) batch: CommandBatch,
    /// For a blocking command: when its client began to wait.
    pub(crate) since: Option<Wall>,
    /// How long the batch may block at the leader.
    pub(crate) wait: Duration,
}

impl SubBatch {
    /// Wraps a non-blocking batch. Only a flush may wait, for keys that are being trimmed.
    pub(crate) fn of(batch: CommandBatch) -> Self {
        Self {
            wait: if batch.may_wait {
                WAIT_MAX
            } else {
                Duration::ZERO
            },
            since: None,
            batch,
        }
    }
}

/// The next step of a blocking command.
pub(crate) enum BlockingStep {
    Send(SubBatch),
    /// Send [`Operation::StopWaiting`](sterna_core::Operation::StopWaiting), and ignore its result.
    StopWaiting(Wall),
    /// End the command with this reply. It has popped nothing.
    Reply(Reply),
}

impl BlockingState {
    pub(crate) fn new(batch: &CommandBatch, timeout: Option<Duration>) -> Self {
        Self {
            timeout,
            began: None,
            last_ids: last_ids(batch),
            found_ids: Vec::new(),
            has_waited: false,
            may_be_woken: false,
        }
    }

    /// Whether all `$` arguments are resolved to stream ids.
    pub(crate) fn are_ids_resolved(&self) -> bool {
        self.last_ids.is_empty()
    }

    /// Decides the next attempt. The last one, after the timeout, does not wait.
    pub(crate) fn next(
        &mut self,
        batch: &mut CommandBatch,
        context: &DispatchContext,
    ) -> BlockingStep {
        let (began, since) = *self.began.get_or_insert((context.now, context.wall));
        if let Some(left @ [_, ..]) = self.last_ids.get(self.found_ids.len()..) {
            return BlockingStep::Send(SubBatch::of(query(batch, left)));
        }
        if let Some(reply) = &context.unblock_reply {
            // The leader may have woken this client for an element, and must now wake another one.
            if std::mem::take(&mut self.may_be_woken) {
                return BlockingStep::StopWaiting(since);
            }
            return BlockingStep::Reply(reply.clone());
        }
        let left = self
            .timeout
            .map(|it| it.saturating_sub(context.now.since(began)));
        let wait = match left {
            _ if context.is_stopping => Duration::ZERO,
            Some(left) => left.min(WAIT_MAX),
            None => WAIT_MAX,
        };
        batch.may_wait = !wait.is_zero();
        BlockingStep::Send(SubBatch {
            batch: batch.clone(),
            since: Some(since),
            wait,
        })
    }

    /// Handles the replies to an attempt, and returns those that are meant for the client.
    pub(crate) fn on_replies(
        &mut self,
        batch: &mut CommandBatch,
        replies: Vec<Reply>,
    ) -> Vec<Reply> {
        if !self.are_ids_resolved() {
            self.found_ids.extend(replies);
            if self.found_ids.len() >= self.last_ids.len() {
                let last_ids = std::mem::take(&mut self.last_ids);
                replace(batch, &last_ids, &self.found_ids);
            }
            return Vec::new();
        }
        self.may_be_woken = replies.is_empty();
        self.has_waited |= self.may_be_woken;
        if self.has_waited {
            after_wait(batch, replies)
        } else {
            replies
        }
    }
}

/// Parses how long a command may block.
pub fn block_timeout(command: &[Bytes]) -> BlockTimeout {
    let found = command.first().and_then(|name| find(name));
    let (timeout, unit) = match found.map_or(Blocks::Never, |found| found.blocks) {
        Blocks::ForLastArgument => (command.last(), 1.0),
        Blocks::ForFirstArgument => (command.get(1), 1.0),
        Blocks::ForOption => (block_option(command), 0.001),
        Blocks::UntilFinished => return BlockTimeout::Flush,
        Blocks::Never => return BlockTimeout::None,
    };
    let timeout = timeout.and_then(|text| std::str::from_utf8(text).ok()?.parse::<f64>().ok());
    match timeout.and_then(|count| Duration::try_from_secs_f64(count * unit).ok()) {
        None => BlockTimeout::None,
        Some(Duration::ZERO) => BlockTimeout::Unlimited,
        Some(timeout) => BlockTimeout::Limited(timeout),
    }
}

/// The value of `BLOCK` in `XREAD` or `XREADGROUP`. A group or consumer may have the name of an option.
fn block_option(command: &[Bytes]) -> Option<&Bytes> {
    let mut arguments = command.iter();
    loop {
        match arguments.next()?.to_ascii_lowercase().as_slice() {
            b"block" => return arguments.next(),
            b"group" => _ = arguments.nth(1),
            b"streams" => return None,
            _ => {}
        }
    }
}

/// The positions of `$`, the last id, in an `XREAD`, each with its stream's key. They must be resolved before the command blocks,
/// because the leader evaluates it again after waking it.
fn last_ids(batch: &CommandBatch) -> Vec<(usize, Bytes)> {
    let Some(Statement { commands, .. }) = batch.statements.last() else {
        return Vec::new();
    };
    let command = commands.first().map_or(&[][..], Vec::as_slice);
    let is = |index: usize, word: &[u8]| {
        let argument = command.get(index);
        argument.is_some_and(|argument| argument.eq_ignore_ascii_case(word))
    };
    let streams = (1..command.len()).find(|index| is(*index, b"streams"));
    let Some(first) = streams.filter(|_| is(0, b"xread")).map(|index| index + 1) else {
        return Vec::new();
    };
    let count = (command.len() - first) / 2;
    let ids = (first + count..command.len()).filter(|index| is(*index, b"$"));
    ids.filter_map(|index| Some((index, command.get(index - count)?.clone())))
        .collect()
}

/// Builds the batch that reads the last entry of each stream. That is the one which has arrived last, and may not have the greatest id.
fn query(batch: &CommandBatch, last_ids: &[(usize, Bytes)]) -> CommandBatch {
    let statement = |(_, key): &(usize, Bytes)| Statement {
        database: batch.statements.last().map_or(0, |it| it.database),
        watched: None,
        commands: vec![vec![
            "XREAD".into(),
            "STREAMS".into(),
            key.clone(),
            "+".into(),
        ]],
    };
    CommandBatch {
        protocol: 2,
        statements: last_ids.iter().map(statement).collect(),
        ..batch.clone()
    }
}

/// Replaces each `$` by the id in its reply to [`query`]. After an error the `$` stays, so that `XREAD` fails with the same error.
fn replace(batch: &mut CommandBatch, last_ids: &[(usize, Bytes)], replies: &[Reply]) {
    let statement = Arc::make_mut(&mut batch.statements).last_mut();
    let Some(command) = statement.and_then(|it| it.commands.first_mut()) else {
        return;
    };
    for ((index, _), reply) in last_ids.iter().zip(replies) {
        if let Some(argument) = command.get_mut(*index)
            && !matches!(reply, Reply::Error(_))
        {
            *argument = first_id(reply).unwrap_or_else(|| "0-0".into());
        }
    }
}

/// Rewords errors as Redis does when the stream or group of an `XREADGROUP` was deleted while the client was blocked.
fn after_wait(batch: &CommandBatch, mut replies: Vec<Reply>) -> Vec<Reply> {
    let last = batch.statements.last();
    let name = last.and_then(|it| it.commands.first()?.first());
    if name.is_some_and(|name| name.eq_ignore_ascii_case(b"xreadgroup"))
        && let Some(Reply::Error(text)) = replies.last_mut()
    {
        if text.starts_with(b"NOGROUP") {
            *text = "NOGROUP the consumer group this client was blocked on no longer exists".into();
        } else if text.starts_with(b"WRONGTYPE") {
            *text = "UNBLOCKED the stream key no longer exists".into();
        }
    }
    replies
}

/// The id of the first entry in a reply to `XREAD`.
fn first_id(streams: &Reply) -> Option<Bytes> {
    let stream = item(streams, 0)?;
    let entries = item(stream, 1)?;
    let entry = item(entries, 0)?;

    let Reply::Bulk(id) = item(entry, 0)? else {
        return None;
    };
    Some(id.clone())
}

fn item(array: &Reply, index: usize) -> Option<&Reply> {
    let Reply::Array(items) = array else {
        return None;
    };
    items.get(index)
}

#[cfg(test)]
mod tests {
    use sterna_core::evaluation::Access;

    use super::*;

    #[test]
    fn the_names_of_a_group_and_its_consumer_are_no_options() {
        let command = "XREADGROUP GROUP streams block BLOCK 2000 STREAMS k >";
        let command: Vec<Bytes> = command.split(' ').map(Bytes::from).collect();
        let expected = BlockTimeout::Limited(Duration::from_secs(2));
        assert_eq!(block_timeout(&command), expected);
    }

    #[test]
    fn last_ids_are_replaced_before_a_batch_waits() {
        let command = "XREAD BLOCK 0 STREAMS a b wrong c $ 5 $ $";
        let statement = Statement {
            database: 3,
            watched: None,
            commands: vec![command.split(' ').map(Bytes::from).collect()],
        };
        let mut batch = CommandBatch {
            protocol: 2,
            access: Access::default(),
            may_wait: false,
            statements: [statement].into(),
        };
        let found = last_ids(&batch);
        let query = query(&batch, &found);
        assert_eq!(query.statements.len(), 3);
        assert_eq!(query.statements[0].database, 3);
        assert_eq!(query.statements[2].commands[0][2], "c");
        let entries = Reply::Array(vec![Reply::bulks(["1-7".into()])]);
        let streams = Reply::Array(vec![Reply::Array(vec![Reply::Bulk("a".into()), entries])]);
        let replies = [streams, Reply::Error("WRONGTYPE".into()), Reply::NullArray];
        replace(&mut batch, &found, &replies);
        let expected = b"XREAD BLOCK 0 STREAMS a b wrong c 1-7 5 $ 0-0";
        assert_eq!(batch.statements[0].commands[0].join(&b' '), expected);
    }
}
