//! A connection to a node's Redis endpoint, for commands as people type them.

use std::io;

use bytes::Bytes;
use sterna_core::evaluation::Reply;
use sterna_wire::resp;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The longest reply.
const REPLY_BYTES_MAX: usize = 1 << 20;

/// A connection without TLS. After an error, or a call that was cancelled, it is of no further use.
#[derive(Debug)]
pub struct RedisConnection(TcpStream);

impl RedisConnection {
    /// Connects to `host:port`.
    ///
    /// # Errors
    /// Nobody listens there.
    pub async fn open(address: &str) -> io::Result<Self> {
        TcpStream::connect(address).await.map(Self)
    }

    /// Sends one line as an inline command, which the node splits into words as `redis-cli` does.
    ///
    /// # Errors
    /// The connection has ended, or the reply is too long.
    pub async fn call(&mut self, line: &str) -> io::Result<Reply> {
        self.0.write_all(format!("{line}\r\n").as_bytes()).await?;
        let mut received = Vec::new();
        while received.len() < REPLY_BYTES_MAX {
            received.reserve(64 << 10);
            if self.0.read_buf(&mut received).await? == 0 {
                return Err(io::Error::other("the node has closed the connection"));
            }
            if let Some(reply) = resp::decode(&mut Bytes::copy_from_slice(&received)) {
                return Ok(reply);
            }
        }
        Err(io::Error::other(
            "the reply has more than 1 MiB: ask for less, or use redis-cli",
        ))
    }
}
