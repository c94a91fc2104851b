//! `Query` and `Scan`. `Limit` and the size of a page count before the filter, so the client's node can apply that.

use std::borrow::Cow;

use bytes::Bytes;
use sterna_core::tables::{IndexKey, RangeQuery, position, query_span, segment_span};
use sterna_core::{Order, Span};

use crate::parameters::{Object, boolean, string};
use crate::{
    Condition, Description, Error, Freshness, Index, IndexKeySchema, Item, KeySchema, Page,
    Projection, ReadExpressions, ReadKind,
};

use super::capacity::{Capacity, read_units};
use super::context::Context;
use super::input::{self, choice, integer, optional, parse};
use super::response::{Builder, Response, decode};

/// A page ends after this many bytes of items.
pub(super) const PAGE_BYTES: usize = 1 << 20;
/// The most segments of a scan.
const SEGMENTS_MAX: u32 = 1_000_000;

/// What the client gets of the items that pass the filter.
#[derive(Clone, Copy)]
enum Select<'a> {
    All,
    /// The attributes that the index projects.
    Projected,
    Specific(&'a Projection),
    Count,
}

/// A table, or one of its indexes.
pub(super) struct View<'a> {
    primary: &'a KeySchema,
    pub(super) index: Option<&'a Index>,
}

pub(super) async fn read(context: &mut Context<'_>, kind: ReadKind) -> Result<Response, Error> {
    let request = parse(context.call.body)?;
    let (mut capacity, name) = (Capacity::of(&request)?, context.table_name(&request)?);
    let (expressions, freshness) = (
        ReadExpressions::parse(&request, kind)?,
        input::freshness(&request)?,
    );
    let limit = integer(&request, "Limit", 1..=u32::MAX)?.unwrap_or(u32::MAX) as usize;
    let order = match (kind, optional(&request, "ScanIndexForward", boolean)?) {
        (ReadKind::Query, Some(false)) => Order::Descending,
        _ => Order::Ascending,
    };
    let table = context.table(name).await?;
    let view = View::new(&table.description, optional(&request, "IndexName", string)?)?;
    view.check_freshness(freshness)?;
    let select = view.select(&request, &expressions)?;
    let (mut span, partition_key) = view.span(&request, &expressions, select)?;
    if let Some(start) = optional(&request, "ExclusiveStartKey", Item::from_json)? {
        span = view.resume(span, &start, order)?;
    }
    drop(request);
    let query = RangeQuery {
        table: table.reference().clone(),
        index: view.index_key(),
        span,
        order,
        limit,
        bytes_max: PAGE_BYTES,
    };
    let page = context
        .coordinator
        .range(query, view.attributes(select), partition_key, freshness)
        .await?;
    let (builder, bytes) = view.respond(&page, &expressions, select)?;
    capacity.add_to(
        &table.reference().name,
        view.index,
        read_units(bytes, freshness),
    );
    Ok(builder
        .with_optional("ConsumedCapacity", capacity.of_table())
        .finish())
}

impl<'a> View<'a> {
    pub(super) fn new(table: &'a Description, index_name: Option<&str>) -> Result<Self, Error> {
        let find = |name| {
            let index = table.indexes.iter().find(|it| it.name == name);
            index.ok_or_else(|| {
                Error::validation(format!(
                    "The table does not have the specified index: {name}"
                ))
            })
        };
        let index = index_name.map(find).transpose()?;
        Ok(Self {
            primary: &table.key,
            index,
        })
    }

    pub(super) fn check_freshness(&self, freshness: Freshness) -> Result<(), Error> {
        if self.is_global() && freshness == Freshness::Consistent {
            return Err(Error::validation(
                "Consistent reads are not supported on global secondary indexes",
            ));
        }
        Ok(())
    }

