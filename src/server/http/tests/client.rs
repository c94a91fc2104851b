//! A server with a fake node, and a minimal HTTP client that sends exactly the given bytes.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::Value;
use sterna_core::Limits;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::super::{Options, serve};
use crate::api::fake::Fake;

pub(super) struct Server {
    pub(super) fake: Arc<Fake>,
    pub(super) address: SocketAddr,
    pub(super) stop: CancellationToken,
    pub(super) task: JoinHandle<()>,
}

impl Server {
    pub(super) async fn start() -> Self {
        Self::start_with(Limits::default(), Options::default()).await
    }

    pub(super) async fn start_with(limits: Limits, options: Options) -> Self {
        Self::start_for(Fake::new(limits), options).await
    }

    pub(super) async fn start_for(fake: Arc<Fake>, mut options: Options) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let api = options.api(Arc::clone(&fake)).unwrap();
        let served = serve(listener, api, options, stop.clone());
        #[expect(
            clippy::disallowed_methods,
            reason = "the test waits for the server itself, by this handle"
        )]
        let task = tokio::spawn(served);
        Self {
            fake,
            address,
            stop,
            task,
        }
    }

    pub(super) async fn client(&self) -> Client {
        let stream = TcpStream::connect(self.address).await.unwrap();
        Client {
            stream: BufReader::new(stream),
        }
    }

    pub(super) async fn get(&self, path: &str) -> Response {
        self.request("GET", path, b"").await
    }

    pub(super) async fn put(&self, path: &str, body: impl AsRef<[u8]>) -> Response {
        self.request("PUT", path, body).await
    }

    pub(super) async fn post(&self, path: &str, body: impl AsRef<[u8]>) -> Response {
        self.request("POST", path, body).await
    }

    pub(super) async fn get_with(&self, path: &str, headers: &[(&str, &str)]) -> Response {
        let mut client = self.client().await;
        client.request("GET", path, headers, b"").await
    }

    /// Sends one request on a new connection.
    pub(super) async fn request(
        &self,
        method: &str,
        path: &str,
        body: impl AsRef<[u8]>,
    ) -> Response {
        self.client().await.request(method, path, &[], body).await
    }
}

pub(super) struct Client {
    pub(super) stream: BufReader<TcpStream>,
}

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    headers: Vec<(String, String)>,
    pub(super) body: Vec<u8>,
}

impl Client {
    pub(super) async fn get(&mut self, path: &str) -> Response {
        self.request("GET", path, &[], b"").await
    }

    pub(super) async fn put(&mut self, path: &str, body: impl AsRef<[u8]>) -> Response {
        self.request("PUT", path, &[], body).await
    }

    pub(super) async fn post(&mut self, path: &str, body: impl AsRef<[u8]>) -> Response {
        self.request("POST", path, &[], body).await
    }

    /// Sends a request and reads the response.
    pub(super) async fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl AsRef<[u8]>,
    ) -> Response {
        let body = body.as_ref();
        let mut head = format!("{method} {path} HTTP/1.1\r\nhost: test\r\n");
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str(&format!("content-length: {}\r\n\r\n", body.len()));
        // One write: with two small ones, the second would wait for the acknowledgement of the first.
        self.send(&[head.as_bytes(), body].concat()).await;
        self.read_response(method).await
    }

    /// Sends bytes. The server may have closed the connection after its response, which can still be read.
    pub(super) async fn send(&mut self, bytes: &[u8]) {
        if let Err(error) = self.stream.get_mut().write_all(bytes).await {
            println!("send: {error}");
        }
    }

    pub(super) async fn read_response(&mut self, method: &str) -> Response {
        let mut lines = Vec::new();
        loop {
            let mut line = String::new();
            let bytes = self.stream.read_line(&mut line).await.unwrap();
            assert_ne!(bytes, 0, "closed after {lines:?}");
            let line = line.trim_end().to_owned();
            if line.is_empty() {
                break;
            }
            lines.push(line);
        }
        let status = lines[0].split(' ').nth(1).unwrap().parse().unwrap();
        let headers: Vec<_> = lines[1..]
            .iter()
            .map(|line| line.split_once(": ").unwrap())
            .map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()))
            .collect();
        let mut answer = Response {
            status,
            headers,
            body: Vec::new(),
        };
        let length = answer.header("content-length").unwrap_or("0");
        if method != "HEAD" {
            answer.body = vec![0; length.parse().unwrap()];
            self.stream.read_exact(&mut answer.body).await.unwrap();
        }
        answer
    }

    /// Reads until the server closes the connection.
    pub(super) async fn read_to_end(&mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        if let Err(error) = self.stream.read_to_end(&mut rest).await {
            println!("reset: {error}");
        }
        rest
    }
}

impl Response {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(known, _)| known == name);
        found.map(|(_, value)| value.as_str())
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    /// The results of a batch's items.
    pub(super) fn results(&self) -> Vec<Value> {
        self.json()["results"].as_array().unwrap().clone()
    }

    pub(super) fn statuses(&self) -> Vec<Value> {
        self.results()
            .iter()
            .map(|it| it["status"].clone())
            .collect()
    }

    /// The error code of each item of a batch; empty for an item that succeeded.
    pub(super) fn error_codes(&self) -> Vec<String> {
        let code = |it: &Value| it["error"]["code"].as_str().unwrap_or("").to_owned();
        self.results().iter().map(code).collect()
    }

    /// The status and the code of a problem, such as `400 bad_body`.
    pub(super) fn refusal(&self) -> String {
        format!("{} {}", self.status, self.code())
    }

    /// The code of a problem.
    pub(super) fn code(&self) -> String {
        let json = self.json();
        let message = json["error"]["message"].as_str().unwrap();
        assert!(message.len() > 10, "words: {message}");
        json["error"]["code"].as_str().unwrap().to_owned()
    }

    pub(super) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }
}

/// Parses `Sterna-Timestamp`, because texts do not compare like numbers.
pub(super) fn timestamp(text: Option<&str>) -> (u64, u32) {
    let (micros, logical) = text.unwrap().split_once('.').unwrap();
    (micros.parse().unwrap(), logical.parse().unwrap())
}
