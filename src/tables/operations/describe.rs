//! DynamoDB's `TableDescription`.

use std::collections::BTreeMap;

use serde_json::json;
use sterna_core::Wall;
use sterna_core::tables::{Definition, IndexKey, StreamId, TableRef};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::parameters::Json;
use crate::{Index, IndexKeySchema, Status};

use super::context::Context;
use super::encryption;
use super::replicas::Regions;
use super::settings;
use super::streams::names;

pub(super) fn table_description(status: &Status, context: &Context<'_>) -> Json {
    let regions = Regions::of(context);
    let (table, TableRef { name, version }) = (&status.table.description, status.table.reference());
    let arn = table_arn(name, regions.own_spelling());
    let created_micros = status.table.definition.created.0;
    let created = seconds(status.table.definition.created);
    let count = status.counts.get(&IndexKey::PRIMARY.id());
    let state = match count {
        _ if !version.is_live() => "DELETING",
        Some(_) => "ACTIVE",
        None => "UPDATING",
    };
    let mut members = settings::describe_table(table, &created);
    members.extend(encryption::describe(
        table,
        context.coordinator.partitions(),
    ));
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
        ("KeySchema", key_schema(&table.key.names())),
        (
            "AttributeDefinitions",
            types.into_iter().map(definition).collect(),
        ),
    ]);
    members.extend(stream_members(
        &status.table.definition,
        context.stream_region(),
    ));
    members.extend(regions.describe(table));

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
        ("KeySchema", index_key_schema(&index.key)),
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

/// The `KeySchema` of a primary key.
pub(super) fn key_schema(names: &[String]) -> Json {
    let elements = names.iter().zip(["HASH", "RANGE"]);
    Json::from_iter(elements.map(|(name, role)| key_element(name, role)))
}

fn index_key_schema(key: &IndexKeySchema) -> Json {
    let partition = key.partition.iter().map(|it| key_element(&it.name, "HASH"));
    let sort = key.sort.iter().map(|it| key_element(&it.name, "RANGE"));
    Json::from_iter(partition.chain(sort))
}

fn key_element(name: &str, role: &str) -> Json {
    json!({"AttributeName": name, "KeyType": role})
}

pub(super) fn table_arn(name: &str, region: &str) -> String {
    format!("arn:aws:dynamodb:{region}:000000000000:table/{name}")
}

/// A time as DynamoDB writes it.
pub(super) fn seconds(at: Wall) -> Json {
    json!((at.0 / 1_000) as f64 / 1e3)
}

fn stream_members(definition: &Definition, region: &str) -> Vec<(&'static str, Json)> {
    let Some(spec) = &definition.schema.stream else {
        return Vec::new();
    };
    let stream = StreamId {
        table: definition.table.name.clone(),
        created: spec.created,
    };

    let mut members = vec![
        ("LatestStreamArn", names::arn(&stream, region).into()),
        ("LatestStreamLabel", names::label(&stream).into()),
    ];
    if spec.is_enabled {
        members.push((
            "StreamSpecification",
            json!({"StreamEnabled": true, "StreamViewType": spec.view}),
        ));
    }
    members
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
