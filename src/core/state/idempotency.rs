//! Makes an addition to a counter count once, even if its client sends it to several regions with the same idempotency key.
//!
//! Each use of an idempotency key is a sibling in a record beside the counter, and replicates with the addition. A region that has a use
//! answers a retry from it. If two regions have each made the addition, the later one takes its own back.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::codec;
use crate::model::record::{Record, Siblings, Sum, Version};
use crate::model::store::{Store, StoreError};
use crate::{Dot, Element, Feature, KeyspaceKind, Read, RecordKey, Timestamp, Wall};

use super::change::Change;
use super::elements::Elements;
use super::partition::PartitionData;
use super::{Denied, Write, WriteOp, Written};

/// The value of a sibling in [`Element::IdempotencyKey`].
#[derive(Serialize, Deserialize)]
struct KeyUse {
    /// Identifies the write.
    hash: u64,
    /// What the write has added to each counter.
    additions: Vec<(Element, i64)>,
    /// See [`Written::counter`].
    counter: Option<i128>,
}

impl KeyUse {
    const FORMAT: u8 = 1;

    fn of(version: &Version) -> Result<Self, StoreError> {
        let value = version.value.as_deref().unwrap_or_default();

        codec::decode_stored(Self::FORMAT, value).map_err(|cause| StoreError::Newer {
            what: "an idempotency key".to_owned(),
            cause,
        })
    }
}

/// Reads and writes the uses of idempotency keys.
pub(super) struct KeyUses<'a> {
    data: &'a mut PartitionData,
}

impl<'a> KeyUses<'a> {
    pub(super) fn new(data: &'a mut PartitionData) -> Self {
        Self { data }
    }

    /// The record for the idempotency key of a write. `None` if it has none, or if only this region needs to remember it.
    pub(super) fn record_of(&self, write: &Write) -> Option<RecordKey> {
        let state = self.data.state();
        let is_replicated = Feature::ReplicatedIdempotency.is_in(state.cluster_version)
            && self.data.id().kind() == KeyspaceKind::Http
            && state.coverage.knows_several_regions();

        let id = write.idempotency.filter(|_| is_replicated)?.id;
        let element = Element::IdempotencyKey(Bytes::copy_from_slice(&id.to_be_bytes()));
        Some(RecordKey::new(write.key.clone(), element))
    }

    /// The answer to a write with this hash, if any region is known to have used its idempotency key.
    pub(super) fn answer(
        &self,
        record: &RecordKey,
        hash: u64,
        store: &impl Read,
    ) -> Result<Option<Result<Written, Denied>>, StoreError> {
        let now = Wall(self.data.state().closed_timestamp.micros);

        let mut uses = Siblings::of(self.data.load(record, store)?).versions;
        uses.retain(|it| it.is_live(now));
        uses.sort_unstable_by_key(Version::rank);

        // Regions that were apart may have accepted different writes with this key.
        let mut answer = None;
        for version in &uses {
            let used = KeyUse::of(version)?;
            if !self.has_additions(record, version.dot, &used, store)? {
                continue;
            }

            if used.hash == hash {
                return Ok(Some(Ok(Written {
                    timestamp: version.timestamp,
                    dot: Some(version.dot),
                    etag: None,
                    counter: used.counter,
                })));
            }
            answer = Some(Err(Denied::OtherWrite));
        }
        Ok(answer)
    }

