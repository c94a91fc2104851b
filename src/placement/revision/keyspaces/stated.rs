//! The options of keyspaces as a topology states them. Unlike their effective values, these also fit a cluster with other nodes.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::file::migrate::lift_text;
use crate::{KeyspaceOptions, Topology};

#[derive(Default, Deserialize)]
struct File {
    keyspace: Vec<KeyspaceOptions>,
}

/// The options with which each keyspace of a stored topology could be created again, by name. Empty if the text is no topology.
pub fn keyspace_options(topology: &str) -> BTreeMap<String, KeyspaceOptions> {
    let mut file: File = toml::from_str(&lift_text(topology)).unwrap_or_default();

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

/// Adds the defaults that depend on the version and the upgrades of a cluster, which another cluster might not have.
pub fn with_kept_defaults(
    mut by_name: BTreeMap<String, KeyspaceOptions>,
    topology: &Topology,
) -> BTreeMap<String, KeyspaceOptions> {
    for keyspace in &topology.keyspaces {
        let Some(options) = by_name.get_mut(&keyspace.name) else {
            continue;
        };

        if let Some(whole_sets) = keyspace.whole_sets {
            options.insert("whole_sets".to_owned(), Value::Bool(whole_sets));
        }
        if keyspace.is_confined() {
            options.insert("confined".to_owned(), Value::Bool(true));
        }
    }
    by_name
}

/// The keyspaces that have grown, with the ids that they began with.
pub fn first_ids(topology: &Topology) -> BTreeMap<String, u32> {
    let grown = topology.keyspaces.iter().filter(|it| it.has_grown());
    grown.map(|it| (it.name.clone(), it.first_id.0)).collect()
}
