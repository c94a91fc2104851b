//! A restore drops each table that it replaces, and creates it again. So it gets a new generation, and has only the backup's items.

use std::io;

use serde_json::json;
use sterna_tables::Description;
use sterna_wire::Blob;
use sterna_wire::change_record::{ChangeRecord, NewestTables, TableChange};

use super::restore_target::Target;
use super::selection::Selection;
use crate::cli::transfer::feed::START;
use crate::cli::transfer::sender::Row;
use crate::cli::{CommandError, Result};

/// The rows that drop the selected tables of a keyspace. Fails if one is protected, or could not be created again.
pub(super) async fn drops(
    target: &Target<'_>,
    keys: &Selection,
    saved: &NewestTables,
) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (name, table) in present_tables(target, keys).await?.iter() {
        let Some(description) = table
            .description
            .as_ref()
            .filter(|_| !saved.lacks_definition(name))
        else {
            continue;
        };
        let description: Description =
            serde_json::from_str(description.text()).map_err(io::Error::from)?;
        if description.check_deletable().is_err() {
            return Err(CommandError::Stopped(format!(
                "nothing was changed: table `{}` is protected against deletion. Turn that off with UpdateTable, or restore to another \
                 keyspace, with --keyspace {} --as NAME",
                name.escape_ascii(),
                target.keyspace.name
            )));
        }
        let record = ChangeRecord::of_table(name, table.version.generation, TableChange::Drop);
        rows.push(Row {
            line: 0,
            key: Blob(name.clone()),
            item: json!(record).to_string(),
        });
    }
    if !rows.is_empty()
        && !target.keyspace.strong
        && let Some(why) = target.cut_off().await?
    {
        return Err(CommandError::Stopped(format!(
            "nothing was changed: {why}, and a table can be replaced only while all regions of `{}` are connected",
            target.keyspace.name
        )));
    }
    Ok(rows)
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

async fn present_tables(target: &Target<'_>, keys: &Selection) -> Result<NewestTables> {
    let mut tables = NewestTables::default();
    for parameters in keys.feed_parameters() {
        let mut feed = target.feed(START)?;
        feed.parameters = parameters;
        let mut is_current = false;
        while !is_current {
            let page = feed.next().await?;
            for text in &page.items {
                let record = serde_json::from_str(text.get()).map_err(io::Error::from)?;
                if keys.contains(&record) {
                    tables.add(0, &record);
                }
            }
            is_current = page.is_current;
        }
    }
    Ok(tables)
}
