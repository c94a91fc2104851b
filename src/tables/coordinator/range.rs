//! Queries and scans: merges the ordered answers of partitions into one page.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::FutureExt as _;
use sterna_core::Order;
use sterna_core::tables::{
    ItemKey, RangeQuery, Rest, RowFormat, Rows, TableData, TableRead, item_size,
};

use crate::Error;

use super::{Coordinator, Freshness, gather, wrong_answer};

/// If most partitions have no item of the page, they send only items up to this size unasked.
const SMALL_ITEM_BYTES_MAX: usize = 1 << 10;
/// A page ends early after this many bytes of stored items, however little of them an index projects.
const READ_BYTES_MAX: usize = 256 << 20;

/// Items in the order of an index.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    /// The encoded items.
    pub items: Vec<Bytes>,
    /// Whether a limit has ended the page, so that more may follow its last item.
    pub is_full: bool,
}

/// The rows of one partition.
struct Source {
    partition: u16,
    rows: VecDeque<(Bytes, Bytes)>,
    rest: Rest,
    /// Asks for the rest.
    query: RangeQuery,
    format: RowFormat,
    read_bytes: usize,
}

impl Source {
    /// The position of the next row.
    fn head(&self) -> Option<&Bytes> {
        let first = self.rows.front().map(|(position, _)| position);
        first.or(self.withheld().map(|(position, _)| position))
    }

    /// The position and the size of the next row, if the partition has not sent it.
    fn withheld(&self) -> Option<(&Bytes, usize)> {
        match &self.rest {
            Rest::Withheld(position, bytes) if self.rows.is_empty() => Some((position, *bytes)),
            Rest::Withheld(..) | Rest::Nothing | Rest::Unknown => None,
        }
    }

    fn is_used_up(&self) -> bool {
        self.rows.is_empty() && self.rest == Rest::Unknown
    }

    fn take(&mut self, answer: Rows) {
        // The page may pass all before a withheld row. What is written there meanwhile must not follow out of order.
        let span = self.query.span.clone();
        self.query.span = match (&answer.rest, answer.rows.last(), self.query.order) {
            (Rest::Withheld(next, _), _, Order::Ascending) => span.starting_at(next),
            (Rest::Withheld(next, _), _, Order::Descending) => {
                span.before(&[next, &[0][..]].concat())
            }
            (_, Some((last, _)), Order::Ascending) => span.after(last),
            (_, Some((last, _)), Order::Descending) => span.before(last),
            (_, None, _) => span,
        };

        // Rows may be unevenly spread.
        if answer.rest == Rest::Unknown {
            self.query.limit = self.query.limit.saturating_mul(2);
        }

        self.rows = answer.rows.into();
        self.rest = answer.rest;
        self.read_bytes += answer.read_bytes;
    }
}

impl Coordinator<'_> {
    /// Reads a page, with all attributes or only some. If all its items have one value of the table's partition key, only that partition
    /// is asked. If any partition fails, so does the page.
    pub async fn range(
        &self,
        query: RangeQuery,
        attributes: Option<Vec<String>>,
        partition_key: Option<Bytes>,
        freshness: Freshness,
    ) -> Result<Page, Error> {
        let mut sources = self.sources(&query, attributes, partition_key);
        let mut page = Page::default();
        let mut bytes = 0;

        while !page.is_full {
            // A partition whose answer is used up may have the next row.
            if sources.iter().any(Source::is_used_up) {
                let read_bytes: usize = sources.iter().map(|it| it.read_bytes).sum();
                if read_bytes >= READ_BYTES_MAX && !page.items.is_empty() {
                    page.is_full = true;
                    break;
                }

                let used_up = sources.iter_mut().filter(|it| it.is_used_up());
                gather(
                    used_up
                        .map(|it| self.refill(it, freshness).boxed())
                        .collect(),
                )
                .await?;
            }

            let Some(next) = next_source(&mut sources, query.order) else {
                break;
            };
            let Some((_, item)) = next.rows.pop_front() else {
                ask_for_withheld(
                    &mut sources,
                    query.order,
                    query.limit - page.items.len(),
                    query.bytes_max - bytes,
                );
                continue;
            };

            bytes += item_size(&item);
            page.items.push(item);
            page.is_full = page.items.len() >= query.limit || bytes >= query.bytes_max;
        }
        Ok(page)
    }

    fn sources(
        &self,
        query: &RangeQuery,
        attributes: Option<Vec<String>>,
        partition_key: Option<Bytes>,
    ) -> Vec<Source> {
        let only = partition_key.map(|partition| {
            let sort = Bytes::new();
            self.partition_of(&query.table, &ItemKey { partition, sort })
        });
        let partitions = only.map_or(0..self.partitions.count(), |only| only..only + 1);

        // With twice its share from each partition, one round is usually enough.
        let divisor = partitions.len().div_ceil(2);
        let bytes_max = query.bytes_max.div_ceil(divisor);
        let item_bytes_max = if query.limit < divisor {
            SMALL_ITEM_BYTES_MAX
        } else {
            bytes_max
        };
        let format = RowFormat {
            attributes,
            item_bytes_max,
        };

        let source = |partition| Source {
            partition,
            rows: VecDeque::new(),
            rest: Rest::Unknown,
            query: RangeQuery {
                limit: query.limit.div_ceil(divisor),
                bytes_max,
                ..query.clone()
            },
            format: format.clone(),
            read_bytes: 0,
        };
        partitions.map(source).collect()
    }

    async fn refill(&self, source: &mut Source, freshness: Freshness) -> Result<(), Error> {
        let read = TableRead::Rows(source.query.clone(), source.format.clone());

        let data = self.read(source.partition, &read, freshness).await?;
        if let TableData::Rows(rows) = data {
            source.take(rows);
        } else if data == TableData::Backfilling {
            return Err(Error::validation(
                "Cannot read from backfilling global secondary index: wait until its IndexStatus is ACTIVE",
            ));
        } else {
            return Err(wrong_answer());
        }
        Ok(())
    }
}

fn next_source(sources: &mut [Source], order: Order) -> Option<&mut Source> {
    let heads = sources
        .iter()
        .enumerate()
        .filter_map(|(index, it)| Some((it.head()?, index)));
    let (_, index) = match order {
        Order::Ascending => heads.min()?,
        Order::Descending => heads.max()?,
    };
    sources.get_mut(index)
}

/// Lets the next round fetch as many withheld rows as the page has room for.
fn ask_for_withheld(sources: &mut [Source], order: Order, count: usize, mut room: usize) {
    let mut withholding = Vec::from_iter(sources.iter_mut().filter(|it| it.withheld().is_some()));
    withholding.sort_by(|one, other| one.head().cmp(&other.head()));
    if order == Order::Descending {
        withholding.reverse();
    }

    for source in withholding.into_iter().take(count) {
        room = room.saturating_sub(source.withheld().map_or(0, |(_, bytes)| bytes));
        source.format.item_bytes_max = usize::MAX;
        source.rest = Rest::Unknown;
        if room == 0 {
            break;
        }
    }
}