    /// A global index can return only the attributes that it projects.
    pub(super) fn check_selected<'n>(
        &self,
        names: impl IntoIterator<Item = &'n str>,
    ) -> Result<(), Error> {
        if self.is_global()
            && let Some(name) = names.into_iter().find(|it| !self.projects(it))
        {
            return Err(Error::invalid_parameter(&format!(
                "The global secondary index does not project {name}"
            )));
        }
        Ok(())
    }

    /// The filter of a query that fetches no items can name only the attributes that its index projects.
    pub(super) fn check_filtered<'n>(
        &self,
        mut names: impl Iterator<Item = &'n str>,
    ) -> Result<(), Error> {
        if let Some(Index { name, .. }) = self.index
            && let Some(other) = names.find(|it| !self.projects(it))
        {
            return Err(Error::invalid_parameter(&format!(
                "Secondary index {name} does not project one or more filter attributes: [{other}]"
            )));
        }
        Ok(())
    }

    /// The position of an item, if it has the keys of the table and of the index.
    pub(super) fn position(&self, item: &Item) -> Option<Vec<u8>> {
        let encoded = item.encode();
        let values = self.index_key().values(&encoded)?;
        let key = self.primary.of_item(item).ok()?;
        Some(position(&values, &key))
    }

    fn select<'e>(
        &self,
        request: &Object,
        expressions: &'e ReadExpressions,
    ) -> Result<Select<'e>, Error> {
        let allowed = [
            "ALL_ATTRIBUTES",
            "ALL_PROJECTED_ATTRIBUTES",
            "SPECIFIC_ATTRIBUTES",
            "COUNT",
        ];
        let is_partial = self.is_global() && self.is_partial();
        let refuse = |cause: &str| Err(Error::invalid_parameter(cause));
        match (
            choice(request, "Select", &allowed)?,
            &expressions.projection,
        ) {
            (None | Some("SPECIFIC_ATTRIBUTES"), Some(projection)) => {
                self.check_selected(projection.attributes())?;
                Ok(Select::Specific(projection))
            }
            (_, Some(_)) | (Some("SPECIFIC_ATTRIBUTES"), None) => refuse(
                "Select must be SPECIFIC_ATTRIBUTES if and only if there is AttributesToGet or a ProjectionExpression",
            ),
            (Some("ALL_ATTRIBUTES"), None) if is_partial => refuse(
                "Select type ALL_ATTRIBUTES needs a global secondary index whose projection type is ALL",
            ),
            (Some("ALL_PROJECTED_ATTRIBUTES"), None) if self.index.is_none() => {
                refuse("Select type ALL_PROJECTED_ATTRIBUTES needs an IndexName")
            }
            (Some("ALL_ATTRIBUTES"), None) => Ok(Select::All),
            (Some("COUNT"), None) => Ok(Select::Count),
            (_, None) => Ok(Select::Projected),
        }
    }

    /// Whether the call needs whole items. Of the indexes that project only a part, only a local one allows that.
    fn fetches_items(&self, select: Select<'_>) -> bool {
        match select {
            Select::All => true,
            Select::Specific(projection) => {
                !projection.attributes().iter().all(|it| self.projects(it))
            }
            Select::Projected | Select::Count => false,
        }
    }

    /// The attributes to read, unless the call needs whole items.
    fn attributes(&self, select: Select<'_>) -> Option<Vec<String>> {
        let index = self.index.filter(|_| !self.fetches_items(select))?;
        index.projected(self.primary)
    }

    /// Removes the attributes that the index does not project.
    pub(super) fn project(&self, item: &mut Item) {
        item.retain(|name| self.projects(name));
    }

    /// The size of what the index has of a stored item, which is what a read of the index consumes.
    pub(super) fn projected_size(&self, item: &Item) -> usize {
        let projected = item.iter().filter(|(name, _)| self.projects(name));
        projected
            .map(|(name, value)| name.len() + value.size())
            .sum()
    }

    /// The positions to read, and the table's partition key if they all have the same.
    fn span(
        &self,
        request: &Object,
        expressions: &ReadExpressions,
        select: Select<'_>,
    ) -> Result<(Span, Option<Bytes>), Error> {
        let Some(condition) = &expressions.key_condition else {
            return Ok((segment(request)?, None));
        };
        let key = self.key();
        expressions.check_query_filter(&key)?;
        if !self.fetches_items(select) {
            self.check_filtered(expressions.filter.iter().flat_map(Condition::attributes))?;
        }

        let (first_values, range) = condition.resolve(&key)?;
        let span = query_span(&first_values, &range);

        let mut fixed = key.attributes().zip(first_values);
        let partition_key = fixed.find(|(attribute, _)| **attribute == self.primary.partition);
        Ok((span, partition_key.map(|(_, value)| value)))
    }

    /// The rest of a span after an `ExclusiveStartKey`.
    fn resume(&self, span: Span, start: &Item, order: Order) -> Result<Span, Error> {
        let invalid = |cause: &str| {
            Error::validation(format!(
                "The provided starting key is invalid: ExclusiveStartKey {cause}"
            ))
        };
        let has_only_keys = start.iter().all(|(name, _)| self.is_key(name));
        let Some(start) = self.position(start).filter(|_| has_only_keys) else {
            return Err(invalid("does not match the schema"));
        };
        if !span.contains(&start) {
            return Err(invalid("is outside the key condition or the Segment"));
        }
        Ok(match order {
            Order::Ascending => span.after(&start),
            Order::Descending => span.before(&start),
        })
    }

    /// The response for a page, and the size of the items before the filter.
    fn respond(
        &self,
        page: &Page,
        expressions: &ReadExpressions,
        select: Select<'_>,
    ) -> Result<(Builder, usize), Error> {
        let (mut items, mut count, mut bytes) = (Vec::new(), 0_usize, 0);
        let fetches_items = self.fetches_items(select);

        for stored in &page.items {
            let mut item = decode(stored)?;
            bytes += self.projected_size(&item);

            // The filter must see all that the client gets, or it would let an item pass that contradicts it.
            if !fetches_items {
                self.project(&mut item);
            }
            if expressions
                .filter
                .as_ref()
                .is_some_and(|it| !it.holds(&item))
            {
                continue;
            }
            count += 1;

            match select {
                Select::All | Select::Projected => {}
                Select::Specific(projection) => item = projection.apply(&item),
                Select::Count => continue,
            }
            items.push(item);
        }
        let mut builder = Builder::new()
            .with_optional("Items", (!matches!(select, Select::Count)).then_some(items))
            .with("Count", &count)
            .with("ScannedCount", &page.items.len());
        if let Some(last) = page.items.last().filter(|_| page.is_full) {
            let mut key = decode(last)?;
            key.retain(|name| self.is_key(name));
            builder = builder.with("LastEvaluatedKey", &key);
        }
        Ok((builder, bytes))
    }

    pub(super) fn key(&self) -> Cow<'a, IndexKeySchema> {
        match self.index {
            Some(index) => Cow::Borrowed(&index.key),
            None => Cow::Owned(self.primary.clone().into()),
        }
    }

    pub(super) fn index_key(&self) -> IndexKey {
        self.index
            .map_or(IndexKey::PRIMARY, |it| it.key.index_key())
    }

    pub(super) fn is_global(&self) -> bool {
        self.index.is_some_and(|index| !index.is_local)
    }

    fn is_partial(&self) -> bool {
        self.index.is_some_and(|index| index.projection.is_some())
    }

    pub(super) fn is_key(&self, name: &str) -> bool {
        let of_index = self.index.iter().flat_map(|it| it.key.attributes());
        let mut keys = self.primary.attributes().chain(of_index);
        keys.any(|it| it.name == name)
    }

    pub(super) fn projects(&self, name: &str) -> bool {
        let included = self.index.and_then(|index| index.projection.as_ref());
        included.is_none_or(|names| self.is_key(name) || names.iter().any(|it| it == name))
    }
}

fn segment(request: &Object) -> Result<Span, Error> {
    let count = integer(request, "TotalSegments", 1..=SEGMENTS_MAX)?;
    let last = count.unwrap_or(SEGMENTS_MAX) - 1;
    match (integer(request, "Segment", 0..=last)?, count) {
        (Some(segment), Some(count)) => Ok(segment_span(segment, count)),
        (None, None) => Ok(segment_span(0, 1)),
        _ => Err(Error::validation(
            "Segment and TotalSegments must be given together",
        )),
    }
}
