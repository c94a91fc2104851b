//! Decompresses requests.

use std::io::{self, Read};

use axum::http::{HeaderMap, header};
use flate2::read::{MultiGzDecoder, ZlibDecoder};
use sterna_tables::{Error, ErrorKind};

use crate::api::Budget;
use crate::http::request::body::{BufferedBody, SMALL_BYTES};

use super::BODY_BYTES_MAX;

/// Memory is reserved after each piece of this size, because a small body may become very large.
const PIECE_BYTES: u64 = 256 << 10;

/// Other requests get a turn after each slice of this size, because a large body may become nothing at all.
const SLICE_BYTES: u64 = 16 << 10;

/// A body that interrupts its decoder with [`io::ErrorKind::WouldBlock`] after each slice.
struct Sliced<'a>(io::Take<&'a [u8]>);

impl Read for Sliced<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.0.limit() == 0 {
            self.0.set_limit(SLICE_BYTES);
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.0.read(buffer)
    }
}

/// The body without its `Content-Encoding`.
pub(super) async fn decompress(
    body: BufferedBody,
    headers: &HeaderMap,
    budget: &Budget,
) -> Result<BufferedBody, Error> {
    let Some(encoding) = headers.get(header::CONTENT_ENCODING) else {
        return Ok(body);
    };

    let encoding = encoding.as_bytes().to_ascii_lowercase();
    if encoding == b"identity" {
        return Ok(body);
    }

    let input = Sliced(body.bytes[..].take(SLICE_BYTES));
    let mut decoder: Box<dyn Read + Send> = match &encoding[..] {
        b"gzip" | b"x-gzip" => Box::new(MultiGzDecoder::new(input)),
        b"deflate" => Box::new(ZlibDecoder::new(input)),
        _ => {
            return Err(Error::new(
                ErrorKind::Serialization,
                "The Content-Encoding of the request must be gzip, deflate or identity",
            ));
        }
    };
    let damaged = |cause| {
        Error::new(
            ErrorKind::Serialization,
            format!(
                "Cannot decompress the request: {cause}. If it is not compressed, leave out Content-Encoding"
            ),
        )
    };

    let mut plain = Vec::new();
    let mut permit = None;
    loop {
        let before = plain.len();
        match decoder.by_ref().take(PIECE_BYTES).read_to_end(&mut plain) {
            Ok(0) => break,
            Ok(_) => {}
            Err(cause) if cause.kind() == io::ErrorKind::WouldBlock => {
                tokio::task::yield_now().await;
            }
            Err(cause) => return Err(damaged(cause)),
        }

        if plain.len() > BODY_BYTES_MAX {
            return Err(Error::validation(format!(
                "The decompressed request cannot exceed {BODY_BYTES_MAX} bytes"
            )));
        }

        if plain.len() > SMALL_BYTES {
            budget.reserve_more(&mut permit, plain.len() - before)?;
            tokio::task::yield_now().await;
        }
    }

    let bytes = plain.into();
    Ok(BufferedBody { bytes, permit })
}
