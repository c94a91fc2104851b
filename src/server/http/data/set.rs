//! A key's set: changes and reads.

use std::collections::BTreeSet;

use axum::response::Response;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_core::{Data, ReadWhat, WriteOp};
use sterna_wire::Blob;
use sterna_wire::json::Membership;

use crate::api::{ClientWrite, Error, NodeHandle, RequestContext, too_many_elements};
use crate::http::http_api::HttpApi;
use crate::http::problem::Problem;
use crate::http::request::bounded_list::BoundedList;
use crate::http::request::options::OptionHeader;
use crate::http::request::path::bad_query;
use crate::http::request::unread_body::RequestBody;
use crate::http::response::json;

use super::collection_query::{PageQuery, encode_cursor};
use super::key::put_expires;
use super::key_request::KeyRequest;

/// Limit of the members or fields of a body that are kept in memory. No topology allows a greater `parts_max`.
pub(super) const ELEMENTS_KEPT_MAX: usize = 16_384;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeJson {
    #[serde(default)]
    add: NameList,
    #[serde(default)]
    remove: NameList,
}

#[derive(Serialize)]
struct PageJson {
    members: Vec<Blob>,
    next: Option<String>,
}

pub(super) async fn change<N: NodeHandle>(
    key_request: &KeyRequest<'_, N>,
    body: RequestBody,
) -> Result<Response, Problem> {
    let request = key_request.context(&[OptionHeader::Session, OptionHeader::Ttl])?;
    let key = key_request.key()?;
    let ttl = key_request.options.ttl()?;
    let limit = key_request.elements_limit("change of a set");
    let (change, _permit) = key_request
        .json::<ChangeJson>(&request, body, limit)
        .await?;
    if change.add.is_truncated() || change.remove.is_truncated() {
        return Err(too_many_elements(&key_request.http.api.topology.limits).into());
    }
    let op = WriteOp::ChangeSet {
        add: unique_names(change.add),
        remove: unique_names(change.remove),
    };
    let write = ClientWrite {
        ttl,
        ..ClientWrite::new(key, op)
    };
    key_request.write(write, &request).await
}

/// Names of members or fields in a body.
pub(super) type NameList = BoundedList<Blob, ELEMENTS_KEPT_MAX>;

/// Sorts names and removes duplicates.
pub(super) fn unique_names(names: NameList) -> Vec<Bytes> {
    let names: BTreeSet<Bytes> = names.items.into_iter().map(|name| name.0).collect();
    names.into_iter().collect()
}

pub(super) async fn page<N: NodeHandle>(
    http: &HttpApi<N>,
    key: Bytes,
    query: PageQuery,
    request: RequestContext<'_>,
) -> Result<Response, Problem> {
    let limits = &http.api.topology.limits;
    let _permit = http
        .api
        .budget_for(&request)
        .reserve(limits.batch_bytes_max)?;
    let what = ReadWhat::Members {
        after: query.after,
        limit: query.limit,
    };
    let read = http.api.read_key(key.clone(), what, &request);
    let (Data::Members(page), session) = read.await? else {
        return Err(Error::wrong_answer().into());
    };
    let next = page.next;
    let json = PageJson {
        members: page.items.into_iter().map(Blob).collect(),
        next: next.map(|element| encode_cursor(&element, request.keyspace.first_id, &key)),
    };
    Ok(http.json(&json, &session))
}

pub(super) async fn is_member<N: NodeHandle>(
    http: &HttpApi<N>,
    key: Bytes,
    member: Bytes,
    request: RequestContext<'_>,
) -> Result<Response, Problem> {
    if member.is_empty() {
        return Err(bad_query("the member is empty: use at least one byte"));
    }
    let read = http.api.read_key(key, ReadWhat::Member(member), &request);
    let (Data::Member(found), session) = read.await? else {
        return Err(Error::wrong_answer().into());
    };
    let mut response = json(&Membership {
        is_member: found.is_some(),
    });
    let headers = response.headers_mut();
    put_expires(headers, found.and_then(|entry| entry.expires));
    http.put_session(headers, &session);
    Ok(response)
}
