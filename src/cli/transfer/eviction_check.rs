//! Finds and deletes incomplete collections after a bulk write to a cache.
//!
//! A cache may evict a collection between two of its records. The later records then create a key with only some of its elements.

use std::collections::{HashMap, HashSet};
use std::io;

use bytes::Bytes;
use serde_json::json;
use sterna_core::Consistency;
use sterna_wire::Blob;
use sterna_wire::change_record::{Change, ChangeRecord, Content, Deletion};
use sterna_wire::json::Evicts;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::feed::Feed;
use super::sender::{RecordError, Row, Sender};
use crate::cli::CommandError;

/// Elements with longer names are not tracked, because their deletions carry only an alias.
const NAME_BYTES_MAX: usize = 8 << 10;
/// A placeholder for refused elements. The feed never returns it, so its key counts as incomplete.
const REFUSED_PART: u64 = 0;

/// The collections that were written to a cache, if it may evict them.
pub(crate) struct Wholeness {
    evicts: Option<Evicts>,
    /// The elements of each collection. Both keys and elements are stored as hashes.
    parts: HashMap<u64, HashSet<u64>>,
    /// The key of each line number among the last rows.
    last_rows: HashMap<u64, u64>,
    /// Keys with a refused record, which are never deleted: they lack elements for another reason, or belong to another writer.
    spared: HashSet<u64>,
}

impl Wholeness {
    pub(crate) fn new(evicts: Option<Evicts>) -> Self {
        Self {
            evicts,
            parts: HashMap::new(),
            last_rows: HashMap::new(),
            spared: HashSet::new(),
        }
    }

    /// Notes rows that are about to be written, in their order.
    pub(crate) fn add(&mut self, rows: &[Row]) {
        self.last_rows.clear();
        if self.evicts.is_none() {
            return;
        }
        for row in rows {
            let Ok(line) = serde_json::from_str::<ChangeRecord>(&row.item) else {
                continue;
            };
            let key = key_of(&line);
            self.last_rows.insert(row.line, key);
            match &line.change {
                Change::Put {
                    content: Content::Value(_),
                    ..
                }
                | Change::Delete(Deletion::Key) => drop(self.parts.remove(&key)),
                Change::Put { expires: None, .. } if self.evicts == Some(Evicts::Expiring) => {}
                Change::Put { content, .. } => {
                    if let Some(part) = written_part(content) {
                        self.parts.entry(key).or_default().insert(part);
                    }
                }
                Change::Delete(deletion) => self.remove(key, deleted_part(deletion)),
                Change::Expire(_) => {}
            }
        }
    }

    /// Exempts the keys of these refused rows from deletion.
    pub(crate) fn spare(&mut self, errors: &[RecordError]) {
        self.spared.extend(self.keys_of(errors));
    }

    /// Marks the keys of these refused rows for deletion. Only a restore may do that, because it owns all keys that it writes.
    pub(crate) fn mark_incomplete(&mut self, errors: &[RecordError]) {
        for key in self.keys_of(errors) {
            self.parts.entry(key).or_default().insert(REFUSED_PART);
        }
    }

    fn keys_of(&self, errors: &[RecordError]) -> Vec<u64> {
        let keys = errors
            .iter()
            .filter_map(|(line, _)| self.last_rows.get(line));
        keys.copied().collect()
    }

    fn remove(&mut self, key: u64, part: Option<u64>) {
        if let Some((parts, part)) = self.parts.get_mut(&key).zip(part) {
            parts.remove(&part);
        }
    }

    /// Scans the cache with a feed at `START`, and deletes the keys that lack elements. Returns how many collections are then missing.
    pub(crate) async fn delete_incomplete(
        mut self,
        mut feed: Feed,
        sender: &Sender,
    ) -> Result<usize, CommandError> {
        self.parts
            .retain(|key, parts| !parts.is_empty() && !self.spared.contains(key));
        feed.catch_up(Consistency::Regional);
        let mut found: HashMap<u64, (u8, Bytes)> = HashMap::new();
        let mut is_current = self.parts.is_empty();
        while !is_current {
            let page = feed.next().await?;
            for text in &page.items {
                let line: ChangeRecord =
                    serde_json::from_str(text.get()).map_err(io::Error::from)?;
                let (key, part) = (key_of(&line), line.content().and_then(written_part));
                self.remove(key, part);
                match self.parts.get(&key) {
                    Some(lacking) if lacking.is_empty() => {
                        self.parts.remove(&key);
                        found.remove(&key);
                    }
                    Some(_) if part.is_some() => drop(found.insert(key, (line.database, line.key))),
                    Some(_) | None => {}
                }
            }
            is_current = page.is_current;
        }
        let rows = found.into_values().map(|(database, key)| Row {
            line: 0,
            key: Blob(key.clone()),
            item: json!(ChangeRecord {
                key,
                database,
                change: Change::Delete(Deletion::Key)
            })
            .to_string(),
        });
        match sender.send(rows.collect()).await?.pop() {
            Some((_, reason)) => Err(CommandError::Stopped(format!(
                "the cache has evicted a part of a key, and the rest cannot be deleted: {reason}"
            ))),
            None => Ok(self.parts.len()),
        }
    }
}

/// Words the result of [`Wholeness::delete_incomplete`] for the user.
pub(crate) fn describe_missing(count: usize) -> String {
    if count == 1 {
        return "1 collection is missing: the cache had no room for it, or it has expired".into();
    }
    format!("{count} collections are missing: the cache had no room for them, or they have expired")
}

fn key_of(line: &ChangeRecord) -> u64 {
    xxh3_64_with_seed(&line.key, line.database.into())
}

fn part_named(name: &[u8]) -> Option<u64> {
    (name.len() <= NAME_BYTES_MAX).then(|| xxh3_64(name))
}

fn written_part(content: &Content) -> Option<u64> {
    match content {
        Content::Field(name, _)
        | Content::FieldCounter(name, _)
        | Content::Member(name)
        | Content::Score(name, _) => part_named(name),
        Content::Item(position, _) => part_named(position.as_bytes()),
        Content::Entry(entry, ..) => part_named(entry.id.as_bytes()),
        Content::Value(_) | Content::Siblings(_) | Content::Counter(_) | Content::Group(..) => None,
    }
}

fn deleted_part(deletion: &Deletion) -> Option<u64> {
    match deletion {
        Deletion::Field(name) | Deletion::FieldCounter(name) | Deletion::Member(name) => {
            part_named(name)
        }
        Deletion::Item(position) => part_named(position.as_bytes()),
        Deletion::Entry(entry) => part_named(entry.id.as_bytes()),
        Deletion::Value
        | Deletion::Counter
        | Deletion::Group(_)
        | Deletion::Expiry
        | Deletion::Set
        | Deletion::Map
        | Deletion::Key => None,
    }
}
