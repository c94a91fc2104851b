//! Checks the replies that connections get against the rules in `docs/reliability.md`.

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::KeyspaceId;
use sterna_core::evaluation::Reply;
use sterna_test_support::history::SimResult;

use super::commands::{Command, Semantics};
use super::leases::Lease;

/// What clients know of a queue.
#[derive(Default)]
struct Queue {
    /// Items that may have been pushed, and are not delivered yet. True if their push was acknowledged.
    items: BTreeMap<u64, bool>,
    unknown_pops: usize,
}

/// A model of the states that are consistent with all replies so far.
#[derive(Default)]
pub(super) struct Checker {
    /// The possible values of each register, by connection and partition. After a read, no earlier write may take effect.
    registers: BTreeMap<(usize, u16), BTreeSet<Option<i64>>>,
    /// The connections that have certainly incremented a register since their last `WATCH`.
    overtaken: BTreeSet<usize>,
    queues: BTreeMap<String, Queue>,
    pub(super) leases: BTreeMap<String, Lease>,
    /// The members of sorted sets that a disk has shown with their second score, and the oldest copy of the keyspace that has.
    raised: BTreeMap<i64, KeyspaceId>,
}

/// The number in a reply, or at its end.
pub(super) fn number(reply: &Reply) -> Option<i64> {
    if let Reply::Integer(number) = reply {
        return Some(*number);
    }
    if let Reply::Array(items) = reply {
        return number(items.last()?);
    }
    let Reply::Bulk(text) = reply else {
        return None;
    };
    std::str::from_utf8(text).ok()?.parse().ok()
}

impl Checker {
    /// Records a push when it is sent, because the item may be delivered before the push is acknowledged.
    pub(super) fn on_sent(&mut self, command: &Command) {
        if let Semantics::Push(queue, item) = &command.semantics {
            self.queue(queue).items.insert(*item, false);
        }
    }

    /// Checks a reply, and returns the name of the counter to increment.
    pub(super) fn on_reply(
        &mut self,
        connection: usize,
        command: &Command,
        reply: &Reply,
    ) -> SimResult<&'static str> {
        let is_unknown = reply.is_error("UNKNOWN");
        let has_failed = matches!(reply, Reply::Error(_)) && !is_unknown;
        if matches!(
            (&command.semantics, reply),
            (Semantics::Increment(_), Reply::Integer(_))
        ) {
            self.overtaken.insert(connection);
        }

        match &command.semantics {
            Semantics::Push(queue, item) if has_failed => {
                if self.queue(queue).items.remove(item).is_none() {
                    return Err(format!(
                        "an item was delivered although its push failed: {command:?}"
                    ));
                }
            }
            _ if has_failed => {}
            Semantics::Set(partitions, value) => {
                for partition in partitions {
                    let values = self.register(connection, *partition);
                    values.retain(|_| is_unknown);
                    values.insert(*value);
                }
            }
            Semantics::Increment(partition) | Semantics::Get(partition) => {
                let values = self.register(connection, *partition);
                let mut after = values.clone();
                if matches!(command.semantics, Semantics::Increment(_)) {
                    after = after.iter().map(|it| Some(it.unwrap_or(0) + 1)).collect();
                }
                let found = number(reply);
                if is_unknown {
                    values.append(&mut after);
                } else if after.contains(&found) {
                    *values = [found].into();
                } else {
                    let what = if found.is_none() {
                        "a flush"
                    } else {
                        "a write"
                    };
                    return Err(format!(
                        "{what} came late or twice: {command:?} of connection {connection} finds {found:?}, not {after:?}"
                    ));
                }
            }
            Semantics::Push(queue, item) => {
                let items = &mut self.queue(queue).items;
                items
                    .entry(*item)
                    .and_modify(|is_pushed| *is_pushed = !is_unknown);
            }
            Semantics::Pop(queue) if is_unknown => self.queue(queue).unknown_pops += 1,
            Semantics::Pop(queue) => {
                if let Some(item) = number(reply) {
                    self.take(queue, item)?;
                    return Ok("delivered items");
                }
            }
            Semantics::Watch(_) => _ = self.overtaken.remove(&connection),
            Semantics::Exec => {
                if matches!(reply, Reply::Array(_)) && self.overtaken.contains(&connection) {
                    return Err(format!(
                        "a transaction of connection {connection} has run although its watched key had changed"
                    ));
                }
            }
            Semantics::Lease(key, op) => {
                let lease = self.leases.entry(key.clone()).or_default();
                if is_unknown {
                    lease.on_unknown(*op);
                } else {
                    lease
                        .on_done(*op, number(reply))
                        .map_err(|why| format!("{command:?}: {why}"))?;
                }
            }
            Semantics::Cache(_) | Semantics::Trim | Semantics::Other => {}
        }
        Ok(match (is_unknown, has_failed) {
            (true, _) => "unknown commands",
            (_, true) => "failed commands",
            _ => "done commands",
        })
    }

    /// The keys of all queues.
    pub(super) fn queues(&self) -> Vec<String> {
        self.queues.keys().cloned().collect()
    }

    /// Checks the final content of a queue. Every other item must have been delivered, or popped with an unknown outcome.
    pub(super) fn check_queue(&mut self, key: &str, left: &[Reply]) -> SimResult {
        for item in left.iter().filter_map(number) {
            self.take(key, item)?;
        }
        let Queue {
            items,
            unknown_pops,
        } = self.queue(key);
        items.retain(|_, is_pushed| *is_pushed);
        if items.len() > *unknown_pops {
            return Err(format!(
                "items are lost: {key} lacks {items:?} after {unknown_pops} unknown pops"
            ));
        }
        Ok(())
    }

    /// Checks the members that a disk has with the scores 1 and 2. No command lowers a score.
    pub(super) fn check_scores(
        &mut self,
        copy: KeyspaceId,
        low: &[Reply],
        high: &[Reply],
    ) -> SimResult {
        for member in high.iter().filter_map(number) {
            let oldest = self.raised.entry(member).or_insert(copy);
            *oldest = copy.min(*oldest);
        }

        // After a growth, the old copy does not get the writes to the new one, whose id is higher.
        let is_raised = |member: &i64| self.raised.get(member).is_some_and(|it| *it <= copy);
        match low.iter().filter_map(number).find(is_raised) {
            Some(member) => Err(format!(
                "half a member was removed: {member} has its old score"
            )),
            None => Ok(()),
        }
    }

    fn take(&mut self, queue: &str, item: i64) -> SimResult {
        match self.queue(queue).items.remove(&item.cast_unsigned()) {
            Some(_) => Ok(()),
            None => Err(format!(
                "an item came twice, or was never pushed: {item} of {queue}"
            )),
        }
    }

    fn queue(&mut self, key: &str) -> &mut Queue {
        self.queues.entry(key.to_owned()).or_default()
    }

    fn register(&mut self, connection: usize, partition: u16) -> &mut BTreeSet<Option<i64>> {
        let register = self.registers.entry((connection, partition));
        register.or_insert_with(|| [None].into())
    }
}
