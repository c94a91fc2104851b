//! Storage keys ("names") of everything except records.

use std::ops::Range;

use crate::model::store::Span;
use crate::model::tables::{LocalKey, ShardId, StreamId};
use crate::{Origin, PartitionId, Wall};

const STATE: u8 = b'P';
const LEAF: u8 = b'L';
const GARBAGE: u8 = b'G';
const CLEARED: u8 = b'C';
const IDEMPOTENCY: u8 = b'I';
const IDEMPOTENCY_EXPIRES: u8 = b'E';
const DEADLINE: u8 = b'D';
const LIVE_SIZE: u8 = b'S';
const CACHE: u8 = b'F';
const HEADS: u8 = b'H';
const CATALOG: u8 = b'A';
const TABLE: u8 = b'T';
const UNFINISHED_TABLE: u8 = b'U';
const INDEX: u8 = b'X';
const LOCAL: u8 = b'N';
const JOURNAL: u8 = b'J';
const SCAN: u8 = b'Z';
const COPY_PROGRESS: u8 = b'Y';
/// In [`ColumnFamily::Logs`](crate::ColumnFamily::Logs).
const CHANGE: u8 = b'c';
/// There, too.
const STAGED: u8 = b'w';

/// An entry of the [`timed_indexes`] begins with its tag, its partition and its time.
pub(super) const TIMED_PREFIX_BYTES: usize = 15;

fn tagged(tag: u8, partition: PartitionId) -> Vec<u8> {
    let mut out = Vec::with_capacity(40);
    out.push(tag);
    out.extend(partition.keyspace.0.to_be_bytes());
    out.extend(partition.index.to_be_bytes());
    out
}

/// An entry of one of the [`timed_indexes`].
fn timed(tag: u8, partition: PartitionId, at: Wall, rest: &[u8]) -> Vec<u8> {
    let mut out = tagged(tag, partition);
    out.extend(at.0.to_be_bytes());
    out.extend(rest);
    out
}

/// The [`State`](super::State).
pub(super) fn state(partition: PartitionId) -> Vec<u8> {
    tagged(STATE, partition)
}

/// The [`LiveSize`](super::LiveSize).
pub(super) fn live_size(partition: PartitionId) -> Vec<u8> {
    tagged(LIVE_SIZE, partition)
}

/// The [`CacheState`](super::CacheState).
pub(super) fn cache(partition: PartitionId) -> Vec<u8> {
    tagged(CACHE, partition)
}

/// The [`ScanProgress`](super::ScanProgress).
pub(super) fn scan(partition: PartitionId) -> Vec<u8> {
    tagged(SCAN, partition)
}

/// The [`ScannedSlices`](super::ScannedSlices). [`scan`] is its prefix, so both are copied and deleted together.
pub(super) fn scanned_slices(partition: PartitionId) -> Vec<u8> {
    let mut out = scan(partition);
    out.push(b'S');
    out
}

/// The [`Staging`](super::Staging). [`scan`] is its prefix, too.
pub(super) fn staging(partition: PartitionId) -> Vec<u8> {
    let mut out = scan(partition);
    out.push(b'W');
    out
}

/// The prefix of the rows of staged batches.
pub(super) fn staged(partition: PartitionId, generation: u64) -> Vec<u8> {
    let mut out = tagged(STAGED, partition);
    out.extend(generation.to_be_bytes());
    out
}

/// The rows of staged and of discarded batches.
pub(super) fn all_staged(partition: PartitionId) -> Span {
    Span::prefix(&tagged(STAGED, partition))
}

/// How far this replica has converted its records to [head rows](super::heads). Only a snapshot with heads has it.
pub(super) fn heads(partition: PartitionId) -> Vec<u8> {
    tagged(HEADS, partition)
}

/// The [`Census`](super::Census) of the heads. [`heads`] is its prefix, so both are deleted together.
pub(super) fn census(partition: PartitionId) -> Vec<u8> {
    let mut out = heads(partition);
    out.push(b'K');
    out
}

/// How far this replica has built its [index of keys](super::key_index), and the prefix of its entries. [`heads`] is its prefix, too.
pub(super) fn key_index(partition: PartitionId) -> Vec<u8> {
    let mut out = heads(partition);
    out.push(b'I');
    out
}

