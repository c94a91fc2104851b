//! Lists a keyspace page by page, in the order of the keys' hashes.

use axum::http::Uri;
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use sterna_core::{ListItem, Listed, Timestamp};
use sterna_placement::Topology;
use sterna_wire::json::Item;
use sterna_wire::{Blob, Utc};

use crate::api::{Api, Cursor, Listing, ListingQuery, NodeHandle, RequestContext, region_name};
use crate::http::http_api::HttpApi;
use crate::http::problem::{EtagHex, Problem};
use crate::http::request::path::{PAGE_LIMIT, bad_query, parse_database, parse_limit, query_bytes};

use super::cursor;

/// Bytes of an item beside its key and value.
const OVERHEAD_BYTES: usize = 96;

#[derive(Serialize)]
struct PageJson<T> {
    items: Vec<T>,
    next: Option<String>,
}

/// The query parameters of a listing.
pub(crate) struct ListParameters {
    pub(crate) query: ListingQuery,
    /// Whether to show the values of keys.
    has_values: bool,
    /// The number of the Redis database.
    pub(crate) database: u8,
    /// The pattern of a search.
    pub(crate) pattern: Bytes,
}

/// Answers with one page of values, counters, sets or maps.
pub(crate) async fn list<N: NodeHandle>(
    http: &HttpApi<N>,
    listed: Listed,
    uri: &Uri,
    request: RequestContext<'_>,
) -> Result<Response, Problem> {
    let topology = &http.api.topology;
    let parameters = ListParameters::parse(&http.api, uri, listed, &request)?;
    let page = http.api.list(parameters.query, &request, |key, item| {
        let item = to_json(topology, key, item, parameters.has_values)?;
        let value_bytes = item.value.as_ref().map_or(0, |value| value.0.len());
        let bytes = item.key.0.len() + value_bytes + OVERHEAD_BYTES;
        Some((item, bytes))
    });
    Ok(page_response(http, page.await?, &request))
}

/// A response with the items of a page, and the cursor of the next one.
pub(crate) fn page_response<N: NodeHandle>(
    http: &HttpApi<N>,
    page: Listing<impl Serialize>,
    request: &RequestContext<'_>,
) -> Response {
    let Listing { items, next, .. } = page;
    let next = next.map(|next| cursor::encode(&next, request.keyspace.id));
    http.json(&PageJson { items, next }, &page.session)
}

impl ListParameters {
    pub(crate) fn parse<N: NodeHandle>(
        api: &Api<N>,
        uri: &Uri,
        listed: Listed,
        request: &RequestContext<'_>,
    ) -> Result<Self, Problem> {
        let mut query = ListingQuery {
            listed,
            limit: PAGE_LIMIT,
            prefix: Bytes::new(),
            cursor: Cursor::START,
        };
        let (mut has_values, mut database, mut pattern) = (false, 0, Bytes::from("*"));
        for (name, value) in query_bytes(uri)? {
            match (name.as_str(), value.as_slice()) {
                ("limit", text) => query.limit = parse_limit(text)?,
                ("prefix", _) => query.prefix = value.into(),
                ("cursor", text) => {
                    let partitions = api.partition_count(request.keyspace);
                    query.cursor = cursor::decode(text, request.keyspace.id, partitions)?;
                }
                ("values", text) if listed == Listed::Values => {
                    has_values = match text {
                        b"true" => true,
                        b"false" => false,
                        _ => return Err(bad_query("values must be true or false")),
                    };
                }
                ("database", text) if listed == Listed::Keys => {
                    database = parse_database(text, request.keyspace)?;
                }
                ("pattern", _) if listed == Listed::Keys => pattern = value.into(),
                (name, _) => {
                    let more = match listed {
                        Listed::Values => ", values",
                        Listed::Keys => ", database, pattern",
                        Listed::Conflicts | Listed::Counters | Listed::Collections(_) => "",
                    };
                    return Err(bad_query(format!(
                        "unknown parameter `{name}`: this listing takes limit, prefix, cursor{more}"
                    )));
                }
            }
        }
        Ok(Self {
            query,
            has_values,
            database,
            pattern,
        })
    }
}

/// `None` for an item that this listing does not show.
fn to_json(
    topology: &Topology,
    key: Bytes,
    item: ListItem,
    has_values: bool,
) -> Option<Item<&str>> {
    let empty = Item {
        key: Blob(key),
        ..Item::default()
    };
    let value = match item {
        ListItem::Value(value) => value,
        ListItem::Counter(counter) => {
            return Some(Item {
                counter: Some(counter),
                ..empty
            });
        }
        ListItem::Collection => return Some(empty),
        ListItem::Conflict(_) | ListItem::Key(_) => return None,
    };
    let count = value.live.len();
    let entry = value.live.into_iter().next()?;
    let is_dated = entry.timestamp != Timestamp::ZERO;
    Some(Item {
        value: has_values.then_some(Blob(entry.value)),
        timestamp: is_dated.then(|| entry.timestamp.to_string()),
        region: is_dated.then(|| region_name(topology, entry.region)),
        etag: Some(EtagHex(value.etag?).to_string()),
        expires: entry.expires.map(|at| Utc(at).to_string()),
        sibling_count: (count > 1).then_some(count as u64),
        ..empty
    })
}
