//! What any replica of a parent or a child does for a [growth](crate::growth).

use sterna_consensus::Raft;

use super::Replica;

impl Replica {
    /// Whether this replica has changes, or log entries of a leader that may have some.
    pub(crate) fn may_have_changes(&self) -> bool {
        let state = &self.applied.state;
        let mut last = self.raft.iter().map(Raft::last);
        !state.coverage.applied.is_empty()
            || last.any(|it| it.term > 0 && it.index > state.last_applied.index)
    }

    /// Whether this replica has no data at all, not even a part of a copy.
    pub(crate) fn is_blank(&self) -> bool {
        !self.may_have_changes() && self.snapshot_fetch.is_none() && !self.disk.is_clearing()
    }

    /// Whether this replica was part of a growth's copy that has no seal. That has nothing that an operator could want back.
    pub(super) fn is_unsealed_copy(&self) -> bool {
        self.past.was_copy && self.applied.state.coverage.applied.is_empty()
    }
}