/// Whether this replica keeps summaries. [`heads`] is its prefix, too.
pub(super) fn has_summaries(partition: PartitionId) -> Vec<u8> {
    let mut out = heads(partition);
    out.push(b'S');
    out
}

/// This replica has begun to receive a snapshot. [`heads`] is its prefix, too.
pub(super) fn was_copied(partition: PartitionId) -> Vec<u8> {
    let mut out = heads(partition);
    out.push(b'C');
    out
}

/// The summary of the value with this name. [`heads`] is its prefix, too.
pub(super) fn summary(partition: PartitionId, name: &[u8]) -> Vec<u8> {
    let mut out = heads(partition);
    out.push(b'V');
    out.extend(name);
    out
}

/// If a row of [`ColumnFamily::Meta`](crate::ColumnFamily::Meta) is a summary: the name of its record.
pub fn summarised_record(name: &[u8]) -> Option<&[u8]> {
    match name {
        // A partition takes six bytes.
        [HEADS, _, _, _, _, _, _, b'V', record @ ..] => Some(record),
        _ => None,
    }
}

/// The hash of a leaf of the digest.
pub(super) fn leaf(partition: PartitionId, leaf: u16) -> Vec<u8> {
    let mut out = tagged(LEAF, partition);
    out.extend(leaf.to_be_bytes());
    out
}

/// Some leaves of the digest.
pub(super) fn leaves(partition: PartitionId, leaves: &Range<u16>) -> Span {
    Span {
        from: leaf(partition, leaves.start),
        to: Some(leaf(partition, leaves.end)),
    }
}

/// The leaf that a name ends with.
pub(super) fn leaf_of(name: &[u8]) -> u16 {
    name.last_chunk::<2>()
        .map_or(0, |leaf| u16::from_be_bytes(*leaf))
}

/// An index entry: the record with this name may contain garbage from this time on.
pub(super) fn garbage(partition: PartitionId, at: Wall, record: &[u8]) -> Vec<u8> {
    timed(GARBAGE, partition, at, record)
}

/// All [`garbage`] entries up to a time.
pub(super) fn garbage_until(partition: PartitionId, at: Wall) -> Span {
    Span {
        from: tagged(GARBAGE, partition),
        to: Some(garbage(partition, Wall(at.0.saturating_add(1)), &[])),
    }
}

/// The indexes that are ordered by time: of [`garbage`], [`idempotency_expires`] and [`deadline`].
pub(super) fn timed_indexes(partition: PartitionId) -> [Span; 3] {
    [GARBAGE, IDEMPOTENCY_EXPIRES, DEADLINE].map(|tag| Span::prefix(&tagged(tag, partition)))
}

/// The time in an entry of [`timed_indexes`].
pub(super) fn time_of(name: &[u8]) -> Wall {
    let micros = name.get(7..).and_then(<[u8]>::first_chunk::<8>);
    Wall(micros.map_or(0, |micros| u64::from_be_bytes(*micros)))
}

/// The record's name in a name of [`garbage`].
pub(super) fn record_of_garbage(name: &[u8]) -> Option<&[u8]> {
    name.get(TIMED_PREFIX_BYTES..)
}

/// An index entry: the members or fields of a cleared collection must be deleted. `record` is the name of the clear.
/// Its value may be the name of the last record that was swept.
pub(super) fn cleared(partition: PartitionId, record: &[u8]) -> Vec<u8> {
    let mut out = tagged(CLEARED, partition);
    out.extend(record);
    out
}

/// All [`cleared`] entries.
pub(super) fn all_cleared(partition: PartitionId) -> Span {
    Span::prefix(&tagged(CLEARED, partition))
}

/// The record's name in a name of [`cleared`].
pub(super) fn record_of_cleared(name: &[u8]) -> Option<&[u8]> {
    name.get(7..)
}

/// An index entry: this key expires at this time. The item of a table is named by its stored record.
pub(super) fn deadline(partition: PartitionId, at: Wall, key: &[u8]) -> Vec<u8> {
    timed(DEADLINE, partition, at, key)
}

/// The index entries of keys that expire from one time up to another.
pub(super) fn deadlines(partition: PartitionId, from: Wall, upto: Wall) -> Span {
    Span {
        from: deadline(partition, from, &[]),
        to: Some(deadline(partition, Wall(upto.0.saturating_add(1)), &[])),
    }
}

