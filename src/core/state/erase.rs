//! What an erasure asks of the state of a partition.
//!
//! It finds the data of some keys. Ordinary writes then delete that, as they would for a client. Only the *remnants*, which a keyspace keeps
//! on purpose and no client can delete, need a command of their own.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::element::{split_stored, stored_key};
use crate::model::store::{ColumnFamily, Span, Store, StoreError, decode_value, load};
use crate::model::tables::split_key;
use crate::{
    Conflict, Dot, Element, KeyspaceKind, PartitionId, Read, Record, RecordKey, Version, Wall,
    databases,
};

use super::feed::last_writes;
use super::idempotency::KeyUses;
use super::index::names_in;
use super::names;
use super::partition::PartitionData;
use super::tables::{Image, ImageCursor, ImagePage, Tables, find_images};
use super::walk::{Next, walk};

pub use last_writes::{LastItem, LastValues, LastWrites, LastWritesQuery, MarkChoice};

/// A page ends after this many records, of which each counts once more for each KiB.
const PAGE_RECORDS: usize = 16_384;
/// It also ends when it has found this many, or this many bytes of names.
const PAGE_FOUND: usize = 512;
const PAGE_FOUND_BYTES: usize = 256 << 10;

/// The keys that a search is for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Keys {
    /// These, as [`RecordKey::key`] has them. In tables, that leaves out the conflicts.
    Named(Vec<Bytes>),
    /// All that begin with this, in all databases.
    Prefix(Bytes),
    /// The items with these encoded partition keys that have lost a conflict, in all generations of the table with this name.
    LostItems(String, Vec<Bytes>),
}

/// What a keyspace keeps of a key after its deletion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Remnant {
    /// A version that has lost to a concurrent one, or the uses of an idempotency key.
    Record(RecordKey),
    /// The images in a record of a stream.
    Image(Image),
    /// All values that flushes and deleted tables have kept for backups. Since cluster version 12.
    LastWrites,
}

/// What an erasure asks of one partition.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum EraseStep {
    /// Searches from a position on, which is empty at first. Gets [`EraseData::Records`].
    FindRecords(Keys, Vec<u8>),
    /// Gets [`EraseData::Images`].
    FindImages {
        /// The name of the table.
        table: String,
        /// The encoded partition keys.
        partition_keys: Vec<Bytes>,
        /// `None` for the first page.
        from: Option<ImageCursor>,
    },
    /// Applies [`Command::Erase`](crate::Command::Erase). Gets [`EraseData::Done`].
    Erase(Vec<Remnant>),
    /// Reads [`Remnant::LastWrites`] for a backup. Gets [`EraseData::LastWrites`]. Since cluster version 12.
    FindLastWrites(LastWritesQuery),
}

/// The answer to an [`EraseStep`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum EraseData {
    /// A page of the records.
    Records(RecordPage),
    /// A page of the streams.
    Images(ImagePage),
    /// The command is applied.
    Done,
    /// What the partition knows about the deletion, if anything.
    LastWrites(Option<LastWrites>),
}

/// A page of the search for records.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RecordPage {
    /// The records that have data, even if it is hidden: each remnant and item, and otherwise the first of each kind in a key.
    pub found: Vec<RecordKey>,
    /// The position of the next page, if there is one.
    pub next: Option<Vec<u8>>,
}

/// Answers a request, after the leader has applied the command that it needs.
pub(crate) fn answer(
    partition: PartitionId,
    partitions: u16,
    request: &EraseStep,
    store: &impl Read,
) -> Result<EraseData, StoreError> {
    match request {
        EraseStep::FindRecords(Keys::LostItems(table, partition_keys), from) => {
            find_lost_items(partition, table, partition_keys, from, store).map(EraseData::Records)
        }
        EraseStep::FindRecords(keys, from) => {
            find_records(partition, partitions, keys, from, store).map(EraseData::Records)
        }
        EraseStep::FindImages {
            table,
            partition_keys,
            from,
        } => find_images(partition, table, partition_keys, from.as_ref(), store)
            .map(EraseData::Images),
        EraseStep::Erase(_) => Ok(EraseData::Done),
        EraseStep::FindLastWrites(query) => {
            last_writes::find(partition, query, store).map(EraseData::LastWrites)
        }
    }
}

