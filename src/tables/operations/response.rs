//! Writes responses. Items go straight into the text, without a tree of JSON values.

use bytes::Bytes;
use serde::{Serialize, Serializer, ser};

use crate::parameters::Json;
use crate::{Error, ErrorKind, Item};

/// Messages quote the request, so they need a limit.
const MESSAGE_CHARS_MAX: usize = 4_096;

/// The answer to a call.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Response {
    /// The type of the error, if the call has failed.
    pub error: Option<ErrorKind>,
    /// JSON. As in DynamoDB, it is empty after a change of tags.
    pub body: Vec<u8>,
    /// The first table that the call has named. It may not exist.
    pub table: Option<String>,
    /// The parameters that were accepted, but do not do what they do in DynamoDB.
    pub ignored: Vec<String>,
}

impl Response {
    pub(super) fn of(json: &Json) -> Self {
        Self {
            body: json.to_string().into(),
            ..Self::default()
        }
    }
}

impl From<Error> for Response {
    fn from(error: Error) -> Self {
        Builder::error(error.kind, &error.message).finish()
    }
}

/// A response whose JSON object is still open.
pub(super) struct Builder {
    response: Response,
    /// Why a member could not be written. The response is then an error instead.
    failure: Option<serde_json::Error>,
}

/// An item in its stored form, which takes less memory than many small values do. It is decoded only while it is written.
pub(super) struct EncodedItem(pub(super) Bytes);

impl Builder {
    pub(super) fn new() -> Self {
        let mut body = Vec::with_capacity(256);
        body.push(b'{');

        Self {
            response: Response {
                body,
                ..Response::default()
            },
            failure: None,
        }
    }

    pub(super) fn error(kind: ErrorKind, message: &str) -> Self {
        Self::named_error(kind, kind.name(), message)
    }

    /// An error that clients know by another name. Its status, its metrics and the audit log follow its kind.
    pub(super) fn named_error(kind: ErrorKind, name: &str, message: &str) -> Self {
        let mut builder = Self::new();
        builder.response.error = Some(kind);
        // SDKs expect these spellings.
        let is_capitalized = matches!(
            kind,
            ErrorKind::TransactionCanceled | ErrorKind::IdempotentParameterMismatch
        );
        let member = if is_capitalized { "Message" } else { "message" };
        builder
            .with(
                "__type",
                &format!("com.amazonaws.dynamodb.v20120810#{name}"),
            )
            .with(
                member,
                &String::from_iter(message.chars().take(MESSAGE_CHARS_MAX)),
            )
    }

    pub(super) fn with(mut self, name: &str, value: &impl Serialize) -> Self {
        let body = &mut self.response.body;
        let opening = if body.len() > 1 { ",\"" } else { "\"" };
        for part in [opening, name, "\":"] {
            body.extend_from_slice(part.as_bytes());
        }

        if let Err(error) = serde_json::to_writer(body, value) {
            self.failure = Some(error);
        }
        self
    }

    pub(super) fn with_optional(self, name: &str, value: Option<impl Serialize>) -> Self {
        match value {
            Some(value) => self.with(name, &value),
            None => self,
        }
    }

    pub(super) fn finish(mut self) -> Response {
        if let Some(failure) = self.failure {
            return Error::new(ErrorKind::InternalServerError, failure.to_string()).into();
        }

        self.response.body.push(b'}');
        self.response
    }
}

impl EncodedItem {
    pub(super) fn of(item: &Item) -> Self {
        Self(item.encode())
    }
}

impl Serialize for EncodedItem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let item = decode(&self.0).map_err(|error| ser::Error::custom(error.message))?;
        item.serialize(serializer)
    }
}

/// Decodes an item that a partition has returned.
pub(super) fn decode(item: &[u8]) -> Result<Item, Error> {
    let message = "A stored item cannot be decoded: please report this bug";
    Item::decode(item).ok_or_else(|| Error::new(ErrorKind::InternalServerError, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_cannot_be_encoded_makes_the_response_an_error() {
        let damaged = EncodedItem(Bytes::from_static(b"\xff"));
        let response = Builder::new()
            .with("Item", &damaged)
            .with("Count", &1)
            .finish();

        assert_eq!(response.error, Some(ErrorKind::InternalServerError));
        assert!(
            String::from_utf8(response.body)
                .unwrap()
                .contains("cannot be decoded")
        );
    }
}
