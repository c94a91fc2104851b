//! The sketch of a `HyperLogLog`, with the hash, the estimate and the bytes of Redis.
//!
//! A string has a header of 16 bytes, and then 16,384 registers: *dense*, with 6 bits for each, or *sparse*, as runs of equal ones.

use bytes::Bytes;

use crate::error::{Error, Result};

/// This many bits of a hash choose the register.
const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The greatest value that an element can give a register.
const RANK_MAX: usize = 51;
const MAGIC: &[u8] = b"HYLL";
const HEADER_BYTES: usize = 16;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;
/// A longer sparse string becomes dense, as with the default of `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3_000;
/// A sparse string with a greater register becomes dense.
const SPARSE_VALUE_MAX: u8 = 32;
/// A flag in the last byte of the header: the cached count is out of date.
const STALE: u8 = 0x80;

const NO_SKETCH: Error = Error::new("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPT: Error = Error::new("INVALIDOBJ Corrupted HLL object detected");

/// A decoded `HyperLogLog`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Sketch {
    registers: Vec<u8>,
    /// A dense sketch never becomes sparse again.
    is_dense: bool,
}

impl Default for Sketch {
    fn default() -> Self {
        Self {
            registers: vec![0; REGISTERS],
            is_dense: false,
        }
    }
}

impl Sketch {
    pub(crate) fn decode(text: &[u8]) -> Result<Self> {
        let (header, body) = text.split_at_checked(HEADER_BYTES).ok_or(NO_SKETCH)?;
        let (registers, is_dense) = match header.strip_prefix(MAGIC) {
            Some([DENSE, ..]) if text.len() == DENSE_BYTES => (dense_registers(body), true),
            Some([SPARSE, ..]) => (sparse_registers(body).ok_or(CORRUPT)?, false),
            Some(_) | None => return Err(NO_SKETCH),
        };
        Ok(Self {
            registers,
            is_dense,
        })
    }

    /// Encodes the sketch as a string. The header has no cached count, because `PFCOUNT` writes nothing.
    pub(crate) fn encode(&self) -> Bytes {
        let sparse = (!self.is_dense).then(|| self.sparse()).flatten();
        sparse.unwrap_or_else(|| self.dense()).into()
    }

    /// Adds an element. Returns whether a register has changed.
    pub(crate) fn add(&mut self, element: &[u8]) -> bool {
        let (index, rank) = register_of(element);
        let lower = self.registers.get_mut(index).filter(|old| **old < rank);
        lower.map(|register| *register = rank).is_some()
    }

    /// Adds all elements of `other`.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.is_dense |= other.is_dense;
        for (ours, theirs) in self.registers.iter_mut().zip(&other.registers) {
            *ours = (*ours).max(*theirs);
        }
    }

    /// Estimates the number of its elements (Ertl, "New cardinality estimation algorithms for `HyperLogLog` sketches", 2017).
    #[expect(clippy::cast_possible_truncation, reason = "it saturates")]
    pub(crate) fn count(&self) -> i64 {
        const ALL: f64 = 16_384.0;
        const ALPHA: f64 = 0.5 / std::f64::consts::LN_2;
        let mut histogram = [0_u16; RANK_MAX + 1];
        for register in &self.registers {
            if let Some(count) = histogram.get_mut(usize::from(*register)) {
                *count += 1;
            }
        }
        let [empty, between @ .., full] = histogram.map(f64::from);
        let top = ALL * tau((ALL - full) / ALL);
        let sum = (between.iter().rev()).fold(top, |sum, count| (sum + count) * 0.5);
        (ALPHA * ALL * ALL / (sum + ALL * sigma(empty / ALL))).round() as i64
    }

    fn dense(&self) -> Vec<u8> {
        let mut text = header(DENSE);
        let (fours, _) = self.registers.as_chunks::<4>();
        for four in fours {
            let bits = (four.iter().rev()).fold(0, |bits, value| bits << 6 | u32::from(*value));
            let [a, b, c, _] = bits.to_le_bytes();
            text.extend([a, b, c]);
        }
        text
    }

    /// The sparse encoding, if the sketch fits into it.
    fn sparse(&self) -> Option<Vec<u8>> {
        let mut text = header(SPARSE);
        for run in self.registers.chunk_by(|a, b| a == b) {
            let length = u16::try_from(run.len() - 1).ok()?.to_be_bytes();
            match (*run.first()?, length) {
                (0, [0, short @ ..0x40]) => text.push(short),
                (0, [high, low]) => text.extend([0x40 | high, low]),
                (value @ ..=SPARSE_VALUE_MAX, _) => {
                    for chunk in run.chunks(4) {
                        text.push(0x80 | (value - 1) << 2 | u8::try_from(chunk.len() - 1).ok()?);
                    }
                }
                _ => return None,
            }
        }
        (text.len() <= SPARSE_BYTES_MAX).then_some(text)
    }
}

