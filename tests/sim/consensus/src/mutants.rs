//! The rules of consensus that `--without-rules` removes, one at a time.

use sterna_test_support::mutation::{Mutants, Rule, rule};

pub(crate) const MUTANTS: Mutants = Mutants {
    package: env!("CARGO_PKG_NAME"),
    source: "src/consensus",
    rules: RULES,
};

const RULES: &[Rule] = &[
    // Elections.
    rule(
        "a replica votes once per term",
        "election.rs",
        "ElectionPhase::Vote => self.voted_for().is_none_or(|candidate| candidate == from),",
        "ElectionPhase::Vote => true,",
    ),
    rule(
        "a replica votes only for a log that is at least as up to date as its own",
        "election.rs",
        "if !may_vote || last < self.log.last().max(self.forgotten()) {",
        "if !may_vote {",
    ),
    rule(
        "a log that it has forgotten still binds its vote",
        "election.rs",
        ".max(self.forgotten())",
        "",
    ),
    rule(
        "term and vote are on disk before a message is sent",
        "raft.rs",
        "messages: if self.is_hard_state_durable() {",
        "messages: if true {",
    ),
    rule(
        "a candidate's own vote counts only once it is on disk",
        "election.rs",
        "if phase == ElectionPhase::PreVote {\n            self.on_vote_granted",
        "if true {\n            self.on_vote_granted",
    ),
    rule(
        "messages of an earlier term are ignored",
        "raft.rs",
        "            return Ok(());\n        }\n        self.adopt_term(term);",
        "        }\n        self.adopt_term(term);",
    ),
    rule(
        "a sender with an earlier term is told the current one",
        "raft.rs",
        "if body != Body::NewerTerm {",
        "if false {",
    ),
    rule(
        "no pre-vote is granted while the leader is heard",
        "election.rs",
        "ElectionPhase::PreVote => self.would_grant_pre_vote(from, last),",
        "ElectionPhase::PreVote => true,",
    ),
    rule(
        "of two candidates, one yields",
        "election.rs",
        "*phase == ElectionPhase::Vote || has_waited || self.yields_to(candidate, last)",
        "true",
    ),
    rule(
        "a candidate yields only for a limited time",
        "election.rs",
        "*phase == ElectionPhase::Vote || has_waited || self.yields_to(candidate, last)",
        "*phase == ElectionPhase::Vote || self.yields_to(candidate, last)",
    ),
    rule(
        "a broken connection to the leader starts an election",
        "raft.rs",
        "Role::Follower(follower) if follower.leader == Some(peer) => {",
        "Role::Follower(follower) if false && follower.leader == Some(peer) => {",
    ),
    rule(
        "a leader that hears no majority steps down",
        "raft.rs",
        "if has_no_majority || disk_hangs {",
        "if disk_hangs {",
    ),
    rule(
        "a leader whose disk hangs steps down",
        "raft.rs",
        "if has_no_majority || disk_hangs {",
        "if has_no_majority {",
    ),
    rule(
        "a disk write that waits behind another does not count as hanging",
        "log.rs",
        "next.since = now;",
        "",
    ),
    rule(
        "a leader that steps down names a successor",
        "election.rs",
        "self.send(successor, Body::TimeoutNow);",
        "_ = successor;",
    ),
    // Replication.
    rule(
        "a follower acknowledges only entries that are on its disk",
        "follower.rs",
        "let durable = follower.accepted.min(self.log.durable());",
        "let durable = follower.accepted;",
    ),
    rule(
        "a replica commits only entries that are on its own disk",
        "leader.rs",
        "let durable = self.log.durable();",
        "let durable = self.log.last().index;",
    ),
    rule(
        "an entry of an earlier term is committed only through one of the current term",
        "leader.rs",
        "if index.min(durable) < leader.first_index {",
        "if false {",
    ),
    rule(
        "a new leader appends an empty entry",
        "election.rs",
        "self.append(Payload::Noop);",
        "",
    ),
    rule(
        "a follower rejects entries after a gap",
        "log.rs",
        "if self.term_at(after) != Some(term) {",
        "if after <= commit && self.term_at(after) != Some(term) {",
    ),
    rule(
        "a rejection lowers the next index to send",
        "progress.rs",
        "self.probe_after(retry_prev.clamp(log_start, prev - 1));",
        "self.probe_after(prev);",
    ),
    rule(
        "stale rejections are ignored",
        "progress.rs",
        "if is_old {",
        "if false {",
    ),
    rule(
        "a follower's log counts as matching only up to what the leader sent in this term",
        "follower.rs",
        "accepted: commit,\n",
        "accepted: u64::MAX,\n",
    ),
    rule(
        "a disk write proves nothing about entries that were replaced since",
        "log.rs",
        "write.end = write.end.min(last);",
        "",
    ),
    rule(
        "replaced entries no longer count as on disk",
        "log.rs",
        "self.durable = self.durable.min(last);",
        "",
    ),
    rule(
        "the conflicting end of the log is deleted from the disk",
        "log.rs",
        "delete_to: self.disk_end,",
        "delete_to: 0,",
    ),
    // Reads.
    rule(
        "a follower confirms a read only while it follows that leader",
        "read.rs",
        " && still_follows",
        "",
    ),
    rule(
        "a follower confirms a read only if it completes a majority",
        "read.rs",
        " || !self.membership().is_majority_pair(self.me, follower)",
        "",
    ),
    rule(
        "a thrifty read needs a round of its own",
        "leader.rs",
        "return self.unsent_round();",
        "return last_sent;",
    ),
    rule(
        "a read waits until a majority has answered",
        "read.rs",
        "if leader.majority_round(membership) >= read.round && self.commit >= read.index {",
        "if self.commit >= read.index {",
    ),
    rule(
        "a read counts only answers to messages that were sent after it began",
        "leader.rs",
        "self.round += 1;",
        "",
    ),
    rule(
        "a new leader serves reads only after it has committed an entry of its own term",
        "read.rs",
        "let index = self.commit.max(leader.first_index);",
        "let index = self.commit;",
    ),
    // Members.
    rule(
        "a learner does not count towards a majority",
        "membership.rs",
        "let joint = [of(&self.voters), of(&self.old_voters)];",
        "let all = self.voters.union(&self.learners).copied().collect(); let joint = [of(&all), of(&self.old_voters)];",
    ),
    rule(
        "a change of voters needs both majorities (joint consensus)",
        "membership.rs",
        "let old_voters = if voters == self.voters {",
        "let old_voters = if true {",
    ),
    rule(
        "one membership change at a time",
        "raft.rs",
        "since > self.commit || membership.is_joint()",
        "_ = (since, membership);\n        false",
    ),
    rule(
        "a new membership applies as soon as it is in the log",
        "log.rs",
        "match self.memberships.last() {",
        "match self.memberships.first() {",
    ),
    rule(
        "a membership that was replaced in the log no longer applies",
        "log.rs",
        "self.memberships.retain(|(index, _)| *index <= last);",
        "",
    ),
    rule(
        "a removed leader steps down",
        "leader.rs",
        "} else if !membership.voters.contains(&self.me) {",
        "} else if false {",
    ),
    rule(
        "a replica without a vote does not become leader",
        "election.rs",
        "if !self.log.may_lead(self.me, self.commit) {",
        "if false {",
    ),
    rule(
        "a voter may lead until its removal is committed",
        "election.rs",
        "if !self.log.may_lead(self.me, self.commit) {",
        "if !self.log.membership().1.is_voter(self.me) {",
    ),
    // Snapshots and handing over.
    rule(
        "a follower gets a snapshot if the leader has discarded the entries that it needs",
        "progress.rs",
        "if prev <= log_start {",
        "if false {",
    ),
    rule(
        "a stale snapshot is ignored",
        "raft.rs",
        "if index <= self.commit || self.is_leader() {",
        "if self.is_leader() {",
    ),
    rule(
        "a leader installs no snapshot",
        "raft.rs",
        "if index <= self.commit || self.is_leader() {",
        "if index <= self.commit {",
    ),
    rule(
        "leadership is transferred only to a voter that has the whole log",
        "leader.rs",
        "if successor.is_some_and(|successor| successor.durable == log.last().index) {",
        "if successor.is_some() {",
    ),
    rule(
        "no commands are accepted during a leadership transfer",
        "raft.rs",
        "if leader.transfer.is_some() || ",
        "if ",
    ),
    rule(
        "a leader accepts no commands after its own removal",
        "raft.rs",
        " || !self.membership().is_voter(self.me)",
        "",
    ),
    rule(
        "a leader continues after a failed leadership transfer",
        "raft.rs",
        ".take_if(|transfer| transfer.deadline <= self.now);",
        ".take_if(|_| false);",
    ),
];
