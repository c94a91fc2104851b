//! Writes change records to tables.
//!
//! Records may be old, repeated, or from another keyspace. So a definition only creates a table, with a new generation, and a drop must
//! name the present one. Items go to the table that has their name now.
//!
//! The feed may have a new generation without a drop, as after a restore. So a *mirror* remembers the generation that it copies.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::stream::{self, StreamExt as _};
use sterna_core::tables::{Action, ActionKind, Extras, ItemKey, Returns, TableRef};
use sterna_tables::{
    Attempt, Coordinator, Description, Error, ErrorKind, Item, Table, Value, check_table_name,
    parse_object,
};
use sterna_wire::change_record::{
    Change, ChangeRecordError, Json, NewestTables, PrimaryKey, TableChange,
};

use crate::api::tables::Tables;
use crate::api::{self, Api, NodeHandle, RequestContext};

use super::write::{IndexedRecord, Outcomes};

/// Tables that are written at the same time.
pub(super) const CONCURRENT_TABLES: usize = 16;

/// The records of a request for one table, with their indices.
#[derive(Default)]
struct TableRecords {
    drops: Vec<(usize, u64)>,
    /// The generation of the definition and the items, if there are any.
    generation: Option<u64>,
    definition: Option<(usize, Json)>,
    items: Vec<ItemRecord>,
}

/// The index of a record, the key of its item, and the item unless it is deleted.
pub(super) type ItemRecord = (usize, PrimaryKey, Option<Json>);

/// The outcomes of records, by their indices.
pub(super) type Results = Vec<(usize, Result<(), Error>)>;

impl<N: NodeHandle> Api<N> {
    /// Writes the records of each table's newest generation in the request.
    pub(super) async fn write_to_tables(
        &self,
        records: Vec<IndexedRecord>,
        is_mirror: bool,
        request: &RequestContext<'_>,
    ) -> Outcomes {
        let (mut outcomes, mut newest) = (Outcomes::new(), NewestTables::default());
        for (index, record) in &records {
            newest.add(*index as u64, record);
        }
        let mut by_name: BTreeMap<Bytes, TableRecords> = BTreeMap::new();
        for (index, record) in records {
            if let Err(error) = newest.check(&record.key) {
                outcomes.insert(index, Err(error.into()));
                continue;
            }
            let is_obsolete = newest.is_obsolete(index as u64, &record);
            let Change::Table(generation, change) = record.change else {
                outcomes.insert(index, Err(ChangeRecordError::UnclearTable.into()));
                continue;
            };
            let table = by_name.entry(record.key).or_default();
            match change {
                TableChange::Drop => table.drops.push((index, generation)),
                _ if is_obsolete => drop(outcomes.insert(index, Ok(()))),
                TableChange::Define(_, description) => {
                    table.generation = Some(generation);
                    table.definition = Some((index, description));
                }
                TableChange::Item(key, item) => {
                    table.generation = Some(generation);
                    table.items.push((index, key, item));
                }
            }
        }
        let tables = self.tables(request);
        let writes = Vec::from_iter(
            by_name
                .into_iter()
                .map(|(name, records)| tables.write_records(name, records, is_mirror).boxed()),
        );
        let results = stream::iter(writes)
            .buffer_unordered(CONCURRENT_TABLES)
            .concat()
            .await;
        outcomes.extend(
            results
                .into_iter()
                .map(|(index, result)| (index, result.map_err(api_error))),
        );
        outcomes
    }
}

