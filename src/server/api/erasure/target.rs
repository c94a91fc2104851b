//! What an erasure is asked to delete.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::json;
use sterna_control::erasure::Items;
use sterna_core::databases::{DATABASES, client_key, stored_key};
use sterna_core::state::erase::Keys;
use sterna_core::tables::{ItemKey, TableRef};
use sterna_core::{Element, RecordKey};
use sterna_placement::{Keyspace, MergePolicy};
use sterna_tables::{Item, KeySchema, Table, Value, check_table_name};
use sterna_wire::Blob;
use sterna_wire::change_record::{Change, ChangeRecord, Deletion, Json, PrimaryKey, TableChange};
use sterna_wire::erasure::{EraseRequest, NAMES_MAX, Name, NameHash};

use crate::api::feed::{api_error, attempt};
use crate::api::{
    Api, Error, ErrorKind, NodeHandle, RequestContext, SLOW_ARGUMENT_BYTES_MAX, check_stored_key,
};

/// The names of an erasure, after they were checked.
#[derive(Clone, Debug)]
pub(super) enum Target {
    Keys(BTreeSet<Bytes>),
    Prefix(Bytes),
    Items {
        name: String,
        /// `None` if it has been deleted. Its streams and backups may still have the items.
        table: Option<TableRef>,
        partition_keys: Vec<Value>,
    },
}

fn invalid(message: impl Into<std::borrow::Cow<'static, str>>) -> Error {
    Error::new(ErrorKind::Unsupported, message)
}

impl Target {
    pub(super) async fn of<N: NodeHandle>(
        api: &Api<N>,
        body: &EraseRequest,
        request: &RequestContext<'_>,
    ) -> Result<Self, Error> {
        if body.keys.len().max(body.partition_keys.len()) > NAMES_MAX {
            let message = format!("an erasure takes at most {NAMES_MAX} names: divide them");
            return Err(Error::new(ErrorKind::TooManyParts, message));
        }

        let keyspace = &request.keyspace.name;
        let has_tables = request.keyspace.merge == MergePolicy::Tables;
        let (keys, partition_keys) = (body.keys.as_slice(), body.partition_keys.as_slice());

        match (keys, &body.prefix, &body.table, partition_keys) {
            ([], None, Some(table), [_, ..]) if has_tables => {
                Self::of_items(api, table, partition_keys, request).await
            }
            _ if has_tables => Err(invalid(format!(
                "keyspace `{keyspace}` has tables: name one with `--table`, and give partition keys"
            ))),
            ([_, ..], None, None, []) => {
                for key in keys {
                    request.caller.check_key(&key.0)?;

                    // Redis clients may use the empty key.
                    if !key.0.is_empty() || request.keyspace.merge != MergePolicy::Redis {
                        check_stored_key(&api.topology.limits, &key.0)?;
                    }
                }
                Ok(Self::Keys(keys.iter().map(|it| it.0.clone()).collect()))
            }
            ([], Some(prefix), None, []) if prefix.0.is_empty() => Err(invalid(
                "the prefix is empty, so it would erase all keys: to be rid of those, drop the keyspace",
            )),
            ([], Some(prefix), None, []) => {
                request.caller.check_key(&prefix.0)?;
                Ok(Self::Prefix(prefix.0.clone()))
            }
            _ => Err(invalid(format!(
                "keyspace `{keyspace}` has keys, and no tables: name either keys or a prefix"
            ))),
        }
    }

    async fn of_items<N: NodeHandle>(
        api: &Api<N>,
        name: &str,
        given: &[serde_json::Value],
        request: &RequestContext<'_>,
    ) -> Result<Self, Error> {
        check_table_name(name).map_err(api_error)?;
        request.caller.check_key(name.as_bytes())?;

        let tables = api.tables(request);
        let coordinator = tables.coordinator(attempt());
        let table = coordinator.own_table(name).await.map_err(api_error)?;

        let values = given
            .iter()
            .map(|it| partition_key(it, name, table.as_ref()));
        Ok(Self::Items {
            name: name.to_owned(),
            partition_keys: values.collect::<Result<_, _>>()?,
            table: table.map(|it| it.reference().clone()),
        })
    }

