//! Reads or writes many keys in one request. A batch is not a transaction: each item has its own status, and the batch
//! is answered with 200 if it was understood.

use std::pin::pin;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::StreamExt as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sterna_core::{Data, Etag, Limits, RegionId, Timestamp, Value, WriteOp};
use sterna_placement::Topology;
use sterna_wire::json::{PutItem, Results};
use sterna_wire::{Blob, Utc};

use crate::api::{
    Budget, ClientWrite, Error, ErrorKind, NodeHandle, RequestContext, check_sizes,
    check_stored_key, region_name,
};
use crate::http::http_api::HttpApi;
use crate::http::problem::{Code, EtagHex, Problem};
use crate::http::request::body::{BodyLimit, with_permit};
use crate::http::request::bounded_list::BoundedList;
use crate::http::request::options::{LONG_DURATIONS, parse_long_duration};
use crate::http::response::{encode, json_bytes};
use crate::node::Permit;

use super::causal_context;
use super::siblings::{self, SiblingJson};

pub(crate) const ITEMS_MAX: usize = 1000;
/// Limit of a request body, and of the values in a response.
const BODY_BYTES_MAX: usize = 32 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GetJson {
    keys: BoundedList<Blob, ITEMS_MAX>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutJson {
    items: BoundedList<PutItem, ITEMS_MAX>,
}

#[derive(Serialize, Default)]
struct ItemResult<'a> {
    key: Blob,
    status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Blob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timestamp: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    etag: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    siblings: Option<Vec<SiblingJson<'a>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Problem>,
}

/// Reads many keys.
pub(crate) async fn get<N: NodeHandle>(
    http: &HttpApi<N>,
    request: RequestContext<'_>,
    body: Body,
) -> Result<Response, Problem> {
    let (batch, _permit) = read_batch::<GetJson, N>(http, &request, body, BODY_BYTES_MAX).await?;
    check_count(batch.keys.count)?;
    let keys = batch.keys.items.into_iter().map(|key| key.0);
    let mut answers = pin!(http.api.read_batch(keys.collect(), &request));
    let mut permit = None;
    let mut session = request.session.clone();
    let mut results = Vec::new();
    while let Some((key, answer)) = answers.next().await {
        let result = answer.map_err(Problem::from).and_then(|(data, seen)| {
            let Data::Value(value) = data else {
                return Err(Error::wrong_answer().into());
            };
            session.join(&seen);
            ItemResult::read(http, &mut permit, &key, &value, &request)
        });
        results.push(result.unwrap_or_else(|problem| ItemResult::failed(key, problem)));
    }
    let bytes = encode(&Results { results })?;
    let mut response = json_bytes(with_permit(bytes, permit));
    http.put_session(response.headers_mut(), &session);
    Ok(response)
}

/// Writes many keys: items of the same key in their order, others concurrently.
pub(crate) async fn put<N: NodeHandle>(
    http: &HttpApi<N>,
    request: RequestContext<'_>,
    body: Body,
) -> Result<Response, Problem> {
    let (batch, _permit) = read_batch::<PutJson, N>(http, &request, body, BODY_BYTES_MAX).await?;
    check_count(batch.items.count)?;
    let items = batch.items.items.into_iter().enumerate();
    let writes = items
        .map(|(index, item)| to_write(item, &http.api.topology.limits, index, &request))
        .collect::<Result<_, _>>()?;
    let mut session = request.session.clone();
    let mut results = Vec::new();
    for (key, outcome) in http.api.write_batch(writes, &request).await {
        results.push(match outcome {
            Ok((written, seen)) => {
                session.join(&seen);
                let mut result = ItemResult::new(key, 204);
                let origin = request.keyspace.origin(http.api.own_region);
                result.set_version(&http.api.topology, written.timestamp, origin, written.etag);
                result
            }
            Err(error) => ItemResult::failed(key, error.into()),
        });
    }
    Ok(http.json(&Results { results }, &session))
}

