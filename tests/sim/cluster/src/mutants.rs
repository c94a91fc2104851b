//! The rules of a node that `--without-rules` removes, one at a time.

use sterna_test_support::mutation::{Mutants, Rule, rule};

pub(crate) const MUTANTS: Mutants = Mutants {
    package: env!("CARGO_PKG_NAME"),
    source: "src/core",
    rules: RULES,
};

/// The rules that `--new-keyspaces` checks.
pub(crate) const OF_NEW_KEYSPACES: Mutants = Mutants {
    rules: &[
        rule(
            "only a disk that the creation of a keyspace has named founds its group",
            "node/replica/group/founding.rs",
            "voters.contains(&me).then_some(voters)",
            "Some(voters.into_iter().filter(|it| it.0 >> 32 != me.0 >> 32).chain([me]).collect())",
        ),
        rule(
            "a move withdraws the founders of a group",
            "node/cluster/layout.rs",
            "disks.retain(|node, _| has_stayed(node));",
            "disks.retain(|node, _| has_stayed(node) || true);",
        ),
    ],
    ..MUTANTS
};

const RULES: &[Rule] = &[
    rule(
        "a write is answered by its own log entry",
        "node/replica/proposed/writes.rs",
        "self.proposed.extract_if(.., |key, _| is_decided(key));",
        "self.proposed.extract_if(.., |key, _| is_decided(key) && key.0 == position.index).map(|(key, it)| ((key.0, position.term), it));",
    ),
    rule(
        "log entries are deleted when the records that they have changed are synced",
        "node/replica/mod.rs",
        ".sync_store(AfterSync::CompactLog(end), step.services);",
        ".is_clearing(); if let Some(raft) = &mut self.raft { raft.compact(end); }",
    ),
    rule(
        "a write that may have happened is not repeated",
        "node/routing/doubts.rs",
        "Effect::Possible | Effect::Blocked => self",
        "Effect::Possible => self.services.requests.route_again([ticket]), _ => self",
    ),
    rule(
        "a read waits until its log entry is applied",
        "node/replica/leader/reads.rs",
        "ReadState::ReadAt(needed) if needed.max(read.after) <= index",
        "ReadState::ReadAt(_)",
    ),
    rule(
        "a region goes by the median of its clocks",
        "node/cluster/clock.rs",
        "all.get((all.len() - 1) / 2)",
        "all.last()",
    ),
    rule(
        "a node that is cut off does not trust its own clock",
        "node/cluster/clock.rs",
        "if self.nodes.len() > 1 || nodes == 1 {",
        "if true {",
    ),
    rule(
        "a region does not trust its clocks if no other region agrees",
        "node/cluster/clock.rs",
        "self.confirmed.unwrap_or(self.median)",
        "self.median",
    ),
    rule(
        "a node with another disk is another replica",
        "node/cluster/layout.rs",
        "ReplicaId(u64::from(node.0) << 32 | u64::from(disk.0))",
        "ReplicaId(u64::from(node.0) << 32 | u64::from(disk.0.min(1)))",
    ),
    rule(
        "a group is founded once",
        "state/machine.rs",
        "if data.state().origin.is_some_and(|own| own >= origin) {",
        "if false {",
    ),
    rule(
        "each write has a later timestamp than the one before",
        "state/write.rs",
        "closed_timestamp.max(write.after).next();",
        "closed_timestamp.max(write.after);",
    ),
    rule(
        "a write happens only if its condition holds",
        "state/elements/mod.rs",
        "if !is_met {",
        "if false {",
    ),
    rule(
        "changes of another region are merged without gaps",
        "state/merge.rs",
        "if *after > applied || self.data.is_outdated(sender) {",
        "if self.data.is_outdated(sender) {",
    ),
    rule(
        "a region leaves only when the others have its changes",
        "node/replica/leader/settling.rs",
        "!self.has_writes(step) && replicator.has_handed_over(state)",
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
        "node/replica/proposed/rounds.rs",
        "running.position) != Some(position) {",
        "running.position).is_none() {",
    ),
    rule(
        "a batch without effects is answered when a majority has confirmed its leader",
        "node/replica/leader/evaluation/round.rs",
        "ReadState::Waiting if !first.tasks.is_empty() => return,",
        "ReadState::Waiting if false => return,",
    ),
    rule(
        "a batch begins when the evaluator can know the whole log",
        "node/replica/leader/evaluation/round.rs",
        "let is_current = store_has_log || cache_has_log;",
        "let is_current = store_has_log || cache_has_log || self.raft.last().term == self.raft.term();",
    ),
    rule(
        "the evaluator reads again what other regions have changed",
        "node/replica/leader/evaluation/mod.rs",
        "list.extend_from_slice(records);",
        "list.clear();",
    ),
    rule(
        "a batch whose effects are proposed may take effect after its deadline",
        "node/requests/stage.rs",
        "(Effect::Possible, _) => Outcome::Unknown,",
        "(_, Self::Proposed(..)) => unserved, (Effect::Possible, _) => Outcome::Unknown,",
    ),
    rule(
        "replies: a node raises its generation when it gives an attempt up",
        "node/protocol/fence.rs",
        "self.of(partition).generation += 1;",
        "self.of(partition);",
    ),
    rule(
        "replies: only the leader of its term begins an attempt",
        "node/protocol/fence.rs",
        "fence.term == self.term && is_latest",
        "fence.term != self.term || is_latest",
    ),
    rule(
        "replies: a fence is checked again when its command begins",
        "node/replica/leader/mod.rs",
        "fences.allows(pending.fence)",
        "true",
    ),
    rule(
        "replies: a blocking command is sent again only if it was known to wait",
        "node/requests/table.rs",
        "let effect = if pending.may_have_effect(&context.config) {",
        "let effect = if pending.request.operation.may_wait() { Effect::Blocked } else if pending.may_have_effect(&context.config) {",
    ),
    rule(
        "replies: a goodbye holds for one process",
        "node/routing/mod.rs",
        "it.to == from && it.process == Some(process)",
        "it.to == from",
    ),
    rule(
        "replies: a leader has time for blocking commands and flushes, too",
        "request/mod.rs",
        "if has_grace {",
        "if has_grace && !self.may_wait() {",
    ),
    rule(
        "replies: a transaction leaves nothing to be removed later",
        "../evaluator/db/removals.rs",
        "self.waiting == Waiting::Never",
        "false",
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
        "!self.scatter_gather.is_empty()",
        "false",
    ),
    rule(
        "replies: a client that leaves passes its wake-up on",
        "node/replica/leader/evaluation/blocked_clients.rs",
        "self.on_evaluated(since, |_| false, step);",
        "",
    ),
    rule(
        "replies: a wake-up passes on if its client is not back",
        "node/replica/leader/evaluation/blocked_clients.rs",
        "self.end_wake_up(&woken, 1, step);",
        "self.end_wake_up(&woken, 0, step);",
    ),
    rule(
        "replies: a merged element wakes one client",
        "node/replica/leader/evaluation/mod.rs",
        "records.iter().filter(is_element).count()",
        "usize::MAX",
    ),
    rule(
        "strong: a group is founded when all nodes of the cluster have answered",
        "node/replica/group/founding.rs",
        "for node in layout.peers(self.partition.keyspace) {",
        "for node in layout.neighbours() {",
    ),
    rule(
        "strong: other regions are told only about strong partitions",
        "node/duties/neighbours.rs",
        "is_near || layout.is_strong(partition.keyspace)",
        "true",
    ),
    rule(
        "strong: a region whose clock is ahead has no vote",
        "node/cluster/clock.rs",
        "ahead <= layout.limits.max_offset || layout.is_near(from)",
        "true",
    ),
    rule(
        "strong: a time to live runs by the leader's clock",
        "node/requests/pending.rs",
        "Wall(clock.micros.saturating_add(micros))",
        "Wall(write.after.micros.saturating_add(micros))",
    ),
    rule(
        "strong: a replica answers a session only if it has what that has seen",
        "node/replica/phase.rs",
        "seen.timestamp <= self.applied.state.closed_timestamp",
        "true",
    ),
    rule(
        "strong: the next region leads while the first is away",
        "node/replica/group/leadership.rs",
        "is_strong || must_hand_over;",
        "must_hand_over;",
    ),
    rule(
        "strong: a change is complete when the new members are committed",
        "node/replica/group/members.rs",
        "|| raft.membership_index() > raft.commit_index()",
        "",
    ),
    rule(
        "strong: a leader's report counts for all regions",
        "node/cluster/settled.rs",
        "region.chain([&RegionId::ALL])",
        "region",
    ),
    rule(
        "tables: a successful write is remembered",
        "../tables/evaluator/retry.rs",
        "if results.iter().all(ActionResult::is_done))",
        "if results.is_empty())",
    ),
    rule(
        "tables: the failure of a retry is final",
        "../tables/evaluator/retry.rs",
        "else if idempotency.is_retry",
        "else if false",
    ),
    rule(
        "tables: snapshots have the unfinished rebuilds",
        "state/names.rs",
        "        UNFINISHED_TABLE,\n",
        "",
    ),
    rule(
        "growth: closed means reads, too",
        "node/requests/pending.rs",
        "if !layout.is_closed(partition) {",
        "if !layout.is_closed(partition) || !self.is_write() && !layout.is_copy(partition) {",
    ),
    rule(
        "growth: a parent drains for this closing",
        "node/replica/leader/growth.rs",
        "it.stage == *stage",
        "it.stage >= *stage || true",
    ),
    rule(
        "growth: a seal waits for the last writes of all regions",
        "growth/copier.rs",
        "it.state.coverage.applied.includes(all)",
        "it.state.coverage.applied.includes(all) || true",
    ),
    rule(
        "growth: the switch needs the seals of this closing",
        "growth/mod.rs",
        "child.sealed == self.stage",
        "child.sealed > 0",
    ),
    rule(
        "growth: a child takes no older page",
        "state/growth/import.rs",
        "&& page.as_of >= self.as_of",
        "",
    ),
    rule(
        "growth: responses are copied",
        "state/growth/import.rs",
        "in &page.responses {",
        "in page.responses.iter().take(0) {",
    ),
];
