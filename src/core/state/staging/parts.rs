//! Stages the [parts](Part) of a large entry of a change log.
//!
//! The parts wait beside the queue of their origin. With the last one, they join it as one batch that needs what any of them needs.
//! They are merged one by one, and only then does the version vector include their changes.

use serde::{Deserialize, Serialize};

use crate::model::store::{Store, StoreError, load, save};
use crate::state::heads::RecordWriter;
use crate::state::partition::PartitionData;
use crate::state::{ChangeLogPosition, Part, ReplicationBatch, Reply, data_model, names};
use crate::{Origin, PartitionId, Read, Record, RecordKey};

use super::Receiver;
use super::queues::{Frontier, Queue, Staging};
use super::reveal::Revealed;
use super::rows::{Body, INCOMPLETE, PART, PART_HASHES, PART_KEYS, SPACE, take_row};

/// An entry of which only the first parts have arrived.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct IncompleteEntry {
    /// Its last change.
    pub(super) upto: u64,
    latest: Part,
    parts: u64,
    bytes: u64,
    needs: Frontier,
}

/// An entry of which all parts have arrived.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct DividedEntry {
    /// The last part, without its records.
    page: ReplicationBatch,
    pub(super) parts: u64,
    pub(super) bytes: u64,
    merged_parts: u64,
}

impl DividedEntry {
    /// What is left when one more part is merged. `None` if all are merged already.
    pub(super) fn after_next_part(&self) -> Option<Self> {
        (self.merged_parts < self.parts).then(|| Self {
            merged_parts: self.merged_parts + 1,
            ..self.clone()
        })
    }
}

impl Staging {
    /// Also loads the incomplete entries, which readers do not need.
    pub(in crate::state) fn load_with_parts(
        partition: PartitionId,
        store: &impl Read,
    ) -> Result<Self, StoreError> {
        let mut staging = Self::load(partition, store)?;
        let name = staging.incomplete_row(partition);
        staging.incomplete = load(store, SPACE, &name)?.unwrap_or_default();
        Ok(staging)
    }

    /// The latest part of each origin that has an incomplete entry.
    pub(crate) fn latest_parts(&self) -> impl Iterator<Item = (Origin, Part)> {
        self.incomplete
            .iter()
            .map(|(origin, it)| (*origin, it.latest))
    }

    /// The same for one origin.
    pub(crate) fn latest_part(&self, origin: Origin) -> Option<Part> {
        self.incomplete.get(&origin).map(|it| it.latest)
    }

    /// The size of the incomplete entries. They cannot be merged, so an overflow would not help against them.
    pub(crate) fn incomplete_bytes(&self) -> u64 {
        self.incomplete.values().map(|it| it.bytes).sum()
    }

    /// The last change of an origin's incomplete entry, if its parts have more than so many bytes.
    pub(crate) fn incomplete_above(&self, origin: Origin, bytes: u64) -> Option<u64> {
        let entry = self.incomplete.get(&origin)?;
        (entry.bytes > bytes).then_some(entry.upto)
    }

    /// Deletes the incomplete entry of an origin, if it has one.
    pub(super) fn drop_parts(
        &mut self,
        partition: PartitionId,
        origin: Origin,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let Some(entry) = self.incomplete.remove(&origin) else {
            return Ok(());
        };

        let rows = self.rows(partition);
        let queue = Queue::Log(origin);
        for index in 0..entry.parts {
            let number = part_number(entry.upto, index);
            let hashes: Vec<u128> = take_row(rows.name(PART_HASHES, queue, number), store)?;
            rows.delete_outlines(queue, &hashes, store);
            store.set(SPACE, rows.name(PART, queue, number), None);
        }

        self.save_incomplete(partition, store);
        Ok(())
    }

    fn save_incomplete(&self, partition: PartitionId, store: &mut impl Store) {
        let name = self.incomplete_row(partition);
        if self.incomplete.is_empty() {
            store.set(SPACE, name, None);
        } else {
            save(store, SPACE, name, &self.incomplete);
        }
    }

    fn incomplete_row(&self, partition: PartitionId) -> Vec<u8> {
        let mut name = names::staged(partition, self.generation);
        name.push(INCOMPLETE);
        name
    }
}

