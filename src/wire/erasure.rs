//! The JSON of `/v1/erasures`. The cluster and its backups remember salted hashes of the erased names, so that a restore can leave them out.

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::hmac;
use serde::{Deserialize, Serialize};

use crate::Blob;
use crate::change_record::{Change, ChangeRecord, TableChange};

/// The most keys or partition keys of one erasure.
pub const NAMES_MAX: usize = 1_000;

/// The body of `POST /v1/erasures/{keyspace}`. It has keys, a prefix, or a table with partition keys.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct EraseRequest {
    /// Keys, in all databases.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<Blob>,
    /// All keys that begin with this, in all databases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<Blob>,
    /// The name of a table.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    /// Each is a value in DynamoDB's JSON, or only its text.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub partition_keys: Vec<serde_json::Value>,
    /// [`EraseReply::next`] of the previous request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
}

/// The reply to an [`EraseRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EraseReply {
    /// The erasure is not complete until the same request, with this as `after`, gets a reply without it.
    pub next: Option<String>,
    /// How much is done.
    pub percent: u64,
    /// What has been erased so far.
    pub erased: Erased,
    /// The id of the complete erasure.
    pub id: Option<String>,
    /// When it was complete, in milliseconds since 1970.
    pub at_ms: Option<u64>,
    /// The regions that have the keyspace.
    pub regions: Vec<String>,
    /// What the complete erasure has not covered. `None` before its end, and if a node of release 0.6.0 has answered one of its requests.
    #[serde(default)]
    pub findings: Option<Findings>,
}

/// The reasons why a person's data may still exist after a complete erasure.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    /// The keys, the prefix or the partition keys under which nothing was stored.
    pub not_found: Vec<serde_json::Value>,
    /// The other keyspaces and tables that have data under one of the names.
    pub also_in: Vec<Place>,
    /// Those that could not be searched.
    pub unchecked: Vec<Unchecked>,
}

/// A keyspace, or one of its tables.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Place {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The name of the table.
    pub table: Option<String>,
}

/// A place that could not be searched for the names.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Unchecked {
    /// The place.
    #[serde(flatten)]
    pub place: Place,
    /// Why not, for people.
    pub reason: String,
}

/// What an erasure has found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Erased {
    /// Keys, or items of a table.
    pub keys: u64,
    /// Versions that had lost to concurrent ones.
    pub conflicts: u64,
    /// Records in the streams of all regions, which have lost their images.
    pub stream_images: u64,
    /// Those records keep the keys of the items until this time.
    pub stream_keys_until_ms: Option<u64>,
    /// How often the deletes were repeated, because a client had written under the names meanwhile.
    #[serde(default)]
    pub repeats: u64,
}

/// An erasure that has reached all regions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Erasure {
    /// Unique among all clusters. Ids sort by `at_ms`.
    pub id: String,
    /// The name of the keyspace.
    pub keyspace: String,
    /// At this time, in milliseconds since 1970, all regions had deleted the data.
    pub at_ms: u64,
    /// The salt of the hashes. The erasures of a cluster share it, so that a restore hashes each name once.
    pub salt: String,
    /// The hashes of the erased names.
    pub names: Vec<NameHash>,
}

/// A page of `GET /v1/erasures`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Erasures {
    /// The erasures, in the order of their ids.
    pub items: Vec<Erasure>,
    /// The value of `after` for the next page, if there is one.
    pub next: Option<String>,
    /// The number of erasures on all pages. An erasure from another region may arrive after one with a later id, which only this shows.
    pub total: u64,
}

/// What an erasure names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Name<'a> {
    /// A key, in all databases of its keyspace.
    Key(&'a [u8]),
    /// All keys that begin with these bytes, in all databases.
    Prefix(&'a [u8]),
    /// The items of a table with a partition key, which is in DynamoDB's JSON, exactly as the change feed writes it.
    Items {
        /// The name of the table.
        table: &'a [u8],
        /// The partition key.
        partition_key: &'a str,
    },
}

/// The hash of a [`Name`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NameHash {
    /// HMAC-SHA256 with the salt as its key, in hexadecimal.
    pub hash: String,
    /// The length of a prefix. Without it, a restore would have to hash every beginning of each key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix_bytes: Option<usize>,
}

impl Name<'_> {
    /// Hashes the name with a salt.
    pub fn hash(self, salt: &str) -> NameHash {
        let prefix_bytes = match self {
            Self::Prefix(prefix) => Some(prefix.len()),
            Self::Key(_) | Self::Items { .. } => None,
        };
        let hash = self.sign(&key_of(salt));

        NameHash { hash, prefix_bytes }
    }

    fn sign(self, key: &hmac::Key) -> String {
        // No name of a table has a zero byte, so different names never give the same text.
        let parts: &[&[u8]] = match self {
            Self::Key(name) => &[b"key\0", name],
            Self::Prefix(prefix) => &[b"prefix\0", prefix],
            Self::Items {
                table,
                partition_key,
            } => &[b"items\0", table, b"\0", partition_key.as_bytes()],
        };

        let mut context = hmac::Context::with_key(key);
        for part in parts {
            context.update(part);
        }
        data_encoding::HEXLOWER.encode(context.sign().as_ref())
    }
}

