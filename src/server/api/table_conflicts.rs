//! Shows the items that lost to concurrent writes as clients of DynamoDB know them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use serde_json::json;
use sterna_core::tables::ItemKey;
use sterna_core::{Conflict, Element, RecordKey};
use sterna_tables::{Item, KeySchema, Table};

use super::feed::{api_error, attempt};
use super::{Api, Error, NodeHandle, RequestContext};

impl<N: NodeHandle> Api<N> {
    /// Replaces stored keys by names such as `orders/ada/7`, and stored items by their JSON. Leaves out the items of dropped tables.
    pub(crate) async fn show_lost_items(
        &self,
        stored: Vec<(Bytes, Conflict)>,
        request: &RequestContext<'_>,
    ) -> Result<Vec<(Bytes, Conflict)>, Error> {
        let partitions = self.tables(request);
        let coordinator = partitions.coordinator(attempt());
        let mut tables: BTreeMap<String, Option<Table>> = BTreeMap::new();

        let mut shown = Vec::new();
        for (key, mut conflict) in stored {
            let record = RecordKey::new(key, Element::TableItem(Bytes::new()));
            let (name, generation, _) =
                ItemKey::of_record(&record).ok_or_else(Error::wrong_answer)?;
            let table = match tables.entry(name.to_owned()) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    new.insert(coordinator.own_table(name).await.map_err(api_error)?)
                }
            };

            if let Some(table) = table
                .as_ref()
                .filter(|it| it.reference().version.generation == generation)
                && let Some(item) = conflict.loser.value.as_deref().and_then(Item::decode)
            {
                conflict.loser.value = Some(Bytes::from(sterna_wire::json_tree::encode(&item)));
                shown.push((
                    name_of(&item, name, &table.description.key).into(),
                    conflict,
                ));
            }
        }
        Ok(shown)
    }
}

/// Slashes in the values are escaped, so that no two items have the same name.
fn name_of(item: &Item, table: &str, key: &KeySchema) -> String {
    let mut parts = vec![table.to_owned()];
    for value in key.names().iter().filter_map(|name| item.get(name)) {
        let typed = json!(value);
        let text = typed
            .get(value.type_name())
            .and_then(|it| it.as_str())
            .unwrap_or_default();
        parts.push(text.replace('%', "%25").replace('/', "%2F"));
    }
    parts.join("/")
}
