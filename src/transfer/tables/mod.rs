//! What restores, imports and exports share for tables.

pub(crate) mod scan;

use bytes::Bytes;
use serde_json::json;
use sterna_command::merge_policy::policy_of;
use sterna_placement::MergePolicy;
use sterna_wire::Blob;
use sterna_wire::change_record::{Change, ChangeRecord, NewestTables, TableChange};
use sterna_wire::json::Status;

use super::feed::find_keyspace;
use super::sender::Row;

/// The keyspace in which clients of DynamoDB have their tables by default.
pub const DEFAULT_KEYSPACE: &str = "tables";

/// Whether this is a keyspace for tables.
pub fn has_tables(status: &Status, keyspace: &str) -> bool {
    find_keyspace(status, keyspace)
        .is_ok_and(|keyspace| policy_of(keyspace) == Some(MergePolicy::Tables))
}

/// The key of a record's [`Row`]. Each item has its own, such as `orders/ada/7`, so that a table is written by concurrent requests.
pub fn row_key(record: &ChangeRecord) -> Bytes {
    let Change::Table(_, TableChange::Item(key, _)) = &record.change else {
        return record.key.clone();
    };
    let mut parts = vec![&record.key[..]];
    for value in [&key.partition].into_iter().chain(&key.sort) {
        let (_type, payload) = value.text().split_once(':').unwrap_or_default();
        parts.push(payload.trim_matches([' ', '"', '}']).as_bytes());
    }
    parts.join(&b'/').into()
}

/// The rows that create tables. They must be written before any item.
pub fn definitions(tables: &NewestTables) -> Vec<Row> {
    let rows = tables.iter().filter_map(|(name, table)| {
        let change = TableChange::Define(table.version.revision, table.description.clone()?);
        let item = json!(ChangeRecord::of_table(
            name,
            table.version.generation,
            change
        ))
        .to_string();
        Some(Row {
            line: table.number,
            key: Blob(name.clone()),
            item,
        })
    });
    rows.collect()
}
