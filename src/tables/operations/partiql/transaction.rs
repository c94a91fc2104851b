//! `ExecuteTransaction`, which runs as `TransactGetItems` or as `TransactWriteItems`.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::operations::capacity::{Capacity, TRANSACTION_FACTOR};
use crate::operations::context::Context;
use crate::operations::get::read_cancellation;
use crate::operations::input::{
    TRANSACTION_ITEMS_MAX, check_distinct, check_length, optional, parse, required,
};
use crate::operations::response::{Builder, EncodedItem, Response};
use crate::operations::write::{Reason, cancel_early, cancellation_for, check_size, token_id};
use crate::parameters::{Json, array, object, string};
use crate::partiql::{Body, Select, Write};
use crate::{Error, Freshness, Snapshot};

use super::TRANSACTION;
use super::entry::{Entry, Found, check_not_mixed};

pub(in crate::operations) async fn transaction(
    context: &mut Context<'_>,
) -> Result<Response, Error> {
    let request = parse(context.call.body)?;
    let capacity = Capacity::of(&request)?;
    let token = optional(&request, "ClientRequestToken", string)?
        .map(|token| token_id(context.call.caller, token))
        .transpose()?;
    let statements = required(&request, TRANSACTION, array)?;
    check_length(TRANSACTION, statements.len(), 1..=TRANSACTION_ITEMS_MAX)?;

    let mut entries = Vec::new();
    for statement in statements {
        entries.push(Entry::new(context, object(statement)?)?);
    }
    drop(request);
    check_not_mixed(entries.iter())?;

    let (mut selects, mut writes) = (Vec::new(), Vec::new());
    for entry in &entries {
        match &entry.body {
            Body::Select(select) => selects.push((entry, select)),
            Body::Write(write) => writes.push((entry, write)),
        }
    }

    if writes.is_empty() {
        read(context, &selects, capacity).await
    } else {
        write(context, &writes, token, capacity).await
    }
}

async fn read(
    context: &Context<'_>,
    selects: &[(&Entry, &Select)],
    mut capacity: Capacity,
) -> Result<Response, Error> {
    let mut keys = Vec::new();
    for (entry, _) in selects {
        let table = context.table(&entry.table).await?;
        keys.push(entry.read_key(context, &table)?);
    }
    check_distinct(&keys)?;

    let items = match context.coordinator.snapshot(keys).await? {
        Snapshot::Items(items) => items,
        Snapshot::Conflict(conflicts) => return read_cancellation(&conflicts),
    };

    let mut responses = Vec::new();
    for ((entry, select), stored) in selects.iter().zip(items) {
        let Found { item, units } = Found::new(select, stored, Freshness::Consistent)?;
        capacity.add(&entry.table, units * TRANSACTION_FACTOR);
        responses.push(BTreeMap::from_iter(
            item.map(|item| ("Item", EncodedItem::of(&item))),
        ));
    }
    Ok(Builder::new()
        .with("Responses", &responses)
        .with_optional("ConsumedCapacity", capacity.of_tables())
        .finish())
}

async fn write(
    context: &mut Context<'_>,
    writes: &[(&Entry, &Write)],
    token: Option<u128>,
    mut capacity: Capacity,
) -> Result<Response, Error> {
    if writes.iter().any(|(_, it)| it.return_values.is_some()) {
        return Err(Error::validation(
            "RETURNING clause is not supported in ExecuteTransaction",
        ));
    }

    let (mut actions, mut tables, mut hash) = (Vec::new(), Vec::new(), 0);
    for (entry, write) in writes {
        let checked = entry.action(context, write, &capacity).await;
        let (action, table) =
            checked.map_err(|error| cancel_early(context, error, actions.len(), writes.len()))?;

        actions.push(action);
        tables.push(table);
        hash = xxh3_64_with_seed(&entry.hash.to_be_bytes(), hash);
    }
    check_distinct(actions.iter().map(|it| (&it.table, &it.key)))?;
    check_size(&actions)?;

    let token = token.map(|id| (id, hash));
    let results = context.coordinator.write(actions, token).await?;

    if results.iter().any(|it| !it.is_done()) {
        let mut reasons = Vec::new();
        for ((entry, _), result) in writes.iter().zip(&results) {
            reasons.push(if entry.is_insert() {
                Reason::of_insert(result)?
            } else {
                Reason::of(result)?
            });
        }
        return Ok(cancellation_for(&reasons));
    }

    for (table, result) in tables.iter().zip(&results) {
        capacity.add_write(table, result, TRANSACTION_FACTOR);
    }
    Ok(Builder::new()
        .with("Responses", &Json::Array(Vec::new()))
        .with_optional("ConsumedCapacity", capacity.of_tables())
        .finish())
}
