//! `ListStreams`, `DescribeStream`, `GetShardIterator` and `GetRecords`.

pub(super) mod names;
mod record;

use serde_json::json;
use sterna_core::tables::{Shard, ShardPosition, StreamId};

use crate::parameters::{Json, Object, object, string};
use crate::{Error, ErrorKind, Freshness};

use super::context::Context;
use super::describe::{key_schema, seconds};
use super::input::{choice, integer, missing, optional, required, violation};
use super::replicas::Regions;
use super::response::{Builder, Response};

use record::Record;

/// The most streams or shards in a page.
const LISTED_MAX: u32 = 100;
/// The most records in a page.
const RECORDS_MAX: u32 = 1_000;

pub(super) async fn list(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let limit = integer(&request, "Limit", 1..=LISTED_MAX)?.unwrap_or(LISTED_MAX) as usize;
    let after = optional(&request, "ExclusiveStartStreamArn", stream_id)?;

    let mut prefix = context.prefix().to_vec();
    let mut absence = None;
    if let Some(name) = optional(&request, "TableName", string)? {
        let name = context.resolve(name)?;
        prefix = [name.as_bytes(), &[0]].concat();
        // This also fetches a table that another region has just created.
        absence = context.table(name).await.err();
    }

    // A stream outlasts its table.
    let mut streams = shown_streams(context, &prefix, after, limit + 1).await?;
    if let Some(error) = absence.filter(|_| streams.is_empty()) {
        return Err(error);
    }
    let has_more = streams.len() > limit;
    streams.truncate(limit);

    let arn = |stream: &StreamId| names::arn(stream, context.stream_region());
    let summary = |it: &StreamId| json!({"StreamArn": arn(it), "StreamLabel": names::label(it), "TableName": it.table});
    Ok(Builder::new()
        .with("Streams", &Json::from_iter(streams.iter().map(summary)))
        .with_optional(
            "LastEvaluatedStreamArn",
            streams.last().filter(|_| has_more).map(arn),
        )
        .finish())
}

pub(super) async fn describe(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let stream = required(&request, "StreamArn", stream_id)?;
    context.resolve(&stream.table)?;
    let limit = integer(&request, "Limit", 1..=u32::MAX)?
        .map_or(LISTED_MAX, |it| it.min(LISTED_MAX)) as usize;
    let after = optional(&request, "ExclusiveStartShardId", string)?.unwrap_or_default();
    let parent = optional(&request, "ShardFilter", parent_in_filter)?;

    context
        .check_not_hidden(&stream.table, Freshness::Consistent)
        .await?;
    let shards = context.coordinator.shards(&stream).await?;
    let arn = names::arn(&stream, context.stream_region());
    let first = shards
        .first()
        .ok_or_else(|| not_found(&format!("Stream: {arn}")))?;
    let is_enabled = shards.iter().any(|it| it.is_open);

    let id = |shard| names::shard_id(&stream, shard);
    let is_child = |shard: &Shard| parent.is_none() || shard.parent.map(id).as_deref() == parent;
    let mut wanted = shards
        .iter()
        .filter(|it| *id(it.id) > *after && is_child(it));
    let page = Vec::from_iter(wanted.by_ref().take(limit));
    let last = wanted.next().and(page.last());

    let mut members = vec![
        ("StreamArn", json!(arn)),
        ("StreamLabel", json!(names::label(&stream))),
        (
            "StreamStatus",
            json!(if is_enabled { "ENABLED" } else { "DISABLED" }),
        ),
        ("StreamViewType", json!(first.view)),
        ("CreationRequestDateTime", seconds(stream.created)),
        ("TableName", json!(stream.table)),
        ("KeySchema", key_schema(&first.key_names)),
        (
            "Shards",
            page.iter().copied().map(shard_description).collect(),
        ),
    ];
    members.extend(last.map(|it| ("LastEvaluatedShardId", json!(id(it.id)))));
    Ok(Response::of(
        &json!({"StreamDescription": Json::from_iter(members)}),
    ))
}

pub(super) async fn iterator(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let stream = required(&request, "StreamArn", stream_id)?;
    context.resolve(&stream.table)?;
    let (kind, sequence_number) = iterator_type(&request)?;
    let shard_id = required(&request, "ShardId", string)?;
    let no_shard = || not_found(&format!("Shard: {shard_id}"));
    let shard = names::parse_shard_id(&stream, shard_id).ok_or_else(no_shard)?;

    let mut position = ShardPosition {
        stream,
        shard,
        next: None,
    };
    check_region(context, &position)?;
    context
        .check_not_hidden(&position.stream.table, Freshness::Consistent)
        .await?;
    let oldest = context.coordinator.records(position.clone(), 0).await?;
    let Some(oldest) = oldest else {
        return Err(sequence_number.map_or_else(no_shard, |_| trimmed()));
    };

    let end = oldest.shard.extent.end.number;
    if let Some(text) = sequence_number {
        let count = names::parse_sequence_number(shard, text);
        // Only a closed shard can have lost its last records.
        let count = count.filter(|it| *it <= end + 1 || !oldest.shard.is_open);
        let count = count.ok_or_else(|| violation("SequenceNumber", &"be one of this shard"))?;
        let mut next = count.saturating_sub((kind == "AT_SEQUENCE_NUMBER").into());
        // An open shard whose records have all expired starts with a number that no record has yet.
        if oldest.shard.is_open && oldest.first == end {
            next = next.min(end);
        }

        if !(oldest.first..=end).contains(&next) {
            return Err(trimmed());
        }
        position.next = Some(next);
    } else if kind == "LATEST" {
        position.next = Some(end);
    } else if oldest.first == 0 {
        // Nothing is trimmed yet, so the reader gets all records or an error. Otherwise it begins at the oldest one that GetRecords finds.
        position.next = Some(0);
    }

    let iterator = names::iterator(&position, context.call.region);
    Ok(Response::of(&json!({"ShardIterator": iterator})))
}

