//! One lean HTTP/1.1 client for both protocols.

use std::io;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{Duration, Instant, sleep};

pub(crate) struct Request {
    text: String,
    /// The body of a correct response contains this.
    expected: &'static str,
}

impl Request {
    pub(crate) fn plain(method: &str, key: u64, body: &str) -> Self {
        Self::new(&format!("{method} /v1/kv/default/{key} HTTP/1.1"), body, "")
    }

    pub(crate) fn table(operation: &str, body: &str, expected: &'static str) -> Self {
        let head = format!(
            "POST / HTTP/1.1\r\ncontent-type: application/x-amz-json-1.0\r\nx-amz-target: DynamoDB_20120810.{operation}"
        );
        Self::new(&head, body, expected)
    }

    fn new(head: &str, body: &str, expected: &'static str) -> Self {
        let length = body.len();
        let text = format!("{head}\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n{body}");
        Self { text, expected }
    }
}

pub(crate) struct Client(BufReader<TcpStream>);

impl Client {
    pub(crate) async fn open(port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Returns the response if it is not the expected one. Fails if the connection does.
    pub(crate) async fn call(&mut self, request: &Request) -> io::Result<Option<String>> {
        self.0.write_all(request.text.as_bytes()).await?;
        let (mut status, mut line, mut length) = (String::new(), String::new(), 0);
        self.0.read_line(&mut status).await?;
        while line != "\r\n" {
            line.clear();
            if self.0.read_line(&mut line).await? == 0 {
                return Err(io::Error::other("the node has closed the connection"));
            }
            if let Some(number) = line.strip_prefix("content-length:") {
                length = number.trim().parse().map_err(io::Error::other)?;
            }
        }
        let mut body = vec![0; length];
        self.0.read_exact(&mut body).await?;
        let body = str::from_utf8(&body).map_err(io::Error::other)?;
        let is_expected = status.starts_with("HTTP/1.1 2") && body.contains(request.expected);
        Ok((!is_expected).then(|| format!("{}: {body:.300}", status.trim_end())))
    }

    /// Repeats a request, for up to `seconds`, until it has the expected response. Returns the number of retries.
    pub(crate) async fn retry(&mut self, request: &Request, seconds: u64) -> io::Result<u64> {
        let (began, mut retries) = (Instant::now(), 0);
        while let Some(response) = self.call(request).await? {
            if began.elapsed().as_secs() >= seconds {
                return Err(io::Error::other(response));
            }
            retries += 1;
            sleep(Duration::from_millis(200)).await;
        }
        Ok(retries)
    }
}
