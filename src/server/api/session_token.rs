//! The session token: what a client has seen. The client sends it with its next request, by any protocol.
//!
//! The token is base64url without padding of a 4-byte checksum and the session in postcard. The checksum also covers
//! the cluster's name, so a token of another cluster is refused. It does not prevent forgery.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use sterna_core::{Session, codec};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The version of the format.
const VERSION: u8 = 2;
const CHECKSUM_BYTES: usize = 4;
/// Longest token accepted: enough for a few hundred regions.
const CHARS_MAX: usize = 8 << 10;

/// Encodes and decodes the tokens of one cluster.
#[derive(Debug)]
pub(crate) struct SessionTokens {
    seed: u64,
}

impl SessionTokens {
    pub(crate) fn new(cluster: &str) -> Self {
        Self {
            seed: xxh3_64(cluster.as_bytes()),
        }
    }

    /// The token, in ASCII.
    pub(crate) fn encode(&self, session: &Session) -> Bytes {
        let payload = codec::encode(VERSION, session);
        let raw = [self.checksum(&payload).as_slice(), &payload].concat();
        URL_SAFE_NO_PAD.encode(raw).into()
    }

    /// Merges comma-separated tokens into a session. `None` if one is damaged, or from another cluster.
    pub(crate) fn join(&self, tokens: &[u8], session: &mut Session) -> Option<()> {
        for token in tokens.split(|byte| *byte == b',') {
            session.join(&self.parse(token.trim_ascii())?);
        }
        Some(())
    }

    fn parse(&self, text: &[u8]) -> Option<Session> {
        if text.len() > CHARS_MAX {
            return None;
        }
        let raw = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (checksum, payload) = raw.split_first_chunk::<CHECKSUM_BYTES>()?;
        if *checksum != self.checksum(payload) {
            return None;
        }
        codec::decode(VERSION, payload).ok()
    }

    fn checksum(&self, payload: &[u8]) -> [u8; CHECKSUM_BYTES] {
        let [a, b, c, d, ..] = xxh3_64_with_seed(payload, self.seed).to_be_bytes();
        [a, b, c, d]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sterna_core::{RegionId, Timestamp};

    use super::*;

    fn session(seen: &[(u32, u64)]) -> Session {
        let mut session = Session::default();
        for &(region, micros) in seen {
            let timestamp = Timestamp { micros, logical: 1 };
            session.see(RegionId(9), [(RegionId(region), timestamp)]);
        }
        session
    }

    proptest! {
        #[test]
        fn sessions_come_back_and_broken_ones_do_not(
            seen in proptest::collection::vec((any::<u32>(), any::<u64>()), 1..12),
            at in any::<usize>(),
            to in any::<u8>(),
        ) {
            let tokens = SessionTokens::new("test");
            let session = session(&seen);
            let token = tokens.encode(&session);
            prop_assert_eq!(tokens.parse(&token).unwrap(), session);
            prop_assert!(SessionTokens::new("other").parse(&token).is_none());
            let mut bytes = token.to_vec();
            let at = at % bytes.len();
            let is_same = bytes[at] == to;
            bytes[at] = to;
            prop_assert_eq!(tokens.parse(&bytes).is_some(), is_same);
            prop_assert!(tokens.parse(&bytes[..at]).is_none());
        }
    }
}
