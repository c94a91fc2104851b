//! Queries and scans: merges the ordered answers of partitions into one page.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::FutureExt as _;
use sterna_core::Order;
use sterna_core::tables::{ItemKey, RangeQuery, TableData, TableRead};

use crate::Error;

use super::{Coordinator, Freshness, gather, wrong_answer};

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
    /// Asks for the rows after these. `None` if there are none.
    rest: Option<RangeQuery>,
}

impl Coordinator<'_> {
    /// Reads a page. If all its items have one value of the table's partition key, only that partition is asked. If any partition fails,
    /// so does the page.
    pub async fn range(
        &self,
        mut query: RangeQuery,
        partition_key: Option<Bytes>,
        freshness: Freshness,
    ) -> Result<Page, Error> {
        let only = partition_key.map(|partition| {
            self.partition_of(
                &query.table,
                &ItemKey {
                    partition,
                    sort: Bytes::new(),
                },
            )
        });
        let partitions = only.map_or(0..self.partitions.count(), |only| only..only + 1);
        let (limit, bytes_max) = (query.limit, query.bytes_max);
        // With twice its share from each partition, one round is usually enough.
        let divisor = partitions.len().div_ceil(2);
        (query.limit, query.bytes_max) = (limit.div_ceil(divisor), bytes_max.div_ceil(divisor));
        let source = |partition| Source {
            partition,
            rows: VecDeque::new(),
            rest: Some(query.clone()),
        };
        let mut sources: Vec<Source> = partitions.map(source).collect();
        let (mut page, mut bytes) = (Page::default(), 0);
        while !page.is_full {
            // A partition whose answer is used up may have the next row.
            let used_up = sources
                .iter_mut()
                .filter(|it| it.rows.is_empty() && it.rest.is_some());
            gather(
                used_up
                    .map(|source| self.refill(source, freshness).boxed())
                    .collect(),
            )
            .await?;
            let Some(item) = take_next(&mut sources, query.order) else {
                break;
            };
            bytes += item.len();
            page.items.push(item);
            page.is_full = page.items.len() >= limit || bytes >= bytes_max;
        }
        Ok(page)
    }

    async fn refill(&self, source: &mut Source, freshness: Freshness) -> Result<(), Error> {
        let Some(query) = source.rest.take() else {
            return Ok(());
        };
        let data = self
            .read(
                source.partition,
                &TableRead::Range(query.clone()),
                freshness,
            )
            .await?;
        if data == TableData::Backfilling {
            return Err(Error::validation(
                "Cannot read from backfilling global secondary index: wait until its IndexStatus is ACTIVE",
            ));
        }
        let TableData::Page { rows, is_full } = data else {
            return Err(wrong_answer());
        };
        source.rest = rows.last().filter(|_| is_full).map(|(last, _)| RangeQuery {
            span: match query.order {
                Order::Ascending => query.span.after(last),
                Order::Descending => query.span.before(last),
            },
            // Rows may be unevenly spread.
            limit: query.limit.saturating_mul(2),
            ..query
        });
        source.rows = rows.into();
        Ok(())
    }
}

fn take_next(sources: &mut [Source], order: Order) -> Option<Bytes> {
    let firsts = sources
        .iter()
        .enumerate()
        .filter_map(|(index, it)| Some((&it.rows.front()?.0, index)));
    let (_, index) = match order {
        Order::Ascending => firsts.min()?,
        Order::Descending => firsts.max()?,
    };
    Some(sources.get_mut(index)?.rows.pop_front()?.1)
}
