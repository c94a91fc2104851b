//! Finds the replies in the applied part of a Raft log. Every replica keeps this index, because any of them may lead next.
//!
//! The index has nothing of a client's data. The replies are only in the log, so they go when that is compacted or purged.

use std::collections::{BTreeMap, VecDeque};

use sterna_consensus::{LogIndex, Term};

use crate::Timestamp;
use crate::node::store::Applied;
use crate::request::attempt::{Attempt, AttemptId};
use crate::state::State;

/// The index knows this many of the latest terms. An attempt is in doubt for only a few elections.
const TERMS_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct ReplyIndex {
    entries: BTreeMap<AttemptId, LogIndex>,
    /// The last entry that it has seen.
    last: LogIndex,
    /// It has every logged attempt that was sent after this time.
    complete_after: Timestamp,
    /// The terms of the entries that it has seen. An attempt of any other term may belong to a group that has lost its data since.
    terms: VecDeque<Term>,
}

impl ReplyIndex {
    /// An index for the entries after this state. No entry before it has an attempt that was sent after its closed timestamp.
    pub(crate) fn after(state: &State) -> Self {
        Self {
            entries: BTreeMap::new(),
            last: state.last_applied.index,
            complete_after: state.closed_timestamp,
            terms: [state.last_applied.term].into(),
        }
    }

    /// Adds the entries that the writer has applied, and forgets those up to `log_start`.
    pub(crate) fn on_applied(&mut self, applied: &Applied, log_start: LogIndex) {
        for (position, _) in &applied.replies {
            if position.index != self.last + 1 {
                break;
            }
            self.last = position.index;
            self.note_term(position.term);
        }

        // A snapshot has taken the place of some entries, or the store was cleared.
        if self.last != applied.state.last_applied.index {
            *self = Self::after(&applied.state);
        }
        self.entries.extend(applied.logged_attempts.iter().copied());

        while let Some(oldest) = self.entries.first_entry()
            && *oldest.get() <= log_start
        {
            let (attempt, _) = oldest.remove_entry();
            self.complete_after = self.complete_after.max(attempt.sent);
        }
    }

    /// The entry that has the effects of an attempt.
    pub(crate) fn find(&self, attempt: Attempt) -> Option<LogIndex> {
        self.entries.get(&attempt.id()).copied()
    }

    /// Whether the index would have an attempt if any applied entry had its effects.
    pub(crate) fn covers(&self, attempt: Attempt) -> bool {
        attempt.sent > self.complete_after && self.terms.contains(&attempt.fence.term)
    }

    fn note_term(&mut self, term: Term) {
        if self.terms.back() == Some(&term) {
            return;
        }
        if self.terms.len() == TERMS_MAX {
            self.terms.pop_front();
        }
        self.terms.push_back(term);
    }
}
