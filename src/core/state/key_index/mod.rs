//! Indexes the keys that may be rare among the others, so that a listing need not read all records to find them.
//!
//! An HTTP partition has an entry for each counter, set and map, and for each key with conflicts. The entry counts the records, which also
//! gives the size of a collection. A Redis partition has one for each key outside database 0.
//!
//! Like [head rows](super::heads), the index is local to a replica, and changes no result. A replica builds it in the background for the
//! records of an earlier release. Until that is done, readers search as if there were none.

mod audit;
mod build;
mod read;

use serde::{Deserialize, Serialize};

use crate::model::databases::{DATABASES, client_key};
use crate::model::element::split_stored;
use crate::model::store::{ColumnFamily, Store, StoreError, decode_value, load, save};
use crate::{Collection, Element, KeyspaceKind, PartitionId, Read, Record};

use super::heads::{Converted, Presence};
use super::names;
use super::read::visible_counter;

pub(super) use audit::IndexAudit;
pub(super) use build::build;
pub(super) use read::{IndexedKeys, collection_size};

/// What an entry says about its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// It is in this database, which is not 0.
    Database(u8),
    Counter,
    Conflicts,
    Collection(Collection),
}

/// The value of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Counts {
    /// The records that are no tombstones. They may have expired, or a clear may hide them. An entry without any is deleted.
    live: u64,
    /// Those of them that have a version with a deadline.
    expiring: u64,
}

impl Kind {
    /// The entry that counts an element of an HTTP partition.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no listing searches for other elements"
    )]
    fn of_element(element: &Element) -> Option<Self> {
        match element {
            Element::Counter => Some(Self::Counter),
            Element::Conflict(_) => Some(Self::Conflicts),
            Element::Member(_) => Some(Self::Collection(Collection::Set)),
            Element::Field(_) | Element::FieldCounter(_) => Some(Self::Collection(Collection::Map)),
            _ => None,
        }
    }

    /// The entry of a key in a Redis partition.
    pub(super) fn of_redis_key(key: &bytes::Bytes) -> Option<Self> {
        Self::of_database(client_key(key).0)
    }

    pub(super) fn of_database(database: u8) -> Option<Self> {
        (1..DATABASES)
            .contains(&database)
            .then_some(Self::Database(database))
    }

    /// The name of the entry for a stored key.
    fn entry(self, partition: PartitionId, key: &[u8]) -> Vec<u8> {
        let tag = match self {
            Self::Database(database) => database,
            Self::Counter => b'c',
            Self::Conflicts => b'x',
            Self::Collection(Collection::Set) => b's',
            Self::Collection(Collection::Map) => b'm',
        };
        [&names::key_index(partition)[..], &[tag], key].concat()
    }
}

impl Counts {
    const ONE: Self = Self {
        live: 1,
        expiring: 0,
    };

    fn of(record: Option<&Record>) -> Self {
        let (is_live, expires) = match record {
            Some(Record::Siblings(siblings)) => {
                let values = || siblings.versions.iter().filter(|it| it.value.is_some());
                let expires = values().any(|it| it.expires.is_some());
                (values().next().is_some(), expires)
            }
            Some(Record::Counter(sums)) => (visible_counter(sums).is_some(), false),
            Some(Record::Conflict(_)) => (true, false),
            Some(Record::Latest(_) | Record::Clear(_) | Record::Expired(_)) | None => {
                (false, false)
            }
        };

        Self {
            live: is_live.into(),
            expiring: expires.into(),
        }
    }

    fn of_stored(name: &[u8], stored: &[u8]) -> Result<Self, StoreError> {
        let record = decode_value(ColumnFamily::Records, name, stored)?;
        Ok(Self::of(Some(&record)))
    }

    fn load(entry: &[u8], store: &(impl Read + ?Sized)) -> Result<Self, StoreError> {
        Ok(load(store, ColumnFamily::Meta, entry)?.unwrap_or_default())
    }

    fn save(self, entry: Vec<u8>, store: &mut (impl Store + ?Sized)) {
        if self.live == 0 {
            store.set(ColumnFamily::Meta, entry, None);
        } else {
            save(store, ColumnFamily::Meta, entry, &self);
        }
    }

    fn replace(self, before: Self, after: Self) -> Self {
        Self {
            live: (self.live + after.live).saturating_sub(before.live),
            expiring: (self.expiring + after.expiring).saturating_sub(before.expiring),
        }
    }
}

/// The records of a partition that the index covers.
pub(super) fn progress(
    partition: PartitionId,
    store: &(impl Read + ?Sized),
) -> Result<Converted, StoreError> {
    let stored = load(store, ColumnFamily::Meta, &names::key_index(partition))?;
    Ok(stored.unwrap_or(Converted::Nothing))
}

/// Follows the change of a record that the index covers.
pub(super) fn on_record_replaced(
    partition: PartitionId,
    (element, name): (&Element, &[u8]),
    before: Option<&[u8]>,
    after: Option<&Record>,
    store: &mut impl Store,
) -> Result<(), StoreError> {
    let kind = Kind::of_element(element).filter(|_| partition.kind() == KeyspaceKind::Http);
    let Some(kind) = kind else { return Ok(()) };
    let Some((key, _)) = split_stored(name) else {
        return Ok(());
    };

    let before = before.map(|stored| Counts::of_stored(name, stored));
    let before = before.transpose()?.unwrap_or_default();
    let after = Counts::of(after);

    if before != after {
        let entry = kind.entry(partition, key);
        let counts = Counts::load(&entry, store)?;
        counts.replace(before, after).save(entry, store);
    }
    Ok(())
}

/// Follows the presence of a Redis key. That needs no earlier entry, so it is right whether or not the index covers the key yet.
pub(super) fn on_presence_changed(
    partition: PartitionId,
    (kind, key): (Kind, &[u8]),
    [before, after]: [Presence; 2],
    store: &mut (impl Store + ?Sized),
) {
    if after == Presence::Absent {
        Counts::default().save(kind.entry(partition, key), store);
    } else if before == Presence::Absent {
        Counts::ONE.save(kind.entry(partition, key), store);
    }
}
