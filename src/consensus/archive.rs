//! Compacted entries that the caller still has on disk. A leader sends them to a follower that would otherwise need a snapshot.
//!
//! They are all committed, so they play no part in elections, and losing them costs only that snapshot.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::log::Log;
use crate::raft::Role;
use crate::{Entry, LogIndex, LogStart, Position, Raft};

/// Consecutive committed entries, which are stored and read together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSegment {
    /// The entry before the first.
    pub prev: Position,
    /// The entries.
    pub entries: Vec<Entry>,
}

impl LogSegment {
    /// The position of its last entry.
    pub fn last(&self) -> Position {
        Position {
            term: self.entries.last().map_or(self.prev.term, |it| it.term),
            index: self.prev.index + self.entries.len() as u64,
        }
    }
}

impl Raft {
    /// Copies the first `max_bytes` of the committed entries from `after + 1` to `to`, and at least one. `None` if there is none.
    pub fn segment(&self, after: LogIndex, to: LogIndex, max_bytes: u64) -> Option<LogSegment> {
        let to = to.min(self.commit);
        if to <= after {
            return None;
        }

        let term = self.log.term_at(after)?;
        let bytes = self.log.bytes_between(after, to).min(max_bytes);
        Some(LogSegment {
            prev: Position { term, index: after },
            entries: self.log.slice(after + 1, bytes),
        })
    }

    /// Says that the caller has all compacted entries after this one, or none.
    pub fn set_archive_start(&mut self, after: Option<LogIndex>) {
        self.log.archive_start = after;
    }

    /// A follower that has this entry needs no snapshot.
    pub fn available_after(&self) -> LogIndex {
        self.log.available_after()
    }

    /// An archived entry that a follower waits for. Pass its segment to [`Raft::on_segment_read`].
    pub fn wanted_from_archive(&self) -> Option<LogIndex> {
        self.followers()
            .filter(|(_, follower)| self.now - follower.last_contact <= self.config.election_ticks)
            .find_map(|(_, follower)| follower.wanted_from_archive(&self.log))
    }

    /// Sends a segment to the followers that wait for it.
    pub fn on_segment_read(&mut self, segment: LogSegment) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };

        let start = LogStart {
            position: segment.prev,
            ..LogStart::default()
        };
        let segment = Arc::new(Log::new(start, segment.entries));

        for follower in leader.followers.values_mut() {
            let wanted = follower.wanted_from_archive(&self.log);
            if wanted.is_some_and(|index| segment.get(index).is_some()) {
                follower.segment = Some(Arc::clone(&segment));
            }
        }
    }
}