/// Whether a string is a dense sketch that these elements would not change. Most additions to a large one end here.
pub(crate) fn is_dense_with(text: &[u8], elements: &[Bytes]) -> bool {
    let is_dense = text.len() == DENSE_BYTES && text.starts_with(b"HYLL\0");
    let has = |element: &Bytes| {
        let (index, rank) = register_of(element);
        let start = HEADER_BYTES + index / 4 * 3;
        let three = text.get(start..).and_then(<[u8]>::first_chunk);
        let four = three.copied().map(unpack);
        four.is_some_and(|four| four.get(index % 4) >= Some(&rank))
    };
    is_dense && elements.iter().all(has)
}

/// The index of an element's register, and the least value that it then has.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur64a(element);
    let index = usize::try_from(hash % (1 << INDEX_BITS)).unwrap_or(0);
    let rest = hash >> INDEX_BITS | 1 << (64 - INDEX_BITS);
    (index, u8::try_from(rest.trailing_zeros() + 1).unwrap_or(0))
}

fn header(encoding: u8) -> Vec<u8> {
    [MAGIC, &[encoding], &[0; 10], &[STALE]].concat()
}

fn dense_registers(body: &[u8]) -> Vec<u8> {
    let (threes, _) = body.as_chunks();
    let fours: Vec<[u8; 4]> = threes.iter().copied().map(unpack).collect();
    fours.into_flattened()
}

/// The four registers in three bytes.
fn unpack([a, b, c]: [u8; 3]) -> [u8; 4] {
    [a, a >> 6 | b << 2, b >> 4 | c << 4, c >> 2].map(|bits| bits & 63)
}

/// `None` if the runs do not add up to all registers.
fn sparse_registers(body: &[u8]) -> Option<Vec<u8>> {
    let (mut registers, mut bytes) = (Vec::with_capacity(REGISTERS), body.iter().copied());
    while let Some(code) = bytes.next() {
        let (value, more) = match code {
            ..0x40 => (0, u16::from(code)),
            0x40..0x80 => (0, u16::from_be_bytes([code & 0x3f, bytes.next()?])),
            0x80.. => ((code >> 2 & 0x1f) + 1, u16::from(code & 3)),
        };
        let end = registers.len() + usize::from(more) + 1;
        if end > REGISTERS {
            return None;
        }
        registers.resize(end, value);
    }
    (registers.len() == REGISTERS).then_some(registers)
}

/// The correction for the share `x` of empty registers.
fn sigma(mut x: f64) -> f64 {
    if x >= 1.0 {
        return f64::INFINITY;
    }
    let (mut sum, mut weight) = (x, 1.0);
    loop {
        x *= x;
        let next = sum + x * weight;
        if next <= sum {
            return sum;
        }
        (sum, weight) = (next, weight * 2.0);
    }
}

/// The correction for the share `x` of registers that are not full.
fn tau(mut x: f64) -> f64 {
    if x <= 0.0 || x >= 1.0 {
        return 0.0;
    }
    let (mut sum, mut weight) = (1.0 - x, 1.0);
    loop {
        (x, weight) = (x.sqrt(), weight * 0.5);
        let next = sum - (1.0 - x).powi(2) * weight;
        if next >= sum {
            return sum / 3.0;
        }
        sum = next;
    }
}

/// Appleby's `MurmurHash64A`, with the seed of Redis.
fn murmur64a(text: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let fold = |bits: u64| bits ^ bits >> 47;
    let number = |bytes: &[u8]| (bytes.iter().rev()).fold(0, |it, byte| it << 8 | u64::from(*byte));
    let mut hash = SEED ^ (text.len() as u64).wrapping_mul(FACTOR);
    for word in text.chunks(8) {
        let mixed = match word.len() {
            8 => fold(number(word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR),
            _ => number(word),
        };
        hash = (hash ^ mixed).wrapping_mul(FACTOR);
    }
    fold(fold(hash).wrapping_mul(FACTOR))
}