    /// The generation of its table, if it has one.
    pub(super) fn generation(&self) -> Option<u64> {
        match self {
            Self::Items { table, .. } => table.as_ref().map(|it| it.version.generation),
            Self::Keys(_) | Self::Prefix(_) => None,
        }
    }

    /// `None` unless it names items of a table.
    pub(super) fn items(&self) -> Option<Items> {
        let Self::Items {
            name,
            partition_keys,
            ..
        } = self
        else {
            return None;
        };

        Some(Items {
            table: name.clone(),
            generation: self.generation(),
            partition_keys: partition_keys.iter().map(|it| it.encode().into()).collect(),
        })
    }

    /// The searches for its records, each with the number of its partition.
    pub(super) fn searches<N: NodeHandle>(
        &self,
        api: &Api<N>,
        keyspace: &Keyspace,
    ) -> Vec<(u16, Keys)> {
        let mut named = BTreeMap::<u16, Vec<Bytes>>::new();

        let everywhere = match self {
            Self::Prefix(prefix) => Some(Keys::Prefix(prefix.clone())),
            Self::Keys(keys) => {
                for key in keys {
                    let stored = named.entry(api.partition_of(keyspace, key)).or_default();
                    if keyspace.merge == MergePolicy::Redis {
                        stored.extend((0..DATABASES).map(|database| stored_key(database, key)));
                    } else {
                        stored.push(key.clone());
                    }
                }
                None
            }
            Self::Items {
                name,
                table,
                partition_keys,
            } => {
                let encoded =
                    Vec::from_iter(partition_keys.iter().map(|it| Bytes::from(it.encode())));
                for key in table
                    .iter()
                    .flat_map(|table| encoded.iter().map(|it| ItemKey::shared_key(table, it)))
                {
                    let number = api.partition_of(keyspace, &key);
                    named.entry(number).or_default().push(key);
                }
                Some(Keys::LostItems(name.clone(), encoded))
            }
        };

        let mut searches = Vec::from_iter(
            named
                .into_iter()
                .map(|(number, keys)| (number, Keys::Named(keys))),
        );
        if let Some(keys) = everywhere {
            searches
                .extend((0..api.partition_count(keyspace)).map(|number| (number, keys.clone())));
        }
        searches
    }

    /// The numbers of the names under which a search has found these records, in the order of [`Self::names`].
    pub(super) fn numbers_of(&self, records: &[RecordKey], keyspace: &Keyspace) -> Vec<usize> {
        match self {
            Self::Keys(keys) => {
                let found = records.iter().map(|it| key_of(it, keyspace).1);
                let found = BTreeSet::from_iter(found);

                let keys = keys.iter().enumerate();
                keys.filter_map(|(number, key)| found.contains(key).then_some(number))
                    .collect()
            }
            Self::Prefix(_) => Vec::from_iter(records.first().map(|_| 0)),
            Self::Items { partition_keys, .. } => {
                let found = records.iter().filter_map(|record| {
                    // A conflict has the key of its item.
                    let item = RecordKey::new(record.key.clone(), Element::TableItem(Bytes::new()));
                    ItemKey::of_record(&item).map(|(_, _, key)| key.partition)
                });
                let found = BTreeSet::from_iter(found);

                let keys = partition_keys.iter().map(|it| Bytes::from(it.encode()));
                keys.enumerate()
                    .filter_map(|(number, key)| found.contains(&key).then_some(number))
                    .collect()
            }
        }
    }

    /// Its names, in the form in which the request has them.
    pub(super) fn names(&self, body: &EraseRequest) -> Vec<serde_json::Value> {
        match self {
            Self::Keys(keys) => keys.iter().map(|it| json!(Blob(it.clone()))).collect(),
            Self::Prefix(prefix) => vec![json!(Blob(prefix.clone()))],
            Self::Items { .. } => body.partition_keys.clone(),
        }
    }

