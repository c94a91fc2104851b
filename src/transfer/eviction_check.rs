//! Finds and deletes incomplete collections after a bulk write to a cache.
//!
//! A cache may evict a collection between two of its records. The later records then create a key with only some of its elements.

use std::collections::{HashMap, HashSet};
use std::io;

use bytes::Bytes;
use serde_json::json;
use sterna_command::{CommandError, Result, clock};
use sterna_core::Consistency;
use sterna_wire::Blob;
use sterna_wire::change_record::{Change, ChangeRecord, Content, Deletion};
use sterna_wire::json::Evicts;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::feed::Feed;
use super::sender::{RecordError, Row, Sender};

/// Elements with longer names are not tracked, because their deletions carry only an alias.
const NAME_BYTES_MAX: usize = 8 << 10;
/// A placeholder for refused elements. The feed never returns it, so its key counts as incomplete.
const REFUSED_ELEMENT: u64 = 0;

/// The collections that were written to a cache, if it may evict them.
pub struct EvictionCheck {
    evicts: Option<Evicts>,
    /// The elements of each collection. Both keys and elements are stored as hashes.
    elements: HashMap<u64, HashSet<u64>>,
    /// The key of each line number among the last rows.
    last_rows: HashMap<u64, u64>,
    /// Keys with a refused record, which are never deleted: they lack elements for another reason, or belong to another writer.
    exempt_keys: HashSet<u64>,
}

impl EvictionCheck {
    /// `evicts` is `None` for a keyspace that never evicts.
    pub fn new(evicts: Option<Evicts>) -> Self {
        Self {
            evicts,
            elements: HashMap::new(),
            last_rows: HashMap::new(),
            exempt_keys: HashSet::new(),
        }
    }

    /// Notes rows that are about to be written, in their order.
    pub fn add(&mut self, rows: &[Row]) {
        self.last_rows.clear();
        if self.evicts.is_none() {
            return;
        }

        let now = clock::wall();
        for row in rows {
            let Ok(record) = serde_json::from_str::<ChangeRecord>(&row.item) else {
                continue;
            };
            let key = key_hash(&record);
            self.last_rows.insert(row.line, key);
            match &record.change {
                Change::Put {
                    content: Content::Value(_),
                    ..
                }
                | Change::Delete(Deletion::Key) => drop(self.elements.remove(&key)),
                Change::Put { expires: None, .. } if self.evicts == Some(Evicts::Expiring) => {}
                // A collection that has expired in the file is not missing.
                Change::Put {
                    expires: Some(at), ..
                } if *at <= now => {}
                Change::Put { content, .. } => {
                    if let Some(element) = written_element(content) {
                        self.elements.entry(key).or_default().insert(element);
                    }
                }
                Change::Delete(deletion) => self.remove(key, deleted_element(deletion)),
                Change::Expire(_) | Change::Table(..) => {}
            }
        }
    }

    /// Exempts the keys of these refused rows from deletion.
    pub(crate) fn exempt(&mut self, errors: &[RecordError]) {
        self.exempt_keys.extend(self.keys_of(errors));
    }

    /// Marks the keys of these refused rows for deletion. Only a restore may do that, because it owns all keys that it writes.
    pub fn mark_incomplete(&mut self, errors: &[RecordError]) {
        for key in self.keys_of(errors) {
            self.elements
                .entry(key)
                .or_default()
                .insert(REFUSED_ELEMENT);
        }
    }

    fn keys_of(&self, errors: &[RecordError]) -> Vec<u64> {
        let keys = errors
            .iter()
            .filter_map(|(line, _)| self.last_rows.get(line));
        keys.copied().collect()
    }

    fn remove(&mut self, key: u64, element: Option<u64>) {
        if let Some((elements, element)) = self.elements.get_mut(&key).zip(element) {
            elements.remove(&element);
        }
    }

    /// Scans the cache with a feed at `START`, and deletes the keys that lack elements. Returns how many collections are then missing.
    pub async fn delete_incomplete(mut self, mut feed: Feed, sender: &Sender) -> Result<usize> {
        self.elements
            .retain(|key, elements| !elements.is_empty() && !self.exempt_keys.contains(key));
        feed.catch_up(Consistency::Regional);
        let mut found: HashMap<u64, (u8, Bytes)> = HashMap::new();
        let mut is_current = self.elements.is_empty();
        while !is_current {
            let page = feed.next().await?;
            for text in &page.items {
                let record: ChangeRecord =
                    serde_json::from_str(text.get()).map_err(io::Error::from)?;
                let (key, element) = (
                    key_hash(&record),
                    record.content().and_then(written_element),
                );
                self.remove(key, element);
                match self.elements.get(&key) {
                    Some(lacking) if lacking.is_empty() => {
                        self.elements.remove(&key);
                        found.remove(&key);
                    }
                    Some(_) if element.is_some() => {
                        drop(found.insert(key, (record.database, record.key)));
                    }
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
            None => Ok(self.elements.len()),
        }
    }
}

fn key_hash(record: &ChangeRecord) -> u64 {
    xxh3_64_with_seed(&record.key, record.database.into())
}

fn element_hash(name: &[u8]) -> Option<u64> {
    (name.len() <= NAME_BYTES_MAX).then(|| xxh3_64(name))
}

fn written_element(content: &Content) -> Option<u64> {
    match content {
        Content::Field(name, _)
        | Content::FieldCounter(name, _)
        | Content::Member(name)
        | Content::Score(name, _) => element_hash(name),
        Content::Item(position, _) => element_hash(position.as_bytes()),
        Content::Entry(entry, ..) => element_hash(entry.id.as_bytes()),
        // An expiring field may be missing without an eviction.
        Content::ExpiringField(..)
        | Content::Value(_)
        | Content::Siblings(_)
        | Content::Counter(_)
        | Content::Group(..) => None,
    }
}

fn deleted_element(deletion: &Deletion) -> Option<u64> {
    match deletion {
        Deletion::Field(name) | Deletion::FieldCounter(name) | Deletion::Member(name) => {
            element_hash(name)
        }
        Deletion::Item(position) => element_hash(position.as_bytes()),
        Deletion::Entry(entry) => element_hash(entry.id.as_bytes()),
        Deletion::Value
        | Deletion::Counter
        | Deletion::Group(_)
        | Deletion::Expiry
        | Deletion::Set
        | Deletion::Map
        | Deletion::Key => None,
    }
}
