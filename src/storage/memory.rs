//! How a store divides its memory.

/// A larger write buffer would only make checkpoints and restarts slower.
const BUFFER_BYTES_MAX: u64 = 64 << 20;
/// The size of a table, unless the store is very large.
const TABLE_BYTES: u64 = 64 << 20;
/// At a smaller scale, a table would have only a few blocks.
const SCALE_MAX: u64 = 4_096;
/// A larger row cache would hold up the event loop while one of its tables grows.
const ROW_CACHE_BYTES_MAX: u64 = 64 << 20;

/// The memory for the block cache, the row cache and the two write buffers of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CacheSize {
    mebibytes: u32,
    /// Divides the sizes of buffers, tables and levels. It is 1 except in tests.
    scale: u64,
}

impl CacheSize {
    /// The default for a process.
    pub const DEFAULT: Self = Self {
        mebibytes: 256,
        scale: 1,
    };
    /// The minimum. With less, the filters of the tables would not fit into the block cache.
    pub const MIN: Self = Self {
        mebibytes: 64,
        scale: 1,
    };

    /// The share of each of several nodes in one process.
    #[must_use]
    pub fn shared_by(self, nodes: usize) -> Self {
        let part = self.mebibytes / u32::try_from(nodes.max(1)).unwrap_or(u32::MAX);
        Self {
            mebibytes: part.max(Self::MIN.mebibytes),
            ..self
        }
    }

    /// Applies the variable `STERNA_TEST_STORE_SCALE`; see `docs/internals/testing.md`.
    #[must_use]
    pub fn with_test_scale(self) -> Self {
        let scale = std::env::var("STERNA_TEST_STORE_SCALE").ok();
        self.scaled_down(scale.and_then(|it| it.parse().ok()).unwrap_or(1))
    }

    /// Gives a store the shape of one that is `scale` times as large.
    pub(super) fn scaled_down(self, scale: u64) -> Self {
        let scale = scale.clamp(1, SCALE_MAX);
        Self { scale, ..self }
    }

    /// The size of a full write buffer, and that of all memtables when they are flushed.
    pub(super) fn buffer_bytes(self) -> u64 {
        self.unscaled_buffer_bytes() / self.scale
    }

    /// Beyond this size, a copy or a span that is wiped is worth two flushes, after which it bypasses the write buffer.
    pub(super) fn bulk_bytes_min(self) -> u64 {
        self.buffer_bytes() / 8
    }

    /// The size of all caches, in proportion to the write buffers.
    pub(super) fn scaled_bytes(self) -> u64 {
        self.bytes() / self.scale
    }

    fn unscaled_buffer_bytes(self) -> u64 {
        (self.bytes() / 4).min(BUFFER_BYTES_MAX)
    }

    pub(super) fn table_bytes(self) -> u64 {
        TABLE_BYTES / self.scale
    }

    pub(super) fn block_cache_bytes(self) -> u64 {
        self.bytes() - 2 * self.unscaled_buffer_bytes() - self.row_cache_bytes()
    }

    /// The size of the Bloom filter, in addition to the caches.
    pub(super) fn name_filter_bytes(self) -> u64 {
        self.buffer_bytes() / 8
    }

    pub(super) fn row_cache_bytes(self) -> u64 {
        (self.bytes() / 8).min(ROW_CACHE_BYTES_MAX)
    }

    /// The memory for the evaluators' object caches, in addition to the block cache and the write buffers.
    pub(super) fn key_bytes(self) -> usize {
        usize::try_from(self.bytes()).unwrap_or(usize::MAX)
    }

    fn bytes(self) -> u64 {
        u64::from(self.mebibytes) << 20
    }
}

impl std::str::FromStr for CacheSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let with_unit = |_error| {
            sterna_placement::units::size(text)
                .map(|bytes: u64| u32::try_from(bytes >> 20).unwrap_or(0))
        };
        match text.parse().or_else(with_unit) {
            Ok(mebibytes) if (Self::MIN.mebibytes..=1 << 20).contains(&mebibytes) => Ok(Self {
                mebibytes,
                scale: 1,
            }),
            Ok(_) | Err(_) => Err(format!(
                "give a number of MiB from {} to 1048576, or a size such as 2GiB",
                Self::MIN
            )),
        }
    }
}

impl std::fmt::Display for CacheSize {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.mebibytes.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_block_cache_gets_what_the_buffers_leave() {
        for (text, buffer, blocks) in [("64", 16, 24), ("256", 64, 96), ("1024", 64, 832)] {
            let size: CacheSize = text.parse().unwrap();
            assert_eq!(
                (size.buffer_bytes() >> 20, size.block_cache_bytes() >> 20),
                (buffer, blocks)
            );
        }
        assert_eq!("2GiB".parse::<CacheSize>().unwrap().mebibytes, 2048);
        for text in ["", "63", "1MB", "1h", "268435456"] {
            assert!(text.parse::<CacheSize>().is_err(), "{text}");
        }
    }
}
