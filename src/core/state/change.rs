//! What the steps of one write share.

use bytes::Bytes;

use crate::model::record::{Version, WriteKind};
use crate::model::store::{Store, StoreError};
use crate::{Dot, Element, Provenance, RecordKey, Timestamp, Wall};

use super::partition::PartitionData;
use super::{Denied, Etag, Rules};

/// A write that is being applied.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Change<'a> {
    pub(super) key: &'a Bytes,
    pub(super) timestamp: Timestamp,
    /// The [mark](super::KeyView) of the members, fields, scores, items and additions. Zero if they need none.
    pub(super) mark: Timestamp,
    /// Whether an addition begins another sum if the last one has another mark.
    pub(super) splits_sums: bool,
    /// Whether an addition gets the mark of its counter instead of `mark`, if that exists.
    pub(super) keeps_births: bool,
    /// What has a lower mark has expired, so no write builds on it.
    pub(super) lowest_mark: Timestamp,
    /// The kind of the next version.
    pub(super) kind: WriteKind,
    /// Whether the next version is an [update](crate::Provenance), if it finds a value.
    pub(super) is_update: bool,
    /// Whether the removal of a whole key also removes the updates that other regions make meanwhile.
    pub(super) deletes_updates: bool,
    /// Whether an addition goes to the [base](crate::Sum::is_base) of its counter.
    pub(super) sets_base: bool,
    /// Values that expire by this time are gone.
    pub(super) expired_until: Wall,
    pub(super) dot: Dot,
    pub(super) expires: Option<Wall>,
    pub(super) rules: &'a Rules,
    pub(super) changed_keys: Vec<RecordKey>,
    /// The ETag of the key's value, if the write concerns it.
    pub(super) etag: Option<Etag>,
}

impl<'a> Change<'a> {
    pub(super) fn new(key: &'a Bytes, timestamp: Timestamp, dot: Dot, rules: &'a Rules) -> Self {
        Self {
            key,
            timestamp,
            mark: Timestamp::ZERO,
            splits_sums: false,
            keeps_births: false,
            lowest_mark: Timestamp::ZERO,
            kind: WriteKind::Plain,
            is_update: false,
            deletes_updates: false,
            sets_base: false,
            expired_until: Wall(timestamp.micros),
            dot,
            expires: None,
            rules,
            changed_keys: Vec::new(),
            etag: None,
        }
    }

    pub(super) fn version(&self, replaced: Timestamp, value: Option<Bytes>) -> Version {
        Version {
            timestamp: self.timestamp,
            dot: self.dot,
            replaced,
            expires: self.expires.filter(|_| value.is_some()),
            value,
            birth: match self.kind {
                WriteKind::Edit(_) => self.mark,
                WriteKind::Plain | WriteKind::Blind => Timestamp::ZERO,
            },
            kind: self.kind,
            supersedes: false,
            condition: None,
            provenance: None,
        }
    }

    /// The version of a value that replaces `before`.
    pub(super) fn version_after(&self, before: &Version, value: Option<Bytes>) -> Version {
        let is_update = self.is_update && value.is_some() && before.timestamp >= self.lowest_mark;

        Version {
            provenance: Provenance::after(is_update.then_some(before)),
            ..self.version(self.replaced(before), value)
        }
    }

    pub(super) fn now(&self) -> Wall {
        Wall(self.timestamp.micros)
    }

    pub(super) fn element(&self, element: Element) -> RecordKey {
        RecordKey::new(self.key.clone(), element)
    }

    /// [`Version::replaced`] of a version that replaces `before`.
    pub(super) fn replaced(&self, before: &Version) -> Timestamp {
        // `replaced` refers to another region's version. If the previous version is this region's own, keep its `replaced`.
        if before.dot.origin == self.dot.origin {
            before.replaced
        } else {
            before.timestamp
        }
    }
}

impl PartitionData {
    /// Makes an internal change to a key: it gets a change number of this region, but no client has asked for it.
    pub(super) fn change_internally<S: Store>(
        &mut self,
        key: &Bytes,
        store: &mut S,
        act: impl FnOnce(&mut Self, &mut Change<'_>, &mut S) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let Some(origin) = self.state().origin else {
            return Ok(());
        };
        let number = self.state().coverage.applied.get(origin) + 1;
        let dot = Dot { origin, number };
        let timestamp = self.state().closed_timestamp.next();

        // The rules concern only the values of HTTP keyspaces.
        let rules = Rules::default();
        let mut change = Change::new(key, timestamp, dot, &rules);
        act(self, &mut change, store)?;

        if !change.changed_keys.is_empty() {
            self.append_own_change(dot, timestamp, change.changed_keys, store);
        }
        Ok(())
    }
}

/// The result of an operation: it may be denied, or fail because of damaged data.
pub(super) type OpResult<T = ()> = Result<Result<T, Denied>, StoreError>;