fn find_records(
    partition: PartitionId,
    partitions: u16,
    keys: &Keys,
    from: &[u8],
    store: &impl Read,
) -> Result<RecordPage, StoreError> {
    let mut named = Vec::new();
    if let Keys::Named(keys) = keys {
        named.extend(keys.iter().map(|it| stored_key(partition.records(), it)));
        named.sort_unstable();
    }

    let mut page = RecordPage::default();
    let (mut read, mut found_bytes) = (0, 0);
    walk(partition, partitions, from, store, |name, stored, _| {
        if read >= PAGE_RECORDS || page.found.len() >= PAGE_FOUND || found_bytes >= PAGE_FOUND_BYTES
        {
            page.next = Some(name.to_vec());
            return Ok(Next::Stop);
        }
        read += 1 + stored.len() / 1024;

        let (Some((prefix, element)), Some(key)) = (split_stored(name), RecordKey::of_stored(name))
        else {
            return Ok(Next::Record);
        };
        match keys {
            Keys::Named(_) => match named.get(named.partition_point(|it| **it < *prefix)) {
                None => return Ok(Next::Stop),
                Some(next) if next != prefix => return Ok(Next::From(next.clone())),
                Some(_) => {}
            },
            Keys::Prefix(wanted) if !has_prefix(partition, &key.key, wanted) => {
                return Ok(Next::after_key(prefix));
            }
            Keys::Prefix(_) | Keys::LostItems(..) => {}
        }

        let record = decode_value(ColumnFamily::Records, name, stored)?;
        let is_lost_item =
            partition.kind() == KeyspaceKind::Tables && matches!(record, Record::Conflict(_));
        if is_lost_item || !has_data(&key.element, &record) {
            return Ok(Next::Record);
        }

        let is_one_of_many =
            !key.element.is_remnant() && !matches!(key.element, Element::TableItem(_));
        found_bytes += key.size();
        page.found.push(key);

        // One write deletes all members or fields.
        let kind = element.first().filter(|_| is_one_of_many);
        let next_kind = kind.and_then(|tag| Span::prefix(&[prefix, &[*tag]].concat()).to);
        Ok(next_kind.map_or(Next::Record, Next::From))
    })?;
    Ok(page)
}

/// Conflicts outlive their table, whose earlier generations nobody knows. But each has an entry in the index of garbage, which is small.
fn find_lost_items(
    partition: PartitionId,
    table: &str,
    partition_keys: &[Bytes],
    from: &[u8],
    store: &impl Read,
) -> Result<RecordPage, StoreError> {
    let [index, ..] = names::timed_indexes(partition);
    let mut entries = names_in(
        ColumnFamily::Meta,
        &index.starting_at(from),
        PAGE_FOUND + 1,
        store,
    )?;

    let mut page = RecordPage::default();
    if entries.len() > PAGE_FOUND {
        page.next = entries.pop();
    }

    for name in entries.iter().filter_map(|it| names::record_of_garbage(it)) {
        let key =
            RecordKey::of_stored(name).filter(|it| matches!(it.element, Element::Conflict(_)));
        let is_wanted = |key: &RecordKey| {
            split_key(&key.key).is_some_and(|(of_table, _, partition_key)| {
                of_table == table && partition_keys.iter().any(|it| it == partition_key)
            })
        };

        if let Some(key) = key.filter(is_wanted)
            && let Some(record) = load(store, ColumnFamily::Records, name)?
            && has_data(&key.element, &record)
            && !page.found.contains(&key)
        {
            page.found.push(key);
        }
    }
    Ok(page)
}

fn has_prefix(partition: PartitionId, key: &Bytes, prefix: &[u8]) -> bool {
    if partition.kind() != KeyspaceKind::Redis {
        return key.starts_with(prefix);
    }

    let (_, client_key) = databases::client_key(key);
    client_key.starts_with(prefix) && !databases::is_internal(key)
}

fn has_data(element: &Element, record: &Record) -> bool {
    if let Record::Conflict(conflict) = record {
        return conflict.loser.value.is_some();
    }

    let is_hidden_update = matches!(record, Record::Latest(it) if it.stored_value().is_some());
    !element.is_about_life() && (is_hidden_update || record.marks().next().is_some())
}

/// Applies [`Command::Erase`](crate::Command::Erase).
pub(super) fn erase(
    data: &mut PartitionData,
    remnants: &[Remnant],
    store: &mut impl Store,
) -> Result<(), StoreError> {
    for remnant in remnants {
        match remnant {
            Remnant::Record(key) if matches!(key.element, Element::IdempotencyKey(_)) => {
                KeyUses::new(data).erase(key, store)?;
            }
            Remnant::Record(key) => erase_conflict(data, key, store)?,
            Remnant::Image(image) => Tables::new(data).erase_image(image, store)?,
            Remnant::LastWrites => last_writes::erase_values(data, store)?,
        }
    }
    Ok(())
}

/// Replaces a conflict by one that has expired, and has no value. That is its tombstone: it reaches the other regions as a change of this
/// one, wins there, and is collected.
fn erase_conflict(
    data: &mut PartitionData,
    key: &RecordKey,
    store: &mut impl Store,
) -> Result<(), StoreError> {
    let (Some(origin), Some(Record::Conflict(conflict))) =
        (data.state().origin, data.load(key, store)?)
    else {
        return Ok(());
    };
    if conflict.loser.value.is_none() {
        return Ok(());
    }

    let number = data.state().coverage.applied.get(origin) + 1;
    let dot = Dot { origin, number };
    let tombstone = Record::Conflict(Conflict {
        dot,
        expires: Wall(0),
        loser: Version {
            value: None,
            ..conflict.loser
        },
        ..conflict
    });

    data.replace(key, Some(&tombstone), Wall(0), store)?;
    let timestamp = data.state().closed_timestamp.next();
    data.append_own_change(dot, timestamp, vec![key.clone()], store);
    Ok(())
}
