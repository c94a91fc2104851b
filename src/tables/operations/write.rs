//! `PutItem`, `UpdateItem`, `DeleteItem`, `BatchWriteItem` and `TransactWriteItems`.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use sterna_core::tables::{Action, ActionKind, ActionResult, Extras, Returns, item_size};
use sterna_wire::change_record::Json as JsonText;
use sterna_wire::{RawJson, json_tree};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use crate::parameters::{Object, string};
use crate::{Attribute, Error, ErrorKind, Item, Table, WriteExpressions, WriteKind};

use super::capacity::{Capacity, TRANSACTION_FACTOR};
use super::context::Context;
use super::input::{
    TRANSACTION_ITEMS_MAX, check_distinct, check_length, choice, deserialize, parse, primary_key,
    required, variant,
};
use super::operation::Operation;
use super::response::{Builder, EncodedItem, Response, decode};

/// The most writes in a batch.
pub(super) const BATCH_WRITES_MAX: usize = 25;
/// The most bytes of items and expressions in a transaction, or in a single write.
const TRANSACTION_BYTES_MAX: usize = 4 << 20;
/// The longest `ClientRequestToken`.
const TOKEN_CHARS_MAX: usize = 36;
/// Applications match this text.
const CONDITION_FAILED: &str = "The conditional request failed";
const METRICS: &str = "ReturnItemCollectionMetrics";
const CONFLICT: &str = "Transaction is ongoing for the item";
pub(super) const DUPLICATE_ITEM: &str = "Duplicate primary key exists in table";
pub(super) const ON_FAILURE: &str = "ReturnValuesOnConditionCheckFailure";
/// The writes that need the permission `read`, too.
pub(super) const READING_WRITE: &str = "A write with a condition or ReturnValues";

/// Stands for an action that did not cancel its transaction.
pub(super) const NO_REASON: ActionResult = ActionResult::Done {
    attributes: None,
    bytes: 0,
};

const BATCH_VERBS: [(&str, Verb); 2] = [("PutRequest", Verb::Put), ("DeleteRequest", Verb::Delete)];
const TRANSACTION_VERBS: [(&str, Verb); 4] = [
    ("Put", Verb::Put),
    ("Update", Verb::Update),
    ("Delete", Verb::Delete),
    ("ConditionCheck", Verb::Check),
];

/// What a request does to an item.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Verb {
    Put,
    Update,
    Delete,
    Check,
}

/// A batch or transaction. Its writes are only counted here. They are parsed one at a time, to save memory.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Writes {
    request_items: Option<BTreeMap<String, Vec<IgnoredAny>>>,
    transact_items: Option<Vec<IgnoredAny>>,
    client_request_token: Option<String>,
    return_consumed_capacity: Option<String>,
    return_item_collection_metrics: Option<JsonText>,
}

impl Writes {
    fn wants_metrics(&self) -> bool {
        let metrics = self.return_item_collection_metrics.as_ref();
        metrics.is_some_and(|it| it.text() == "\"SIZE\"")
    }
}

/// What an action has contributed to the cancellation of its transaction, or why a statement of a batch has failed.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Reason {
    code: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    item: Option<EncodedItem>,
}

impl Reason {
    pub(super) fn new(code: &'static str, message: &str) -> Self {
        Self {
            code,
            message: Some(message.to_owned()),
            item: None,
        }
    }

    pub(super) fn of(result: &ActionResult) -> Result<Self, Error> {
        Ok(match result {
            ActionResult::Done { .. } | ActionResult::Metered { .. } => Self {
                code: "None",
                message: None,
                item: None,
            },
            ActionResult::ConditionFailed(item) => Self {
                item: item.clone().map(EncodedItem),
                ..Self::new("ConditionalCheckFailed", CONDITION_FAILED)
            },
            ActionResult::Conflict => Self::new("TransactionConflict", CONFLICT),
            ActionResult::Invalid(message) => Self::new("ValidationError", message),
        })
    }

    /// The only condition of an `INSERT` is that its item does not exist.
    pub(super) fn of_insert(result: &ActionResult) -> Result<Self, Error> {
        if matches!(result, ActionResult::ConditionFailed(_)) {
            return Ok(Self::new("DuplicateItem", DUPLICATE_ITEM));
        }
        Self::of(result)
    }
}