impl<N: NodeHandle> Tables<'_, N> {
    /// Drops, defines, and then writes items. If a step fails, so do the later ones: they are meant for another table than the present one.
    async fn write_records(&self, name: Bytes, records: TableRecords, is_mirror: bool) -> Results {
        let name = &*String::from_utf8_lossy(&name);
        let (mut results, mut result) = (Results::new(), check_table_name(name));
        for (index, generation) in records.drops {
            if result.is_ok() {
                result = if is_mirror {
                    self.drop_mirror(name, generation).await
                } else {
                    self.drop_generation(name, generation).await
                };
            }
            results.push((index, result.clone()));
        }

        let copy_of = records.generation.filter(|_| is_mirror);
        let mut is_wanted = true;
        if let Some(generation) = copy_of.filter(|_| result.is_ok()) {
            let definition = records.definition.as_ref().map(|(_, it)| it);
            match self.prepare_mirror(name, generation, definition).await {
                Ok(is_current) => is_wanted = is_current,
                Err(error) => result = Err(error),
            }
        }

        if let Some((index, description)) = records.definition {
            if result.is_ok() && is_wanted {
                result = self.create(name, copy_of, &description).await;
            }
            results.push((index, result.clone()));
        }
        if result.is_ok() && is_wanted && !records.items.is_empty() {
            match self.write_items(name, &records.items).await {
                Ok(written) => return [results, written].concat(),
                Err(error) => result = Err(error),
            }
        }
        results.extend(
            records
                .items
                .iter()
                .map(|(index, ..)| (*index, result.clone())),
        );
        results
    }

    /// The table that has a name now.
    async fn live_table(&self, name: &str) -> Result<Option<Arc<Table>>, Error> {
        match self.coordinator(attempt()).status(name).await {
            Ok(status) => {
                Ok(Some(status.table).filter(|table| table.reference().version.is_live()))
            }
            Err(error) if error.kind == ErrorKind::ResourceNotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn drop_generation(&self, name: &str, generation: u64) -> Result<(), Error> {
        let Some(table) = self.live_table(name).await? else {
            return Ok(());
        };
        if table.reference().version.generation != generation {
            let message = "the table of this name has another generation, so it is not dropped: if it should be, use DeleteTable";
            return Err(Error::new(ErrorKind::ConditionalCheckFailed, message));
        }
        self.drop_table(&table).await
    }

    /// Drops a table, unless another request has replaced it meanwhile.
    async fn drop_table(&self, table: &Table) -> Result<(), Error> {
        self.caller().check_full_write("to drop a table")?;

        let TableRef { name, version } = table.reference();
        let is_wanted = |present: &Table| {
            present.description.check_deletable()?;
            Ok(present.reference().version.generation == version.generation)
        };
        self.coordinator(attempt())
            .drop_table(name, is_wanted)
            .await
            .map(drop)
    }

    /// Drops a mirror whose source had at most this generation.
    async fn drop_mirror(&self, name: &str, generation: u64) -> Result<(), Error> {
        let Some(table) = self.live_table(name).await? else {
            return Ok(());
        };

        if copied_generation(&table)? <= generation {
            self.drop_table(&table).await?;
        }
        Ok(())
    }

    /// Drops a mirror that a later definition replaces. Returns false if the records are of a generation that is replaced already.
    async fn prepare_mirror(
        &self,
        name: &str,
        generation: u64,
        definition: Option<&Json>,
    ) -> Result<bool, Error> {
        if generation == 0 {
            return Err(Error::validation(
                "with `mirror=true`, each record needs its `generation`",
            ));
        }
        let Some(table) = self.live_table(name).await? else {
            return Ok(true);
        };

        match generation.cmp(&copied_generation(&table)?) {
            Ordering::Less => Ok(false),
            Ordering::Equal => Ok(true),
            Ordering::Greater => {
                let Some(definition) = definition else {
                    // The items would be dropped with the present table.
                    let message = "the item is of a later generation than the mirror: send it again after the definition of that generation";
                    return Err(Error::new(ErrorKind::ConditionalCheckFailed, message));
                };

                // Check the definition first, so that an invalid one leaves the table as it is.
                parse_description(definition)?;

                self.drop_table(&table).await?;
                Ok(true)
            }
        }
    }

    /// Creates a table, unless one exists that can take its place.
    async fn create(
        &self,
        name: &str,
        copy_of: Option<u64>,
        description: &Json,
    ) -> Result<(), Error> {
        let mut wanted = parse_description(description)?;
        wanted.copy_of = copy_of;

        let table = if let Some(table) = self.live_table(name).await? {
            table
        } else {
            self.caller().check_full_write("to create a table")?;
            let keep = |present: Option<Description>| Ok(present.unwrap_or_else(|| wanted.clone()));
            self.coordinator(attempt()).define(name, &keep).await?
        };
        difference(&table.description, &wanted).map_or(Ok(()), |difference| {
            let message = format!("a table of this name exists, but {difference}: delete it first, or use another keyspace");
            Err(Error::new(ErrorKind::ConditionalCheckFailed, message))
        })
    }

    /// Writes to the table that has the name now.
    async fn write_items(&self, name: &str, items: &[ItemRecord]) -> Result<Results, Error> {
        let coordinator = self.coordinator(attempt());
        loop {
            let table = coordinator.table(name).await?;
            let results = write_to_table(&coordinator, &table, items).await;
            match results.iter().find_map(|(_, result)| result.clone().err()) {
                Some(error) if coordinator.must_restart(&error).await => {}
                Some(_) | None => return Ok(results),
            }
        }
    }
}

/// The generation of a mirror's source.
fn copied_generation(table: &Table) -> Result<u64, Error> {
    let message = "the table of this name was not created with `mirror=true`: delete it, and copy the feed from its start";
    table
        .description
        .copy_of
        .ok_or_else(|| Error::new(ErrorKind::ConditionalCheckFailed, message))
}

/// Writes the last record of each item.
pub(super) async fn write_to_table(
    coordinator: &Coordinator<'_>,
    table: &Table,
    items: &[ItemRecord],
) -> Results {
    let mut results = Results::new();
    let (mut actions, mut indices) = (BTreeMap::new(), BTreeMap::<ItemKey, Vec<usize>>::new());
    for (index, key, item) in items {
        match action(table, key, item.as_ref()) {
            Ok(action) => {
                indices.entry(action.key.clone()).or_default().push(*index);
                actions.insert(action.key.clone(), action);
            }
            Err(error) => results.push((*index, Err(error))),
        }
    }
    let written = coordinator
        .write_batch(actions.into_values().collect())
        .await;
    for (number, indices) in indices.into_values().enumerate() {
        let result = match &written {
            Ok(done) if done.contains_key(&number) => Ok(()),
            Ok(_) => Err(Error::new(
                ErrorKind::ServiceUnavailable,
                "the item's partition has not taken it: try again",
            )),
            Err(error) => Err(error.clone()),
        };
        results.extend(indices.into_iter().map(|index| (index, result.clone())));
    }
    results
}

pub(super) fn parse_description(json: &Json) -> Result<Description, Error> {
    let mut description: Description = serde_json::from_value(parse(json)?)
        .map_err(|cause| Error::validation(format!("invalid definition: {cause}")))?;
    description.copy_of = None;
    description.check().map(|()| description)
}

/// Why a table cannot take the place of the wanted one. It may have more indexes, and other tags and settings.
fn difference(present: &Description, wanted: &Description) -> Option<String> {
    if present.key != wanted.key {
        let (present, wanted) = (Json::of(&present.key), Json::of(&wanted.key));
        return Some(format!(
            "has the key {} instead of {}",
            present.text(),
            wanted.text()
        ));
    }
    for index in &wanted.indexes {
        let found = present.indexes.iter().find(|it| it.name == index.name);
        if found.is_none_or(|it| it.key != index.key || it.projection != index.projection) {
            return Some(format!(
                "its index `{}` is missing or different",
                index.name
            ));
        }
    }
    let attribute = wanted.time_to_live.as_ref()?;
    (present.time_to_live != wanted.time_to_live)
        .then(|| format!("its items do not expire by `{attribute}`"))
}

/// Checks the record of an item. Unlike `PutItem`, it may have any values for the keys of indexes, which may be younger than the item.
fn action(table: &Table, key: &PrimaryKey, item: Option<&Json>) -> Result<Action, Error> {
    let schema = &table.description.key;
    let mismatch = || {
        let schema = Json::of(schema);
        Error::validation(format!(
            "`partition_key` and `sort_key` must be the item's values for the table's key, {}",
            schema.text()
        ))
    };
    if key.sort.is_some() != schema.sort.is_some() {
        return Err(mismatch());
    }
    let mut named = Item::default();
    for (attribute, value) in [(&schema.partition, &key.partition)]
        .into_iter()
        .chain(schema.sort.iter().zip(&key.sort))
    {
        named.insert(attribute.name.clone(), Value::from_json(&parse(value)?)?);
    }
    let key = schema.of_item(&named)?;
    let kind = if let Some(item) = item {
        let item = Item::from_json(&parse(item)?)?;
        item.check()?;
        if schema.of_item(&item)? != key {
            return Err(mismatch());
        }
        ActionKind::Put(item.encode())
    } else {
        ActionKind::Delete
    };
    Ok(Action {
        table: table.reference().clone(),
        key,
        kind,
        expressions: Bytes::new(),
        returns: Returns::Nothing,
        extras: Extras::None,
    })
}

fn parse(json: &Json) -> Result<serde_json::Value, Error> {
    parse_object(json.text().as_bytes()).map(serde_json::Value::Object)
}

pub(in crate::api) fn attempt() -> Attempt {
    Attempt {
        request: fastrand::u128(..),
        is_retry: false,
    }
}

pub(in crate::api) fn api_error(mut error: Error) -> api::Error {
    let kind = match error.kind {
        ErrorKind::Throttling => api::ErrorKind::Overloaded,
        // The name of a dropped table becomes free by itself.
        ErrorKind::ServiceUnavailable
        | ErrorKind::ResourceInUse
        | ErrorKind::TransactionConflict
        | ErrorKind::TransactionInProgress => api::ErrorKind::Unavailable,
        ErrorKind::InternalServerError => api::ErrorKind::UnknownOutcome,
        ErrorKind::ConditionalCheckFailed => api::ErrorKind::ConditionFailed,
        ErrorKind::AccessDenied | ErrorKind::UnrecognizedClient => api::ErrorKind::Forbidden,
        ErrorKind::ResourceNotFound | ErrorKind::TableNotFound => {
            error.message += ": create the table first, or write the record with its definition";
            api::ErrorKind::Unsupported
        }
        ErrorKind::Validation
        | ErrorKind::Serialization
        | ErrorKind::LimitExceeded
        | ErrorKind::TransactionCanceled
        | ErrorKind::IdempotentParameterMismatch
        | ErrorKind::TrimmedDataAccess
        | ErrorKind::UnknownOperation => api::ErrorKind::Unsupported,
    };
    api::Error::new(kind, error.message)
}
