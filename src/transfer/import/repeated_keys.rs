//! Notices items with the key of an earlier one, so that an import can explain why its table has fewer items than its file.

use std::collections::HashSet;

use sterna_wire::change_record::{Change, ChangeRecord, Json, TableChange};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::tables::row_key;

/// The hashes of this many keys take about 75 MB.
const KEYS_MAX: usize = 7_000_000;

#[derive(Default)]
pub(super) struct RepeatedKeys {
    hashes: HashSet<u64>,
    count: u64,
    example: Option<String>,
}

impl RepeatedKeys {
    pub(super) fn add(&mut self, record: &ChangeRecord, line: u64) {
        let Change::Table(_, TableChange::Item(key, _)) = &record.change else {
            return;
        };
        let sort = key.sort.as_ref().map_or("", Json::text);
        let hash = xxh3_64_with_seed(sort.as_bytes(), xxh3_64(key.partition.text().as_bytes()));

        if self.hashes.contains(&hash) {
            self.count += 1;
            self.example.get_or_insert_with(|| {
                format!(
                    "{:?} in line {line}",
                    String::from_utf8_lossy(&row_key(record))
                )
            });
        } else if self.hashes.len() < KEYS_MAX {
            self.hashes.insert(hash);
        }
    }

    pub(super) fn note(&self) -> Option<String> {
        let example = self.example.as_ref()?;
        let bound = if self.hashes.len() < KEYS_MAX {
            ""
        } else {
            "at least "
        };

        Some(format!(
            "records with the same key as an earlier one: {bound}{}, such as {example}. The table has the last of each. If all should stay, it needs another key",
            self.count
        ))
    }
}
