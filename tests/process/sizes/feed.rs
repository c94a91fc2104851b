//! A reader of the change feed that keeps a copy of a keyspace.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde_json::Value;

use crate::harness::{ProcessCluster, until};

/// Several times as many as the largest sweep needs.
const PAGES_MAX: usize = 30_000;

pub(super) struct FeedReader {
    keyspace: &'static str,
    position: String,
    /// The records by key and element. An item of a table counts as a key.
    copy: BTreeMap<String, BTreeMap<Vec<u8>, Record>>,
}

#[derive(Deserialize)]
struct Page {
    items: Vec<Record>,
    next: String,
    is_current: bool,
}

/// The fields of a change record that a restore keeps.
#[derive(Deserialize, PartialEq)]
struct Record {
    key: String,
    #[serde(default, alias = "member", alias = "field", alias = "at", alias = "id")]
    element: Value,
    #[serde(
        default,
        alias = "counter",
        alias = "score",
        alias = "entry",
        alias = "item"
    )]
    value: Value,
    partition_key: Option<Value>,
    field_expires: Option<String>,
    deleted: Option<String>,
}

impl FeedReader {
    /// Reads all that a keyspace has.
    pub(super) async fn start(
        cluster: &ProcessCluster,
        node: &str,
        keyspace: &'static str,
    ) -> Self {
        let mut reader = Self {
            keyspace,
            position: "start".to_owned(),
            copy: BTreeMap::new(),
        };
        reader.catch_up(cluster, node).await;
        reader
    }

    /// Reads the changes since the last call. Panics if the position is lost.
    pub(super) async fn catch_up(&mut self, cluster: &ProcessCluster, node: &str) {
        // The time limit is for each page, because a sweep leaves millions of records.
        let mut is_current = false;
        for _ in 0..PAGES_MAX {
            until("the reader gets on", async || {
                let Some(page) = self.next_page(cluster, node) else {
                    return false;
                };
                let has_moved = page.next != self.position;

                for record in page.items {
                    self.apply(record);
                }
                self.position = page.next;
                is_current = page.is_current;

                has_moved || is_current
            })
            .await;

            if is_current {
                return;
            }
        }
        panic!("the feed of {} does not end", self.keyspace);
    }

    /// `None` if the node cannot answer now.
    fn next_page(&self, cluster: &ProcessCluster, node: &str) -> Option<Page> {
        let path = format!(
            "/v1/changes/{}?limit=10000&after={}",
            self.keyspace, self.position
        );
        let head = format!("GET {path}\nsterna-timeout: 60s\nsterna-consistency: regional");

        let response = cluster.http(node, &head, "");
        if response.status == 503 {
            println!("the feed of {node}: {}", response.body);
            return None;
        }
        Some(serde_json::from_str(&response.success().body).unwrap())
    }

    /// The number of records whose key begins with `prefix`.
    pub(super) fn count(&self, prefix: &str) -> usize {
        let keys = self.copy.iter().filter(|(key, _)| key.starts_with(prefix));
        keys.map(|(_, records)| records.len()).sum()
    }

    /// A key in which two copies differ. Its records may be too large to print.
    pub(super) fn difference<'a>(&'a self, other: &'a Self) -> Option<&'a String> {
        let mut keys = self.copy.keys().chain(other.copy.keys());
        keys.find(|key| self.copy.get(*key) != other.copy.get(*key))
    }

    fn apply(&mut self, record: Record) {
        let key = match &record.partition_key {
            Some(id) => id["S"].as_str().unwrap().to_owned(),
            None => record.key.clone(),
        };
        let element = element_id(&record.element);

        let records = self.copy.entry(key.clone()).or_default();
        match record.deleted.as_deref() {
            None => drop(records.insert(element, record)),
            Some("key" | "set" | "map") => records.clear(),
            Some("expiry") => {}
            Some(_) => drop(records.remove(&element)),
        }

        if records.is_empty() {
            self.copy.remove(&key);
        }
    }
}

/// The SHA-256 of an element's name, because the feed has only that when a long member is removed. No other name here is binary.
fn element_id(name: &Value) -> Vec<u8> {
    if let Some(encoded) = name["b64"].as_str() {
        let bytes = BASE64_STANDARD.decode(encoded).unwrap();
        return bytes[bytes.len() - SHA256_OUTPUT_LEN..].to_vec();
    }

    digest(&SHA256, name.as_str().unwrap_or_default().as_bytes())
        .as_ref()
        .to_vec()
}