impl Receiver<'_> {
    /// Applies [`Inbound::Part`](super::Inbound::Part).
    pub(super) fn receive_part(
        &mut self,
        page: &ReplicationBatch,
        outlines: &[(RecordKey, Record)],
        part: Part,
        store: &mut RecordWriter<'_>,
    ) -> Result<Reply, StoreError> {
        if let Some(reply) = self.check_order(page) {
            return Ok(reply);
        }

        let origin = page.origin;
        let earlier = self.staging().incomplete.get(&origin);
        let earlier = earlier.filter(|it| it.upto == page.upto && it.latest.source == part.source);
        let position = earlier.map_or(ChangeLogPosition::after(page.after), |it| it.latest.end);
        if part.end <= position {
            return Ok(Reply::Done);
        }
        if !part.continues(position) {
            return Ok(Reply::Ignored);
        }

        // A first part replaces those of another source.
        if earlier.is_none() {
            self.data
                .staging_mut()
                .drop_parts(self.partition, origin, store)?;
        }
        let Some(needs) = self.needs(page, outlines, store)? else {
            return Ok(Reply::Ignored);
        };

        let earlier = self.data.staging_mut().incomplete.remove(&origin);
        let mut entry = earlier.unwrap_or(IncompleteEntry {
            upto: page.upto,
            latest: part,
            parts: 0,
            bytes: 0,
            needs: Frontier::default(),
        });
        entry.bytes += self.save_part(page, outlines, entry.parts, store);
        entry.parts += 1;
        entry.latest = part;
        entry.needs.join(&needs);

        if part.is_last() {
            self.push_divided(page, entry, store);
        } else {
            self.data.staging_mut().incomplete.insert(origin, entry);
        }
        self.staging().save_incomplete(self.partition, store);
        Ok(Reply::Done)
    }

    /// Merges the next part of an entry, or ends the entry after its last.
    pub(super) fn merge_divided(
        &mut self,
        entry: &DividedEntry,
        revealed: &mut Revealed,
        store: &mut RecordWriter<'_>,
    ) -> Result<(), StoreError> {
        let ReplicationBatch { origin, upto, .. } = entry.page;
        let queue = Queue::Log(origin);
        let rows = self.rows();
        let row = |kind, index| rows.name(kind, queue, part_number(upto, index));

        if entry.merged_parts == entry.parts {
            let mut keys = self.take_merged_keys((queue, upto), revealed, store)?;
            for index in 0..entry.parts {
                keys.append(&mut take_row(row(PART_KEYS, index), store)?);
            }
            revealed.add(self.log_merged(&entry.page, &keys, store)?);
            return Ok(());
        }

        let index = entry.merged_parts;
        let body: Body = take_row(row(PART, index), store)?;
        let hashes: Vec<u128> = take_row(row(PART_HASHES, index), store)?;
        rows.delete_outlines(queue, &hashes, store);

        let is_overtaken = upto <= self.data.state().coverage.applied.get(origin);
        let keys = if !is_overtaken && let Body::Changes(part, outlined) = &body {
            let (reply, keys) = self.merger().merge_part(part, outlined, store)?;
            revealed.add(reply);
            revealed.bytes += body.size();
            keys
        } else {
            self.merge_body(queue, body, revealed, store)?;
            Vec::new()
        };

        save(store, SPACE, row(PART_KEYS, index), &keys);
        Ok(())
    }

    /// Logs an entry whose records are merged, like a batch that has only outlines.
    pub(super) fn log_merged(
        &mut self,
        page: &ReplicationBatch,
        keys: &[RecordKey],
        store: &mut RecordWriter<'_>,
    ) -> Result<Reply, StoreError> {
        let mut reply = self.merger().merge_page(page, keys, store)?;

        // Their merges have reported the changes. But if clients have looked since, what waits for the version vector changes again.
        let was_seen = self.staging().is_merging() && !self.staging().is_revealing();
        if let Reply::Merged { changed, .. } = &mut reply {
            changed.retain(|key| was_seen && data_model::may_await_changes(self.data, key));
        }
        Ok(reply)
    }

    /// Returns the size of the part.
    fn save_part(
        &self,
        page: &ReplicationBatch,
        outlines: &[(RecordKey, Record)],
        index: u64,
        store: &mut impl Store,
    ) -> u64 {
        let queue = Queue::Log(page.origin);
        let outlined = outlines.iter().map(|(key, _)| key.clone());
        let body = Body::Changes(page.clone(), outlined.collect());
        let rows = self.rows();
        let hashes = rows.save_outlines(queue, &body, self.limits.outline_bytes_min, store);

        let number = part_number(page.upto, index);
        save(store, SPACE, rows.name(PART, queue, number), &body);
        save(store, SPACE, rows.name(PART_HASHES, queue, number), &hashes);
        body.size()
    }

    /// Appends an entry to its queue, now that its `last` part has arrived.
    fn push_divided(
        &mut self,
        last: &ReplicationBatch,
        mut entry: IncompleteEntry,
        store: &mut impl Store,
    ) {
        let body = Body::Divided(DividedEntry {
            page: ReplicationBatch {
                records: Vec::new(),
                clears: Vec::new(),
                sender: last.sender.clone(),
                ..*last
            },
            parts: entry.parts,
            bytes: entry.bytes,
            merged_parts: 0,
        });

        self.waive_if_torn(last, &mut entry.needs);
        let position = (Queue::Log(last.origin), last.upto);
        self.push_staged(position, &entry.needs, &body, store);
        self.data.staging_mut().request_step();
    }
}

/// Deletes the parts of entries whose changes have come in another way, such as a scan.
pub(in crate::state) fn drop_overtaken_parts(
    data: &mut PartitionData,
    store: &mut impl Store,
) -> Result<(), StoreError> {
    let partition = data.id();
    let entries = data.state().staging.incomplete.iter();
    let overtaken = entries.filter(|(origin, it)| it.upto <= data.state().received(**origin));
    for origin in Vec::from_iter(overtaken.map(|(origin, _)| *origin)) {
        data.staging_mut().drop_parts(partition, origin, store)?;
    }
    Ok(())
}

/// The number of a part's rows, from the last change of its entry.
pub(super) fn part_number(upto: u64, index: u64) -> u128 {
    u128::from(upto) << 64 | u128::from(index)
}
