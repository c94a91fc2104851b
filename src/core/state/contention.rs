//! Finds the signs that regions compete for the same data, which a strong keyspace would prevent. They only feed warnings.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::model::element::{group_record, is_stream_entry};
use crate::{
    Direction, Element, KeyspaceKind, Origin, Read, Record, RecordKey, Siblings, StoreError,
    Version,
};

use super::partition::PartitionData;
use super::read_record;

/// A write of this region has met a concurrent one of another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Collision {
    /// Where.
    pub record: RecordKey,
    /// What both have done.
    pub kind: CollisionKind,
}

/// What the records tell of a collision. Whether it does harm also depends on the commands, which only the leader knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CollisionKind {
    /// A value, field, score or item of a table has lost.
    Overwritten,
    /// In a Redis keyspace: it has lost to an equal one.
    Repeated,
    /// Both have created a field, with different values. That is how jobs with the same number are lost.
    CreatedTwice,
    /// Both have removed an element of a Redis list, set or sorted set.
    RemovedTwice,
}

impl Collision {
    /// The claim that this collision would make untrue.
    pub(crate) fn claim(&self) -> Claim {
        let RecordKey { key, element } = &self.record;
        if self.kind == CollisionKind::RemovedTwice {
            Claim::taken(key)
        } else {
            Claim::created(key, element.name())
        }
    }
}

/// The hash of something that a client was told only it has done.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Claim(u64);

impl Claim {
    /// It has created an element of a stored key, as by `SET NX`. A string has an empty name.
    pub fn created(key: &[u8], name: &[u8]) -> Self {
        Self(xxh3_64_with_seed(name, xxh3_64(key)))
    }

    /// It has taken some element out of a stored key, as by `LPOP`.
    pub fn taken(key: &[u8]) -> Self {
        Self(xxh3_64(key))
    }
}

/// Compares two copies of an element of a collection, before they merge. `RecordMerge::note_conflict` does that for whole values.
pub(super) fn collision_of(
    data: &PartitionData,
    key: &RecordKey,
    ours: Option<&Record>,
    theirs: Option<&Record>,
    store: &impl Read,
) -> Result<Option<Collision>, StoreError> {
    let (Some(Record::Siblings(ours)), Some(Record::Siblings(theirs)), Some(us)) =
        (ours, theirs, data.state().origin)
    else {
        return Ok(None);
    };

    if matches!(key.element, Element::Field(_) | Element::Score(_))
        && let Some((loser, winner)) = overwritten(ours, theirs, us)
    {
        let mut collision = collision_between(data, key, loser, winner);

        let are_new = matches!(key.element, Element::Field(_)) && is_new(ours) && is_new(theirs);
        if are_new && data.id().kind() == KeyspaceKind::Redis && loser.value != winner.value {
            collision.kind = CollisionKind::CreatedTwice;
        }
        return Ok(Some(collision));
    }

    let have_both_removed = data.id().kind() == KeyspaceKind::Redis
        && can_be_taken(&key.element)
        && is_removed_twice(ours, theirs, us);
    if !have_both_removed {
        return Ok(None);
    }

    // Each region deletes the elements of an expired key by itself.
    let expiry = RecordKey::new(key.key.clone(), Element::Expiry);
    let expiry = read_record(data.id().records(), &expiry, store)?;
    Ok(expiry.is_none().then(|| Collision {
        record: key.clone(),
        kind: CollisionKind::RemovedTwice,
    }))
}

pub(super) fn collision_between(
    data: &PartitionData,
    key: &RecordKey,
    loser: &Version,
    winner: &Version,
) -> Collision {
    // Other protocols do not report their conditional writes, so an equal value may be a lock there.
    let kind = if data.id().kind() == KeyspaceKind::Redis && loser.value == winner.value {
        CollisionKind::Repeated
    } else {
        CollisionKind::Overwritten
    };

    let record = key.clone();
    Collision { record, kind }
}

/// Whether a command can hand this element to one client, as `LPOP` does. Streams keep their entries, and consumer groups
/// may deliver one twice anyway.
fn can_be_taken(element: &Element) -> bool {
    if let Element::Item(position) = element {
        return !is_stream_entry(position) && group_record(position).is_none();
    }
    matches!(element, Element::Member(_) | Element::Score(_))
}

/// The version of our own that our clients see, and the concurrent one that is about to hide it.
fn overwritten<'a>(
    ours: &'a Siblings,
    theirs: &'a Siblings,
    us: Origin,
) -> Option<(&'a Version, &'a Version)> {
    let shown = ours.versions.iter().max_by_key(|it| it.rank())?;
    let latest = theirs.versions.iter().max_by_key(|it| it.rank())?;

    let is_hidden = latest.rank() > shown.rank() && !theirs.removed.covers(shown.dot);
    // Scores with `GT` or `LT` merge as their writers mean.
    let merges = latest
        .condition
        .is_some_and(|it| it.direction != Direction::Neither);
    (shown.dot.origin == us && is_hidden && !merges).then_some((shown, latest))
}

/// Whether no version has replaced another.
fn is_new(siblings: &Siblings) -> bool {
    siblings.removed.is_empty() && !siblings.versions.iter().any(|it| it.supersedes)
}

/// Whether both regions have removed the element, and neither knew that of the other.
fn is_removed_twice(ours: &Siblings, theirs: &Siblings, us: Origin) -> bool {
    ours.versions.is_empty()
        && theirs.versions.is_empty()
        && ours.removed.get(us) > theirs.removed.get(us)
        && !ours.removed.includes(&theirs.removed)
}
