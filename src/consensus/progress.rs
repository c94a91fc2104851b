//! What a leader knows about one follower.

use std::sync::Arc;

use crate::log::Log;
use crate::{Body, Config, LogIndex, Position};

/// How a leader sends entries to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressState {
    /// The leader does not know where the follower's log ends. It sends one message with entries, then only heartbeats
    /// until the follower replies.
    Probe {
        /// Whether the message with entries was sent.
        is_waiting: bool,
    },
    /// The leader sends new entries at once, with at most [`Config::max_in_flight_bytes`] that the follower has not synced.
    Replicate,
    /// The follower needs entries that the leader no longer has. It has to fetch a snapshot first.
    Snapshot,
}

/// What a leader knows about one follower.
#[derive(Clone, Debug)]
pub struct Progress {
    /// The last entry of the leader's log that the follower has on disk (`matchIndex` in the paper).
    pub durable: LogIndex,
    /// The leader's round when `durable` last rose. The follower had these entries before it got any message of a later round.
    durable_since: u64,
    /// How the leader sends entries to it.
    pub state: ProgressState,
    /// The next entry to send.
    next: LogIndex,
    /// The tick of its last reply.
    pub(crate) last_contact: u64,
    /// The latest round that it replied to.
    pub(crate) round: u64,
    pub(crate) is_message_due: bool,
    /// Whether its last reply was [patient](crate::Raft::set_patient).
    pub(crate) is_patient: bool,
    /// The archived entries that it is getting.
    pub(crate) segment: Option<Arc<Log>>,
}

impl Progress {
    pub(crate) fn new(next: LogIndex, now: u64) -> Self {
        Self {
            durable: 0,
            durable_since: 0,
            state: ProgressState::Probe { is_waiting: false },
            next,
            last_contact: now,
            round: 0,
            is_message_due: true,
            is_patient: false,
            segment: None,
        }
    }

    /// Entries in flight may be lost. Starts again after `prev`.
    pub(crate) fn probe_after(&mut self, prev: LogIndex) {
        self.next = prev + 1;
        self.state = ProgressState::Probe { is_waiting: false };
    }

    /// The follower has entries up to `accepted`.
    pub(crate) fn on_accepted(
        &mut self,
        accepted: LogIndex,
        durable: LogIndex,
        log_start: LogIndex,
        leader_round: u64,
    ) {
        if durable > self.durable {
            self.durable = durable;
            self.durable_since = leader_round;
        }

        match self.state {
            ProgressState::Replicate => {}
            ProgressState::Snapshot if accepted < log_start => {}
            ProgressState::Probe { .. } | ProgressState::Snapshot => {
                self.state = ProgressState::Replicate;
                self.next = accepted + 1;
            }
        }
    }

    /// The follower lacked the entry `prev` when it got a message of `round`.
    pub(crate) fn on_rejected(
        &mut self,
        prev: LogIndex,
        retry_prev: LogIndex,
        log_start: LogIndex,
        round: u64,
    ) {
        // The follower seems to lack entries that it had acknowledged before this round. So it has deleted its log, and must get
        // everything again. If it only steps back over a conflicting term, this does no harm.
        if retry_prev < self.durable && round > self.durable_since {
            self.durable = 0;
        }

        // After a lost message, the follower rejects all that were in flight. React to the first rejection only.
        let is_old = match self.state {
            // If `prev` was compacted meanwhile, `next` has moved.
            ProgressState::Probe { .. } => {
                prev <= self.durable || (prev > log_start && prev + 1 != self.next)
            }
            ProgressState::Replicate => prev <= self.durable,
            ProgressState::Snapshot => true,
        };
        if is_old {
            return;
        }
        if prev <= log_start {
            self.state = ProgressState::Snapshot;
        } else {
            self.probe_after(retry_prev.clamp(log_start, prev - 1));
        }
    }

    /// The next entry to send, if it must be read from the archive now.
    pub(crate) fn wanted_from_archive(&self, log: &Log) -> Option<LogIndex> {
        let prev = self.next - 1;
        let archived = log.available_after()..log.start_position().index;
        if self.state == ProgressState::Snapshot || !archived.contains(&prev) {
            return None;
        }

        // The bytes in flight are counted within a segment, so the next one waits until none are.
        let has_unsynced = self.state == ProgressState::Replicate && self.durable < prev;
        let is_used_up = |segment: &Arc<Log>| segment.get(self.next).is_none() && !has_unsynced;
        self.segment
            .as_ref()
            .is_none_or(is_used_up)
            .then_some(self.next)
    }

    /// Returns the next message that is due.
    pub(crate) fn next_message(
        &mut self,
        log: &Log,
        commit: LogIndex,
        round: u64,
        config: &Config,
    ) -> Option<Body> {
        let is_due = std::mem::take(&mut self.is_message_due);
        if self.state == ProgressState::Snapshot {
            self.segment = None;
            let log_start = log.available_after();
            return is_due.then_some(Body::SnapshotNeeded { round, log_start });
        }

        // Skip the entries that are gone.
        self.next = self.next.max(log.available_after() + 1);
        let prev = self.next - 1;

        let is_archived = prev < log.start_position().index;
        self.segment
            .take_if(|segment| !is_archived || segment.term_at(prev).is_none());
        let log = self.segment.as_deref().unwrap_or(log);

        let may_send_entries = match self.state {
            ProgressState::Probe { is_waiting } => !is_waiting,
            ProgressState::Replicate => {
                log.bytes_between(self.durable.min(prev), prev) < config.max_in_flight_bytes
            }
            ProgressState::Snapshot => false,
        };
        let entries = if may_send_entries {
            log.slice(self.next, config.max_message_bytes)
        } else {
            Vec::new()
        };
        if entries.is_empty() && !is_due {
            return None;
        }
        match &mut self.state {
            ProgressState::Probe { is_waiting } => *is_waiting |= !entries.is_empty(),
            ProgressState::Replicate => self.next += entries.len() as u64,
            ProgressState::Snapshot => {}
        }

        // Until the segment is read, the term of `prev` is unknown. A heartbeat that the follower rejects does its job, too.
        let prev = match log.term_at(prev) {
            Some(term) => Position { term, index: prev },
            None => log.start_position(),
        };
        Some(Body::AppendEntries {
            prev,
            entries,
            commit,
            round,
            acknowledged: self.durable,
        })
    }
}
