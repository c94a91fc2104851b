//! A client that fails over between nodes and regions (`docs/failover.md`).

mod node;
mod pins;

use std::sync::Arc;

use bytes::Bytes;
use serde_json::json;
use sterna_wire::header;
use sterna_wire::json::Counter;

use crate::http::{Client, Error, JsonReply, Metadata, Outcome, StoredValue, key_path};

use node::Node;
use pins::Pins;

/// What one user of an application has written and read. No request of a session sees anything older, in any region.
///
/// The default is a session that has seen nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Session {
    token: Option<String>,
}

impl Session {
    /// Continues a session from [`Session::token`], [`Metadata::session`] or the Redis command `STERNA.SESSION`.
    pub fn from_token(token: impl Into<String>) -> Self {
        Self {
            token: Some(token.into()),
        }
    }

    /// The token, for example for a cookie. `None` until a request has succeeded.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    fn advance(&mut self, metadata: &Metadata) {
        if metadata.session.is_some() {
            self.token.clone_from(&metadata.session);
        }
    }
}

/// A client of several regions. It sends each request to the first node that works, together with a [`Session`].
///
/// ```no_run
/// use sterna_client::{Client, Error, FailoverClient, Session};
///
/// # async fn example() -> Result<(), Error> {
/// let us = [Client::new("127.0.0.1:7101")?, Client::new("127.0.0.1:7102")?];
/// let eu = [Client::new("127.0.0.1:7201")?, Client::new("127.0.0.1:7202")?];
/// let client = FailoverClient::new([us, eu])?;
///
/// let mut session = Session::default();
/// client.put(&mut session, "default", b"cart", "tea".into()).await?;
/// let cart = client.get(&mut session, "default", b"cart").await?;
/// # Ok(())
/// # }
/// ```
///
/// A node that has failed is tried last for that keyspace. While there are requests, the client asks it every five seconds whether it is ready, and
/// returns to it if so. Clones share this knowledge, and the connections.
///
/// # Errors
///
/// A request tries each node at most once. These errors need a decision of the application:
///
/// - [`Outcome::Unknown`]: the write may have been applied, so the client has not sent it to another node. If you repeat it, it may
///   go to another region, which need not know of the first attempt. A condition can then hold in both regions. Only an `add` with an
///   `idempotency-key` stays in the region of its first attempt, and fails while that region is down. This client and its clones
///   remember the regions of the last 50,000 keys. If the repetition fails, the first attempt is still unknown: keep its key.
/// - The code `not_yet`: no region that works has all that the session has seen. Retry until the lost region returns, or go on with a
///   new session, which may miss the last writes of the old one.
#[derive(Clone, Debug)]
pub struct FailoverClient {
    /// In the order of preference.
    nodes: Vec<Node>,
    pins: Arc<Pins>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    Read,
    Write,
}

impl FailoverClient {
    /// Creates a client from one list of nodes for each region, with the preferred region first.
    ///
    /// Each [`Client`] keeps its credentials and options. One without a timeout gets two seconds, so that a node that hangs is given
    /// up after seven.
    ///
    /// # Errors
    /// [`Error::Endpoint`] if there is no node.
    pub fn new(
        regions: impl IntoIterator<Item = impl IntoIterator<Item = Client>>,
    ) -> Result<Self, Error> {
        let mut nodes = Vec::new();
        for (region, clients) in regions.into_iter().enumerate() {
            nodes.extend(clients.into_iter().map(|client| Node::new(client, region)));
        }
        if nodes.is_empty() {
            return Err(no_endpoint());
        }

        Ok(Self {
            nodes,
            pins: Arc::default(),
        })
    }

    /// Sends a header with every request, like [`Client::with_header`]. For a single request, call this on a clone.
    pub fn with_header(
        mut self,
        name: &'static str,
        value: Option<impl AsRef<str>>,
    ) -> Result<Self, Error> {
        let Some(value) = value else {
            return Ok(self);
        };

        for node in &mut self.nodes {
            node.client = node.client.clone().with_header(name, Some(&value))?;
        }
        Ok(self)
    }

    /// Reads the value of a key, like [`Client::get`].
    pub async fn get(
        &self,
        session: &mut Session,
        keyspace: &str,
        key: &[u8],
    ) -> Result<Option<StoredValue>, Error> {
        let (value, metadata) = self.get_version(session, keyspace, key).await?;
        Ok(value.map(|value| StoredValue { value, metadata }))
    }

