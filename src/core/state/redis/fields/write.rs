//! Keeps the deadlines of fields in step with the writes of their values, and sweeps expired fields.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::codec::{self, CodingError};
use crate::model::record::{Record, Siblings, Sum, Version};
use crate::model::store::{Store, StoreError};
use crate::state::change::Change;
use crate::state::read::clear_of;
use crate::state::redis::RedisKeys;
use crate::state::redis::deadlines::unreadable_deadline;
use crate::state::{KeyTime, KeyUpdate, KeyView, read_record};
use crate::{Collection, Dot, Element, Feature, KeyChange, Wall};

use super::{FieldDeadline, NEVER, StoredField};

/// What a [`KeyChange`] puts into [`Element::FieldDeadline`].
///
/// Without one, an increment keeps the deadline, and any other write of the field removes it. To remove that element sweeps the field.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FieldTtlChange {
    /// The field keeps its deadline.
    Keep,
    /// The field expires at this time.
    Until(Wall),
    /// The field no longer expires.
    Persist,
}

impl FieldTtlChange {
    const FORMAT: u8 = 1;

    /// Its form in a [`KeyChange`].
    pub fn encode(self) -> Bytes {
        codec::encode(Self::FORMAT, &self).into()
    }
}

/// What an update does to one field.
#[derive(Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct FieldWrite {
    /// Whether its value is set or removed.
    is_replaced: bool,
    /// Whether it gets a value or an increment.
    is_written: bool,
    is_swept: bool,
    ttl: Option<FieldTtlChange>,
}

impl FieldWrite {
    fn all_of(elements: &KeyChange) -> Result<BTreeMap<&Bytes, Self>, CodingError> {
        let removed = elements.remove.iter().map(|it| (it, None, true));
        let added = elements.add.iter().map(|(it, _)| (it, None, false));
        let put = elements
            .put
            .iter()
            .map(|(it, value)| (it, Some(value), false));

        let mut writes: BTreeMap<&Bytes, Self> = BTreeMap::new();
        for (element, value, is_removed) in removed.chain(added).chain(put) {
            let Some(name) = element.field() else {
                continue;
            };
            let write = writes.entry(name).or_default();
            write.is_replaced |= matches!(element, Element::Field(_));
            if matches!(element, Element::FieldDeadline(_)) {
                write.is_swept = is_removed;
                let ttl = value.map(|it| codec::decode_stored(FieldTtlChange::FORMAT, it));
                write.ttl = ttl.transpose()?;
            } else {
                write.is_written |= !is_removed;
            }
        }
        Ok(writes)
    }
}

impl RedisKeys<'_> {
    /// Writes the deadlines of the fields that an update changes, and removes those fields first if they have expired. Call it just before
    /// the elements are changed.
    pub(in crate::state::redis) fn update_field_deadlines(
        &mut self,
        update: &KeyUpdate,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let (keyspace, key) = (self.partition.records(), change.key);
        let now = update.time.now;
        let shows_latest = Feature::LatestFieldValues.is_in(self.data.state().cluster_version);

        let writes = FieldWrite::all_of(&update.elements).map_err(unreadable_deadline)?;
        let were_cleared = !writes.is_empty()
            && clear_of(keyspace, key, Collection::Map, store)?
                .is_some_and(|it| it.has_field_deadlines());

        for (name, write) in writes {
            // A tombstone counts, too: another region may still repeat the deadline that it has removed.
            let record = change.element(Element::FieldDeadline(name.clone()));
            if write.ttl.is_none()
                && !were_cleared
                && read_record(keyspace, &record, store)?.is_none()
            {
                continue;
            }

            // For the sweep, the key has not expired: another region may have renewed it.
            let time = if write.is_swept {
                KeyTime::default()
            } else {
                update.time
            };
            let view = KeyView::open(keyspace, key, time, store)?;
            let deadlines = view.field_deadlines(name, store)?;
            let mut field = view.stored_field(name, deadlines, store)?;

            if field.has_expired(now) {
                self.elements()
                    .write_element(Element::Field(name.clone()), None, change, store)?;
                self.elements()
                    .reset(Element::FieldCounter(name.clone()), change, store)?;
                field.values.clear();
                field.sums.clear();
            }

            let mut deadline = field.next_deadline(write, now, change);
            deadline.take_if(|it| write.is_swept && it.due_at() <= now);
            if let Some(deadline) = &mut deadline {
                // The records no longer name the deadlines that were removed.
                deadline.seen.join(&self.data.state().shown_in(change.key));
                deadline.shows_latest = shows_latest;
                deadline.shown.take_if(|_| shows_latest);
            }

            // The new deadline would give hidden writes a new life.
            if !field.deadlines.is_empty() {
                let has_time = deadline.as_ref().is_some_and(|it| it.at.is_some());
                let lost = if shows_latest {
                    field.unshown_values().map(|it| it.dot).collect()
                } else {
                    field.lost_values(has_time, now)
                };

                self.remove_values(name, &lost, change, store)?;
                self.reset_hidden_sums(name, &field, change, store)?;
            }

            let value = deadline.map(|it| it.encode());
            self.elements()
                .write_element(record.element, value, change, store)?;
        }
        Ok(())
    }

    fn remove_values(
        &mut self,
        name: &Bytes,
        values: &[Dot],
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        if values.is_empty() {
            return Ok(());
        }

        let key = change.element(Element::Field(name.clone()));
        let mut siblings = Siblings::of(read_record(self.partition.records(), &key, store)?);
        siblings.remove_if(|it| values.contains(&it.dot), change.dot);
        self.elements()
            .put(key, &Record::Siblings(siblings), change, store)
    }

    fn reset_hidden_sums(
        &mut self,
        name: &Bytes,
        field: &StoredField,
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let is_hidden = |sum: &Sum| !sum.is_reset() && field.hides(sum);
        if !field.sums.iter().any(is_hidden) {
            return Ok(());
        }

        let key = change.element(Element::FieldCounter(name.clone()));
        let mut sums = self.data.sums(&key, store)?;
        for sum in sums.iter_mut().filter(|sum| is_hidden(sum)) {
            sum.reset_by(change.dot);
        }
        self.elements()
            .put(key, &Record::Counter(sums), change, store)
    }
}

