//! `GetItem`, `BatchGetItem` and `TransactGetItems`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use sterna_core::tables::{ActionResult, ItemKey, TableRef};

use crate::parameters::{Json, Object, array, object};
use crate::{Error, Freshness, Item, Projection, ReadExpressions, ReadKind, Snapshot, Table};

use super::capacity::{Capacity, TRANSACTION_FACTOR, read_units};
use super::context::Context;
use super::input::{
    self, TRANSACTION_ITEMS_MAX, check_distinct, check_length, parse, primary_key, required,
};
use super::response::{Builder, EncodedItem, Response, decode};
use super::write::{NO_REASON, cancellation};

/// The most keys in a batch.
pub(super) const BATCH_KEYS_MAX: usize = 100;

pub(super) async fn item(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = parse(context.call.body)?;
    let (mut capacity, name) = (Capacity::of(&request)?, context.table_name(&request)?);
    let key = required(&request, "Key", Item::from_json)?;
    let source = Source::new(context, name, &request).await?;
    drop(request);
    let found = context
        .coordinator
        .get(source.key(context, &key)?, source.freshness)
        .await?;
    let (item, units) = source.project(found)?;
    capacity.add(source.name(), units);
    Ok(Builder::new()
        .with_optional("Item", item)
        .with_optional("ConsumedCapacity", capacity.of_table())
        .finish())
}

pub(super) async fn batch(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = parse(context.call.body)?;
    let mut capacity = Capacity::of(&request)?;
    let (mut sources, mut keys, mut freshness) = (Vec::new(), Vec::new(), Freshness::Default);
    let tables = required(&request, "RequestItems", object)?;
    check_length("RequestItems", tables.len(), 1..=BATCH_KEYS_MAX)?;
    for (label, entry) in tables {
        let (name, entry) = (context.resolve(label)?, object(entry)?);
        let wanted = required(entry, "Keys", array)?;
        check_length("Keys", wanted.len(), 1..=BATCH_KEYS_MAX)?;
        check_length(
            "RequestItems",
            keys.len() + wanted.len(),
            1..=BATCH_KEYS_MAX,
        )?;
        let source = Source::new(context, name, entry).await?;
        if source.freshness == Freshness::Consistent {
            freshness = source.freshness;
        }
        let first = keys.len();
        for key in wanted {
            keys.push(source.key(context, &Item::from_json(key)?)?);
        }
        sources.push((label.clone(), source, first..keys.len()));
    }
    check_distinct(&keys)?;
    drop(request);
    let count = keys.len();
    let mut found = context.coordinator.get_batch(keys, freshness).await?;
    let rest = if found.len() < count {
        unprocessed(context.call.body, &found)?
    } else {
        Object::new()
    };
    let mut responses: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (label, source, indexes) in sources {
        let items = responses.entry(label).or_default();
        for stored in indexes.filter_map(|index| found.remove(&index)) {
            let (item, units) = source.project(stored)?;
            capacity.add(source.name(), units);
            items.extend(item.as_ref().map(EncodedItem::of));
        }
    }
    Ok(Builder::new()
        .with("Responses", &responses)
        .with("UnprocessedKeys", &rest)
        .with_optional("ConsumedCapacity", capacity.of_tables())
        .finish())
}

/// The `RequestItems` of a batch, without the keys that were read.
fn unprocessed(body: &[u8], found: &BTreeMap<usize, Option<Bytes>>) -> Result<Object, Error> {
    let mut tables = required(&parse(body)?, "RequestItems", object)?.clone();
    let mut are_read = (0..).map(|index| found.contains_key(&index));
    tables.retain(|_, entry| {
        let Some(Json::Array(keys)) = entry.get_mut("Keys") else {
            return false;
        };
        keys.retain(|_| are_read.next() == Some(false));
        !keys.is_empty()
    });
    Ok(tables)
}

pub(super) async fn transaction(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = parse(context.call.body)?;
    let (mut capacity, freshness) = (Capacity::of(&request)?, Freshness::Consistent);
    let entries = required(&request, "TransactItems", array)?;
    check_length("TransactItems", entries.len(), 1..=TRANSACTION_ITEMS_MAX)?;
    let (mut sources, mut keys) = (Vec::new(), Vec::new());
    for entry in entries {
        let entry = required(object(entry)?, "Get", object)?;
        let name = context.table_name(entry)?;
        let source = Source::new(context, name, entry).await?;
        keys.push(source.key(context, &required(entry, "Key", Item::from_json)?)?);
        sources.push(Source {
            freshness,
            ..source
        });
    }
    check_distinct(&keys)?;
    drop(request);
    let found = match context.coordinator.snapshot(keys).await? {
        Snapshot::Items(found) => found,
        Snapshot::Conflict(conflicts) => return read_cancellation(&conflicts),
    };
    let mut responses = Vec::new();
    for (source, stored) in sources.iter().zip(found) {
        let (item, units) = source.project(stored)?;
        capacity.add(source.name(), units * TRANSACTION_FACTOR);
        responses.push(BTreeMap::from_iter(
            item.map(|item| ("Item", EncodedItem::of(&item))),
        ));
    }
    Ok(Builder::new()
        .with("Responses", &responses)
        .with_optional("ConsumedCapacity", capacity.of_tables())
        .finish())
}

/// The response for a snapshot that has failed. `conflicts` says for each item whether a writer was in the way.
pub(super) fn read_cancellation(conflicts: &[bool]) -> Result<Response, Error> {
    let reason = |has_conflict: &bool| {
        if *has_conflict {
            ActionResult::Conflict
        } else {
            NO_REASON
        }
    };
    cancellation(&Vec::from_iter(conflicts.iter().map(reason)))
}

/// A table, and how to read its items.
struct Source {
    table: Arc<Table>,
    projection: Option<Projection>,
    freshness: Freshness,
}

impl Source {
    async fn new(context: &Context<'_>, name: &str, request: &Object) -> Result<Self, Error> {
        let projection = ReadExpressions::parse(request, ReadKind::Get)?.projection;
        let freshness = input::freshness(request)?;
        let table = context.table(name).await?;
        Ok(Self {
            table,
            projection,
            freshness,
        })
    }

    fn name(&self) -> &str {
        &self.table.reference().name
    }

    /// Encodes the key of an item that the client reads, and counts that read.
    fn key(&self, context: &Context<'_>, key: &Item) -> Result<(TableRef, ItemKey), Error> {
        let encoded = primary_key(&self.table, key)?;
        context.coordinator.partitions().on_item(&self.table, key);
        Ok((self.table.reference().clone(), encoded))
    }

    /// What the client gets of an item, and the units of capacity.
    fn project(&self, stored: Option<Bytes>) -> Result<(Option<Item>, f64), Error> {
        let item = stored.map(|it| decode(&it)).transpose()?;
        let units = read_units(item.as_ref().map_or(0, Item::size), self.freshness);
        Ok(match &self.projection {
            Some(projection) => (item.map(|it| projection.apply(&it)), units),
            None => (item, units),
        })
    }
}
