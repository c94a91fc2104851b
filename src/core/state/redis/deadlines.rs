//! The expiry of a Redis key: concurrent changes of its deadline, and which of them count.
//!
//! The changes are siblings, so a writer replaces only those that it has seen. A deadline that has passed stays among them, and goes on
//! hiding the old key when a new one is made. If another region has replaced it in time, the merge removes it, and it hides nothing.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::view::{millis, wall};
use crate::model::codec::{self, CodingError};
use crate::model::record::{Record, Siblings, Version};
use crate::model::store::StoreError;
use crate::{Dot, Timestamp, Wall};

/// How a change of the deadline treats a concurrent, earlier one. These are the options of `EXPIRE`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum ExpireIf {
    /// It replaces the other one.
    #[default]
    Always,
    /// `NX`.
    Persistent,
    /// `XX`.
    Expiring,
    /// `GT`.
    Longer,
    /// `LT`.
    Shorter,
    /// `NX`, and then `GT`.
    PersistentOrLonger,
    /// `XX LT`.
    ExpiringAndShorter,
}

impl ExpireIf {
    /// The condition of two successive changes that are stored as one.
    #[must_use]
    pub fn followed_by(self, next: Self) -> Self {
        match (self, next) {
            _ if self == next => self,
            (Self::Persistent | Self::PersistentOrLonger, Self::Longer) => Self::PersistentOrLonger,
            _ if self.needs_deadline() && next.needs_deadline() => Self::Expiring,
            _ => Self::Always,
        }
    }

    fn needs_deadline(self) -> bool {
        matches!(
            self,
            Self::Expiring | Self::Longer | Self::ExpiringAndShorter
        )
    }

    /// Whether the `new` deadline replaces that of a lifetime. `None` is no deadline.
    fn allows(self, old: &Lifetime, new: Option<u64>) -> bool {
        if old.millis.is_none() {
            return !self.needs_deadline();
        }

        match self {
            Self::Always | Self::Expiring => true,
            Self::Longer | Self::PersistentOrLonger => new > old.millis,
            Self::Shorter | Self::ExpiringAndShorter => new < old.millis,
            // Two writers were told that theirs is the first deadline. No order explains that, so the data is kept.
            Self::Persistent => {
                let is_lower_bound = matches!(
                    old.condition,
                    Self::Persistent | Self::Longer | Self::PersistentOrLonger
                );
                is_lower_bound && new > old.millis
            }
        }
    }
}

/// The value of a sibling in [`Element::Expiry`](crate::Element::Expiry). Its mark is the birth of its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(in crate::state) struct DeadlineChange {
    /// In milliseconds since 1970. `None` removes the deadline.
    pub(in crate::state) millis: Option<u64>,
    pub(in crate::state) condition: ExpireIf,
}

impl DeadlineChange {
    /// Begins a lifetime, and leaves its deadline to others.
    pub(in crate::state) const BIRTH: Self = Self {
        millis: None,
        condition: ExpireIf::Persistent,
    };

    pub(in crate::state) fn encode(self) -> Bytes {
        codec::encode_nested(&self).into()
    }

    /// Loading the record has [checked](Self::check) the value.
    pub(in crate::state) fn of(version: &Version) -> Self {
        let value = version.value.as_deref().unwrap_or_default();
        postcard::from_bytes(value).unwrap_or_default()
    }

    /// Fails if a deadline cannot be read, because its key would never expire.
    pub(in crate::state) fn check(siblings: &Siblings) -> Result<(), StoreError> {
        for value in siblings.versions.iter().flat_map(|it| &it.value) {
            let decoded = postcard::from_bytes::<Self>(value).map_err(CodingError::Garbled);
            decoded.map_err(unreadable_deadline)?;
        }
        Ok(())
    }
}

/// The record has a valid checksum, so a later release must have written it.
pub(in crate::state) fn unreadable_deadline(cause: CodingError) -> StoreError {
    let what = "a time of expiry".to_owned();
    StoreError::Newer { what, cause }
}

/// The siblings of an expiry. One of an earlier cluster version becomes a single sibling.
pub(in crate::state) fn siblings_of(record: Option<Record>) -> Siblings {
    let Some(Record::Latest(old)) = record else {
        return Siblings::of(record);
    };

    let change = DeadlineChange {
        millis: old.value.as_deref().and_then(millis),
        condition: ExpireIf::Always,
    };
    let mut siblings = Siblings::default();
    siblings.add(Version {
        replaced: old.birth,
        birth: Timestamp::ZERO,
        expires: None,
        value: Some(change.encode()),
        ..old
    });
    siblings
}

/// When the sweep has to look at a sibling: at its deadline, or at once if it has none.
pub(in crate::state) fn due_at(version: &Version) -> Wall {
    let deadline = DeadlineChange::of(version).millis;
    deadline.map_or(Wall(version.timestamp.micros), wall)
}

/// The mark below which a deadline hides everything once it has passed. A short time to live may be over before it is written.
pub(in crate::state) fn limit(millis: u64, set_at: Timestamp) -> Timestamp {
    Timestamp::at(wall(millis)).max(set_at.next())
}