impl StoredField {
    /// The deadline that replaces all those of the field.
    fn next_deadline(
        &self,
        write: FieldWrite,
        now: Wall,
        change: &Change<'_>,
    ) -> Option<FieldDeadline> {
        let is_missing = self.ends_at().is_none();
        let is_set = write.is_replaced && write.ttl != Some(FieldTtlChange::Keep);
        let had_time = self.deadlines.iter().any(|it| it.at.is_some());

        let own = (change.timestamp, change.dot);
        let (at, chosen) = match write.ttl {
            Some(FieldTtlChange::Until(at)) => (Some(at), own),
            Some(FieldTtlChange::Persist) => (Some(NEVER), own),
            _ if (is_missing || is_set) && !write.is_written => return None,
            _ if is_missing || is_set && had_time => (None, own),
            Some(FieldTtlChange::Keep) | None => {
                // Only a client's `HPERSIST` may overrule concurrent deadlines.
                let is_persisted = self.deadlines.iter().any(|it| it.at == Some(NEVER));
                let at = self.ends_at().filter(|at| *at != NEVER || is_persisted);
                let all = self.deadlines.iter();
                (at, all.max_by_key(|it| (it.at == at, it.chosen))?.chosen)
            }
        };

        let birth = if is_missing || is_set || self.deadlines.is_empty() {
            now
        } else {
            self.birth()
        };
        // The birth may come from a clock that is ahead, and must not hide this write.
        let birth = birth.min(Wall(at.unwrap_or(NEVER).0.saturating_sub(1)));

        let mut seen = self.seen();
        seen.add(change.dot);
        let shown = self.shown().filter(|_| self.values.len() > 1);
        Some(FieldDeadline {
            at,
            birth,
            chosen,
            seen,
            shown: shown.map(|value| value.dot),
            shows_latest: false,
        })
    }

    fn unshown_values(&self) -> impl Iterator<Item = &Version> {
        let shown = self.shown().map(Version::rank);
        let values = self.values.iter();
        values.filter(move |it| Some(it.rank()) != shown)
    }

    /// At cluster version 11: the unshown values that have expired. Unless the next deadline has a time, also those that would cease to expire, or be shown.
    fn lost_values(&self, has_time: bool, now: Wall) -> Vec<Dot> {
        let shown = self.shown().map(Version::rank);

        let lost = self.unshown_values().filter(|value| {
            let end = self.end_of_value(value);
            if has_time {
                end <= now.max(self.birth())
            } else {
                end != NEVER || Some(value.rank()) > shown
            }
        });
        lost.map(|value| value.dot).collect()
    }
}
