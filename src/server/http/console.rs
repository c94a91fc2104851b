//! Serves the files of the console, which hold no data and so need no token, and parses the requests of its key browser.

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::Response;
use bytes::Bytes;
use sterna_core::Listed;

use crate::api::{Caller, NodeHandle, RequestContext};
use crate::console::{FILES, inspect};

use super::data::list::{ListParameters, page_response};
use super::dynamodb::refuse_tables;
use super::http_api::HttpApi;
use super::problem::{Code, Problem};
use super::request::body::BodyLimit;
use super::request::path::{bad_query, decode, decode_name, parse_database, query_bytes};
use super::request::web_pages::refuse_foreign;
use super::response::{empty, json, with_type};

/// An edit must fit into one write of a strong keyspace.
const EDIT_LIMIT: BodyLimit = BodyLimit::new(1 << 20, "key edit");

const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-frame-options", "DENY"),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    // Browsers revalidate their copy, so they notice an upgrade.
    ("cache-control", "no-cache"),
];

/// Serves a file of the console, or redirects a browser from `/` to it. `None` for any other request.
pub(super) fn serve_page(request: &Parts, caller: &Caller) -> Option<Result<Response, Problem>> {
    if ![Method::GET, Method::HEAD].contains(&request.method) {
        return None;
    }
    let name = match request.uri.path() {
        "/" => return has(request, &header::ACCEPT, "text/html").then(|| Ok(redirect())),
        "/ui" | "/ui/" => "index.html",
        // From `/ui/`, the page's relative links lead to `/ui/ui/`.
        path => path.strip_prefix("/ui/")?.trim_start_matches("ui/"),
    };
    Some(file(name, request, caller))
}

fn redirect() -> Response {
    let mut response = empty(StatusCode::FOUND);
    // A relative address keeps the path of a proxy.
    let location = HeaderValue::from_static("./ui");
    response.headers_mut().insert(header::LOCATION, location);
    response
}

fn file(name: &str, request: &Parts, caller: &Caller) -> Result<Response, Problem> {
    refuse_foreign(caller)?;
    let Some(file) = FILES.get(name) else {
        return Err(Problem::new(
            Code::NoRoute,
            "the console has no such file: it begins at /ui",
        ));
    };
    let mut response = with_type(Body::from(file.bytes), file.content_type);
    if has(request, &header::IF_NONE_MATCH, &file.etag) {
        response = empty(StatusCode::NOT_MODIFIED);
    }
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    if let Ok(etag) = HeaderValue::from_str(&file.etag) {
        headers.insert(header::ETAG, etag);
    }
    Ok(response)
}

/// Whether a header of the request contains a text.
fn has(request: &Parts, name: &HeaderName, text: &str) -> bool {
    let mut values = request.headers.get_all(name).iter();
    values.any(|value| value.to_str().is_ok_and(|value| value.contains(text)))
}

/// `GET /v1/keys/{keyspace}`.
pub(super) async fn search<N: NodeHandle>(
    http: &HttpApi<N>,
    uri: &Uri,
    request: RequestContext<'_>,
) -> Result<Response, Problem> {
    let parameters = ListParameters::parse(&http.api, uri, Listed::Keys, &request)?;
    let (database, pattern) = (parameters.database, &parameters.pattern);
    let page = inspect::search(&http.api, parameters.query, database, pattern, &request);
    Ok(page_response(http, page.await?, &request))
}

/// `GET /v1/keys/{keyspace}/{key}`. Both segments are still percent-encoded.
pub(super) async fn compare<N: NodeHandle>(
    http: &HttpApi<N>,
    caller: &Caller,
    keyspace: &str,
    key: &str,
    uri: &Uri,
) -> Result<Response, Problem> {
    let keyspace = http.api.keyspace(&decode_name(keyspace)?)?;
    http.api.check_confinement(keyspace)?;
    refuse_tables(keyspace)?;
    let mut key = Bytes::from(decode(key)?.into_owned());
    let (mut database, mut offset) = (0, 0);
    for (name, value) in query_bytes(uri)? {
        match name.as_str() {
            "database" => database = parse_database(&value, keyspace)?,
            "key" => key = value.into(),
            "offset" => {
                let number = String::from_utf8_lossy(&value).parse();
                offset = number.map_err(|_invalid| bad_query("offset must be 0 to 65535"))?;
            }
            _ => {
                let message = format!("unknown parameter `{name}`: use database, key or offset");
                return Err(bad_query(message));
            }
        }
    }
    inspect::check_comparison(&http.api, caller, &key)?;
    let comparison = inspect::compare(&http.console, keyspace, database, key, offset).await;
    Ok(json(&comparison))
}

/// `POST /v1/keys/{keyspace}`.
pub(super) async fn edit<N: NodeHandle>(
    http: &HttpApi<N>,
    request: RequestContext<'_>,
    body: Body,
) -> Result<Response, Problem> {
    let (edit, _permit) = EDIT_LIMIT.read_json(body, &http.api.budget).await?;
    Box::pin(http.api.edit(edit, &request)).await?;
    Ok(json(&serde_json::Map::new()))
}
