//! JSON bodies and headers of the API, as far as the client uses them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::header::HeaderMap;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use sterna_wire::json::ErrorDetails;
use sterna_wire::{Blob, header};

/// The version of a value, and the tokens for later requests. The strings are empty if the response names no version.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Metadata {
    /// The hybrid logical timestamp of the write, as `micros.logical`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub timestamp: String,
    /// The region that accepted the write.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub region: String,
    /// The entity tag, without quotes. For a conditional write, send it in double quotes as `if-match`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub etag: String,
    /// When the value expires, as in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    /// In a keyspace with siblings: send it as `sterna-context` with a write, to replace the values that were read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// The session token. A request that sends it as `sterna-session` sees at least what this one saw, in any region.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
}

impl Metadata {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let find = |name: &str| Some(headers.get(name)?.to_str().ok()?.to_owned());
        Self {
            timestamp: find(header::TIMESTAMP).unwrap_or_default(),
            region: find(header::REGION).unwrap_or_default(),
            etag: (find("etag").unwrap_or_default().trim_matches('"')).to_owned(),
            expires: find(header::EXPIRES),
            context: find(header::CONTEXT),
            session: find(header::SESSION),
        }
    }
}

/// A value with its version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredValue {
    /// The bytes that were written.
    pub value: Bytes,
    /// The version of the value, and the session token.
    pub metadata: Metadata,
}

/// The result of reading a key.
#[doc(hidden)]
pub enum ReadResult {
    Value(StoredValue),
    /// Several concurrent values.
    Siblings(Vec<Sibling>, Metadata),
    Absent(Metadata),
}

/// A JSON response.
#[doc(hidden)]
pub struct JsonReply<T> {
    pub body: T,
    pub metadata: Metadata,
}

/// One of several concurrent values.
#[derive(Serialize, Deserialize)]
#[doc(hidden)]
pub struct Sibling {
    /// Always base64 in responses.
    #[serde(deserialize_with = "sibling_value")]
    pub value: Blob,
    pub region: String,
    pub timestamp: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
}

fn sibling_value<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Blob, D::Error> {
    let text = String::deserialize(deserializer)?;
    let bytes = STANDARD.decode(text).map_err(D::Error::custom)?;
    Ok(Blob(bytes.into()))
}

#[derive(Deserialize)]
pub(crate) struct Siblings {
    pub(crate) siblings: Vec<Sibling>,
}

/// One page of a listing.
#[derive(Deserialize)]
#[doc(hidden)]
pub struct Page<T> {
    /// Each kind of listing has another name for this field.
    #[serde(alias = "members", alias = "fields", alias = "conflicts")]
    pub items: Vec<T>,
    /// The cursor of the next page; `None` on the last page.
    pub next: Option<String>,
}

/// The result of one item of a batch.
#[derive(Deserialize)]
#[doc(hidden)]
pub struct ItemResult {
    /// An HTTP status.
    pub status: u16,
    pub value: Option<Blob>,
    pub error: Option<ErrorDetails>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_without_a_version_has_no_empty_fields() {
        let mut headers = HeaderMap::new();
        headers.insert("sterna-session", "seen".parse().unwrap());
        let text = serde_json::to_string(&Metadata::of(&headers)).unwrap();
        assert_eq!(text, r#"{"session":"seen"}"#);
    }
}
