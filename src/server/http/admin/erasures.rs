//! Erases keys, and lists the erasures.

use axum::body::Body;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use sterna_wire::erasure::EraseRequest;

use crate::api::{Api, Caller, NodeHandle, Privilege, RequestOptions};
use crate::http::http_api::HttpApi;
use crate::http::problem::Problem;
use crate::http::request::body::BodyLimit;
use crate::http::request::options::OptionHeaders;
use crate::http::request::path::{PAGE_LIMIT, bad_query, parse_limit, query_pairs};
use crate::http::response::json;

const BODY_BYTES_MAX: usize = 4 << 20;

/// Answers 202 if the client must go on.
pub(crate) async fn erase<N: NodeHandle>(
    http: &HttpApi<N>,
    caller: &Caller,
    keyspace: &str,
    options: &OptionHeaders,
    body: Body,
) -> Result<Response, Problem> {
    let api = &http.api;
    let keyspace = api.keyspace(keyspace)?;
    let request = api.request(
        caller,
        Privilege::Write,
        keyspace,
        RequestOptions::for_erasure(options.timeout),
    )?;

    let limit = BodyLimit::new(BODY_BYTES_MAX, "erasure");
    let (body, _permit): (EraseRequest, _) = limit.read_json(body, &api.budget).await?;
    let reply = Box::pin(api.erase(&body, &request)).await?;

    let mut response = json(&reply);
    if reply.next.is_some() {
        *response.status_mut() = StatusCode::ACCEPTED;
    }
    Ok(response)
}

pub(crate) async fn list<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    uri: &Uri,
) -> Result<Response, Problem> {
    let (mut keyspace, mut after, mut limit) = (None, String::new(), PAGE_LIMIT);

    for (name, value) in query_pairs(uri)? {
        match name.as_str() {
            "keyspace" => keyspace = Some(value),
            "after" => after = value,
            "limit" => limit = parse_limit(value.as_bytes())?,
            _ => {
                return Err(bad_query(
                    "this route takes only the parameters keyspace, after and limit",
                ));
            }
        }
    }
    caller.check(Privilege::Read, keyspace.as_deref())?;
    // With the salt and the hashes, a token with a prefix could test which names of others were erased.
    caller.check_key(b"")?;

    let page = api
        .erasures(caller, keyspace.as_deref(), &after, limit)
        .await?;
    Ok(json(&page))
}
