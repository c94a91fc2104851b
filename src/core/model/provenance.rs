//! Updates of a value, which do not outlive the value that they have found.
//!
//! An *update* finds a value, and depends on it, or overwrites it in a key that has a time to live before and after. Any other write of a
//! value is a *creation*. Of all writes of a key, the latest has the value, but the latest creation or deletion decides whether it exists.
//! Both are maxima, so copies converge in any order.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::record::{Record, Version};
use crate::{Dot, Timestamp};

/// The order of writes. The greatest is the latest.
pub(crate) type Rank = (Timestamp, Dot);

/// The latest creation or deletion that is known to come before an update.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Provenance {
    /// The value was created by this write.
    Created(Rank),
    /// The value was deleted by this write, so the update counts as a tombstone. Its own value waits here until the tombstone is
    /// collected, because a later creation may still arrive.
    Deleted(Rank, Option<Bytes>),
}

/// A creation or a deletion. Both have the same rank only if a version was marked as expired, and that deletes no later update.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Event {
    rank: Rank,
    is_creation: bool,
}

impl Event {
    /// The latest one that a record knows.
    fn of(record: &Record) -> Option<Self> {
        match record {
            Record::Latest(version) => Some(version.last_event()),
            Record::Expired(expired) => Some(Self {
                rank: expired.of,
                is_creation: true,
            }),
            Record::Siblings(_) | Record::Counter(_) | Record::Clear(_) | Record::Conflict(_) => {
                None
            }
        }
    }
}

impl Provenance {
    /// The provenance of an update that replaces these versions. `None` if none has a value: then the write is a creation.
    pub(crate) fn after<'a>(replaced: impl IntoIterator<Item = &'a Version>) -> Option<Box<Self>> {
        let found = replaced.into_iter().filter(|it| it.value.is_some());
        let creation = found.map(|it| it.last_event().rank).max()?;
        Some(Box::new(Self::Created(creation)))
    }
}

impl Version {
    fn last_event(&self) -> Event {
        let (rank, is_creation) = match self.provenance.as_deref() {
            Some(Provenance::Created(rank)) => (*rank, true),
            Some(Provenance::Deleted(rank, _)) => (*rank, false),
            // An expired version may have lost its value, but it has kept its expiry.
            None => (self.rank(), self.value.is_some() || self.expires.is_some()),
        };
        Event { rank, is_creation }
    }

    /// If it is an update that no deletion hides: the change that has created its value.
    pub(crate) fn created_by(&self) -> Option<Dot> {
        match self.provenance.as_deref()? {
            Provenance::Created((_, dot)) => Some(*dot),
            Provenance::Deleted(..) => None,
        }
    }

    /// If it is an update that a deletion hides: the change of that deletion.
    pub(crate) fn deleted_by(&self) -> Option<Dot> {
        match self.provenance.as_deref()? {
            Provenance::Created(_) => None,
            Provenance::Deleted((_, dot), _) => Some(*dot),
        }
    }

    /// The write of another copy to which its value loses: a later version, or a deletion that hides it.
    pub(crate) fn loses_to(&self, other: &Self) -> Option<Rank> {
        if other.rank() > self.rank() {
            return Some(other.rank());
        }

        let event = other.last_event();
        let is_hidden = !event.is_creation && event > self.last_event();
        is_hidden.then_some(event.rank)
    }

    /// Its value, even if a deletion hides it.
    pub(crate) fn stored_value(&self) -> Option<&Bytes> {
        match self.provenance.as_deref() {
            Some(Provenance::Deleted(_, hidden)) => hidden.as_ref(),
            Some(Provenance::Created(_)) | None => self.value.as_ref(),
        }
    }

    /// The place of [`Self::stored_value`].
    pub(crate) fn stored_value_mut(&mut self) -> &mut Option<Bytes> {
        match self.provenance.as_deref_mut() {
            Some(Provenance::Deleted(_, hidden)) => hidden,
            Some(Provenance::Created(_)) | None => &mut self.value,
        }
    }
}

