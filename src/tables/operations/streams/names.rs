//! How clients name streams, shards and positions. They store these texts, so each is a format.

use sterna_core::tables::{ShardId, ShardPosition, StreamId};
use sterna_core::{Origin, RegionId};
use sterna_wire::Utc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::operations::context::name_in_arn;
use crate::operations::describe::table_arn;

/// The digits of a sequence number that count the records of its shard.
const COUNT_DIGITS: usize = 20;

pub(in crate::operations) fn label(stream: &StreamId) -> String {
    Utc(stream.created).to_string().replace('Z', "")
}

pub(in crate::operations) fn arn(stream: &StreamId, region: &str) -> String {
    format!(
        "{}/stream/{}",
        table_arn(&stream.table, region),
        label(stream)
    )
}

pub(super) fn parse_arn(text: &str) -> Option<StreamId> {
    let (table, label) = text.rsplit_once("/stream/")?;
    let Utc(created) = format!("{label}Z").parse().ok()?;
    let table = name_in_arn(table)?.to_owned();
    Some(StreamId { table, created })
}

/// As in DynamoDB, the second part is a time in milliseconds. The id differs between streams and between regions, so that a reader cannot
/// use the checkpoint of one for another.
pub(super) fn shard_id(stream: &StreamId, shard: ShardId) -> String {
    let Origin {
        region,
        incarnation,
    } = shard.origin;
    let of_stream = xxh3_64_with_seed(stream.table.as_bytes(), stream.created.0) >> 32;
    format!(
        "shardId-{incarnation:017}000-{:08x}{:04x}{of_stream:08x}",
        region.0, shard.index
    )
}

pub(super) fn parse_shard_id(stream: &StreamId, text: &str) -> Option<ShardId> {
    let (incarnation, rest) = text.strip_prefix("shardId-")?.split_once("000-")?;
    let shard = ShardId {
        origin: Origin {
            region: RegionId(u32::from_str_radix(rest.get(..8)?, 16).ok()?),
            incarnation: incarnation.parse().ok()?,
        },
        index: u16::from_str_radix(rest.get(8..12)?, 16).ok()?,
    };
    (shard_id(stream, shard) == text).then_some(shard)
}

/// The sequence number of a shard's record, counted from 1. Those of a child are greater than those of its parent.
pub(super) fn sequence_number(shard: ShardId, count: u64) -> String {
    format!(
        "1{:010}{:05}{count:0COUNT_DIGITS$}",
        shard.origin.incarnation, shard.index
    )
}

pub(super) fn parse_sequence_number(shard: ShardId, text: &str) -> Option<u64> {
    let count = text
        .get(text.len().checked_sub(COUNT_DIGITS)?..)?
        .parse()
        .ok()?;
    (sequence_number(shard, count) == text).then_some(count)
}

pub(super) fn iterator(position: &ShardPosition, region: &str) -> String {
    let ShardPosition {
        stream,
        shard,
        next,
    } = position;
    let next = next.map_or_else(|| "oldest".to_owned(), |it| it.to_string());
    format!(
        "{}|{}|{next}",
        arn(stream, region),
        shard_id(stream, *shard)
    )
}

pub(super) fn parse_iterator(text: &str) -> Option<ShardPosition> {
    let mut parts = text.splitn(3, '|');
    let stream = parse_arn(parts.next()?)?;
    let shard = parse_shard_id(&stream, parts.next()?)?;
    let next = match parts.next()? {
        "oldest" => None,
        number => Some(number.parse().ok()?),
    };
    Some(ShardPosition {
        stream,
        shard,
        next,
    })
}
