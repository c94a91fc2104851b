//! The cursor of a listing, opaque to clients. A forged one can only list other records of the same keyspace.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sterna_core::{KeyspaceId, RecordKey, Token, codec};

use crate::api::{After, Cursor, Error};

/// Format version of a cursor with keyspace, partition and record, in postcard and base64url.
const VERSION: u8 = 2;
/// Format version of a cursor with a position instead of a record.
const POSITION_VERSION: u8 = 3;

pub(crate) fn encode(cursor: &Cursor, keyspace: KeyspaceId) -> String {
    let place = (keyspace, cursor.index);
    let payload = match &cursor.after {
        None => codec::encode(VERSION, &(place, None::<RecordKey>)),
        Some(After::Record(record)) => codec::encode(VERSION, &(place, Some(record))),
        Some(After::Position(position)) => codec::encode(POSITION_VERSION, &(place, position)),
    };
    URL_SAFE_NO_PAD.encode(payload)
}

/// `partitions` is the keyspace's number of partitions.
pub(crate) fn decode(text: &[u8], keyspace: KeyspaceId, partitions: u16) -> Result<Cursor, Error> {
    let parse = || {
        let payload = URL_SAFE_NO_PAD.decode(text).ok()?;
        let ((found, index), after): ((KeyspaceId, u16), _) = if payload.first()
            == Some(&POSITION_VERSION)
        {
            let (place, position) = codec::decode(POSITION_VERSION, &payload).ok()?;
            (place, Some(After::Position(position)))
        } else {
            let (place, record): (_, Option<RecordKey>) = codec::decode(VERSION, &payload).ok()?;
            (place, record.map(After::Record))
        };
        let is_in_partition = match &after {
            Some(After::Record(record)) => {
                Token::of(&record.key).partition_index(partitions) == index
            }
            Some(After::Position(_)) | None => index < partitions,
        };
        (found == keyspace && is_in_partition).then_some(Cursor { index, after })
    };
    parse().ok_or_else(Error::bad_cursor)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use sterna_core::Element;

    use crate::api::ErrorKind;

    use super::*;

    const KEYSPACE: KeyspaceId = KeyspaceId(7);

    #[test]
    fn a_cursor_belongs_to_one_keyspace() {
        let after = RecordKey::new(Bytes::from_static(b"\xff/"), Element::Value);
        let cursor = Cursor {
            index: Token::of(&after.key).partition_index(8),
            after: Some(After::Record(after)),
        };
        let text = encode(&cursor, KEYSPACE);
        let decode_as = |keyspace, partitions| decode(text.as_bytes(), keyspace, partitions);
        assert_eq!(decode_as(KEYSPACE, 8).unwrap(), cursor);
        assert!(decode_as(KeyspaceId(8), 8).is_err());
        assert!(decode_as(KEYSPACE, 9000).is_err());
        for text in ["", "!", "AQ", "AQcAAA"] {
            let error = decode(text.as_bytes(), KEYSPACE, 8).unwrap_err();
            assert_eq!(error.kind, ErrorKind::BadCursor, "{text}");
        }
    }
}
