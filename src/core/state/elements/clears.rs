//! Writes [clears](Clear), which remove many members with one record.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use crate::model::element::{FIELD_DEADLINE, cleared_tags, stored_key};
use crate::model::store::{Span, Store, StoreError, continue_if};
use crate::state::change::Change;
use crate::state::migrate::Rule;
use crate::state::scan_records;
use crate::{
    Clear, Collection, Dot, Element, Feature, KeyspaceKind, Observed, Record, RecordKey, Trim,
    TrimRange, VersionVector,
};

use super::Elements;

impl Elements<'_> {
    /// The changes before this one that its key has completely.
    fn applied_before(&self, change: &Change<'_>) -> VersionVector {
        let mut applied = self.data.state().shown_in(change.key).into_owned();
        if Rule::Redis.is_in(self.data.state().cluster_version) {
            // Earlier writes of the same log entry.
            applied.add(Dot {
                number: change.dot.number.saturating_sub(1),
                ..change.dot
            });
        }
        applied
    }

    /// Whether a key may have a change that has arrived before earlier ones of its origin.
    fn has_ahead(&self, key: &[u8]) -> bool {
        let state = self.data.state();
        !state.shown_in(key).includes(&state.ahead)
    }

    /// Clears a collection with a single record. [`crate::state::Command::Sweep`] deletes its members or value fields later.
    ///
    /// Counters are reset at once, unless a Redis key has many; see [`crate::state::redis::cleared_sums`].
    pub(in crate::state) fn clear(
        &mut self,
        collection: Collection,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let (applied, has_ahead) = (self.applied_before(change), self.has_ahead(change.key));
        let prefix = stored_key(self.partition.records(), change.key);
        let may_hide_sums = self.partition.kind() == KeyspaceKind::Redis
            && Rule::ClearedSums.is_in(self.data.state().cluster_version);

        let mut ahead = BTreeSet::new();
        let mut early_counters = Vec::new();
        let mut hides_sums = false;
        let mut counters = Vec::new();
        let mut is_empty = true;
        let mut has_field_deadlines = false;
        for &tag in cleared_tags(collection) {
            let span = Span::prefix(&[prefix.as_slice(), &[tag]].concat());
            scan_records(store, &span, |name, record| {
                is_empty = false;
                has_field_deadlines |= tag == FIELD_DEADLINE;
                match &record {
                    Record::Siblings(siblings) => {
                        let dots = siblings.versions.iter().map(|version| version.dot);
                        ahead.extend(dots.filter(|dot| !applied.covers(*dot)));
                    }
                    Record::Counter(sums) => {
                        let counter = RecordKey::of_stored(name).map(|key| key.element);
                        if sums.iter().any(|sum| !applied.covers(sum.last_dot())) {
                            early_counters.extend(counter);
                        } else if may_hide_sums && counters.len() >= self.data.resets_max() {
                            hides_sums = true;
                        } else {
                            counters.extend(counter);
                        }
                    }
                    Record::Latest(_)
                    | Record::Clear(_)
                    | Record::Conflict(_)
                    | Record::Expired(_) => {}
                }
                // Read all members only if some may have changes that arrived early.
                continue_if(has_ahead || !hides_sums && matches!(record, Record::Counter(_)))
            })?;
        }

        if hides_sums {
            counters.clear();
        }
        for counter in counters.into_iter().chain(early_counters) {
            self.reset(counter, change, store)?;
        }
        if is_empty {
            return Ok(());
        }

        let sums = hides_sums.then(|| Trim {
            range: TrimRange::Sums,
            observed: Observed {
                upto: applied.clone(),
                ahead: BTreeSet::new(),
            },
        });
        let all = Observed {
            upto: applied,
            ahead,
        };
        let deadlines = has_field_deadlines.then(|| Trim {
            range: TrimRange::FieldDeadlines,
            observed: Observed::default(),
        });
        let updates = (change.deletes_updates && collection == Collection::Map).then(|| Trim {
            range: TrimRange::Updates,
            observed: all.clone(),
        });

        let trims = sums.into_iter().chain(deadlines).chain(updates);
        self.put_clear(collection, all, trims, change, store)
    }

    /// Removes a range of elements with a single record.
    pub(in crate::state) fn trim_items(
        &mut self,
        range: &TrimRange,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let (upto, mut ahead) = (self.applied_before(change), BTreeSet::new());

        // The writer of a selection removes by name what has arrived early, so that the rest of such a change stays.
        if self.has_ahead(change.key) && !matches!(range, TrimRange::Selected(_)) {
            let span = Span::prefix(&stored_key(self.partition.records(), change.key));
            scan_records(store, &span, |name, record| {
                if let Record::Siblings(siblings) = record
                    && let Some(key) = RecordKey::of_stored(name)
                {
                    let versions = siblings.versions.iter();
                    let trimmed = versions.filter(|it| range.contains(&key.element, it));
                    let dots = trimmed.map(|version| version.dot);
                    ahead.extend(dots.filter(|dot| !upto.covers(*dot)));
                }
                ControlFlow::Continue(())
            })?;
        }
        let trim = Trim {
            range: range.clone(),
            observed: Observed { upto, ahead },
        };
        let all = Observed::default();
        self.put_clear(Collection::Map, all, Some(trim), change, store)
    }

    /// Writes a clear that includes the collection's previous one.
    pub(in crate::state) fn put_clear(
        &mut self,
        collection: Collection,
        all: Observed,
        trims: impl IntoIterator<Item = Trim>,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let key = change.element(Element::Clear(collection));
        let mut clear = Clear {
            dot: change.dot,
            all,
            trims: trims.into_iter().collect(),
        };

        let cluster_version = self.data.state().cluster_version;
        if Rule::LastingTombstones.is_in(cluster_version) {
            clear.trims.push(Trim::writer(change.dot));
        }

        if let Some(Record::Clear(before)) = self.data.load(&key, store)? {
            // Other regions merge the two. With another dot here, the digests would differ until the clear is collected.
            if Feature::MergedClears.is_in(cluster_version) {
                clear.dot = clear.dot.max(before.dot);
            }
            clear.extend(before);
        }

        self.data.garbage_mut().add_clear(&key, store);
        self.put(key, &Record::Clear(clear), change, store)
    }
}