    /// The hashes by which a restore knows the names.
    pub(super) fn hashes(&self, salt: &str) -> Vec<NameHash> {
        match self {
            Self::Keys(keys) => keys.iter().map(|it| Name::Key(it).hash(salt)).collect(),
            Self::Prefix(prefix) => vec![Name::Prefix(prefix).hash(salt)],
            Self::Items {
                name,
                partition_keys,
                ..
            } => {
                let hash = |value: &Value| {
                    let (table, json) = (name.as_bytes(), Json::of(value));
                    let partition_key = json.text();
                    Name::Items {
                        table,
                        partition_key,
                    }
                    .hash(salt)
                };
                partition_keys.iter().map(hash).collect()
            }
        }
    }

    /// The hashes by which a slow log knows the names, of which it has only the beginnings.
    pub(super) fn slow_log_hashes(&self, salt: &str) -> Vec<NameHash> {
        let shortened = |whole: Name<'_>, bytes: &[u8]| {
            let start = bytes.get(..SLOW_ARGUMENT_BYTES_MAX);
            start.map_or(whole, Name::Prefix).hash(salt)
        };

        match self {
            Self::Keys(keys) => keys.iter().map(|it| shortened(Name::Key(it), it)).collect(),
            Self::Prefix(prefix) => vec![shortened(Name::Prefix(prefix), prefix)],
            Self::Items { .. } => Vec::new(),
        }
    }
}

/// Reads a value such as `{"S": "ada"}`, or only its text, which then has the type of the table's partition key.
fn partition_key(
    given: &serde_json::Value,
    name: &str,
    table: Option<&Table>,
) -> Result<Value, Error> {
    let attribute = table.map(|it| &it.description.key.partition);

    let typed = match (given.as_str(), attribute) {
        (None, _) => given.clone(),
        (Some(text), Some(attribute)) => json!({ attribute.kind.name(): text }),
        (Some(_), None) => {
            return Err(invalid(format!(
                "there is no table `{name}`: check its name. If it has been deleted, say which type its partition key had, with `--key-type`"
            )));
        }
    };
    let value = Value::from_json(&typed).map_err(api_error)?;

    if let Some(attribute) = attribute {
        let mut item = Item::default();
        item.insert(attribute.name.clone(), value.clone());

        let (partition, sort) = (attribute.clone(), None);
        KeySchema { partition, sort }
            .of_item(&item)
            .map_err(api_error)?;
    }
    Ok(value)
}

/// The change that deletes a record, and all others of its kind in the key. `None` if no client can see the record.
pub(super) fn deletion(record: &RecordKey, keyspace: &Keyspace) -> Option<ChangeRecord> {
    if let Some((table, generation, item)) = ItemKey::of_record(record) {
        let key = PrimaryKey {
            partition: Json::of(&Value::decode(&item.partition)?),
            sort: Value::decode(&item.sort).as_ref().map(Json::of),
        };
        let change = TableChange::Item(key, None);
        return Some(ChangeRecord::of_table(table.as_bytes(), generation, change));
    }

    let (database, key) = key_of(record, keyspace);
    let deletion = match record.element {
        _ if keyspace.merge == MergePolicy::Redis => Deletion::Key,
        Element::Value => Deletion::Value,
        Element::Counter => Deletion::Counter,
        Element::Field(_) | Element::FieldCounter(_) => Deletion::Map,
        Element::Member(_) => Deletion::Set,
        Element::Clear(_)
        | Element::Conflict(_)
        | Element::IdempotencyKey(_)
        | Element::Expiry
        | Element::AddedScore(_)
        | Element::Score(_)
        | Element::Item(_)
        | Element::Floor
        | Element::Birth(_)
        | Element::TableItem(_)
        | Element::FieldDeadline(_) => return None,
    };

    let change = Change::Delete(deletion);
    Some(ChangeRecord {
        key,
        database,
        change,
    })
}

/// The database of a record, and its key as clients name it.
fn key_of(record: &RecordKey, keyspace: &Keyspace) -> (u8, Bytes) {
    match keyspace.merge {
        MergePolicy::Redis => client_key(&record.key),
        MergePolicy::Lww | MergePolicy::Siblings | MergePolicy::Tables => (0, record.key.clone()),
    }
}
