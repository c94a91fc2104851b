//! Lists the keys of all types that begin with a prefix.

use axum::http::Uri;
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use sterna_core::{ListItem, Listed};
use sterna_evaluator::{client_key, stored_key};
use sterna_wire::Blob;

use crate::api::{Listing, NodeHandle, RequestContext, type_name};
use crate::http::cursor;
use crate::http::http_api::HttpApi;
use crate::http::list::ListParameters;
use crate::http::problem::Problem;
use crate::placement::MergePolicy;

/// Bytes of an item beside its key.
const OVERHEAD_BYTES: usize = 32;

#[derive(Serialize)]
struct Page {
    items: Vec<Item>,
    next: Option<String>,
}

#[derive(Serialize)]
struct Item {
    key: Blob,
    #[serde(rename = "type")]
    key_type: &'static str,
}

/// Lists one page of the keys in a database. Paging works as in [`Api::list`].
pub(in crate::http) async fn search<N: NodeHandle>(
    http: &HttpApi<N>,
    uri: &Uri,
    request: RequestContext<'_>,
) -> Result<Response, Problem> {
    let (api, keyspace) = (&http.api, request.keyspace);
    api.check_inspection_version()?;
    let partitions = keyspace.partition_count(api.topology.partitions);
    let ListParameters {
        mut query,
        database,
        ..
    } = ListParameters::parse(uri, Listed::Keys, &request, partitions)?;
    query.prefix = request.caller.narrow(query.prefix);
    request.caller.check_key(&query.prefix)?;
    let is_redis = keyspace.merge == MergePolicy::Redis;
    if is_redis {
        query.prefix = stored_key(database, &query.prefix);
    }
    let prefix = client_key(&query.prefix).1;
    let convert = |key: Bytes, item| {
        let (found_in, key) = if is_redis { client_key(&key) } else { (0, key) };
        let ListItem::Key(first) = item else {
            return None;
        };
        let bytes = key.len() + OVERHEAD_BYTES;
        // A stored Redis key may match the prefix even though the name that clients see does not.
        let is_wanted = found_in == database && (!is_redis || key.starts_with(&prefix));
        let key_type = type_name(keyspace, &first);
        let key = Blob(key);
        is_wanted.then_some((Item { key, key_type }, bytes))
    };
    let Listing {
        items,
        next,
        session,
        permit: _permit,
    } = api.list_stored(query, &request, convert).await?;
    let next = next.map(|next| cursor::encode(&next, keyspace.id));
    Ok(http.json(&Page { items, next }, &session))
}
