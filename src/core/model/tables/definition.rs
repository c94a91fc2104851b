//! The definition of a table, and what it derives from the attributes of an item.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::model::codec;
use crate::model::codec::ExtendedOption;
use crate::{Element, Record, RecordKey, Timestamp, Wall};

use super::item::{attribute, key_size};
use super::{FillRecord, StreamSpec};

/// The format version of encoded definitions.
const VERSION: u8 = 1;
/// As in DynamoDB, an item never expires if its time is more than five years in the past. Programs write 0 for "never".
const EXPIRY_AGE_MICROS_MAX: u64 = 5 * 365 * 86_400 * 1_000_000;

/// Orders the definitions of a name. The default precedes them all, and means that there is none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct TableVersion {
    /// Counts the tables with this name, from 1. Only a drop or a [fill](super::FillId) raises it, so regions that create a table
    /// independently create the same one.
    pub generation: u64,
    /// Rises with each change of the table.
    pub revision: u32,
}

impl TableVersion {
    /// The revision of a table that is dropped, although some partitions may not know that yet.
    pub const DROPPING: u32 = u32::MAX - 1;
    /// The last revision: all partitions of all regions know of the drop, so the name is free.
    pub const DROPPED: u32 = u32::MAX;

    /// Whether the table exists.
    pub fn is_live(self) -> bool {
        (1..Self::DROPPING).contains(&self.revision)
    }

    /// Whether this version implies that `generation` of the table is dropped.
    pub fn has_dropped(self, generation: u64) -> bool {
        let revision = Self::DROPPING;
        self >= Self {
            generation,
            revision,
        }
    }

    /// The timestamp of the definition's record. So the greatest version wins, whichever region has written it last.
    pub(crate) fn timestamp(self) -> Timestamp {
        Timestamp {
            micros: self.generation,
            logical: self.revision,
        }
    }
}

/// A table in one version.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct TableRef {
    /// The name. It has no zero byte.
    pub name: String,
    /// The version.
    pub version: TableVersion,
}

/// The definition of a table, or the tombstone of a dropped one.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Definition {
    /// The name and the version.
    pub table: TableRef,
    /// The request that has made this version. Its retries recognize their success by that.
    pub request: u128,
    /// When the table was created.
    pub created: Wall,
    /// What is derived from the items.
    pub schema: Schema,
    /// What clients have declared. The core does not read it.
    pub description: Bytes,
}

impl Definition {
    /// Stands for the definition of a name that never had a table.
    pub fn missing(name: &str) -> Self {
        let table = TableRef {
            name: name.to_owned(),
            ..TableRef::default()
        };
        Self {
            table,
            ..Self::default()
        }
    }

    /// The key of the record with a table's definition.
    pub fn key(name: &str) -> RecordKey {
        RecordKey::new(Bytes::copy_from_slice(name.as_bytes()), Element::Value)
    }

    /// The stream that takes the changes of the table.
    pub fn enabled_stream(&self) -> Option<&StreamSpec> {
        let is_table =
            self.table.version.is_live() && !FillRecord::is_reserved(self.table.name.as_bytes());
        self.schema
            .stream
            .as_deref()
            .filter(|it| it.is_enabled && is_table)
    }

    /// The definition in a record, if that is one which enables a stream. It must precede the table's items in batches for other regions.
    pub(crate) fn with_stream(key: &RecordKey, record: Option<&Record>) -> Option<Self> {
        let (Element::Value, Record::Latest(version)) = (&key.element, record?) else {
            return None;
        };
        let definition = Self::decode(version.value.as_ref()?).ok()?;
        definition.enabled_stream().is_some().then_some(definition)
    }

    /// The value of its record.
    pub fn encode(&self) -> Bytes {
        codec::encode(VERSION, self).into()
    }

    /// Decodes the value of its record.
    pub fn decode(value: &[u8]) -> Result<Self, codec::CodingError> {
        codec::decode_stored(VERSION, value)
    }
}

/// What a partition derives from each item of a table.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Schema {
    /// The secondary indexes. Those with equal keys share their rows.
    pub indexes: BTreeSet<IndexKey>,
    /// The attribute that says when an item expires, in seconds since 1970.
    pub expiry: Option<String>,
    /// The latest stream.
    pub stream: Option<Box<StreamSpec>>,
}

impl Serialize for Schema {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let rest = ExtendedOption::of(self.expiry.as_ref(), self.stream.as_ref());
        (&self.indexes, rest).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Schema {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (indexes, rest) = Deserialize::deserialize(from)?;
        let (expiry, stream) = ExtendedOption::split(rest);
        Ok(Self {
            indexes,
            expiry,
            stream,
        })
    }
}

impl Schema {
    /// When an encoded item expires, given when it was written.
    pub fn deadline(&self, item: &[u8], written: Timestamp) -> Option<Wall> {
        let micros = micros_of(attribute(item, self.expiry.as_ref()?)?)?;
        (written.micros.saturating_sub(micros) <= EXPIRY_AGE_MICROS_MAX).then_some(Wall(micros))
    }
}

/// The attributes by which an index sorts items, before their primary keys. The primary index has none.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct IndexKey(pub Vec<KeyAttribute>);

