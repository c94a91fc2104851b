//! The replicas that clients declare. A table is in all regions of its keyspace anyway, so a declaration only asserts that.
//!
//! A table shows only declared ones. Otherwise tools would try to remove the replicas that their files do not mention.

use serde_json::json;

use crate::parameters::{Json, Object, array, get, object, string};
use crate::{Description, Error, ErrorKind, Placement};

use super::context::Context;
use super::encryption;
use super::input::{check_length, choice, optional, required, variant};

/// The setting with the parameters of each replica, by the name of its region.
const REPLICAS: &str = "Replicas";
const CONSISTENCY: &str = "MultiRegionConsistency";
/// The member of a replica with the settings that it does not share with the table.
const OWN_SETTINGS: &str = "Settings";
/// The setting with the regions whose replicas `DeleteTable` has removed. A repeated call must not drop the table of the others.
const DELETED: &str = "DeletedReplicas";
/// The value for a region in that setting whose clients [no longer find the table](super::visibility). Release 0.5.0 wrote `true`, and
/// went on serving them. Applications may rely on that, so an upgrade alone must not take the table from them.
const HIDDEN: &str = "hidden";

#[derive(Clone, Copy)]
enum Change {
    Create,
    Update,
    Delete,
}

const CHANGES: [(&str, Change); 3] = [
    ("Create", Change::Create),
    ("Update", Change::Update),
    ("Delete", Change::Delete),
];

/// The regions of a keyspace, as one client sees them.
pub(super) struct Regions {
    placement: Placement,
    /// The client's region if the keyspace has it, or else the node's. Terraform asks one endpoint about all replicas.
    own: String,
    /// How the client spells it.
    own_spelling: String,
    /// Whether their volumes are encrypted.
    is_encrypted: bool,
}

impl Regions {
    pub(super) fn of(context: &Context<'_>) -> Self {
        let placement = context.coordinator.partitions().placement();
        let call = context.call;
        let (own, own_spelling) = match find(&placement, call.client_region) {
            Some(region) => (region, call.client_region),
            None => (call.region, call.region),
        };
        Self {
            own: own.to_owned(),
            own_spelling: own_spelling.to_owned(),
            placement,
            is_encrypted: context.coordinator.partitions().is_encrypted(),
        }
    }

    /// The region to name in the ARN of a table.
    pub(super) fn own_spelling(&self) -> &str {
        &self.own_spelling
    }

    /// The name of a region, as the client spells it if it is the client's.
    pub(super) fn spelling<'a>(&'a self, region: &'a str) -> &'a str {
        if region == self.own {
            &self.own_spelling
        } else {
            region
        }
    }

    /// Whether the client's region was added to the table of other regions, so that `DeleteTable` means only its replica.
    pub(super) fn is_added(&self, table: &Description) -> bool {
        let replicas = self.declared(table);
        if let Some(own) = replicas.get(&self.own) {
            return own.get(OWN_SETTINGS).is_some() && replicas.len() > 1;
        }

        self.is_deleted(table)
    }

    /// Whether `DeleteTable` has removed the replica of the client's region.
    pub(super) fn is_deleted(&self, table: &Description) -> bool {
        // Some region must remain that can drop the table.
        deleted(table).contains_key(&self.own) && self.keeping(table).next().is_some()
    }

    /// Whether the clients of this region no longer find the table.
    pub(super) fn hides(&self, table: &Description) -> bool {
        let mark = table.settings.get(DELETED).and_then(|it| it.get(&self.own));
        mark.is_some_and(|it| it == HIDDEN) && self.is_deleted(table)
    }

    /// Removes the replica of the client's region, and hides the table there.
    pub(super) fn delete_own(&self, table: &mut Description) {
        let mut replicas = self.declared(table);
        replicas.remove(&self.own);

        let mut deleted = deleted(table);
        deleted.insert(self.own.clone(), HIDDEN.into());
        store(table, replicas, deleted);
    }

