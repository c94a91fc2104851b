//! The rules of a node that `--without-rules` removes, one at a time.

use crate::without_rules::{Rule, rule};

/// The directory of their files.
pub(crate) const SOURCE: &str = "src/core";

pub(crate) const RULES: &[Rule] = &[
    rule(
        "a write is answered by its own log entry",
        "node/replica/writes.rs",
        "if position == (Position { term, index }) => {",
        "if position.index == index => {",
    ),
    rule(
        "log entries are deleted when the records that they have changed are synced",
        "node/replica/mod.rs",
        ".sync_store(AfterSync::CompactLog(end), turn.services);",
        ".is_clearing(); if let Some(raft) = &mut self.raft { raft.compact(end); }",
    ),
    rule(
        "a write that may have happened is not repeated",
        "node/routing.rs",
        "} else if pending.is_write() {",
        "} else if false {",
    ),
    rule(
        "a read waits until its log entry is applied",
        "node/replica/reads.rs",
        "ReadState::ReadAt(needed) if needed <= index",
        "ReadState::ReadAt(_)",
    ),
    rule(
        "a region goes by the median of its clocks",
        "node/clock.rs",
        "all.get((all.len() - 1) / 2)",
        "all.last()",
    ),
    rule(
        "a node that is cut off does not trust its own clock",
        "node/clock.rs",
        "if self.nodes.len() > 1 || nodes == 1 {",
        "if true {",
    ),
    rule(
        "a region does not trust its clocks if no other region agrees",
        "node/clock.rs",
        "self.confirmed.unwrap_or(self.median)",
        "self.median",
    ),
    rule(
        "a node with another disk is another replica",
        "node/layout.rs",
        "ReplicaId(u64::from(node.0) << 32 | u64::from(disk.0))",
        "ReplicaId(u64::from(node.0) << 32 | u64::from(disk.0.min(1)))",
    ),
    rule(
        "a group is founded once",
        "state/mod.rs",
        "if self.state.origin.is_none_or(|own| own < *origin) {",
        "if true {",
    ),
    rule(
        "each write has a later timestamp than the one before",
        "state/write.rs",
        "self.state.closed_timestamp.max(write.after).next();",
        "self.state.closed_timestamp.max(write.after);",
    ),
    rule(
        "a write happens only if its condition holds",
        "state/write.rs",
        "if !is_met {",
        "if false {",
    ),
    rule(
        "changes of another region are merged without gaps",
        "state/merge.rs",
        "if *after > applied || self.is_outdated(sender) {",
        "if self.is_outdated(sender) {",
    ),
    rule(
        "a region leaves only when the others have its changes",
        "node/replica/group/members.rs",
        "!self.has_writes() && replicator.has_handed_over(state)",
        "true",
    ),
    rule(
        "a new replica has caught up before it becomes a voter",
        "node/replica/group/members.rs",
        "raft.change_membership(voters, joining)",
        "raft.change_membership(voters.union(&joining).copied().collect(), BTreeSet::new())",
    ),
    rule(
        "a batch of tasks is answered by its own log entry",
        "node/replica/evaluation/mod.rs",
        "running.position) != Some(position) {",
        "running.position).is_none() {",
    ),
    rule(
        "a batch without effects is answered when a majority has confirmed its leader",
        "node/replica/evaluation/mod.rs",
        "ReadState::Waiting if !first.tasks.is_empty() => return,",
        "ReadState::Waiting if false => return,",
    ),
    rule(
        "a batch begins when the evaluator can know the whole log",
        "node/replica/evaluation/mod.rs",
        "let is_current = store_has_log || cache_has_log;",
        "let is_current = store_has_log || cache_has_log || raft.last().term == raft.term();",
    ),
    rule(
        "the evaluator reads again what other regions have changed",
        "node/replica/evaluation/mod.rs",
        "changed.extend_from_slice(records);",
        "changed.clear();",
    ),
    rule(
        "a batch whose effects are proposed may take effect after its deadline",
        "node/replica/evaluation/mod.rs",
        "late.reply_unknown(outputs);",
        "late.fail(Unavailable::NoLeader, outputs);",
    ),
    rule(
        "replies: a node raises its generation when it gives an attempt up",
        "node/fence.rs",
        "self.of(partition).generation += 1;",
        "self.of(partition);",
    ),
    rule(
        "replies: only the leader of its term begins an attempt",
        "node/fence.rs",
        "fence.term == term && is_latest",
        "fence.term != term || is_latest",
    ),
    rule(
        "replies: a fence is checked again when its command begins",
        "node/replica/evaluation/mod.rs",
        "!fences.allows(batch.fence, raft.term())",
        "false",
    ),
    rule(
        "replies: a blocking command is sent again only if it was known to wait",
        "node/routing.rs",
        "if is_waiting {",
        "if pending.request.operation.may_wait() {",
    ),
    rule(
        "replies: a goodbye holds for one process",
        "node/requests.rs",
        "it.to == node && it.process == process",
        "it.to == node",
    ),
    rule(
        "replies: a leader has time for blocking commands and flushes, too",
        "request.rs",
        "if has_grace {",
        "if has_grace && !self.may_wait() {",
    ),
    rule(
        "replies: a transaction leaves nothing to be removed later",
        "../evaluator/db/mod.rs",
        "if is_alone && (",
        "if (",
    ),
    rule(
        "replies: a slice ends with a whole member",
        "../evaluator/cache/jobs.rs",
        "cost < limit || is_same_member(&elements, next)",
        "cost < limit",
    ),
    rule(
        "replies: invalidations wait for the replies that are held",
        "../dispatch/dispatcher.rs",
        "!self.division.is_empty()",
        "false",
    ),
    rule(
        "replies: a client that leaves passes its wake-up on",
        "node/replica/evaluation/blocked_clients.rs",
        "self.on_evaluated(since, |_| false, now, outputs);",
        "",
    ),
    rule(
        "replies: a wake-up passes on if its client is not back",
        "node/replica/evaluation/blocked_clients.rs",
        "self.end_wake_up(&woken, 1, now, outputs);",
        "self.end_wake_up(&woken, 0, now, outputs);",
    ),
    rule(
        "replies: a merged element wakes one client",
        "node/replica/evaluation/mod.rs",
        "records.iter().filter(is_element).count()",
        "usize::MAX",
    ),
    rule(
        "strong: a group is founded when all nodes of the cluster have answered",
        "node/replica/mod.rs",
        "for node in layout.peers(self.partition.keyspace) {",
        "for node in layout.neighbours() {",
    ),
    rule(
        "strong: other regions are told only about strong partitions",
        "node/neighbours.rs",
        "is_near || layout.is_strong(partition.keyspace)",
        "true",
    ),
    rule(
        "strong: a region whose clock is ahead has no vote",
        "node/clock.rs",
        "ahead <= layout.limits.max_offset || layout.is_near(from)",
        "true",
    ),
    rule(
        "strong: a time to live runs by the leader's clock",
        "node/pending.rs",
        "Wall(clock.micros.saturating_add(micros))",
        "Wall(write.after.micros.saturating_add(micros))",
    ),
    rule(
        "strong: a replica answers a session only if it has what that has seen",
        "node/replica/mod.rs",
        "seen.timestamp <= self.applied.state.closed_timestamp",
        "true",
    ),
    rule(
        "strong: the next region leads while the first is away",
        "node/replica/group/leadership.rs",
        "if is_strong { usize::MAX } else { 1 }",
        "1",
    ),
    rule(
        "strong: a change is complete when the new members are committed",
        "node/replica/group/members.rs",
        "|| raft.membership_index() > raft.commit_index()",
        "",
    ),
    rule(
        "strong: a leader's report counts for all regions",
        "node/settled.rs",
        "region.chain([&RegionId::ALL])",
        "region",
    ),
];
