//! The headers of DynamoDB's protocol, and those that the SDKs of AWS add.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use sterna_tables::{Attempt, Call, Error, ErrorKind, Operation};
use xxhash_rust::xxh3::Xxh3Default;

use crate::api;

pub(super) static TARGET: HeaderName = HeaderName::from_static("x-amz-target");
static SESSION_TOKEN: HeaderName = HeaderName::from_static("x-amz-security-token");
/// The same in all attempts of a call.
static INVOCATION_ID: HeaderName = HeaderName::from_static("amz-sdk-invocation-id");
/// Such as `attempt=2; max=10`.
static REQUEST: HeaderName = HeaderName::from_static("amz-sdk-request");
/// Older SDKs send the number of earlier attempts first, as in `1/25/500`.
static RETRY: HeaderName = HeaderName::from_static("amz-sdk-retry");
static REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");
static IGNORED: HeaderName = HeaderName::from_static("sterna-ignored");
static CHECKSUM: HeaderName = HeaderName::from_static("x-amz-crc32");

pub(super) fn operation(headers: &HeaderMap) -> Result<Operation, Error> {
    match text(headers, &TARGET).and_then(|it| it.split_once('.')) {
        Some(("DynamoDB_20120810" | "DynamoDBStreams_20120810", name)) => Operation::named(name),
        _ => Err(Error::new(
            ErrorKind::UnknownOperation,
            "X-Amz-Target must be DynamoDB_20120810.OPERATION or DynamoDBStreams_20120810.OPERATION: other services are not supported",
        )),
    }
}

/// The region for which a request is signed, or an empty text.
pub(super) fn client_region(headers: &HeaderMap) -> &str {
    credential(headers).nth(2).unwrap_or_default()
}

/// The access key id, the date, the region, and more.
fn credential(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let authorization = text(headers, &header::AUTHORIZATION).unwrap_or_default();
    let (_, scope) = authorization.split_once("Credential=").unwrap_or_default();
    scope.split('/')
}

/// Finds an access token in the credentials. Signatures cannot be checked, because nodes store only the hashes of secrets.
pub(crate) fn token(headers: &HeaderMap) -> Result<&str, api::Error> {
    let key_id = credential(headers).next();
    // The environment may also give the client a session token of AWS.
    let mut candidates = text(headers, &SESSION_TOKEN).into_iter().chain(key_id);
    candidates.find(|it| it.starts_with("sterna.")).ok_or_else(|| {
        api::Error::new(api::ErrorKind::Unauthorized, "this node needs a token from `sterna token create`: give it to the client as AWS_SESSION_TOKEN, or as the access key id")
    })
}

/// Identifies a write, so that its retries have no further effect. Another caller or body with the same id is another write.
///
/// `equivalent` is the [`Operation::equivalent`] of the call.
pub(super) fn attempt(headers: &HeaderMap, call: &Call<'_>, equivalent: Operation) -> Attempt {
    let id = text(headers, &INVOCATION_ID).filter(|id| !id.is_empty() && equivalent.is_write());
    let Some(id) = id else {
        return Attempt {
            request: fastrand::u128(..),
            is_retry: false,
        };
    };
    let mut hash = Xxh3Default::new();
    for part in [id, call.caller, call.operation.name()] {
        hash.update(part.as_bytes());
        hash.update(&[0]);
    }
    hash.update(call.body);
    let is_first = match text(headers, &REQUEST) {
        Some(fields) => fields.split(';').any(|field| field.trim() == "attempt=1"),
        None => text(headers, &RETRY).is_some_and(|counts| counts.starts_with("0/")),
    };
    Attempt {
        request: hash.digest128(),
        is_retry: !is_first,
    }
}

/// A random id, which SDKs show in their errors, and the checksum of a response's body.
pub(super) fn of_response(body: &[u8]) -> [(HeaderName, HeaderValue); 2] {
    let mut checksum = flate2::Crc::new();
    checksum.update(body);
    [
        (REQUEST_ID.clone(), fastrand::u64(..).into()),
        (CHECKSUM.clone(), checksum.sum().into()),
    ]
}

/// Names the parameters that had no effect, if there are any.
pub(super) fn ignored(parameters: &[String]) -> Option<(HeaderName, HeaderValue)> {
    const CHARS_MAX: usize = 500;

    parameters.first()?;
    let names = String::from_iter(parameters.join(", ").escape_default().take(CHARS_MAX));
    Some((IGNORED.clone(), names.parse().ok()?))
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
