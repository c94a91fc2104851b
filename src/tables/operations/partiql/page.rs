//! Reads one page of a `SELECT`. As in `Query` and `Scan`, `Limit` and the size of a page count before the filter.

use std::cmp::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use sterna_core::Order;
use sterna_core::tables::{ItemKey, RangeQuery, item_size};

use crate::operations::capacity::{Capacity, read_units};
use crate::operations::context::Context;
use crate::operations::get::BATCH_KEYS_MAX;
use crate::operations::input::primary_key;
use crate::operations::range::{PAGE_BYTES, View};
use crate::operations::response::{Builder, Response, decode};
use crate::partiql::{Plan, Range, Select};
use crate::{Error, ErrorKind, Item, Table};

use super::entry::Entry;

/// The first byte of a `NextToken`. During an upgrade, a client may bring it to a node of another release.
const TOKEN_VERSION: u8 = 1;

/// The parameters that choose a page.
pub(super) struct Paging {
    pub(super) limit: usize,
    pub(super) next_token: Option<String>,
}

/// Where a page has ended. It only ever narrows the ranges of the statement, so a forged one reveals nothing.
struct NextToken {
    /// The index of the range in the plan.
    range: usize,
    /// The position of the last item that was read.
    position: Vec<u8>,
}

/// A primary key, with its place in the result.
type NamedKey = (NextToken, ItemKey);

/// A `SELECT` on the table or index that it reads.
struct Reader<'a> {
    entry: &'a Entry,
    select: &'a Select,
    table: &'a Table,
    view: View<'a>,
    plan: Plan,
}

/// The stored items of a page, before the filter.
#[derive(Default)]
struct Page {
    items: Vec<Bytes>,
    /// The index of the range in which a limit has ended the page, if one has.
    last_range: Option<usize>,
}

pub(super) async fn read(
    context: &Context<'_>,
    entry: &Entry,
    select: &Select,
    paging: Paging,
    mut capacity: Capacity,
) -> Result<Response, Error> {
    let table = context.table(&entry.table).await?;
    let reader = Reader::new(entry, select, &table)?;
    let start = paging
        .next_token
        .map(|text| NextToken::decode(&text, entry.hash).ok_or_else(invalid_token))
        .transpose()?;

    let (builder, units) = if start.is_none() && entry.key(&table).is_some() {
        let found = entry.get(context, select, &table).await?;
        let builder = Builder::new().with("Items", &found.item.as_slice());
        (builder, found.units)
    } else {
        let page = reader.read(context, start, paging.limit).await?;
        reader.respond(&page)?
    };

    capacity.add_to(&entry.table, reader.view.index, units);
    Ok(builder
        .with_optional("ConsumedCapacity", capacity.of_table())
        .finish())
}

impl<'a> Reader<'a> {
    fn new(entry: &'a Entry, select: &'a Select, table: &'a Table) -> Result<Self, Error> {
        let view = View::new(&table.description, select.index.as_deref())?;
        view.check_freshness(entry.freshness)?;
        view.check_selected(select.selected_attributes())?;

        let plan = Plan::new(select, &view.key(), &table.description.key)?;
        if !plan.is_scan && view.is_global() {
            view.check_filtered(select.filtered_attributes())?;
        }

        Ok(Self {
            entry,
            select,
            table,
            view,
            plan,
        })
    }

    async fn read(
        &self,
        context: &Context<'_>,
        start: Option<NextToken>,
        limit: usize,
    ) -> Result<Page, Error> {
        if let Some(keys) = self.named_keys() {
            return self.read_items(context, keys, start, limit).await;
        }

        let first = start.as_ref().map_or(0, |it| it.range);
        let mut after = start.map(|it| it.position);

        let mut page = Page::default();
        let mut bytes = 0;
        for (index, range) in self.plan.ranges.iter().enumerate().skip(first) {
            let query = RangeQuery {
                limit: limit - page.items.len(),
                bytes_max: PAGE_BYTES - bytes,
                ..self.query(range, after.take())
            };
            if query.span.is_empty() {
                continue;
            }

            let partition_key = range.partition_key.clone();
            let part = context
                .coordinator
                .range(
                    query,
                    self.attributes(),
                    partition_key,
                    self.entry.freshness,
                )
                .await?;
            bytes += part.items.iter().map(|it| item_size(it)).sum::<usize>();
            page.items.extend(part.items);

            // A part that is not full has left room in both limits for the next range.
            if part.is_full {
                page.last_range = Some(index);
                break;
            }
        }
        Ok(page)
    }

    /// The keys that the plan names, in the order of the result. `None` if it names none, or one that no item can have.
    fn named_keys(&self) -> Option<Vec<NamedKey>> {
        let mut named = Vec::new();
        for key in self.plan.keys.as_ref()? {
            let encoded = primary_key(self.table, key).ok()?;
            let position = self.view.position(key)?;

            let mut ranges = self.plan.ranges.iter();
            if let Some(range) = ranges.position(|it| it.span.contains(&position)) {
                named.push((NextToken { range, position }, encoded));
            }
        }

        named.sort_by(|(one, _), (other, _)| one.compare(other, self.plan.order));
        named.dedup_by(|(one, _), (other, _)| one.position == other.position);
        Some(named)
    }

