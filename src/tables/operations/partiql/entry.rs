//! One statement of a call, and how it reads or writes a single item.

use std::sync::Arc;

use bytes::Bytes;
use sterna_core::tables::{Action, ActionResult, ItemKey, TableRef};
use xxhash_rust::xxh3::xxh3_64;

use crate::operations::capacity::{Capacity, read_units};
use crate::operations::context::Context;
use crate::operations::input::{choice, freshness, optional, primary_key, required};
use crate::operations::operation::Operation;
use crate::operations::response::decode;
use crate::operations::write::{self, ON_FAILURE, Verb};
use crate::parameters::{Object, array, get, string};
use crate::partiql::{self, Body, Change, Select, Statement, Write};
use crate::{Error, Freshness, Item, Table, Value};

use super::STATEMENT;

/// A statement whose kind and table the client may use.
pub(super) struct Entry {
    pub(super) table: String,
    pub(super) body: Body,
    pub(super) freshness: Freshness,
    /// Identifies the statement and its parameters.
    pub(super) hash: u64,
    /// Its `ReturnValuesOnConditionCheckFailure`.
    on_failure: Option<String>,
}

/// What a `SELECT` has found for one key.
pub(super) struct Found {
    /// The selected columns, if the item exists and matches.
    pub(super) item: Option<Item>,
    /// The consumed capacity.
    pub(super) units: f64,
}

impl Entry {
    pub(super) fn new(context: &mut Context<'_>, request: &Object) -> Result<Self, Error> {
        let text = required(request, STATEMENT, string)?;
        let parameters = optional(request, "Parameters", array)?.unwrap_or_default();
        let values: Result<_, _> = parameters.iter().map(Value::from_json).collect();
        let Statement { table, body } = partiql::parse(text, values?)?;

        // Parsing has sorted the members, whose order may differ when a client repeats a request.
        let identity = sterna_wire::json_tree::encode(&(text, parameters)).into_bytes();
        let entry = Self {
            table: context.resolve(&table)?.to_owned(),
            body,
            freshness: freshness(request)?,
            hash: xxh3_64(&identity),
            on_failure: choice(request, ON_FAILURE, &["NONE", "ALL_OLD"])?.map(str::to_owned),
        };

        let Body::Write(write) = &entry.body else {
            context.check_operation(Operation::Query)?;
            return Ok(entry);
        };
        context.check_operation(match verb(write) {
            Verb::Put => Operation::PutItem,
            Verb::Update => Operation::UpdateItem,
            Verb::Delete => Operation::DeleteItem,
            Verb::Check => Operation::TransactWriteItems,
        })?;

        if verb(write) == Verb::Check && context.call.operation != Operation::ExecuteTransaction {
            return Err(Error::validation(
                "EXISTS can only be used in ExecuteTransaction",
            ));
        }
        Ok(entry)
    }

    pub(super) fn is_write(&self) -> bool {
        matches!(self.body, Body::Write(_))
    }

    pub(super) fn is_insert(&self) -> bool {
        matches!(&self.body, Body::Write(write) if verb(write) == Verb::Put)
    }

    /// The primary key, if the statement names exactly one item.
    pub(super) fn key(&self, table: &Table) -> Option<Item> {
        match &self.body {
            Body::Select(select) => select.key(&table.description.key),
            Body::Write(write) => write.key(&table.description.key),
        }
    }

    /// Refuses a write that needs the permission `read`, if the client lacks it. [`Self::action`] does that, too, but only for one statement.
    pub(super) fn check_access(&self, context: &Context<'_>, table: &Table) -> Result<(), Error> {
        let Body::Write(write) = &self.body else {
            return Ok(());
        };
        if !context.call.access.is_write_only {
            return Ok(());
        }

        // A statement that cannot be translated has no effect, and gets its error when it runs.
        let request = write.request(&table.description.key).unwrap_or_default();
        if get(&request, "ConditionExpression").is_some() || write.return_values.is_some() {
            context.check_read(write::READING_WRITE)?;
        }
        Ok(())
    }

    /// Encodes the key of a `SELECT` that must read one item, and counts that read.
    pub(super) fn read_key(
        &self,
        context: &Context<'_>,
        table: &Table,
    ) -> Result<(TableRef, ItemKey), Error> {
        let key = self.key(table).ok_or_else(|| {
            Error::validation(format!(
                "Select statements within {} must specify the primary key in the where clause, and no index",
                context.call.operation.name()
            ))
        })?;
        let encoded = primary_key(table, &key)?;

        context.coordinator.partitions().on_item(table, &key);
        Ok((table.reference().clone(), encoded))
    }

    /// Runs a `SELECT` as `GetItem`.
    pub(super) async fn get(
        &self,
        context: &Context<'_>,
        select: &Select,
        table: &Table,
    ) -> Result<Found, Error> {
        let key = self.read_key(context, table)?;
        let stored = context.coordinator.get(key, self.freshness).await?;
        Found::new(select, stored, self.freshness)
    }

    /// Runs a write as `PutItem`, `UpdateItem` or `DeleteItem`.
    pub(super) async fn write(
        &self,
        context: &Context<'_>,
        write: &Write,
        capacity: &Capacity,
    ) -> Result<(ActionResult, Arc<Table>), Error> {
        let (action, table) = self.action(context, write, capacity).await?;
        Ok((write::single(context, action).await?, table))
    }

    pub(super) async fn action(
        &self,
        context: &Context<'_>,
        write: &Write,
        capacity: &Capacity,
    ) -> Result<(Action, Arc<Table>), Error> {
        let table = context.table(&self.table).await?;

        let mut request = write.request(&table.description.key)?;
        // `DuplicateItemException` has no place for the old item.
        if !self.is_insert() {
            request.insert(ON_FAILURE.to_owned(), self.on_failure.clone().into());
        }
        write::action(context, &self.table, verb(write), &request, capacity).await
    }
}

impl Found {
    pub(super) fn new(
        select: &Select,
        stored: Option<Bytes>,
        freshness: Freshness,
    ) -> Result<Self, Error> {
        let item = stored.map(|it| decode(&it)).transpose()?;
        let units = read_units(item.as_ref().map_or(0, Item::size), freshness);

        let item = item.filter(|it| select.matches(it));
        Ok(Self {
            item: item.map(|it| select.project(it)),
            units,
        })
    }
}

/// As in DynamoDB, a batch or a transaction either reads or writes.
pub(super) fn check_not_mixed<'a>(entries: impl Iterator<Item = &'a Entry>) -> Result<(), Error> {
    let are_writes = Vec::from_iter(entries.map(Entry::is_write));
    if are_writes.contains(&true) && are_writes.contains(&false) {
        return Err(Error::validation(
            "The statements of a batch or transaction must be either all reads or all writes",
        ));
    }
    Ok(())
}

fn verb(write: &Write) -> Verb {
    match write.change {
        Change::Insert(_) => Verb::Put,
        Change::Update(..) => Verb::Update,
        Change::Delete(_) => Verb::Delete,
        Change::Check(_) => Verb::Check,
    }
}
