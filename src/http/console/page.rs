//! Serves the files of the console, which are in the binary. They hold no data, so they need no token.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use xxhash_rust::xxh3::xxh3_64;

use crate::api::Caller;
use crate::http::json::with_type;
use crate::http::problem::{Code, Problem};
use crate::http::web_pages::refuse_foreign;

/// The files in `assets`, from `build.rs`.
const ASSETS: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));

/// Files with other endings are not served.
const TYPES: [(&str, &str); 7] = [
    (".html", "text/html; charset=utf-8"),
    (".css", "text/css; charset=utf-8"),
    (".js", "text/javascript; charset=utf-8"),
    (".json", "application/json"),
    (".svg", "image/svg+xml"),
    (".png", "image/png"),
    (".txt", "text/plain; charset=utf-8"),
];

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

struct File {
    bytes: &'static [u8],
    content_type: &'static str,
    etag: String,
}

static FILES: LazyLock<BTreeMap<&str, File>> = LazyLock::new(|| {
    let files = ASSETS.iter().filter_map(|&(name, bytes)| {
        let &(_, content_type) = TYPES.iter().find(|(ending, _)| name.ends_with(ending))?;
        let etag = format!("\"{:016x}\"", xxh3_64(bytes));
        Some((
            name,
            File {
                bytes,
                content_type,
                etag,
            },
        ))
    });
    files.collect()
});

/// Serves a file of the console, or redirects a browser from `/` to it. `None` for any other request.
pub(in crate::http) fn answer(
    request: &Parts,
    caller: &Caller,
) -> Option<Result<Response, Problem>> {
    if ![Method::GET, Method::HEAD].contains(&request.method) {
        return None;
    }
    let name = match request.uri.path() {
        "/" => return has(request, &header::ACCEPT, "text/html").then(|| Ok(redirect())),
        "/ui" | "/ui/" => "index.html",
        path => path.strip_prefix("/ui/")?,
    };
    Some(file(name, request, caller))
}

fn redirect() -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::FOUND;
    let location = HeaderValue::from_static("/ui");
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
        response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NOT_MODIFIED;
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