/// The changes of the deadline between a creation of the key and its expiry.
#[derive(Clone, Debug)]
pub(in crate::state) struct Lifetime {
    /// The deadline that counts, in milliseconds since 1970.
    pub(in crate::state) millis: Option<u64>,
    pub(in crate::state) set_at: Timestamp,
    /// The sibling that has set it. `None` if a `SET` has cancelled all siblings.
    pub(in crate::state) winner: Option<Dot>,
    condition: ExpireIf,
    losers: Vec<Dot>,
    /// The first and the last birth that its writers knew. They differ after concurrent creations.
    pub(in crate::state) first_birth: Timestamp,
    pub(in crate::state) last_birth: Timestamp,
    /// The first [`due_at`] of its siblings.
    due_at: Wall,
}

impl Lifetime {
    fn of_sibling(version: &Version) -> Self {
        let DeadlineChange { millis, condition } = DeadlineChange::of(version);
        Self {
            millis,
            condition,
            winner: Some(version.dot),
            first_birth: version.mark(),
            last_birth: version.mark(),
            due_at: due_at(version),
            ..Self::of_set(version.timestamp)
        }
    }

    /// A `SET` removes the deadline like a sibling, but costs no record.
    fn of_set(at: Timestamp) -> Self {
        Self {
            millis: None,
            set_at: at,
            winner: None,
            condition: ExpireIf::Always,
            losers: Vec::new(),
            first_birth: at,
            last_birth: at,
            due_at: Wall(u64::MAX),
        }
    }

    /// See [`limit`].
    pub(in crate::state) fn limit(&self) -> Option<Timestamp> {
        self.millis.map(|millis| limit(millis, self.set_at))
    }

    pub(in crate::state) fn has_ended_by(&self, time: Timestamp) -> bool {
        self.limit().is_some_and(|limit| limit <= time)
    }

    /// Whether the condition of a change at this time is checked against it. A `SET` is no rival, because it need not be concurrent.
    fn is_rival_at(&self, time: Timestamp) -> bool {
        let is_birth = self.millis.is_none() && self.condition == DeadlineChange::BIRTH.condition;
        self.winner.is_some() && !is_birth && !self.has_ended_by(time)
    }

    fn absorb(&mut self, loser: Self) {
        self.losers.extend(loser.losers);
        self.losers.extend(loser.winner);
        self.first_birth = self.first_birth.min(loser.first_birth);
        self.last_birth = self.last_birth.max(loser.last_birth);
        self.due_at = self.due_at.min(loser.due_at);
    }
}

/// The lifetimes of a key, in order. All but the last have ended, because the key was made anew after their deadlines.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct Lifetimes(pub(in crate::state) Vec<Lifetime>);

/// What the sweep does to an expiry.
#[derive(Debug, Default)]
pub(in crate::state) struct DueSiblings {
    /// The siblings that all regions must have first.
    pub(in crate::state) needed: Vec<Dot>,
    pub(in crate::state) removed: Vec<Dot>,
    /// The removed siblings hide the marks below this.
    pub(in crate::state) limit: Timestamp,
}

impl Lifetimes {
    /// Replays the siblings in the order of their timestamps, as one Redis would run them. `value` is the string of the key, unless the
    /// floor hides it.
    pub(in crate::state) fn replay(siblings: &Siblings, value: Option<&Version>) -> Self {
        let mut versions: Vec<&Version> = siblings.versions.iter().collect();
        versions.sort_unstable_by_key(|version| version.rank());

        let mut lifetimes = Self::default();
        let mut last_set = value.and_then(Version::last_set);
        for version in versions {
            if let Some(at) = last_set.take_if(|at| *at <= version.timestamp) {
                lifetimes.add(Lifetime::of_set(at));
            }
            lifetimes.add(Lifetime::of_sibling(version));
        }

        if let Some(at) = last_set {
            lifetimes.add(Lifetime::of_set(at));
        }
        lifetimes
    }

    /// Joins a change with all lifetimes that had not ended when its key was born.
    fn add(&mut self, mut new: Lifetime) {
        let birth = new.first_birth;
        let written = new.set_at;

        while let Some(mut old) = self.0.pop_if(|old| !old.has_ended_by(birth)) {
            if old.is_rival_at(written) && !new.condition.allows(&old, new.millis) {
                std::mem::swap(&mut old, &mut new);
            }
            new.absorb(old);
        }
        self.0.push(new);
    }

    /// The mark below which everything belongs to a lifetime that has ended.
    pub(in crate::state) fn ended(&self) -> Timestamp {
        let previous = self.0.iter().nth_back(1);
        previous.and_then(Lifetime::limit).unwrap_or_default()
    }

    /// What a sweep up to this time removes. The losers of a lifetime go together, or one of them might win.
    pub(in crate::state) fn due(&self, until: Wall) -> DueSiblings {
        let mut due = DueSiblings::default();
        for lifetime in self.0.iter().filter(|it| it.due_at <= until) {
            // A region that has a later lifetime has the earlier ones, even if their own changes were lost.
            due.needed.clone_from(&lifetime.losers);
            due.needed.extend(lifetime.winner);
            due.removed.extend(&lifetime.losers);

            let end = lifetime.millis.map_or(Wall(lifetime.set_at.micros), wall);
            if end <= until {
                due.removed.extend(lifetime.winner);
                due.limit = due.limit.max(lifetime.limit().unwrap_or_default());
            }
        }
        due
    }
}