pub(super) async fn records(context: &mut Context<'_>) -> Result<Response, Error> {
    let request = context.table_request()?;
    let limit = integer(&request, "Limit", 1..=RECORDS_MAX)?.unwrap_or(RECORDS_MAX) as usize;
    let position = names::parse_iterator(required(&request, "ShardIterator", string)?);
    let position = position
        .ok_or_else(|| violation("ShardIterator", &"come from GetShardIterator or GetRecords"))?;
    context.resolve(&position.stream.table)?;
    check_region(context, &position)?;

    // Readers poll all the time, and must not depend on the leader of another partition than their shard's.
    context
        .check_not_hidden(&position.stream.table, Freshness::Eventual)
        .await?;

    let page = context.coordinator.records(position, limit).await?;
    let page = page.ok_or_else(trimmed)?;

    let regions = Regions::of(context);
    let region = context.call.region;
    let mut records = Vec::new();
    for (record, count) in page.records.iter().zip(page.first + 1..) {
        records.push(Record::new(
            record,
            count,
            &page.shard,
            regions.spelling(region),
        )?);
    }
    Ok(Builder::new()
        .with("Records", &records)
        .with_optional(
            "NextShardIterator",
            page.next().map(|it| names::iterator(&it, region)),
        )
        .finish())
}

/// At least the first `count` streams that the client finds, if there are so many.
async fn shown_streams(
    context: &Context<'_>,
    prefix: &[u8],
    mut after: Option<StreamId>,
    count: usize,
) -> Result<Vec<StreamId>, Error> {
    let mut streams = Vec::new();
    loop {
        let found = context.coordinator.streams(prefix, after, count).await?;
        let is_end = found.len() < count;
        after = found.last().cloned();

        let shown = context.without_hidden(found, |it| &it.table, Freshness::Consistent);
        streams.extend(shown.await?);
        if is_end || streams.len() >= count {
            return Ok(streams);
        }
    }
}

fn stream_id(json: &Json) -> Result<StreamId, Error> {
    names::parse_arn(string(json)?).ok_or_else(|| {
        violation(
            "StreamArn",
            &"be the ARN of a stream, such as the LatestStreamArn of a table",
        )
    })
}

fn parent_in_filter(json: &Json) -> Result<&str, Error> {
    choice(object(json)?, "Type", &["CHILD_SHARDS"])?;
    required(object(json)?, "ShardId", string)
}

/// The type of an iterator, and the sequence number if it needs one.
fn iterator_type(request: &Object) -> Result<(&str, Option<&str>), Error> {
    let kinds = [
        "TRIM_HORIZON",
        "LATEST",
        "AT_SEQUENCE_NUMBER",
        "AFTER_SEQUENCE_NUMBER",
    ];
    let kind = choice(request, "ShardIteratorType", &kinds)?
        .ok_or_else(|| missing("ShardIteratorType"))?;
    let sequence_number = optional(request, "SequenceNumber", string)?;

    if kind.ends_with("SEQUENCE_NUMBER") != sequence_number.is_some() {
        return Err(Error::validation(
            "There must be a SequenceNumber if and only if ShardIteratorType is AT_SEQUENCE_NUMBER or AFTER_SEQUENCE_NUMBER",
        ));
    }
    Ok((kind, sequence_number))
}

/// A reader that a load balancer has moved must not conclude that its records are gone.
fn check_region(context: &Context<'_>, position: &ShardPosition) -> Result<(), Error> {
    let others = context.coordinator.partitions().other_regions();
    if !others.contains(&position.shard.origin.region) {
        return Ok(());
    }
    Err(Error::validation(format!(
        "The shard belongs to another region than {}. Each region has its own stream: go on at a node of that region, or begin here with DescribeStream",
        context.call.region
    )))
}

fn shard_description(shard: &Shard) -> Json {
    // A new shard begins with a number that no record has, so that a reader may start at it or after it.
    let trimmed = shard.extent.start.number;
    let last = shard.extent.end.number;
    let first = if trimmed == 0 { 0 } else { trimmed + 1 };

    let number = |count| names::sequence_number(shard.id, count);
    let mut range = vec![("StartingSequenceNumber", number(first))];
    range.extend((!shard.is_open).then(|| ("EndingSequenceNumber", number(last.max(first)))));

    let id = |it| json!(names::shard_id(&shard.stream, it));
    let mut members = vec![
        ("ShardId", id(shard.id)),
        ("SequenceNumberRange", Json::from_iter(range)),
    ];
    members.extend(shard.parent.map(|it| ("ParentShardId", id(it))));
    Json::from_iter(members)
}

fn not_found(what: &str) -> Error {
    Error::new(
        ErrorKind::ResourceNotFound,
        format!("Requested resource not found: {what} not found"),
    )
}

fn trimmed() -> Error {
    let message = "The records at this position are gone: they were older than 24 hours, the shard was full, or the region has lost data. \
                   Scan the table, and read the stream from TRIM_HORIZON";
    Error::new(ErrorKind::TrimmedDataAccess, message)
}
