//! The contents of [retired messages](super::RegionMessage::Status). They are only decoded, and can go with the previous release.

use serde::{Deserialize, Serialize};

use crate::{Coverage, DigestNode, Record, RecordKey};

/// A request of the retired anti-entropy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DigestRequest(Request);

/// The answer to a [`DigestRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct DigestResponse(Request, Coverage, Found);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Request {
    Children(Vec<DigestNode>),
    Leaves(Vec<(u16, u16)>, Option<RecordKey>),
    Records(Vec<RecordKey>),
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Found {
    Children(Vec<Vec<u128>>),
    Leaves(Vec<(RecordKey, u128)>, bool),
    Records(Vec<(RecordKey, Option<Record>)>),
}
