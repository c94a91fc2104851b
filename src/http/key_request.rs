//! A request for a key, and what the handlers of keys share.

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use sterna_core::WriteOp;
use tokio::sync::OwnedSemaphorePermit;

use crate::api::{Budget, Caller, ClientWrite, NodeHandle, RequestContext};

use super::body::BodyLimit;
use super::http_api::HttpApi;
use super::options::{OptionHeader, OptionHeaders};
use super::path::{KeyPath, refuse_query};
use super::problem::{Code, Problem};
use super::request_body::RequestBody;

/// Bytes of a body for names, base64 and escapes, beside the values.
const PARTS_OVERHEAD_BYTES: usize = 1 << 20;

/// A request for a key, without its body.
pub(crate) struct KeyRequest<'a, N> {
    pub(crate) http: &'a HttpApi<N>,
    pub(crate) caller: &'a Caller,
    pub(crate) parts: &'a Parts,
    pub(crate) path: KeyPath<'a>,
    pub(crate) options: &'a OptionHeaders,
}

impl<'a, N: NodeHandle> KeyRequest<'a, N> {
    /// See [`HttpApi::request_context`].
    pub(crate) fn context(&self, allowed: &[OptionHeader]) -> Result<RequestContext<'a>, Problem> {
        self.http
            .request_context(self.caller, self.path.keyspace, self.options, allowed)
    }

    pub(crate) fn key(&self) -> Result<Bytes, Problem> {
        Ok(Bytes::from(self.path.key()?.into_owned()))
    }

    /// Parses a JSON body; see [`read_object`].
    pub(crate) async fn json<T: DeserializeOwned>(
        &self,
        body: RequestBody,
        limit: BodyLimit,
    ) -> Result<(T, Option<OwnedSemaphorePermit>), Problem> {
        self.http.api.refuse_if_full()?;
        read_object(limit, body, &self.http.api.budget).await
    }

    /// The limit of a body that changes members or fields. One value of maximum size fits in any encoding.
    pub(crate) fn parts_limit(&self, what: &'static str) -> BodyLimit {
        BodyLimit {
            bytes_max: 2 * self.http.api.topology.limits.value_bytes_max + PARTS_OVERHEAD_BYTES,
            what,
        }
    }

    /// Executes a write and answers 204 with the session.
    pub(crate) async fn write(
        &self,
        write: ClientWrite,
        request: &RequestContext<'_>,
    ) -> Result<Response, Problem> {
        if write.op.elements() == 0 {
            return Err(Problem::new(
                Code::BadBody,
                "the request changes nothing: set add, put or remove",
            ));
        }
        let (_, session) = self.http.api.write(write, request).await?;
        let mut response = no_content();
        self.http.put_session(response.headers_mut(), &session);
        Ok(response)
    }

    /// Deletes a key's counter, set or map.
    pub(crate) async fn delete(&self, op: WriteOp) -> Result<Response, Problem> {
        refuse_query(&self.parts.uri)?;
        let request = self.context(&[OptionHeader::Session])?;
        self.write(ClientWrite::new(self.key()?, op), &request)
            .await
    }
}

/// Reads and parses a body that must be a JSON object. The permit holds memory for the body and for the values parsed
/// from it.
pub(crate) async fn read_object<T: DeserializeOwned, B>(
    limit: BodyLimit,
    body: B,
    budget: &Budget,
) -> Result<(T, Option<OwnedSemaphorePermit>), Problem>
where
    B: hyper::body::Body<Data = Bytes> + Unpin,
    B::Error: std::fmt::Display,
{
    let mut received = limit.read(body, budget).await?;
    received.reserve_parsed(budget)?;
    let value = parse_object(&received.bytes, limit.what)?;
    Ok((value, received.permit))
}

/// Parses a JSON object. Serde would accept a list, too. A byte order mark is skipped.
fn parse_object<T: DeserializeOwned>(bytes: &[u8], what: &str) -> Result<T, Problem> {
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    if bytes.trim_ascii_start().first() != Some(&b'{') {
        let message = format!("the body is not a {what}: it must be a JSON object");
        return Err(Problem::new(Code::BadBody, message));
    }
    serde_json::from_slice(bytes)
        .map_err(|error| Problem::new(Code::BadBody, format!("the body is not a {what}: {error}")))
}

/// An empty response with status 204.
pub(crate) fn no_content() -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// The response to a method that the path does not take.
pub(crate) fn bad_method(allowed: &'static str) -> Response {
    let message = format!("this path takes {allowed}");
    let mut response = Problem::new(Code::BadMethod, message).into_response();
    let allowed = HeaderValue::from_static(allowed);
    response.headers_mut().insert(header::ALLOW, allowed);
    response
}
