//! Tells a caller what its token allows.

use axum::response::Response;
use serde::Serialize;

use crate::api::{Caller, Need, NodeHandle};
use crate::http::http_api::HttpApi;
use crate::http::json::json;
use crate::http::problem::Problem;
use crate::http::web_pages::refuse_foreign;

/// `GET /v1/access`.
#[derive(Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Access<'a> {
    controlled: bool,
    authenticated: bool,
    name: Option<&'a str>,
    read: bool,
    write: bool,
    admin: bool,
    keyspace: Option<&'a str>,
    prefix: Option<&'a str>,
    expires_at_ms: Option<u64>,
    dev: bool,
}

pub(in crate::http) fn show<N: NodeHandle>(
    http: &HttpApi<N>,
    caller: &Caller,
) -> Result<Response, Problem> {
    refuse_foreign(caller)?;
    let may = |need| caller.check(need, None).is_ok();
    let token = match caller {
        Caller::Token(_, token) => Some(token),
        Caller::Anybody | Caller::Unauthenticated(_) | Caller::Admin(_) => None,
    };
    Ok(json(&Access {
        controlled: http.api.is_controlled,
        authenticated: may(Need::Known),
        name: caller.name(),
        read: may(Need::Read),
        write: may(Need::Write),
        admin: may(Need::Admin),
        keyspace: token.and_then(|token| token.keyspace.as_deref()),
        prefix: token.and_then(|token| token.prefix.as_deref()),
        expires_at_ms: token.and_then(|token| token.expires_ms),
        dev: may(Need::Known) && http.settings.playground.is_some(),
    }))
}
