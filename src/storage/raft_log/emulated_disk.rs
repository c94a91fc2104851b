//! Slows the write-ahead log for experiments of `sterna lab`, as a throttled disk would.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::Instant;

/// Names a file with two numbers: the microseconds that each sync takes, and those that each megabyte adds.
const VARIABLE: &str = "STERNA_EMULATED_DISK";

pub(crate) struct EmulatedDisk(PathBuf);

impl EmulatedDisk {
    pub(crate) fn from_environment() -> Option<Self> {
        let file = std::env::var_os(VARIABLE)?;
        tracing::warn!("{VARIABLE} is set: that file slows the syncs of the log");
        Some(Self(file.into()))
    }

    /// Waits until a sync of so many bytes would be done. The disk is quick while the file has no numbers.
    pub(crate) fn finish_sync(&self, began: Instant, bytes: u64) {
        let time = self.time_for(bytes).unwrap_or_default();
        while began.elapsed() < time {
            std::thread::park_timeout(time.saturating_sub(began.elapsed()));
        }
    }

    fn time_for(&self, bytes: u64) -> Option<Duration> {
        let text = fs::read_to_string(&self.0).ok()?;
        let (per_sync, per_megabyte) = text.trim().split_once(' ')?;

        let latency = Duration::from_micros(per_sync.parse().ok()?);
        let transfer = bytes.saturating_mul(per_megabyte.parse().ok()?) / 1_000_000;
        Some(latency + Duration::from_micros(transfer))
    }
}
