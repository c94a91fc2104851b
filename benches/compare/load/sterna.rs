//! Requests to Sterna, in HTTP/1.1.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};

use crate::Stream;

/// Writes a value, or reads without one. Returns the size of the response's body.
pub(crate) async fn request(
    stream: &mut Stream,
    key: &str,
    value: Option<&[u8]>,
) -> io::Result<usize> {
    let (method, body) = value.map_or(("GET", &[][..]), |value| ("PUT", value));
    let head = format!("{method} /v1/kv/default/{key} HTTP/1.1");
    call(stream, &head, body).await
}

/// Writes an item with a binary value. Returns the size of the response's body.
pub(crate) async fn put_item(
    stream: &mut Stream,
    key: &str,
    value: Option<&[u8]>,
) -> io::Result<usize> {
    const HEAD: &str = "POST / HTTP/1.1\r\ncontent-type: application/x-amz-json-1.0\r\nx-amz-target: DynamoDB_20120810.PutItem";

    let value = value.ok_or_else(|| io::Error::other("tables have no workload `reads`"))?;
    let value = STANDARD.encode(value);

    let item = format!(r#"{{"id":{{"S":"{key}"}},"value":{{"B":"{value}"}}}}"#);
    let body = format!(r#"{{"TableName":"bench","Item":{item}}}"#);
    call(stream, HEAD, body.as_bytes()).await
}

async fn call(stream: &mut Stream, head: &str, body: &[u8]) -> io::Result<usize> {
    let length = body.len();
    let whole_head = format!("{head}\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n");
    stream.write_all(whole_head.as_bytes()).await?;
    stream.write_all(body).await?;
    stream.flush().await?;

    let (mut line, mut length) = (String::new(), 0);
    stream.read_line(&mut line).await?;
    if !line.starts_with("HTTP/1.1 2") {
        return Err(io::Error::other(format!("{head}: {line}")));
    }
    while !line.trim_end().is_empty() {
        line.clear();
        stream.read_line(&mut line).await?;
        if let Some(number) = line.strip_prefix("content-length:") {
            length = number.trim().parse().map_err(io::Error::other)?;
        }
    }
    stream.read_exact(&mut vec![0; length]).await
}
