//! Reads request bodies within limits, and counts the memory of response bodies.
//!
//! A body reserves memory for what has arrived, not for the length that it declares, and a long one must arrive at a
//! minimum rate. So slow clients cannot keep others out.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Body;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::api::{Budget, ErrorKind};
use crate::http::problem::{Code, Problem};
use crate::node::Permit;

/// Time limit for receiving a whole body.
const READ_MAX: Duration = Duration::from_secs(30);
/// Bodies up to this size are not counted as bytes in flight: the limit of connections bounds them.
pub(crate) const SMALL_BYTES: usize = 4 << 10;
/// The first reservation for a body above [`SMALL_BYTES`]. Each further one doubles the total.
const FIRST_RESERVATION_BYTES: usize = 64 << 10;
/// The rate of a body above [`SMALL_BYTES`] is checked once per window.
const WINDOW: Duration = Duration::from_secs(3);
/// Minimum bytes per window: 4 KiB a second.
const WINDOW_BYTES_MIN: usize = 12 << 10;
/// Minimum bytes per window while the memory budget is scarce: 64 KiB a second.
const WINDOW_BYTES_MIN_SCARCE: usize = 192 << 10;

/// The size limit of a body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BodyLimit {
    bytes_max: usize,
    /// What the body is, for error messages.
    what: &'static str,
}

/// A received body with its share of the memory budget.
#[derive(Debug)]
pub(crate) struct BufferedBody {
    pub(crate) bytes: Bytes,
    /// `None` if the body is small.
    pub(crate) permit: Option<Permit>,
}

impl BodyLimit {
    pub(crate) const fn new(bytes_max: usize, what: &'static str) -> Self {
        Self { bytes_max, what }
    }

    /// Reads and parses a body that must be a JSON object. The permit covers both the body and the values parsed from it.
    pub(crate) async fn read_json<T: DeserializeOwned>(
        self,
        body: impl Body<Data = Bytes, Error: Display> + Unpin,
        budget: &Budget,
    ) -> Result<(T, Option<Permit>), Problem> {
        let BufferedBody { bytes, mut permit } = self.read(body, budget).await?;
        if let Some(permit) = &mut permit {
            permit.merge(budget.reserve(bytes.len())?);
        }
        Ok((parse_object(&bytes, self.what)?, permit))
    }

    /// Reads a whole body into memory of exactly its size, so that a small value does not keep a connection's read
    /// buffer alive. Stops at the limit.
    pub(crate) async fn read(
        self,
        body: impl Body<Data = Bytes, Error: Display> + Unpin,
        budget: &Budget,
    ) -> Result<BufferedBody, Problem> {
        let declared = self.declared_length(&body)?;
        if let Some(declared) = declared
            && declared > SMALL_BYTES
        {
            budget.check(declared)?;
        }
        let buffer = BodyBuffer {
            bytes: Vec::with_capacity(declared.unwrap_or(SMALL_BYTES).min(SMALL_BYTES)),
            bytes_max: declared.unwrap_or(self.bytes_max),
            permit: None,
            budget,
        };
        tokio::time::timeout(READ_MAX, self.read_frames(body, buffer))
            .await
            .unwrap_or_else(|_| {
                Err(Problem::new(
                    Code::BadBody,
                    "the body did not arrive within 30 s: send it faster, or split it",
                ))
            })
    }

    fn declared_length<B: Body>(self, body: &B) -> Result<Option<usize>, Problem> {
        match body.size_hint().exact().map(usize::try_from) {
            None => Ok(None),
            Some(Ok(length)) if length <= self.bytes_max => Ok(Some(length)),
            Some(Ok(_) | Err(_)) => Err(self.too_long()),
        }
    }

    async fn read_frames(
        self,
        mut body: impl Body<Data = Bytes, Error: Display> + Unpin,
        mut buffer: BodyBuffer<'_>,
    ) -> Result<BufferedBody, Problem> {
        let mut window = RateWindow::start(0);
        loop {
            let frame = match tokio::time::timeout_at(window.end, body.frame()).await {
                Ok(None) => break,
                Ok(Some(frame)) => frame,
                Err(_elapsed) => {
                    window = window.next(&buffer)?;
                    continue;
                }
            };
            let frame = frame.map_err(|error| {
                Problem::new(Code::BadBody, format!("the body was cut off: {error}"))
            })?;
            let Ok(data) = frame.into_data() else {
                continue;
            };
            if data.len() > self.bytes_max.saturating_sub(buffer.bytes.len()) {
                return Err(self.too_long());
            }
            buffer.extend(&data)?;
            if Instant::now() >= window.end {
                window = window.next(&buffer)?;
            }
        }
        buffer.bytes.shrink_to_fit();
        Ok(BufferedBody {
            bytes: Bytes::from(buffer.bytes),
            permit: buffer.permit,
        })
    }