impl IndexKey {
    /// The index that has all items of a table.
    pub const PRIMARY: Self = Self(Vec::new());

    /// Identifies the index within its table. The primary one has 0.
    pub fn id(&self) -> u64 {
        self.0.iter().fold(0, |id, attribute| {
            let id = xxh3_64_with_seed(attribute.name.as_bytes(), id);
            let [high, low] = attribute.bytes_max.to_be_bytes();
            xxh3_64_with_seed(&[attribute.kind, high, low], id)
        })
    }

    /// The encoded values of these attributes in an encoded item. `None` if the item is not in the index: a region that did not know the
    /// index may have accepted any value.
    pub fn values<'a>(&self, item: &'a [u8]) -> Option<Vec<&'a [u8]>> {
        let mut values = Vec::with_capacity(self.0.len());
        for part in self.parts() {
            let mut bytes = 0;
            for key in part {
                let value = attribute(item, &key.name).filter(|it| key.accepts(it))?;

                bytes += key_size(value);
                if bytes > usize::from(key.bytes_max) {
                    return None;
                }
                values.push(value);
            }
        }
        Some(values)
    }

    /// The attributes of the partition key, and then those of the sort key, if there is one. The two have different limits, which tells
    /// them apart. A part may have several attributes.
    pub fn parts(&self) -> impl Iterator<Item = &[KeyAttribute]> {
        self.0.chunk_by(|one, next| one.bytes_max == next.bytes_max)
    }
}

/// An attribute of a key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct KeyAttribute {
    /// The name.
    pub name: String,
    /// The first byte of its encoded values: `S`, `N` or `B`. The others sort like the value.
    pub kind: u8,
    /// The longest value. It also limits the sum of all values in the same [part](IndexKey::parts) of a key.
    pub bytes_max: u16,
}

impl KeyAttribute {
    /// Whether an encoded value has the right type, and is neither empty nor too long.
    pub fn accepts(&self, value: &[u8]) -> bool {
        let payload = value.strip_prefix(&[self.kind]);
        payload.is_some_and(|it| (1..=self.bytes_max.into()).contains(&it.len()))
    }
}

/// Converts an encoded, positive number of seconds. It has an exponent and decimal digits.
fn micros_of(value: &[u8]) -> Option<u64> {
    /// The exponent byte of a number with one digit before the point.
    const ONE: usize = 130;
    let [b'N', 0x81, exponent, digits @ ..] = value else {
        return None;
    };
    let places = (usize::from(*exponent) + 7).checked_sub(ONE)?;
    let mut digits = digits.iter().chain(std::iter::repeat(&b'0')).take(places);
    digits.try_fold(0_u64, |sum, digit| {
        sum.checked_mul(10)?.checked_add((digit & 0xf).into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_attributes_in_a_part_of_a_key_share_its_limit() {
        let attribute = |(name, bytes_max): (&str, u16)| KeyAttribute {
            name: name.to_owned(),
            kind: b'S',
            bytes_max,
        };
        let attributes = [("a", 5), ("b", 5), ("c", 3), ("d", 3)];
        let index = IndexKey(attributes.map(attribute).into());

        for (lengths, is_indexed) in [
            ([4, 1, 1, 2], true),
            ([4, 2, 1, 1], false),
            ([1, 1, 2, 2], false),
            ([1, 1, 1, 0], false),
        ] {
            let mut item = Vec::new();
            for (name, length) in (b'a'..).zip(lengths) {
                item.extend([1, name, length + 1, b'S']);
                item.extend(vec![b'x'; length.into()]);
            }
            assert_eq!(index.values(&item).is_some(), is_indexed, "{lengths:?}");
        }
    }

    #[test]
    fn only_a_positive_number_of_the_last_five_years_or_the_future_is_a_deadline() {
        let schema = Schema {
            expiry: Some("t".to_owned()),
            ..Schema::default()
        };
        let written = Timestamp::at(Wall(1_700_000_000_000_000));
        let cases: [(&str, &[u8], _); 10] = [
            ("1.8e9", b"N\x81\x8b18", Some(1_800_000_000_000_000)),
            (
                "a fraction",
                b"N\x81\x8b18000000001234567",
                Some(1_800_000_000_123_456),
            ),
            (
                "five years ago",
                b"N\x81\x8b154232",
                Some(1_542_320_000_000_000),
            ),
            ("a second earlier", b"N\x81\x8b1542319999", None),
            (
                "milliseconds by mistake",
                b"N\x81\x8e17",
                Some(1_700_000_000_000_000_000),
            ),
            ("1e125", b"N\x81\xff1", None),
            ("1e-130", b"N\x81\x001", None),
            ("zero", b"N\x80", None),
            ("-1.8e9", b"N\x7f\x74\xce\xc7\xff", None),
            ("a string", b"S1800000000", None),
        ];
        for (what, value, micros) in cases {
            let item = [
                b"\x01a\x01T\x01t",
                &[u8::try_from(value.len()).unwrap()][..],
                value,
            ]
            .concat();
            assert_eq!(schema.deadline(&item, written), micros.map(Wall), "{what}");
            assert_eq!(Schema::default().deadline(&item, written), None);
        }
    }
}