    /// The error of `DeleteTable` if the replica [is deleted](Self::is_deleted).
    pub(super) fn already_deleted(&self) -> Error {
        let message = format!(
            "Requested resource not found: the replica in {} is deleted already. To delete the table everywhere, call DeleteTable in a region that has kept it",
            self.own_spelling
        );
        Error::new(ErrorKind::ResourceNotFound, message)
    }

    /// The error of `CreateTable` if a table has this name.
    pub(super) fn name_in_use(&self, name: &str, table: &Description) -> Error {
        let mut message = format!("Table already exists: {name}");
        if self.is_deleted(table) {
            let keeping = Vec::from_iter(self.keeping(table)).join(", ");
            let own = &self.own_spelling;
            message = format!(
                "{message}. Its replica in {own} is deleted, but these regions still have it: {keeping}. In one of them, add {own} again \
                 with the ReplicaUpdates of UpdateTable, or free the name with DeleteTable and \"SternaAllRegions\": true"
            );
        }
        Error::new(ErrorKind::ResourceInUse, message)
    }

    /// Applies the parameters of `UpdateTable`.
    pub(super) fn update(&self, table: &mut Description, request: &Object) -> Result<(), Error> {
        if let Some(level) = choice(request, CONSISTENCY, &["EVENTUAL", "STRONG"])? {
            if level == "STRONG" && !self.placement.is_strong {
                return Err(Error::validation(format!(
                    "Keyspace `{}` is not strong: put the table into one from `sterna keyspace create NAME --tables --strong`",
                    self.placement.keyspace
                )));
            }
            table.settings.insert(CONSISTENCY.to_owned(), level.into());
        }

        let Some(updates) = optional(request, "ReplicaUpdates", array)? else {
            return Ok(());
        };
        check_length("ReplicaUpdates", updates.len(), 1..=usize::MAX)?;

        let mut replicas = self.declared(table);
        if replicas.is_empty() {
            replicas.insert(self.own.clone(), json!({"RegionName": self.own_spelling}));
        }
        for update in updates {
            self.change(&mut replicas, object(update)?)?;
        }

        store(table, replicas, deleted(table));
        Ok(())
    }

    /// The members of a `TableDescription` about the other replicas.
    pub(super) fn describe(&self, table: &Description) -> Vec<(&'static str, Json)> {
        let mut others = self.declared(table);
        others.remove(&self.own);
        if others.is_empty() {
            return Vec::new();
        }

        for replica in others.values_mut().filter_map(Json::as_object_mut) {
            replica.remove(OWN_SETTINGS);
            if !self.is_encrypted {
                replica.remove(encryption::KEY);
            }
            replica.insert("ReplicaStatus".to_owned(), "ACTIVE".into());
            if let Some(class) = replica.remove("TableClassOverride") {
                replica.insert(
                    "ReplicaTableClassSummary".to_owned(),
                    json!({"TableClass": class}),
                );
            }
        }

        let mut members = vec![
            ("GlobalTableVersion", json!("2019.11.21")),
            (REPLICAS, others.into_values().collect()),
        ];
        members.extend(get(&table.settings, CONSISTENCY).map(|it| (CONSISTENCY, it.clone())));
        members
    }

