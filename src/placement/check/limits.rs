//! Checks of `[limits]`.

use sterna_core::{Duration, Limits};
use toml::Spanned;

use super::fields::Source;
use crate::raw::RawLimits;
use crate::topology::TopologyError;

const DAY_MS: i64 = 86_400_000;

/// Checks the limits of a file, and adds the defaults. The maximum of each limit is what a node can handle.
pub(super) fn limits(source: &Source<'_>, raw: &RawLimits) -> Result<Limits, TopologyError> {
    let mut limits = Limits::default();
    let to = &mut limits;
    let at = &raw.key_bytes_max;
    source.set("key_bytes_max", at, 8 << 10, &mut to.key_bytes_max)?;
    let at = &raw.value_bytes_max;
    let limit = i64::try_from(Limits::VALUE_BYTES_MAX).unwrap_or(i64::MAX);
    source.set("value_bytes_max", at, limit, &mut to.value_bytes_max)?;
    let at = &raw.siblings_max;
    source.set("siblings_max", at, 4096, &mut to.siblings_max)?;
    let at = &raw.parts_max;
    source.set("parts_max", at, 16_384, &mut to.parts_max)?;
    let (at, window) = (&raw.operation_window_ms, &mut to.operation_window);
    source.set_ms("operation_window_ms", at, 30 * DAY_MS, window)?;
    let at = &raw.requests_max;
    source.set("requests_max", at, 1 << 20, &mut to.requests_max)?;
    let at = &raw.batch_bytes_max;
    source.set("batch_bytes_max", at, 16 << 20, &mut to.batch_bytes_max)?;
    let at = &raw.log_bytes_max;
    source.set("log_bytes_max", at, 1 << 40, &mut to.log_bytes_max)?;
    if let Some(at) = &raw.staged_bytes_max {
        to.staged_bytes_max = Some(source.integer("staged_bytes_max", at, 0, 1 << 40)?);
    }
    to.compress_between_zones = raw.compress_between_zones;
    if let Some(at) = &raw.reveal_wait_ms {
        let wait = source.integer("reveal_wait_ms", at, 0, DAY_MS)?;
        to.reveal_wait = Some(Duration::from_millis(wait));
    }
    if let Some(at) = &raw.changes_kept_ms {
        let kept = source.integer("changes_kept_ms", at, 1, 30 * DAY_MS)?;
        to.changes_kept = Some(Duration::from_millis(kept));
    }
    let (at, rate) = (&raw.scrub_bytes_per_second, &mut to.scrub_bytes_per_second);
    source.set("scrub_bytes_per_second", at, 1 << 40, rate)?;
    let at = &raw.scrub_every_ms;
    source.set_ms("scrub_every_ms", at, 366 * DAY_MS, &mut to.scrub_every)?;
    let at = &raw.disk_low_bytes;
    source.set("disk_low_bytes", at, 1 << 50, &mut to.disk_low_bytes)?;
    let at = &raw.disk_full_bytes;
    source.set("disk_full_bytes", at, 1 << 50, &mut to.disk_full_bytes)?;
    let (at, rate) = (&raw.copy_bytes_per_second, &mut to.copy_bytes_per_second);
    source.set("copy_bytes_per_second", at, 1 << 40, rate)?;
    if let Some(at) = &raw.raft_archive_bytes_max {
        // Without an archive, no copy would end while clients write.
        let bytes = source.integer("raft_archive_bytes_max", at, 16 << 20, 1 << 50)?;
        to.raft_archive_bytes_max = Some(bytes);
    }
    let at = &raw.max_offset_ms;
    source.set_ms("max_offset_ms", at, 60_000, &mut to.max_offset)?;
    let at = &raw.reconcile_every_ms;
    source.set_ms("reconcile_every_ms", at, DAY_MS, &mut to.reconcile_every)?;
    Ok(limits)
}

impl Source<'_> {
    /// Sets a number from 1 to `max`, if the file has it.
    fn set<T: TryFrom<i64>>(
        &self,
        name: &str,
        at: &Option<Spanned<i64>>,
        max: i64,
        to: &mut T,
    ) -> Result<(), TopologyError> {
        if let Some(at) = at {
            *to = self.integer(name, at, 1, max)?;
        }
        Ok(())
    }

    /// Sets a duration from 1 to `ms_max` milliseconds, if the file has it.
    fn set_ms(
        &self,
        name: &str,
        at: &Option<Spanned<i64>>,
        ms_max: i64,
        to: &mut Duration,
    ) -> Result<(), TopologyError> {
        if let Some(at) = at {
            *to = Duration::from_millis(self.integer(name, at, 1, ms_max)?);
        }
        Ok(())
    }
}
