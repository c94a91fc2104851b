//! Keyspaces in a running cluster: changes by command, and what the cluster decides about them whatever a file says.
//!
//! Both are edits of the topology's text, so the stored text alone says which keyspaces there are:
//! - The first Redis keyspace is the *default* one, for clients that choose none. It stays first when a file has another order.
//! - A keyspace that takes the name of a dropped one gets a `generation`, and with it a new id.
//! - A keyspace that has grown keeps its `partitions` when a file has fewer, and has a `first_id`.

mod drops;
mod stated;

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use sterna_core::Feature;
use toml_edit::{Array, Value};

use crate::file::document::{Document, without_units};
use crate::revision::traffic::BY_CAP_COMMAND;
use crate::{
    ChangeEntry, ChangeError, Keyspace, KeyspaceOptions, MergePolicy, Revision, Topology,
    TopologyError,
};

pub use stated::{first_ids, keyspace_options, with_kept_defaults};

/// A file can bring a dropped keyspace back for this long. After an hour its data is deleted.
pub(crate) const UNDO_MAX_MS: u64 = 50 * 60_000;
/// Follows the author of a change by command. The previous release accepts no further field in the history.
const BY_COMMAND: &str = " (keyspace command)";

/// A change of one keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeyspaceChange {
    /// Creates it, without data.
    Create(KeyspaceOptions),
    /// Changes some of its options.
    Set(KeyspaceOptions),
    /// Drops it.
    Drop,
}

impl ChangeEntry {
    /// Whether `sterna keyspace` or `sterna cap` made the change. The operators' topology files may then lack it.
    pub fn is_by_command(&self) -> bool {
        self.by.ends_with(BY_COMMAND) || self.by.ends_with(BY_CAP_COMMAND)
    }

    /// Whether the change has finished an upgrade, and so may have written options that the operators' files lack.
    pub fn is_upgrade(&self) -> bool {
        let first = self.changes.first();
        first.is_some_and(|line| line.starts_with("finish the upgrade"))
    }
}

/// The options `generation` and `first_id`, which the cluster sets.
type IdOptions = (Option<u64>, Option<u32>);

impl Keyspace {
    fn id_options(&self) -> IdOptions {
        (self.generation, self.has_grown().then_some(self.first_id.0))
    }
}

impl Topology {
    /// The keyspace of Redis clients that choose none, and whose token names none.
    pub fn default_keyspace(&self) -> Option<&Keyspace> {
        self.keyspaces
            .iter()
            .find(|it| it.merge == MergePolicy::Redis)
    }

    /// A keyspace for Redis clients by its name.
    pub fn redis_keyspace(&self, name: &str) -> Option<&Keyspace> {
        self.keyspace_named(name)
            .filter(|it| it.merge == MergePolicy::Redis)
    }
}

/// Rewrites a new topology file so that the default keyspace and the generations stay as they are. Units become plain numbers.
///
/// # Errors
/// The text has a mistake.
pub fn keep_keyspaces(file: &str, text: &str, present: &Topology) -> Result<String, TopologyError> {
    let text = without_units(file, text)?;
    let next = Topology::parse(file, &text)?;
    let text = with_grown_partitions(text, &next, present)?;
    let text = with_ids(text, &next, |it| {
        // The generation of a keyspace that the cluster lacks chooses which drop the file undoes.
        let known = present.keyspace_named(&it.name).unwrap_or(it);
        Ok::<_, TopologyError>(known.id_options())
    })?;
    match present
        .default_keyspace()
        .and_then(|it| next.redis_keyspace(&it.name))
    {
        Some(default) => with_default(text, &next, &default.name),
        None => Ok(text),
    }
}

/// Raises `partitions` in the text of `topology` to what the keyspaces of `present` have grown to.
fn with_grown_partitions(
    mut text: String,
    topology: &Topology,
    present: &Topology,
) -> Result<String, TopologyError> {
    for keyspace in &topology.keyspaces {
        if let Some(old) = present.keyspace_named(&keyspace.name)
            && old.has_grown()
            && old.own_partitions > keyspace.own_partitions
        {
            let count = old.own_partitions.map(|it| i64::from(it).into());
            let mut document = Document::parse(&text)?;
            document.set(&keyspace.name, "partitions", count);
            text = document.to_string();
        }
    }
    Ok(text)
}

/// Sets the [`IdOptions`] of each keyspace in the text of `topology`.
fn with_ids<E: From<TopologyError>>(
    mut text: String,
    topology: &Topology,
    options: impl Fn(&Keyspace) -> Result<IdOptions, E>,
) -> Result<String, E> {
    for keyspace in &topology.keyspaces {
        let wanted @ (generation, first_id) = options(keyspace)?;
        if wanted != keyspace.id_options() {
            let (mut document, name) = (Document::parse(&text)?, &keyspace.name);
            document.set(
                name,
                "generation",
                generation.map(|it| it.cast_signed().into()),
            );
            document.set(name, "first_id", first_id.map(|it| i64::from(it).into()));
            text = document.to_string();
        }
    }
    Ok(text)
}

/// Makes a Redis keyspace the default one in the text of `topology`.
fn with_default(text: String, topology: &Topology, name: &str) -> Result<String, TopologyError> {
    let Some(first) = topology.default_keyspace().filter(|it| it.name != name) else {
        return Ok(text);
    };
    let mut document = Document::parse(&text)?;
    document.swap(&first.name, name);
    Ok(document.to_string())
}

