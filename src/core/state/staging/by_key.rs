//! Merges a [sorted](super::sort) frontier key by key, first those for which clients wait.
//!
//! A key is served as soon as its bucket is merged, so clients see the whole frontier from the first step on. The batches are logged only
//! after the last bucket, like an entry that has come in [parts](super::parts).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{ControlFlow, RangeInclusive};

use crate::model::store::{Store, StoreError, decode_value, save};
use crate::state::heads::RecordWriter;
use crate::{Read, RecordKey};

use super::Receiver;
use super::buckets::{Bucket, Unmerged};
use super::queues::{Frontier, Phase, Queue};
use super::reveal::Revealed;
use super::rows::{Body, OVERHEAD_BYTES, Rows, SPACE};
use super::sort::{Piece, Source};

/// How much to merge of some buckets, in bytes.
#[derive(Clone, Copy)]
enum Budget {
    /// Only the pieces that fit.
    AtMost(u64),
    /// At least one piece, and further ones until they have this size.
    About(u64),
}

impl Budget {
    fn allows(self, merged_bytes: u64, next_bytes: u64) -> bool {
        match self {
            Self::AtMost(bytes) => merged_bytes + next_bytes <= bytes,
            Self::About(bytes) => merged_bytes == 0 || merged_bytes < bytes,
        }
    }
}

/// The work of one step.
struct KeyMerge<'a> {
    unmerged: Unmerged,
    revealed: &'a mut Revealed,
    /// What the sorting has left of the batches, as far as this step has read it.
    sources: BTreeMap<Source, Body>,
    /// For each batch, the keys that its entry in the change log will need.
    keys: BTreeMap<(Queue, u64), Vec<RecordKey>>,
}

impl Receiver<'_> {
    /// Merges the next buckets: the definitions of tables, then the wanted ones, and then any.
    pub(super) fn merge_by_key(
        &mut self,
        (frontier, unmerged): (Frontier, Unmerged),
        wanted: &[Bucket],
        revealed: &mut Revealed,
        store: &mut RecordWriter<'_>,
    ) -> Result<(), StoreError> {
        let step_bytes = self.limits.step_bytes;
        let mut merge = KeyMerge {
            unmerged,
            revealed,
            sources: BTreeMap::new(),
            keys: BTreeMap::new(),
        };

        let alone = |bucket: &Bucket| *bucket..=*bucket;
        self.fill_step(&alone(&Bucket::SHARED), &mut merge, store)?;

        // First each wanted bucket gets an equal share of half the step, so that large keys do not hold up small ones.
        let share = Budget::AtMost(step_bytes / 2 / wanted.len().max(1) as u64);
        for bucket in wanted {
            if merge.unmerged.contains(*bucket) && !merge.unmerged.contains(Bucket::SHARED) {
                self.merge_buckets(&alone(bucket), share, &mut merge, store)?;
            }
        }

        for bucket in wanted {
            self.fill_step(&alone(bucket), &mut merge, store)?;
        }
        if let Some(first) = merge.unmerged.first() {
            self.fill_step(&(first..=Bucket::LAST), &mut merge, store)?;
        }

        for (batch, keys) in merge.keys {
            let name = self.rows().merged_keys_in(batch, self.staging().steps);
            save(store, SPACE, name, &keys);
        }
        self.data.staging_mut().phase = Phase::RevealingByKey(frontier, merge.unmerged);
        Ok(())
    }

    /// Uses the rest of a step for some buckets, unless the first of them is merged.
    fn fill_step(
        &mut self,
        buckets: &RangeInclusive<Bucket>,
        merge: &mut KeyMerge<'_>,
        store: &mut RecordWriter<'_>,
    ) -> Result<(), StoreError> {
        let bytes_left = self.limits.step_bytes.saturating_sub(merge.revealed.bytes);
        if bytes_left == 0 || !merge.unmerged.contains(*buckets.start()) {
            return Ok(());
        }
        self.merge_buckets(buckets, Budget::About(bytes_left), merge, store)
    }

    /// Merges the first pieces of some buckets.
    fn merge_buckets(
        &mut self,
        buckets: &RangeInclusive<Bucket>,
        budget: Budget,
        merge: &mut KeyMerge<'_>,
        store: &mut RecordWriter<'_>,
    ) -> Result<(), StoreError> {
        let span = self.rows().pieces(buckets);
        let mut rows = Vec::new();
        let mut bytes = 0;
        let mut unfinished = None;

        store.range(SPACE, &span, &mut |name, stored| {
            if !budget.allows(bytes, stored.len() as u64) {
                unfinished = Rows::bucket_of_piece(name);
                return ControlFlow::Break(());
            }

            let row: Result<(Source, Piece), _> = decode_value(SPACE, name, stored);
            bytes += row.as_ref().map_or(0, |(_, piece)| piece.size());
            rows.push((name.to_vec(), row));
            ControlFlow::Continue(())
        })?;

        for (name, row) in rows {
            let (source, piece) = row?;
            store.set(SPACE, name, None);
            self.merge_piece(source, piece, merge, store)?;
        }

        merge.revealed.bytes += bytes;
        merge.unmerged.remove(buckets, unfinished);
        Ok(())
    }

    fn merge_piece(
        &mut self,
        source: Source,
        piece: Piece,
        merge: &mut KeyMerge<'_>,
        store: &mut RecordWriter<'_>,
    ) -> Result<(), StoreError> {
        let body = match merge.sources.entry(source) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => unknown.insert(source.load(self.rows(), store)?.0),
        };

        match body {
            Body::Changes(page, _) => {
                (page.records, page.clears) = (piece.records, piece.clears);
                let (reply, keys) = self.merger().merge_part(page, &piece.outlined, store)?;
                merge.revealed.add(reply);

                let batch = (source.queue, source.number);
                merge.keys.entry(batch).or_default().extend(keys);
            }
            Body::Scanned(_, sender) => {
                let records = (piece.records.as_slice(), &*sender);
                self.merge_scanned(source.queue, records, merge.revealed, store)?;
            }
            // These have no records.
            Body::Adoption(_) | Body::Marker | Body::Divided(_) => {}
        }
        Ok(())
    }

    /// Takes the keys that the pieces of a batch have left for its entry in the change log.
    pub(super) fn take_merged_keys(
        &self,
        batch: (Queue, u64),
        revealed: &mut Revealed,
        store: &mut impl Store,
    ) -> Result<Vec<RecordKey>, StoreError> {
        let mut rows = Vec::new();
        let span = self.rows().merged_keys(batch);
        store.range(SPACE, &span, &mut |name, stored| {
            revealed.bytes += (OVERHEAD_BYTES + stored.len()) as u64;
            rows.push((name.to_vec(), decode_value(SPACE, name, stored)));
            ControlFlow::Continue(())
        })?;

        let mut keys = Vec::new();
        for (name, row) in rows {
            keys.append(&mut row?);
            store.set(SPACE, name, None);
        }
        Ok(keys)
    }
}