/// The key in a name of [`deadline`].
pub(super) fn key_of_deadline(name: &[u8]) -> &[u8] {
    name.get(TIMED_PREFIX_BYTES..).unwrap_or_default()
}

/// The result of a write with an idempotency key.
pub(super) fn idempotency(partition: PartitionId, id: u128) -> Vec<u8> {
    let mut out = tagged(IDEMPOTENCY, partition);
    out.extend(id.to_be_bytes());
    out
}

/// An index entry: an [`idempotency`] result expires at this time.
pub(super) fn idempotency_expires(partition: PartitionId, at: Wall, id: u128) -> Vec<u8> {
    timed(IDEMPOTENCY_EXPIRES, partition, at, &id.to_be_bytes())
}

/// All [`idempotency_expires`] entries up to a time.
pub(super) fn idempotency_expired(partition: PartitionId, at: Wall) -> Span {
    Span {
        from: tagged(IDEMPOTENCY_EXPIRES, partition),
        to: Some(idempotency_expires(
            partition,
            Wall(at.0.saturating_add(1)),
            0,
        )),
    }
}

/// The idempotency key that a name ends with.
pub(super) fn id_of(name: &[u8]) -> u128 {
    name.last_chunk::<16>()
        .map_or(0, |id| u128::from_be_bytes(*id))
}

/// The summary of all tables.
pub(super) fn catalog(partition: PartitionId) -> Vec<u8> {
    tagged(CATALOG, partition)
}

/// What is derived from the table whose items have this prefix.
pub(super) fn table(partition: PartitionId, prefix: &[u8]) -> Vec<u8> {
    [&tagged(TABLE, partition), prefix].concat()
}

/// An index entry: sweeps must rebuild or purge this table.
pub(super) fn unfinished_table(partition: PartitionId, prefix: &[u8]) -> Vec<u8> {
    [&tagged(UNFINISHED_TABLE, partition), prefix].concat()
}

/// The prefix in a name of [`table`] or [`unfinished_table`].
pub(super) fn table_of(name: &[u8]) -> &[u8] {
    name.get(7..).unwrap_or_default()
}

/// What precedes the positions in the rows of a table's index.
pub(super) fn index(partition: PartitionId, prefix: &[u8], id: u64) -> Vec<u8> {
    [&tagged(INDEX, partition), prefix, &id.to_be_bytes()].concat()
}

/// A row of the evaluator of tables.
pub(super) fn local(partition: PartitionId, key: &LocalKey) -> Vec<u8> {
    let mut out = tagged(LOCAL, partition);
    let (kind, id) = match key {
        LocalKey::Mandate => (b'm', None),
        LocalKey::Lock(item) => (b'l', Some(*item)),
        LocalKey::Transaction(id) => (b't', Some(id.0)),
    };
    out.push(kind);
    out.extend(id.into_iter().flat_map(u128::to_be_bytes));
    out
}

/// The start and the end of the redo log.
pub(super) fn redo_extent(partition: PartitionId) -> Vec<u8> {
    [&tagged(LOCAL, partition)[..], b"r"].concat()
}

/// The start and the end of the log of large responses.
pub(super) fn large_responses(partition: PartitionId) -> Vec<u8> {
    [&tagged(LOCAL, partition)[..], b"b"].concat()
}

/// The [marks](super::feed::last_writes) of flushes and deleted tables.
pub(super) fn deletion_marks(partition: PartitionId) -> Vec<u8> {
    [&tagged(LOCAL, partition)[..], b"d"].concat()
}

/// The time of the last [`Command::NoteTime`](super::Command::NoteTime).
pub(super) fn time(partition: PartitionId) -> Vec<u8> {
    [&tagged(LOCAL, partition)[..], b"w"].concat()
}

/// The [`Turn`](super::Turn) of a late entry of the stream with this stored key.
pub(super) fn turn_of_entry(partition: PartitionId, key: &[u8], position: &[u8]) -> Vec<u8> {
    [&tagged(LOCAL, partition)[..], b"e", key, position].concat()
}

/// An index entry: the late entry with this turn.
pub(super) fn entry_of_turn(partition: PartitionId, key: &[u8], turn: &[u8]) -> Vec<u8> {
    [&tagged(LOCAL, partition)[..], b"a", key, turn].concat()
}

