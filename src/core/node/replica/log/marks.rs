//! Remembers where a Raft log ended a moment ago.
//!
//! A follower in another region always lacks the entries of the last round trip, and these may be many.

use sterna_consensus::LogIndex;

use crate::{Duration, Time};

/// Longer than the round trip of any link.
const AGE_MIN: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct LogMarks {
    older: Option<LogIndex>,
    newer: Option<(Time, LogIndex)>,
}

impl LogMarks {
    /// Samples the end of the log.
    pub(crate) fn follow(&mut self, now: Time, last: LogIndex) {
        if self.newer.is_none_or(|(at, _)| now.since(at) >= AGE_MIN) {
            self.older = self.newer.replace((now, last)).map(|(_, index)| index);
        }
    }

    /// Whether a follower with the entries up to this one has what the log had one to two times [`AGE_MIN`] ago.
    pub(crate) fn is_recent(&self, index: LogIndex) -> bool {
        self.older.is_some_and(|older| older <= index)
    }
}
