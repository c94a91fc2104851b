//! Sorts the records of a large frontier by their [buckets](Bucket), so that they can be [merged key by key](super::by_key).
//!
//! The records leave their batches, which stay in their queues. Clients see none of this.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::model::codec;
use crate::model::store::{Store, StoreError, save};
use crate::state::{data_model, size_of_records};
use crate::{Origin, Record, RecordKey, VersionVector};

use super::Receiver;
use super::buckets::{Bucket, Unmerged};
use super::parts::part_number;
use super::queues::{Frontier, Phase, Queue};
use super::reveal::Revealed;
use super::rows::{BODY, Body, OVERHEAD_BYTES, PART, Rows, SPACE, read_row};

/// How far a frontier is sorted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Sorting {
    /// The last batch of each queue in the frontier.
    pub(super) frontier: Frontier,
    /// The last of them that is sorted.
    sorted: Frontier,
    /// How many parts of the next one are sorted.
    parts: u64,
    /// The number of pieces so far.
    pieces: u64,
    /// The changes that the sorted scans bring.
    scanned: VersionVector,
    /// The buckets that have pieces.
    buckets: Unmerged,
    /// The hashes of the pieces with definitions of tables.
    definitions: BTreeSet<u128>,
}

impl Sorting {
    /// Whether a piece of a log only repeats a definition. Each batch has those of the tables with streams, and all requests wait for them.
    fn is_repeated(&mut self, piece: &Piece, page: Option<&(Origin, RangeInclusive<u64>)>) -> bool {
        let [(key, record @ Some(Record::Latest(version)))] = piece.records.as_slice() else {
            return false;
        };
        let Some((origin, changes)) = page else {
            return false;
        };

        let is_new = self
            .definitions
            .insert(xxh3_128(&codec::encode(0, &(key, record))));

        // The batch with the change itself must name it in the change log.
        let is_own = version.dot.origin == *origin && changes.contains(&version.dot.number);
        !is_new && !is_own
    }
}

/// A batch, or one part of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Source {
    pub(super) queue: Queue,
    pub(super) number: u64,
    part: Option<u64>,
}

impl Source {
    fn row(self, rows: Rows) -> Vec<u8> {
        match self.part {
            Some(index) => rows.name(PART, self.queue, part_number(self.number, index)),
            None => rows.name(BODY, self.queue, self.number),
        }
    }

    /// Its body, and the hashes of its outlines. Those of a part are in another row.
    pub(super) fn load(
        self,
        rows: Rows,
        store: &impl Store,
    ) -> Result<(Body, Vec<u128>), StoreError> {
        let name = self.row(rows);
        match self.part {
            Some(_) => Ok((read_row(&name, store)?, Vec::new())),
            None => read_row(&name, store),
        }
    }

    fn save(self, rows: Rows, body: &Body, hashes: &[u128], store: &mut impl Store) {
        let name = self.row(rows);
        match self.part {
            Some(_) => save(store, SPACE, name, body),
            None => save(store, SPACE, name, &(body, hashes)),
        }
    }
}

/// What follows each other in a batch, and is of the same key. Only one of the lists has anything.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Piece {
    pub(super) records: Vec<(RecordKey, Option<Record>)>,
    pub(super) clears: Vec<(RecordKey, Option<Record>)>,
    pub(super) outlined: Vec<RecordKey>,
}

impl Piece {
    /// Takes all that a body has of keys, in the order in which it would be merged.
    fn take_all(body: &mut Body) -> Vec<Self> {
        let (records, clears, outlined) = match body {
            Body::Changes(page, outlined) => (&mut page.records, &mut page.clears, outlined),
            Body::Scanned(records, _) => (records, &mut Vec::new(), &mut Vec::new()),
            Body::Adoption(_) | Body::Marker | Body::Divided(_) => return Vec::new(),
        };

        let mut pieces = Vec::new();
        let mut rest = records.drain(..).peekable();
        while let Some(first) = rest.next() {
            let key = first.0.key.clone();
            let others = std::iter::from_fn(|| rest.next_if(|next| next.0.key == key));
            pieces.push(Self {
                records: std::iter::once(first).chain(others).collect(),
                ..Self::default()
            });
        }

        pieces.extend(clears.drain(..).map(|clear| Self {
            clears: vec![clear],
            ..Self::default()
        }));

        let of_keys = outlined.chunk_by(|one, next| one.key == next.key);
        pieces.extend(of_keys.map(|keys| Self {
            outlined: keys.to_vec(),
            ..Self::default()
        }));
        outlined.clear();

        pieces
    }

    fn first_key(&self) -> Option<&RecordKey> {
        let records = self.records.iter().chain(&self.clears);
        records.map(|(key, _)| key).chain(&self.outlined).next()
    }