pub(super) async fn item(context: &mut Context<'_>, verb: Verb) -> Result<Response, Error> {
    let request = parse(context.call.body)?;
    let (mut capacity, name) = (
        Capacity::of(&request)?,
        context.table_name(&request)?.to_owned(),
    );
    if choice(&request, METRICS, &["SIZE", "NONE"])? == Some("SIZE") {
        context.ignored.push(METRICS.to_owned());
    }

    let (action, table) = action(context, &name, verb, &request, &capacity).await?;
    drop(request);
    let result = single(context, action).await?;
    if let Some(refusal) = failure(&result)? {
        return Ok(refusal);
    }

    capacity.add_write(&table, &result, 1.0);
    Ok(Builder::new()
        .with_optional("Attributes", returned_item(&result)?)
        .with_optional("ConsumedCapacity", capacity.of_table())
        .finish())
}

/// Does one action by itself.
pub(super) async fn single(context: &Context<'_>, action: Action) -> Result<ActionResult, Error> {
    let actions = vec![action];
    check_size(&actions)?;

    let mut results = context.coordinator.write(actions, None).await?;
    let unknown = || Error::new(ErrorKind::InternalServerError, "The write has no result");
    results.pop().ok_or_else(unknown)
}

/// The response for a single write, if that has failed.
pub(super) fn failure(result: &ActionResult) -> Result<Option<Response>, Error> {
    let builder = match result {
        ActionResult::Done { .. } | ActionResult::Metered { .. } => return Ok(None),
        ActionResult::ConditionFailed(item) => {
            Builder::error(ErrorKind::ConditionalCheckFailed, CONDITION_FAILED)
                .with_optional("Item", item.as_deref().map(decode).transpose()?)
        }
        ActionResult::Conflict => Builder::error(ErrorKind::TransactionConflict, CONFLICT),
        ActionResult::Invalid(message) => Builder::error(ErrorKind::Validation, message),
    };
    Ok(Some(builder.finish()))
}

/// The attributes that a successful write returns, if there are any.
pub(super) fn returned_item(result: &ActionResult) -> Result<Option<Item>, Error> {
    let (ActionResult::Done { attributes, .. } | ActionResult::Metered { attributes, .. }) = result
    else {
        return Ok(None);
    };

    let item = attributes.as_deref().map(decode).transpose()?;
    Ok(item.filter(|it| !it.is_empty()))
}

pub(super) async fn batch(context: &mut Context<'_>) -> Result<Response, Error> {
    let (request, body) = deserialize::<Writes>(context.call.body)?;
    context
        .ignored
        .extend(request.wants_metrics().then(|| METRICS.to_owned()));
    let mut capacity = Capacity::new(request.return_consumed_capacity.as_deref())?;

    let counts = request.request_items.unwrap_or_default();
    let total = counts.values().map(Vec::len).sum();
    for count in counts.values().map(Vec::len).chain([total]) {
        check_length("RequestItems", count, 1..=BATCH_WRITES_MAX)?;
    }

    let tables = writes_by_table(body)?;
    let (mut actions, mut origins) = (Vec::new(), Vec::new());
    for (label, entries) in &tables {
        let name = context.resolve(label)?;
        for entry in entries.elements() {
            let parsed = parse(entry.get().as_bytes())?;
            let (verb, write) = variant(&parsed, &BATCH_VERBS)?;
            let (action, table) = action(context, name, verb, write, &capacity).await?;
            if !action.expressions.is_empty() || action.returns != Returns::Nothing {
                return Err(Error::validation(
                    "A batch cannot have conditions or return values",
                ));
            }
            actions.push(action);
            origins.push((label, table, entry));
        }
    }
    check_distinct(actions.iter().map(|it| (&it.table, &it.key)))?;
    let results = context.coordinator.write_batch(actions).await?;
    let mut unprocessed: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (index, (label, table, entry)) in origins.into_iter().enumerate() {
        if let Some(result) = results.get(&index).filter(|it| it.is_done()) {
            capacity.add_write(&table, result, 1.0);
        } else {
            let (entry, _) = deserialize::<JsonText>(entry.get().as_bytes())?;
            unprocessed.entry(label).or_default().push(entry);
        }
    }
    Ok(Builder::new()
        .with("UnprocessedItems", &unprocessed)
        .with_optional("ConsumedCapacity", capacity.of_tables())
        .finish())
}

