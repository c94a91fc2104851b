//! The encoding of stored and sent values: a version byte, then postcard.
//!
//! The caller chooses the version. Decoding never panics. What a client or a peer has sent may take only limited memory
//! ([`memory_max`]). What Sterna has stored has no such limit, because it must always be readable.

mod bounded;
mod extended;

use std::convert::Infallible;

use bytes::{BufMut, BytesMut};
use postcard::de_flavors::Slice;
use postcard::ser_flavors::Flavor;
use postcard::{Deserializer, DeserializerError, UnexpectedEnd};
use serde::Serialize;
use serde::de::DeserializeOwned;

use bounded::{Bounded, Memory};

pub(crate) use extended::ExtendedOption;

/// The content of a variant that is neither stored nor sent any more. The variant stays, because variants are numbered by their position.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Retired {}

/// Why a value could not be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CodingError {
    /// The version byte is missing.
    #[error("no data")]
    Empty,
    /// The value has an unsupported version.
    #[error(
        "format version {found}, but this program reads version {expected}: run the same version of Sterna everywhere"
    )]
    Version {
        /// The supported version.
        expected: u8,
        /// The version of the value.
        found: u8,
    },
    /// The value needs a later release.
    #[error(
        "level {found}, but this release knows only levels up to {}",
        crate::CLUSTER_VERSION
    )]
    ClusterVersion {
        /// The cluster version that the value needs.
        found: u16,
    },
    /// The bytes are not a valid value.
    #[error("garbled bytes: {0:?}")]
    Garbled(DeserializerError<UnexpectedEnd, Infallible>),
    /// There are more bytes after the value.
    #[error("{bytes} unexpected bytes after the value")]
    Trailing {
        /// The number of these bytes.
        bytes: usize,
    },
    /// The value would need more memory than [`memory_max`].
    #[error("the value needs too much memory for its size")]
    Memory,
}

/// The memory that decoding may allocate however short its input is.
pub(crate) const BASE_MEMORY_BYTES: usize = 16 << 20;

/// The most memory that decoding this many bytes may allocate, without the spare capacity of growing lists. Lists of tiny elements need
/// more, so their senders must keep them short.
pub const fn memory_max(bytes: usize) -> usize {
    bytes.saturating_mul(4).saturating_add(BASE_MEMORY_BYTES)
}

/// Encodes a value.
pub fn encode<T: Serialize + ?Sized>(version: u8, value: &T) -> Vec<u8> {
    let mut bytes = BytesMut::with_capacity(64);
    encode_into(version, value, &mut bytes);
    bytes.into()
}

/// Encodes a value and appends it to `bytes`.
pub fn encode_into<T: Serialize + ?Sized>(version: u8, value: &T, bytes: &mut BytesMut) {
    bytes.put_u8(version);
    serialize(value, Tail(bytes));
}

/// Encodes a value without a version byte, for use within another.
pub(crate) fn encode_nested<T: Serialize>(value: &T) -> Vec<u8> {
    serialize(value, Vec::new())
}

/// The length of what [`encode`] returns.
pub fn size<T: Serialize + ?Sized>(value: &T) -> usize {
    1 + serialize(value, postcard::ser_flavors::Size::default())
}

/// Postcard refuses only types that we must not use, such as lists of unknown length. To go on would store or send wrong bytes.
#[expect(clippy::expect_used, reason = "no input can cause this")]
fn serialize<T: Serialize + ?Sized, F: Flavor>(value: &T, to: F) -> F::Output {
    postcard::serialize_with_flavor(value, to).expect("all stored and sent types can be encoded")
}

/// Decodes a value that a client or a peer has sent, from all of `bytes`.
pub fn decode<T: DeserializeOwned>(version: u8, bytes: &[u8]) -> Result<T, CodingError> {
    decode_all(version, bytes, memory_max(bytes.len()))
}

/// Decodes a stored value or a log entry, however much memory it needs. It was in memory when it was written.
pub fn decode_stored<T: DeserializeOwned>(version: u8, bytes: &[u8]) -> Result<T, CodingError> {
    decode_all(version, bytes, usize::MAX)
}

fn decode_all<T: DeserializeOwned>(
    version: u8,
    bytes: &[u8],
    mut memory: usize,
) -> Result<T, CodingError> {
    let (value, rest) = decode_within(version, bytes, &mut memory)?;
    if rest.is_empty() {
        Ok(value)
    } else {
        Err(CodingError::Trailing { bytes: rest.len() })
    }
}

/// Decodes the first of several values. Returns it with the remaining bytes. Allocates at most `memory` bytes, and subtracts what
/// it has allocated.
pub fn decode_within<'b, T: DeserializeOwned>(
    version: u8,
    bytes: &'b [u8],
    memory: &mut usize,
) -> Result<(T, &'b [u8]), CodingError> {
    let (found, body) = bytes.split_first().ok_or(CodingError::Empty)?;
    if *found != version {
        return Err(CodingError::Version {
            expected: version,
            found: *found,
        });
    }
    let limit = Memory::new(*memory);
    let mut decoder = Deserializer::from_flavor(Slice::new(body));
    let result = T::deserialize(Bounded {
        inner: &mut decoder,
        memory: &limit,
    });
    *memory = limit.left();
    match result {
        Ok(value) => Ok((value, decoder.finalize().map_err(CodingError::Garbled)?)),
        Err(_) if limit.is_exceeded() => Err(CodingError::Memory),
        Err(error) => Err(CodingError::Garbled(error)),
    }
}

