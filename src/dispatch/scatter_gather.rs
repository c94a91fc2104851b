//! Splits statements among partitions, and joins the replies. Each partition runs its statements in their original order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use sterna_core::evaluation::{Reply, Statement};
use sterna_evaluator::{ReplyMerge, ScriptUse, find, keys};

use crate::scripts::Scripts;
use crate::slots::{CROSS_SLOT, MultiKeyCommand, Route, Slots};

/// The maximum number of concurrent attempts.
const ROUND_PARTITIONS_MAX: usize = 32;
/// If buffered replies reach this size, or the node has less free memory, only the oldest statement is sent.
const BUFFERED_BYTES_FULL: usize = 32 << 20;
/// If buffered replies reach this size, the oldest statement fails if it spans several partitions.
const BUFFERED_BYTES_MAX: usize = 256 << 20;

/// Tracks a prefix of a batch's statements until all their replies are taken.
#[derive(Debug, Default)]
pub(crate) struct ScatterGather {
    queues: BTreeMap<u16, PartitionQueue>,
    /// One for each statement, in order.
    joins: VecDeque<Join>,
    /// The size of the replies in `queues`.
    buffered_bytes: usize,
    /// The number of partitions among which the statements were split.
    partition_count: u16,
    /// After a growth: the former partition whose children have the latest wave.
    parent: Option<u16>,
}

/// The unanswered statements and the buffered replies of one partition.
#[derive(Debug, Default)]
struct PartitionQueue {
    statements: Arc<[Statement]>,
    replies: VecDeque<Reply>,
    /// After a growth: the oldest of these statements, split among the new partitions.
    children: ScatterGather,
}

/// How to combine the replies of partitions into the reply to one statement or command.
#[derive(Debug)]
struct Join {
    /// Each of these partitions contributes one reply. Without any, the statement is refused.
    partitions: Vec<u16>,
    aggregation: Aggregation,
    is_write: bool,
}

#[derive(Debug)]
enum Aggregation {
    /// Use the first reply.
    First,
    Sum,
    /// The element-wise AND of arrays of 0 and 1, for `SCRIPT EXISTS`.
    And,
    /// Interleave arrays of values, for `MGET`. Holds the partition of each key, in order.
    Values(Vec<u16>),
    /// Combine the replies to `EXEC`. Holds a join for each queued command.
    Transaction(Vec<Join>),
}

impl ScatterGather {
    /// Splits the longest prefix of `statements` whose order across partitions does not matter.
    pub(crate) fn new(statements: &[Statement], slots: Slots, scripts: &Scripts) -> Self {
        Self::within(statements, slots, 0..slots.count, scripts)
    }

