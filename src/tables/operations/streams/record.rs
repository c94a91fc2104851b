//! A record of a stream in DynamoDB's JSON.

use serde::Serialize;
use serde_json::json;
use sterna_core::tables::{Shard, StreamEvent, StreamRecord, StreamView, item_size};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::operations::response::EncodedItem;
use crate::parameters::Json;
use crate::{Error, Item, Value};

use super::names;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record<'a> {
    #[serde(rename = "eventID")]
    event_id: String,
    event_name: &'static str,
    event_version: &'static str,
    event_source: &'static str,
    aws_region: &'a str,
    dynamodb: Change,
    #[serde(skip_serializing_if = "Option::is_none")]
    user_identity: Option<Json>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Change {
    approximate_creation_date_time: u64,
    keys: Item,
    #[serde(skip_serializing_if = "Option::is_none")]
    old_image: Option<EncodedItem>,
    #[serde(skip_serializing_if = "Option::is_none")]
    new_image: Option<EncodedItem>,
    sequence_number: String,
    size_bytes: usize,
    stream_view_type: StreamView,
}

impl<'a> Record<'a> {
    /// Converts a record of a shard, counted from 1.
    pub(super) fn new(
        record: &StreamRecord,
        count: u64,
        shard: &Shard,
        region: &'a str,
    ) -> Result<Self, Error> {
        let values = [&record.key.partition, &record.key.sort].map(|it| Value::decode(it));
        let keys = Item::from_iter(
            shard
                .key_names
                .iter()
                .cloned()
                .zip(values.into_iter().flatten()),
        );
        let image_bytes: usize = record
            .old
            .iter()
            .chain(&record.new)
            .map(|it| item_size(it))
            .sum();

        let dynamodb = Change {
            approximate_creation_date_time: record.at.0 / 1_000_000,
            size_bytes: keys.size() + image_bytes,
            keys,
            old_image: record.old.clone().map(EncodedItem),
            new_image: record.new.clone().map(EncodedItem),
            sequence_number: names::sequence_number(shard.id, count),
            stream_view_type: shard.view,
        };

        let shard_id = names::shard_id(&shard.stream, shard.id);
        let is_expiry = record.event == StreamEvent::Expire;
        Ok(Self {
            event_id: format!("{:032x}", xxh3_128_with_seed(shard_id.as_bytes(), count)),
            event_name: match record.event {
                StreamEvent::Insert => "INSERT",
                StreamEvent::Modify => "MODIFY",
                StreamEvent::Remove | StreamEvent::Expire => "REMOVE",
            },
            event_version: "1.1",
            event_source: "aws:dynamodb",
            aws_region: region,
            dynamodb,
            user_identity: is_expiry
                .then(|| json!({"Type": "Service", "PrincipalId": "dynamodb.amazonaws.com"})),
        })
    }
}
