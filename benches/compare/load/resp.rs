//! Requests in the protocol of Redis (RESP2).

use std::io;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};

use crate::Stream;

/// Writes a value, or reads without one. Returns the size of the value in the reply, or 0 if it has none.
pub(crate) async fn request(
    stream: &mut Stream,
    key: &str,
    value: Option<&[u8]>,
) -> io::Result<usize> {
    match value {
        Some(value) => send(stream, &[b"SET", key.as_bytes(), value]).await?,
        None => send(stream, &[b"GET", key.as_bytes()]).await?,
    }

    let mut line = String::new();
    if stream.read_line(&mut line).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }

    match (value, line.trim_end().split_at_checked(1)) {
        (Some(_), Some(("+", "OK"))) | (None, Some(("$", "-1"))) => Ok(0),
        (None, Some(("$", length))) => {
            let length: usize = length.parse().map_err(io::Error::other)?;
            stream
                .read_exact(&mut vec![0; length + "\r\n".len()])
                .await?;
            Ok(length)
        }
        _ => Err(io::Error::other(format!("{key}: {}", line.trim_end()))),
    }
}

async fn send(stream: &mut Stream, command: &[&[u8]]) -> io::Result<()> {
    let count = format!("*{}\r\n", command.len());
    stream.write_all(count.as_bytes()).await?;

    for argument in command {
        let length = format!("${}\r\n", argument.len());
        stream.write_all(length.as_bytes()).await?;
        stream.write_all(argument).await?;
        stream.write_all(b"\r\n").await?;
    }

    stream.flush().await
}
