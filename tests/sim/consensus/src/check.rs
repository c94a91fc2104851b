//! Invariants that are checked at every step.

use std::collections::BTreeMap;

use sterna_consensus::{Entry, LogIndex, Payload, Position, Raft, ReplicaId, Term};

use crate::disk::Disk;

/// Everything that the group has decided so far, from the view of an outside observer.
#[derive(Default)]
pub(crate) struct History {
    leaders: BTreeMap<Term, ReplicaId>,
    /// Committed entries from index 1, each with the term in which its commit was first seen.
    committed: Vec<(Entry, Term)>,
    /// Positions of acknowledged commands.
    acknowledged: Vec<Position>,
    /// The log index of the latest state that a client has seen.
    seen: LogIndex,
}

/// `Err` says why a run failed.
pub(crate) type SimResult<T = ()> = Result<T, String>;

fn offset(index: LogIndex) -> usize {
    usize::try_from(index).unwrap_or(usize::MAX).wrapping_sub(1)
}

impl History {
    pub(crate) fn last_committed(&self) -> LogIndex {
        self.committed.len() as u64
    }

    pub(crate) fn last_term(&self) -> Term {
        self.leaders.last_key_value().map_or(0, |(term, _)| *term)
    }

    /// Election safety and leader completeness (figure 3 of the paper). Returns whether this leader is new.
    pub(crate) fn on_leader(&mut self, id: ReplicaId, raft: &Raft) -> SimResult<bool> {
        match self.leaders.insert(raft.term(), id) {
            Some(other) if other == id => return Ok(false),
            Some(other) => {
                return Err(format!(
                    "two leaders in term {}: {} and {}",
                    raft.term(),
                    other.0,
                    id.0
                ));
            }
            None => {}
        }
        let was_voter = |entry: &Entry| matches!(&entry.payload, Payload::Membership(membership) if membership.is_voter(id));
        let start = raft.snapshot_at(raft.log_start().index);
        if !start.is_some_and(|start| start.membership.is_voter(id))
            && !(raft.log_start().index..=raft.last().index)
                .any(|index| raft.entry(index).is_some_and(was_voter))
        {
            return Err(format!("{} leads, and never was a voter", id.0));
        }
        for (index, (entry, term)) in (1..)
            .zip(&self.committed)
            .skip(offset(raft.log_start().index + 1))
        {
            if *term < raft.term() && raft.entry(index) != Some(entry) {
                return Err(format!(
                    "leader {} of term {} lacks the committed entry {index}: {:?} instead of {entry:?}",
                    id.0,
                    raft.term(),
                    raft.entry(index)
                ));
            }
        }
        Ok(true)
    }

    /// Leaders commit entries of earlier terms only together with one of their own (figure 8 of the paper).
    pub(crate) fn on_commit(&self, id: ReplicaId, committed: LogIndex, raft: &Raft) -> SimResult {
        let is_own = raft
            .entry(committed)
            .is_none_or(|entry| entry.term == raft.term());
        if raft.is_leader() && committed > self.last_committed() && !is_own {
            return Err(format!(
                "{} commits {committed}, which is of an earlier term",
                id.0
            ));
        }
        Ok(())
    }

    /// State machine safety (figure 3). When an entry is first applied, a majority must have it on disk.
    pub(crate) fn on_apply(
        &mut self,
        id: ReplicaId,
        index: LogIndex,
        raft: &Raft,
        disk: impl Fn(ReplicaId) -> Option<bool>,
    ) -> SimResult {
        let entry = raft
            .entry(index)
            .ok_or_else(|| format!("{} applies {index} without having it", id.0))?;
        if let Some((known, _)) = self.committed.get(offset(index)) {
            return if known == entry {
                Ok(())
            } else {
                Err(format!(
                    "{} applies {entry:?} at {index}, others {known:?}",
                    id.0
                ))
            };
        }
        if index != self.last_committed() + 1 {
            return Err(format!(
                "{} applies {index} after {}",
                id.0,
                self.last_committed()
            ));
        }
        let membership = raft.membership();
        for voters in [&membership.voters, &membership.old_voters] {
            let durable = voters
                .iter()
                .filter(|&&voter| disk(voter) == Some(true))
                .count();
            if durable * 2 <= voters.len() && !voters.is_empty() {
                return Err(format!(
                    "{} applies {index}, which is on {durable} of {} disks",
                    id.0,
                    voters.len()
                ));
            }
        }
        self.committed.push((entry.clone(), raft.term()));
        Ok(())
    }

    /// Answers a client. Returns whether its command took effect; if not, another entry was committed in its place.
    pub(crate) fn on_answer(&mut self, position: Position) -> bool {
        let is_done = self
            .committed
            .get(offset(position.index))
            .is_some_and(|(entry, _)| entry.term == position.term);
        if is_done {
            self.acknowledged.push(position);
            self.seen = self.seen.max(position.index);
        }
        is_done
    }

    /// The log index that a read which starts now must see.
    pub(crate) fn seen(&self) -> LogIndex {
        self.seen
    }

    /// A read was confirmed at `read_at` and answered from the state after `applied`.
    pub(crate) fn on_read(
        &mut self,
        started: LogIndex,
        read_at: LogIndex,
        applied: LogIndex,
    ) -> SimResult {
        if read_at < started {
            return Err(format!(
                "a read may see the state after {read_at}, though another one saw {started} before it began"
            ));
        }
        self.seen = self.seen.max(applied);
        Ok(())
    }

    /// No acknowledged entry is lost: this replica has all of them, in its log or applied.
    pub(crate) fn check_acknowledged(
        &self,
        id: ReplicaId,
        raft: &Raft,
        applied: LogIndex,
    ) -> SimResult {
        for Position { term, index } in &self.acknowledged {
            let is_there = *index <= raft.log_start().index
                || raft.entry(*index).is_some_and(|entry| entry.term == *term);
            if *index > applied || !is_there {
                return Err(format!(
                    "{} has lost the acknowledged entry {index} of term {term}",
                    id.0
                ));
            }
        }
        Ok(())
    }
}

/// Log matching (§5.3): two logs that have an entry with the same index and term are equal up to it.
pub(crate) fn check_logs(a: &Raft, b: &Raft) -> SimResult {
    let first = a.log_start().index.max(b.log_start().index) + 1;
    let mut must_match = false;
    for index in (first..=a.last().index.min(b.last().index)).rev() {
        let (ours, theirs) = (a.entry(index), b.entry(index));
        must_match |= ours.map(|entry| entry.term) == theirs.map(|entry| entry.term);
        if must_match && ours != theirs {
            return Err(format!("logs differ at {index}: {ours:?} and {theirs:?}"));
        }
    }
    Ok(())
}

/// Whether a disk holds an entry.
pub(crate) fn is_durable(disk: &Disk, index: LogIndex, raft: &Raft) -> bool {
    raft.entry(index)
        .is_some_and(|entry| disk.has(index, entry))
}