/// The lists of writes in the body of a batch, by the names or ARNs of their tables.
fn writes_by_table(body: RawJson<'_>) -> Result<BTreeMap<String, RawJson<'_>>, Error> {
    let mut tables = BTreeMap::new();

    for (label, writes) in body
        .member("RequestItems")
        .into_iter()
        .flat_map(RawJson::members)
    {
        let (label, _) = deserialize(label.get().as_bytes())?;
        tables.insert(label, writes);
    }
    Ok(tables)
}

pub(super) async fn transaction(context: &mut Context<'_>) -> Result<Response, Error> {
    let (request, body) = deserialize::<Writes>(context.call.body)?;
    context
        .ignored
        .extend(request.wants_metrics().then(|| METRICS.to_owned()));
    drop(request.request_items);
    let mut capacity = Capacity::new(request.return_consumed_capacity.as_deref())?;
    let token = request
        .client_request_token
        .map(|token| token_id(context.call.caller, &token))
        .transpose()?;

    let count = request.transact_items.map_or(0, |it| it.len());
    check_length("TransactItems", count, 1..=TRANSACTION_ITEMS_MAX)?;

    let entries = body.member("TransactItems").into_iter();
    let entries = Vec::from_iter(entries.flat_map(RawJson::elements));
    let (mut actions, mut tables, mut hash) = (Vec::new(), Vec::new(), 0);
    for entry in &entries {
        let entry = parse(entry.get().as_bytes())?;
        // Parsing has sorted the members, whose order may differ when a client repeats a transaction.
        hash = xxh3_64_with_seed(json_tree::encode(&entry).as_bytes(), hash);
        let (verb, write) = variant(&entry, &TRANSACTION_VERBS)?;
        match verb {
            Verb::Update => required(write, "UpdateExpression", string).map(drop)?,
            Verb::Check => required(write, "ConditionExpression", string).map(drop)?,
            Verb::Put | Verb::Delete => {}
        }
        let name = context.table_name(write)?;
        let checked = action(context, name, verb, write, &capacity).await;
        let (action, table) =
            checked.map_err(|error| cancel_early(context, error, actions.len(), entries.len()))?;
        actions.push(action);
        tables.push(table);
    }
    check_distinct(actions.iter().map(|it| (&it.table, &it.key)))?;
    check_size(&actions)?;
    let results = context
        .coordinator
        .write(actions, token.map(|id| (id, hash)))
        .await?;
    for (table, result) in tables.iter().zip(&results) {
        if !result.is_done() {
            return cancellation(&results);
        }
        capacity.add_write(table, result, TRANSACTION_FACTOR);
    }
    Ok(Builder::new()
        .with_optional("ConsumedCapacity", capacity.of_tables())
        .finish())
}

/// Handles an error of [`action`] for the write at `position` in a transaction of `count` writes. Some errors cancel the transaction.
pub(super) fn cancel_early(
    context: &mut Context<'_>,
    error: Error,
    position: usize,
    count: usize,
) -> Error {
    if error.kind != ErrorKind::TransactionCanceled {
        return error;
    }

    let mut results = vec![NO_REASON; count - 1];
    results.insert(position, ActionResult::Invalid(error.message.clone()));
    context.refusal = Some(cancellation(&results).unwrap_or_else(Response::from));

    // The definition of the table may be outdated, and only this kind of error lets the call begin again.
    Error::validation(error.message)
}

/// Checks a write as far as that is possible without the stored item.
pub(super) async fn action(
    context: &Context<'_>,
    name: &str,
    verb: Verb,
    request: &Object,
    capacity: &Capacity,
) -> Result<(Action, Arc<Table>), Error> {
    let item = required(
        request,
        if verb == Verb::Put { "Item" } else { "Key" },
        Item::from_json,
    )?;
    let kind = if verb == Verb::Update {
        WriteKind::Update
    } else {
        WriteKind::Condition
    };
    let WriteExpressions { condition, update } = WriteExpressions::parse(request, kind)?;
    let (expressions, returns) = (
        WriteExpressions::source(request, kind),
        returns(request, verb)?,
    );
    let on_failure = choice(request, ON_FAILURE, &["NONE", "ALL_OLD"])?;
    if condition.is_some() || returns != Returns::Nothing {
        context.check_read(READING_WRITE)?;
    }
    let table = context.table(name).await?;
    let key = if verb == Verb::Put {
        table.check_item(&item)
    } else {
        primary_key(&table, &item)
    };
    if key.is_ok() {
        context.coordinator.partitions().on_item(&table, &item);
    }
    let key = key.map_err(|mut error| {
        // DynamoDB cancels a transaction for the type of a key, but refuses it for the length.
        let is_mistyped = |key: &Attribute| {
            item.get(&key.name)
                .is_some_and(|it| it.scalar_type() != Some(key.kind))
        };
        let is_transaction = matches!(
            context.call.operation,
            Operation::TransactWriteItems | Operation::ExecuteTransaction
        );
        if is_transaction && table.description.key_attributes().any(is_mistyped) {
            error.kind = ErrorKind::TransactionCanceled;
        }
        error
    })?;
    if let Some(update) = update {
        update.check_key(&item)?;
    }
    let kind = match verb {
        Verb::Put => ActionKind::Put(item.encode()),
        Verb::Update => ActionKind::Update(item.encode()),
        Verb::Delete => ActionKind::Delete,
        Verb::Check => ActionKind::Check,
    };
    let extras = match (on_failure == Some("ALL_OLD"), capacity.is_wanted()) {
        (false, false) => Extras::None,
        (true, false) => Extras::ItemOnFailure,
        (false, true) => Extras::Capacity,
        (true, true) => Extras::Both,
    };

    let action = Action {
        table: table.reference().clone(),
        key,
        kind,
        expressions,
        returns,
        extras,
    };
    Ok((action, table))
}

fn returns(request: &Object, verb: Verb) -> Result<Returns, Error> {
    let allowed: &[_] = if verb == Verb::Update {
        &["NONE", "ALL_OLD", "ALL_NEW", "UPDATED_OLD", "UPDATED_NEW"]
    } else {
        &["NONE", "ALL_OLD"]
    };
    Ok(match choice(request, "ReturnValues", allowed)? {
        Some("ALL_OLD") => Returns::AllOld,
        Some("ALL_NEW") => Returns::AllNew,
        Some("UPDATED_OLD") => Returns::UpdatedOld,
        Some("UPDATED_NEW") => Returns::UpdatedNew,
        _ => Returns::Nothing,
    })
}

pub(super) fn check_size(actions: &[Action]) -> Result<(), Error> {
    let encoded = |action: &Action| match &action.kind {
        // The item includes its key.
        ActionKind::Put(item) | ActionKind::Update(item) => item.len() + action.expressions.len(),
        ActionKind::Delete | ActionKind::Check => action.size(),
    };
    let as_in_dynamodb = |action: &Action| {
        let item = match &action.kind {
            ActionKind::Put(item) | ActionKind::Update(item) => item_size(item),
            ActionKind::Delete | ActionKind::Check => {
                action.key.partition.len() + action.key.sort.len()
            }
        };
        item + WriteExpressions::size_of_source(&action.expressions)
    };

    // Either size may be within the limit. The encoded one comes first, because it needs no parsing.
    if actions.iter().map(encoded).sum::<usize>() > TRANSACTION_BYTES_MAX
        && actions.iter().map(as_in_dynamodb).sum::<usize>() > TRANSACTION_BYTES_MAX
    {
        return Err(Error::validation(
            "The size of the items and expressions in this request cannot exceed 4 MB",
        ));
    }
    Ok(())
}

pub(super) fn token_id(caller: &str, token: &str) -> Result<u128, Error> {
    check_length(
        "ClientRequestToken",
        token.chars().count(),
        1..=TOKEN_CHARS_MAX,
    )?;
    Ok(xxh3_128(
        format!("token {} {caller}{token}", caller.len()).as_bytes(),
    ))
}

pub(super) fn cancellation(results: &[ActionResult]) -> Result<Response, Error> {
    let reasons: Result<Vec<_>, _> = results.iter().map(Reason::of).collect();
    Ok(cancellation_for(&reasons?))
}

pub(super) fn cancellation_for(reasons: &[Reason]) -> Response {
    // Libraries search this text for the codes.
    let codes = Vec::from_iter(reasons.iter().map(|it| it.code)).join(", ");
    let message = format!(
        "Transaction cancelled, please refer cancellation reasons for specific reasons [{codes}]"
    );
    Builder::error(ErrorKind::TransactionCanceled, &message)
        .with("CancellationReasons", &reasons)
        .finish()
}
