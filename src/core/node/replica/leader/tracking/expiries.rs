//! Finds the keys that have just expired, while clients cache keys. The sweep is too late for that: it waits for all regions.

use crate::node::store::Query;
use crate::state::Deadline;
use crate::{Duration, Wall};

/// How often the leader checks for expired keys.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// The most keys in one query.
const PAGE_KEYS_MAX: usize = 1_000;

/// How far a leader has reported expired keys.
#[derive(Debug)]
pub(crate) struct Expiries {
    /// All deadlines up to this time are reported.
    until: Wall,
    /// The last reported key, if more may be due.
    after: Option<Deadline>,
    /// The upper end of the deadlines in the outstanding query.
    query_end: Option<Wall>,
}

impl Expiries {
    pub(super) fn new(now: Wall) -> Self {
        Self {
            until: now,
            after: None,
            query_end: None,
        }
    }

    /// Keys with later deadlines must not be swept yet, or nobody would report them.
    pub(super) fn reported_until(&self) -> Wall {
        self.until
    }

    /// The query for the next keys that have expired by `now`, if it is due.
    pub(super) fn next_query(&mut self, now: Wall, earliest_expiry: Option<Wall>) -> Option<Query> {
        let passed = Duration::from_micros(now.0.saturating_sub(self.until.0));
        if self.query_end.is_some()
            || now <= self.until
            || passed < CHECK_EVERY && self.after.is_none()
        {
            return None;
        }
        if earliest_expiry.is_none_or(|first| first > now) {
            *self = Self::new(now);
            return None;
        }
        self.query_end = Some(now);
        Some(Query::Deadlines {
            between: Wall(self.until.0 + 1)..=now,
            after: self.after.clone(),
            limit: PAGE_KEYS_MAX,
        })
    }

    /// The store has answered the query that ended at `end`. `None` if it has failed.
    pub(super) fn on_answer(&mut self, end: Wall, page: Option<&[Deadline]>) {
        if self
            .query_end
            .take_if(|query_end| *query_end == end)
            .is_none()
        {
            return;
        }
        let Some(page) = page else { return };
        self.after = page.get(PAGE_KEYS_MAX - 1).cloned();
        let before = |last: &Deadline| Wall(last.at.0.saturating_sub(1));
        self.until = self.after.as_ref().map_or(end, before);
    }
}