    /// Reads a key with its metadata, like [`Client::get_version`].
    pub async fn get_version(
        &self,
        session: &mut Session,
        keyspace: &str,
        key: &[u8],
    ) -> Result<(Option<Bytes>, Metadata), Error> {
        let attempt = |client: Client| async move { client.get_version(keyspace, key).await };
        let (value, metadata) = self
            .send(RequestKind::Read, keyspace, session, attempt)
            .await?;

        session.advance(&metadata);
        Ok((value, metadata))
    }

    /// Writes a value, like [`Client::put`].
    pub async fn put(
        &self,
        session: &mut Session,
        keyspace: &str,
        key: &[u8],
        value: Bytes,
    ) -> Result<Metadata, Error> {
        let value = &value;
        let attempt =
            |client: Client| async move { client.put(keyspace, key, value.clone()).await };
        let metadata = self
            .send(RequestKind::Write, keyspace, session, attempt)
            .await?;

        session.advance(&metadata);
        Ok(metadata)
    }

    /// Deletes a value, like [`Client::delete`].
    pub async fn delete(
        &self,
        session: &mut Session,
        keyspace: &str,
        key: &[u8],
    ) -> Result<Metadata, Error> {
        let attempt = |client: Client| async move { client.delete(keyspace, key).await };
        let metadata = self
            .send(RequestKind::Write, keyspace, session, attempt)
            .await?;

        session.advance(&metadata);
        Ok(metadata)
    }

    /// Adds to a counter and returns its new value, like [`Client::add`].
    pub async fn add(
        &self,
        session: &mut Session,
        keyspace: &str,
        key: &[u8],
        delta: i64,
    ) -> Result<i128, Error> {
        let path = &key_path("counter", keyspace, key);
        let body = &json!({ "add": delta });
        let attempt = |client: Client| async move {
            let client = client.with_header(header::PREFER, Some(header::RETURN_REPRESENTATION))?;
            client.post_json(path, body).await
        };
        let reply: JsonReply<Counter> = self
            .send(RequestKind::Write, keyspace, session, attempt)
            .await?;

        session.advance(&reply.metadata);
        Ok(reply.body.value)
    }

    /// Tries one node after the other, for as long as that is safe and may help.
    async fn send<T, F: Future<Output = Result<T, Error>>>(
        &self,
        kind: RequestKind,
        keyspace: &str,
        session: &Session,
        attempt: impl Fn(Client) -> F,
    ) -> Result<T, Error> {
        let mut regions_behind = Vec::new();
        let mut not_yet = None;
        let mut first_failure = None;

        for node in self.candidates(keyspace) {
            if regions_behind.contains(&node.region) {
                continue;
            }
            let client = node.client.clone();
            let client = client.with_header(header::SESSION, session.token())?;

            // The key is pinned before the attempt, because the caller may drop this future at any time.
            let idempotency_key = node.client.header(header::IDEMPOTENCY_KEY);
            if idempotency_key.is_some_and(|key| !self.pins.acquire(key, node.region)) {
                continue;
            }

            let error = match attempt(client).await {
                Ok(reply) => {
                    node.on_success(keyspace);
                    return Ok(reply);
                }
                Err(error) => error,
            };
            node.on_error(keyspace, &error);
            if let Some(key) = idempotency_key
                && error.outcome() == Outcome::Failed
            {
                self.pins.release(key);
            }

            if !may_fail_over(kind, &error) {
                return Err(error);
            }
            if error.is_code("not_yet") {
                regions_behind.push(node.region);
                not_yet = Some(error);
            } else {
                first_failure.get_or_insert(error);
            }
        }

        // `not_yet` tells the application that a new session would be served.
        Err(not_yet.or(first_failure).unwrap_or_else(no_endpoint))
    }

    /// All nodes, with those that have failed at the end.
    fn candidates(&self, keyspace: &str) -> Vec<&Node> {
        let (up, down): (Vec<_>, Vec<_>) =
            self.nodes.iter().partition(|it| it.poll_health(keyspace));
        [up, down].concat()
    }
}

fn may_fail_over(kind: RequestKind, error: &Error) -> bool {
    match error.outcome() {
        Outcome::Refused => false,
        // The caller must slow down. Otherwise it would carry the overload to the next region.
        Outcome::Failed => !error.is_code("overloaded"),
        Outcome::Unknown => kind == RequestKind::Read,
    }
}

fn no_endpoint() -> Error {
    Error::Endpoint("[]".to_owned())
}
