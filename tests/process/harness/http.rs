//! A blocking HTTP client, for the requests that `sterna_client` does not make.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use serde_json::Value;

use super::ProcessCluster;
use super::wait::TIMEOUT;

/// A connection that is kept alive.
pub(crate) struct HttpClient(BufReader<TcpStream>);

#[derive(Debug, Default)]
pub(crate) struct Response {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: String,
}

impl HttpClient {
    pub(crate) fn connect(address: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends a request. `head` is its method and path, and a further line for each header.
    pub(crate) fn send(&mut self, head: &str, body: &str) -> Response {
        self.try_send(head, body).expect(head)
    }

    /// Like [`HttpClient::send`], for a node that may die.
    pub(crate) fn try_send(&mut self, head: &str, body: &str) -> io::Result<Response> {
        self.begin(head, body)?;
        let mut response = Response::default();
        while !response.head.ends_with("\r\n\r\n") {
            if self.0.read_line(&mut response.head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        assert_eq!(response.header("transfer-encoding"), None);
        response.status = response.head.split(' ').nth(1).unwrap().parse().unwrap();
        let length = response.header("content-length").unwrap_or("0");
        let mut body = self.0.by_ref().take(length.parse().unwrap());
        body.read_to_string(&mut response.body)?;
        Ok(response)
    }

    /// Sends a request, and does not wait for its response.
    pub(crate) fn begin(&mut self, head: &str, body: &str) -> io::Result<()> {
        let host = self.0.get_ref().peer_addr()?;
        let head = format!("{head}\nhost: {host}\ncontent-length: {}\n\n", body.len());
        let request = head.replacen('\n', " HTTP/1.1\n", 1).replace('\n', "\r\n") + body;
        self.0.get_mut().write_all(request.as_bytes())
    }
}

impl Response {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// Checks that the request has succeeded.
    #[track_caller]
    pub(crate) fn success(self) -> Self {
        assert_eq!(self.status / 100, 2, "{self:?}");
        self
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }
}

impl ProcessCluster {
    /// Sends a request to a node over a new connection; see [`HttpClient::send`].
    pub(crate) fn http(&self, node: &str, head: &str, body: &str) -> Response {
        let mut client = HttpClient::connect(&self.endpoint(node)).unwrap();
        client.send(head, body)
    }

    /// Reads JSON from a path under `/v1/`, which must succeed.
    pub(crate) fn get(&self, node: &str, path: &str) -> Value {
        let response = self.http(node, &format!("GET /v1/{path}"), "");
        assert_eq!(response.status, 200, "{path}: {response:?}");
        response.json()
    }

    /// Sends JSON to a path under `/v1/`.
    pub(crate) fn post(&self, node: &str, path: &str, body: &Value) -> Response {
        self.http(node, &format!("POST /v1/{path}"), &body.to_string())
    }

    /// The value of a metric. `name` includes its labels.
    pub(crate) fn metric(&self, node: &str, name: &str) -> f64 {
        let metrics = self.http(node, "GET /metrics", "").success().body;
        let value = metrics.lines().find_map(|line| line.strip_prefix(name));
        value.expect(name).trim().parse().unwrap()
    }
}
