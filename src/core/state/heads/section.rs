//! The kinds of records that a head distinguishes. A key's records of one kind are either all inline or all spilled.

use serde::{Deserialize, Serialize};

use crate::Record;
use crate::model::codec;
use crate::model::element::{ADDED_SCORE, COUNTER, FIELD, FIELD_COUNTER, ITEM, MEMBER, SCORE};
use crate::model::record::{has_value, has_versions};
use crate::state::{KeyType, STREAM_POSITION_BYTES, is_stream_entry};

/// A kind of records. The last three share a tag.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) enum Section {
    Value,
    /// The records with this tag.
    Tagged(u8),
    /// The history and the consumer groups of a stream.
    StreamState,
    StreamEntries,
    ListItems,
}

impl Section {
    /// The section of a record. `element` is what follows the key in its name.
    pub(super) fn of(element: &[u8]) -> Self {
        match element {
            [] => Self::Value,
            [ITEM, position @ ..] if is_stream_entry(position) => Self::StreamEntries,
            [ITEM, position @ ..] if position.starts_with(&[0; STREAM_POSITION_BYTES]) => {
                Self::StreamState
            }
            [ITEM, ..] => Self::ListItems,
            [tag, ..] => Self::Tagged(*tag),
        }
    }

    /// The sections with the elements of a type. An element may have a record in each.
    pub(super) fn of_elements(key_type: KeyType) -> &'static [Self] {
        match key_type {
            KeyType::String => &[],
            KeyType::Hash => &[Self::Tagged(FIELD_COUNTER), Self::Tagged(FIELD)],
            KeyType::Set => &[Self::Tagged(MEMBER)],
            KeyType::SortedSet => &[Self::Tagged(ADDED_SCORE), Self::Tagged(SCORE)],
            KeyType::Stream => &[Self::StreamEntries],
            KeyType::List => &[Self::ListItems],
        }
    }

    /// The first byte of the section's elements. The value has none.
    pub(super) fn tag(self) -> Option<u8> {
        match self {
            Self::Value => None,
            Self::Tagged(tag) => Some(tag),
            Self::StreamState | Self::StreamEntries | Self::ListItems => Some(ITEM),
        }
    }

    /// Whether a live record in this section makes its key exist.
    pub(super) fn is_data(self) -> bool {
        matches!(
            self.tag(),
            None | Some(COUNTER | FIELD_COUNTER | FIELD | MEMBER | ADDED_SCORE | SCORE | ITEM)
        )
    }

    /// Whether a stored record is anything but a tombstone of [data](Self::is_data). Damage is left for its next reader to find.
    pub(super) fn is_live(self, stored: &[u8]) -> bool {
        let Some(encoded @ [version, record @ ..]) = stored.get(size_of::<u64>()..) else {
            return true;
        };
        if matches!(self, Self::Tagged(COUNTER | FIELD_COUNTER | ADDED_SCORE)) {
            let counter = codec::decode_stored::<Record>(*version, encoded).ok();
            return counter.is_none_or(|counter| counter.marks().next().is_some());
        }
        if self == Self::Value {
            return has_value(record).unwrap_or(true);
        }
        has_versions(record).unwrap_or(true)
    }
}
