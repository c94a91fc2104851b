//! Reads the snapshot of a partition for another replica, chunk by chunk.

use std::ops::ControlFlow;

use bytes::Bytes;
use sterna_consensus::LogIndex;

use super::applier::SnapshotItem;
use crate::state::{Records, State, estimate_size, layout_spans, spans, with_narrow_bounds};
use crate::{ColumnFamily, PartitionId, Pinned, Read, StoreError, Wall};

/// The keys of a keyspace from which the sizes of its snapshots are estimated, and the least for one partition.
const SAMPLE_KEYS: usize = 512;
const SAMPLE_KEYS_MIN: usize = 32;

/// What is left to read of a snapshot.
#[derive(Clone, PartialEq, Debug)]
pub struct SnapshotRest {
    /// The store at the time of the first chunk. It must not be revoked.
    pub store: Pinned,
    cursor: SnapshotCursor,
}

/// A chunk that was read.
#[derive(Clone, PartialEq, Debug)]
pub struct ChunkRead {
    pub(crate) items: Vec<SnapshotItem>,
    /// The last log entry that the snapshot contains.
    pub(crate) applied: LogIndex,
    /// `None` after the last chunk.
    pub rest: Option<SnapshotRest>,
}

/// Reads the next chunk of `rest`, whose values `rows` has, or the first of a new snapshot.
pub(super) fn read_chunk(
    partition: PartitionId,
    partitions: u16,
    rest: Option<SnapshotRest>,
    bytes_max: usize,
    rows: &dyn Read,
) -> Result<ChunkRead, StoreError> {
    let state = State::load(partition, &Records::open(partition, rows)?)?;
    let (store, cursor) = match rest {
        Some(rest) => (Some(rest.store), rest.cursor),
        None => (rows.pin(), SnapshotCursor::default()),
    };
    let store = store.ok_or_else(|| StoreError::Unreadable("it has no snapshots".to_owned()))?;

    let (items, next) = snapshot_chunk(partition, partitions, cursor, bytes_max, rows)?;
    Ok(ChunkRead {
        items,
        applied: state.last_applied.index,
        rest: next.map(|cursor| SnapshotRest { store, cursor }),
    })
}

/// Estimates the size of all chunks of a snapshot.
pub(crate) fn snapshot_bytes(
    partition: PartitionId,
    partitions: u16,
    rows: &dyn Read,
) -> Result<u64, StoreError> {
    let (_, count) = partition.place(partitions);
    let keys_max = (SAMPLE_KEYS / usize::from(count)).max(SAMPLE_KEYS_MIN);
    let records = Records::open(partition, rows)?;
    let sampled = estimate_size(partition, partitions, keys_max, Wall(0), &records)?;

    // Both are too low at times: the sample misses most of a large collection, and the disk has compressed values.
    let sizes = spans(partition, partitions)
        .into_iter()
        .map(|(space, span)| match space {
            ColumnFamily::Records => rows.stored_bytes(space, &span).max(sampled.bytes),
            ColumnFamily::Logs | ColumnFamily::Meta => rows.stored_bytes(space, &span),
        });
    Ok(sizes.fold(0, u64::saturating_add))
}

/// The position in a snapshot. The default is its beginning.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SnapshotCursor {
    /// The number of spans that were read completely.
    spans: usize,
    /// The last name that was read in the next span.
    after: Option<Vec<u8>>,
}

/// Reads the next chunk of a snapshot: everything that a replica stores, except its Raft log. The rows are as they are stored, so the
/// receiver need not convert them. Returns no cursor with the last chunk.
pub fn snapshot_chunk(
    partition: PartitionId,
    partitions: u16,
    cursor: SnapshotCursor,
    bytes_max: usize,
    rows: &dyn Read,
) -> Result<(Vec<SnapshotItem>, Option<SnapshotCursor>), StoreError> {
    let SnapshotCursor {
        spans: spans_done,
        mut after,
    } = cursor;

    // The layout comes first, because the scrub and estimates of size read incomplete copies, too.
    let layout = layout_spans(partition).into_iter();
    let all_spans = layout.chain(spans(partition, partitions));

    let mut items: Vec<SnapshotItem> = Vec::new();
    let mut bytes = 0;
    let mut next = None;

    for (number, (space, span)) in all_spans.enumerate().skip(spans_done) {
        let span = match after.take() {
            Some(after) => span.after(&after),
            None => span,
        };

        // End a chunk only when another item follows. So the last chunk is never empty: it contains the state, which comes last, and
        // arrives together with the start of the log.
        let items_before = items.len();
        let mut is_full = false;
        rows.range(space, &span, &mut |name, value| {
            is_full = bytes >= bytes_max;
            if is_full {
                return ControlFlow::Break(());
            }

            bytes += name.len() + value.len();
            items.push((space as u8, Bytes::copy_from_slice(name), value.clone()));
            ControlFlow::Continue(())
        })?;

        if space == ColumnFamily::Records {
            for (_, name, value) in items.iter_mut().skip(items_before) {
                *value = with_narrow_bounds(name, value, rows)?;
            }
        }

        if is_full {
            let last = items.last().filter(|_| items.len() > items_before);
            next = Some(SnapshotCursor {
                spans: number,
                after: last.map(|(_, name, _)| name.to_vec()),
            });
            break;
        }
    }
    Ok((items, next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::StateMachine;
    use crate::{KeyspaceId, Memory};

    #[test]
    fn the_last_chunk_of_a_snapshot_has_the_state() {
        let partition = PartitionId {
            keyspace: KeyspaceId(1),
            index: 0,
        };
        let mut store = Memory::default();
        StateMachine::open(partition, 1, &store)
            .unwrap()
            .save(&mut store);
        for bytes_max in 1..200 {
            let (mut cursor, mut last) = (Some(SnapshotCursor::default()), Vec::new());
            while let Some(next) = cursor {
                (last, cursor) = snapshot_chunk(partition, 1, next, bytes_max, &store).unwrap();
            }
            assert!(!last.is_empty(), "in chunks of {bytes_max} bytes");
        }
    }
}
