//! Finds and removes the images of erased items in streams.
//!
//! The records stay, with their keys: readers count on their numbers, and must learn which items to delete in their own copies.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::store::{ColumnFamily, Span, Store, StoreError, load};
use crate::model::tables::{Shard, ShardId, StreamId};
use crate::state::names;
use crate::state::tables::Tables;
use crate::state::tables::bounded_log::Entry as _;
use crate::{PartitionId, Read, Wall};

use super::shards::shards_in;
use super::{KEPT_MICROS, log_of};

/// A page ends after this many records, of which each counts once more for each KiB.
const PAGE_RECORDS: usize = 4_096;

/// A record of a stream that has images.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Image {
    stream: StreamId,
    shard: ShardId,
    number: u64,
}

/// The record at which a search goes on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImageCursor(Image);

/// A page of the search.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ImagePage {
    /// The records that have images of the items.
    pub images: Vec<Image>,
    /// Until when the last record with one of their keys is kept.
    pub keys_until: Option<Wall>,
    /// Where the next page begins, if there is one.
    pub next: Option<ImageCursor>,
}

/// Searches all streams that a table has had for the items with some partition keys.
pub(in crate::state) fn find_images(
    partition: PartitionId,
    table: &str,
    partition_keys: &[Bytes],
    from: Option<&ImageCursor>,
    store: &impl Read,
) -> Result<ImagePage, StoreError> {
    let mut page = ImagePage::default();
    let mut budget = PAGE_RECORDS;

    let of_table = names::shards(partition, &[table.as_bytes(), &[0]].concat());
    let mut span = Span::prefix(&of_table);
    if let Some(ImageCursor(from)) = from {
        span = span.starting_at(&names::shard(partition, &from.stream, from.shard));
    }

    for shard in shards_in(&span, store)? {
        let mut log = log_of(partition, &shard);
        log.skip_swept(store)?;

        let resumed = from.filter(|it| it.0.stream == shard.stream && it.0.shard == shard.id);
        let first = resumed.map_or(0, |it| it.0.number);
        let image = |number| Image {
            stream: shard.stream.clone(),
            shard: shard.id,
            number,
        };

        for number in first.max(log.extent.start.number)..log.extent.end.number {
            if budget == 0 {
                page.next = Some(ImageCursor(image(number)));
                return Ok(page);
            }

            let record = log.get(number, store)?;
            budget = budget.saturating_sub(1 + record.as_ref().map_or(0, |it| it.bytes() / 1024));
            let Some(record) = record.filter(|it| partition_keys.contains(&it.key.partition))
            else {
                continue;
            };

            let kept_until = Wall(record.at.0.saturating_add(KEPT_MICROS));
            page.keys_until = page.keys_until.max(Some(kept_until));
            if record.old.is_some() || record.new.is_some() {
                page.images.push(image(number));
            }
        }
    }
    Ok(page)
}

impl Tables<'_> {
    pub(in crate::state) fn erase_image(
        &mut self,
        image: &Image,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let name = names::shard(self.partition, &image.stream, image.shard);
        let Some(shard) = load::<Shard>(store, ColumnFamily::Meta, &name)? else {
            return Ok(());
        };

        let place = shard.id.holder(PartitionId::COUNT_MAX);
        let log = log_of(self.partition, &shard);
        log.edit(
            image.number,
            place,
            |it| (it.old, it.new) = (None, None),
            self,
            store,
        )
    }
}