/// Appends to a buffer that may already contain other values.
struct Tail<'a>(&'a mut BytesMut);

impl Flavor for Tail<'_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    fn try_extend(&mut self, data: &[u8]) -> Result<(), Infallible> {
        self.0.extend_from_slice(data);
        Ok(())
    }

    fn try_push(&mut self, data: u8) -> Result<(), Infallible> {
        self.0.put_u8(data);
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde::Deserialize;

    use super::*;

    #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
    struct Sample {
        name: Bytes,
        elements: Vec<Option<Bytes>>,
        number: u128,
    }

    fn sample() -> Sample {
        Sample {
            name: Bytes::from_static(b"name"),
            elements: vec![None, Some(Bytes::new()), Some(Bytes::from(vec![7; 300]))],
            number: u128::MAX,
        }
    }

    #[test]
    fn value_comes_back_as_it_went() {
        let bytes = encode(3, &sample());
        assert_eq!(bytes[0], 3);
        assert_eq!(decode::<Sample>(3, &bytes), Ok(sample()));
    }

    #[test]
    fn values_in_a_row_are_read_one_by_one() {
        let mut bytes = BytesMut::new();
        encode_into(1, &sample(), &mut bytes);
        encode_into(1, "after", &mut bytes);
        let (first, rest) = decode_within::<Sample>(1, &bytes, &mut 10_000).unwrap();
        assert_eq!(first, sample());
        assert_eq!(decode::<String>(1, rest), Ok("after".to_owned()));
    }

    #[test]
    fn other_version_is_refused_in_words() {
        let bytes = encode(2, &1u8);
        let error = decode::<u8>(1, &bytes).unwrap_err();
        assert!(error.to_string().contains("version 2"), "{error}");
        assert_eq!(decode::<u8>(1, &[]), Err(CodingError::Empty));
    }

    #[test]
    fn trailing_and_missing_bytes_are_refused() {
        let mut bytes = encode(1, &sample());
        for end in 1..bytes.len() {
            assert!(
                decode::<Sample>(1, &bytes[..end]).is_err(),
                "cut at {end} was taken"
            );
        }
        bytes.push(0);
        let error = decode::<Sample>(1, &bytes).unwrap_err();
        assert_eq!(error, CodingError::Trailing { bytes: 1 });
    }

    #[test]
    fn lengths_that_lie_allocate_nothing() {
        let mut bytes = vec![1];
        bytes.extend([0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f]);
        assert!(decode::<Bytes>(1, &bytes).is_err());
        assert!(decode::<Vec<Vec<u128>>>(1, &bytes).is_err());
        assert!(decode::<String>(1, &bytes).is_err());
    }

    #[test]
    fn elements_of_a_byte_do_not_fill_the_memory() {
        type Lists = Vec<Option<[u128; 20]>>;
        let count = 1_000_000;
        let bomb = encode(1, &vec![None::<[u128; 20]>; count]);
        let read = || assert_eq!(decode::<Lists>(1, &bomb), Err(CodingError::Memory));
        let spent = allocation_counter::measure(read).bytes_max;
        let limit = u64::try_from(4 * memory_max(count)).unwrap();
        assert!(spent < limit, "{spent} bytes");
        let few = encode(1, &vec![None::<[u128; 20]>; 10_000]);
        assert_eq!(decode::<Lists>(1, &few).unwrap().len(), 10_000);
    }

    #[test]
    fn a_stored_value_is_read_however_much_memory_it_needs() {
        let list = vec![None::<[u128; 20]>; 60_000];
        let bytes = encode(1, &list);
        assert!(decode(1, &bytes) == Err::<Vec<Option<[u128; 20]>>, _>(CodingError::Memory));
        assert!(decode_stored(1, &bytes) == Ok(list));
    }

    #[test]
    #[should_panic(expected = "can be encoded")]
    fn a_type_that_cannot_be_encoded_yields_no_bytes() {
        struct UnknownLength;

        impl Serialize for UnknownLength {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.collect_seq((0..9).filter(|number| number % 2 == 0))
            }
        }
        encode(1, &UnknownLength);
    }

    #[test]
    fn random_bytes_never_panic() {
        let seed = fastrand::u64(..);
        println!("seed {seed}");
        let mut chance = fastrand::Rng::with_seed(seed);
        for _ in 0..20_000 {
            let mut bytes: Vec<u8> = (0..chance.usize(0..80)).map(|_| chance.u8(..)).collect();
            if let Some(first) = bytes.first_mut() {
                *first = 1;
            }
            drop(decode::<Sample>(1, &bytes));
        }
    }
}
