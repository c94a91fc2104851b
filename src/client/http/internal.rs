//! The methods of [`Client`] for Sterna's own command line. They are not part of the public interface.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sterna_wire::json::{LinkState, Links, Results};
use sterna_wire::{Blob, json_tree};

use super::json::{ItemResult, JsonReply, Metadata, Page, ReadResult, Siblings, StoredValue};
use super::{Access, Client, Error, Response, keyspace_path, segment};

/// An error with the `reason` of the node's answer. [`Error::Server`] cannot get that field, because programs construct and match it.
#[derive(Debug)]
pub struct Failure {
    /// What the public methods would return.
    pub error: Error,
    /// `None` if the error's code has no reasons.
    pub reason: Option<String>,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self {
            error,
            reason: None,
        }
    }
}

#[doc(hidden)]
impl Client {
    /// The present TLS settings and token, for connections outside this client.
    pub fn access(&self) -> Access {
        self.transport.current().access.clone()
    }

    /// A client that shows no certificate if it has a token. Over HTTP, a node that gets both ignores the token.
    pub fn preferring_token(&self) -> Result<Self, Error> {
        if self.access().token.is_none() {
            return Ok(self.clone());
        }
        Ok(Self {
            transport: Arc::new(self.transport.without_certificate()?),
            ..self.clone()
        })
    }

    /// A client with the same settings for the node at `authority`, a `host:port`.
    pub fn at(&self, authority: &str) -> Self {
        Self {
            authority: authority.to_owned(),
            fallbacks: None,
            ..self.clone()
        }
    }

    /// Sets the time that the node has for each request, unless the user has set one.
    pub fn or_timeout(self, timeout: Duration) -> Self {
        let timeout = self.timeout.or(Some(timeout));
        Self { timeout, ..self }
    }

    /// Reads the value or the concurrent values at a path from [`key_path`].
    pub async fn read(&self, path: &str) -> Result<ReadResult, Error> {
        let response = self.send(Method::GET, path, Bytes::new()).await?;
        let metadata = Metadata::of(&response.headers);
        if response.status == StatusCode::MULTIPLE_CHOICES {
            let body: Siblings = self.parse(&response.body)?;
            return Ok(ReadResult::Siblings(body.siblings, metadata));
        }
        match self.checked(response) {
            Ok(response) => Ok(ReadResult::Value(StoredValue {
                metadata,
                value: response.body,
            })),
            Err(error) if error.is_code("not_found") => Ok(ReadResult::Absent(metadata)),
            Err(error) => Err(error),
        }
    }

    /// Deletes what is at a path from [`key_path`].
    pub async fn delete_path(&self, path: &str) -> Result<Metadata, Error> {
        let response = self.request(Method::DELETE, path, Bytes::new()).await?;
        Ok(Metadata::of(&response.headers))
    }

