//! The client for the HTTP API of a node (`docs/reference/http-api.md`).

mod credentials;
mod error;
mod fallback;
mod internal;
mod json;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::de::DeserializeOwned;
use serde_json::json;
use sterna_core::Consistency;
use sterna_wire::json::{Counter, ErrorBody, ScrubState, Status};
use sterna_wire::{header, millis};

use fallback::Fallbacks;
use transport::{Connections, Transport};

pub use credentials::Credentials;
pub use error::{Error, Outcome};
pub use internal::Failure;
pub use json::{ItemResult, JsonReply, Metadata, Page, ReadResult, Sibling, StoredValue};

/// Characters that are escaped in a path segment.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// Longest response body. A page of large values is held in memory once.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// The longest timeout that a node accepts; assumed where a request names none.
const SERVER_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// How much longer than the node's timeout the client waits for the response.
const GRACE: Duration = Duration::from_secs(5);

/// A client of one node. Any node accepts any key, and forwards the request to the key's leader.
///
/// Clones share a connection pool. To set an option for a single request, call a `with_` method on a clone.
///
/// Every request can fail with a connection error, or with an [`Error::Server`] such as `unavailable` or `forbidden`.
#[derive(Clone, Debug)]
pub struct Client {
    transport: Arc<Transport>,
    /// `http` or `https`.
    scheme: &'static str,
    authority: String,
    /// Only Sterna's own commands have any.
    fallbacks: Option<Arc<Fallbacks>>,
    consistency: Option<Consistency>,
    timeout: Option<Duration>,
    headers: HeaderMap,
    /// Health checks send none, so that a wrong token does not make a node look dead.
    sends_token: bool,
}

/// Parses `http://host:port`, `https://host:port` or `host:port`, with or without a final slash. Returns the scheme, and
/// `host:port`.
pub fn parse_endpoint(endpoint: &str) -> Result<(&'static str, String), Error> {
    let refuse = || Error::Endpoint(without_secrets(endpoint));
    let (scheme, rest) = match endpoint.split_once("://") {
        Some(("https", rest)) => ("https", rest),
        Some(("http", rest)) => ("http", rest),
        Some(_) => return Err(refuse()),
        None => ("http", endpoint),
    };
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    let authority: hyper::http::uri::Authority = rest.parse().ok().ok_or_else(refuse)?;
    // A user and password before the host are never sent. They are dropped here, so that no error repeats them.
    let port = authority.port().ok_or_else(refuse)?;
    Ok((scheme, format!("{}:{port}", authority.host())))
}

/// A malformed endpoint without its login and its query.
fn without_secrets(endpoint: &str) -> String {
    let shown = match endpoint.rsplit_once('@') {
        Some((_, address)) => format!("***@{address}"),
        None => endpoint.to_owned(),
    };
    match shown.split_once('?') {
        Some((address, _)) => format!("{address}?***"),
        None => shown,
    }
}

/// Escapes bytes as one segment of a path.
pub fn segment(bytes: &[u8]) -> String {
    percent_encode(bytes, ESCAPED).to_string()
}

/// The path of a keyspace; `kind` is `kv` or `conflicts`.
pub fn keyspace_path(kind: &str, keyspace: &str) -> String {
    format!("/v1/{kind}/{}", segment(keyspace.as_bytes()))
}

/// The path of a key; `kind` is `kv`, `counter`, `set` or `map`.
pub fn key_path(kind: &str, keyspace: &str, key: &[u8]) -> String {
    format!("{}/{}", keyspace_path(kind, keyspace), segment(key))
}

/// The TLS settings and the token of a [`Client`], for connections that do not go through it.
#[derive(Clone, Default)]
pub struct Access {
    /// `None` means plain HTTP.
    pub tls: Option<Arc<rustls::ClientConfig>>,
    /// The access token.
    pub token: Option<String>,
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

struct Response {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl Client {
    /// Creates a client for `http://host:port`, `https://host:port` or `host:port`. It connects at the first request.
    ///
    /// # Errors
    /// [`Error::Endpoint`] if `endpoint` has another form.
    pub fn new(endpoint: &str) -> Result<Self, Error> {
        Self::with_credentials(endpoint, &Credentials::default())
    }

