//! Error responses: a stable code for programs, an HTTP status, and a message that says what to do.
//! `docs/reference/http-api.md` explains the codes.

use std::borrow::Cow;
use std::fmt;

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use sterna_core::Etag;
use sterna_wire::json::ErrorBody;

use crate::api::{Error, ErrorKind};

/// Limit of a message, which may quote what the client sent.
const MESSAGE_BYTES_MAX: usize = 2 << 10;

/// The stable codes: those of HTTP, and all kinds of errors of the API. A code never changes its meaning.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Code {
    NotFound,
    NoLink,
    NoRoute,
    BadMethod,
    BadTimeout,
    BadHeader,
    /// Shown as [`Code::BadHeader`].
    #[serde(rename = "bad_header")]
    BadEncoding,
    BadKey,
    BadContext,
    BadBody,
    BadQuery,
    BadTopology,
    TopologyChanged,
    #[serde(untagged)]
    Api(ErrorKind),
}

impl From<ErrorKind> for Code {
    fn from(kind: ErrorKind) -> Self {
        Self::Api(kind)
    }
}

impl Code {
    pub(crate) fn status(self) -> StatusCode {
        match self {
            Self::NotFound | Self::NoLink | Self::NoRoute | Self::Api(ErrorKind::NoKeyspace) => {
                StatusCode::NOT_FOUND
            }
            Self::BadMethod => StatusCode::METHOD_NOT_ALLOWED,
            Self::BadEncoding => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Self::BadTimeout
            | Self::BadHeader
            | Self::BadKey
            | Self::BadContext
            | Self::BadBody
            | Self::BadQuery
            | Self::BadTopology
            | Self::Api(
                ErrorKind::KeyEmpty
                | ErrorKind::BadLevel
                | ErrorKind::BadCursor
                | ErrorKind::BadSession
                | ErrorKind::Unsupported,
            ) => StatusCode::BAD_REQUEST,
            Self::TopologyChanged
            | Self::Api(
                ErrorKind::TooManySiblings
                | ErrorKind::CounterRange
                | ErrorKind::WrongType
                | ErrorKind::StillWritten,
            ) => StatusCode::CONFLICT,
            Self::Api(ErrorKind::PositionLost) => StatusCode::GONE,
            Self::Api(ErrorKind::Unauthorized) => StatusCode::UNAUTHORIZED,
            Self::Api(ErrorKind::Forbidden) => StatusCode::FORBIDDEN,
            Self::Api(ErrorKind::KeyspaceElsewhere) => StatusCode::MISDIRECTED_REQUEST,
            Self::Api(ErrorKind::KeySize | ErrorKind::ValueSize | ErrorKind::TooManyParts) => {
                StatusCode::PAYLOAD_TOO_LARGE
            }
            Self::Api(ErrorKind::ConditionFailed) => StatusCode::PRECONDITION_FAILED,
            Self::Api(ErrorKind::IdempotencyKeyReused) => StatusCode::UNPROCESSABLE_ENTITY,
            Self::Api(ErrorKind::Overloaded) => StatusCode::TOO_MANY_REQUESTS,
            Self::Api(
                ErrorKind::NotYet
                | ErrorKind::Unavailable
                | ErrorKind::Switching
                | ErrorKind::UnknownOutcome,
            ) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Api(ErrorKind::Internal) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// The header that tells the client how to proceed.
    pub(crate) fn required_header(self) -> Option<(HeaderName, &'static str)> {
        Some(match self.status() {
            StatusCode::UNAUTHORIZED => (header::WWW_AUTHENTICATE, "Bearer"),
            StatusCode::UNSUPPORTED_MEDIA_TYPE => (header::ACCEPT_ENCODING, "identity"),
            // A write with an unknown outcome must not be retried blindly.
            _ if self == Self::Api(ErrorKind::UnknownOutcome) => return None,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                (header::RETRY_AFTER, "1")
            }
            _ => return None,
        })
    }
}

/// Tells apart the causes of one code, so that programs need not search the message. A reason never changes its meaning.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reason {
    /// The position is not from this feed, and the keyspace has grown.
    KeyspaceGrown,
    /// The position is not from this feed, and the keyspace may have taken the name of a dropped one.
    KeyspaceReplaced,
    /// The position is from this feed, which cannot deliver the changes after it.
    ChangesGone,
}

/// An error response. In batches, the JSON of an item has one, too.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct Problem {
    pub(crate) code: Code,
    pub(crate) message: Cow<'static, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<Reason>,
    /// The ETag of the present value, if a condition failed.
    #[serde(skip)]
    etag: Option<Etag>,
}

/// An ETag as hex digits, without quotes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EtagHex(pub(crate) Etag);

impl fmt::Display for EtagHex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0.0)
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        Self {
            etag: error.etag,
            reason: (error.kind == ErrorKind::PositionLost).then_some(Reason::ChangesGone),
            ..Self::new(error.kind, error.message)
        }
    }
}

impl Problem {
    pub(crate) fn new(code: impl Into<Code>, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code: code.into(),
            message: truncate(message.into()),
            reason: None,
            etag: None,
        }
    }

    pub(crate) fn with_reason(mut self, reason: Reason) -> Self {
        self.reason = Some(reason);
        self
    }

    /// The response body.
    pub(crate) fn body(&self) -> Vec<u8> {
        sterna_wire::json_tree::encode(&ErrorBody { error: self }).into_bytes()
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = (self.code.status(), self.body()).into_response();
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/json"),
        );
        if let Some(etag) = self.etag
            && let Ok(value) = HeaderValue::try_from(format!("\"{}\"", EtagHex(etag)))
        {
            headers.insert(header::ETAG, value);
        }
        if let Some((name, value)) = self.code.required_header() {
            headers.insert(name, HeaderValue::from_static(value));
        }
        response
    }
}

fn truncate(message: Cow<'static, str>) -> Cow<'static, str> {
    if message.len() <= MESSAGE_BYTES_MAX {
        return message;
    }
    let mut text = message.into_owned();
    text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
    text.push('…');
    text.shrink_to_fit();
    text.into()
}
