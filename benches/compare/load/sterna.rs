//! Requests to Sterna, in HTTP/1.1.

use std::io;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};

use crate::Stream;

/// Writes a value, or reads without one. Returns the size of the response's body.
pub(crate) async fn request(
    stream: &mut Stream,
    key: &str,
    value: Option<&[u8]>,
) -> io::Result<usize> {
    let (method, body) = value.map_or(("GET", &[][..]), |value| ("PUT", value));
    let head = format!(
        "{method} /v1/kv/default/{key} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body).await?;
    stream.flush().await?;
    let (mut line, mut length) = (String::new(), 0);
    stream.read_line(&mut line).await?;
    if !line.starts_with("HTTP/1.1 2") {
        return Err(io::Error::other(format!("{method} {key}: {line}")));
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