    /// Creates a client that authenticates with a token or a certificate, or trusts the cluster's own CA.
    ///
    /// # Errors
    /// [`Error::Endpoint`] as for [`Client::new`], and [`Error::Credentials`] if a token, certificate or key is unreadable or malformed.
    pub fn with_credentials(endpoint: &str, credentials: &Credentials) -> Result<Self, Error> {
        Self::build(endpoint, credentials, None)
    }

    /// Like [`Client::with_credentials`], but the client reads the files of its credentials again when they change. If it cannot use
    /// them, it keeps those that it has, and calls `on_bad_files`.
    #[doc(hidden)]
    pub fn reloading(
        endpoint: &str,
        credentials: &Credentials,
        on_bad_files: fn(&Error),
    ) -> Result<Self, Error> {
        Self::build(endpoint, credentials, Some(on_bad_files))
    }

    fn build(
        endpoint: &str,
        credentials: &Credentials,
        on_bad_files: Option<fn(&Error)>,
    ) -> Result<Self, Error> {
        let (scheme, authority) = parse_endpoint(endpoint)?;
        let transport = Transport::new(credentials, scheme == "https", on_bad_files)?;

        Ok(Self {
            transport: Arc::new(transport),
            scheme,
            authority,
            fallbacks: None,
            consistency: None,
            timeout: None,
            headers: HeaderMap::new(),
            sends_token: true,
        })
    }

    /// Sets the consistency level of all requests; `None` is the default of the keyspace.
    #[must_use]
    pub fn with_consistency(self, consistency: Option<Consistency>) -> Self {
        Self {
            consistency,
            ..self
        }
    }

    /// Sets the time that the node has for each request, from 1 ms to 60 s; `None` is the node's default. The client itself gives up
    /// 5 s later, or after 65 s with `None`.
    #[must_use]
    pub fn with_timeout(self, timeout: Option<Duration>) -> Self {
        Self { timeout, ..self }
    }

    /// Sends a header with every request, unless `value` is `None`. `docs/reference/http-api.md` lists the headers, such as `sterna-ttl`.
    ///
    /// # Errors
    /// [`Error::Header`] if `value` has a space, or any other character that is not visible ASCII.
    ///
    /// # Panics
    /// If `name` is not a valid header name in lower case.
    pub fn with_header(
        mut self,
        name: &'static str,
        value: Option<impl AsRef<str>>,
    ) -> Result<Self, Error> {
        if let Some(value) = value {
            let text = value.as_ref();
            let is_visible = text.bytes().all(|byte| byte.is_ascii_graphic());
            let value = HeaderValue::from_str(text)
                .ok()
                .filter(|_| is_visible)
                .ok_or_else(|| Error::Header(text.to_owned()))?;
            self.headers.insert(HeaderName::from_static(name), value);
        }
        Ok(self)
    }

    /// Reads the value of a key; `None` if there is none. A read is always safe to retry.
    ///
    /// # Errors
    /// [`Error::InvalidResponse`] if the key has several concurrent values, in a keyspace with siblings.
    pub async fn get(&self, keyspace: &str, key: &[u8]) -> Result<Option<StoredValue>, Error> {
        let (value, metadata) = self.get_version(keyspace, key).await?;
        Ok(value.map(|value| StoredValue { value, metadata }))
    }

    /// Reads a key like [`Client::get`], with the same errors, but also returns the metadata if the key is absent or deleted.
    pub async fn get_version(
        &self,
        keyspace: &str,
        key: &[u8],
    ) -> Result<(Option<Bytes>, Metadata), Error> {
        match self.read(&key_path("kv", keyspace, key)).await? {
            ReadResult::Value(found) => Ok((Some(found.value), found.metadata)),
            ReadResult::Absent(metadata) => Ok((None, metadata)),
            ReadResult::Siblings(..) => Err(self.invalid("several values where one was expected")),
        }
    }

