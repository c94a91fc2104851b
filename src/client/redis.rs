//! A minimal Redis client that sends inline commands.

use std::io;

use bytes::Bytes;
use sterna_core::evaluation::Reply;
use sterna_wire::resp;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const REPLY_BYTES_MAX: usize = 1 << 20;

/// A connection to a node's Redis endpoint, without TLS or pipelining. For more than single commands, use any Redis client library.
///
/// After an error or a cancelled call, drop the connection: a later call could get the reply to an earlier command.
#[derive(Debug)]
pub struct RedisConnection(TcpStream);

impl RedisConnection {
    /// Connects to `host:port`.
    ///
    /// # Errors
    /// Fails if the address cannot be resolved or the connection cannot be established.
    pub async fn open(address: &str) -> io::Result<Self> {
        TcpStream::connect(address).await.map(Self)
    }

    /// Sends one command, such as `SET greeting "hello world"`. The node splits `line` into words as `redis-cli` does. Nothing is
    /// escaped, so `line` must contain no line break or untrusted text.
    ///
    /// An error of the command is returned as [`Reply::Error`]. If it begins with `UNKNOWN`, a write may still be applied.
    ///
    /// # Errors
    /// Fails if the connection breaks or the reply exceeds 1 MiB. The command may have been executed in both cases.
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