    /// Reads the items with these keys in batches. That gives the same order and the same tokens as reading their ranges.
    async fn read_items(
        &self,
        context: &Context<'_>,
        mut keys: Vec<NamedKey>,
        start: Option<NextToken>,
        limit: usize,
    ) -> Result<Page, Error> {
        if let Some(start) = start {
            keys.retain(|(place, _)| place.compare(&start, self.plan.order).is_gt());
        }

        let (coordinator, freshness) = (&context.coordinator, self.entry.freshness);
        let with_table = |key: &ItemKey| (self.table.reference().clone(), key.clone());
        let mut page = Page::default();
        let mut bytes = 0;

        for batch in keys.chunks(BATCH_KEYS_MAX) {
            let wanted = batch.iter().map(|(_, key)| with_table(key)).collect();
            let mut found = coordinator.get_batch(wanted, freshness).await?;

            for (index, (place, key)) in batch.iter().enumerate() {
                // A batch leaves out what is too large for it, or what a partition has refused. A single read brings either to light.
                let item = match found.remove(&index) {
                    Some(item) => item,
                    None => coordinator.get(with_table(key), freshness).await?,
                };
                let Some(item) = item else { continue };

                bytes += item_size(&item);
                page.items.push(item);
                if page.items.len() >= limit || bytes >= PAGE_BYTES {
                    page.last_range = Some(place.range);
                    return Ok(page);
                }
            }
        }
        Ok(page)
    }

    /// The query for a whole page of a range, or of its rest after a position.
    fn query(&self, range: &Range, after: Option<Vec<u8>>) -> RangeQuery {
        let whole = range.span.clone();
        let span = match (after, self.plan.order) {
            (None, _) => whole,
            (Some(position), Order::Ascending) => whole.after(&position),
            (Some(position), Order::Descending) => whole.before(&position),
        };

        RangeQuery {
            table: self.table.reference().clone(),
            index: self.view.index_key(),
            span,
            order: self.plan.order,
            limit: usize::MAX,
            bytes_max: PAGE_BYTES,
        }
    }

    /// The response for a page, and the consumed capacity.
    fn respond(&self, page: &Page) -> Result<(Builder, f64), Error> {
        let needs_whole_items = self.needs_whole_items();
        let returns_fetched = self.lacks_any(self.select.selected_attributes());
        let mut items = Vec::new();
        let mut bytes = 0;

        for stored in &page.items {
            let mut item = decode(stored)?;
            bytes += self.view.projected_size(&item);

            if !needs_whole_items {
                self.view.project(&mut item);
            }
            if !self.select.matches(&item) {
                continue;
            }

            // `*` stands for what the index projects, even if the condition has seen more.
            if !returns_fetched {
                self.view.project(&mut item);
            }
            items.push(self.select.project(item));
        }

        let mut builder = Builder::new().with("Items", &items);
        if let Some((range, last)) = page.last_range.zip(page.items.last()) {
            let mut key = decode(last)?;
            key.retain(|name| self.view.is_key(name));

            builder = builder
                .with("NextToken", &self.next_token(range, &key)?)
                .with("LastEvaluatedKey", &key);
        }
        Ok((builder, read_units(bytes, self.entry.freshness)))
    }

    fn next_token(&self, range: usize, last_key: &Item) -> Result<String, Error> {
        let position = self.view.position(last_key).ok_or_else(|| {
            let message = "A stored item lacks its key: please report this bug";
            Error::new(ErrorKind::InternalServerError, message)
        })?;
        Ok(NextToken { range, position }.encode(self.entry.hash))
    }

    /// The attributes to read, unless the statement needs whole items.
    fn attributes(&self) -> Option<Vec<String>> {
        let index = self.view.index.filter(|_| !self.needs_whole_items())?;
        index.projected(&self.table.description.key)
    }

    /// Whether the statement names an attribute that the index does not project, and can fetch. Only a local index can.
    fn needs_whole_items(&self) -> bool {
        let selected = self.select.selected_attributes();
        let named = selected.chain(self.select.filtered_attributes());

        !self.view.is_global() && self.lacks_any(named)
    }

    fn lacks_any<'n>(&self, mut names: impl Iterator<Item = &'n str>) -> bool {
        names.any(|name| !self.view.projects(name))
    }
}

impl NextToken {
    /// Which of two places comes first in a result whose ranges are read in this order.
    fn compare(&self, other: &Self, order: Order) -> Ordering {
        let within_range = match order {
            Order::Ascending => self.position.cmp(&other.position),
            Order::Descending => other.position.cmp(&self.position),
        };
        self.range.cmp(&other.range).then(within_range)
    }

    fn encode(&self, statement_hash: u64) -> String {
        let mut bytes = vec![TOKEN_VERSION];
        bytes.extend(statement_hash.to_be_bytes());
        bytes.extend((self.range as u64).to_be_bytes());
        bytes.extend(&self.position);
        STANDARD.encode(bytes)
    }

    /// `None` if the text is no token, or that of another statement.
    fn decode(text: &str, statement_hash: u64) -> Option<Self> {
        let bytes = STANDARD.decode(text).ok()?;
        let rest = bytes.strip_prefix(&[TOKEN_VERSION])?;
        let rest = rest.strip_prefix(&statement_hash.to_be_bytes())?;

        let (range, position) = rest.split_first_chunk()?;
        Some(Self {
            range: u64::from_be_bytes(*range).try_into().ok()?,
            position: position.to_vec(),
        })
    }
}

fn invalid_token() -> Error {
    Error::validation(
        "NextToken does not match request: it must come from the same statement with the same parameters",
    )
}