    /// Adds to a counter, which starts at 0. Returns its new value, without the additions of other regions that have not arrived yet.
    ///
    /// # Errors
    /// After [`Outcome::Unknown`], a retry may count twice, unless all attempts have the same `idempotency-key` header. A token that may
    /// not read gets the code `forbidden`, and nothing is added: use [`Client::add_without_reading`].
    pub async fn add(&self, keyspace: &str, key: &[u8], delta: i64) -> Result<i128, Error> {
        let path = key_path("counter", keyspace, key);
        let demand = Some(header::RETURN_REPRESENTATION);
        let client = self.clone().with_header(header::PREFER, demand)?;

        let reply: JsonReply<Counter> = client.post_json(&path, &json!({ "add": delta })).await?;
        Ok(reply.body.value)
    }

    /// Adds to a counter like [`Client::add`], but returns no value, and so needs no permission to read.
    ///
    /// # Errors
    /// After [`Outcome::Unknown`], a retry may count twice, unless all attempts have the same `idempotency-key` header.
    pub async fn add_without_reading(
        &self,
        keyspace: &str,
        key: &[u8],
        delta: i64,
    ) -> Result<Metadata, Error> {
        let path = key_path("counter", keyspace, key);
        let body = json!({ "add": delta });

        let reply: JsonReply<Option<Counter>> = self.post_json(&path, &body).await?;
        Ok(reply.metadata)
    }

    /// Writes a value. On success, a majority of the replicas has it on disk: those of the node's region, unless the keyspace is strong.
    ///
    /// # Errors
    /// The code `condition_failed` if an `if-match` or `if-none-match` header does not hold. After [`Outcome::Unknown`], the value may
    /// still be written.
    pub async fn put(&self, keyspace: &str, key: &[u8], value: Bytes) -> Result<Metadata, Error> {
        let path = key_path("kv", keyspace, key);
        let response = self.request(Method::PUT, &path, value).await?;
        Ok(Metadata::of(&response.headers))
    }

    /// Deletes a value. It is no error if there is none.
    ///
    /// # Errors
    /// As for [`Client::put`].
    pub async fn delete(&self, keyspace: &str, key: &[u8]) -> Result<Metadata, Error> {
        self.delete_path(&key_path("kv", keyspace, key)).await
    }

    /// Reads the state of the node and its view of the cluster.
    pub async fn status(&self) -> Result<Status, Error> {
        Ok(self.get_json("/v1/status").await?.body)
    }

    /// Starts a scrub, in which the node checks everything on its disk. Returns at once, with the state before the call.
    pub async fn scrub(&self) -> Result<ScrubState, Error> {
        let response = self
            .request(Method::POST, "/v1/scrub", Bytes::new())
            .await?;
        self.parse(&response.body)
    }

    /// The value of a header that is sent with every request.
    pub(crate) fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers.get(name).map(HeaderValue::as_bytes)
    }

    /// Asks `/readyz`.
    pub(crate) async fn is_ready(&self) -> bool {
        self.for_health_checks().get_text("/readyz").await.is_ok()
    }

    /// This client without the options for keys, which those routes refuse.
    fn for_health_checks(&self) -> Self {
        Self {
            consistency: None,
            headers: HeaderMap::new(),
            sends_token: false,
            ..self.clone()
        }
    }

    fn parse<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, Error> {
        serde_json::from_slice(body).map_err(|error| self.invalid(&error.to_string()))
    }

    fn invalid(&self, what: &str) -> Error {
        Error::InvalidResponse {
            authority: self.authority().to_owned(),
            what: what.to_owned(),
        }
    }

    /// Turns a response that is not a success into an error.
    fn checked(&self, response: Response) -> Result<Response, Error> {
        if response.status.is_success() {
            return Ok(response);
        }
        let body: ErrorBody = serde_json::from_slice(&response.body).map_err(|error| {
            if response.status.is_server_error() {
                // A proxy may have passed the request on before it lost the node.
                Error::ConnectionLost {
                    authority: self.authority().to_owned(),
                    cause: format!("a proxy answered {}", response.status),
                }
            } else {
                self.invalid(&format!("status {}: {error}", response.status))
            }
        })?;
        Err(Error::Server {
            status: response.status.as_u16(),
            code: body.error.code,
            message: body.error.message,
        })
    }

