//! A restore drops each table that it replaces, and creates it again. So it gets a new generation, and has only the backup's items.

use serde_json::{Value, json};
use sterna_tables::Description;
use sterna_wire::change_record::NewestTables;

use super::restore_target::Target;
use super::selection::Selection;
use crate::cli::{CommandError, Result};

/// The names of the selected tables in a keyspace. Fails if one is protected, or if its name would not become free after a drop.
pub(super) async fn to_drop(
    target: &Target<'_>,
    keys: &Selection,
    saved: &NewestTables,
) -> Result<Vec<String>> {
    let mut names = list(target).await?;
    names.retain(|name| {
        keys.has_key(0, name.as_bytes()) && !saved.lacks_definition(name.as_bytes())
    });
    for name in &names {
        let reply = call(target, "DescribeTable", name).await?;
        if reply.pointer("/Table/DeletionProtectionEnabled") == Some(&Value::Bool(true)) {
            return Err(CommandError::Stopped(format!(
                "table `{name}` is protected against deletion, perhaps by an earlier restore. Turn that off with `aws dynamodb \
                 update-table --table-name {name} --no-deletion-protection-enabled`, or restore to another keyspace with --as"
            )));
        }
    }
    if !names.is_empty() && !target.keyspace.strong {
        target.check_regions().await.map_err(|why| {
            CommandError::Stopped(format!(
                "{why}, and a table can be replaced only while all regions of `{}` are available",
                target.keyspace.name
            ))
        })?;
    }
    Ok(names)
}

/// Fails if a saved table is missing and cannot be created now. A node asks the deciding region before it says that a table is missing.
pub(super) async fn check_creatable(target: &Target<'_>, saved: &NewestTables) -> Result<()> {
    for (name, _) in saved
        .iter()
        .filter(|(_, table)| table.description.is_some())
    {
        let name = String::from_utf8_lossy(name);
        let reply = call(target, "DescribeTable", &name).await?;
        if reply.pointer("/Table/TableStatus").and_then(Value::as_str) == Some("DELETING") {
            return Err(CommandError::Stopped(format!(
                "table `{name}` is being deleted, and its name is free only when all regions are connected"
            )));
        }
    }
    Ok(())
}

/// Calls an operation for a table. The reply is `null` if there is none.
pub(super) async fn call(target: &Target<'_>, operation: &str, table: &str) -> Result<Value> {
    let (keyspace, request) = (&target.keyspace.name, json!({"TableName": table}));
    match target
        .client
        .call_dynamodb(keyspace, operation, &request)
        .await
    {
        Err(error) if error.is_code("ResourceNotFoundException") => Ok(Value::Null),
        reply => Ok(reply?),
    }
}

/// An error for each table whose items had reached the region of a backup before its definition.
pub(super) fn undefined(saved: &NewestTables) -> impl Iterator<Item = String> {
    let undefined = saved
        .iter()
        .filter(|(name, _)| saved.lacks_definition(name));
    undefined.map(|(name, _)| {
        format!(
            "table `{}` was so new that the backup lacks its definition: choose a later time",
            name.escape_ascii()
        )
    })
}

/// A line of notes for each table with a time to live.
pub(super) fn expiry_notes(saved: &NewestTables) -> String {
    let notes = saved.iter().filter_map(|(name, table)| {
        let description: Description =
            serde_json::from_str(table.description.as_ref()?.text()).ok()?;
        let (name, attribute) = (name.escape_ascii(), description.time_to_live?);
        Some(format!(
            "note: table `{name}` now deletes the items whose `{attribute}` has passed\n"
        ))
    });
    notes.collect()
}

async fn list(target: &Target<'_>) -> Result<Vec<String>> {
    let (keyspace, mut names) = (&target.keyspace.name, Vec::<String>::new());
    loop {
        let request = json!({"ExclusiveStartTableName": names.last()});
        let reply = target
            .client
            .call_dynamodb(keyspace, "ListTables", &request)
            .await?;
        let page = reply
            .get("TableNames")
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        names.extend(page.filter_map(Value::as_str).map(str::to_owned));
        if reply.get("LastEvaluatedTableName").is_none() {
            return Ok(names);
        }
    }
}
