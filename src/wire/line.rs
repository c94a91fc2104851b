//! The form in which data leaves a cluster and comes back: exports, backups and the change feed have it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sterna_core::Wall;

use crate::{Blob, Utc};

/// What one part of a key has now. Lines that are written in their order, once or several times, lead to the same data.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Line {
    /// The key.
    pub key: Blob,
    /// Of Redis clients, unless it is 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<u8>,
    /// A field of a map.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<Blob>,
    /// A member of a set or sorted set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<Blob>,
    /// The position of an item in a list: these texts sort like the items.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// The id of an entry in a stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// A number for the region that has made the entry. Two regions may give the same id to different entries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<u32>,
    /// The value of the key, of the field, or of the item.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Blob>,
    /// Concurrent values, if there are several. The latest comes first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub siblings: Option<Vec<Blob>>,
    /// The value of the counter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counter: Option<i128>,
    /// The score of the member, as Redis writes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub score: Option<String>,
    /// The names and values of an entry in a stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entry: Option<Vec<Blob>>,
    /// When this expires, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    /// When the value was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timestamp: Option<String>,
    /// The region that has written it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// What there is no longer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<Deleted>,
}

impl Line {
    /// When what it has expires.
    ///
    /// # Errors
    /// `expires` is no time.
    pub fn expiry(&self) -> Result<Option<Wall>, LineError> {
        let parse = |text: &String| match text.parse() {
            Ok(Utc(at)) => Ok(at),
            Err(_) => Err(LineError::Time(text.clone())),
        };
        self.expires.as_ref().map(parse).transpose()
    }

    /// Whether it only says when a key of Redis clients expires, or that it no longer does.
    pub fn is_expiry(&self) -> bool {
        let has_data = self.value.is_some()
            || self.siblings.is_some()
            || self.counter.is_some()
            || self.member.is_some()
            || self.entry.is_some();
        self.deleted == Some(Deleted::Expiry) || self.expires.is_some() && !has_data
    }
}

/// Why a [`Line`] cannot be written.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LineError {
    /// It has too little, or parts that do not belong together.
    #[error(
        "the line does not say what its key has: it needs a value, siblings, a counter, a member, or what is deleted"
    )]
    Unclear,
    /// `expires` has this text.
    #[error("`{0}` is no time: write it like 2026-12-24T10:00:00.000Z")]
    Time(String),
    /// There is no such database.
    #[error("databases have numbers up to 15")]
    Database,
}

/// The lines that only say when a key of Redis clients expires. Whoever writes old lines must know of them in advance: a line whose
/// time has passed deletes its key, although a later line may give the key more time.
#[derive(Debug, Default)]
pub struct Renewals {
    lines: u64,
    /// For each key with its database, the number of the last such line.
    last: BTreeMap<(Option<u8>, Blob), u64>,
}

/// What to write of a line; see [`Renewals`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Renewed {
    /// The line as it is.
    Same,
    /// This one, which does not expire.
    WithoutExpiry(Box<Line>),
    /// Nothing.
    Skipped,
}

impl Renewals {
    /// Takes the next line.
    pub fn add(&mut self, line: &Line) {
        self.lines += 1;
        if line.is_expiry() {
            self.last
                .insert((line.database, line.key.clone()), self.lines);
        }
    }

    /// What to write of the line with this number, after all were added. Numbers begin with 1.
    pub fn renewed(&self, number: u64, line: &Line) -> Renewed {
        let last = self.last.get(&(line.database, line.key.clone()));
        if line.expires.is_none() || last.is_none_or(|last| number >= *last) {
            Renewed::Same
        } else if line.is_expiry() {
            Renewed::Skipped
        } else {
            Renewed::WithoutExpiry(Box::new(Line {
                expires: None,
                ..line.clone()
            }))
        }
    }
}

/// What a [`Line`] deletes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Deleted {
    /// The value of the key, or of the field.
    Value,
    /// The counter of the key, or of the field.
    Counter,
    /// All members of the set. Those that are still there follow.
    Set,
    /// All fields of the map. Those that are still there follow.
    Map,
    /// The member of the set or sorted set.
    Member,
    /// The item of the list.
    Item,
    /// The entry of the stream.
    Entry,
    /// The time at which the key would have expired.
    Expiry,
    /// Everything that the key has. What is still there follows.
    Key,
}

/// A page of `GET /v1/changes/{keyspace}`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Changes {
    /// What has changed, in order.
    pub items: Vec<Line>,
    /// The position after this page.
    pub next: String,
    /// Whether there is nothing more at present.
    pub is_current: bool,
    /// Whether there are more changes than the page had room for.
    #[serde(default)]
    pub is_behind: bool,
}

/// The body of `POST /v1/changes/{keyspace}`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NewLines {
    /// What to write, in order.
    pub items: Vec<Line>,
}