    /// Reads one page of a listing. `parameter` is the name of the query parameter for the cursor.
    pub async fn page<T: DeserializeOwned>(
        &self,
        path: &str,
        limit: usize,
        parameter: &str,
        cursor: Option<&str>,
    ) -> Result<JsonReply<Page<T>>, Error> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let mut path = format!("{path}{separator}limit={limit}");
        if let Some(cursor) = cursor {
            path += &format!("&{parameter}={}", segment(cursor.as_bytes()));
        }
        let page: JsonReply<Page<T>> = self.get_json(&path).await?;
        // Pages may be empty, so only this check stops an endless loop.
        if cursor.is_some() && page.body.next.as_deref() == cursor {
            return Err(self.invalid("a page that leads nowhere"));
        }
        Ok(page)
    }

    /// Writes up to 1000 items, which are JSON objects. The results are in the same order.
    pub async fn post_items(&self, path: &str, items: &[&str]) -> Result<Vec<ItemResult>, Error> {
        let body = format!("{{\"items\":[{}]}}", items.join(","));
        self.batch(path, body, items.len()).await
    }

    /// Reads up to 1000 keys independently of each other. The results are in the same order.
    pub async fn get_batch(&self, keyspace: &str, keys: &[Blob]) -> Result<Vec<ItemResult>, Error> {
        let path = format!("{}/get", keyspace_path("batch", keyspace));
        let body = json!({ "keys": keys }).to_string();
        self.batch(&path, body, keys.len()).await
    }

    async fn batch(
        &self,
        path: &str,
        body: String,
        count: usize,
    ) -> Result<Vec<ItemResult>, Error> {
        let response = self.request(Method::POST, path, body.into()).await?;
        let reply: Results<ItemResult> = self.parse(&response.body)?;
        if reply.results.len() == count {
            Ok(reply.results)
        } else {
            Err(self.invalid("a batch with another number of results"))
        }
    }

    /// Lists the emulated links; `None` if the cluster has real links.
    pub async fn links(&self) -> Result<Option<Vec<LinkState>>, Error> {
        match self.get_json::<Links>("/v1/dev/links").await {
            Ok(reply) => Ok(Some(reply.body.links)),
            Err(Error::Server { status: 404, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub async fn get_json<T: DeserializeOwned>(&self, path: &str) -> Result<JsonReply<T>, Error> {
        let response = self.request(Method::GET, path, Bytes::new()).await?;
        self.reply(&response)
    }

    pub async fn delete_json<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<JsonReply<T>, Error> {
        let response = self.request(Method::DELETE, path, Bytes::new()).await?;
        self.reply(&response)
    }

    pub async fn get_text(&self, path: &str) -> Result<String, Error> {
        let response = self.request(Method::GET, path, Bytes::new()).await?;
        Ok(String::from_utf8_lossy(&response.body).into_owned())
    }

    /// Sends a POST request. `T` is `()` where the response has no body.
    pub async fn post_json<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &Value,
    ) -> Result<JsonReply<T>, Error> {
        let body = body.to_string().into();
        let response = self.request(Method::POST, path, body).await?;
        self.reply(&response)
    }

    /// Sends a POST request if there is a body, and otherwise a GET request. Keeps the reason of an error.
    pub async fn fetch_json<T>(
        &self,
        path: &str,
        body: Option<&Value>,
        parse: fn(&[u8]) -> serde_json::Result<T>,
    ) -> Result<JsonReply<T>, Failure> {
        let (method, body) = match body {
            Some(body) => (Method::POST, body.to_string().into()),
            None => (Method::GET, Bytes::new()),
        };
        let response = self.send(method, path, body).await?;

        let text = response.body.clone();
        let response = self.checked(response).map_err(|error| {
            // The error of a proxy is no JSON, and has no reason.
            let answer = json_tree::parse(&text).unwrap_or_default();
            let reason = answer.pointer("/error/reason").and_then(Value::as_str);
            Failure {
                error,
                reason: reason.map(str::to_owned),
            }
        })?;

        Ok(JsonReply {
            body: parse(&response.body).map_err(|error| self.invalid(&error.to_string()))?,
            metadata: Metadata::of(&response.headers),
        })
    }

    /// Calls an operation of DynamoDB. The code of an error is its type, such as `ResourceNotFoundException`.
    pub async fn call_dynamodb(
        &self,
        keyspace: &str,
        operation: &str,
        body: &Value,
    ) -> Result<Value, Error> {
        let target = format!("DynamoDB_20120810.{operation}");
        let client = self.clone().with_header("x-amz-target", Some(target))?;

        // Our commands mean a table even in a region whose replica of it is deleted.
        let mut body = body.clone();
        if let Some(parameters) = body.as_object_mut() {
            parameters.entry("SternaAllRegions").or_insert(true.into());
        }

        let (path, body) = (keyspace_path("dynamodb", keyspace), body.to_string());
        let response = client.send(Method::POST, &path, body.into()).await?;

        if response.status.is_success() {
            // The reply to a change of tags is empty.
            if response.body.is_empty() {
                return Ok(Value::Null);
            }
            return json_tree::parse(&response.body)
                .map_err(|error| self.invalid(&error.to_string()));
        }

        // Errors of proxies, and those that the node finds before it knows the operation, have other forms.
        let reply = json_tree::parse(&response.body).unwrap_or_default();
        let text = |name| reply.get(name).and_then(Value::as_str).unwrap_or_default();
        match text("__type").split_once('#') {
            Some((_, code)) => Err(Error::Server {
                status: response.status.as_u16(),
                code: code.to_owned(),
                message: text("message").to_owned(),
            }),
            None => self.checked(response).map(|_| reply),
        }
    }

    fn reply<T: DeserializeOwned>(&self, response: &Response) -> Result<JsonReply<T>, Error> {
        let body: &[u8] = match &response.body[..] {
            [] => b"null",
            body => body,
        };
        Ok(JsonReply {
            body: self.parse(body)?,
            metadata: Metadata::of(&response.headers),
        })
    }
}