    /// The work of sorting or merging it, as a size.
    pub(super) fn size(&self) -> u64 {
        let records = size_of_records(&self.records) + size_of_records(&self.clears);
        let outlined: usize = self.outlined.iter().map(RecordKey::size).sum();

        (OVERHEAD_BYTES + records + outlined) as u64
    }
}

impl Receiver<'_> {
    /// Begins to sort a closed frontier.
    pub(super) fn begin_sorting(&mut self, closed: &Frontier) {
        // A frontier also names changes that are merged already, and batches that arrive later must not join it.
        let mut frontier = Frontier::default();
        for (queue, extent) in &self.staging().queues {
            frontier.add(*queue, closed.get(*queue).min(extent.last.number));
        }

        self.data.staging_mut().phase = Phase::Sorting(Sorting {
            frontier,
            ..Sorting::default()
        });
    }

    /// Sorts the next batches, and begins the reveal after the last.
    pub(super) fn continue_sorting(
        &mut self,
        mut sorting: Sorting,
        revealed: &mut Revealed,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let mut bytes = 0;
        while let Some((queue, after)) = self.next_to_sort(&sorting) {
            if bytes >= self.limits.step_bytes {
                self.data.staging_mut().phase = Phase::Sorting(sorting);
                return Ok(());
            }

            let number = self.rows().header(queue, after + 1, store)?.number;
            bytes += self.sort_batch((queue, number), &mut sorting, store)?;
        }

        // This step merges nothing: the leader proposes writes of any key until it sees the phase.
        let awaited = data_model::awaited_changes(self.data);
        self.data.show_early(sorting.frontier.changes().iter());
        self.data.staging_mut().phase = Phase::RevealingByKey(sorting.frontier, sorting.buckets);

        // What has arrived early may count as whole now, although no merge will change it.
        revealed.has_changed_all |= awaited != data_model::awaited_changes(self.data);
        Ok(())
    }

    /// The first queue with a batch to sort, and the number before that batch.
    fn next_to_sort(&self, sorting: &Sorting) -> Option<(Queue, u64)> {
        self.staging().queues.iter().find_map(|(&queue, extent)| {
            let after = extent.merged.number.max(sorting.sorted.get(queue));
            (after < sorting.frontier.get(queue)).then_some((queue, after))
        })
    }

    /// Sorts a batch, or its next part. Returns the size of that.
    fn sort_batch(
        &self,
        (queue, number): (Queue, u64),
        sorting: &mut Sorting,
        store: &mut impl Store,
    ) -> Result<u64, StoreError> {
        let mut source = Source {
            queue,
            number,
            part: None,
        };
        let (mut body, mut hashes) = source.load(self.rows(), store)?;

        if let Body::Divided(entry) = &body
            && sorting.parts < entry.parts
        {
            source.part = Some(sorting.parts);
            sorting.parts += 1;
            (body, hashes) = source.load(self.rows(), store)?;
        } else {
            sorting.parts = 0;
            sorting.sorted.add(queue, number);
        }

        let mut body = self.as_merged(body, sorting);
        let changes = match &body {
            Body::Changes(page, _) => Some((page.origin, page.after + 1..=page.upto)),
            Body::Scanned(..) | Body::Adoption(_) | Body::Marker | Body::Divided(_) => None,
        };

        let mut bytes = OVERHEAD_BYTES as u64;
        for piece in Piece::take_all(&mut body) {
            let Some(key) = piece.first_key() else {
                continue;
            };
            let bucket = Bucket::of_record(self.partition, key);
            if bucket == Bucket::SHARED && sorting.is_repeated(&piece, changes.as_ref()) {
                continue;
            }
            sorting.buckets.insert(bucket);

            let name = self.rows().piece(bucket, sorting.pieces);
            save(store, SPACE, name, &(source, &piece));
            sorting.pieces += 1;
            bytes += piece.size();
        }

        source.save(self.rows(), &body, &hashes, store);
        Ok(bytes)
    }

    /// Changes that a scan overtakes are merged like its records. The version vector will tell that only after all keys are merged.
    fn as_merged(&self, body: Body, sorting: &mut Sorting) -> Body {
        if let Body::Adoption(target) = &body {
            sorting.scanned.join(&target.applied);
        }
        let Body::Changes(page, outlined) = body else {
            return body;
        };

        let applied = self.data.state().coverage.applied.get(page.origin);
        if page.upto > applied.max(sorting.scanned.get(page.origin)) {
            Body::Changes(page, outlined)
        } else {
            Body::Scanned(page.records, page.sender)
        }
    }
}
