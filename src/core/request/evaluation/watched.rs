//! What `WATCH` gives a client's node, and what that node sends back with `EXEC`.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sterna_consensus::Term;

use super::Reply;
use crate::VersionVector;
use crate::model::codec::{self, CodingError, ExtendedOption};

/// The version of the encoding of a [`WatchPoint`].
const POINT_VERSION: u8 = 1;

/// A key that a transaction has watched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchedKey {
    /// The number of its database as one byte, followed by the key.
    pub name: Bytes,
    /// Its version in the table of the leader that has answered `WATCH`.
    pub version: u64,
    /// An encoded [`WatchPoint`], for a leader without that table. Since cluster version 12.
    pub point: Option<Bytes>,
}

/// Names the table of watched keys that a leader has. A new leader has another one, and so has an evaluator that has dropped its cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WatchTableId {
    /// The term of the leader.
    pub term: Term,
    /// The round of the table's first `WATCH`.
    pub round: u64,
}

/// The state of a key at `WATCH`. With it, any leader can find out from the change log whether the key has changed since.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WatchPoint {
    /// The table to which [`WatchedKey::version`] belongs.
    pub table: WatchTableId,
    /// The changes that the store had.
    pub applied: VersionVector,
    /// The evaluator is ahead of the store. So up to this many later entries of the change log may have writes that `WATCH` has seen.
    pub unapplied_writes: usize,
    /// Whether the key existed.
    pub exists: bool,
    /// When the key or one of its fields expires, in milliseconds since 1970. That is a change which the change log lacks.
    pub deadline: Option<u64>,
}

impl WatchPoint {
    /// Decodes [`WatchedKey::point`].
    pub fn decode(encoded: &[u8]) -> Result<Self, CodingError> {
        codec::decode(POINT_VERSION, encoded)
    }
}

impl WatchedKey {
    /// The leader's reply for one key of `WATCH`.
    pub fn reply(version: u64, point: Option<&WatchPoint>) -> Reply {
        let version = Reply::Integer(version.cast_signed());
        let Some(point) = point else {
            return version;
        };

        let encoded = codec::encode(POINT_VERSION, point);
        Reply::Array(vec![version, Reply::Bulk(encoded.into())])
    }

    /// Reads a [`WatchedKey::reply`].
    pub fn from_reply(database: u8, key: &[u8], reply: &Reply) -> Option<Self> {
        let (version, point) = if let Reply::Array(parts) = reply
            && let [version, Reply::Bulk(point)] = parts.as_slice()
        {
            (version, Some(point.clone()))
        } else {
            (reply, None)
        };
        let Reply::Integer(version) = version else {
            return None;
        };

        Some(Self {
            name: [&[database], key].concat().into(),
            version: version.cast_unsigned(),
            point,
        })
    }

    /// The approximate size in memory, in bytes.
    pub fn size(&self) -> usize {
        size_of::<Self>() + self.name.len() + self.point.as_ref().map_or(0, Bytes::len)
    }
}

/// The names and versions, as earlier releases send them, and then the points if there are any.
type SentForm = ExtendedOption<Vec<(Bytes, u64)>, Vec<Option<Bytes>>>;

pub(super) fn serialize<S: Serializer>(
    watched: &Option<Vec<WatchedKey>>,
    to: S,
) -> Result<S::Ok, S::Error> {
    let Some(keys) = watched else {
        return SentForm::None.serialize(to);
    };

    let versions = keys.iter().map(|key| (key.name.clone(), key.version));
    let has_points = keys.iter().any(|key| key.point.is_some());
    let points = has_points.then(|| keys.iter().map(|key| key.point.clone()).collect());
    SentForm::of(Some(versions.collect()), points).serialize(to)
}

pub(super) fn deserialize<'a, D: Deserializer<'a>>(
    from: D,
) -> Result<Option<Vec<WatchedKey>>, D::Error> {
    let (versions, points) = SentForm::deserialize(from)?.split();
    let mut points = points.into_iter().flatten();

    let key = |(name, version)| WatchedKey {
        name,
        version,
        point: points.next().flatten(),
    };
    Ok(versions.map(|all| all.into_iter().map(key).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evaluation::Statement;

    fn statement(point: Option<Bytes>) -> Statement {
        let key = WatchedKey {
            name: "\0k".into(),
            version: 7,
            point,
        };
        Statement {
            database: 0,
            watched: Some(vec![key]),
            commands: Vec::new(),
        }
    }

    #[test]
    fn keys_without_points_have_the_bytes_that_earlier_releases_send() {
        let earlier = (0u8, Some(vec![(Bytes::from("\0k"), 7u64)]), [0u8]);
        assert_eq!(
            codec::encode(1, &statement(None)),
            codec::encode(1, &earlier)
        );
    }

    #[test]
    fn keys_arrive_as_they_were_sent() {
        for sent in [statement(None), statement(Some("point".into()))] {
            assert_eq!(codec::decode(1, &codec::encode(1, &sent)), Ok(sent));
        }
    }
}
