//! Finds the sample items in a model of NoSQL Workbench. A table has them itself, or in its facets.

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use sterna_tables::Value;
use sterna_wire::{RawJson, json_tree};

use super::document_table::{DocumentTable, Entry};
use super::plain_json::{self, type_tag};
use crate::format::Fields;

/// A table without its items, which are taken from the text.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ModelTable {
    table_name: String,
    #[serde(default, rename = "TableData")]
    _items: Vec<IgnoredAny>,
    #[serde(default)]
    table_facets: Vec<Facet>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Facet {
    facet_name: String,
    #[serde(default, rename = "TableData")]
    _items: Vec<IgnoredAny>,
}

/// The tables in the field `DataModel`.
pub(super) fn tables(model: RawJson<'_>) -> Result<Vec<DocumentTable>, String> {
    let tables: Vec<ModelTable> = serde_json::from_str(model.get()).map_err(|error| {
        // The position would be that in the field, and not in the file.
        let error = error.to_string();
        let reason = error.split(" at line ").next().unwrap_or_default();
        format!("`DataModel` is not as NoSQL Workbench writes it: {reason}")
    })?;

    let tables = tables
        .into_iter()
        .zip(model.elements())
        .map(|(table, json)| {
            let mut entries = entries_of(json, "the table");

            let facets = json
                .member("TableFacets")
                .into_iter()
                .flat_map(RawJson::elements);
            for (facet, json) in table.table_facets.iter().zip(facets) {
                let owner = format!("facet `{}`", facet.facet_name.escape_debug());
                entries.extend(entries_of(json, &owner));
            }

            DocumentTable {
                name: table.table_name,
                entries,
            }
        });
    Ok(tables.collect())
}

/// The items of a table or a facet.
fn entries_of(json: RawJson<'_>, owner: &str) -> Vec<Entry> {
    let items = json
        .member("TableData")
        .into_iter()
        .flat_map(RawJson::elements);

    let entries = (1_u64..).zip(items).map(|(number, item)| Entry {
        place: format!("item {number} of {owner}"),
        text: with_all_tags(item),
    });
    entries.collect()
}

/// Gives an item the type tags that its maps and lists lack.
fn with_all_tags(item: RawJson<'_>) -> Result<String, String> {
    let mut attributes = Vec::new();

    for (name, json) in Fields::read(item.get())?.0 {
        let repaired = repair(json).map_err(|why| format!("`{name}` cannot be stored: {why}"))?;
        let text = repaired.unwrap_or_else(|| json.get().to_owned());
        attributes.push(format!("{}:{text}", json!(name)));
    }
    Ok(format!("{{{}}}", attributes.join(",")))
}

/// The Workbench keeps the content of a map or list as its user has typed it. So models have plain JSON there, as in `{"M":{"x":1}}`, or
/// the tag once more, as in `{"M":{"M":{"x":{"N":"1"}}}}`. Returns `None` for all other values, which stay as they are.
fn repair(json: RawJson<'_>) -> Result<Option<String>, String> {
    let Some((tag @ ("M" | "L"), content)) = type_tag(json) else {
        return Ok(None);
    };
    if is_valid(json) {
        return Ok(None);
    }
    if type_tag(content).is_some_and(|(inner, _)| inner == tag) && is_valid(content) {
        return Ok(Some(content.get().to_owned()));
    }

    let members = if tag == "M" {
        let fields = Fields::read(content.get()).ok();
        fields.map(|it| Vec::from_iter(it.0.into_iter().map(|(_, member)| member)))
    } else {
        let is_list = content.get().starts_with('[');
        is_list.then(|| content.elements().collect())
    };

    // Beside a tag, a value without one is a mistake. The node names it.
    if members.is_none_or(|it| it.into_iter().any(|member| type_tag(member).is_some())) {
        return Ok(None);
    }
    Ok(Some(json!(plain_json::value(content)?).to_string()))
}

fn is_valid(json: RawJson<'_>) -> bool {
    json_tree::parse(json.get().as_bytes()).is_ok_and(|it| Value::from_json(&it).is_ok())
}
