//! Requests to etcd: as much of gRPC and HTTP/2 (RFC 9113) as one call at a time needs. A library would cost more than the other client.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::Stream;

// Types of frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
// Their flags.
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// The server may send 2 KiB for each of so many requests before it gets the next allowance.
const WINDOW_REQUESTS: u32 = 1 << 16;

/// Writes a value, or reads without one, as all earlier requests of the connection did. Returns the size of the response.
pub(crate) async fn request(
    stream: &mut Stream,
    number: u32,
    key: &str,
    value: Option<&[u8]>,
) -> io::Result<usize> {
    if number == 0 {
        stream
            .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            .await?;
        write_frame(stream, SETTINGS, 0, 0, &[]).await?;
    }
    if number.is_multiple_of(WINDOW_REQUESTS) {
        write_frame(
            stream,
            WINDOW_UPDATE,
            0,
            0,
            &(WINDOW_REQUESTS << 11).to_be_bytes(),
        )
        .await?;
    }
    let (id, path) = (
        2 * number + 1,
        value.map_or("/etcdserverpb.KV/Range", |_| "/etcdserverpb.KV/Put"),
    );
    write_frame(stream, HEADERS, END_HEADERS, id, &headers(number, path)).await?;
    write_frame(stream, DATA, END_STREAM, id, &message(key, value)).await?;
    stream.flush().await?;
    let mut received = 0;
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await?;
        let [_, high, low, kind, flags, ..] = head;
        let mut payload = vec![0; u16::from_be_bytes([high, low]).into()];
        stream.read_exact(&mut payload).await?;
        match kind {
            DATA => received += payload.len(),
            HEADERS if flags & END_STREAM == 0 => {}
            HEADERS if received > 0 => return Ok(received),
            HEADERS | RST_STREAM => {
                return Err(io::Error::other(format!("{path} {key} has failed")));
            }
            // These answers travel with the next request.
            PING if flags != ACK => write_frame(stream, PING, ACK, 0, &payload).await?,
            SETTINGS if flags != ACK => write_frame(stream, SETTINGS, ACK, 0, &[]).await?,
            _ => {}
        }
    }
}

async fn write_frame(
    stream: &mut Stream,
    kind: u8,
    flags: u8,
    id: u32,
    payload: &[u8],
) -> io::Result<()> {
    let [.., high, low] = payload.len().to_be_bytes();
    stream.write_all(&[0, high, low, kind, flags]).await?;
    stream.write_u32(id).await?;
    stream.write_all(payload).await
}

/// HPACK (RFC 7541): `POST` and `http`; then the path, the authority and the content type, which the first request adds to the table.
fn headers(number: u32, path: &str) -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    for (name, index, value) in [
        (4, 64, path),
        (1, 63, "localhost"),
        (31, 62, "application/grpc"),
    ] {
        if number == 0 {
            block.push(0x40 | name);
            push_with_length(&mut block, value.as_bytes());
        } else {
            block.push(0x80 | index);
        }
    }
    block
}

/// A `PutRequest` or a `RangeRequest`, after its length.
fn message(key: &str, value: Option<&[u8]>) -> Vec<u8> {
    let mut fields = vec![0x0a];
    push_with_length(&mut fields, key.as_bytes());
    if let Some(value) = value {
        fields.push(0x12);
        push_with_length(&mut fields, value);
    }
    let [.., high, low] = fields.len().to_be_bytes();
    [&[0, 0, 0, high, low], &fields[..]].concat()
}

/// Appends less than 16 KiB, after their length as a varint.
fn push_with_length(out: &mut Vec<u8>, bytes: &[u8]) {
    let [.., high, low] = (bytes.len() << 1).to_be_bytes();
    if high == 0 {
        out.push(low >> 1);
    } else {
        out.extend([0x80 | low >> 1, high]);
    }
    out.extend(bytes);
}
