//! The head row of one key. A *key* is the common prefix of the names of its records here, and an *element* is the rest of a name.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::RecordKey;
use crate::model::codec::CodingError;
use crate::model::element::{CLEAR_MAP, CLEAR_SET, EXPIRY, LIFE, split_stored};
use crate::model::store::{ColumnFamily, KeyShape, Span, StoreError, decode_with, encode_version};

use super::census::Presence;
use super::section::Section;

/// The format version of heads.
const VERSION: u8 = 4;
/// The bounds of live records are element prefixes of at most this many bytes.
const BOUND_BYTES_MAX: usize = 64;

/// The records of a key that share a row, and a summary of its spilled ones.
#[derive(Clone, Debug)]
pub(super) struct Head {
    pub(super) key: Vec<u8>,
    /// Elements and their stored records, in order.
    pub(super) inline: Vec<(Bytes, Bytes)>,
    pub(super) spilled: BTreeMap<Section, Spilled>,
    pub(super) presence: Presence,
}

/// A section whose records have rows of their own.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Spilled {
    pub(super) rows: u64,
    /// How many of the rows [are live](Section::is_live).
    pub(super) live: u64,
    /// `first..=last` contains the [`bound`] of each live record.
    pub(super) first: Bytes,
    pub(super) last: Bytes,
    /// How many live records were removed since the bounds were last narrowed.
    pub(super) removals: u64,
}

/// A prefix of an element that preserves its order.
pub(super) fn bound(element: &[u8]) -> &[u8] {
    element.get(..BOUND_BYTES_MAX).unwrap_or(element)
}

/// The name of the head of a key, which ends with 0 0 where the key has 0 1. So it comes just before the key's other rows.
pub(in crate::state) fn head_name(key: &[u8]) -> Vec<u8> {
    with_last_byte(key, 0)
}

/// The key of a row, if that is a head.
pub(super) fn key_of_head(name: &[u8]) -> Option<Vec<u8>> {
    (name.ends_with(&[0, 0]) && split_stored(name).is_none()).then(|| with_last_byte(name, 1))
}

/// The lowest name after all those of a key.
pub(super) fn end_of(key: &[u8]) -> Vec<u8> {
    with_last_byte(key, 2)
}

fn with_last_byte(name: &[u8], byte: u8) -> Vec<u8> {
    let mut name = name.to_vec();
    name.pop();
    name.push(byte);
    name
}

impl Head {
    /// The head of a key without records, which has no row.
    pub(super) fn empty(key: Vec<u8>) -> Self {
        Self {
            key,
            inline: Vec::new(),
            spilled: BTreeMap::new(),
            presence: Presence::Absent,
        }
    }

    pub(super) fn decode(key: Vec<u8>, name: &[u8], row: &Bytes) -> Result<Self, StoreError> {
        let (presence, spilled, inline): (_, _, Vec<(&[u8], &[u8])>) =
            decode_with(ColumnFamily::Records, name, row, |encoded| match encoded {
                [VERSION, body @ ..] => postcard::from_bytes(body).map_err(CodingError::Garbled),
                [found, ..] => Err(CodingError::Version {
                    expected: VERSION,
                    found: *found,
                }),
                [] => Err(CodingError::Empty),
            })?;
        let shared = |(element, record)| (row.slice_ref(element), row.slice_ref(record));
        let inline = inline.into_iter().map(shared).collect();
        Ok(Self {
            key,
            inline,
            spilled,
            presence,
        })
    }

    /// The name and the value of the head's row. An empty head has no value.
    pub(super) fn encode(&self) -> (Vec<u8>, Option<Bytes>) {
        let name = head_name(&self.key);
        let body = (self.presence, &self.spilled, &self.inline);
        let row = (!self.is_empty())
            .then(|| encode_version(VERSION, ColumnFamily::Records, &name, &body));
        (name, row)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.inline.is_empty() && self.spilled.is_empty()
    }

    pub(super) fn is_spilled(&self, element: &[u8]) -> bool {
        self.spilled.contains_key(&Section::of(element))
    }

    pub(super) fn may_have(&self, element: &[u8]) -> bool {
        self.find(element).is_ok() || self.is_spilled(element)
    }

    /// Whether the key may have a floor or a clear.
    pub(super) fn may_hide(&self) -> bool {
        [LIFE, CLEAR_SET, CLEAR_MAP]
            .iter()
            .any(|tag| self.may_have(&[*tag]))
    }

    pub(super) fn shape(&self) -> KeyShape {
        let inline = self.inline.iter().map(|(element, _)| Section::of(element));

        let mut shape = KeyShape::Value;
        for section in inline.chain(self.spilled.keys().copied()) {
            if section == Section::Tagged(EXPIRY) {
                shape = KeyShape::ValueAndExpiry;
            } else if section != Section::Value {
                return KeyShape::Unknown;
            }
        }
        shape
    }