    /// Like [`Self::new`], but a statement for every partition goes only to `all`.
    fn within(statements: &[Statement], slots: Slots, all: Range<u16>, scripts: &Scripts) -> Self {
        let mut fragments: BTreeMap<u16, Vec<Statement>> = BTreeMap::new();
        let (mut joins, mut has_new_script) = (VecDeque::new(), false);
        for statement in statements {
            let route = slots.route(statement);
            let uses = || statement.commands.iter().filter_map(|it| ScriptUse::of(it));
            let is_barrier = matches!(route, Route::Anywhere | Route::Everywhere);
            // This node must cache the new script first, because another partition may lack it.
            let may_need_script =
                has_new_script && uses().any(|it| matches!(it, ScriptUse::Run(_)));
            if !joins.is_empty() && (is_barrier || may_need_script) {
                break;
            }

            // A message follows the writes before it, so these must be done.
            let has_other_partition = fragments
                .keys()
                .any(|other| !matches!(route, Route::To(own) if own == *other));
            if has_other_partition && scripts.may_publish(statement) {
                break;
            }

            has_new_script |=
                uses().any(|it| matches!(it, ScriptUse::Eval(_) | ScriptUse::Load(_)));
            joins.push_back(split(
                statement,
                route,
                slots,
                all.clone(),
                |number, fragment| {
                    fragments.entry(number).or_default().push(fragment);
                },
            ));
            if is_barrier {
                break;
            }
        }
        let queues = fragments.into_iter().map(|(number, statements)| {
            let queue = PartitionQueue {
                statements: statements.into(),
                ..PartitionQueue::default()
            };
            (number, queue)
        });
        Self {
            queues: queues.collect(),
            joins,
            partition_count: slots.count,
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.joins.is_empty()
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    /// The statements to send next, by partition. Empty if the oldest statement has all its replies.
    pub(crate) fn next_wave(
        &mut self,
        slots: Slots,
        free_bytes: usize,
    ) -> Vec<(u16, Arc<[Statement]>)> {
        self.parent = None;
        let is_due = |number: &u16| {
            let queue = self.queues.get(number);
            queue.is_some_and(|queue| queue.replies.is_empty() && !queue.statements.is_empty())
        };
        let first = self.joins.front().map_or(&[][..], |join| &join.partitions);
        let mut numbers: Vec<u16> = first.iter().copied().filter(is_due).collect();
        if self.buffered_bytes >= BUFFERED_BYTES_MAX && first.len() > 1 {
            let too_large =
                error("ERR the replies would take more than 256 MiB: ask for less at once");
            for number in numbers {
                self.on_replies(number, vec![too_large.clone()]);
            }
            return Vec::new();
        }
        if slots.count != self.partition_count {
            let wave = numbers
                .into_iter()
                .find_map(|it| self.wave_of_children(it, slots, free_bytes));
            return wave.unwrap_or_default();
        }
        let is_full =
            self.buffered_bytes >= BUFFERED_BYTES_FULL || free_bytes < BUFFERED_BYTES_FULL;
        if !numbers.is_empty() && !is_full {
            let mut chosen: BTreeSet<u16> = numbers.iter().copied().collect();
            let later = self.joins.iter().flat_map(|join| &join.partitions).copied();
            numbers.extend(later.filter(|number| chosen.insert(*number) && is_due(number)));
        }
        let batch = |number| {
            let statements = &self.queues.get(&number)?.statements;
            if is_full {
                return Some((number, statements.get(..1)?.into()));
            }
            Some((number, Arc::clone(statements)))
        };
        numbers.truncate(ROUND_PARTITIONS_MAX);
        numbers.into_iter().filter_map(batch).collect()
    }

    /// The statements to send next in place of a former partition's. `None` once that has a reply.
    fn wave_of_children(
        &mut self,
        parent: u16,
        slots: Slots,
        free_bytes: usize,
    ) -> Option<Vec<(u16, Arc<[Statement]>)>> {
        let queue = self.queues.get_mut(&parent)?;
        if queue.children.is_empty() {
            let each = slots.count / self.partition_count;
            queue.children = Self::within(
                &queue.statements,
                slots,
                parent * each..(parent + 1) * each,
                &Scripts::default(),
            );
        }
        let wave = queue.children.next_wave(slots, free_bytes);
        if wave.is_empty() {
            let replies = queue.children.take_replies();
            self.on_replies(parent, replies);
            return None;
        }
        self.parent = Some(parent);
        Some(wave)
    }

    fn children(&mut self) -> Option<&mut Self> {
        Some(&mut self.queues.get_mut(&self.parent?)?.children)
    }

    /// Buffers a partition's replies to a prefix of its statements.
    pub(crate) fn on_replies(&mut self, number: u16, replies: Vec<Reply>) {
        if let Some(children) = self.children() {
            children.on_replies(number, replies);
        } else if let Some(queue) = self.queues.get_mut(&number) {
            let unanswered = queue.statements.get(replies.len()..);
            queue.statements = unanswered.unwrap_or_default().into();
            self.buffered_bytes += replies.iter().map(Reply::size).sum::<usize>();
            queue.replies.extend(replies);
        }
    }

    /// Answers all remaining statements of a partition with an error.
    pub(crate) fn on_failure(&mut self, number: u16, error: Reply) {
        if let Some(children) = self.children() {
            return children.on_failure(number, error);
        }
        let queue = self.queues.get(&number);
        let left = queue.map_or(0, |queue| queue.statements.len());
        self.on_replies(number, vec![error; left]);
    }

    /// Takes the joined replies up to the first statement that still lacks a reply.
    pub(crate) fn take_replies(&mut self) -> Vec<Reply> {
        let mut joined = Vec::new();
        while let Some(join) = self.joins.front()
            && join.partitions.iter().all(|it| self.has_reply(*it))
            && let Some(join) = self.joins.pop_front()
        {
            joined.push(join.reply(&mut |number| {
                let reply = self.queues.get_mut(&number)?.replies.pop_front()?;
                self.buffered_bytes -= reply.size();
                Some(reply)
            }));
        }
        joined
    }

    fn has_reply(&self, number: u16) -> bool {
        let queue = self.queues.get(&number);
        queue.is_some_and(|queue| !queue.replies.is_empty())
    }
}

/// Splits a statement, and calls `add` with each partition and its fragment.
fn split(
    statement: &Statement,
    route: Route,
    slots: Slots,
    all: Range<u16>,
    mut add: impl FnMut(u16, Statement),
) -> Join {
    let partitions = match route {
        Route::Anywhere => vec![slots.default_partition],
        Route::To(number) => vec![number],
        Route::Everywhere => all.collect(),
        // The keyspace had one partition when the statement was accepted.
        Route::Split if !slots.suits_partitions(statement) => Vec::new(),
        Route::Split => {
            let mut fragments: BTreeMap<u16, Vec<Vec<Bytes>>> = BTreeMap::new();
            let first = statement.commands.iter().find_map(|it| keys(it).next());
            let default_partition = first.map_or(0, |key| slots.partition_of(key));
            let commands = statement.commands.iter();
            let mut joins: Vec<Join> = commands
                .map(|it| split_command(it, default_partition, slots, &mut fragments))
                .collect();
            let single = statement.watched.is_none().then(|| joins.pop()).flatten();
            let join = single.unwrap_or_else(|| Join {
                partitions: fragments.keys().copied().collect(),
                is_write: joins.iter().any(|join| join.is_write),
                aggregation: Aggregation::Transaction(joins),
            });
            for (number, commands) in fragments {
                let fragment = Statement {
                    database: statement.database,
                    watched: statement.watched.clone(),
                    commands,
                };
                add(number, fragment);
            }
            return join;
        }
    };
    partitions
        .iter()
        .for_each(|number| add(*number, statement.clone()));
    let command = statement.commands.first().map_or(&[][..], Vec::as_slice);
    let is_everywhere = route == Route::Everywhere;
    let is_script_exists =
        is_everywhere && matches!(ScriptUse::of(command), Some(ScriptUse::Exists(_)));
    Join {
        partitions,
        aggregation: if is_script_exists {
            Aggregation::And
        } else {
            Aggregation::First
        },
        is_write: is_everywhere && is_write(command),
    }
}

/// Splits a command, and appends its fragments to `fragments`. A command without keys goes to `default_partition`.
fn split_command(
    command: &[Bytes],
    default_partition: u16,
    slots: Slots,
    fragments: &mut BTreeMap<u16, Vec<Vec<Bytes>>>,
) -> Join {
    let mut by_partition: BTreeMap<u16, Vec<Bytes>> = BTreeMap::new();
    let aggregation =
        if let (Some(kind), [name, arguments @ ..]) = (MultiKeyCommand::of(command), command) {
            let mut order = Vec::new();
            for chunk in arguments.chunks(kind.arguments) {
                let number = chunk
                    .first()
                    .map_or(default_partition, |key| slots.partition_of(key));
                by_partition
                    .entry(number)
                    .or_insert_with(|| vec![name.clone()])
                    .extend_from_slice(chunk);
                order.push(number);
            }
            match kind.joined {
                ReplyMerge::Values => Aggregation::Values(order),
                ReplyMerge::First => Aggregation::First,
                ReplyMerge::Sum => Aggregation::Sum,
            }
        } else {
            let first = keys(command).next();
            let number = first.map_or(default_partition, |key| slots.partition_of(key));
            by_partition.insert(number, command.to_vec());
            Aggregation::First
        };
    let partitions = by_partition.keys().copied().collect();
    for (number, fragment) in by_partition {
        fragments.entry(number).or_default().push(fragment);
    }
    Join {
        partitions,
        aggregation,
        is_write: is_write(command),
    }
}

fn error(text: impl Into<Bytes>) -> Reply {
    Reply::Error(text.into())
}

fn is_write(command: &[Bytes]) -> bool {
    let found = command.first().and_then(|name| find(name));
    found.is_some_and(|found| found.is_write)
}

impl Join {
    /// Builds the joined reply. `next` takes the next reply of a partition.
    fn reply(self, next: &mut dyn FnMut(u16) -> Option<Reply>) -> Reply {
        let malformed = || error("ERR a leader has sent a reply that does not fit the command");
        match self.partitions[..] {
            [] => return error(CROSS_SLOT),
            [number] => return next(number).unwrap_or_else(malformed),
            _ => {}
        }
        let replies = self.partitions.iter().map(|number| next(*number));
        let mut replies: Vec<Reply> = replies.map(|it| it.unwrap_or_else(malformed)).collect();
        if let Some(failure) = failure(&replies, self.is_write) {
            return failure;
        }
        let mut arrays: BTreeMap<u16, std::vec::IntoIter<Reply>> = BTreeMap::new();
        if !matches!(self.aggregation, Aggregation::First | Aggregation::Sum) {
            for (number, reply) in self.partitions.into_iter().zip(replies.drain(..)) {
                let Reply::Array(items) = reply else {
                    return malformed();
                };
                arrays.insert(number, items.into_iter());
            }
        }
        let mut next = |number| arrays.get_mut(&number)?.next();
        match self.aggregation {
            Aggregation::First => replies.into_iter().next().unwrap_or_else(malformed),
            Aggregation::Sum => {
                let count = |reply: &Reply| {
                    if let Reply::Integer(count) = reply {
                        *count
                    } else {
                        0
                    }
                };
                Reply::Integer(replies.iter().map(count).sum())
            }
            Aggregation::And => {
                let arrays = arrays.into_values().map(Vec::from_iter);
                let all = arrays.reduce(|all, more| {
                    let both = all.into_iter().zip(more);
                    both.map(|(one, other)| if one == Reply::ONE { other } else { one })
                        .collect()
                });
                Reply::Array(all.unwrap_or_default())
            }
            Aggregation::Values(order) => {
                let values = order
                    .into_iter()
                    .map(|it| next(it).unwrap_or_else(malformed));
                Reply::Array(values.collect())
            }
            Aggregation::Transaction(joins) => {
                Reply::Array(joins.into_iter().map(|it| it.reply(&mut next)).collect())
            }
        }
    }
}

/// The error for a statement that failed in any partition. A partial write is `UNKNOWN`, so that no client assumes it had no effect.
fn failure(replies: &[Reply], is_write: bool) -> Option<Reply> {
    let is_error = |reply: &&Reply| matches!(reply, Reply::Error(_));
    let unknown = replies.iter().find(|reply| reply.is_error("UNKNOWN"));
    let failure = unknown.or_else(|| replies.iter().find(is_error))?;
    let is_partial = is_write && unknown.is_none() && !replies.iter().all(|reply| is_error(&reply));
    if let (Reply::Error(text), true) = (failure, is_partial) {
        let words = b"UNKNOWN it was done in some partitions, but not in all: ";
        return Some(error([words, &text[..]].concat()));
    }
    Some(failure.clone())
}

#[cfg(test)]
mod tests {
    use sterna_core::{KeyspaceId, KeyspaceKind, PartitionId};

    use super::*;
    use crate::Port;

    fn slots(count: u16) -> Slots {
        let first = PartitionId {
            keyspace: KeyspaceId(1),
            index: *PartitionId::indexes(KeyspaceKind::Redis, count).start(),
        };
        Slots::new(Some(first), Port::Standalone, 0)
    }

    /// `a` is in the second of two partitions, `b` and `c` are in the first.
    fn scatter(commands: &'static str) -> ScatterGather {
        let statement = |command: &'static str| Statement {
            database: 0,
            watched: None,
            commands: vec![command.split(' ').map(Bytes::from).collect()],
        };
        let statements: Vec<Statement> = commands.split('|').map(statement).collect();
        ScatterGather::new(&statements, slots(2), &Scripts::default())
    }

    fn wave(gather: &mut ScatterGather) -> Vec<(u16, usize)> {
        let wave = gather.next_wave(slots(2), 1 << 30).into_iter();
        wave.map(|(number, statements)| (number, statements.len()))
            .collect()
    }

    #[test]
    fn a_script_that_may_publish_waits_for_other_partitions() {
        for (commands, expected) in [
            ("SET a 1|EVAL return(1) 1 b", &[(1, 1), (0, 1)][..]),
            ("SET a 1|EVAL redis.call('PUBLISH','c','m') 1 b", &[(1, 1)]),
            (
                "SET a 1|EVAL redis.call(ARGV[1],'c','m') 1 b spublish",
                &[(1, 1)],
            ),
            ("SET a 1|EVALSHA unknown 1 b", &[(1, 1)]),
            ("SET a 1|EVAL redis.call('PUBLISH','c','m') 1 a", &[(1, 2)]),
        ] {
            let mut gather = scatter(commands);
            assert_eq!(wave(&mut gather), expected, "{commands}");
        }
    }

    #[test]
    fn a_partition_that_is_ahead_waits_until_its_replies_are_taken() {
        let mut gather = scatter("GET a|GET b|GET c|GET a");
        assert_eq!(wave(&mut gather), [(1, 2), (0, 2)]);
        gather.on_replies(0, vec![Reply::ONE]);
        assert_eq!(gather.take_replies(), []);
        assert_eq!(wave(&mut gather), [(1, 2)]);
        gather.on_replies(1, vec![Reply::ZERO, Reply::Null]);
        assert_eq!(wave(&mut gather), []);
        assert_eq!(gather.take_replies(), [Reply::ZERO, Reply::ONE]);
        assert_eq!(wave(&mut gather), [(0, 1)]);
        gather.on_replies(0, vec![Reply::OK]);
        assert_eq!(gather.take_replies(), [Reply::OK, Reply::Null]);
        assert!(gather.is_empty() && gather.buffered_bytes == 0);
    }

    #[test]
    fn after_a_growth_only_the_unanswered_fragments_go_to_the_new_partitions() {
        let mut gather = scatter("DEL a b c|INCR a|INCR c");
        gather.on_replies(1, vec![Reply::ONE, Reply::Integer(7)]);
        let wave = gather.next_wave(slots(4), 1 << 30);
        let sent = wave.iter().flat_map(|(number, statements)| {
            statements
                .iter()
                .map(|it| (*number, it.commands[0].concat()))
        });
        assert_eq!(
            Vec::from_iter(sent),
            [(0, "DELb".into()), (1, "DELc".into()), (1, "INCRc".into())]
        );
        gather.on_replies(0, vec![Reply::ONE]);
        gather.on_replies(1, vec![Reply::ONE]);
        assert_eq!(gather.next_wave(slots(4), 1 << 30), []);
        assert_eq!(gather.take_replies(), [3, 7].map(Reply::Integer));
        assert_eq!(
            gather.next_wave(slots(8), 1 << 30)[0].0,
            3,
            "it has grown again"
        );
        gather.on_failure(3, error("ERR"));
        assert_eq!(gather.next_wave(slots(8), 1 << 30), []);
        assert_eq!(gather.take_replies(), [error("ERR")]);
        assert!(gather.is_empty());
        let mut flush = scatter("FLUSHDB");
        flush.on_replies(0, vec![Reply::OK]);
        assert!(
            flush
                .next_wave(slots(4), 1 << 30)
                .iter()
                .map(|it| it.0)
                .eq([2, 3])
        );
    }

    #[test]
    fn a_statement_that_was_accepted_for_one_partition_is_not_run_by_half() {
        let mut gather = scatter("RENAME a b|GET a");
        assert_eq!(wave(&mut gather), []);
        assert_eq!(gather.take_replies(), [error(CROSS_SLOT)]);
        assert_eq!(wave(&mut gather), [(1, 1)]);
    }

    #[test]
    fn a_write_that_is_half_done_is_unknown() {
        for (command, first, expected) in [
            ("MSET a 1 b 2", Reply::OK, "UNKNOWN"),
            ("FLUSHDB", Reply::OK, "UNKNOWN"),
            ("DEL a b", error("UNKNOWN outcome"), "UNKNOWN"),
            ("DEL a b", error("LOADING no leader"), "LOADING"),
            ("EXISTS a b", Reply::ONE, "LOADING"),
        ] {
            let mut gather = scatter(command);
            gather.on_replies(0, vec![first]);
            gather.on_failure(1, error("LOADING no leader"));
            assert!(gather.take_replies()[0].is_error(expected), "{command}");
        }
    }

    #[test]
    fn replies_that_wait_have_a_limit() {
        let large = |bytes| vec![Reply::Bulk(vec![0; bytes].into())];
        let mut full = scatter("GET a|GET a|GET b");
        full.on_replies(0, large(BUFFERED_BYTES_FULL));
        assert_eq!(wave(&mut full), [(1, 1)]);
        let mut pipeline = scatter("GET a|GET a|GET b");
        pipeline.on_replies(0, large(1 << 19));
        assert_eq!(pipeline.next_wave(slots(2), 1 << 19)[0].1.len(), 1);
        assert!(pipeline.buffered_bytes() >= 1 << 19);
        let mut over = scatter("MGET a b");
        over.on_replies(0, large(BUFFERED_BYTES_MAX));
        assert_eq!(wave(&mut over), []);
        assert!(over.take_replies()[0].is_error("ERR"));
    }
}