/// Converts the value of an option. `None` if no option has such values.
fn to_toml(value: &Json) -> Option<Value> {
    match value {
        Json::Bool(flag) => Some((*flag).into()),
        Json::Number(number) => number.as_i64().map(Value::from),
        Json::String(text) => Some(text.into()),
        Json::Array(items) => Some(
            items
                .iter()
                .map(Json::as_str)
                .collect::<Option<Array>>()?
                .into(),
        ),
        Json::Null | Json::Object(_) => None,
    }
}

impl Revision {
    /// The next revision, in which one keyspace is created, changed or dropped. This revision if it has these options already.
    ///
    /// # Errors
    /// An option is wrong, or the cluster cannot change like this.
    pub fn change_keyspace(
        &self,
        name: &str,
        change: KeyspaceChange,
        mut entry: ChangeEntry,
    ) -> Result<Self, ChangeError> {
        entry.by += BY_COMMAND;
        let before = Topology::parse("topology", &self.text)?;
        let text = self.edited(&before, name, change);
        self.after_command(text.and_then(|text| self.change_to("the keyspace", text, entry)))
    }

    /// Adapts the result of a change to a command, which may be repeated, and has no file.
    pub(crate) fn after_command(
        &self,
        result: Result<Self, ChangeError>,
    ) -> Result<Self, ChangeError> {
        match result {
            Err(ChangeError::Same) => Ok(self.clone()),
            // The user has no file, so a line number would not help.
            Err(ChangeError::Invalid(error)) => Err(ChangeError::Impossible(error.message)),
            changed => changed,
        }
    }

    /// The text of the topology after a change of one keyspace.
    fn edited(
        &self,
        before: &Topology,
        name: &str,
        change: KeyspaceChange,
    ) -> Result<String, ChangeError> {
        let refuse = |why: &str| {
            ChangeError::Impossible(format!("keyspace `{}` {why}", name.escape_debug()))
        };
        let mut document = Document::parse(&self.text)?;
        let mut options = match (change, before.keyspace_named(name)) {
            (KeyspaceChange::Create(_), Some(_)) => {
                return Err(refuse(
                    "exists: change it with `sterna keyspace set`, or drop it first",
                ));
            }
            (KeyspaceChange::Create(options), None) => {
                document.add(name);
                self.for_new_keyspace(before, options)
            }
            (_, None) => return Err(refuse("does not exist: see `sterna keyspace list`")),
            (KeyspaceChange::Set(options), Some(_)) => options,
            (KeyspaceChange::Drop, Some(_)) if before.keyspaces.len() == 1 => {
                return Err(refuse("is the only one: create another first"));
            }
            (KeyspaceChange::Drop, Some(_)) => {
                document.remove(name);
                return Ok(document.to_string());
            }
        };
        let default = options.remove("default");
        // A keyspace without a limit evicts nothing.
        if options.get("max_bytes").is_some_and(Json::is_null) {
            options.entry("eviction").or_insert(Json::Null);
            // `false` stays, because it may overrule the default of an upgraded cache.
            if before.keyspace_named(name).and_then(|it| it.whole_sets) == Some(true) {
                options.entry("whole_sets").or_insert(Json::Null);
            }
        }
        for (option, value) in &options {
            let converted = to_toml(value);
            if matches!(option.as_str(), "name" | "generation" | "first_id")
                || converted.is_none() && !value.is_null()
            {
                return Err(refuse(&format!(
                    "cannot have {value} as its `{}`",
                    option.escape_debug()
                )));
            }
            document.set(name, option, converted);
        }
        let text = without_units("topology", &document.to_string())?;
        let next = Topology::parse("topology", &text)?;
        match default {
            None => Ok(text),
            Some(Json::Bool(true)) if next.redis_keyspace(name).is_some() => {
                Ok(with_default(text, &next, name)?)
            }
            Some(Json::Bool(true)) => Err(refuse(
                "is not for Redis clients, so it cannot be their default",
            )),
            Some(_) => Err(refuse(
                "can only become the default: make another one the default instead",
            )),
        }
    }

    /// Adds the options that a file must have and a command may leave out.
    fn for_new_keyspace(
        &self,
        topology: &Topology,
        mut options: KeyspaceOptions,
    ) -> KeyspaceOptions {
        let is_redis = *options.entry("merge").or_insert(json!("lww")) == "redis";
        // Only a keyspace with `partitions` can get a size limit later.
        if is_redis {
            options.entry("partitions").or_insert(json!(1));
        }
        // Only the operator can say where the data of a confined keyspace may be.
        let is_on = |option| options.get(option) == Some(&Json::Bool(true));
        if is_on("strong") && !is_on("confined") && !options.contains_key("regions") {
            let regions = topology.regions.iter().map(|region| region.name.as_str());
            options.insert("regions".to_owned(), regions.collect());

            // Nobody has chosen these regions, so the keyspace also serves those that are added later.
            if Feature::ConfinedByDefault.is_in(self.cluster_version) {
                options.insert("confined".to_owned(), json!(false));
            }
        }
        options
    }

    /// The times of creation after a change. A keyspace that comes back with its data gets none.
    pub(crate) fn created_after(
        &self,
        before: &Topology,
        next: &Topology,
        at_ms: u64,
    ) -> BTreeMap<u32, u64> {
        let mut created = BTreeMap::new();
        for keyspace in &next.keyspaces {
            let is_new = !self.is_back(keyspace) && before.keyspace_named(&keyspace.name).is_none();

            if is_new {
                created.insert(keyspace.id.0, at_ms);
            } else {
                created.extend(self.created_at_ms.get_key_value(&keyspace.id.0));
            }
        }
        created
    }
}

#[cfg(test)]
mod tests;
