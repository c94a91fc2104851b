//! The declaration that a table is encrypted. Only the volumes of the nodes can make that true.
//!
//! A stored declaration may come from the backup of another cluster, or outlast `encrypted_volumes`. It stays, but is shown only while it is
//! true. The exception is one that a release before 0.7.0 has stored: the data of earlier releases reads as it was written.

use serde_json::json;

use crate::parameters::{Json, Object};
use crate::{Description, Error, Partitions};

use super::settings;

/// The member with the key of a table or a replica.
pub(super) const KEY: &str = "KMSMasterKeyId";

/// The member that marks a stored declaration as made under this rule.
const NEEDS_VOLUMES: &str = "SternaNeedsVolumes";

/// The form in which a table keeps the `SSESpecification` of a request.
pub(super) fn to_stored(specification: &Json) -> Json {
    let mut members = specification.as_object().cloned().unwrap_or_default();
    members.insert(NEEDS_VOLUMES.to_owned(), Json::Bool(true));
    Json::Object(members)
}

/// Refuses a request of `CreateTable` or `UpdateTable` that declares encryption, unless the keyspace has it.
pub(super) fn check(request: &Object, partitions: &dyn Partitions) -> Result<(), Error> {
    let is_declared = settings::encryption(request).is_some() || names_key_of_replica(request);
    if !is_declared || partitions.is_encrypted() {
        return Ok(());
    }

    Err(Error::validation(
        "Sterna does not encrypt tables itself, and this cluster does not declare encrypted volumes. Put the data directories of all \
         nodes on encrypted volumes, and set `encrypted_volumes = true` at the top of the topology file. Or leave out \
         SSESpecification and KMSMasterKeyId",
    ))
}

/// The member `SSEDescription` of a `TableDescription`, if the table has declared encryption and the keyspace has it.
pub(super) fn describe(
    table: &Description,
    partitions: &dyn Partitions,
) -> Option<(&'static str, Json)> {
    let specification = settings::encryption(&table.settings)?;
    if specification.get(NEEDS_VOLUMES).is_some() && !partitions.is_encrypted() {
        return None;
    }

    let kind = specification.get("SSEType").cloned();
    let mut description = vec![
        ("Status", json!("ENABLED")),
        ("SSEType", kind.unwrap_or(json!("KMS"))),
    ];

    let key = specification.get(KEY).cloned();
    description.extend(key.map(|it| ("KMSMasterKeyArn", it)));

    Some(("SSEDescription", Json::from_iter(description)))
}

fn names_key_of_replica(request: &Object) -> bool {
    let updates = request.get("ReplicaUpdates").and_then(Json::as_array);
    let updates = updates.into_iter().flatten().filter_map(Json::as_object);

    let mut replicas = updates.flat_map(Object::values);
    replicas.any(|it| it.get(KEY).is_some_and(Json::is_string))
}