/// The prefix of the shards whose [`shard_suffix`] begins like this.
pub(super) fn shards(partition: PartitionId, begin: &[u8]) -> Vec<u8> {
    [&tagged(LOCAL, partition)[..], b"s", begin].concat()
}

/// The prefix of the shards of a stream.
pub(super) fn stream(partition: PartitionId, stream: &StreamId) -> Vec<u8> {
    shards(partition, &stream_suffix(stream))
}

/// A [`Shard`](crate::model::tables::Shard).
pub(super) fn shard(partition: PartitionId, stream: &StreamId, id: ShardId) -> Vec<u8> {
    shards(partition, &shard_suffix(stream, id))
}

/// What identifies a shard in any partition.
pub(super) fn shard_suffix(stream: &StreamId, id: ShardId) -> Vec<u8> {
    let mut out = stream_suffix(stream);
    out.extend(id.origin.region.0.to_be_bytes());
    out.extend(id.origin.incarnation.to_be_bytes());
    out.extend(id.index.to_be_bytes());
    out
}

fn stream_suffix(stream: &StreamId) -> Vec<u8> {
    [
        stream.table.as_bytes(),
        &[0],
        &stream.created.0.to_be_bytes(),
    ]
    .concat()
}

/// An index entry: the [`shard`] with this name may be deleted at this time.
pub(super) fn closed_shard(partition: PartitionId, at: Wall, shard: &[u8]) -> Vec<u8> {
    [
        &tagged(LOCAL, partition)[..],
        b"c",
        &at.0.to_be_bytes(),
        shard,
    ]
    .concat()
}

/// The list of open transactions. A scan of their own rows would pass over all the deleted ones.
pub(super) fn open_transactions(partition: PartitionId) -> Vec<u8> {
    tagged(LOCAL, partition)
}

/// The extent of the [`Journal`](super::growth::Journal).
pub(super) fn journal(partition: PartitionId) -> Vec<u8> {
    tagged(JOURNAL, partition)
}

/// An entry of the journal.
pub(super) fn journal_entry(partition: PartitionId, number: u64) -> Vec<u8> {
    [&journal(partition)[..], &number.to_be_bytes()].concat()
}

/// The [`Progress`](crate::state::growth::Progress) of a partition that began as a copy.
pub(super) fn copy_progress(partition: PartitionId) -> Vec<u8> {
    tagged(COPY_PROGRESS, partition)
}

/// Whether this is the name of a row that is derived from one item.
pub(super) fn is_derived(name: &[u8]) -> bool {
    matches!(name, [INDEX | DEADLINE, ..])
}

/// Everything that all replicas of a partition have in [`ColumnFamily::Meta`](crate::ColumnFamily::Meta), its state last.
pub(super) fn all_meta(partition: PartitionId) -> impl Iterator<Item = Span> {
    let tags = [
        LEAF,
        GARBAGE,
        CLEARED,
        IDEMPOTENCY,
        IDEMPOTENCY_EXPIRES,
        DEADLINE,
        LIVE_SIZE,
        CACHE,
        CATALOG,
        TABLE,
        UNFINISHED_TABLE,
        INDEX,
        LOCAL,
        JOURNAL,
        COPY_PROGRESS,
        SCAN,
        STATE,
    ];
    tags.into_iter()
        .map(move |tag| Span::prefix(&tagged(tag, partition)))
}

/// All change logs of a partition.
pub(super) fn all_changes(partition: PartitionId) -> Span {
    Span::prefix(&tagged(CHANGE, partition))
}

/// The entry of a change log whose last change is `upto`.
pub(super) fn change(partition: PartitionId, origin: Origin, upto: u64) -> Vec<u8> {
    let mut out = tagged(CHANGE, partition);
    out.extend(origin.region.0.to_be_bytes());
    out.extend(origin.incarnation.to_be_bytes());
    out.extend(upto.to_be_bytes());
    out
}

/// The entries whose last change is after `after` and up to `upto`.
pub(super) fn changes(partition: PartitionId, origin: Origin, after: u64, upto: u64) -> Span {
    Span {
        from: change(partition, origin, after.saturating_add(1)),
        to: Some(change(partition, origin, upto.saturating_add(1))),
    }
}

/// The last change in an entry's name.
pub(super) fn upto_of(name: &[u8]) -> u64 {
    name.last_chunk::<8>()
        .map_or(0, |upto| u64::from_be_bytes(*upto))
}
