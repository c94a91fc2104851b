//! Checks which tables a restore can replace, and drops tables.
//!
//! The saved tables themselves come back through [fills](super::fill).

use std::collections::BTreeSet;

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};
use sterna_command::{CommandError, Result};
use sterna_tables::Description;
use sterna_wire::change_record::{NewestTable, NewestTables};

use super::selection::Selection;
use super::target::Target;

/// Calls that are made at the same time. Each may take a round trip to another region.
const CONCURRENT_CALLS: usize = 32;
/// A name that no table is likely to have.
const UNUSED_NAME: &str = "sterna-restore.unused";

/// Fails if one of the selected tables is protected against deletion.
pub(super) async fn check_unprotected(
    target: &Target<'_>,
    keys: &Selection,
    saved: &NewestTables,
) -> Result<()> {
    let names = selected(target, keys, saved).await?;
    let replies = call_each(target, "DescribeTable", &names).await?;
    for (name, reply) in names.iter().zip(replies) {
        if reply.pointer("/Table/DeletionProtectionEnabled") == Some(&Value::Bool(true)) {
            return Err(CommandError::Stopped(format!(
                "table `{name}` is protected against deletion, perhaps by an earlier restore. Turn that off with `aws dynamodb \
                 update-table --endpoint-url URL --table-name {name} --no-deletion-protection-enabled`, or restore it beside the present \
                 one, with --as-table or --as"
            )));
        }
    }
    Ok(())
}

/// Fails if the saved tables cannot be created now. A fill can take any name, so only the deciding region must answer. A node asks that
/// region before it says that a table is missing.
pub(super) async fn check_creatable(target: &Target<'_>, saved: &NewestTables) -> Result<()> {
    if !saved_names(saved).is_empty() {
        call(target, "DescribeTable", UNUSED_NAME).await?;
    }
    Ok(())
}

/// Fails unless the backup has the table, and the cluster can restore it under another name.
pub(super) fn check_renamable(target: &Target<'_>, saved: &NewestTables) -> Result<()> {
    let problem = if !target.has_tables() {
        "--as-table is for keyspaces with tables: choose one with -k"
    } else if saved_names(saved).is_empty() {
        "the backup has no such table: check --key, or give a time at which the table existed with --at"
    } else {
        return Ok(());
    };
    Err(CommandError::usage(format!(
        "nothing was changed: {problem}"
    )))
}

/// Fails if a table has this name.
pub(super) async fn check_unused(target: &Target<'_>, name: &str) -> Result<()> {
    let reply = call(target, "DescribeTable", name).await?;
    let status = reply.pointer("/Table/TableStatus").and_then(Value::as_str);
    if status.is_none_or(|status| status == "DELETING") {
        return Ok(());
    }
    Err(CommandError::usage(format!(
        "nothing was changed: table `{name}` exists: choose another name, or add --replace"
    )))
}

/// Fails if a table that the switch would replace has items. A hidden table does not keep clients from taking its name.
pub(super) async fn check_still_empty(
    target: &Target<'_>,
    saved: &NewestTables,
    new_name: Option<&str>,
) -> Result<()> {
    let restored = new_name.map_or_else(|| saved_names(saved), |name| vec![name.to_owned()]);
    let mut taken = list(target).await?;
    taken.retain(|name| restored.binary_search(name).is_ok());

    let replies = call_each(target, "DescribeTable", &taken).await?;
    for (name, reply) in taken.iter().zip(replies) {
        if reply.pointer("/Table/ItemCount").and_then(Value::as_u64) > Some(0) {
            return Err(CommandError::Stopped(format!(
                "a client has created table `{name}` meanwhile, and only --replace deletes its items"
            )));
        }
    }
    Ok(())
}

/// The tables that the backup lacks, of those that the user has named and those that a prefix selects in the cluster.
pub(super) async fn unsaved(
    target: &Target<'_>,
    keys: &Selection,
    saved: &NewestTables,
) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::from_iter(selected(target, keys, saved).await?);
    if let Selection::Keys(_, named) = keys {
        names.extend(
            named
                .iter()
                .map(|it| String::from_utf8_lossy(it).into_owned()),
        );
    }

    for name in saved_names(saved) {
        names.remove(&name);
    }
    Ok(names)
}

/// Drops the selected tables that the backup lacks.
pub(super) async fn drop_unsaved(
    target: &Target<'_>,
    keys: &Selection,
    saved: &NewestTables,
) -> Result<()> {
    let kept = saved_names(saved);
    let mut names = selected(target, keys, saved).await?;
    names.retain(|name| kept.binary_search(name).is_err());
    call_each(target, "DeleteTable", &names).await.map(drop)
}

/// Calls an operation for a table. The reply is `null` if there is none.
async fn call(target: &Target<'_>, operation: &str, table: &str) -> Result<Value> {
    let keyspace = &target.keyspace.name;
    let request = json!({"TableName": table});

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
pub(super) fn expiry_notes(saved: &NewestTables, new_name: Option<&str>) -> String {
    let notes = saved.iter().filter_map(|(name, table)| {
        let name = new_name.map_or(&name[..], str::as_bytes).escape_ascii();
        let attribute = description_of(table)?.time_to_live?;
        Some(format!(
            "note: table `{name}` now deletes the items whose `{attribute}` has passed\n"
        ))
    });
    notes.collect()
}

/// `None` if the table is dropped, or is of a later release. The nodes judge such a description.
fn description_of(table: &NewestTable) -> Option<Description> {
    serde_json::from_str(table.description.as_ref()?.text()).ok()
}

/// The names of the tables that the backup has, in order.
pub(super) fn saved_names(saved: &NewestTables) -> Vec<String> {
    let defined = saved
        .iter()
        .filter(|(_, table)| table.description.is_some());
    defined
        .map(|(name, _)| String::from_utf8_lossy(name).into_owned())
        .collect()
}

/// The names of the present tables that the restore replaces or drops.
async fn selected(
    target: &Target<'_>,
    keys: &Selection,
    saved: &NewestTables,
) -> Result<Vec<String>> {
    let mut names = list(target).await?;
    names.retain(|name| {
        keys.has_key(0, name.as_bytes()) && !saved.lacks_definition(name.as_bytes())
    });
    Ok(names)
}

async fn call_each(target: &Target<'_>, operation: &str, tables: &[String]) -> Result<Vec<Value>> {
    let calls = Vec::from_iter(tables.iter().map(|table| call(target, operation, table)));
    stream::iter(calls)
        .buffered(CONCURRENT_CALLS)
        .try_collect()
        .await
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
