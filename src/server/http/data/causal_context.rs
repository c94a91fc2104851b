//! The `Sterna-Context` token: what a client has read of a key in a `siblings` keyspace. The client sends it back
//! with a write, which then replaces what was read.
//!
//! The token is base64url without padding of an 8-byte checksum and the version vector. The checksum also covers
//! keyspace and key, so a token of another key is refused. It does not prevent forgery: a forged context can only
//! replace values of its own key, which a client may do anyway.

use axum::http::HeaderValue;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use sterna_core::{KeyspaceId, VersionVector, codec};
use sterna_placement::{Keyspace, MergePolicy};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use crate::http::problem::{Code, Problem};
use crate::http::request::options::{OptionHeader, OptionHeaders};

/// The version of the format.
const VERSION: u8 = 2;
const CHECKSUM_BYTES: usize = 8;

/// The token; `None` for an empty context.
pub(super) fn encode(keyspace: KeyspaceId, key: &[u8], context: &VersionVector) -> Option<String> {
    if context.is_empty() {
        return None;
    }
    let payload = codec::encode(VERSION, context);
    let raw = [checksum(keyspace, key, &payload).as_slice(), &payload].concat();
    Some(URL_SAFE_NO_PAD.encode(raw))
}

pub(super) fn header(
    keyspace: KeyspaceId,
    key: &[u8],
    context: &VersionVector,
) -> Option<HeaderValue> {
    let text = encode(keyspace, key, context)?;
    HeaderValue::from_maybe_shared(Bytes::from(text)).ok()
}

/// Decodes the `Sterna-Context` of a write.
pub(super) fn of_write(
    keyspace: &Keyspace,
    key: &[u8],
    options: &OptionHeaders,
) -> Result<Option<VersionVector>, Problem> {
    let value = options.get(OptionHeader::Context);
    value
        .map(|value| decode(keyspace, key, value.as_bytes()))
        .transpose()
}

/// Decodes the context of a write. It is refused in keyspaces without siblings, where it would have no effect.
pub(super) fn decode(
    keyspace: &Keyspace,
    key: &[u8],
    text: &[u8],
) -> Result<VersionVector, Problem> {
    if keyspace.merge != MergePolicy::Siblings {
        let merge = keyspace.merge;
        let message =
            format!("values in {merge} keyspaces have no context: leave it out, or use If-Match");
        return Err(Problem::new(Code::BadContext, message));
    }
    parse(keyspace.first_id, key, text).ok_or_else(|| {
        Problem::new(
            Code::BadContext,
            "the context is damaged or of another key: send the Sterna-Context of the last read of this key, or none",
        )
    })
}

fn parse(keyspace: KeyspaceId, key: &[u8], text: &[u8]) -> Option<VersionVector> {
    let raw = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (found, payload) = raw.split_first_chunk::<CHECKSUM_BYTES>()?;
    let is_valid = *found == checksum(keyspace, key, payload);
    is_valid.then(|| codec::decode(VERSION, payload).ok())?
}

fn checksum(keyspace: KeyspaceId, key: &[u8], payload: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let [a, b, c, d, e, f, g, h, ..] = xxh3_128(key).to_be_bytes();
    let seed = u64::from_be_bytes([a, b, c, d, e, f, g, h]) ^ u64::from(keyspace.0);
    xxh3_64_with_seed(payload, seed).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sterna_core::{Dot, Origin, RegionId};

    use super::*;

    const KEYSPACE: KeyspaceId = KeyspaceId(7);

    proptest! {
        #[test]
        fn a_context_is_of_one_key(numbers in proptest::collection::vec(1..u64::MAX, 1..5), at in any::<usize>()) {
            let origin = |region| Origin { region: RegionId(region), incarnation: 5 };
            let dots = (0..).zip(&numbers).map(|(region, number)| Dot { origin: origin(region), number: *number });
            let context: VersionVector = dots.collect();
            let token = encode(KEYSPACE, b"cart", &context).unwrap();
            prop_assert_eq!(parse(KEYSPACE, b"cart", token.as_bytes()).unwrap(), context);
            prop_assert!(parse(KEYSPACE, b"car", token.as_bytes()).is_none());
            prop_assert!(parse(KeyspaceId(8), b"cart", token.as_bytes()).is_none());
            prop_assert!(parse(KEYSPACE, b"cart", &token.as_bytes()[..at % token.len()]).is_none());
        }
    }
}