    /// Whether the additions of a use have arrived. A scan or a repair may bring the use alone, and its region may be lost before the rest
    /// follows.
    fn has_additions(
        &self,
        record: &RecordKey,
        dot: Dot,
        used: &KeyUse,
        store: &impl Read,
    ) -> Result<bool, StoreError> {
        if self.data.state().coverage.applied.covers(dot) {
            return Ok(true);
        }

        for (counter, _) in &used.additions {
            let counter = RecordKey::new(record.key.clone(), counter.clone());
            let sums = self.data.sums(&counter, store)?;
            let has_addition = |sum: &Sum| sum.began.origin == dot.origin && sum.last >= dot.number;
            if !sums.iter().any(has_addition) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Adds the use of an idempotency key to the change that has applied its write.
    pub(super) fn remember(
        &mut self,
        record: RecordKey,
        until: Wall,
        (op, hash, counter): (&WriteOp, u64, Option<i128>),
        change: &mut Change<'_>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let used = KeyUse {
            hash,
            additions: additions_of(op),
            counter,
        };
        let value = codec::encode(KeyUse::FORMAT, &used).into();

        // Expired uses stay, because a duplicate of theirs may still arrive.
        let mut uses = Siblings::of(self.data.load(&record, store)?);
        uses.add(Version {
            expires: Some(until),
            ..change.version(Timestamp::ZERO, Some(value))
        });
        Elements::new(self.data).put(record, &Record::Siblings(uses), change, store)
    }

    /// After a merge of this record: takes back the additions of this region that repeat an earlier one.
    pub(super) fn undo_duplicates(
        &mut self,
        record: &RecordKey,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let uses = Siblings::of(self.data.load(record, store)?).versions;
        let origin = self.data.state().origin;

        for own in uses.iter().filter(|it| Some(it.dot.origin) == origin) {
            let used = KeyUse::of(own)?;
            let written = Wall(own.timestamp.micros);

            let mut is_duplicate = false;
            for earlier in uses.iter().filter(|it| it.rank() < own.rank()) {
                let first = KeyUse::of(earlier)?;
                is_duplicate |= earlier.is_live(written)
                    && first.hash == used.hash
                    && self.has_additions(record, earlier.dot, &first, store)?;
            }
            if is_duplicate {
                self.undo(record, own.dot, used.additions, store)?;
            }
        }
        Ok(())
    }

    /// Subtracts the additions of a change, and removes its use of the key in the same change, so that this happens once.
    fn undo(
        &mut self,
        record: &RecordKey,
        duplicate: Dot,
        additions: Vec<(Element, i64)>,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        self.data
            .change_internally(&record.key, store, |data, change, store| {
                for (counter, delta) in additions {
                    let sums = data.sums(&change.element(counter.clone()), store)?;
                    if !sums.iter().any(|sum| counts(sum, duplicate)) {
                        continue;
                    }

                    // The least number has no opposite, but its halves do. An addition stays if the sum of this region would overflow.
                    for half in [delta / 2, delta - delta / 2] {
                        let _in_range =
                            Elements::new(data).add(counter.clone(), -half, change, store)?;
                    }
                }

                let mut uses = Siblings::of(data.load(record, store)?);
                uses.remove_if(|it| it.dot == duplicate, change.dot);
                Elements::new(data).put(record.clone(), &Record::Siblings(uses), change, store)
            })
    }

    /// Removes all uses of an idempotency key, because they have the names of a key and its fields.
    pub(super) fn erase(
        &mut self,
        record: &RecordKey,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        self.data
            .change_internally(&record.key, store, |data, change, store| {
                Elements::new(data).write_element(record.element.clone(), None, change, store)
            })
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "no other write adds to a counter"
)]
fn additions_of(op: &WriteOp) -> Vec<(Element, i64)> {
    match op {
        WriteOp::Add(delta) => vec![(Element::Counter, *delta)],
        WriteOp::ChangeMap { add, .. } => {
            let counter =
                |(name, delta): &(Bytes, i64)| (Element::FieldCounter(name.clone()), *delta);
            add.iter().map(counter).collect()
        }
        _ => Vec::new(),
    }
}

/// Whether a sum has the addition of this change, and no reset has removed that.
fn counts(sum: &Sum, addition: Dot) -> bool {
    let first = sum.reset.map_or(sum.began.number, |it| it.last + 1);

    sum.began.origin == addition.origin
        && !sum.is_base
        && (first..=sum.last).contains(&addition.number)
}