    /// Whether the key exists, unless something hides its records.
    pub(super) fn has_live_data(&self) -> bool {
        let mut inline = self
            .inline
            .iter()
            .map(|(element, record)| (Section::of(element), record));
        self.spilled
            .iter()
            .any(|(section, rows)| section.is_data() && rows.live > 0)
            || inline.any(|(section, record)| section.is_data() && section.is_live(record))
    }

    /// The key as commands name it, with the prefix of its database.
    pub(super) fn client_key(&self) -> Bytes {
        RecordKey::of_stored(&self.key)
            .map(|it| it.key)
            .unwrap_or_default()
    }

    pub(super) fn name_of(&self, element: &[u8]) -> Vec<u8> {
        [&self.key, element].concat()
    }

    fn find(&self, element: &[u8]) -> Result<usize, usize> {
        // Byte by byte: the element of a value is empty, and `memcmp` takes very long for that on some processors.
        self.inline
            .binary_search_by(|(other, _)| other.iter().cmp(element))
    }

    /// A record in the head itself.
    pub(super) fn get(&self, element: &[u8]) -> Option<Bytes> {
        let (_, record) = self.inline.get(self.find(element).ok()?)?;
        Some(record.clone())
    }

    /// Writes or deletes a record in the head itself.
    pub(super) fn set(&mut self, element: &[u8], record: Option<Bytes>) {
        let (index, known) = match self.find(element) {
            Ok(index) => (index, Some(self.inline.remove(index).0)),
            Err(index) => (index, None),
        };
        if let Some(record) = record {
            let element = known.unwrap_or_else(|| Bytes::copy_from_slice(element));
            self.inline.insert(index, (element, record));
        }
    }

    /// Takes out the largest sections until at most this many bytes are left. The caller must give their records rows.
    pub(super) fn spill(&mut self, bytes_max: usize) -> Vec<(Bytes, Bytes)> {
        let size = |(element, record): &(Bytes, Bytes)| element.len() + record.len();
        let mut spilled = Vec::new();
        while self.inline.iter().map(size).sum::<usize>() > bytes_max {
            let mut sizes: BTreeMap<Section, usize> = BTreeMap::new();
            for entry in &self.inline {
                *sizes.entry(Section::of(&entry.0)).or_default() += size(entry);
            }
            if let Some((largest, _)) = sizes.into_iter().max_by_key(|(_, bytes)| *bytes) {
                spilled.extend(
                    self.inline
                        .extract_if(.., |(element, _)| Section::of(element) == largest),
                );
            }
        }
        for (element, record) in &spilled {
            self.count(element, None, Some(record));
        }
        spilled
    }

    /// Notes that the row of a spilled record changes. Returns whether that changes the head.
    pub(super) fn count(
        &mut self,
        element: &[u8],
        before: Option<&Bytes>,
        after: Option<&Bytes>,
    ) -> bool {
        let section = Section::of(element);
        let [was_live, is_live] = [before, after].map(|row| row.map(|it| section.is_live(it)));
        if was_live == is_live {
            return false;
        }
        let spilled = self.spilled.entry(section).or_default();
        spilled.rows =
            (spilled.rows + u64::from(after.is_some())).saturating_sub(before.is_some().into());
        if is_live == Some(true) {
            spilled.add_live(bound(element));
        } else if was_live == Some(true) {
            spilled.live = spilled.live.saturating_sub(1);
            spilled.removals += 1;
        }
        if spilled.rows == 0 {
            self.spilled.remove(&section);
        }
        true
    }

    /// The number of live records in a section.
    pub(super) fn live(&self, section: Section) -> u64 {
        let is_live = |(element, record): &&(Bytes, Bytes)| {
            Section::of(element) == section && section.is_live(record)
        };
        let inline = || self.inline.iter().filter(is_live).count() as u64;
        self.spilled.get(&section).map_or_else(inline, |it| it.live)
    }
}

impl Spilled {
    fn add_live(&mut self, bound: &[u8]) {
        if self.live == 0 || *bound < *self.first {
            self.first = Bytes::copy_from_slice(bound);
        }
        if self.live == 0 || *bound > *self.last {
            self.last = Bytes::copy_from_slice(bound);
        }
        self.live += 1;
    }

    /// A span that contains all live records of the section, if there are any.
    pub(super) fn live_span(&self, key: &[u8]) -> Option<Span> {
        (self.live > 0).then(|| Span {
            from: [key, &self.first].concat(),
            to: Span::prefix(&[key, &self.last].concat()).to,
        })
    }
}