    fn too_long(self) -> Problem {
        Problem::new(
            ErrorKind::ValueSize,
            format!("the {} is longer than {} bytes", self.what, self.bytes_max),
        )
    }
}

/// Parses a JSON object. Serde would accept a list, too. A byte order mark selects the encoding, and UTF-8 is not copied.
fn parse_object<T: DeserializeOwned>(bytes: &[u8], what: &str) -> Result<T, Problem> {
    let refusal =
        |why: &str| Problem::new(Code::BadBody, format!("the body is not a {what}: {why}"));

    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        return Err(refusal(&format!("it is not valid {}", encoding.name())));
    }
    if !text.trim_ascii_start().starts_with('{') {
        return Err(refusal("it must be a JSON object"));
    }

    serde_json::from_str(&text).map_err(|error| refusal(&error.to_string()))
}

/// The part of a body that has arrived.
struct BodyBuffer<'a> {
    bytes: Vec<u8>,
    bytes_max: usize,
    permit: Option<Permit>,
    budget: &'a Budget,
}

impl BodyBuffer<'_> {
    /// Appends bytes. Memory is reserved in the budget before the buffer grows.
    fn extend(&mut self, data: &[u8]) -> Result<(), Problem> {
        let length = self.bytes.len().saturating_add(data.len());
        if length > self.bytes.capacity().max(SMALL_BYTES) {
            let doubled = self.bytes.capacity().saturating_mul(2);
            let capacity = doubled
                .max(FIRST_RESERVATION_BYTES)
                .min(self.bytes_max)
                .max(length);
            let permit = self.permit.as_ref();
            let reserved = permit.map_or(0, Permit::amount);
            let more = capacity.saturating_sub(reserved);
            self.budget.reserve_more(&mut self.permit, more)?;
            self.bytes
                .reserve_exact(capacity.saturating_sub(self.bytes.len()));
        }
        self.bytes.extend_from_slice(data);
        Ok(())
    }
}

/// A period in which a minimum of bytes must arrive.
struct RateWindow {
    end: Instant,
    /// Bytes that had arrived when the window started.
    bytes_before: usize,
}

impl RateWindow {
    fn start(bytes_before: usize) -> Self {
        Self {
            end: Instant::now() + WINDOW,
            bytes_before,
        }
    }

    /// Starts the next window, or fails if too little arrived in this one. Small bodies may be slow.
    fn next(self, buffer: &BodyBuffer<'_>) -> Result<Self, Problem> {
        let arrived = buffer.bytes.len().saturating_sub(self.bytes_before);
        let is_scarce = buffer.budget.is_scarce();
        let minimum = if is_scarce {
            WINDOW_BYTES_MIN_SCARCE
        } else {
            WINDOW_BYTES_MIN
        };
        match buffer.permit {
            Some(_) if arrived < minimum && is_scarce => Err(Problem::new(
                ErrorKind::Overloaded,
                "many bytes are in flight at this node, and the body arrived slower than 64 KiB a second: try again in a second, or use another node",
            )),
            Some(_) if arrived < minimum => Err(Problem::new(
                Code::BadBody,
                "the body arrived slower than 4 KiB a second: send it faster, or split it",
            )),
            Some(_) | None => Ok(Self::start(buffer.bytes.len())),
        }
    }
}

/// Response bytes that count as in flight until the socket has taken them.
pub(crate) fn with_permit(bytes: Bytes, permit: Option<Permit>) -> Bytes {
    match permit {
        None => bytes,
        Some(permit) => Bytes::from_owner(BytesWithPermit {
            bytes,
            _permit: permit,
        }),
    }
}

struct BytesWithPermit {
    bytes: Bytes,
    _permit: Permit,
}

impl AsRef<[u8]> for BytesWithPermit {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
