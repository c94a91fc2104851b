//! A key's counter: additions, reads and resets.

use axum::http::{HeaderMap, Method};
use axum::response::Response;
use serde::Deserialize;
use sterna_core::{Data, ReadWhat, WriteOp};
use sterna_wire::header::{PREFER, RETURN_REPRESENTATION};
use sterna_wire::json::Counter;

use crate::api::{ClientWrite, Error, NodeHandle, Privilege};
use crate::http::problem::Problem;
use crate::http::request::body::BodyLimit;
use crate::http::request::options::{OptionHeader, READ_OPTIONS};
use crate::http::request::path::refuse_query;
use crate::http::request::unread_body::RequestBody;

use super::key_request::{KeyRequest, bad_method};

const BODY_LIMIT: BodyLimit = BodyLimit::new(4 << 10, "change of a counter");

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AddJson {
    add: i64,
}

pub(crate) async fn answer<N: NodeHandle>(
    key_request: KeyRequest<'_, N>,
    body: RequestBody,
) -> Result<Response, Problem> {
    let http = key_request.http;
    refuse_query(&key_request.parts.uri)?;
    match key_request.parts.method {
        Method::GET | Method::HEAD => {
            let request = key_request.context(READ_OPTIONS)?;
            let (key, what) = (key_request.key()?, ReadWhat::Counter);
            let read = http.api.read_key(key, what, &request);
            let (Data::Counter(value), session) = read.await? else {
                return Err(Error::wrong_answer().into());
            };
            Ok(http.json(&Counter { value }, &session))
        }
        Method::POST => {
            let allowed = [OptionHeader::Session, OptionHeader::IdempotencyKey];
            let request = key_request.context(&allowed)?;
            if demands_value(&key_request.parts.headers) {
                request.caller.check(Privilege::Read, None)?;
            }

            let key = key_request.key()?;
            let idempotency_key = key_request.options.idempotency_key()?;
            let (AddJson { add }, _permit) = key_request.json(&request, body, BODY_LIMIT).await?;
            let write = ClientWrite {
                idempotency_key,
                ..ClientWrite::new(key, WriteOp::Add(add))
            };
            if !request.caller.may_read() {
                return key_request.write(write, &request).await;
            }

            let (written, session) = http.api.write(write, &request).await?;
            let value = written.counter.unwrap_or_default();
            Ok(http.json(&Counter { value }, &session))
        }
        Method::DELETE => key_request.delete(WriteOp::ResetCounter).await,
        _ => Ok(bad_method("GET, HEAD, POST, DELETE")),
    }
}

/// Whether the client cannot do without the new value. If it may not read that, it is refused before anything is added.
fn demands_value(headers: &HeaderMap) -> bool {
    let mut preferences = headers.get_all(PREFER).iter();
    preferences.any(|it| it == RETURN_REPRESENTATION)
}
