//! The ids of the entries of streams.

use std::fmt;

use bytes::Bytes;

use crate::error::{Error, Result};

/// A time in milliseconds since 1970 in the upper half, and the number of an entry in this millisecond in the lower one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct EntryId(pub(crate) u128);

impl EntryId {
    /// No entry has this id.
    pub(crate) const ZERO: Self = Self(0);
    pub(crate) const MAX: Self = Self(u128::MAX);
    const INVALID: Error = Error::new("ERR Invalid stream ID specified as stream command argument");

    pub(crate) fn new(time: u64, number: u64) -> Self {
        Self(u128::from(time) << 64 | u128::from(number))
    }

    pub(crate) fn time(self) -> u64 {
        u64::try_from(self.0 >> 64).unwrap_or(u64::MAX)
    }

    fn number(self) -> u64 {
        u64::try_from(self.0 & u128::from(u64::MAX)).unwrap_or(u64::MAX)
    }

    pub(crate) fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    /// The smallest id from this one on whose sequence number is `rank` modulo `count`.
    pub(crate) fn aligned(self, rank: u64, count: u64) -> Self {
        let missing = (rank + count - self.number() % count) % count;
        Self(self.0.saturating_add(missing.into()))
    }

    pub(crate) fn previous(self) -> Option<Self> {
        self.0.checked_sub(1).map(Self)
    }

    /// Reads an id. If it is only a time, `number` completes it.
    pub(crate) fn parse(text: &[u8], number: u64) -> Result<Self> {
        let mut halves = text.splitn(2, |byte| *byte == b'-');
        let time = half(halves.next().unwrap_or_default())?;
        Ok(Self::new(time, halves.next().map_or(Ok(number), half)?))
    }

    /// Reads the time of an id such as `5-*`, whose number is not chosen yet. `None` if it has another form.
    pub(crate) fn parse_time(text: &[u8]) -> Result<Option<u64>> {
        text.strip_suffix(b"-*").map(half).transpose()
    }
}

/// Parses the time or the sequence number of an id.
fn half(text: &[u8]) -> Result<u64> {
    let text = std::str::from_utf8(text.trim_ascii_start()).or(Err(EntryId::INVALID))?;
    text.parse().or(Err(EntryId::INVALID))
}

impl fmt::Display for EntryId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.time(), self.number())
    }
}

impl From<EntryId> for Bytes {
    fn from(id: EntryId) -> Self {
        id.to_string().into()
    }
}
