//! Requests to Cassandra: as much of its native protocol (version 4) as one prepared statement at a time needs.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::{Stream, Workload};

const VERSION: u8 = 4;

// Opcodes of frames.
const ERROR: u8 = 0;
const STARTUP: u8 = 1;
const READY: u8 = 2;
const QUERY: u8 = 7;
const RESULT: u8 = 8;
const PREPARE: u8 = 9;
const EXECUTE: u8 = 10;

// Parameters of a query: its consistency level, and its flags.
const LOCAL_QUORUM: [u8; 2] = [0, 6];
const NO_FLAGS: u8 = 0;
const WITH_VALUES: u8 = 1;
const SKIP_METADATA: u8 = 2;

/// A prepared statement.
pub(crate) struct Statement {
    /// Includes its length, as `EXECUTE` needs it.
    id: Vec<u8>,
}

impl Statement {
    /// Prepares the statement of a workload on a new connection.
    pub(crate) async fn prepare(stream: &mut Stream, workload: Workload) -> io::Result<Self> {
        start(stream).await?;

        let text = match workload {
            Workload::Fill | Workload::Writes => "INSERT INTO bench.kv (key, value) VALUES (?, ?)",
            Workload::Reads => "SELECT value FROM bench.kv WHERE key = ?",
        };
        let mut body = Vec::new();
        push_with_length(&mut body, text.as_bytes());
        let result = call(stream, PREPARE, &body).await?;

        // A result of kind 4, "prepared", continues with the id.
        let id = match *result {
            [0, 0, 0, 4, 0, length, ..] => result.get(4..6 + usize::from(length)),
            _ => None,
        };
        id.map(|id| Self { id: id.to_vec() })
            .ok_or_else(|| io::Error::other(format!("`{text}` was not prepared")))
    }

    /// Writes a value, or reads without one. Returns the size of the result.
    pub(crate) async fn execute(
        &self,
        stream: &mut Stream,
        key: &str,
        value: Option<&[u8]>,
    ) -> io::Result<usize> {
        let mut body = self.id.clone();
        body.extend(LOCAL_QUORUM);
        body.push(WITH_VALUES | SKIP_METADATA);

        let count: u16 = if value.is_some() { 2 } else { 1 };
        body.extend(count.to_be_bytes());
        push_with_length(&mut body, key.as_bytes());
        if let Some(value) = value {
            push_with_length(&mut body, value);
        }

        Ok(call(stream, EXECUTE, &body).await?.len())
    }
}

/// Creates the keyspace and the table on a new connection, unless they exist. Each datacentre gets `replicas` copies.
pub(crate) async fn create_table(stream: &mut Stream, replicas: usize) -> io::Result<()> {
    start(stream).await?;

    // A plain `replication_factor` would silently leave out a datacentre that has yet to join the ring.
    let keyspace = format!(
        "CREATE KEYSPACE IF NOT EXISTS bench WITH replication = {{'class': 'NetworkTopologyStrategy', 'dc1': {replicas}, 'dc2': {replicas}}}"
    );
    let table = "CREATE TABLE IF NOT EXISTS bench.kv (key text PRIMARY KEY, value blob)";

    for text in [&keyspace, table] {
        let mut body = Vec::new();
        push_with_length(&mut body, text.as_bytes());
        body.extend(LOCAL_QUORUM);
        body.push(NO_FLAGS);
        call(stream, QUERY, &body).await?;
    }
    Ok(())
}

async fn start(stream: &mut Stream) -> io::Result<()> {
    // A map with the one option that is mandatory.
    call(stream, STARTUP, b"\0\x01\0\x0bCQL_VERSION\0\x053.0.0").await?;
    Ok(())
}

/// Sends a frame, and returns the body of the reply if that reports success.
async fn call(stream: &mut Stream, opcode: u8, body: &[u8]) -> io::Result<Vec<u8>> {
    // The flags are 0. So is the id of the request, as no other is in flight.
    let mut frame = vec![VERSION, 0, 0, 0, opcode];
    push_with_length(&mut frame, body);
    stream.write_all(&frame).await?;
    stream.flush().await?;

    let mut head = [0; 9];
    stream.read_exact(&mut head).await?;
    let [_, _, _, _, opcode, length @ ..] = head;
    let mut reply = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut reply).await?;

    match opcode {
        READY | RESULT => Ok(reply),
        ERROR => {
            // The message follows a code and its own length.
            let message = reply.get(6..).unwrap_or_default();
            Err(io::Error::other(String::from_utf8_lossy(message)))
        }
        _ => Err(io::Error::other(format!("unexpected opcode {opcode}"))),
    }
}

/// Appends less than 64 KiB, after their length in four bytes.
fn push_with_length(out: &mut Vec<u8>, bytes: &[u8]) {
    let [.., high, low] = bytes.len().to_be_bytes();
    out.extend([0, 0, high, low]);
    out.extend(bytes);
}
