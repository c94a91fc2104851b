//! `WATCH`, and the check before `EXEC`.
//!
//! The leader's [table](super::watches) knows exactly which watched keys have changed. But a new leader has another table, and a full
//! one forgets keys. So from cluster version 12 on, the client's node also keeps a [`WatchPoint`], from which the change log is searched.

use bytes::Bytes;
use sterna_core::evaluation::{Reply, WatchPoint, WatchTableId, WatchedKey};
use sterna_core::state::search_changes;
use sterna_core::{Feature, State};

use super::Db;
use crate::error::Result;

/// Whether watched keys have changed. Of several keys, the one with the greatest verdict decides.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum WatchVerdict {
    Unchanged,
    Unknown,
    Changed,
}

/// What is known of a watched key before the change log is searched.
enum Finding {
    Final(WatchVerdict),
    /// The stored key must be searched for.
    Open(Bytes, WatchPoint),
}

impl Db<'_> {
    /// Watches keys, and returns a [`WatchedKey::reply`] for each.
    pub(crate) fn watch(&mut self, keys: &[Bytes]) -> Result<Vec<Reply>> {
        let mut state = None;
        if Feature::WatchVectors.is_in(self.cluster_version) {
            state = Some(State::load_main_row(self.partition, self.source.store)?);
        }

        let replies = keys.iter().map(|key| self.watch_key(key, state.as_ref()));
        replies.collect()
    }

    fn watch_key(&mut self, key: &Bytes, state: Option<&State>) -> Result<Reply> {
        let deadlines = [self.expires(key)?, self.next_field_deadline(key)?];
        let deadline = deadlines.into_iter().flatten().min();
        let exists = self.exists(key)?;

        let stored = self.stored(key);
        let cache = &mut *self.cache;
        let version = cache.watches.watch(&stored, deadline, exists, self.now);

        let point = state.map(|state| WatchPoint {
            table: cache.watches.id_or(WatchTableId {
                term: state.last_applied.term,
                round: cache.number,
            }),
            applied: state.coverage.applied.clone(),
            unapplied_writes: cache.unapplied_writes(&stored),
            exists,
            deadline,
        });
        Ok(WatchedKey::reply(version, point.as_ref()))
    }

    /// Whether any of these keys has changed since it was watched.
    pub(crate) fn check_watched(&mut self, watched: &[WatchedKey]) -> Result<WatchVerdict> {
        let current = self.database;
        let mut verdict = WatchVerdict::Unchanged;
        let mut open = Vec::new();

        for key in watched {
            let Some(database) = key.name.first() else {
                continue;
            };
            self.select(*database);
            let finding = self.check_watched_key(key);
            self.select(current);

            match finding? {
                Finding::Final(WatchVerdict::Changed) => return Ok(WatchVerdict::Changed),
                Finding::Final(other) => verdict = verdict.max(other),
                Finding::Open(stored, point) => open.push((stored, point)),
            }
        }

        if open.is_empty() {
            return Ok(verdict);
        }
        Ok(verdict.max(self.search_change_log(&open)?))
    }

    /// Checks a key of the current database.
    fn check_watched_key(&mut self, watched: &WatchedKey) -> Result<Finding> {
        let key = watched.name.slice(1..);
        self.check_merged(&key)?;
        self.note_checked([&key]);

        let stored = self.stored(&key);
        let table = &self.cache.watches;
        let has_version = table.version(&stored, self.now) == Some(watched.version);
        let by_table = Finding::Final(if has_version {
            WatchVerdict::Unchanged
        } else {
            WatchVerdict::Changed
        });

        let Some(encoded) = &watched.point else {
            return Ok(by_table);
        };
        let Ok(point) = WatchPoint::decode(encoded) else {
            return Ok(Finding::Final(WatchVerdict::Unknown));
        };
        if table.is(point.table) && (has_version || !table.may_have_forgotten(watched.version)) {
            return Ok(by_table);
        }

        let has_expired = point.deadline.is_some_and(|deadline| deadline <= self.now);
        if has_expired || self.exists(&key)? != point.exists {
            return Ok(Finding::Final(WatchVerdict::Changed));
        }
        Ok(Finding::Open(stored, point))
    }

    /// Checks stored keys that exist if and only if they did when they were watched.
    fn search_change_log(&mut self, keys: &[(Bytes, WatchPoint)]) -> Result<WatchVerdict> {
        let wanted = keys
            .iter()
            .map(|(key, point)| (key.clone(), point.applied.clone()));
        let wanted = Vec::from_iter(wanted);
        let records_max = self.source.sizes.searched_changes;
        let search = search_changes(self.partition, &wanted, records_max, self.source.store)?;
        self.cache.count_read(search.records_read);

        let verdicts = keys
            .iter()
            .zip(search.counts)
            .map(|((key, point), writes)| {
                let is_written =
                    writes > point.unapplied_writes || self.cache.has_unapplied_change(key);

                // A key that is still absent may have come and gone. But the sweep of an expired key looks the same, as does a `DEL` of nothing.
                if is_written && point.exists {
                    WatchVerdict::Changed
                } else if is_written || writes > 0 || !search.is_complete {
                    WatchVerdict::Unknown
                } else {
                    WatchVerdict::Unchanged
                }
            });
        Ok(verdicts.max().unwrap_or(WatchVerdict::Unchanged))
    }
}