fn key_of(salt: &str) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, salt.as_bytes())
}

/// Recognises the change records that some erasures name.
#[derive(Debug, Default)]
pub struct ErasedNames {
    by_salt: BTreeMap<String, Hashes>,
}

#[derive(Debug)]
struct Hashes {
    key: hmac::Key,
    all: BTreeSet<String>,
    prefix_lengths: BTreeSet<usize>,
}

impl ErasedNames {
    /// Adds the names of an erasure.
    pub fn add(&mut self, erasure: &Erasure) {
        self.add_hashes(&erasure.salt, &erasure.names);
    }

    /// Adds names that were hashed with this salt.
    pub fn add_hashes(&mut self, salt: &str, names: &[NameHash]) {
        let entry = self.by_salt.entry(salt.to_owned());
        let hashes = entry.or_insert_with(|| Hashes {
            key: key_of(salt),
            all: BTreeSet::new(),
            prefix_lengths: BTreeSet::new(),
        });

        for name in names {
            hashes.all.insert(name.hash.clone());
            hashes.prefix_lengths.extend(name.prefix_bytes);
        }
    }

    /// Whether the record is about an erased key or item. The definition of a table never is.
    pub fn contains(&self, record: &ChangeRecord) -> bool {
        self.by_salt.values().any(|hashes| hashes.contains(record))
    }

    /// Whether this key is erased.
    pub fn contains_key(&self, key: &[u8]) -> bool {
        self.by_salt.values().any(|hashes| hashes.contains_key(key))
    }
}

impl Hashes {
    fn has(&self, name: Name<'_>) -> bool {
        self.all.contains(&name.sign(&self.key))
    }

    fn contains(&self, record: &ChangeRecord) -> bool {
        match &record.change {
            Change::Table(_, TableChange::Item(key, _)) => self.has(Name::Items {
                table: &record.key,
                partition_key: key.partition.text(),
            }),
            Change::Table(_, TableChange::Define(..) | TableChange::Drop) => false,
            Change::Put { .. } | Change::Expire(_) | Change::Delete(_) => {
                self.contains_key(&record.key)
            }
        }
    }

    fn contains_key(&self, key: &[u8]) -> bool {
        let lengths = self.prefix_lengths.iter();
        let mut prefixes = lengths.filter_map(|&length| key.get(..length));

        self.has(Name::Key(key)) || prefixes.any(|it| self.has(Name::Prefix(it)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change_record::{Deletion, Json, PrimaryKey};

    fn erased(salt: &str, names: &[Name<'_>]) -> Erasure {
        Erasure {
            id: "1".to_owned(),
            keyspace: "users".to_owned(),
            at_ms: 1,
            salt: salt.to_owned(),
            names: names.iter().map(|it| it.hash(salt)).collect(),
        }
    }

    fn key(name: &'static str) -> ChangeRecord {
        ChangeRecord {
            key: name.into(),
            database: 3,
            change: Change::Delete(Deletion::Key),
        }
    }

    fn item(table: &str, partition_key: &str) -> ChangeRecord {
        let key = PrimaryKey {
            partition: Json::of(&serde_json::json!({ "S": partition_key })),
            sort: None,
        };
        ChangeRecord::of_table(table.as_bytes(), 1, TableChange::Item(key, None))
    }

    #[test]
    fn exactly_the_erased_names_are_recognised_under_any_salt() {
        let items = Name::Items {
            table: b"orders",
            partition_key: r#"{"S":"ann"}"#,
        };
        let mut names = ErasedNames::default();
        names.add(&erased("one", &[Name::Key(b"ann"), items]));
        names.add(&erased("two", &[Name::Prefix(b"bob:")]));

        for name in ["ann", "bob:", "bob:cart"] {
            assert!(names.contains(&key(name)), "{name}");
        }
        for name in ["an", "anna", "bob", "bobby:"] {
            assert!(!names.contains(&key(name)), "{name}");
        }
        assert!(names.contains(&item("orders", "ann")));
        assert!(!names.contains(&item("orders", "anna")));
        assert!(!names.contains(&item("ann", "ann")));
    }

    #[test]
    fn a_hash_keeps_its_value_because_backups_store_it() {
        assert_eq!(
            Name::Key(b"ann").hash("salt").hash,
            "a564e9d333e94a6526df283675197f300deec6f6c1438a8ca6a67c9f49e17230"
        );
    }
}