    /// A setting that each added replica has by itself.
    pub(super) fn setting<'a>(&self, table: &'a Description, name: &str) -> Option<&'a Json> {
        let own = table
            .settings
            .get(REPLICAS)
            .and_then(|it| it.get(&self.own)?.get(OWN_SETTINGS)?.as_object());
        own.unwrap_or(&table.settings).get(name)
    }

    /// Changes such a setting.
    pub(super) fn set(&self, table: &mut Description, name: &str, value: Option<Json>) {
        let own = table.settings.get_mut(REPLICAS).and_then(|it| {
            it.get_mut(&self.own)?
                .get_mut(OWN_SETTINGS)?
                .as_object_mut()
        });
        let settings = match own {
            Some(own) => own,
            None => &mut table.settings,
        };

        settings.remove(name);
        settings.extend(value.map(|it| (name.to_owned(), it)));
    }

    /// The regions of the keyspace whose replicas `DeleteTable` has not removed.
    fn keeping(&self, table: &Description) -> impl Iterator<Item = &str> {
        let deleted = deleted(table);
        let regions = self.placement.regions.iter().map(String::as_str);
        regions.filter(move |it| !deleted.contains_key(*it))
    }

    /// The declared replicas whose regions the keyspace still has.
    fn declared(&self, table: &Description) -> Object {
        let stored = table.settings.get(REPLICAS).and_then(Json::as_object);
        let mut replicas = stored.cloned().unwrap_or_default();
        replicas.retain(|region, _| self.placement.regions.contains(region));
        replicas
    }

    fn change(&self, replicas: &mut Object, update: &Object) -> Result<(), Error> {
        let (change, parameters) = variant(update, &CHANGES)?;
        let name = required(parameters, "RegionName", string)?;
        let region = find(&self.placement, name).ok_or_else(|| self.lacks(name))?;

        match (
            change,
            replicas.get_mut(region).and_then(Json::as_object_mut),
        ) {
            (Change::Create, None) => {
                let mut replica = parameters.clone();
                replica.insert(OWN_SETTINGS.to_owned(), json!({}));
                replicas.insert(region.to_owned(), replica.into());
            }
            (Change::Update, Some(replica)) => replica.extend(parameters.clone()),
            (Change::Delete, Some(_)) => drop(replicas.remove(region)),
            // Terraform matches these two texts.
            (Change::Create, Some(_)) => {
                return Err(Error::validation(format!(
                    "Failed to create the replica in {name}, because one or more replicas already existed as tables"
                )));
            }
            (Change::Update | Change::Delete, None) => {
                return Err(Error::validation(format!(
                    "Replica specified in the Replica Update or Replica Delete action of the request was not found: {name}"
                )));
            }
        }
        Ok(())
    }

    fn lacks(&self, region: &str) -> Error {
        let Placement {
            keyspace, regions, ..
        } = &self.placement;
        let regions = regions.join(",");
        Error::validation(format!(
            "Keyspace `{keyspace}` is in {regions}, and not in {region}. If the cluster has that region, add it by its name there, as in \
             `sterna keyspace set {keyspace} --regions {regions},{region}`. Otherwise add its nodes first, with `sterna topology apply`"
        ))
    }
}

/// Whether `DeleteTable` has removed the replica of any region.
pub(super) fn has_deleted_replicas(table: &Description) -> bool {
    table.settings.contains_key(DELETED)
}

fn deleted(table: &Description) -> Object {
    let stored = table.settings.get(DELETED).and_then(Json::as_object);
    stored.cloned().unwrap_or_default()
}

fn store(table: &mut Description, replicas: Object, mut deleted: Object) {
    deleted.retain(|region, _| !replicas.contains_key(region));
    if deleted.is_empty() {
        table.settings.remove(DELETED);
    } else {
        table.settings.insert(DELETED.to_owned(), deleted.into());
    }

    if replicas.len() > 1 {
        table.settings.insert(REPLICAS.to_owned(), replicas.into());
    } else {
        table.settings.remove(REPLICAS);
        table.settings.remove(CONSISTENCY);
    }
}

/// The region with this name. Clients of AWS may add a number, as in `eu-west-1` for `eu-west`.
fn find<'a>(placement: &'a Placement, name: &str) -> Option<&'a str> {
    let named = |name: &str| placement.regions.iter().find(|it| *it == name);
    let stem = name
        .trim_end_matches(|it: char| it.is_ascii_digit())
        .strip_suffix('-');
    named(name).or_else(|| named(stem?)).map(String::as_str)
}
