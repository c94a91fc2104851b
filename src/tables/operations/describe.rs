//! DynamoDB's `TableDescription`.

use std::collections::BTreeMap;

use serde_json::json;
use sterna_core::tables::{IndexKey, TableRef};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::parameters::Json;
use crate::{Index, KeySchema, Status};

use super::settings;

pub(super) fn table_description(status: &Status, region: &str) -> Json {
    let (table, TableRef { name, version }) = (&status.table.description, status.table.reference());
    let arn = format!("arn:aws:dynamodb:{region}:000000000000:table/{name}");
    let created_micros = status.table.definition.created.0;
    let created = json!((created_micros / 1_000) as f64 / 1e3);
    let count = status.counts.get(&IndexKey::PRIMARY.id());
    let state = match count {
        _ if !version.is_live() => "DELETING",
        Some(_) => "ACTIVE",
        None => "UPDATING",
    };
    let mut members = settings::describe_table(table, &created);
    members.extend([
        ("TableName", json!(name)),
        ("TableArn", json!(arn)),
        ("TableId", table_id(name, created_micros).into()),
        ("TableStatus", state.into()),
        ("ItemCount", count.map_or(0, |it| it.items).into()),
        ("TableSizeBytes", count.map_or(0, |it| it.bytes).into()),
    ]);
    // As in DynamoDB, a table that is being deleted shows no schema.
    if !version.is_live() {
        return Json::from_iter(members);
    }
    let types = BTreeMap::from_iter(table.key_attributes().map(|it| (&it.name, it.kind.name())));
    let definition = |(name, kind)| json!({"AttributeName": name, "AttributeType": kind});
    members.extend([
        ("CreationDateTime", created),
        ("KeySchema", key_schema(&table.key)),
        (
            "AttributeDefinitions",
            types.into_iter().map(definition).collect(),
        ),
    ]);
    let mut lists: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for index in &table.indexes {
        let list = lists.entry(index.list_name()).or_default();
        list.push(index_description(index, status, &arn));
    }
    members.extend(lists.into_iter().map(|(name, list)| (name, list.into())));
    Json::from_iter(members)
}

fn index_description(index: &Index, status: &Status, table_arn: &str) -> Json {
    let count = status.counts.get(&index.key.index_key().id());
    let projection = match index.projection.as_deref() {
        None => json!({"ProjectionType": "ALL"}),
        Some([]) => json!({"ProjectionType": "KEYS_ONLY"}),
        Some(names) => json!({"ProjectionType": "INCLUDE", "NonKeyAttributes": names}),
    };
    let mut members = vec![
        ("IndexName", json!(index.name)),
        (
            "IndexArn",
            format!("{table_arn}/index/{}", index.name).into(),
        ),
        ("KeySchema", key_schema(&index.key)),
        ("Projection", projection),
        ("ItemCount", count.map_or(0, |it| it.items).into()),
        ("IndexSizeBytes", count.map_or(0, |it| it.bytes).into()),
    ];
    if !index.is_local {
        members.push(("IndexStatus", count.map_or("CREATING", |_| "ACTIVE").into()));
        members.extend(count.is_none().then_some(("Backfilling", Json::Bool(true))));
        members.extend(settings::describe_throughput(&index.settings));
    }
    Json::from_iter(members)
}

fn key_schema(key: &KeySchema) -> Json {
    let elements = key.attributes().zip(["HASH", "RANGE"]);
    Json::from_iter(elements.map(|(it, role)| json!({"AttributeName": it.name, "KeyType": role})))
}

/// An id in the form of a UUID.
fn table_id(name: &str, created_micros: u64) -> String {
    let mut id = format!(
        "{:032x}",
        xxh3_128_with_seed(name.as_bytes(), created_micros)
    );
    for position in [8, 13, 18, 23] {
        id.insert(position, '-');
    }
    id
}
