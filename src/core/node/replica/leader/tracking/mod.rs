//! Client tracking on the leader: heartbeats, and invalidations for merged and expired keys. See `services/tracking.rs`.

pub(super) mod expiries;

use crate::Wall;
use crate::node::protocol::Changed;
use crate::node::replica::queries::QueryPurpose;
use crate::node::services::StepContext;
use crate::state::{Deadline, KeyTime, Reply};

use super::Leading;
use expiries::Expiries;

impl Leading<'_> {
    /// Sends heartbeats, and looks for expired keys. It must precede each evaluation.
    pub(super) fn serve_trackers(&mut self, step: &mut StepContext<'_>) {
        let Some(term) = self.tracked_term(step) else {
            self.leader.expiries = None;
            self.leader.evaluations.sweep_limit = None;
            return;
        };
        let max_offset = step.layout().limits.max_offset;
        let now = KeyTime::new(step.timestamp(), &self.applied.state, max_offset).now;
        // The deadlines that a round sets are not in the store yet.
        let now = self.rounds.oldest_time().map_or(now, |it| it.min(now));
        let expiries = &mut self.leader.expiries;
        let expiries = expiries.get_or_insert_with(|| Expiries::new(now));
        if let Some(query) = expiries.next_query(now, self.applied.earliest_expiry) {
            self.queries.send(QueryPurpose::Deadlines(now), query, step);
        }
        self.leader.evaluations.sweep_limit = Some(expiries.reported_until());
        step.invalidate(self.partition, term, &Changed::Keys(Vec::new(), None));
    }

    /// Reports the keys that another region has changed.
    pub(super) fn invalidate_merged(&self, reply: &Reply, step: &mut StepContext<'_>) {
        let Some(term) = self.tracked_term(step) else {
            return;
        };
        let changed = match reply {
            Reply::Merged { changed, .. }
            | Reply::Repaired { changed, .. }
            | Reply::Scanned { changed, .. } => {
                Changed::of(changed.iter().map(|record| &record.key), None)
            }
            Reply::AllKeysChanged(_) => Changed::All,
            Reply::Written(_) | Reply::Ignored | Reply::Done => return,
        };
        step.invalidate(self.partition, term, &changed);
    }

    /// Reports the keys that have expired by `end`. `None` if the store has failed.
    pub(super) fn on_deadlines(
        &mut self,
        end: Wall,
        page: Option<&[Deadline]>,
        step: &mut StepContext<'_>,
    ) {
        if let Some(expiries) = &mut self.leader.expiries {
            expiries.on_answer(end, page);
        }
        if let Some((term, page)) = self.tracked_term(step).zip(page) {
            let changed = Changed::of(page.iter().map(|deadline| &deadline.key), None);
            step.invalidate(self.partition, term, &changed);
        }
    }

    /// The term, if any node wants to know what changes.
    fn tracked_term(&self, step: &StepContext<'_>) -> Option<sterna_consensus::Term> {
        let is_wanted = step.services.tracking.is_wanted(self.partition.keyspace);
        is_wanted.then_some(self.leader.term)
    }
}