    async fn request(&self, method: Method, path: &str, body: Bytes) -> Result<Response, Error> {
        self.checked(self.send(method, path, body).await?)
    }

    async fn send_to(
        &self,
        authority: &str,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Response, Error> {
        let after = self.timeout.unwrap_or(SERVER_TIMEOUT_MAX) + GRACE;
        let attempts = async {
            let mut connections = self.transport.current();
            loop {
                let sent = self.exchange(&connections, authority, &method, path, body.clone());
                let result = sent.await;

                // Such a request has had no effect. It is repeated only with other credentials.
                if !is_about_credentials(&result) {
                    return result;
                }
                match self.transport.after_refusal(&connections) {
                    Some(renewed) => connections = renewed,
                    None => return result,
                }
            }
        };
        match tokio::time::timeout(after, attempts).await {
            Ok(response) => response,
            Err(_) => Err(Error::TimedOut {
                authority: authority.to_owned(),
                after,
            }),
        }
    }

    async fn exchange(
        &self,
        connections: &Connections,
        authority: &str,
        method: &Method,
        path: &str,
        body: Bytes,
    ) -> Result<Response, Error> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}://{authority}{path}", self.scheme));
        if method == Method::POST {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        if let Some(consistency) = self.consistency {
            request = request.header(header::CONSISTENCY, consistency.to_string());
        }
        if let Some(timeout) = self.timeout {
            request = request.header(header::TIMEOUT, millis(timeout));
        }
        if self.sends_token
            && let Some(bearer) = connections.access.bearer()?
        {
            request = request.header(AUTHORIZATION, bearer);
        }
        let mut request = request
            .body(Full::new(body))
            .ok()
            .ok_or_else(|| Error::Endpoint(authority.to_owned()))?;
        request.headers_mut().extend(self.headers.clone());
        let response = connections
            .pool
            .request(request)
            .await
            .map_err(|error| Error::of_connection(authority, &error))?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX)
            .collect()
            .await
            .map_err(|error| Error::ConnectionLost {
                authority: authority.to_owned(),
                cause: error::deepest(error.as_ref()).to_string(),
            })?;
        Ok(Response {
            status: head.status,
            headers: head.headers,
            body: body.to_bytes(),
        })
    }
}

/// Whether the node has refused the client's credentials, or the client those of the node.
fn is_about_credentials(result: &Result<Response, Error>) -> bool {
    match result {
        Ok(response) => response.status == StatusCode::UNAUTHORIZED,
        Err(error) => matches!(error, Error::Tls { .. } | Error::Credentials(_)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_read_with_and_without_scheme() {
        for good in ["http://a:1", "a:1", "http://a:1/"] {
            assert_eq!(parse_endpoint(good).unwrap(), ("http", "a:1".to_owned()));
        }
        let secure = parse_endpoint("https://a:1").unwrap();
        assert_eq!(secure, ("https", "a:1".to_owned()));
        for bad in ["", "a", "ftp://a:1", "http://a:1/x", "a:b"] {
            assert!(parse_endpoint(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_server_error_of_a_proxy_leaves_the_outcome_unknown() {
        let client = Client::new("a:1").unwrap();
        let outcomes = [StatusCode::GATEWAY_TIMEOUT, StatusCode::FORBIDDEN].map(|status| {
            let (headers, body) = (HeaderMap::new(), Bytes::from("<html>"));
            let error = client
                .checked(Response {
                    status,
                    headers,
                    body,
                })
                .err();
            error.unwrap().outcome()
        });
        assert_eq!(outcomes, [Outcome::Unknown, Outcome::Refused]);
    }

    #[test]
    fn keys_are_one_segment() {
        assert_eq!(segment(b"a/b?c \xff"), "a%2Fb%3Fc%20%FF");
    }
}
