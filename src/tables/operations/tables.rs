//! The operations that create, describe, change, drop and list tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use sterna_core::Span;
use sterna_core::tables::{Count, IndexKey};

use crate::coordinator::not_found;
use crate::parameters::{boolean, object, string};
use crate::{Description, Error, Freshness, Status, Table};

use super::context::Context;
use super::declaration;
use super::describe::table_description;
use super::encryption;
use super::input::{integer, optional, required};
use super::limits::{check_attribute_name, check_table_name};
use super::replicas::Regions;
use super::response::{Builder, Response};
use super::visibility::ALL_REGIONS;

/// The most names in a page of `ListTables`.
const NAMES_MAX: u32 = 100;

pub(super) async fn create(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let name = context.table_name(&request)?;
    let regions = Regions::of(context);
    let description = declaration::create(&request, &regions)?;

    // Applications that create their tables at each start must learn that one exists, whatever they declare.
    let partitions = context.coordinator.partitions();
    let change = |present: Option<Description>| match present {
        Some(table) => Err(regions.name_in_use(name, &table)),
        None => encryption::check(&request, partitions).map(|()| description.clone()),
    };
    let table = context.coordinator.define(name, &change).await?;
    context.ignored = declaration::ignored(&request);

    // The first indexes need no backfill.
    let indexes = table.definition.schema.indexes.iter().map(IndexKey::id);
    let counts = indexes
        .chain([IndexKey::PRIMARY.id()])
        .map(|id| (id, Count::default()))
        .collect();
    Ok(respond(
        context,
        "TableDescription",
        &Status { table, counts },
    ))
}

pub(super) async fn describe(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let name = context.table_name(&request)?;
    let status = context.status(name).await?;
    Ok(respond(context, "Table", &status))
}

pub(super) async fn update(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let name = context.table_name(&request)?;
    let regions = Regions::of(context);

    let partitions = context.coordinator.partitions();
    let edit = |table: &mut Description| {
        encryption::check(&request, partitions)?;
        declaration::update(table, &request, &regions)
    };
    let table = context.alter(name, &edit).await?;
    context.ignored = declaration::ignored(&request);

    // The change has succeeded, even if a partition does not report its sizes.
    let counts = context
        .coordinator
        .status(name)
        .await
        .map(|it| it.counts)
        .unwrap_or_default();
    Ok(respond(
        context,
        "TableDescription",
        &Status { table, counts },
    ))
}

pub(super) async fn delete(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let name = context.table_name(&request)?;
    let regions = Regions::of(context);

    // A restore drops whole tables, and says so in this parameter.
    let is_everywhere = optional(&request, ALL_REGIONS, boolean)?.unwrap_or(false);

    let is_wanted = |table: &Table| {
        if !is_everywhere && regions.is_deleted(&table.description) {
            return Ok(false);
        }

        table.description.check_deletable()?;
        Ok(is_everywhere || !regions.is_added(&table.description))
    };

    let Some(table) = context.coordinator.drop_table(name, is_wanted).await? else {
        let description = json!({"TableName": name, "TableStatus": "DELETING"});
        return Ok(Response::of(&json!({"TableDescription": description})));
    };
    let table = if table.reference().version.is_live() {
        delete_replica(context, &regions, &table).await?
    } else {
        Arc::new(table)
    };

    let counts = BTreeMap::new();
    Ok(respond(
        context,
        "TableDescription",
        &Status { table, counts },
    ))
}

/// Removes the replica of the client's region from a table that the deciding region has just reported.
async fn delete_replica(
    context: &Context<'_>,
    regions: &Regions,
    table: &Table,
) -> Result<Arc<Table>, Error> {
    let name = &table.reference().name;
    let change = |present: Option<Description>| {
        let mut description = present.ok_or_else(|| not_found(name))?;
        regions.delete_own(&mut description);
        Ok(description)
    };

    // A repeated call is refused only afterwards. So it still hides a replica that an earlier release has deleted, and it brings the
    // definition to this region if the first call has failed to. Otherwise the client's waiter would go on finding the table.
    let changed = context.coordinator.define(name, &change).await?;
    if regions.is_deleted(&table.description) && !context.coordinator.has_defined(table) {
        return Err(regions.already_deleted());
    }
    Ok(changed)
}

pub(super) async fn list(context: &Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let limit = integer(&request, "Limit", 1..=NAMES_MAX)?.unwrap_or(NAMES_MAX) as usize;
    let start = optional(&request, "ExclusiveStartTableName", string)?;
    start.map(check_table_name).transpose()?;

    // Hidden tables take no place in the page.
    let mut after = start.map(str::to_owned);
    let mut names = Vec::new();
    while names.len() <= limit {
        let mut span = Span::prefix(context.prefix());
        if let Some(after) = &after {
            span = span.after(after.as_bytes());
        }

        let found = context.coordinator.table_names(span, limit + 1).await?;
        let is_end = found.len() <= limit;
        after = found.last().cloned();

        let shown = context.without_hidden(found, String::as_str, Freshness::Consistent);
        names.extend(shown.await?);
        if is_end {
            break;
        }
    }

    let has_more = names.len() > limit;
    names.truncate(limit);
    Ok(Builder::new()
        .with("TableNames", &names)
        .with_optional("LastEvaluatedTableName", names.last().filter(|_| has_more))
        .finish())
}

/// Unlike DynamoDB, this accepts a call that changes nothing: some libraries send one whenever they start.
pub(super) async fn update_time_to_live(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let name = context.table_name(&request)?;
    let specification = required(&request, "TimeToLiveSpecification", object)?;
    let attribute = required(specification, "AttributeName", string)?;
    let is_enabled = required(specification, "Enabled", boolean)?;
    check_attribute_name(attribute)?;
    let edit = |table: &mut Description| {
        if let Some(other) = table.time_to_live.as_ref().filter(|it| *it != attribute) {
            return Err(Error::validation(format!(
                "TimeToLive is active on a different AttributeName: {other}"
            )));
        }
        table.time_to_live = is_enabled.then(|| attribute.to_owned());
        Ok(())
    };
    context.alter(name, &edit).await?;
    Ok(Response::of(
        &json!({"TimeToLiveSpecification": specification}),
    ))
}

pub(super) async fn describe_time_to_live(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let name = context.table_name(&request)?;
    let status = context.status(name).await?;
    let description = match &status.table.description.time_to_live {
        Some(name) => json!({"TimeToLiveStatus": "ENABLED", "AttributeName": name}),
        None => json!({"TimeToLiveStatus": "DISABLED"}),
    };
    Ok(Response::of(&json!({"TimeToLiveDescription": description})))
}

fn respond(context: &Context<'_>, member: &str, status: &Status) -> Response {
    Response::of(&json!({member: table_description(status, context)}))
}
