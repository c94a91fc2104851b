//! The options of keyspaces as a topology states them. Unlike their effective values, these also fit a cluster with other nodes.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::placement::KeyspaceOptions;

#[derive(Default, Deserialize)]
struct File {
    keyspace: Vec<KeyspaceOptions>,
}

/// The options with which each keyspace of a topology could be created again, by name. Empty if the text is no topology.
pub(crate) fn keyspace_options(topology: &str) -> BTreeMap<String, KeyspaceOptions> {
    let mut file: File = toml::from_str(topology).unwrap_or_default();

    let is_redis = |it: &&mut KeyspaceOptions| it.get("merge").is_some_and(|it| it == "redis");
    if let Some(first) = file.keyspace.iter_mut().find(is_redis) {
        first.insert("default".to_owned(), Value::Bool(true));
    }

    let mut by_name = BTreeMap::new();
    for mut options in file.keyspace {
        // Each cluster sets these itself.
        options.remove("generation");
        options.remove("first_id");

        if let Some(Value::String(name)) = options.remove("name") {
            by_name.insert(name, options);
        }
    }
    by_name
}