fn to_write(
    item: PutItem,
    limits: &Limits,
    index: usize,
    request: &RequestContext<'_>,
) -> Result<ClientWrite, Problem> {
    let bad = |error: &str| Problem::new(Code::BadBody, format!("item {index} {error}"));
    let in_item =
        |problem: Problem| Problem::new(problem.code, format!("item {index}: {}", problem.message));
    let key = item.key.0;
    let checked = match &item.value {
        Some(Blob(value)) => check_sizes(limits, &key, value.len()),
        None => check_stored_key(limits, &key),
    };
    checked.map_err(|error| in_item(error.into()))?;
    let parse_ttl = |text: &str| {
        let problem = || bad(&format!("has the invalid ttl `{text}`: {LONG_DURATIONS}"));
        parse_long_duration(text).ok_or_else(problem)
    };
    let ttl = item.ttl.as_deref().map(parse_ttl).transpose()?;
    let context = item
        .context
        .map(|text| causal_context::decode(request.keyspace, &key, text.as_bytes()))
        .transpose()
        .map_err(in_item)?;
    let op = match (item.value, item.delete) {
        (Some(Blob(value)), None | Some(false)) => WriteOp::Put { value, context },
        (None, Some(true)) if ttl.is_some() => {
            return Err(bad("is a delete, which has no ttl"));
        }
        (None, Some(true)) => WriteOp::Delete { context },
        (Some(_), Some(true)) | (None, None | Some(false)) => {
            return Err(bad("must have either a value or \"delete\": true"));
        }
    };
    Ok(ClientWrite {
        ttl,
        ..ClientWrite::new(key, op)
    })
}

/// Reserves memory for more values of a response.
fn reserve(budget: &Budget, permit: &mut Option<Permit>, bytes: usize) -> Result<(), Problem> {
    let used = permit.as_ref().map_or(0, Permit::amount);
    if used + bytes > BODY_BYTES_MAX {
        let message = "the response is full: read the remaining keys in another batch";
        return Err(Problem::new(ErrorKind::Overloaded, message));
    }
    Ok(budget.reserve_more(permit, bytes)?)
}

impl<'a> ItemResult<'a> {
    fn new(key: Bytes, status: u16) -> Self {
        Self {
            key: Blob(key),
            status,
            ..Self::default()
        }
    }

    fn failed(key: Bytes, problem: Problem) -> Self {
        let status = problem.code.status().as_u16();
        Self {
            error: Some(problem),
            ..Self::new(key, status)
        }
    }

    fn read<N: NodeHandle>(
        http: &'a HttpApi<N>,
        permit: &mut Option<Permit>,
        key: &Bytes,
        value: &Value,
        request: &RequestContext<'_>,
    ) -> Result<Self, Problem> {
        let mut result = Self::new(key.clone(), 404);
        let context = value.context.as_ref();
        result.context = context
            .and_then(|context| causal_context::encode(request.keyspace.first_id, key, context));
        let Some(first) = value.live.first() else {
            return Ok(result);
        };
        reserve(
            &http.api.budget_for(request),
            permit,
            siblings::size(&value.live),
        )?;
        let topology = &http.api.topology;
        result.set_version(topology, first.timestamp, first.region, value.etag);
        if value.live.len() == 1 {
            result.status = 200;
            result.value = Some(Blob(first.value.clone()));
            result.expires = first.expires.map(|at| Utc(at).to_string());
        } else {
            result.status = 300;
            result.siblings = Some(siblings::to_json(topology, &value.live));
        }
        Ok(result)
    }

    fn set_version(
        &mut self,
        topology: &'a Topology,
        timestamp: Timestamp,
        region: RegionId,
        etag: Option<Etag>,
    ) {
        if timestamp != Timestamp::ZERO {
            self.timestamp = Some(timestamp.to_string());
            self.region = Some(region_name(topology, region));
        }
        self.etag = etag.map(|etag| EtagHex(etag).to_string());
    }
}

pub(crate) async fn read_batch<T: DeserializeOwned, N: NodeHandle>(
    http: &HttpApi<N>,
    request: &RequestContext<'_>,
    body: Body,
    bytes_max: usize,
) -> Result<(T, Option<Permit>), Problem> {
    let limit = BodyLimit::new(bytes_max, "batch");
    http.api.refuse_if_full(request)?;
    limit.read_json(body, &http.api.budget_for(request)).await
}

pub(crate) fn check_count(items: usize) -> Result<(), Problem> {
    if items > ITEMS_MAX {
        let message = format!("a batch has at most {ITEMS_MAX} items, not {items}: split it");
        return Err(Problem::new(Code::BadBody, message));
    }
    Ok(())
}