impl Record {
    /// Hides or shows an update, if the record that it has won over knows a later deletion or creation.
    pub(super) fn after_winning_over(mut self, loser: &Self) -> Self {
        if let Self::Latest(update) = &mut self
            && update.provenance.is_some()
            && let Some(event) = Event::of(loser).filter(|it| *it > update.last_event())
        {
            let value = update.stored_value_mut().take();

            update.provenance = Some(Box::new(if event.is_creation {
                Provenance::Created(event.rank)
            } else {
                Provenance::Deleted(event.rank, None)
            }));
            *update.stored_value_mut() = value;
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Coverage, Origin, RegionId, Wall, WriteKind, merge};

    type Regions = [Option<Record>; 3];

    fn merged(ours: Option<&Record>, theirs: Option<&Record>) -> Option<Record> {
        let none = Coverage::default();
        merge(ours.cloned(), theirs.cloned(), &none, &none)
    }

    fn version(record: Option<&Record>) -> Option<&Version> {
        let Record::Latest(version) = record? else {
            return None;
        };
        Some(version)
    }

    fn write(
        now: u8,
        region: u32,
        value: Option<Bytes>,
        provenance: Option<Box<Provenance>>,
    ) -> Record {
        let origin = Origin {
            region: RegionId(region),
            incarnation: 1,
        };

        Record::Latest(Version {
            timestamp: Timestamp::at(Wall(now.into())),
            dot: Dot {
                origin,
                number: now.into(),
            },
            replaced: Timestamp::ZERO,
            expires: None,
            value,
            birth: Timestamp::ZERO,
            kind: WriteKind::Plain,
            supersedes: false,
            condition: None,
            provenance,
        })
    }

    /// Checks all orders of the last merges, and then all longer histories. `expected` is the value in one Redis that runs the commands in
    /// the order of their timestamps. Returns the number of histories.
    fn explore(regions: &Regions, expected: Option<&Bytes>, now: u8) -> usize {
        const LENGTH: u8 = 6;

        let [a, b, c] = regions.each_ref().map(Option::as_ref);
        let all = merged(merged(a, b).as_ref(), c);
        assert_eq!(merged(merged(c, a).as_ref(), b), all, "{regions:?}");
        assert_eq!(merged(a, merged(c, b).as_ref()), all, "{regions:?}");
        let shown = version(all.as_ref()).and_then(|it| it.value.as_ref());
        assert_eq!(shown, expected, "{regions:?}");
        if now > LENGTH {
            return 1;
        }

        let value = Bytes::from(vec![now]);
        let mut count = 1;
        for (index, region) in (0..regions.len()).zip(0..) {
            let ours = regions[index].as_ref();
            let mut moves = vec![
                (Some(write(now, region, None, None)), None),
                (
                    Some(write(now, region, Some(value.clone()), None)),
                    Some(&value),
                ),
            ];
            if let Some(provenance) = Provenance::after(version(ours)) {
                let update = write(now, region, Some(value.clone()), Some(provenance));
                moves.push((Some(update), expected.and(Some(&value))));
            }
            moves.extend(
                regions
                    .iter()
                    .map(|it| (merged(ours, it.as_ref()), expected)),
            );

            for (after, expected) in moves.into_iter().filter(|it| it.0.as_ref() != ours) {
                let mut regions = regions.clone();
                regions[index] = after;
                count += explore(&regions, expected, now + 1);
            }
        }
        count
    }

    #[test]
    fn all_short_histories_of_three_regions_end_as_in_one_redis() {
        let first = write(1, 0, Some("first".into()), None);

        let count = explore(&[Some(first), None, None], Some(&"first".into()), 2);

        assert!(count > 100_000, "{count}");
    }

    #[test]
    fn a_hidden_update_is_collected_only_with_its_deletion() {
        let created = write(1, 0, Some("old".into()), None);
        let provenance = Provenance::after(version(Some(&created)));
        let update = write(3, 1, Some("new".into()), provenance);
        let deletion = write(2, 0, None, None);
        let hidden = merged(Some(&update), Some(&deletion)).unwrap();

        let mut coverage = Coverage::default();
        update.for_each_change(|dot| coverage.collected.add(dot));
        assert_eq!(hidden.clone().collect(&coverage).as_ref(), Some(&hidden));

        deletion.for_each_change(|dot| coverage.collected.add(dot));
        assert_eq!(hidden.collect(&coverage), None);
    }

    #[test]
    fn a_value_that_was_freed_after_its_expiry_deletes_no_update() {
        let created = write(1, 0, Some("old".into()), None);
        let provenance = Provenance::after(version(Some(&created)));
        let update = write(3, 1, Some("new".into()), provenance);

        let mut expiring = write(2, 0, Some("short".into()), None);
        if let Record::Latest(version) = &mut expiring {
            version.expires = Some(Wall(3));
        }
        let freed = expiring.without_expired(Wall(3));

        let both = merged(Some(&freed), Some(&update));
        assert_eq!(version(both.as_ref()).unwrap().value, Some("new".into()));
    }
}
